//! A summary of the usage that rows no longer have, or never had.
//!
//! Each cause has one span, which only grows. After the rows of `llm:a` for day 3 and of `llm:b` for
//! day 5 have expired, it covers `llm:` from day 3 to day 5. A query may therefore get a warning
//! although it lacks nothing, but the summary has a fixed size.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::daily::{GapCause, RowKind};

/// The end of a span that lasts until a day that the leader has yet to report.
pub(super) const OPEN_END: i32 = i32::MAX;

/// The spans, by their cause and the kind of rows that are missing.
pub(crate) type Gaps = BTreeMap<(GapCause, RowKind), Span>;

/// A range of days, for the resources whose names have a prefix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Span {
    pub(super) prefix: String,
    pub(super) from: i32,
    pub(super) to: i32,
}

impl Span {
    /// Widens the span to include some days of a resource.
    pub(super) fn include(&mut self, resource: &str, (from, to): (i32, i32)) {
        while !resource.starts_with(&self.prefix) {
            self.prefix.pop();
        }
        (self.from, self.to) = (self.from.min(from), self.to.max(to));
    }

    /// Returns true if it may include a resource with this prefix.
    pub(super) fn concerns(&self, prefix: &str) -> bool {
        prefix.starts_with(&self.prefix) || self.prefix.starts_with(prefix)
    }
}
