//! Bootstrap with cluster files that are complete, partial, or different between nodes.
//!
//! A [`Founding`] is a bootstrap configuration: the nodes and settings of a cluster file.
//! `cluster init` *adopts* each node, which then stores the cluster id and that configuration.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use ratequeue_api::cluster::{ClusterView, Founding, GroupView, NodeView, Restored};
use ratequeue_raft::NodeId;

use super::super::bootstrap::{
    agreement, check, check_begun, forms_global, has_leader, region_to_form,
};
use super::cluster::{empty_group, empty_view};
use super::run_sequences;
use crate::config::GLOBAL;
use crate::node::initial_voters;
use crate::node::peer_calls::PeerError;

/// The number of random actions per sequence.
const STEPS: usize = 40;
/// The id of an unrelated cluster.
const FOREIGN_CLUSTER_ID: u64 = 1_000;

/// A node that may take part in a bootstrap.
struct SimNode {
    info: NodeView,
    /// The cluster file that the node was started with.
    startup_file: Founding,
    is_alive: bool,
    cluster_id: Option<u64>,
    /// The bootstrap configuration that `cluster init` stored on the node. It is `None` before the
    /// node is adopted, and if the node was adopted to join an existing cluster.
    stored_config: Option<Founding>,
    /// The voters of its regional group and of the global group, as far as the node knows.
    region_voters: BTreeSet<NodeId>,
    global_voters: BTreeSet<NodeId>,
}

/// The simulated nodes, and a record of the groups that they have formed.
struct World {
    nodes: BTreeMap<NodeId, SimNode>,
    correct_file: Founding,
    /// A conflicting cluster file, which some nodes have instead of `correct_file`.
    conflicting_file: Founding,
    /// The initial nodes of every global group, and of every regional group, that was ever formed.
    global_groups: Vec<BTreeSet<NodeId>>,
    regional_groups: Vec<(String, BTreeSet<NodeId>)>,
    /// The cluster id of each global group.
    bootstrapped_ids: Vec<u64>,
    /// The cluster id that the latest `cluster init` generated.
    last_cluster_id: u64,
}

fn node_ids(nodes: &[NodeView]) -> BTreeSet<NodeId> {
    nodes.iter().map(|node| node.id).collect()
}

/// Returns a variant of the file that changes a setting or omits some nodes.
fn random_variant(random: &mut StdRng, correct_file: &Founding) -> Founding {
    let mut file = correct_file.clone();
    match random.random_range(0..4) {
        0 => file.nodes.retain(|_| random.random_ratio(2, 3)),
        1 => {
            let region =
                correct_file.nodes[random.random_range(0..correct_file.nodes.len())].region.clone();
            file.nodes.retain(|node| node.region == region);
        }
        2 => {
            let index = random.random_range(0..file.nodes.len());
            file.nodes[index].peer = "elsewhere:1".to_owned();
        }
        _ => file.voters_per_region = Some(3),
    }
    if file.nodes.is_empty() { correct_file.clone() } else { file }
}

impl World {
    /// Creates one to three regions of one to three nodes. Each node starts with a random file.
    fn new(random: &mut StdRng) -> Self {
        let mut unused_ids: Vec<NodeId> = (1..50).collect();
        unused_ids.shuffle(random);
        let mut members = Vec::new();
        for nth in 0..random.random_range(1..=3) {
            for id in unused_ids.split_off(unused_ids.len() - random.random_range(1..=3)) {
                let (http, peer) = (format!("http://n{id}:1"), format!("n{id}:2"));
                members.push(NodeView { id, region: format!("r{nth}"), http, peer });
            }
        }
        members.sort_by_key(|node| node.id);
        let correct_file = Founding {
            nodes: members,
            voters_per_region: None,
            round_trip_ms: 150,
            restored: None,
        };

        let conflicting_file = random_variant(random, &correct_file);
        let mut nodes = BTreeMap::new();
        for node in &correct_file.nodes {
            let mut file = match random.random_range(0..8) {
                0 => random_variant(random, &correct_file),
                1..=3 => conflicting_file.clone(),
                _ => correct_file.clone(),
            };
            if !node_ids(&file.nodes).contains(&node.id) {
                // A node's own file always lists that node.
                file = correct_file.clone();
            }
            let sim_node = SimNode {
                info: node.clone(),
                startup_file: file,
                is_alive: true,
                cluster_id: None,
                stored_config: None,
                region_voters: BTreeSet::new(),
                global_voters: BTreeSet::new(),
            };
            nodes.insert(node.id, sim_node);
        }
        let (global_groups, regional_groups, bootstrapped_ids) =
            (Vec::new(), Vec::new(), Vec::new());
        Self {
            nodes,
            correct_file,
            conflicting_file,
            global_groups,
            regional_groups,
            bootstrapped_ids,
            last_cluster_id: 0,
        }
    }

    /// Simulates `bootstrap::adopt` on a node. Returns its cluster id, or `None` if the node is
    /// down or rejects the request. Without `founding`, the node is adopted to join a cluster.
    fn adopt(&mut self, id: NodeId, cluster_id: u64, founding: Option<&Founding>) -> Option<u64> {
        let node = self.nodes.get_mut(&id).filter(|node| node.is_alive)?;
        // A node that is in no group yet may still replace its stored configuration. Once it is in
        // a group, the configuration can no longer change.
        if node.region_voters.is_empty() && node.global_voters.is_empty() {
            let is_adopted = node.cluster_id.is_some();
            check(is_adopted, node.stored_config.as_ref(), &node.startup_file, founding).ok()?;
            if founding.is_some() || !is_adopted {
                node.stored_config = founding.cloned();
            }
        } else {
            let config_in_progress =
                node.stored_config.as_ref().filter(|_| node.global_voters.is_empty());
            check_begun(config_in_progress, founding).ok()?;
        }
        Some(*node.cluster_id.get_or_insert(cluster_id))
    }

    /// Simulates `cluster init` with this file, interrupted after `node_limit` nodes. Returns true
    /// if every node in the file was adopted.
    fn init(&mut self, file: &Founding, node_limit: usize) -> bool {
        let existing_id = file.nodes.iter().find_map(|node| self.nodes.get(&node.id)?.cluster_id);
        self.last_cluster_id += 1;
        let mut cluster_id = existing_id.unwrap_or(self.last_cluster_id);
        for (nth, node) in file.nodes.iter().enumerate().take(node_limit) {
            match self.adopt(node.id, cluster_id, Some(file)) {
                // If no node had a cluster id, the first node's response decides it. Every other
                // node must return the same id.
                Some(adopted_id) if nth == 0 && existing_id.is_none() => cluster_id = adopted_id,
                Some(adopted_id) if adopted_id == cluster_id => {}
                _ => return false,
            }
        }
        node_limit >= file.nodes.len()
    }

    /// Returns the status that a node reports to its peers.
    fn view(&self, id: NodeId) -> ClusterView {
        let node = &self.nodes[&id];
        let group_view = |voters: &BTreeSet<NodeId>| GroupView {
            leader: voters.first().copied(),
            voters: voters.iter().copied().collect(),
            ..empty_group()
        };
        let regional_group = (node.info.region.clone(), group_view(&node.region_voters));
        let groups = [regional_group, (GLOBAL.to_owned(), group_view(&node.global_voters))].into();
        let founding = node.stored_config.clone().filter(|_| node.global_voters.is_empty());
        ClusterView { founding, ..empty_view(id, groups) }
    }

    /// Simulates `bootstrap::step` on a node. Only nodes of the same cluster respond to each other.
    fn step(&mut self, id: NodeId) {
        let node = &self.nodes[&id];
        let Some(founding) = node.stored_config.clone().filter(|_| node.is_alive) else { return };
        if !node.global_voters.is_empty() {
            return;
        }
        let cluster_id = node.cluster_id;
        let responses = founding.nodes.iter().map(|member| {
            let peer = self.nodes.get(&member.id).filter(|peer| {
                peer.is_alive && peer.cluster_id == cluster_id && peer.info.peer == member.peer
            });
            (member.clone(), peer.map(|peer| self.view(peer.info.id)).ok_or(PeerError::Failed))
        });
        // The node continues only if the members' responses agree with its configuration.
        let Ok(views) = agreement(&founding, responses.collect()) else { return };

        let (region, known_voters) = (node.info.region.clone(), node.region_voters.clone());
        if let (true, Some(region_nodes)) =
            (known_voters.is_empty(), region_to_form(&founding, id, &region, &views))
        {
            let voters: BTreeSet<NodeId> =
                region_nodes.into_iter().map(|member| member.id).collect();
            self.regional_groups.push((region, voters.clone()));
            for voter in &voters {
                self.nodes.get_mut(voter).unwrap().region_voters = voters.clone();
            }
        }
        // One node forms the global group, once every regional group has a leader.
        if forms_global(&founding, id, &views) && views.iter().all(has_leader) {
            self.global_groups.push(node_ids(&founding.nodes));
            self.bootstrapped_ids.extend(cluster_id);
            let voters = initial_voters(&founding);
            for member in &founding.nodes {
                self.nodes.get_mut(&member.id).unwrap().global_voters = voters.clone();
            }
        }
    }

    /// Runs enough bootstrap steps on every node to form the regional groups and the global group.
    fn run_to_completion(&mut self) {
        for _ in 0..4 {
            for node in self.correct_file.nodes.clone() {
                self.step(node.id);
                self.assert_invariants();
            }
        }
    }

    /// Asserts that:
    /// - no cluster has two global groups
    /// - nodes that were adopted to join a cluster have not bootstrapped it
    /// - no node is in two global groups, or in two regional groups
    /// - each regional voter belongs to the region of its group
    fn assert_invariants(&self) {
        let unique_ids: BTreeSet<_> = self.bootstrapped_ids.iter().collect();
        assert_eq!(
            unique_ids.len(),
            self.bootstrapped_ids.len(),
            "a cluster was bootstrapped twice: {:?}",
            self.bootstrapped_ids
        );
        assert!(
            !unique_ids.contains(&FOREIGN_CLUSTER_ID),
            "a cluster was bootstrapped by nodes that should only have joined it"
        );

        let mut seen = BTreeSet::new();
        for cluster in &self.global_groups {
            for id in cluster {
                assert!(
                    seen.insert(*id),
                    "node {id} is in two global groups: {:?}",
                    self.global_groups
                );
            }
        }
        let mut seen = BTreeSet::new();
        for (region, voters) in &self.regional_groups {
            for id in voters {
                assert!(
                    seen.insert(*id),
                    "node {id} is in two regional groups: {:?}",
                    self.regional_groups
                );
                assert_eq!(self.nodes[id].info.region, *region);
            }
        }
    }
}

#[test]
fn bootstrap_forms_one_cluster_even_from_conflicting_files() {
    // Besides the invariants, the test checks that each of these cases occurs often enough.
    let required_cases =
        ["formed", "formed by the final init", "init interrupted", "init rejected", "joining"];
    run_sequences("bootstrap_forms_one_cluster", &required_cases, |random, coverage| {
        let mut world = World::new(random);
        let mut count = |case| *coverage.entry(case).or_default() += 1;
        let all_ids: Vec<NodeId> = world.nodes.keys().copied().collect();
        for _ in 0..STEPS {
            let id = all_ids[random.random_range(0..all_ids.len())];
            match random.random_range(0..12) {
                0 | 5 => {
                    // Run `cluster init` with a random file, and sometimes interrupt it.
                    let file = match random.random_range(0..5) {
                        0 => random_variant(random, &world.correct_file),
                        1..=2 => world.conflicting_file.clone(),
                        _ => world.correct_file.clone(),
                    };
                    let node_limit = random.random_range(0..=file.nodes.len() + 2);
                    let succeeded = world.init(&file, node_limit);
                    count(match (succeeded, node_limit < file.nodes.len()) {
                        (true, _) => "init succeeded",
                        (false, true) => "init interrupted",
                        (false, false) => "init rejected",
                    });
                }
                1 if world.global_groups.len() == 1 && random.random_ratio(1, 2) => {
                    // The first step of `cluster add-node`, which may be interrupted after it.
                    let first = world.global_groups[0].first().copied().unwrap();
                    let cluster_id = world.nodes[&first].cluster_id.unwrap();
                    if !world.global_groups[0].contains(&id) {
                        world.adopt(id, cluster_id, None);
                    }
                }
                2 if random.random_ratio(1, 3) => {
                    // The node is adopted to join a cluster outside this test.
                    if world.adopt(id, FOREIGN_CLUSTER_ID, None).is_some() {
                        count("joining");
                    }
                }
                3 => {
                    // The node stops, or starts again.
                    let node = world.nodes.get_mut(&id).unwrap();
                    node.is_alive = !node.is_alive;
                }
                4 => {
                    // The node restarts with the correct file.
                    let correct_file = world.correct_file.clone();
                    world.nodes.get_mut(&id).unwrap().startup_file = correct_file;
                }
                _ => world.step(id),
            }
            world.assert_invariants();
        }
        assert_init_completes(&mut world, &mut count);
    });
}

/// Restarts all nodes with the correct file. `init` must then form the cluster, unless a node has a
/// reason to reject it.
fn assert_init_completes(world: &mut World, count: &mut impl FnMut(&'static str)) {
    let correct_file = world.correct_file.clone();
    for node in world.nodes.values_mut() {
        node.is_alive = true;
        node.startup_file = correct_file.clone();
    }
    let clusters_before = world.global_groups.len();
    let init_succeeded = world.init(&correct_file, usize::MAX);
    world.run_to_completion();
    let half_bootstrapped = world.nodes.values().find(|node| {
        !node.region_voters.is_empty()
            && node.global_voters.is_empty()
            && node.stored_config.is_some()
    });
    if let Some(file) = half_bootstrapped.and_then(|node| node.stored_config.clone()) {
        // Bootstrap began with another file, and only that file can complete it.
        assert!(!init_succeeded, "init accepted a file that cannot complete the bootstrap");
        for node in &file.nodes {
            world.nodes.get_mut(&node.id).unwrap().startup_file = file.clone();
        }
        assert!(world.init(&file, usize::MAX), "init rejected the file that began the bootstrap");
        world.run_to_completion();
        count("completed with another file");
    }

    // Every node that began to form a group is now in both of its groups.
    for node in world.nodes.values() {
        let (region, global) = (&node.region_voters, &node.global_voters);
        assert!(region.is_empty() == global.is_empty(), "node {}: {region:?}", node.info.id);
        assert!(region.is_empty() || region.contains(&node.info.id), "{region:?}");
    }

    let nodes_in_clusters: usize = world.global_groups.iter().map(BTreeSet::len).sum();
    if clusters_before == 1 && world.global_groups[0].len() == correct_file.nodes.len() {
        count("formed");
    } else if init_succeeded {
        // If a cluster was formed from only some of the nodes, the others must join with
        // `add-node`, which reports the nodes that first need an empty data directory.
        let includes_all_nodes = nodes_in_clusters == correct_file.nodes.len();
        assert!(
            includes_all_nodes || clusters_before > 0,
            "init succeeded, but did not form the cluster"
        );
        count(match (clusters_before, includes_all_nodes) {
            (0, _) => "formed by the final init",
            (_, true) => "formed",
            (_, false) => "formed from a subset of the nodes",
        });
    } else {
        // A rejection needs a reason: a node has already voted, or was adopted to join a cluster or
        // to bootstrap another one.
        let nodes = || world.nodes.values();
        let cluster_ids: BTreeSet<u64> = nodes().filter_map(|node| node.cluster_id).collect();
        let has_reason = cluster_ids.len() > 1
            || nodes().any(|node| {
                let is_joining = node.cluster_id.is_some() && node.stored_config.is_none();
                is_joining || !node.global_voters.is_empty() || !node.region_voters.is_empty()
            });
        assert!(has_reason, "init was rejected without a reason");
        count("final init rejected");
    }
}

#[test]
fn a_node_that_bootstraps_late_accepts_three_or_five_global_voters() {
    let node = |id| {
        let (http, peer) = (format!("http://n{id}:1"), format!("n{id}:2"));
        NodeView { id, region: "eu".to_owned(), http, peer }
    };
    for restored in [None, Some(Restored { checksum: "c".to_owned(), first_number: 1 })] {
        let nodes = (1..=5).map(node).collect();
        let founding = Founding { nodes, voters_per_region: None, round_trip_ms: 150, restored };
        // Node 2 reports a global group that is already formed. A bootstrap of these five nodes
        // makes all of them voters, or only nodes 1 to 3 after a restore or in an older release.
        // Any other set of voters belongs to a different cluster.
        for (voter_ids, is_accepted) in
            [(1..=3, true), (1..=5, true), (1..=4, false), (2..=4, false)]
        {
            let global = GroupView { voters: voter_ids.clone().collect(), ..empty_group() };
            let view = empty_view(2, [(GLOBAL.to_owned(), global)].into());
            assert_eq!(
                agreement(&founding, vec![(node(2), Ok(view))]).is_ok(),
                is_accepted,
                "{voter_ids:?}"
            );
        }
    }
}
