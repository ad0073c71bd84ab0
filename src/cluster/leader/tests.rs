//! Tests of where a group's leader should be, in a simulated network of three regions.
//!
//! A [`Survey`] is the leader's knowledge of its group. `Survey::advice(is_pinned)` returns the
//! node that should take over and the reason, or `None` if the leader should stay. A leader is
//! *pinned* if an operator chose it.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_raft::NodeId;

use super::choice::{Reason, Survey};
use crate::node::candidacy::Standing;
use crate::node::health::{Delay, Link, Vitals};

const REGIONS: [&str; 3] = ["eu", "us", "ap"];
const EU: usize = 0;
const US: usize = 1;
const AP: usize = 2;

/// Three regions of three nodes: 1 to 3 in eu, 4 to 6 in us, and 7 to 9 in ap.
#[derive(Debug, Clone)]
struct World {
    /// The round-trip times of the links us–ap, eu–ap and eu–us. Each link has the index of the one
    /// region that it does not connect.
    opposite_ms: [u64; 3],
    /// True for each link that is down, in the same order as `opposite_ms`.
    link_down: [bool; 3],
    voters: Vec<NodeId>,
    /// The nodes that should not lead, for example because they are stopping.
    ineligible: Vec<NodeId>,
}

fn region_of(node: NodeId) -> usize {
    usize::try_from((node - 1) / 3).unwrap()
}

impl World {
    fn new() -> Self {
        let voters = (1..=9).collect();
        Self { opposite_ms: [150, 120, 80], link_down: [false; 3], voters, ineligible: Vec::new() }
    }

    fn random(rng: &mut StdRng) -> Self {
        let mut link_down = [false; 3];
        link_down[rng.random_range(0..3)] = rng.random();
        Self {
            opposite_ms: [(); 3].map(|()| rng.random_range(20..=500)),
            link_down,
            voters: if rng.random() { vec![1, 4, 7] } else { (1..=9).collect() },
            ineligible: (1..=9).filter(|_| rng.random_ratio(1, 5)).collect(),
        }
    }

    /// Returns the round-trip time between two regions, or `None` if their link is down.
    fn link_ms(&self, from: usize, to: usize) -> Option<u64> {
        if from == to {
            return Some(0);
        }
        let opposite = 3 - from - to;
        (!self.link_down[opposite]).then_some(self.opposite_ms[opposite])
    }

    fn reaches_all(&self, node: NodeId) -> bool {
        (0..3).all(|region| self.link_ms(region_of(node), region).is_some())
    }

    /// Returns the acquire latency under this leader, summed over the three regions. Each acquire
    /// takes a round trip to the leader, plus the leader's round trip to the nearest other region
    /// to commit. Assumes that all links are up.
    fn total_latency_ms(&self, leader: NodeId) -> u64 {
        let links = (0..3).filter_map(|region| self.link_ms(region_of(leader), region));
        links.clone().sum::<u64>() + 3 * links.filter(|ms| *ms > 0).min().unwrap()
    }

    /// Returns the report of a node about its eligibility and its links. `is_steady` means that no
    /// link has failed recently, and `silent` lists the nodes that do not respond to it.
    fn standing(&self, node: NodeId) -> Standing {
        let link = |region| self.link_ms(region_of(node), region);
        let others = (0..3).filter(|region| *region != region_of(node));
        let round_trip = |region| Some((String::from(REGIONS[region]), link(region)?));
        let round_trips = others.filter_map(round_trip);
        Standing {
            is_eligible: !self.ineligible.contains(&node),
            is_steady: self.reaches_all(node),
            round_trips: round_trips.map(|(name, ms)| (name, Duration::from_millis(ms))).collect(),
            silent: (1..=9).filter(|other| link(region_of(*other)).is_none()).collect(),
        }
    }

    /// Returns what `leader` knows after it has polled every node that it can reach.
    fn survey(&self, leader: NodeId) -> Survey {
        let responds = |node: &NodeId| self.link_ms(region_of(leader), region_of(*node)).is_some();
        Survey {
            leader,
            vitals: [].into(),
            is_regional: false,
            regions: (1..=9).map(|node| (node, REGIONS[region_of(node)].to_owned())).collect(),
            voters: self.voters.iter().copied().collect(),
            lags: self.voters.iter().filter(|id| **id != leader).map(|id| (*id, 0)).collect(),
            standings: (1..=9).filter(responds).map(|node| (node, self.standing(node))).collect(),
        }
    }

    /// Transfers leadership as [`Survey::advice`] recommends until it recommends no further move.
    /// Returns the sequence of leaders, starting with `first`.
    fn leaders(&self, first: NodeId) -> Vec<NodeId> {
        let next = |leader: &NodeId| Some(self.survey(*leader).advice(false)?.0);
        std::iter::successors(Some(first), next).take(10).collect()
    }
}

#[test]
fn a_leader_moves_only_for_a_clear_gain() {
    let world = World::new();
    // The mean acquire latency is 147 ms with a leader in eu, 157 ms in us, and 210 ms in ap. A
    // move must save at least a fifth of it, so only the leader in ap moves.
    assert_eq!(world.survey(8).advice(false), Some((1, Reason::Latency)));
    assert_eq!(world.survey(4).advice(false), None);
    assert_eq!(world.survey(2).advice(false), None);

    // A move must also save at least 10 ms.
    let low_latency = World { opposite_ms: [9, 1, 1], ..World::new() };
    assert_eq!(low_latency.survey(8).advice(false), None);
}

#[test]
fn a_pinned_leader_moves_only_if_a_region_cannot_reach_it_or_it_is_ineligible() {
    let mut world = World::new();
    assert_eq!(world.survey(8).advice(true), None);
    world.ineligible = vec![8];
    assert_eq!(world.survey(8).advice(true), Some((1, Reason::Ineligible)));
    // The link eu–ap is down, so only us reaches both other regions.
    (world.ineligible, world.link_down[US]) = (Vec::new(), true);
    assert_eq!(world.survey(8).advice(true), Some((4, Reason::Unreachable)));
}

#[test]
fn a_leader_stays_when_a_whole_region_is_lost() {
    let mut world = World::new();
    // Both links to ap are down.
    (world.link_down[EU], world.link_down[US]) = (true, true);
    assert_eq!(world.survey(1).advice(false), None);
    assert_eq!(world.survey(5).advice(false), None);
}

#[test]
fn a_leader_moves_if_only_the_connections_to_it_are_blocked() {
    let mut survey = World::new().survey(1);
    // The nodes in us get no response from those in eu, although eu reaches them.
    (4..=6).for_each(|node| survey.standings.get_mut(&node).unwrap().silent.extend(1..=3));
    let (to, reason) = survey.advice(false).unwrap();
    assert_eq!((region_of(to) == EU, reason), (false, Reason::Unreachable));
}

#[test]
fn leadership_does_not_move_to_a_node_whose_link_failed_recently() {
    let mut survey = World::new().survey(7);
    (1..=6).for_each(|node| survey.standings.get_mut(&node).unwrap().is_steady = false);
    assert_eq!(survey.advice(false), None);
}

#[test]
fn a_busy_leader_does_not_move_within_its_region() {
    let mut survey = World::new().survey(1);
    // The leader is busy, and so measures longer round trips than the other nodes in eu.
    survey.standings.get_mut(&1).unwrap().round_trips.values_mut().for_each(|time| *time *= 5);
    assert_eq!(survey.advice(false), None);
}

#[test]
fn the_successor_is_the_most_up_to_date_eligible_voter_of_the_best_region() {
    let mut survey = World { ineligible: vec![2], ..World::new() }.survey(1);
    assert_eq!(survey.successor(), Some(3));
    // A voter without an entry in `lags` is too far behind. That leaves no candidate in eu, and in
    // us node 4 lags by one entry.
    survey.lags.remove(&3);
    survey.lags.insert(4, 1);
    assert_eq!(survey.successor(), Some(5));

    // The link eu–us is down, so only ap reaches both other regions.
    let world = World { link_down: [false, false, true], ..World::new() };
    assert_eq!(world.survey(1).successor().map(region_of), Some(AP));
}

#[test]
fn in_any_network_leadership_reaches_a_near_optimal_node_in_at_most_one_move() {
    for seed in 0..5_000 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let world = World::random(rng);
        let leaders = world.leaders(world.voters[rng.random_range(0..world.voters.len())]);
        let (last, case) = (*leaders.last().unwrap(), format!("{world:?}: {leaders:?}"));
        assert!(leaders.len() <= 2, "{case}");

        let eligible = || world.voters.iter().filter(|node| !world.ineligible.contains(node));
        assert!(leaders[1..].iter().all(|to| eligible().any(|node| node == to)), "{case}");
        if eligible().any(|node| world.reaches_all(*node)) {
            assert!(world.reaches_all(last) && !world.ineligible.contains(&last), "{case}");
        }
        // With all links up, the latency is within 25 % of the best, or within 10 ms per region.
        if let Some(best_ms) = eligible().map(|node| world.total_latency_ms(*node)).min()
            && world.link_down == [false; 3]
        {
            assert!(world.total_latency_ms(last) <= (best_ms * 5 / 4).max(best_ms + 30), "{case}");
        }
    }
}

fn steady(ms: u64) -> Delay {
    let time = Duration::from_millis(ms);
    Delay { lasting: time, worst: time }
}

/// Returns a survey with vitals, of the global group or of the leader's region. Node 5 is the global
/// leader of a regional survey. The closures give each node's syncs, and what is added to a link.
fn measured_survey(
    leader: NodeId,
    is_regional: bool,
    sync: impl Fn(NodeId) -> Delay,
    added_ms: impl Fn([NodeId; 2]) -> u64,
) -> Survey {
    let world = World::new();
    let mut survey = Survey { is_regional, ..world.survey(leader) };
    let is_member = |node: &NodeId| !is_regional || region_of(*node) == region_of(leader);
    survey.regions.retain(|node, _| is_member(node));
    survey.voters.retain(is_member);
    for node in (1..=9).filter(is_member) {
        let links = (1..=9).filter(|to| *to != node).map(|to| {
            let ms = world.link_ms(region_of(node), region_of(to)).unwrap() + added_ms([node, to]);
            (to, Link { round_trip: steady(ms + 1), ..Link::default() })
        });
        let (links, sync, global_leader) = (links.collect(), sync(node), Some(5));
        let vitals =
            Vitals { sync, latest_sync: sync.lasting, links, global_leader, ..Vitals::default() };
        survey.standings.get_mut(&node).unwrap().is_eligible = !vitals.has_hung_disk();
        survey.vitals.insert(node, vitals);
    }
    survey
}

#[test]
fn leadership_leaves_a_sick_node_in_one_move_and_no_other_node() {
    for seed in 0..2_000 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let (sick, leader) = (rng.random_range(1..=4), rng.random_range(1..=3));
        let (is_regional, delay_ms) = (rng.random(), rng.random_range(25..1_000));
        let (disk_ms, link_ms) = [(delay_ms, 0), (9_000, 0), (0, delay_ms)][rng.random_range(0..3)];
        let survey = |leader| {
            let sync = |node| steady(if node == sick { disk_ms } else { 1 });
            measured_survey(leader, is_regional, sync, |ends| {
                link_ms * u64::from(ends.contains(&sick))
            })
        };
        let advice = survey(leader).advice(false);
        assert_eq!(advice.is_some(), leader == sick, "seed {seed}: {advice:?}");
        assert_eq!(advice.and_then(|(to, _)| survey(to).advice(false)), None, "seed {seed}");
        let has_failed = leader == sick && disk_ms == 9_000;
        assert_eq!(survey(leader).advice(true).is_some(), has_failed, "seed {seed}");
    }
}

#[test]
fn a_slow_leader_stays_without_a_clearly_healthier_voter() {
    let with_disks = |disks: [Delay; 3]| {
        measured_survey(1, true, |node| disks[usize::try_from(node).unwrap() - 1], |_| 0)
    };
    let noisy = Delay { worst: Duration::from_millis(30), ..steady(1) };
    // All disks are slow, all stall together, or the others were as slow a moment ago.
    for disks in
        [[500, 400, 450].map(steady), [6_000, 4_000, 4_000].map(steady), [steady(40), noisy, noisy]]
    {
        assert_eq!(with_disks(disks).advice(false), None, "{disks:?}");
    }

    // Node 3 is down, so every commit needs the leader's disk, whichever node leads.
    for disk_ms in [300, 9_000] {
        let mut survey = with_disks([disk_ms, 1, 1].map(steady));
        survey.standings.remove(&3);
        survey.vitals.remove(&3);
        survey.vitals.values_mut().for_each(|it| it.links.get_mut(&3).unwrap().is_down = true);
        assert_eq!(survey.advice(false), None);
    }

    // The other two were slow when they led, so the load is the likely cause.
    let mut survey = with_disks([100, 1, 1].map(steady));
    survey.vitals.values_mut().for_each(|vitals| vitals.was_slow = true);
    assert_eq!(survey.advice(false), None);
}

#[test]
fn a_regional_leader_moves_to_a_voter_that_reaches_the_global_leader() {
    let mut survey = measured_survey(7, true, |_| steady(1), |_| 0);
    let mut cut_off = |node| {
        survey.vitals.get_mut(&node).unwrap().global_leader = None;
        survey.advice(false)
    };
    assert_eq!(cut_off(8), None);
    assert_eq!(cut_off(7), Some((9, Reason::Unreachable)));
    assert_eq!(cut_off(9), None, "the whole region is isolated");
}

#[test]
fn a_regional_leader_does_not_move_for_a_global_leader_without_a_majority() {
    for leader in 4..=6 {
        let mut survey = measured_survey(leader, true, |_| steady(1), |_| 0);
        // Node 5 has lost its majority, but nodes 4 and 6 still receive its heartbeats.
        survey.vitals.get_mut(&5).unwrap().global_leader = None;
        assert_eq!(survey.advice(false), None, "node {leader} leads the region");
    }
}

#[test]
fn the_global_leader_is_no_place_for_its_region_if_its_links_are_bad() {
    let delayed = measured_survey(5, true, |_| steady(1), |ends| 50 * u64::from(ends.contains(&5)));
    assert_eq!(delayed.advice(false), Some((4, Reason::Slow)));

    let mut flapping = measured_survey(4, true, |_| steady(1), |_| 0);
    let links = flapping.vitals.values_mut().filter_map(|vitals| vitals.links.get_mut(&5));
    links.for_each(|link| link.is_flapping = true);
    assert_eq!(flapping.advice(false), None);
}
