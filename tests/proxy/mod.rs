//! `ratequeue proxy` as a process, between a real node and a scripted upstream.

mod adaptive;
mod budgets;
mod buffer;
mod charges;
mod fallback;
mod feedback;
mod forwarding;
mod lanes;
mod lifecycle;
mod links;
mod max_tokens;
mod origins;
mod setup;
mod slow;
mod uploads;
