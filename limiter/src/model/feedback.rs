//! Feedback from a provider, and the pauses that it can cause.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::level::{LEVEL_EDITS, LEVEL_PACE};
use crate::model::name::LimitName;
use crate::model::numbers::{Bounds, OutOfBounds};
use crate::model::stored::stored;

/// A holder's report on the provider's response, sent with a release or an extend.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Feedback {
    /// The result of the work, if reported.
    pub outcome: Option<WorkOutcome>,
    /// The delay that the provider asked for, 0 ms to 31 days. Only `Throttled` uses it.
    pub retry_after_ms: Option<u64>,
    /// The units that the provider has left, by rate limit.
    pub observed: BTreeMap<LimitName, u64>,
    /// Further details on some of the observed limits.
    pub quotas: BTreeMap<LimitName, ProviderQuota>,
    /// True if the provider responded with 503 or 529. The outcome is then `Throttled` or `Failed`.
    pub overloaded: bool,
}
stored!(Feedback: [] outcome [retry_after_ms, observed] {
    1: quotas since LEVEL_PACE,
    2: overloaded since LEVEL_EDITS,
});

/// The quota that an observed `remaining` belongs to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProviderQuota {
    /// The units that the provider allows in the limit's window, 1 to 2^53.
    pub limit: Option<u64>,
    /// The time until the provider has restored the quota, 0 ms to 31 days.
    pub reset_ms: Option<u64>,
}

impl Feedback {
    pub(crate) fn validate(&self) -> Result<(), OutOfBounds> {
        if let Some(retry_after_ms) = self.retry_after_ms {
            Bounds::WAIT_MS.check("retry_after_ms", retry_after_ms)?;
        }
        if self.overloaded && matches!(self.outcome, None | Some(WorkOutcome::Ok)) {
            return Err(OutOfBounds("overloaded needs the outcome throttled or failed".to_owned()));
        }
        if self.observed.len() > caps::LIMITS_PER_RESOURCE_MAX {
            let max = caps::LIMITS_PER_RESOURCE_MAX;
            return Err(OutOfBounds(format!("observed must name at most {max} limits")));
        }
        for (name, ProviderQuota { limit, reset_ms }) in &self.quotas {
            if !self.observed.contains_key(name) {
                return Err(OutOfBounds(format!("observed.{name}.remaining is required")));
            }
            Bounds::QUOTA.check(format_args!("observed.{name}.limit"), limit.unwrap_or(1))?;
            Bounds::WAIT_MS
                .check(format_args!("observed.{name}.reset_ms"), reset_ms.unwrap_or(0))?;
        }
        self.observed.iter().try_for_each(|(limit, remaining)| {
            Bounds::LOAD.check(format_args!("observed.{limit}.remaining"), *remaining)
        })
    }
}

/// The result of the work done under a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkOutcome {
    /// The work succeeded.
    Ok,
    /// The work failed for a reason other than a rate limit.
    Failed,
    /// The provider rejected the request with a retryable rate limit error.
    Throttled,
}

impl WorkOutcome {
    /// The name used in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Failed => "failed",
            Self::Throttled => "throttled",
        }
    }
}

/// The settings that control how a resource reacts to feedback.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FeedbackSpec {
    /// The longest pause that a `throttled` report causes, 0 ms (reports are ignored) to 31 days.
    pub max_pause_ms: u64,
    /// The share of a limit's pace that is kept free below an observed `remaining`, 0 to 50. A
    /// metered limit also keeps it free without an observation.
    pub headroom_percent: u64,
    /// True if the pace of each rate limit follows the provider.
    pub adaptive: bool,
}
stored!(FeedbackSpec: [] max_pause_ms [headroom_percent] { 1: adaptive since LEVEL_PACE });

impl FeedbackSpec {
    /// Returns true if a limit with this window is *metered*: it admits at most its pace in any
    /// window, and the pace follows rejections.
    #[must_use]
    pub fn meters(&self, window_ms: Option<u64>) -> bool {
        self.adaptive && window_ms.is_some_and(|window_ms| window_ms <= caps::PACED_WINDOW_MS_MAX)
    }
}

impl Default for FeedbackSpec {
    fn default() -> Self {
        Self { max_pause_ms: 60_000, headroom_percent: 0, adaptive: false }
    }
}

/// The reason why a pace is below its quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PaceCause {
    /// The provider reported a lower `limit`.
    ProviderLimit,
    /// The provider rejected requests.
    Throttled,
    /// The quota is unknown, and the pace rises with each success.
    Starting,
}

impl PaceCause {
    /// The name used in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ProviderLimit => "provider_limit",
            Self::Throttled => "throttled",
            Self::Starting => "starting",
        }
    }
}

/// An active pause of a resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PauseView {
    /// The time left, rounded up; `None` until the resource is resumed.
    pub remaining_ms: Option<u64>,
    /// The reason given for a manual pause.
    pub reason: Option<String>,
    /// The cause. A manual pause takes precedence while both apply.
    pub cause: PauseCause,
}

impl PauseView {
    /// The suggested delay before a retry.
    #[must_use]
    pub fn retry_after_ms(&self) -> u64 {
        self.remaining_ms.unwrap_or(caps::RETRY_AFTER_PAUSED_MS)
    }

    /// Returns the manual pause, if there is one.
    pub(crate) fn manual(self) -> Option<ManualPause> {
        let Self { remaining_ms, reason, cause } = self;
        (cause == PauseCause::Manual)
            .then_some(ManualPause { reason, is_timed: remaining_ms.is_some() })
    }
}

/// The properties of a manual pause that stay the same while it lasts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManualPause {
    /// The reason that was given with it.
    pub reason: Option<String>,
    /// False if it lasts until a resume.
    pub is_timed: bool,
}

/// The cause of a pause.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PauseCause {
    /// A pause command.
    Manual,
    /// A `throttled` report.
    Throttled,
}

impl PauseCause {
    /// The name used in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Manual => "manual",
            Self::Throttled => "throttled",
        }
    }
}
