//! Wire types of RateQueue's HTTP API, shared by the server, the CLI and the Rust client (feature
//! `client`).
//!
//! Requests are parsed strictly: an unknown field, a wrong type or an out-of-range number is an
//! error that names the allowed values. Responses are parsed leniently, so that a client keeps
//! working against a newer server.
//!
//! The types of version 0.1 are exhaustive, so adding a field or a variant would break programs
//! that use them. They are frozen, and each one that the API has outgrown has a
//! `#[non_exhaustive]` successor. Build a successor with `default()` or `new()` and set its fields.
//! Superseded types and methods keep working at their paths, but are hidden from this documentation.
//! [`ErrorCode`] is frozen too: [`Problem::code_name`] returns a newer code, and
//! [`Problem::budget`] the budget that caused an error.
//!
//! Money is an integer number of millionths of a currency: 2.50 is 2500000.

pub mod acquire;
pub mod batch;
pub mod caps;
#[cfg(feature = "client")]
pub mod client;
pub mod cluster;
mod compat;
pub mod config;
mod convert;
pub mod daily;
pub mod detail;
pub mod error;
pub mod event;
pub mod feedback;
pub mod header;
pub mod key;
pub mod lane;
pub mod lease;
mod lenient;
mod money;
pub mod name;
mod number;
pub mod object;
pub mod path;
mod queue;
mod quota;
pub mod resource;
mod secret;
pub mod series;
pub mod template;
pub mod usage;
pub mod watch;

/// Compiles the examples of the manual.
#[cfg(all(doctest, feature = "client"))]
#[doc = include_str!("../../docs/clients/rust.md")]
struct Manual;

pub use acquire::AcquireOptions;
pub use config::{LimitConfig, ResourceConfig, ResourceUpdate};
pub use detail::{LeaseDetail, ReleasedDetail, ResourceDetail};
pub use error::{ErrorCode, Problem};
pub use feedback::{ExtendOptions, Pause, PauseRequest, ReleaseOptions, RequestOutcome};
#[doc(hidden)]
pub use lease::{AcquireRequest, ReleaseRequest};
pub use lease::{ExtendRequest, Lease, LeaseState, Load, Released};
pub use quota::LimitStatus;
#[doc(hidden)]
pub use resource::{Limit, Resource, ResourcePatch, ResourceView};
pub use resource::{List, Queue};
pub use secret::Secret;
pub use template::{TemplateConfig, TemplateDetail};
