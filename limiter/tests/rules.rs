//! Tests of the limiter's rules by example, of its size bounds, and of its storage formats.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod bounds;
mod catalog;
mod golden;
mod language;
mod sharing;
mod stored;
mod twins;
