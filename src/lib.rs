//! RateQueue: a replicated rate limiter that is also a queue. The server and its command line.
//!
//! `ARCHITECTURE.md`, at the root of the repository, lists the modules and follows a request through
//! them. This crate has no rules of limits: requests become commands, a group decides them, and the
//! outcomes become responses.

mod auth;
mod backup;
mod cli;
mod cluster;
mod config;
mod document;
mod exit;
#[cfg(fuzzing)]
pub mod fuzz;
mod http;
mod node;
mod server;
mod service;
mod telemetry;
mod verify_log;

use std::process::ExitCode;

/// Runs the command line.
#[must_use]
pub fn main() -> ExitCode {
    let exit = cli::run().unwrap_or_else(|failed| {
        let text = cli::output::printable_lines(&failed.text);
        telemetry::stderr::print(&format!("ratequeue: {text}"));
        failed.exit
    });
    telemetry::stderr::flush();
    exit.into()
}
