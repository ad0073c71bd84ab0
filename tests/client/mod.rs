//! The Rust client, against real nodes and against servers that misbehave.

mod batch;
mod budgets;
mod builder;
mod credentials;
mod endings;
mod fake;
mod fast;
mod overload;
mod queueing;
mod randomized;
mod recovery;
mod rules;
mod scenarios;
mod sharing;
mod urls;
mod versions;
