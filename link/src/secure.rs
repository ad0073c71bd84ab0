//! The identity in a peer's certificate.
//!
//! TLS verifies the signature. The subject is checked here, in the link's handshake, which can
//! report the reason for a rejection.

use ratequeue_tls::{Role, Subject};

use super::NodeId;
use super::hello::{Refusal, RefusalCode};

/// The peer's identity according to the transport, before the handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Identity {
    /// No TLS: the peer's claims are trusted.
    Trusted,
    /// The node that the certificate names.
    Proven(NodeId),
    /// The peer may not connect.
    Refused(Refusal),
}

impl Identity {
    /// Derives the identity from a verified certificate's subject.
    pub(crate) fn of(subject: Option<Subject>, cluster: &str) -> Self {
        let refused = |reason: String| Self::Refused(refusal(reason));
        match subject {
            None => refused(format!(
                "the certificate names no node: it has no URI like {}",
                Subject::node(cluster, 1)
            )),
            Some(subject) if subject.cluster != cluster => refused(format!(
                "the certificate belongs to another cluster: {subject}, but this is {cluster}"
            )),
            Some(Subject { role: Role::Node(id), .. }) => Self::Proven(id),
            Some(subject) => refused(format!(
                "the certificate belongs to {subject}, but only nodes may use the peer port"
            )),
        }
    }

    /// Returns the identity of a plaintext peer where TLS is required.
    pub(crate) fn plain() -> Self {
        Self::Refused(refusal(
            "the peer port requires TLS: start the other node with --certs".to_owned(),
        ))
    }

    /// Checks that the peer may claim to be `node`.
    pub(crate) fn check(&self, node: NodeId) -> Result<(), Refusal> {
        match self {
            Self::Trusted => Ok(()),
            Self::Proven(id) if *id == node => Ok(()),
            Self::Proven(id) => {
                Err(refusal(format!("the certificate belongs to node {id}, not node {node}")))
            }
            Self::Refused(refusal) => Err(refusal.clone()),
        }
    }
}

fn refusal(reason: String) -> Refusal {
    Refusal::new(RefusalCode::Certificate, reason)
}
