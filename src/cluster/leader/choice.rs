//! Chooses the leader of a group from what its nodes report. It does no I/O.
//!
//! A place is better if fewer regions are cut off from it, and then if an acquire is quicker on
//! average over the regions. An acquire takes the round trip to the leader, and the leader's round
//! trip to a majority. For example, with eu–us 80 ms, eu–ap 120 ms and us–ap 150 ms:
//!
//! | Leader in | Mean round trip to it | Commit | Acquire |
//! |---|--:|--:|--:|
//! | eu | 67 ms | 80 ms | 147 ms |
//! | us | 77 ms | 80 ms | 157 ms |
//! | ap | 90 ms | 120 ms | 210 ms |
//!
//! A leader in ap moves to eu. One in us stays, because the gain is small.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ratequeue_raft::NodeId;

use crate::node::candidacy::Standing;

/// A quicker place must save this part of an acquire's time.
const GAIN_DIVISOR: u32 = 5;
/// It must also save this much, which is more than the noise between nodes on one network.
const GAIN_MIN: Duration = Duration::from_millis(10);

/// A group as its leader knows it.
#[derive(Debug, Clone)]
pub struct Survey {
    pub leader: NodeId,
    /// The region of each member.
    pub regions: BTreeMap<NodeId, String>,
    pub voters: BTreeSet<NodeId>,
    /// The entries that each voter lacks, unless it is too far behind to take over.
    pub lags: BTreeMap<NodeId, u64>,
    /// The reports of the members that responded, among them the leader.
    pub standings: BTreeMap<NodeId, Standing>,
}

/// The reason to transfer leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The leader is drained, stopping or short of disk.
    Ineligible,
    /// More regions reach another voter.
    Unreachable,
    /// Acquires would be clearly quicker.
    Latency,
}

/// The quality of a place for the leader. Less is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    cut_off: usize,
    latency: Duration,
}

impl Survey {
    /// Returns the voter that should take over, if the leader should not stay. The choice of an
    /// operator (`is_pinned`) is never changed for latency.
    pub fn advice(&self, is_pinned: bool) -> Option<(NodeId, Reason)> {
        let (to, best) = self.best(|_| true)?;
        let is_eligible = self.standings.get(&self.leader)?.is_eligible;
        let Some(own) = self.cost(self.leader).filter(|own| own.cut_off <= best.cut_off) else {
            return Some((to, Reason::Unreachable));
        };
        if !is_eligible {
            // A drained leader is better than one that a region cannot reach.
            return (best.cut_off == own.cut_off).then_some((to, Reason::Ineligible));
        }

        let (to, best) = self.best(|standing| standing.is_steady)?;
        let gain = own.latency.saturating_sub(best.latency);
        let is_clear = gain >= (own.latency / GAIN_DIVISOR).max(GAIN_MIN);
        (!is_pinned && best.cut_off == own.cut_off && is_clear).then_some((to, Reason::Latency))
    }

    /// Returns the best other voter that is eligible.
    pub fn successor(&self) -> Option<NodeId> {
        self.best(|_| true).map(|(node, _)| node)
    }

    fn best(&self, filter: impl Fn(&Standing) -> bool) -> Option<(NodeId, Cost)> {
        let ranked = self.lags.iter().filter_map(|(node, lag)| {
            let standing = self.standings.get(node)?;
            let may_lead = *node != self.leader && standing.is_eligible && filter(standing);
            Some((self.cost(*node).filter(|_| may_lead)?, *lag, *node))
        });
        ranked.min().map(|(cost, _, node)| (node, cost))
    }

    /// Returns `None` if the node does not reach a majority.
    fn cost(&self, node: NodeId) -> Option<Cost> {
        let (standing, own) = (self.standings.get(&node)?, self.regions.get(&node)?);
        let regions: BTreeSet<&String> = self.regions.values().collect();
        let reached: BTreeMap<&String, Duration> = (regions.iter())
            .filter(|region| **region == own || self.are_linked(node, standing, region))
            .map(|region| (*region, self.round_trip(own, region)))
            .collect();

        let voters = self.voters.iter().filter(|voter| !standing.silent.contains(voter));
        let mut to_voters: Vec<Duration> =
            voters.filter_map(|voter| reached.get(self.regions.get(voter)?).copied()).collect();
        to_voters.sort_unstable();
        let commit = *to_voters.get(self.voters.len() / 2)?;
        let mean = reached.values().sum::<Duration>() / u32::try_from(reached.len()).ok()?;
        Some(Cost { cut_off: regions.len() - reached.len(), latency: mean + commit })
    }

    /// Returns true if a node and another region reach each other. A firewall can block the
    /// connections of only one side.
    fn are_linked(&self, node: NodeId, standing: &Standing, region: &str) -> bool {
        let mut theirs = self.standings_in(region).peekable();
        standing.round_trips.contains_key(region)
            && (theirs.peek().is_none() || theirs.any(|theirs| !theirs.silent.contains(&node)))
    }

    /// Returns the shortest round trip that any node has measured between two regions. A busy node
    /// measures more, and must not make the leader move within its region.
    fn round_trip(&self, one: &str, other: &str) -> Duration {
        let measured = [(one, other), (other, one)].into_iter().flat_map(|(from, to)| {
            self.standings_in(from).filter_map(move |standing| standing.round_trips.get(to))
        });
        measured.min().copied().unwrap_or_default()
    }

    fn standings_in<'a>(&'a self, region: &'a str) -> impl Iterator<Item = &'a Standing> {
        let is_there = move |node: &NodeId| self.regions.get(node).is_some_and(|of| of == region);
        self.standings.iter().filter(move |(node, _)| is_there(node)).map(|(_, standing)| standing)
    }
}
