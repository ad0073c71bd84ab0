//! The Rust client, against real nodes and against servers that misbehave.

mod backlog;
mod batch;
mod budgets;
mod builder;
mod cleanups;
mod endings;
mod fake;
mod fast;
mod queueing;
mod recovery;
mod templates;
mod urls;
mod versions;
