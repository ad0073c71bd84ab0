//! `ratequeue proxy` as a process, between a real node and a scripted upstream.

mod adaptive;
mod charges;
mod feedback;
mod forwarding;
mod lanes;
mod lifecycle;
mod setup;
mod slow;
