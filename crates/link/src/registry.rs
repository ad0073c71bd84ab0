//! Tracks the incarnations of known nodes and their inbound connections.
//!
//! # Invariants
//! - Only the highest known incarnation of a node has connections.
//! - Per node and channel, one inbound connection is served at a time. Its replacement waits for it to
//!   end, and older ones are never served. Requests of an abandoned connection therefore never
//!   follow those of its successor.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::caps;
use super::channel::{Channel, EachChannel};
use super::hello::{Refusal, RefusalCode};

#[derive(Debug)]
pub(crate) struct PeerRegistry {
    stop: CancellationToken,
    nodes: Mutex<Nodes>,
}

#[derive(Debug, Default)]
struct Nodes {
    met: BTreeMap<u64, Met>,
    /// Inbound connections, including replaced ones that have not ended.
    connections: usize,
    serial: u64,
}

#[derive(Debug)]
struct Met {
    incarnation: u64,
    /// Parent of the tokens of all connections with this incarnation, in both directions.
    current: CancellationToken,
    accepted: EachChannel<Option<Accepted>>,
    /// The highest serial admitted on each channel.
    newest: EachChannel<u64>,
}

#[derive(Debug)]
struct Accepted {
    serial: u64,
    close: CancellationToken,
    ended: CancellationToken,
}

/// The permission to serve an inbound connection.
#[derive(Debug)]
pub(crate) struct Admission {
    known: Arc<PeerRegistry>,
    node: u64,
    channel: Channel,
    serial: u64,
    close: CancellationToken,
    replaced: Option<CancellationToken>,
    _ended: DropGuard,
}

impl PeerRegistry {
    pub(crate) fn new(stop: CancellationToken) -> Self {
        Self { stop, nodes: Mutex::default() }
    }

    /// Checks that a node's connection would be admitted, and assigns its serial. This happens
    /// before the welcome, so a connection that carried requests has a lower serial than any later
    /// one from its caller.
    pub(crate) fn check(&self, node: u64, incarnation: u64) -> Result<u64, Refusal> {
        let mut nodes = self.nodes.lock();
        if nodes.connections >= caps::CONNECTIONS_MAX {
            return Err(busy());
        }
        match nodes.met.get(&node) {
            Some(met) if incarnation < met.incarnation => {
                Err(stale(node, incarnation, met.incarnation))
            }
            None if nodes.met.len() >= caps::NODES_MAX => Err(busy()),
            Some(_) | None => {
                nodes.serial += 1;
                Ok(nodes.serial)
            }
        }
    }

    /// Records a node's incarnation, and closes the connections of earlier ones. The token is
    /// cancelled when a later one appears.
    pub(crate) fn seen(&self, node: u64, incarnation: u64) -> Result<CancellationToken, Refusal> {
        let mut nodes = self.nodes.lock();
        nodes.meet(node, incarnation, &self.stop).map(|met| met.current.clone())
    }

    /// Admits a connection after its handshake, and closes the one that it replaces.
    pub(crate) fn admit(
        self: &Arc<Self>,
        node: u64,
        incarnation: u64,
        channel: Channel,
        serial: u64,
    ) -> Result<Admission, Refusal> {
        let mut nodes = self.nodes.lock();
        if nodes.connections >= caps::CONNECTIONS_MAX {
            return Err(busy());
        }

        let met = nodes.meet(node, incarnation, &self.stop)?;
        if serial < *met.newest.get(channel) {
            return Err(Refusal::new(RefusalCode::Replaced, "replaced by a newer connection"));
        }
        *met.newest.get_mut(channel) = serial;

        let close = met.current.child_token();
        let ended = CancellationToken::new();
        let accepted = Accepted { serial, close: close.clone(), ended: ended.clone() };

        let replaced = met.accepted.get_mut(channel).replace(accepted).map(|old| {
            old.close.cancel();
            old.ended
        });

        nodes.connections += 1;
        Ok(Admission {
            known: Arc::clone(self),
            node,
            channel,
            serial,
            close,
            replaced,
            _ended: ended.drop_guard(),
        })
    }

    /// Returns the number of inbound connections.
    pub(crate) fn connections(&self) -> usize {
        self.nodes.lock().connections
    }
}

impl Nodes {
    fn meet(
        &mut self,
        node: u64,
        incarnation: u64,
        stop: &CancellationToken,
    ) -> Result<&mut Met, Refusal> {
        let full = self.met.len() >= caps::NODES_MAX;
        let fresh = || Met {
            incarnation,
            current: stop.child_token(),
            accepted: EachChannel::default(),
            newest: EachChannel::default(),
        };

        match self.met.entry(node) {
            Entry::Vacant(_) if full => Err(busy()),
            Entry::Vacant(entry) => Ok(entry.insert(fresh())),
            Entry::Occupied(entry) => {
                let met = entry.into_mut();
                if incarnation < met.incarnation {
                    return Err(stale(node, incarnation, met.incarnation));
                }
                if incarnation > met.incarnation {
                    met.incarnation = incarnation;
                    // Old connections stay registered until they end, so that a successor can wait
                    // for them.
                    std::mem::replace(&mut met.current, stop.child_token()).cancel();
                }
                Ok(met)
            }
        }
    }
}

impl Admission {
    /// Waits until the connection that this one replaces has ended.
    pub(crate) async fn turn(&self) {
        if let Some(replaced) = &self.replaced {
            replaced.cancelled().await;
        }
    }

    /// Waits until the connection must be closed.
    pub(crate) async fn closing(&self) {
        self.close.cancelled().await;
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let mut nodes = self.known.nodes.lock();
        nodes.connections = nodes.connections.saturating_sub(1);
        if let Some(met) = nodes.met.get_mut(&self.node) {
            let accepted = met.accepted.get_mut(self.channel);
            if accepted.as_ref().is_some_and(|accepted| accepted.serial == self.serial) {
                *accepted = None;
            }
        }
    }
}

fn busy() -> Refusal {
    Refusal::new(RefusalCode::Busy, "too many connections")
}

fn stale(node: u64, found: u64, newest: u64) -> Refusal {
    let reason = format!("incarnation {found} of node {node} was superseded by {newest}");
    Refusal::new(RefusalCode::Incarnation, reason)
}
