//! The Rust client, against real nodes. `sdk/conformance` has the cases with scripted nodes.

mod backlog;
mod batch;
mod budgets;
mod builder;
mod endings;
mod fast;
mod queueing;
mod templates;
mod urls;
mod versions;
