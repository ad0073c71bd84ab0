//! The cluster's regions, their nodes and their reachability.
//!
//! Every node is a voter or learner of the global group, and each member's address has the form
//! `PEER HTTP REGION`. That membership is therefore a replicated address book (`crate::cluster`).
//!
//! This node's own addresses come from its flags, environment or cluster file. Another node's come
//! from the book, or from the cluster file until the book has them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use ratequeue_api::cluster::{NodeView, UnreachedNode};
use ratequeue_raft::{Address, Group, NodeId, Peers};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::health::{Health, PING_LIMIT};
use super::options::NodeOptions;
use crate::config::ClusterFile;

/// Interval between pings of other regions.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The shorter interval after a missed ping.
const PING_AGAIN: Duration = Duration::from_millis(250);
/// How long a request waits for an unreachable region, which may just have recovered.
const UNREACHABLE_GRACE: Duration = Duration::from_millis(300);
/// The range of the interval between pings within the region, in milliseconds.
const NEIGHBOR_PING_MS: std::ops::Range<u64> = 400..600;
/// Rounds of pings whose round trips are retained. The shortest has the least noise.
const ROUND_TRIPS_KEPT: usize = 5;
/// Attempts of a probe.
const REACH_ATTEMPTS: u32 = 2;
/// Delay between those attempts.
const REACH_PAUSE: Duration = Duration::from_millis(200);
/// Interval between address updates in a cluster of one region.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The regions of the cluster.
#[derive(Debug)]
pub struct Regions {
    own: NodeView,
    file: ClusterFile,
    global: Group,
    /// `None` in a single-node cluster.
    peers: Option<Peers>,
    contacts: watch::Sender<BTreeMap<String, Contact>>,
    /// Pings run here, so that busy request threads do not look like a slow link.
    consensus: Handle,
    pub health: Health,
}

/// The result of the latest pings of a region.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Contact {
    /// The node to try first.
    pub via: Option<NodeId>,
    /// The round-trip time to that node.
    pub round_trip: Option<Duration>,
    /// The nodes that missed the last ping.
    pub missed: BTreeSet<NodeId>,
    /// The nodes that missed two pings in a row. A single response may just be late.
    pub silent: BTreeSet<NodeId>,
    /// The nodes that requests avoid, because another node of the region is clearly healthier.
    avoided: BTreeSet<NodeId>,
    /// All nodes are silent.
    pub lost: bool,
    /// The last time at which the region was lost, unless it had never responded before.
    pub lost_at: Option<Instant>,
    /// The shortest round trip of each recent round that had a response, newest first.
    recent: Vec<Duration>,
}

impl Contact {
    /// Returns the contact after a round of pings, given each node's round-trip time if it
    /// responded.
    fn after(&self, answers: &[(NodeId, Option<Duration>)]) -> Self {
        let answered: BTreeMap<NodeId, Duration> =
            answers.iter().filter_map(|(id, took)| took.map(|took| (*id, took))).collect();
        let missed: BTreeSet<NodeId> =
            answers.iter().filter(|(_, took)| took.is_none()).map(|(id, _)| *id).collect();
        let silent: BTreeSet<NodeId> = missed.intersection(&self.missed).copied().collect();

        // Prefer the previous node, whose connections are open, and then the nearest.
        let nearest = answered.iter().min_by_key(|(_, took)| **took).map(|(id, _)| *id);
        let before = |is: &dyn Fn(&NodeId) -> bool| self.via.filter(|id| is(id));
        let via = before(&|id| answered.contains_key(id))
            .or(nearest)
            .or(before(&|id| !silent.contains(id)));
        let lost = silent.len() == answers.len();
        let recent = answered.values().min().into_iter().chain(&self.recent);
        Self {
            via,
            round_trip: via.and_then(|id| answered.get(&id).copied()),
            lost,
            lost_at: (lost && !self.recent.is_empty()).then(Instant::now).or(self.lost_at),
            recent: recent.copied().take(ROUND_TRIPS_KEPT).collect(),
            missed,
            silent,
            avoided: BTreeSet::new(),
        }
    }

    /// Returns the shortest recent round trip, unless the region is lost.
    pub fn shortest_round_trip(&self) -> Option<Duration> {
        self.recent.iter().min().copied().filter(|_| !self.lost)
    }
}

/// Encodes a node for the address book.
pub fn address(node: &NodeView) -> Address {
    Address(format!("{} {} {}", node.peer, node.http, node.region))
}

/// The fourth word of a member's address during the bootstrap.
pub const FOUNDING: &str = "founding";

/// Returns true if a member's address is marked as bootstrapping.
pub fn is_founding(member: &Address) -> bool {
    member.0.split(' ').nth(3) == Some(FOUNDING)
}

/// Parses a node from the address book.
pub fn parse(id: NodeId, address: &Address) -> Option<NodeView> {
    let mut words = address.0.split(' ').map(str::to_owned);
    let (peer, http, region) = (words.next()?, words.next()?, words.next()?);
    Some(NodeView { id, region, http, peer })
}

fn views(nodes: &BTreeMap<NodeId, Address>) -> BTreeMap<NodeId, NodeView> {
    nodes.iter().filter_map(|(id, address)| Some((*id, parse(*id, address)?))).collect()
}

impl Regions {
    /// Creates the regions as seen from the node with these options.
    pub fn new(options: &NodeOptions, global: Group, peers: Option<Peers>) -> Self {
        Self {
            own: options.own.clone(),
            file: options.cluster.clone(),
            global,
            peers,
            contacts: watch::Sender::default(),
            consensus: options.consensus.clone(),
            health: Health::default(),
        }
    }

    /// Returns all nodes as of the last entry in the global log, which may be uncommitted. Use it
    /// for communication, and [`Regions::members`] for decisions.
    pub fn nodes(&self) -> BTreeMap<NodeId, NodeView> {
        let mut nodes = self.or_from_file(views(&self.global.addresses()));
        if let Some(own) = nodes.get_mut(&self.own.id) {
            own.clone_from(&self.own);
        }
        nodes
    }

    /// Returns the applied members of the global group. Empty before the bootstrap.
    fn members(&self) -> BTreeMap<NodeId, NodeView> {
        views(&self.global.members_applied())
    }

    /// Falls back to the cluster file before the bootstrap.
    fn or_from_file(&self, nodes: BTreeMap<NodeId, NodeView>) -> BTreeMap<NodeId, NodeView> {
        if nodes.is_empty() {
            self.file.views().map(|node| (node.id, node)).collect()
        } else {
            nodes
        }
    }

    /// Returns a node's HTTP URL.
    pub fn url_of(&self, node: NodeId) -> Option<String> {
        if node == self.own.id {
            return Some(self.own.http.clone());
        }
        let known = self.global.address_of(node);
        let known = known.and_then(|address| address.0.split(' ').nth(1).map(str::to_owned));
        known.or_else(|| self.file.node(node).map(|(_, node)| self.file.scheme.url(&node.http)))
    }

    /// Returns the names of all regions.
    pub fn names(&self) -> BTreeSet<String> {
        self.nodes()
            .into_values()
            .map(|node| node.region)
            .chain([self.own.region.clone()])
            .collect()
    }

    /// Returns true if the region exists. A removal counts only once it is applied here.
    pub fn has(&self, region: &str) -> bool {
        self.own.region == region
            || self.or_from_file(self.members()).values().any(|node| node.region == region)
    }

    /// Returns all regions except this node's.
    pub fn others(&self) -> BTreeSet<String> {
        let mut names = self.names();
        names.remove(&self.own.region);
        names
    }

    /// Returns a region's nodes, with the preferred one first and the silent ones last.
    pub fn nodes_of(&self, region: &str) -> Vec<NodeView> {
        let contact = self.contact(region);
        let mut nodes: Vec<NodeView> =
            self.nodes().into_values().filter(|node| node.region == region).collect();
        nodes.sort_by_key(|NodeView { id, .. }| {
            (
                contact.silent.contains(id),
                contact.missed.contains(id),
                contact.avoided.contains(id),
                contact.via != Some(*id),
            )
        });
        nodes
    }

    /// Returns the latest contact with a region. One that was never pinged counts as reachable.
    pub fn contact(&self, region: &str) -> Contact {
        self.contacts.borrow().get(region).cloned().unwrap_or_default()
    }

    /// Returns the measured round trip to a placement. For `global`, that is the farthest region.
    pub fn round_trip_to(&self, placement: &str) -> Duration {
        let contacts = self.contacts.borrow();
        let is_global = placement == self.global.name();
        let regions = contacts.iter().filter(|(name, _)| is_global || *name == placement);
        regions.filter_map(|(_, contact)| contact.shortest_round_trip()).max().unwrap_or_default()
    }

    /// Pings the nodes of another region, and returns true as soon as one responds.
    pub async fn responds(&self, region: &str) -> bool {
        let (Some(peers), nodes) = (&self.peers, self.nodes_of(region)) else { return false };
        let pings: FuturesUnordered<_> = nodes.iter().map(|node| self.ping(peers, node)).collect();
        pings.any(|round_trip| std::future::ready(round_trip.is_some())).await
    }

    /// Waits until a node of another region is silent.
    pub async fn silent(&self, region: &str, node: NodeId) {
        let is_silent = |contact: &Contact| contact.silent.contains(&node);
        let mut contacts = self.contacts.subscribe();
        // Cannot fail, because `self` owns the sender.
        let _ = contacts.wait_for(|contacts| contacts.get(region).is_some_and(is_silent)).await;
    }

    /// Returns true if a region is reachable, waiting briefly for one that is not.
    pub async fn is_reachable(&self, region: &str) -> bool {
        if !self.contact(region).lost {
            return true;
        }
        let is_back = |contacts: &BTreeMap<String, Contact>| {
            contacts.get(region).is_none_or(|contact| !contact.lost)
        };
        let mut contacts = self.contacts.subscribe();
        tokio::time::timeout(UNREACHABLE_GRACE, contacts.wait_for(is_back)).await.is_ok()
    }

    /// Returns the peer link.
    pub fn peers(&self) -> Option<&Peers> {
        self.peers.as_ref()
    }

    /// Probes these nodes at their given peer addresses, and returns those that do not respond.
    pub async fn unreached(&self, own: NodeId, nodes: &[NodeView]) -> Vec<UnreachedNode> {
        let looks = nodes.iter().filter(|node| node.id != own).map(|node| self.probe(node));
        join_all(looks).await.into_iter().flatten().collect()
    }

    async fn probe(&self, node: &NodeView) -> Option<UnreachedNode> {
        let unreached =
            |reason: String| Some(UnreachedNode { id: node.id, peer: node.peer.clone(), reason });
        let Some(peers) = &self.peers else {
            return unreached(
                "the probing node was started with a single-node cluster file".to_owned(),
            );
        };

        let mut attempt = 1;
        loop {
            match peers.probe(node.id, &node.peer).await {
                Ok(()) => return None,
                Err(error) if attempt >= REACH_ATTEMPTS => return unreached(error.to_string()),
                Err(_) => attempt += 1,
            }
            tokio::time::sleep(REACH_PAUSE).await;
        }
    }

    /// Pings all other nodes. Runs forever.
    pub async fn watch(&self) {
        let Some(peers) = &self.peers else { return std::future::pending().await };
        tokio::join!(self.watch_others(peers), self.watch_neighbors(peers));
    }

    async fn watch_neighbors(&self, peers: &Peers) {
        loop {
            tokio::time::sleep(Duration::from_millis(rand::random_range(NEIGHBOR_PING_MS))).await;
            let nodes = self.nodes_of(&self.own.region);
            let neighbors = nodes.iter().filter(|node| node.id != self.own.id);
            join_all(neighbors.map(|node| self.ping(peers, node))).await;
        }
    }

    /// Returns the round trip to a node if it responds, and records its health.
    async fn ping(&self, peers: &Peers, node: &NodeView) -> Option<Duration> {
        let (peers, id, address) = (peers.clone(), node.id, address(node));
        let ping = self.consensus.spawn(async move { peers.ping(id, &address, PING_LIMIT).await });
        let response = ping.await.ok()?.ok();
        self.health.record_ping(id, response.as_ref(), Instant::now());
        response.map(|(round_trip, _)| round_trip)
    }

    /// Pings the other regions, and keeps the link's addresses current.
    async fn watch_others(&self, peers: &Peers) {
        loop {
            peers.set_addresses(
                self.nodes()
                    .into_iter()
                    .map(|(id, node)| (id, address(&self.findable(node))))
                    .collect(),
            );
            let others = self.others();
            let asked = others
                .iter()
                .map(|region| async { (region.clone(), self.ask(peers, region).await) });
            let found: BTreeMap<String, Contact> = join_all(asked).await.into_iter().collect();
            for (region, contact) in &found {
                if contact.lost != self.contact(region).lost {
                    tracing::warn!(
                        region,
                        reachable = !contact.lost,
                        "region reachability changed"
                    );
                }
            }
            let missed = found.values().any(|contact| contact.lost || !contact.missed.is_empty());
            self.contacts.send_replace(found);
            let pause = match (others.is_empty(), missed) {
                (true, _) => POLL_INTERVAL,
                (false, true) => PING_AGAIN,
                (false, false) => PING_INTERVAL,
            };
            // A fixed interval could match the period of a fault, and never meet it.
            tokio::time::sleep(pause.mul_f64(rand::random_range(0.9..1.0))).await;
        }
    }

    /// Adds a node's address from the cluster file if the book has another. Nodes that all moved at
    /// once need their files to reach a quorum and update the book.
    fn findable(&self, mut node: NodeView) -> NodeView {
        if let Some((_, of_file)) = self.file.node(node.id)
            && of_file.peer.to_string() != node.peer
        {
            node.peer = format!("{},{}", node.peer, of_file.peer);
        }
        node
    }

    async fn ask(&self, peers: &Peers, region: &str) -> Contact {
        let before = &self.contact(region);
        let asked = self.nodes_of(region).into_iter().map(|node| async move {
            let took = self.ping(peers, &node).await;
            if took.is_some() && (before.via.is_none() || before.missed.contains(&node.id)) {
                peers.preconnect(node.id, &address(&node));
            }
            (node.id, took)
        });
        let answers = join_all(asked).await;
        let nodes: Vec<NodeId> = answers.iter().map(|(id, _)| *id).collect();
        Contact {
            avoided: self.health.slow_relays(&nodes, Instant::now()),
            ..before.after(&answers)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_three_words() {
        let node = NodeView {
            id: 7,
            region: "eu".to_owned(),
            http: "http://h:1".to_owned(),
            peer: "p:2".to_owned(),
        };
        assert_eq!(address(&node).0, "p:2 http://h:1 eu");
        assert_eq!(parse(7, &address(&node)), Some(node));
        assert_eq!(parse(7, &Address::from("p:2 http://h:1")), None);
    }

    #[test]
    fn one_missed_response_does_not_mark_a_node_unreachable() {
        let near = Some(Duration::from_millis(1));
        let well = Contact::default().after(&[(1, near), (2, near)]);
        assert_eq!((well.via, well.lost, well.missed.len()), (Some(1), false, 0));

        let late = well.after(&[(1, None), (2, None)]);
        assert_eq!(
            (late.via, late.lost, late.silent.len()),
            (Some(1), false, 0),
            "calls in flight go on"
        );
        let back = late.after(&[(1, near), (2, None)]);
        assert_eq!((back.via, back.lost, back.silent), (Some(1), false, BTreeSet::from([2])));
        let gone = late.after(&[(1, None), (2, None)]);
        assert_eq!((gone.via, gone.lost, gone.silent), (None, true, BTreeSet::from([1, 2])));
    }
}
