//! The parts of a resource's definition that the proxy uses. Unknown fields and values are
//! tolerated.

use std::collections::BTreeMap;

use ratequeue_api::caps::OPEN_QUOTA;
use serde::Deserialize;

use super::time::{DAY_MS, HOUR_MS, MINUTE_MS};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Definition {
    /// Empty until the resource has been read.
    pub limits: Limits,
    pub queue: Queue,
    /// True if `queue.max_wait_ms` is unset, and so does not shorten the proxy's wait.
    pub uncapped_waits: bool,
    pub feedback: FeedbackSettings,
    pub budgets: Vec<String>,
    pub shadow_budgets: Vec<String>,
    pub prices: BTreeMap<String, u64>,
    pub usage_days: u64,
    /// True if the resource has not been read, and is taken to have no small cap.
    #[serde(skip)]
    pub is_assumed_uncapped: bool,
}

#[derive(Debug, Default, Deserialize)]
pub struct Queue {
    pub max_wait_ms: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct FeedbackSettings {
    pub adaptive: bool,
}

pub type Limits = BTreeMap<String, Limit>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Limit {
    pub kind: String,
    pub cost: String,
    pub quota: u64,
    pub true_up: String,
    algorithm: String,
    burst: Option<u64>,
    overdraft: bool,
    window_ms: u64,
    period: String,
}

impl Definition {
    /// Returns the longest wait, if the resource sets one.
    pub fn max_wait_ms(&self) -> Option<u64> {
        self.queue.max_wait_ms.filter(|_| !self.uncapped_waits)
    }

    /// Returns true if budgets or prices need the real usage.
    pub(super) fn is_billed(&self) -> bool {
        !(self.budgets.is_empty() && self.shadow_budgets.is_empty() && self.prices.is_empty())
    }

    /// Returns true if the real usage is billed or recorded, whatever the provider's quota counts.
    pub(super) fn needs_usage(&self) -> bool {
        self.is_billed() || self.usage_days > 0
    }

    /// Returns true for an adaptive resource without budgets, prices or limits beyond a preset's.
    pub fn has_only_provider_quotas(&self) -> bool {
        let is_presets = |(name, limit): (&String, &Limit)| {
            limit.is_rate() && matches!(name.as_str(), "rpm" | "tpm" | "itpm" | "otpm")
        };
        self.feedback.adaptive && !self.is_billed() && self.limits.iter().all(is_presets)
    }

    /// Returns false for a resource whose limits may need the real usage.
    pub(super) fn only_mirrors_provider(&self) -> bool {
        let mirrors =
            |limit: &Limit| matches!(&*limit.cost, "one" | "load") && limit.window_ms() <= DAY_MS;
        self.feedback.adaptive && self.limits.values().filter(|limit| limit.is_rate()).all(mirrors)
    }

    /// Returns the smallest quota that counts output tokens over more than a minute, and is not
    /// open.
    pub(super) fn long_token_quota(&self) -> Option<u64> {
        let long = self.limits.values().filter(|it| it.is_rate() && it.window_ms() > MINUTE_MS);
        long.filter(|limit| limit.counts_output())
            .map(|limit| limit.quota)
            .filter(|quota| !self.feedback.adaptive || *quota < OPEN_QUOTA)
            .min()
    }
}

impl Limit {
    pub(super) fn counts_output(&self) -> bool {
        matches!(&*self.cost, "load" | "output" | "output_tokens")
    }

    pub fn is_rate(&self) -> bool {
        self.kind == "rate"
    }

    /// Returns the burst of a token bucket.
    pub fn bucket_burst(&self) -> Option<u64> {
        self.burst.filter(|_| self.algorithm == "token_bucket" && self.window_ms > 0)
    }

    /// Returns the window of a rate limit, or the nominal length of its calendar period.
    pub fn window_ms(&self) -> u64 {
        match self.period.as_str() {
            "minute" => MINUTE_MS,
            "hour" => HOUR_MS,
            "day" => DAY_MS,
            "week" => 7 * DAY_MS,
            "month" => 31 * DAY_MS,
            _ => self.window_ms,
        }
    }

    /// Returns the largest cost that the limit can ever grant.
    pub fn capacity(&self) -> u64 {
        let burst = self.burst.unwrap_or(self.quota);
        if self.overdraft { burst.max(self.quota) } else { burst }
    }
}
