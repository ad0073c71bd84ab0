//! The types and methods of earlier releases that have a successor.
//!
//! Programs still use them, so they never change. Each is exported at its original path, and hidden
//! from the documentation.

pub(crate) mod batch;
#[cfg(feature = "client")]
mod client;
pub(crate) mod lease;
pub(crate) mod resource;
pub(crate) mod series;
pub(crate) mod stats;
