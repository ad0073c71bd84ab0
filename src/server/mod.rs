//! Server start-up and shutdown: addresses, listeners, TLS, logging and signals.

pub(crate) mod addresses;
pub(crate) mod auth;
pub(crate) mod listeners;
pub(crate) mod logging;
pub(crate) mod memory;
pub(crate) mod parent;
pub mod run;
pub(crate) mod signals;
pub(crate) mod tls;
