//! TLS for RateQueue: issuing certificates, loading and reloading them, and encrypted streams.
//!
//! [`Certificates`] holds the certificate and the trusted CAs of one port. Each handshake uses the
//! current ones, so a reload affects only new connections. An invalid file changes nothing.
//!
//! A handshake verifies only the chain to the CA. The caller must check the peer's identity and
//! later expiry with [`TlsStream::subjects`] and [`TlsStream::ends`]. Revocation is not supported:
//! replace the CA if a key is compromised.

pub mod issue;

mod certificates;
mod config;
mod connector;
mod expiry;
mod handshake;
mod pem;
mod reason;
mod stream;
mod subject;

#[cfg(test)]
mod tests;

pub use certificates::{CertificateError, Certificates, Clients, Files, PortTls};
pub use config::cryptography;
pub use connector::Connector;
pub use expiry::Expiry;
pub use handshake::{accept, connect, speaks_tls};
pub use pem::read_pem;
pub use reason::reason;
pub use stream::TlsStream;
pub use subject::{InvalidSubject, Role, Subject};
