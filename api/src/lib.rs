//! Wire types of RateQueue's HTTP API, shared by the server, the CLI and the Rust client (feature
//! `client`).
//!
//! Requests are parsed strictly: an unknown field, a wrong type or an out-of-range number is an
//! error that names the allowed values. Responses are parsed leniently, so that a client keeps
//! working against a newer server.
//!
//! Build a `#[non_exhaustive]` type with `default()` or `new()`, and set its fields. An error code of
//! a newer server reads as [`ErrorCode::Unknown`], and [`Problem::code_name`] returns its name.
//!
//! Money is an integer number of millionths of a currency: 2.50 is 2500000. A request can also
//! spell it as [`currency`].

pub mod acquire;
pub mod batch;
pub mod caps;
#[cfg(feature = "client")]
pub mod client;
pub mod cluster;
pub mod config;
mod convert;
pub mod currency;
pub mod daily;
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
pub mod overview;
pub mod path;
mod quota;
pub mod resource;
mod secret;
pub mod series;
pub mod template;
pub mod usage;
pub mod view;
pub mod watch;

/// Compiles the examples of the manual.
#[cfg(all(doctest, feature = "client"))]
#[doc = include_str!("../../docs/clients/rust.md")]
struct Manual;

pub use acquire::AcquireRequest;
pub use config::{Limit, Resource, ResourcePatch};
pub use error::{ErrorCode, Problem};
pub use feedback::{
    ExtendRequest, Pause, PauseCondition, PauseRequest, ReleaseRequest, RequestOutcome,
    ResumeRequest,
};
pub use lease::{Lease, LeaseState, Load, Released};
pub use quota::LimitStatus;
pub use resource::{List, Queue};
pub use secret::Secret;
pub use template::{TemplateConfig, TemplateView};
pub use view::ResourceView;
