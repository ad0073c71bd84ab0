//! Certificates, and the streams that are secured with them.
//!
//! # Model
//! A [`Certificates`] is what one port of a node shows, and whom it trusts: read from files, and
//! read again when these change. Whoever opens a stream asks for them at that moment, so a new
//! certificate counts for new streams, and those that are there go on.
//!
//! ```text
//!   subject.rs        who a certificate stands for: ratequeue://demo/node/3
//!   issue.rs          makes certificates
//!   certificates.rs   reads them, and follows their files
//!   config.rs         how streams are secured with them: versions, clients, whom to believe
//!   handshake.rs      secures a stream
//!   connector.rs      the same for a caller of the API
//!   reason.rs         why that failed, in words
//!   stream.rs         a stream that is secured
//! ```
//!
//! # Invariants
//! - A file that cannot be used changes nothing: what was read before stays.
//! - A certificate is believed for its chain to the authority alone. Whose it is, and whether it has
//!   ended since, is for the caller to look at: [`TlsStream::subject`], [`TlsStream::ends`].
//!
//! # What it leaves out
//! Revocation: an authority whose key or certificates are lost is replaced.

pub mod issue;

mod certificates;
mod config;
mod connector;
mod handshake;
mod reason;
mod stream;
mod subject;

#[cfg(test)]
mod tests;

pub use certificates::{CertificateError, Certificates, Clients, Files, PortTls};
pub use config::cryptography;
pub use connector::Connector;
pub use handshake::{accept, connect, speaks_tls};
pub use reason::reason;
pub use stream::TlsStream;
pub use subject::{InvalidSubject, Role, Subject};
