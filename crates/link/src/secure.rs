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
    /// The nodes that the certificate names: one, unless several nodes share it.
    Proven(Vec<NodeId>),
    /// The peer may not connect.
    Refused(Refusal),
}

impl Identity {
    /// Derives the identity from a verified certificate's subjects.
    pub(crate) fn of(subjects: &[Subject], cluster: &str) -> Self {
        let node = |subject: &Subject| match subject.role {
            Role::Node(id) if subject.cluster == cluster => Some(id),
            Role::Node(_) | Role::Authority | Role::Client(_) => None,
        };
        let nodes: Vec<NodeId> = subjects.iter().filter_map(node).collect();
        if !nodes.is_empty() {
            return Self::Proven(nodes);
        }

        let refused = |reason: String| Self::Refused(refusal(reason));
        match subjects.first() {
            None => refused(format!(
                "the certificate names no node: it has no URI like {}",
                Subject::node(cluster, 1)
            )),
            Some(subject) if subject.cluster != cluster => refused(format!(
                "the certificate belongs to another cluster: {subject}, but this is {cluster}"
            )),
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
            Self::Proven(ids) if ids.contains(&node) => Ok(()),
            Self::Proven(ids) => {
                // The reason must fit into a handshake frame.
                let owner = match ids.as_slice() {
                    [id] => format!("node {id}"),
                    several => format!("{} other nodes", several.len()),
                };
                Err(refusal(format!("the certificate belongs to {owner}, not node {node}")))
            }
            Self::Refused(refusal) => Err(refusal.clone()),
        }
    }
}

fn refusal(reason: String) -> Refusal {
    Refusal::new(RefusalCode::Certificate, reason)
}
