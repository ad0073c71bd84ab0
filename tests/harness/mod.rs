//! The harness of the integration tests: real nodes, spoken to over HTTP.
//!
//! ```text
//!   node.rs    a node as a process: started, killed, started again in the same folder
//!   in_process.rs  a node in the process of the test, for tests that ask nothing of a process
//!   openapi.rs  answers against docs/openapi.json
//!   fast.rs    fast resources and their grants
//!   http.rs    calls, and answers that say what was wrong with them
//!   proxy.rs   a load balancer before a node, which delays, swallows and cuts
//!   terminal.rs  a program in a terminal, as a person sees it
//!   wait.rs    waiting for a condition, with a deadline
//! ```
//! Ports are 0 and folders temporary. Nothing here sleeps but in [`wait`].

// Each test file compiles this module for itself, and none uses all of it.
#![allow(dead_code, unused_imports)]

mod fast;
mod http;
mod in_process;
mod node;
mod openapi;
mod proxy;
mod secrets;
mod terminal;
mod wait;

pub use fast::roomy;
pub use http::{Answer, Client, LEVEL, bare_client, concurrency, rate};
pub use in_process::NodeInside;
pub use node::{Node, Start, Tree, program, program_at_terminal, program_in_session, run, url_in};
pub use proxy::{Cut, Proxy};
pub use secrets::{has_no_key, key_in};
pub use terminal::Terminal;
pub use wait::{eventually, until};
