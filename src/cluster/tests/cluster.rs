//! A simulated cluster: nodes that are up or down, and groups with or without a leader.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use ratequeue_api::cluster::{ClusterView, GroupView, NodeView, Role};
use ratequeue_raft::{Address, NodeId, VoterChange, tolerated_losses};

use super::super::book::{AddressBook, Entry};
use super::super::global_voters;
use super::super::region::Membership;
use super::super::survey::RegionReport;
use crate::cluster::advice::Recovery;
use crate::config::GLOBAL;
use crate::node::peer_calls::PeerError;

/// A group's members, and the progress of a change to its voters.
#[derive(Debug, Clone, Default)]
pub struct Group {
    pub name: String,
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
    /// The old voters during joint consensus, in which both sets vote.
    pub before: Option<BTreeSet<NodeId>>,
    pub leader: Option<NodeId>,
    /// The number of node losses that the group must tolerate: the most that it has tolerated since
    /// it was last allowed to shrink.
    pub floor: usize,
}

impl Group {
    fn new(name: &str, voters: BTreeSet<NodeId>) -> Self {
        let floor = tolerated_losses(voters.len());
        Self { name: name.to_owned(), voters, floor, ..Self::default() }
    }

    /// Returns the old and the new voters together, as a member reports them.
    pub fn all_voters(&self) -> BTreeSet<NodeId> {
        self.before.iter().flatten().chain(&self.voters).copied().collect()
    }

    /// Returns the membership from which a region's leader chooses its next step.
    pub fn membership(&self) -> Membership {
        Membership {
            name: self.name.clone(),
            voters: self.all_voters(),
            learners: self.learners.clone(),
            is_joint: self.before.is_some(),
        }
    }

    /// Returns the group's status, as node `id` reports it.
    fn view(&self, id: NodeId) -> GroupView {
        GroupView {
            role: if self.leader == Some(id) { Role::Leader } else { Role::Follower },
            leader: self.leader,
            voters: self.all_voters().into_iter().collect(),
            // In a group's status, `settled` means that it is not in joint consensus.
            settled: self.before.is_none(),
            learners: self.learners.iter().copied().collect(),
            ..empty_group()
        }
    }

    /// Returns true if a majority of each voter set is alive.
    pub fn has_majority(&self, alive: &BTreeSet<NodeId>) -> bool {
        let sets = [Some(&self.voters), self.before.as_ref()];
        sets.into_iter().flatten().all(|set| set.intersection(alive).count() * 2 > set.len())
    }

    /// Begins a change of voters by entering joint consensus. [`Group::finish`] completes it.
    pub fn begin(&mut self, change: &VoterChange, alive: &BTreeSet<NodeId>) -> Result<(), String> {
        let current = self.all_voters();
        let is_alive = |node| alive.contains(&node);
        let wanted =
            change.voters(&self.name, &current, is_alive).map_err(|error| error.to_string())?;
        if wanted == current {
            return Ok(());
        }
        assert!(
            self.before.is_none(),
            "{}: a voter change began during joint consensus",
            self.name
        );

        let tolerated = tolerated_losses(wanted.len());
        assert!(
            tolerated >= self.floor || change.shrink,
            "{}: voters changed from {current:?} to {wanted:?}, but must tolerate {} failures",
            self.name,
            self.floor
        );
        // `shrink` allows the fault tolerance to fall. `keep` retains removed voters as learners.
        self.floor = if change.shrink { tolerated } else { self.floor.max(tolerated) };
        if change.keep {
            self.learners.extend(current.difference(&wanted));
        }
        self.learners.retain(|id| !wanted.contains(id));
        self.before = Some(std::mem::replace(&mut self.voters, wanted));
        Ok(())
    }

    /// Leaves joint consensus, so that only the new voters vote.
    pub fn finish(&mut self) {
        self.before = None;
        // A leader without a vote steps down.
        self.leader = self.leader.filter(|leader| self.voters.contains(leader));
    }
}

/// A cluster, and the nodes that have not joined it yet.
pub struct Cluster {
    pub random: StdRng,
    pub nodes: BTreeMap<NodeId, NodeView>,
    pub alive: BTreeSet<NodeId>,
    /// The members, as recorded in the global group's log.
    pub members: BTreeMap<NodeId, Address>,
    pub global: Group,
    pub regions: BTreeMap<String, Group>,
    /// The regions that own resources.
    pub regions_with_resources: BTreeSet<String>,
    /// The setting `voters_per_region` of the global group.
    pub per_region: Option<u32>,
    /// Ids that were never used.
    pub unused_ids: Vec<NodeId>,
}

impl Cluster {
    /// Creates a bootstrapped cluster of one to five regions with one to five nodes each. The node
    /// ids are random.
    pub fn new(random: &mut StdRng) -> Self {
        let mut unused_ids: Vec<NodeId> = (1..1_000).collect();
        unused_ids.shuffle(random);
        let per_region = random.random_ratio(2, 5).then(|| random.random_range(1..=3));
        let mut cluster = Self {
            random: rand::SeedableRng::seed_from_u64(random.random()),
            nodes: BTreeMap::new(),
            alive: BTreeSet::new(),
            members: BTreeMap::new(),
            global: Group::default(),
            regions: BTreeMap::new(),
            regions_with_resources: BTreeSet::new(),
            per_region,
            unused_ids,
        };

        for nth in 0..random.random_range(1..=5) {
            let region = format!("r{nth}");
            let ids = (0..random.random_range(1..=5)).map(|_| cluster.start(&region).id);
            let group = Group::new(&region, ids.collect());
            if random.random_ratio(2, 3) {
                cluster.regions_with_resources.insert(region.clone());
            }
            cluster.regions.insert(region, group);
        }
        for node in cluster.nodes.values() {
            cluster.members.insert(node.id, Entry::settled(node.clone()).address());
        }
        let voters = global_voters(cluster.nodes.values(), per_region);
        cluster.global = Group::new(GLOBAL, voters);
        cluster.elect();
        cluster
    }

    /// Starts a new node.
    pub fn start(&mut self, region: &str) -> NodeView {
        let id = self.unused_ids.pop().unwrap();
        let node = NodeView {
            id,
            region: region.to_owned(),
            http: format!("http://n{id}:1"),
            peer: format!("n{id}:2"),
        };
        self.nodes.insert(id, node.clone());
        self.alive.insert(id);
        node
    }

    /// Returns the address book: the members and their pending changes.
    pub fn book(&self) -> AddressBook {
        AddressBook::of(&self.members)
    }

    pub fn group(&mut self, name: &str) -> &mut Group {
        if name == GLOBAL { &mut self.global } else { self.regions.get_mut(name).unwrap() }
    }

    /// Deposes each leader that is down or has lost its majority. Then elects a random leader in
    /// each leaderless group that has a live majority.
    pub fn elect(&mut self) {
        for group in self.regions.values_mut().chain([&mut self.global]) {
            let can_lead = |id: &NodeId| self.alive.contains(id) && group.has_majority(&self.alive);
            group.leader = group.leader.filter(can_lead);
            if group.leader.is_none() && group.has_majority(&self.alive) {
                let candidates: Vec<_> = group.voters.intersection(&self.alive).copied().collect();
                group.leader = Some(candidates[self.random.random_range(0..candidates.len())]);
            }
        }
    }

    /// Returns a node's status report.
    fn view(&self, id: NodeId) -> ClusterView {
        let region = &self.nodes[&id].region;
        let groups = [self.regions.get(region), Some(&self.global)].into_iter().flatten();
        empty_view(id, groups.map(|group| (group.name.clone(), group.view(id))).collect())
    }

    /// Returns the status report of each member of a region, or an error if the member is down.
    pub fn report(&self, region: &str) -> RegionReport {
        let book = self.book();
        let responses = book.nodes().filter(|node| node.region == region).map(|node| {
            let view = self.alive.contains(&node.id).then(|| self.view(node.id));
            (node.clone(), view.ok_or(PeerError::Failed))
        });
        RegionReport {
            nodes: responses.collect(),
            region: region.to_owned(),
            recovery: Recovery::Region,
        }
    }
}

/// Returns a node's status report with these groups, and placeholders in the other fields.
pub fn empty_view(node: NodeId, groups: BTreeMap<String, GroupView>) -> ClusterView {
    ClusterView {
        name: "c".to_owned(),
        cluster_id: Some("id".to_owned()),
        node,
        regions: BTreeMap::new(),
        groups,
        changes: Vec::new(),
        founding: None,
        requires_keys: false,
        round_trip_ms: 0,
        insecure: Vec::new(),
    }
}

/// Returns the status of a group without members or a leader.
pub fn empty_group() -> GroupView {
    GroupView {
        role: Role::Follower,
        leader: None,
        term: 1,
        voters: Vec::new(),
        settled: true,
        learners: Vec::new(),
        last_log_index: 0,
        applied_index: 0,
        lag: 0,
        feature_level: 1,
        digest: String::new(),
        followers: BTreeMap::new(),
    }
}

/// Returns the report of a region in which all `nodes` respond with this group's status.
pub fn report_of(group: &Group, nodes: &[NodeView]) -> RegionReport {
    let view = |node: &NodeView| {
        let groups = BTreeMap::from([(group.name.clone(), group.view(node.id))]);
        (node.clone(), Ok(empty_view(node.id, groups)))
    };
    RegionReport {
        nodes: nodes.iter().map(view).collect(),
        region: group.name.clone(),
        recovery: Recovery::Region,
    }
}
