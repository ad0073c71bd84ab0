//! Server start-up and shutdown: addresses, TLS, API keys, logging and signals.

pub(crate) mod addresses;
pub(crate) mod auth;
mod key_file;
pub(crate) mod logging;
pub(crate) mod process;
pub(crate) mod run;
pub(crate) mod signals;
pub(crate) mod tls;
