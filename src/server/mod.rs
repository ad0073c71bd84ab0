//! Server start-up and shutdown: addresses, TLS, API keys, logging and signals.

pub(crate) mod addresses;
pub(crate) mod auth;
pub(crate) mod logging;
pub(crate) mod process;
pub mod run;
pub(crate) mod signals;
pub(crate) mod tls;
