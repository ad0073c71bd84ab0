//! Client errors.

use super::tls::reason;
use crate::error::{ErrorCode, Problem};
use crate::lease::LeaseState;

/// The reason a request failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ClientError {
    /// The server rejected the request.
    #[error("{0}")]
    Problem(Box<Problem>),
    /// No node completed the request in time.
    #[error("{0}")]
    Unavailable(Unavailable),
    /// The response did not come from a RateQueue node.
    #[error("{0} does not respond like a RateQueue node: {1}")]
    Foreign(String, String),
    /// The lease was not granted within the wait.
    #[error("wait timed out: {0}")]
    WaitOver(String),
    /// The client configuration is invalid.
    #[error("{0}")]
    Configuration(String),
}

/// A request that no node completed in time.
#[derive(Debug, Clone)]
pub struct Unavailable {
    /// True if no attempt can have had an effect.
    pub no_effect: bool,
    /// The error code of the last response, if there was one.
    code: Option<ErrorCode>,
    /// The last attempt failed to connect.
    not_connected: bool,
    why: String,
    nodes: String,
}

impl Unavailable {
    pub(super) fn new(no_effect: bool, last: &ClientError, nodes: String) -> Self {
        if let ClientError::Unavailable(failure) = last {
            return Self { no_effect, code: last.code(), nodes, ..failure.clone() };
        }
        Self { no_effect, code: last.code(), not_connected: false, why: last.to_string(), nodes }
    }

    pub(super) fn from_transport(no_effect: bool, error: &reqwest::Error, url: &str) -> Self {
        let not_connected = error.is_connect();
        Self { not_connected, ..Self::silent(no_effect, reason(error), url.to_owned()) }
    }

    /// Returns the error of the last attempt.
    #[must_use]
    pub fn why(&self) -> &str {
        &self.why
    }

    /// A failure without a response.
    pub(super) fn silent(no_effect: bool, why: impl Into<String>, nodes: String) -> Self {
        Self { no_effect, code: None, not_connected: false, why: why.into(), nodes }
    }
}

impl std::fmt::Display for Unavailable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { why, nodes, .. } = self;
        let why = why.trim_end_matches('.');
        match (self.not_connected, self.no_effect) {
            (true, true) => write!(f, "cannot connect to {nodes}: {why}"),
            (true, false) => write!(f, "cannot connect to {nodes} (outcome unknown): {why}"),
            (false, true) => write!(f, "request to {nodes} failed (no changes made): {why}"),
            (false, false) => {
                // A node knows only its own attempt, and an earlier one may have had an effect.
                let why = why.replace("The request had no effect", "The last attempt was rejected");
                write!(f, "request to {nodes} failed (outcome unknown): {why}")
            }
        }
    }
}

impl ClientError {
    /// Returns the server's error code, if any. A code that promises that nothing happened is
    /// omitted when an earlier attempt may have had an effect.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Problem(problem) => Some(problem.code),
            Self::Unavailable(unavailable) => {
                unavailable.code.filter(|code| unavailable.no_effect || !code.no_effect())
            }
            Self::Foreign(..) | Self::WaitOver(_) | Self::Configuration(_) => None,
        }
    }

    /// Returns the name of the budget that rejected an acquire, if any. A longer wait helps only after
    /// `wait-timeout`, which means that other leases have earmarked the rest of the budget.
    #[must_use]
    pub fn budget(&self) -> Option<&str> {
        if let Self::Problem(problem) = self { problem.budget.as_deref() } else { None }
    }

    /// Returns true if the lease has expired. It is then billed its reservation until a release.
    pub(super) fn is_expiry(&self) -> bool {
        matches!(self, Self::Problem(problem)
            if problem.code == ErrorCode::LeaseExpired || problem.state == Some(LeaseState::Expired))
    }

    /// Returns true if the lease is neither held nor queued.
    pub(super) fn is_end_of_lease(&self) -> bool {
        use ErrorCode::{LeaseEnded, LeaseExpired, LeaseNotFound, LeaseNotHeld, ResourceDeleted};
        matches!(
            self.code(),
            Some(LeaseEnded | LeaseExpired | LeaseNotFound | LeaseNotHeld | ResourceDeleted)
        )
    }

    /// Returns true if the acquire's idempotency key has no live lease.
    pub(super) fn is_end_of_acquire(&self) -> bool {
        use ErrorCode::{
            LimitExceeded, LoadExceedsCapacity, Paused, PlacementMismatch, QueueFull,
            ResourceNotFound, WaitTimeout,
        };
        self.is_end_of_lease()
            || self.budget().is_some()
            || matches!(
                self.code(),
                Some(
                    WaitTimeout
                        | LimitExceeded
                        | QueueFull
                        | ResourceNotFound
                        | LoadExceedsCapacity
                        | Paused
                        | PlacementMismatch
                )
            )
    }
}
