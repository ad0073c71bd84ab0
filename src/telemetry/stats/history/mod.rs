//! The time series of resources over the last 30 days.
//!
//! Each sampled second is added to a bucket of every [`Tier`]. For example, a queue of 40 at 03:17:21
//! is the value of that second for 15 minutes, the peak of 03:15 to 03:20 for a day, and the peak of
//! its hour for 30 days.
//!
//! # Invariants
//! 1. A second is recorded with its own events, or it is a gap.
//! 2. Queries read only memory. The files are a disposable copy for the next start.
//! 3. No lock that a request needs is held during a file operation.

mod bucket;
mod chunk;
mod files;
mod ranges;
mod saver;
mod series;
mod table;
#[cfg(test)]
mod tests;

pub use ranges::{RangeQuery, SortBy};
pub use saver::HistorySaver;
pub use series::Tier;
pub(super) use table::History;
