//! The harness of the integration tests, which starts real nodes and sends them HTTP requests.
//!
//! Ports are 0 and directories are temporary. To wait for something, use [`eventually`].

// Each test binary compiles this module, and none uses all of it.
#![allow(dead_code, unused_imports)]

pub mod billing;
mod command;
mod directory;
mod fast;
mod http;
mod node;
mod openapi;
mod process;
mod proxy;
mod secrets;
mod signals;
mod slowdown;
mod terminal;
mod wait;

pub use command::{
    BINARY, program_at_terminal, program_in_session, ratequeue_command, run, run_in,
    wrapped_command,
};
pub use directory::TestDir;
pub use fast::large_limits;
pub use http::{ApiResponse, Client, LEVEL, bare_client, concurrency, rate};
pub use node::{Node, Start, url_in};
pub use process::NodeProcess;
pub use proxy::Proxy;
pub use secrets::{assert_no_api_key, key_in};
pub use signals::{signal, suspend};
pub use slowdown::slowdown;
pub use terminal::Terminal;
pub use wait::{eventually, sleep_until};
