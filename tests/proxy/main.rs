//! `ratequeue proxy` as a process, between a real node and a scripted upstream.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

mod adaptive;
mod charges;
mod feedback;
mod forwarding;
#[path = "../harness/mod.rs"]
mod harness;
mod lanes;
mod lifecycle;
mod setup;
mod slow;
