//! `ratequeue proxy` as a process, between a real node and a scripted upstream.

mod budgets;
mod buffer;
mod earmarks;
mod forwarding;
mod lifecycle;
mod links;
mod origins;
mod setup;
mod slow;
mod tenants;
mod uploads;
mod waits;
