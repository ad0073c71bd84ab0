//! Members join, leave, are replaced and fail, in random order.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use ratequeue_api::cluster::NodeView;
use ratequeue_raft::{Address, NodeId, tolerated_losses};

use super::super::global_voters;
use super::super::votes::next_voters;
use super::cluster::Cluster;
use super::{Coverage, run_sequences};

/// The number of random steps per sequence. After them, all pending changes must complete within
/// `COMPLETION_ROUNDS_MAX` rounds.
const STEPS: usize = 40;
const COMPLETION_ROUNDS_MAX: usize = 60;

/// Returns a random element, or `None` if there are none.
fn pick_random<T: Copy>(random: &mut StdRng, choices: impl IntoIterator<Item = T>) -> Option<T> {
    let choices: Vec<T> = choices.into_iter().collect();
    (!choices.is_empty()).then(|| choices[random.random_range(0..choices.len())])
}

/// Counts the voters in each region.
fn voters_by_region<'a>(
    voters: &BTreeSet<NodeId>,
    members: impl IntoIterator<Item = &'a NodeView>,
) -> BTreeMap<&'a str, usize> {
    let mut count: BTreeMap<&str, usize> = BTreeMap::new();
    for node in members {
        *count.entry(&node.region).or_default() += usize::from(voters.contains(&node.id));
    }
    count
}

/// Returns true if a majority of the voters remains after the loss of any one region.
fn survives_each_region(voters: &BTreeSet<NodeId>, regions: &BTreeMap<&str, usize>) -> bool {
    regions.values().all(|count| (voters.len() - count) * 2 > voters.len())
}

/// Performs one random action: a membership request, a failure, a restart or a leader's step.
/// Returns the action's name for the coverage counts, or `None` if it had no effect.
fn step(cluster: &mut Cluster, random: &mut StdRng) -> Option<&'static str> {
    let members = || cluster.members.keys().copied();
    // A cluster starts with at most five regions, so this may be a new one.
    let region = format!("r{}", random.random_range(0..6));

    let action = match random.random_range(0..20) {
        0..=1 => {
            let node = cluster.start(&region);
            cluster.add(&node).then_some("added")
        }
        2 => {
            // Add an existing node, which may be a member that is still joining or leaving.
            let node = pick_random(random, cluster.nodes.keys().copied())?;
            cluster.add(&cluster.nodes[&node].clone()).then_some("added")
        }
        3..=4 => {
            let (id, shrink) = (pick_random(random, members())?, random.random_ratio(1, 3));
            let label = if shrink { "removed with shrink" } else { "removed" };
            cluster.remove(id, shrink).then_some(label)
        }
        5..=6 => {
            let old = pick_random(random, members())?;
            let new = cluster.start(&cluster.nodes[&old].region.clone());
            cluster.replace(old, &new).then_some("replaced")
        }
        7 => {
            let id = pick_random(random, cluster.alive.iter().copied())?;
            cluster.alive.remove(&id).then_some("node failed")
        }
        8 if random.random_ratio(1, 3) => {
            // A whole region fails.
            let nodes = &cluster.nodes;
            cluster.alive.retain(|id| nodes[id].region != region);
            Some("region failed")
        }
        8..=10 => {
            let nodes = &cluster.nodes;
            let restarted = nodes.values().filter(|node| node.region == region).map(|node| node.id);
            cluster.alive.extend(restarted);
            Some("restarted")
        }
        11 => {
            let id = pick_random(random, cluster.nodes.keys().copied())?;
            cluster.alive.insert(id).then_some("restarted")
        }
        12..=15 => {
            // A region's leader may die only if the global group has to tolerate a failure.
            let may_die = cluster.global.floor > 0;
            cluster.step_region(&region, may_die).then_some("step of a region")
        }
        _ => cluster.step_global(true).then_some("step of the global group"),
    };

    cluster.elect();
    action
}

/// Asserts the invariants that must hold after every step.
fn assert_invariants(cluster: &Cluster) {
    for group in cluster.regions.values().chain([&cluster.global]) {
        let tolerates = tolerated_losses(group.voters.len());
        assert!(
            tolerates >= group.floor || group.voters.is_empty(),
            "{group:?} tolerates {tolerates} losses"
        );
    }
    for id in &cluster.global.all_voters() {
        assert!(cluster.members.contains_key(id), "voter {id} is missing from the address book");
    }
    // An address has three fields. Any further field describes the member's pending change.
    let has_change = |address: &&Address| address.0.split(' ').count() > 3;
    let in_progress = cluster.members.values().filter(has_change).count();
    assert!(in_progress <= 1, "{in_progress} changes are in progress at once");
}

/// Restarts all nodes, and asserts that every pending change completes. Also checks that adding a
/// member that has no vote in its region gives it one.
fn assert_changes_complete(cluster: &mut Cluster) {
    cluster.alive = cluster.nodes.keys().copied().collect();
    cluster.elect();
    run_to_completion(cluster);
    let without_vote: Vec<NodeView> = {
        let votes = |node: &NodeView| cluster.regions[&node.region].voters.contains(&node.id);
        cluster.book().nodes().filter(|node| !votes(node)).cloned().collect()
    };
    for node in without_vote {
        assert!(cluster.add(&node), "node {} cannot be added", node.id);
        run_to_completion(cluster);
    }

    let book = cluster.book();
    for (region, group) in &cluster.regions {
        let members = book.region(region);
        assert!(
            group.voters == members || members.is_empty(),
            "the voters of {group:?} differ from the members {members:?}"
        );
    }

    // The global voters differ from the ideal set only if changing them would cost fault tolerance.
    let (current, wanted) =
        (&cluster.global.voters, global_voters(book.nodes(), cluster.per_region));
    assert!(
        *current == wanted || tolerated_losses(wanted.len()) < tolerated_losses(current.len()),
        "the global voters are {current:?} instead of {wanted:?}"
    );
}

/// Runs the leaders' steps until they are idle, and asserts that no change is left in progress.
fn run_to_completion(cluster: &mut Cluster) {
    let regions: Vec<String> = (0..6).map(|nth| format!("r{nth}")).collect();
    let mut idle_rounds = 0;
    for _ in 0..COMPLETION_ROUNDS_MAX {
        let mut has_stepped = false;
        for region in &regions {
            has_stepped |= cluster.step_region(region, false);
        }
        has_stepped |= cluster.step_global(false);
        cluster.elect();
        assert_invariants(cluster);
        // A leadership transfer does not count as a step, but a step follows it, so allow idle
        // rounds.
        idle_rounds = if has_stepped { 0 } else { idle_rounds + 1 };
        if idle_rounds > 2 {
            break;
        }
    }

    let groups = || cluster.regions.values().chain([&cluster.global]);
    let in_progress: Vec<_> = cluster.book().changes().collect();
    assert!(
        in_progress.is_empty(),
        "changes did not complete: {in_progress:?} {:?}",
        groups().collect::<Vec<_>>()
    );
    for group in groups() {
        assert_eq!(group.before, None, "group {} is still in joint consensus", group.name);
    }
}

#[test]
fn slow_membership_changes_never_reduce_fault_tolerance_unasked() {
    let required_cases =
        ["added", "removed", "removed with shrink", "replaced", "node failed", "joint consensus"];
    run_sequences("membership_changes_never", &required_cases, |random, coverage| {
        let mut cluster = Cluster::new(random);
        for _ in 0..STEPS {
            if let Some(action) = step(&mut cluster, random) {
                *coverage.entry(action).or_default() += 1;
            }
            assert_invariants(&cluster);
            let groups = cluster.regions.values().chain([&cluster.global]);
            if groups.into_iter().any(|group| group.before.is_some()) {
                *coverage.entry("joint consensus").or_default() += 1;
            }
        }
        assert_changes_complete(&mut cluster);
    });
}

/// Returns random members in random regions.
fn random_members(random: &mut StdRng) -> Vec<NodeView> {
    let mut ids: Vec<NodeId> = (1..100).collect();
    ids.shuffle(random);
    let mut members = Vec::new();
    for nth in 0..random.random_range(1..=5) {
        for id in ids.split_off(ids.len() - random.random_range(1..=5)) {
            let (http, peer) = (format!("http://n{id}:1"), format!("n{id}:2"));
            members.push(NodeView { id, region: format!("r{nth}"), http, peer });
        }
    }
    members
}

#[test]
fn the_choice_of_global_voters_depends_on_the_members_alone() {
    run_sequences(
        "the_choice_of_global_voters",
        &["three regions"],
        |random, coverage: &mut Coverage| {
            let mut members = random_members(random);
            let per_region = random.random_ratio(1, 2).then(|| random.random_range(1..=3));
            let voters = global_voters(&members, per_region);
            let regions = voters_by_region(&voters, &members);

            // Neither the order of the nodes nor names and addresses matter.
            let mut renamed = members.clone();
            renamed.shuffle(random);
            for node in &mut renamed {
                node.region = format!("s{}", 9 - node.region[1..].parse::<u64>().unwrap());
                node.peer = format!("elsewhere:{}", node.id);
            }
            assert_eq!(global_voters(&renamed, per_region), voters);
            // `next_voters` returns `None` if the voters need no change.
            assert_eq!(next_voters(&voters, &renamed, per_region, None), None);

            if members.len() >= 3 && per_region.is_none() {
                assert!(tolerated_losses(voters.len()) > 0, "{voters:?} of {members:?}");
            }

            // Every region has a voter. With three or more regions, a majority survives the loss
            // of any one.
            assert!(regions.values().all(|count| *count > 0), "{regions:?}");
            if regions.len() >= 3 {
                *coverage.entry("three regions").or_default() += 1;
                assert!(survives_each_region(&voters, &regions), "{per_region:?}: {regions:?}");
            }

            // After a member is removed, votes move only if that costs no fault tolerance.
            let before = global_voters(&members, per_region);
            members.pop();
            if let Some(next) = next_voters(&before, &members, per_region, None) {
                assert_eq!(next, global_voters(&members, per_region));
                assert!(tolerated_losses(next.len()) >= tolerated_losses(before.len()));
            }
        },
    );
}
