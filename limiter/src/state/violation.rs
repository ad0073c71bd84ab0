//! Errors for states that should be impossible.

use crate::model::outcome::Refusal;

/// A bug in the core, such as an indexed lease without a record. It panics in debug builds. In
/// release builds the command is refused with [`Refusal::Internal`] and counted in
/// [`crate::State::defects`] and [`crate::Applied::violations`], identically on every replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InvariantViolation(pub &'static str);

impl InvariantViolation {
    #[cold]
    #[track_caller]
    pub fn new(what: &'static str) -> Self {
        // This crate's unit tests check what a release build does.
        #[cfg(not(test))]
        debug_assert!(false, "{what}");
        Self(what)
    }
}

impl From<InvariantViolation> for Refusal {
    fn from(InvariantViolation(what): InvariantViolation) -> Self {
        Self::Internal(what.to_owned())
    }
}

/// Stored records that contradict each other, which means corruption.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("inconsistent stored records: {0}")]
pub struct Inconsistent(pub String);
