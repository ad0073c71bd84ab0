//! `ratequeue proxy` as a process, between a real node and a scripted upstream.

mod adaptive;
mod bills;
mod budgets;
mod buffer;
mod charges;
mod earmarks;
mod fallback;
mod feedback;
mod forwarding;
mod lanes;
mod lifecycle;
mod links;
mod max_tokens;
mod origins;
mod routes;
mod setup;
mod slow;
mod stream_usage;
mod tenants;
mod uploads;
mod waits;
