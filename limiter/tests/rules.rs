//! The rules of the core by example, its bounds, and its stored forms.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod bounds;
mod catalog;
mod golden;
mod language;
mod sharing;
mod stored;
mod twins;
