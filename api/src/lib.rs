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
//!
//! | Frozen | Successor |
//! |---|---|
//! | [`Resource`], [`ResourcePatch`] | [`ResourceConfig`], [`ResourceUpdate`] |
//! | [`resource::Algorithm`] | [`config::RateAlgorithm`] |
//! | [`AcquireRequest`], [`batch::AcquireItem`] | [`AcquireOptions`], [`acquire::AcquireItemOptions`] |
//! | [`ReleaseRequest`], [`ExtendRequest`] | [`ReleaseOptions`], [`ExtendOptions`] |
//! | [`ResourceView`], [`Lease`], [`Released`], stats, series, events | The types in [`detail`] |
//! | [`event::EventKind`] | [`event::EventType`] |
//! | [`ErrorCode`] | [`Problem::code_name`] |

pub mod acquire;
pub mod batch;
pub mod caps;
#[cfg(feature = "client")]
pub mod client;
pub mod cluster;
pub mod config;
pub mod detail;
pub mod error;
pub mod event;
pub mod feedback;
pub mod header;
pub mod key;
pub mod lane;
pub mod lease;
mod lenient;
mod number;
pub mod object;
pub mod path;
pub mod resource;
mod secret;
pub mod series;
pub mod template;
pub mod watch;

pub use acquire::AcquireOptions;
pub use config::{LimitConfig, ResourceConfig, ResourceUpdate};
pub use detail::{LeaseDetail, ReleasedDetail, ResourceDetail};
pub use error::{ErrorCode, Problem};
pub use feedback::{ExtendOptions, Pause, PauseRequest, ReleaseOptions, RequestOutcome};
pub use lease::{AcquireRequest, ExtendRequest, Lease, LeaseState, Load, ReleaseRequest, Released};
pub use resource::{Limit, List, Queue, Resource, ResourcePatch, ResourceView};
pub use secret::Secret;
pub use template::{TemplateConfig, TemplateDetail};
