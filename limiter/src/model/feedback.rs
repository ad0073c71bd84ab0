//! Feedback from a provider, and the pauses that it can cause.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::name::LimitName;
use crate::model::numbers::{Bounds, OutOfBounds};

/// A holder's report on the provider's response, sent with a release or an extend.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Feedback {
    /// The result of the work, if reported.
    pub outcome: Option<WorkOutcome>,
    /// The delay that the provider asked for, 0 ms to 31 days. Only `Throttled` uses it.
    pub retry_after_ms: Option<u64>,
    /// The units that the provider has left, by rate limit.
    pub observed: BTreeMap<LimitName, u64>,
}

impl Feedback {
    pub(crate) fn validate(&self) -> Result<(), OutOfBounds> {
        if let Some(retry_after_ms) = self.retry_after_ms {
            Bounds::WAIT_MS.check("retry_after_ms", retry_after_ms)?;
        }
        if self.observed.len() > caps::LIMITS_PER_RESOURCE_MAX {
            let max = caps::LIMITS_PER_RESOURCE_MAX;
            return Err(OutOfBounds(format!("observed must name at most {max} limits")));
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedbackSpec {
    /// The longest pause that a `throttled` report causes, 0 ms (reports are ignored) to 31 days.
    pub max_pause_ms: u64,
    /// The share of a limit's quota that is kept free below an observed `remaining`, 0 to 50.
    pub headroom_percent: u64,
}

impl Default for FeedbackSpec {
    fn default() -> Self {
        Self { max_pause_ms: 60_000, headroom_percent: 0 }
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
