//! Tests of the limiter's rules by example, of its size bounds, and of its storage formats.
//!
//! - `bounds`: the limits on the state's size that only a very large number of leases can reach.
//! - `catalog`: resource names stay unique under concurrent creations and deletions.
//! - `golden`: runs the scripts in `tests/golden/`, and compares their output.
//! - `language`: the parser and the output formatter for those scripts. It has no tests.
//! - `outages`: random commands while a provider is down.
//! - `sharing`: lanes, templates, regional copies of budgets, and usage history.
//! - `stored`: the serialized form of commands and records stays the same.
//! - `twins`: a helper that applies each log entry to three copies of the state, to check that a
//!   restart or a checkpoint changes no result.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod bounds;
mod catalog;
mod golden;
mod language;
mod outages;
mod sharing;
mod stored;
mod twins;
