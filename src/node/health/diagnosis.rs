//! Names a node's problems, from its own vitals and those of the others. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ratequeue_api::cluster::HealthProblem;
use ratequeue_raft::NodeId;

use super::vitals::Vitals;

/// A disk, a process or a link is slow if it lastingly adds this much.
pub const SLOW: Duration = Duration::from_millis(20);

/// The kind of a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    DiskHung,
    DiskSlow,
    CpuStarved,
    LinkSlow,
    LinkFlapping,
    Partitioned,
}

impl Cause {
    pub const ALL: [Self; 6] = [
        Self::DiskHung,
        Self::DiskSlow,
        Self::CpuStarved,
        Self::LinkSlow,
        Self::LinkFlapping,
        Self::Partitioned,
    ];

    /// Returns the name in the API and the metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::DiskHung => "disk_hung",
            Self::DiskSlow => "disk_slow",
            Self::CpuStarved => "cpu_starved",
            Self::LinkSlow => "link_slow",
            Self::LinkFlapping => "link_flapping",
            Self::Partitioned => "partitioned",
        }
    }

    pub fn problem(self, detail: String) -> HealthProblem {
        HealthProblem::new(self.name(), detail)
    }

    pub fn is_among(self, problems: &[HealthProblem]) -> bool {
        problems.iter().any(|problem| problem.cause == self.name())
    }
}

/// The cluster as one node knows it.
#[derive(Debug)]
pub struct Diagnosis<'a> {
    pub node: NodeId,
    pub own: &'a Vitals,
    /// The vitals of the other nodes that respond.
    pub others: &'a BTreeMap<NodeId, Vitals>,
    /// The region of every node.
    pub regions: &'a BTreeMap<NodeId, String>,
}

impl Diagnosis<'_> {
    /// Returns the problems of the node's disk, process and links.
    pub fn problems(&self) -> Vec<HealthProblem> {
        let (own, mut problems) = (self.own, Vec::new());
        if own.has_hung_disk() {
            let detail =
                format!("its disk hangs: a sync has taken {} s", own.latest_sync.as_secs());
            problems.push(Cause::DiskHung.problem(detail));
        // A starved process also measures slow syncs and pings.
        } else if own.sync.lasting.min(own.latest_sync) >= SLOW.max(own.stall.lasting * 3) {
            let detail = format!("its syncs take {} ms", own.sync.lasting.as_millis());
            problems.push(Cause::DiskSlow.problem(detail));
        }
        if own.stall.lasting >= SLOW {
            let detail = format!("it waits {} ms for a CPU", own.stall.lasting.as_millis());
            problems.push(Cause::CpuStarved.problem(detail));
        }

        // Both ends measure a bad link. It is the problem of the end that has more of them.
        let bad = self.bad_links();
        let is_ours = |to: &NodeId| self.others.get(to).is_none_or(|it| it.bad_links <= bad.len());
        for (cause, state) in
            [(Cause::LinkSlow, "are slow or lose packets"), (Cause::LinkFlapping, "keep failing")]
        {
            let nodes = bad.iter().filter(|(to, of)| **of == cause && is_ours(to));
            let nodes: Vec<NodeId> = nodes.map(|(to, _)| *to).collect();
            if !nodes.is_empty() {
                problems.push(cause.problem(format!("its links to nodes {nodes:?} {state}")));
            }
        }
        problems
    }

    /// Returns the links that are slow or flapping. A link that stays down looks like a dead node.
    pub fn bad_links(&self) -> BTreeMap<NodeId, Cause> {
        let links = self.own.links.iter().filter_map(|(to, link)| {
            if link.is_flapping {
                return Some((*to, Cause::LinkFlapping));
            }
            let stalls = self.own.stall.lasting + self.others.get(to)?.stall.lasting;
            let limit = self.usual_round_trip(*to) * 5 / 4 + SLOW.max(stalls * 3);
            (!link.is_down && link.round_trip.lasting >= limit).then_some((*to, Cause::LinkSlow))
        });
        links.collect()
    }

    /// Returns the best round trip between this node's region and that of `to`.
    fn usual_round_trip(&self, to: NodeId) -> Duration {
        if self.share_region(self.node, to) {
            return Duration::ZERO;
        }
        let links = self.neighbors().chain([self.own]).flat_map(|vitals| &vitals.links);
        let parallel = links.filter(|(other, _)| self.share_region(**other, to));
        let measured = parallel.filter(|(_, link)| link.is_measured());
        measured.map(|(_, link)| link.round_trip.lasting).min().unwrap_or_default()
    }

    /// Returns true if this node lacks a leader that another node of its region has.
    ///
    /// A leader that has lost its majority does not count. It still sends heartbeats, so its
    /// followers name it, but its own vitals name no leader.
    pub fn lacks(&self, leader: impl Fn(&Vitals) -> Option<NodeId>) -> bool {
        let has_majority = |node: NodeId| {
            node != self.node && self.others.get(&node).is_none_or(|it| leader(it).is_some())
        };
        leader(self.own).is_none() && self.neighbors().filter_map(&leader).any(has_majority)
    }

    /// Returns the region's leader if it is healthy while this node is not. A global leader keeps its
    /// clients, because their requests would come back to it.
    pub fn substitute(&self, own_problems: &[HealthProblem]) -> Option<NodeId> {
        let is_healthy =
            |node: &NodeId| self.others.get(node).is_some_and(|it| it.problems.is_empty());
        let is_needed = self.own.global_leader != Some(self.node) && !own_problems.is_empty();
        self.own.region_leader.filter(|leader| is_needed && is_healthy(leader))
    }

    /// Returns true if other nodes with working disks are a majority of these voters, and one can
    /// serve this node's clients.
    pub fn is_dispensable(&self, voters: &BTreeSet<NodeId>) -> bool {
        let others = voters.iter().filter_map(|voter| self.others.get(voter));
        others.filter(|vitals| vitals.has_working_disk()).count() * 2 > voters.len()
            && self.stand_ins().next().is_some()
    }

    /// Returns why the region does better without this node for its own and for the global group, if
    /// it does. `is_partitioned` is true for each group whose leader the node lastingly lacks.
    ///
    /// A region that can commit keeps a ready node, unless all that could serve are stopping: a
    /// stand-in becomes unready only for one that has both leaders, and that one stays ready.
    pub fn unserved(
        &self,
        is_partitioned: [bool; 2],
        voters: &BTreeSet<NodeId>,
    ) -> [Option<Cause>; 2] {
        if self.own.has_hung_disk() {
            return [self.is_dispensable(voters).then_some(Cause::DiskHung); 2];
        }
        // A node without its region's leader is unready in any case.
        let [region, global] = is_partitioned;
        let global = global && self.stand_ins().any(|it| it.global_leader.is_some());
        [region, global].map(|is_unserved| is_unserved.then_some(Cause::Partitioned))
    }

    /// Returns the other nodes of the region that can serve its resources.
    fn stand_ins(&self) -> impl Iterator<Item = &Vitals> {
        let can_serve = |(node, vitals): &(&NodeId, &Vitals)| {
            self.share_region(self.node, **node)
                && !self.own.link(**node).is_down
                && !vitals.is_stopping
                && vitals.has_working_disk()
                && vitals.region_leader.is_some()
        };
        self.others.iter().filter(can_serve).map(|(_, vitals)| vitals)
    }

    fn neighbors(&self) -> impl Iterator<Item = &Vitals> {
        let near = self.others.iter().filter(|(other, _)| self.share_region(self.node, **other));
        near.map(|(_, vitals)| vitals)
    }

    fn share_region(&self, one: NodeId, other: NodeId) -> bool {
        self.regions.get(&one) == self.regions.get(&other)
    }
}
