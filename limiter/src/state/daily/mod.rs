//! Usage: one row of sums for each resource, lane and UTC day, and with prices one for each month.
//!
//! A lease counts once, when it is released or expires. One that reserves 4,000 and reports 400 adds
//! 400 to the rows of that day and month. A row names its resource, so it outlives it.
//!
//! The day is the current period of [`crate::Calendar::UTC_DAYS`]. In the moment between the first
//! use of that calendar and the leader's first report, usage goes to *undated* rows, which timed
//! work then moves to the reported day.
//!
//! A daily row is *rolled up* when it first has spend: its sums so far are added to its month, as is
//! all that follows. Timed work does the same for the rows from before level 6.
//!
//! # Invariants
//!
//! - Rows affect no decision.
//! - A row expires by log time, which never jumps: `usage_days` after the end of its day, or 13
//!   months after the end of its month.
//! - A month includes all of a daily row or none of it, so a total can combine both tables. The
//!   exception is the daily overflow row, whose priced leases have monthly rows of their own.

pub(crate) mod delete;
pub(crate) mod gaps;
pub(crate) mod index;
pub(crate) mod months;
pub(crate) mod read;
mod removals;
pub(crate) mod row;
pub(crate) mod table;
