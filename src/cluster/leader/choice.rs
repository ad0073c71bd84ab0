//! Chooses the leader of a group from what its nodes report. It does no I/O.
//!
//! A place is better if fewer regions are partitioned from it, and then if an acquire is quicker on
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
//!
//! A slow disk, a starved process or a bad link adds a *handicap* to that time. The leader is judged
//! by its lasting delays, and a successor by its worst recent ones, so noise moves nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ratequeue_raft::NodeId;

use crate::node::candidacy::Standing;
use crate::node::health::{Delay, Link, Vitals};

/// A quicker place must save this part of an acquire's time.
const GAIN_DIVISOR: u32 = 5;
/// It must also save this much, which is more than the noise between nodes on one network.
const GAIN_MIN: Duration = Duration::from_millis(10);
/// A leader is clearly slower than a voter if its handicap exceeds twice the voter's by this much.
const HANDICAP_MARGIN: Duration = Duration::from_millis(15);

/// Selects one of the two figures of a delay.
type Measure = fn(Delay) -> Duration;
const LASTING: Measure = |delay| delay.lasting;
const WORST: Measure = |delay| delay.worst;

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
    /// The vitals of the members that have sent any.
    pub vitals: BTreeMap<NodeId, Vitals>,
    /// The group is a region's. Its leader reports to the global leader, and clients follow it.
    pub is_regional: bool,
}

/// The reason to transfer leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The leader is drained, stopping or short of disk, or its disk hangs.
    Ineligible,
    /// More regions reach another voter, or only another voter reaches the global leader.
    Unreachable,
    /// Another voter has a clearly smaller handicap.
    Slow,
    /// Acquires would be clearly quicker.
    Latency,
}

/// The quality of a place for the leader. Less is better.
#[derive(Debug, Clone, Copy)]
struct Cost {
    cut_off: usize,
    /// The time of an acquire that is due to distance.
    latency: Duration,
    /// The time that slow disks, processes and links add.
    handicap: Duration,
}

impl Cost {
    fn total(&self) -> Duration {
        self.latency + self.handicap
    }

    /// Orders the places. A handicap within the noise breaks no tie.
    fn rank(&self) -> (usize, Duration) {
        (self.cut_off, self.latency + self.handicap.saturating_sub(GAIN_MIN))
    }
}

fn is_clear_gain(before: Duration, after: Duration) -> bool {
    before.saturating_sub(after) >= (before / GAIN_DIVISOR).max(GAIN_MIN)
}

impl Survey {
    /// Returns the voter that should take over, if the leader should not stay. The choice of an
    /// operator (`is_pinned`) is never changed for speed.
    pub fn advice(&self, is_pinned: bool) -> Option<(NodeId, Reason)> {
        let (to, best) = self.best(LASTING, |_, _| true)?;
        let is_eligible = self.standings.get(&self.leader)?.is_eligible;
        let own = self.cost(self.leader, LASTING);
        let Some(own) = own.filter(|own| own.cut_off <= best.cut_off) else {
            return Some((to, Reason::Unreachable));
        };
        if !is_eligible {
            // A drained leader is better than one that a region cannot reach.
            return (best.cut_off == own.cut_off).then_some((to, Reason::Ineligible));
        }
        if is_pinned {
            return None;
        }

        let was_slow = |node| self.vitals.get(&node).is_some_and(|vitals| vitals.was_slow);
        // A node that has just started, or sends no vitals, only seems to have no delays.
        let is_proven = |node| self.vitals.get(&node).is_some_and(Vitals::is_measured);
        if let Some((to, best)) = self.best(WORST, |node, _| is_proven(node) && !was_slow(node))
            && best.cut_off == own.cut_off
            && own.handicap >= best.handicap * 2 + HANDICAP_MARGIN
            && own.total() >= best.total() + GAIN_MIN
        {
            return Some((to, Reason::Slow));
        }

        let (to, best) = self.best(LASTING, |node, it| it.is_steady && !was_slow(node))?;
        let latency = best.latency + best.handicap.saturating_sub(own.handicap + GAIN_MIN);
        (best.cut_off == own.cut_off && is_clear_gain(own.latency, latency))
            .then_some((to, Reason::Latency))
    }

    /// Returns the best other voter that is eligible. If none of those is up to date, as just after
    /// an election, it returns one that must catch up first.
    pub fn successor(&self) -> Option<NodeId> {
        let best = |survey: &Self| survey.best(LASTING, |_, _| true).map(|(node, _)| node);
        let lags = self.voters.iter().map(|voter| (*voter, 0)).collect();
        best(self).or_else(|| best(&Self { lags, ..self.clone() }))
    }

    fn best(
        &self,
        measure: Measure,
        filter: impl Fn(NodeId, &Standing) -> bool,
    ) -> Option<(NodeId, Cost)> {
        let ranked = self.lags.iter().filter_map(|(node, lag)| {
            let standing = self.standings.get(node).filter(|it| filter(*node, it))?;
            let may_lead = *node != self.leader && standing.is_eligible && self.can_sync(*node);
            Some((self.cost(*node, measure).filter(|_| may_lead)?, *lag, *node))
        });
        let best = ranked.min_by_key(|(cost, lag, node)| (cost.rank(), *lag, *node));
        best.map(|(cost, _, node)| (node, cost))
    }

    /// Returns `None` if the node does not reach a majority with working disks.
    fn cost(&self, node: NodeId, measure: Measure) -> Option<Cost> {
        let (standing, own) = (self.standings.get(&node)?, self.regions.get(&node)?);
        let regions: BTreeSet<&String> = self.regions.values().collect();
        let reached: BTreeMap<&String, Duration> = (regions.iter())
            .filter(|region| **region == own || self.are_linked(node, standing, region))
            .map(|region| (*region, self.round_trip(own, region)))
            .collect();

        // The shortest and the measured round trip to each member that the node reaches.
        let paths = self.regions.iter().filter_map(|(to, region)| {
            let shortest = *reached.get(region).filter(|_| !standing.silent.contains(to))?;
            Some((*to, (shortest, self.measured(node, *to, measure)?.max(shortest))))
        });
        let paths: BTreeMap<NodeId, (Duration, Duration)> = paths.collect();
        let sync = |of: NodeId| self.vitals.get(&of).map_or(Duration::ZERO, |it| measure(it.sync));
        let commit = self.majority(|voter| Some(paths.get(&voter)?.0))?;
        let real_commit = self.majority(|voter| Some(paths.get(&voter)?.1 + sync(voter)))?;
        // Followers can commit without the leader's disk, but only until one of them stops.
        let slow_commit = real_commit.saturating_sub(commit).max(sync(node));

        // A region's requests come from its own leader, which moves to the node with the best link.
        let slow_access = reached.keys().filter_map(|region| {
            let is_there = |from: &NodeId| *from != node && self.regions.get(from) == Some(*region);
            let there = paths.iter().filter(|(from, _)| is_there(from));
            there.map(|(_, (shortest, measured))| *measured - *shortest).min()
        });
        let count = u32::try_from(reached.len()).ok()?;
        let detour = self.detour_to_global_leader(node, measure);
        Some(Cost {
            cut_off: regions.len() - reached.len() + usize::from(detour.is_none()),
            latency: reached.values().sum::<Duration>() / count + commit,
            handicap: slow_commit
                + slow_access.sum::<Duration>() / count
                + detour.unwrap_or_default(),
        })
    }

    /// Returns the time after which a majority has responded, given each voter's time.
    fn majority(&self, time: impl Fn(NodeId) -> Option<Duration>) -> Option<Duration> {
        let voters = self.voters.iter().copied().filter(|voter| self.can_sync(*voter));
        let mut times: Vec<Duration> = voters.filter_map(time).collect();
        times.sort_unstable();
        times.get(self.voters.len() / 2).copied()
    }

    fn can_sync(&self, node: NodeId) -> bool {
        self.vitals.get(&node).is_none_or(Vitals::has_working_disk)
    }

    /// Returns the longer of the round trips that two nodes measure between them, or `None` if their
    /// link is unreliable. A starved node measures less, because it pings only while it runs.
    fn measured(&self, one: NodeId, other: NodeId, measure: Measure) -> Option<Duration> {
        let links = [(one, other), (other, one)].into_iter();
        let mut links = links.filter_map(|(from, to)| Some(self.vitals.get(&from)?.link(to)));
        links.try_fold(Duration::ZERO, |longest, link| {
            link.is_reliable().then(|| longest.max(measure(link.round_trip)))
        })
    }

    /// Returns how much longer a region's node takes to the global leader than the quickest one, or
    /// `None` if it has no reliable link to that leader, or that leader is in this region and has
    /// lost its majority.
    fn detour_to_global_leader(&self, node: NodeId, measure: Measure) -> Option<Duration> {
        // A node without vitals counts as no better and no worse than the leader.
        let vitals = self.vitals.get(&node).or(self.vitals.get(&self.leader));
        let Some(vitals) = vitals.filter(|_| self.is_regional) else { return Some(Duration::ZERO) };
        let round_trip = measure(vitals.to_global_leader()?);
        let leader = vitals.global_leader?;
        // Clients contact a global leader in their own region directly.
        if self.regions.contains_key(&leader) {
            let has_majority = self.vitals.get(&leader).is_none_or(|it| it.global_leader.is_some());
            return has_majority.then_some(Duration::ZERO);
        }
        let is_measured = |it: &&Vitals| {
            it.global_leader.is_some_and(|to| it.links.get(&to).is_none_or(Link::is_measured))
        };
        let all = self.vitals.values().filter(is_measured).filter_map(Vitals::to_global_leader);
        let quickest = all.map(LASTING).min().unwrap_or(Duration::MAX);
        Some(round_trip.saturating_sub(quickest))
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
