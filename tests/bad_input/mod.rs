//! Invalid input gets a clear error and changes nothing.
//!
//! `requests` has the helpers that check that a rejected request adds no log entry.

mod bodies;
mod disk;
mod headers;
mod leases;
mod notation;
mod paths;
mod requests;
mod resources;
mod start;
mod wire;
