//! The health of this node and of the others: see `docs/internals/decisions/0086-node-health.md`.
//!
//! Every node measures its syncs, its scheduling delay and its links, and sends these [`Vitals`] in
//! response to pings. They decide where leaders and relayed requests go, and whether the node is
//! ready. No decision about a lease depends on them.

mod diagnosis;
mod link;
mod syncs;
#[cfg(test)]
mod tests;
mod trend;
mod vitals;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use ratequeue_raft::NodeId;
use tokio::sync::{Notify, watch};

pub use diagnosis::{Cause, Diagnosis, SLOW};
use link::Pings;
pub use link::{Link, PING_LIMIT, STEADY_AFTER};
pub use syncs::Syncs;
pub use trend::{Delay, Trend};
pub use vitals::Vitals;

/// Another node's vitals are ignored after this long.
const FRESH: Duration = Duration::from_secs(5);

/// The latest vitals of all nodes.
#[derive(Debug, Default)]
pub struct Health {
    pub own: Mutex<Vitals>,
    /// The groups that other nodes of this region can serve while this one cannot, with the reason.
    pub unserved: watch::Sender<BTreeMap<String, String>>,
    /// The node that clients should use while this one is unhealthy.
    pub substitute: RwLock<Option<NodeId>>,
    /// Starts the next checkup early, because this node or another has begun to stop.
    pub recheck: Notify,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
}

#[derive(Debug, Default)]
struct Peer {
    pings: Pings,
    /// The last vitals and their time of arrival.
    report: Option<(Vitals, Instant)>,
}

impl Peer {
    fn vitals(&self, now: Instant) -> Option<&Vitals> {
        self.report.as_ref().filter(|(_, at)| now - *at <= FRESH).map(|(vitals, _)| vitals)
    }

    fn link(&self, now: Instant) -> Link {
        let link = self.pings.link(now);
        // Without vitals, a restart cannot be told from an outage.
        Link { is_flapping: link.is_flapping && self.report.is_some(), ..link }
    }

    /// Returns the time that a request takes through this node to its region's leader, if known.
    fn relay_time(&self, now: Instant) -> Option<Duration> {
        let onward = self.vitals(now).map_or(Duration::ZERO, |vitals| {
            let leader = vitals.region_leader.filter(|_| !vitals.has_hung_disk());
            // A node with a slow disk learns late that a waiter was granted.
            leader.map_or(PING_LIMIT, |to| vitals.link(to).delay().lasting + vitals.sync.lasting)
        });
        let link = self.link(now).delay().lasting;
        (!link.is_zero() || onward >= PING_LIMIT).then_some(link + onward)
    }
}

impl Health {
    /// Records a ping: its round trip and its response, or `None` if it was missed.
    pub fn record_ping(&self, node: NodeId, response: Option<&(Duration, Bytes)>, now: Instant) {
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_default();
        let Some((round_trip, pong)) = response else { return peer.pings.record_miss(now) };
        let report = serde_json::from_slice(pong).ok().map(|vitals| (vitals, now));
        let process = |report: &Option<(Vitals, _)>| report.as_ref().map(|(it, _)| it.process);
        if process(&report) == process(&peer.report) {
            peer.pings.record_response(*round_trip, now);
        } else {
            peer.pings = Pings::default();
        }
        let stops =
            |report: &Option<(Vitals, _)>| matches!(report, Some((it, _)) if it.is_stopping);
        if stops(&report) && !stops(&peer.report) {
            self.recheck.notify_one();
        }
        peer.report = report;
    }

    /// Forgets the nodes that have left the cluster.
    pub fn retain(&self, is_member: impl Fn(&NodeId) -> bool) {
        self.peers.lock().retain(|node, _| is_member(node));
    }

    /// Returns this node's links.
    pub fn links(&self, now: Instant) -> BTreeMap<NodeId, Link> {
        self.peers.lock().iter().map(|(node, peer)| (*node, peer.link(now))).collect()
    }

    /// Returns the vitals of the other nodes that respond.
    pub fn others(&self, now: Instant) -> BTreeMap<NodeId, Vitals> {
        let peers = self.peers.lock();
        peers.iter().filter_map(|(node, peer)| Some((*node, peer.vitals(now)?.clone()))).collect()
    }

    /// Like [`Health::others`], and includes this node, whose id is `own`.
    pub fn all(&self, own: NodeId) -> BTreeMap<NodeId, Vitals> {
        let mut all = self.others(Instant::now());
        all.insert(own, self.own.lock().clone());
        all
    }

    /// Returns true if another node reports that it leads this term of a group without a majority.
    pub fn lacks_majority(&self, leader: NodeId, group: &str, term: u64, now: Instant) -> bool {
        let peers = self.peers.lock();
        let vitals = peers.get(&leader).and_then(|peer| peer.vitals(now));
        vitals.is_some_and(|vitals| vitals.without_majority.get(group) == Some(&term))
    }

    /// Returns those of a region's nodes through which a request takes clearly longer than necessary.
    pub fn slow_relays(&self, nodes: &[NodeId], now: Instant) -> BTreeSet<NodeId> {
        let peers = self.peers.lock();
        let times = nodes.iter().filter_map(|id| Some((*id, peers.get(id)?.relay_time(now)?)));
        let best = times.clone().map(|(_, time)| time).min().unwrap_or_default();
        let limit = PING_LIMIT.min(best + SLOW / 2);
        times.filter(|(_, time)| *time >= limit).map(|(node, _)| node).collect()
    }

    /// Waits until this node cannot serve a group that another node of its region can.
    pub async fn cannot_serve(&self, group: &str) {
        // Cannot fail, because `self` owns the sender.
        let _ = self.unserved.subscribe().wait_for(|unserved| unserved.contains_key(group)).await;
    }
}
