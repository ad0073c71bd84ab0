//! Tests of what a node concludes from its pings and from the vitals of other nodes.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::FutureExt;
use ratequeue_raft::NodeId;

use super::{Delay, Diagnosis, Health, Link, Syncs, Trend, Vitals};

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn steady(count: u64) -> Delay {
    Delay { lasting: ms(count), worst: ms(count) }
}

/// Pings node 2 once a second, and returns its link after each ping. `process` gives the process
/// that responds in each second, if any.
fn links_over(seconds: u64, process: impl Fn(u64) -> Option<u64>) -> Vec<Link> {
    let (health, start) = (Health::default(), Instant::now());
    let links = (0..seconds).map(|second| {
        let now = start + ms(second * 1_000);
        let vitals = process(second).map(|process| Vitals { process, ..Vitals::default() });
        let response = vitals.map(|vitals| (ms(1), serde_json::to_vec(&vitals).unwrap().into()));
        health.record_ping(2, response.as_ref(), now);
        health.links(now)[&2]
    });
    links.collect()
}

#[test]
fn a_short_stall_is_never_lasting_and_a_long_delay_is_within_sixteen_seconds() {
    for from in 20..24 {
        let lasting_at = |length: u64, second: u64| {
            let (mut trend, start) = (Trend::default(), Instant::now());
            for at in 0..=second {
                let sample = if (from..from + length).contains(&at) { 900 } else { 1 };
                trend.record(ms(sample), start + ms(at * 1_000));
            }
            trend.delay(start + ms(second * 1_000)).lasting
        };
        assert!((20..60).all(|second| lasting_at(4, second) == ms(1)));
        assert_eq!(lasting_at(30, from + 16), ms(900));
        assert_eq!(lasting_at(30, from + 30 + 16), ms(1));
    }
}

#[test]
fn a_disk_is_slow_after_repeated_hangs_but_not_after_one() {
    let (mut syncs, mut now) = (Syncs::default(), Instant::now());
    let mut hang_and_recover = || {
        let hang = (1..=12).map(|second| (second * 1_000, second * 1_000));
        // The first mean after a hang includes the sync that hung.
        for (mean_ms, latest_ms) in hang.chain([(6_000, 1)]).chain([(1, 1); 5]) {
            now += ms(1_000);
            syncs.record(ms(mean_ms), ms(latest_ms), now);
        }
        syncs.delay(now)
    };
    assert!(hang_and_recover().worst <= ms(1));
    assert!(hang_and_recover().lasting >= ms(1_000));
}

#[test]
fn vitals_of_any_release_are_read_and_a_stopping_node_starts_one_checkup() {
    let (health, now) = (Health::default(), Instant::now());
    for (pong, is_stopping, rechecks) in [
        (r#"{"process":7}"#, false, false),
        (r#"{"process":7,"is_stopping":true}"#, true, true),
        (r#"{"process":7,"is_stopping":true,"future_field":1}"#, true, false),
    ] {
        health.record_ping(2, Some(&(ms(1), pong.into())), now);
        assert_eq!(health.others(now)[&2].is_stopping, is_stopping, "{pong}");
        assert_eq!(health.recheck.notified().now_or_never().is_some(), rechecks, "{pong}");
    }
}

#[test]
fn a_link_flaps_from_its_second_outage_until_it_has_held_for_a_minute() {
    let links = links_over(100, |second| (second >= 24 || second % 6 < 2).then_some(7));
    let flapping: Vec<usize> = (0..100).filter(|second| links[*second].is_flapping).collect();
    assert_eq!(flapping, (9..84).collect::<Vec<_>>());
}

#[test]
fn one_outage_or_repeated_restarts_leave_no_trace() {
    let outage = links_over(60, |second| (!(20..40).contains(&second)).then_some(7));
    assert!(outage[39].is_down);
    assert!(outage[40..].iter().all(|link| link.delay().worst <= ms(1)));
    let restarts = links_over(60, |second| (second % 6 < 2).then_some(second / 6));
    assert!(restarts.iter().all(|link| !link.is_flapping));
}

#[test]
fn relayed_requests_avoid_only_the_sick_node_of_a_region() {
    let well = Vitals { region_leader: Some(4), ..Vitals::default() };
    for (round_trip_ms, third, is_avoided) in [
        (84, well.clone(), false),
        (120, well.clone(), true),
        (80, Vitals { region_leader: None, ..well.clone() }, true),
        (80, Vitals { latest_sync: ms(6_000), ..well.clone() }, true),
        (80, Vitals { sync: steady(300), ..well.clone() }, true),
    ] {
        let (health, mut now) = (Health::default(), Instant::now());
        for _ in 0..20 {
            now += ms(1_000);
            for (node, took, vitals) in [(4, 80, &well), (5, 82, &well), (6, round_trip_ms, &third)]
            {
                let pong = serde_json::to_vec(vitals).unwrap().into();
                health.record_ping(node, Some(&(ms(took), pong)), now);
            }
        }
        let expected = is_avoided.then_some(6).into_iter().collect();
        assert_eq!(health.slow_relays(&[4, 5, 6], now), expected, "{third:?}");
    }
}

#[test]
fn a_lost_majority_applies_only_to_its_leader_group_and_term() {
    let (health, now) = (Health::default(), Instant::now());
    let vitals = Vitals { without_majority: [("eu".to_owned(), 7)].into(), ..Vitals::default() };
    health.record_ping(1, Some(&(ms(1), serde_json::to_vec(&vitals).unwrap().into())), now);

    let cases = [(1, "eu", 7), (2, "eu", 7), (1, "global", 7), (1, "eu", 8)];
    let found = cases.map(|(leader, group, term)| health.lacks_majority(leader, group, term, now));
    assert_eq!(found, [true, false, false, false]);
    assert!(!health.lacks_majority(1, "eu", 7, now + ms(6_000)), "the report is stale");
}

/// Nodes 1 to 3 in one region, and 4 to 6 in another that is 80 ms away.
struct Nodes(BTreeMap<NodeId, Vitals>);

impl Nodes {
    /// `added_ms` gives the delay that a fault adds to the link between two nodes.
    fn new(added_ms: impl Fn(NodeId, NodeId) -> u64) -> Self {
        let link = |from: NodeId, to: NodeId| {
            let distance_ms = if (from <= 3) == (to <= 3) { 1 } else { 80 };
            let round_trip = steady(distance_ms + added_ms(from.min(to), from.max(to)));
            (to, Link { round_trip, ..Link::default() })
        };
        let vitals = |node| {
            let links = (1..=6).filter(|to| *to != node).map(|to| link(node, to)).collect();
            (node, Vitals { links, global_leader: Some(4), ..Vitals::default() })
        };
        Self((1..=6).map(vitals).collect())
    }

    fn at<T>(&self, node: NodeId, ask: impl FnOnce(&Diagnosis<'_>) -> T) -> T {
        let regions = (1..=6).map(|id| (id, (id <= 3).to_string())).collect();
        let mut others = self.0.clone();
        let own = others.remove(&node).unwrap();
        ask(&Diagnosis { node, own: &own, others: &others, regions: &regions })
    }

    fn of(&mut self, node: NodeId) -> &mut Vitals {
        self.0.get_mut(&node).unwrap()
    }

    fn causes(mut self) -> Vec<String> {
        for node in 1..=6 {
            self.of(node).bad_links = self.at(node, |it| it.bad_links().len());
        }
        let of = |node| {
            let problems = self.at(node, |it| it.problems()).into_iter();
            problems.map(move |problem| format!("{node} {}", problem.cause))
        };
        (1..=6).flat_map(of).collect()
    }
}

#[test]
fn only_the_sick_node_is_named() {
    assert_eq!(Nodes::new(|_, _| 5).causes(), [] as [&str; 0]);
    let at_node_1 = |one, _| if one == 1 { 50 } else { 0 };
    assert_eq!(Nodes::new(at_node_1).causes(), ["1 link_slow"]);
    let one_link = Nodes::new(|one, other| if (one, other) == (2, 5) { 50 } else { 0 });
    assert_eq!(one_link.causes(), ["2 link_slow", "5 link_slow"]);

    let mut starved = Nodes::new(at_node_1);
    let vitals = starved.of(1);
    (vitals.stall, vitals.sync, vitals.latest_sync) = (steady(40), steady(45), ms(45));
    assert_eq!(starved.causes(), ["1 cpu_starved"]);

    let mut disks = Nodes::new(|_, _| 0);
    (disks.of(2).sync, disks.of(2).latest_sync) = (steady(170), ms(170));
    disks.of(3).latest_sync = ms(5_000);
    assert_eq!(disks.causes(), ["2 disk_slow", "3 disk_hung"]);
}

#[test]
fn a_node_is_left_out_only_if_its_region_does_better_without_it() {
    let mut nodes = Nodes::new(|_, _| 0);
    (1..=3).for_each(|node| nodes.of(node).region_leader = Some(2));
    let is_dispensable = |nodes: &Nodes| nodes.at(1, |it| it.is_dispensable(&[1, 2, 3].into()));
    assert!(is_dispensable(&nodes));
    nodes.of(2).latest_sync = ms(3_000);
    assert!(!is_dispensable(&nodes));

    let is_partitioned = |nodes: &Nodes| nodes.at(1, |it| it.lacks(|of| of.global_leader));
    (nodes.of(1).global_leader, nodes.of(2).global_leader) = (None, None);
    assert!(is_partitioned(&nodes));
    nodes.of(3).global_leader = None;
    assert!(!is_partitioned(&nodes), "the whole region is isolated");
}

/// The health of one node of a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Condition {
    sync_ms: u64,
    has_region_leader: bool,
    has_global_leader: bool,
    is_stopping: bool,
    /// The process has ended, but its last vitals are still fresh.
    is_dead: bool,
}

impl Condition {
    fn all() -> Vec<Self> {
        let with_disk = |sync_ms| {
            (0..16).map(move |bits| Self {
                sync_ms,
                has_region_leader: bits & 1 != 0,
                has_global_leader: bits & 2 != 0,
                is_stopping: bits & 4 != 0,
                is_dead: bits & 8 != 0,
            })
        };
        [1, 3_000, 9_000].into_iter().flat_map(with_disk).collect()
    }

    fn can_commit(self) -> bool {
        !self.is_dead && self.has_region_leader && self.sync_ms < 9_000
    }

    /// Returns true if the node passes the checks of readiness that involve no other node.
    fn can_serve(self) -> bool {
        !self.is_dead && self.has_region_leader && !self.is_stopping
    }

    fn is_healthy(self) -> bool {
        self.can_serve() && self.has_global_leader && self.sync_ms == 1
    }
}

/// Returns the readiness of each node once its condition has lasted.
fn readiness(region: [Condition; 3]) -> [bool; 3] {
    let nodes = || (1..).zip(region);
    let links = nodes().map(|(id, it)| (id, Link { is_down: it.is_dead, ..Link::default() }));
    let vitals = |it: Condition| Vitals {
        latest_sync: ms(it.sync_ms),
        region_leader: nodes()
            .find(|(_, of)| it.has_region_leader && of.has_region_leader)
            .map(|(id, _)| id),
        global_leader: it.has_global_leader.then_some(4),
        is_stopping: it.is_stopping,
        links: links.clone().collect(),
        ..Vitals::default()
    };
    let regions = nodes().map(|(id, _)| (id, String::new())).collect();
    let mut others: BTreeMap<_, _> = nodes().map(|(id, it)| (id, vitals(it))).collect();
    [1, 2, 3].map(|node| {
        let own = others.remove(&node).unwrap();
        let it = Diagnosis { node, own: &own, others: &others, regions: &regions };
        let lacks = [it.lacks(|of| of.region_leader), it.lacks(|of| of.global_leader)];
        let is_needed = it.unserved(lacks, &[1, 2, 3].into()) == [None; 2];
        others.insert(node, own);
        is_needed && nodes().any(|(id, it)| id == node && it.can_serve())
    })
}

#[test]
fn a_region_that_can_commit_has_a_ready_node() {
    let all = &Condition::all();
    let pairs = all.iter().flat_map(|one| all.iter().map(move |two| (*one, *two)));
    for region in pairs.flat_map(|(one, two)| all.iter().map(move |three| [one, two, *three])) {
        let ready = readiness(region);
        let count =
            |is_such: fn(Condition) -> bool| region.iter().filter(|it| is_such(**it)).count();
        if count(Condition::can_commit) >= 2 && count(Condition::can_serve) >= 1 {
            assert!(ready.contains(&true), "{region:?}");
        }
        // Beside two healthy nodes, a third is ready only if it can serve both groups.
        if count(Condition::is_healthy) >= 2 {
            let expected =
                region.map(|it| it.can_serve() && it.can_commit() && it.has_global_leader);
            assert_eq!(ready, expected, "{region:?}");
        }
    }
}

#[test]
fn no_node_lacks_a_leader_that_has_lost_its_majority() {
    let partitioned =
        |nodes: &Nodes| [1, 2, 3].map(|node| nodes.at(node, |it| it.lacks(|of| of.global_leader)));
    let mut nodes = Nodes::new(|_, _| 0);
    // Node 1 leads, and only node 2 receives its heartbeats.
    (nodes.of(1).global_leader, nodes.of(2).global_leader) = (Some(1), Some(1));
    nodes.of(3).global_leader = None;
    assert_eq!(partitioned(&nodes), [false, false, true]);

    nodes.of(1).global_leader = None;
    assert_eq!(partitioned(&nodes), [false; 3]);

    // Node 2 follows a new leader, whose vitals do not reach the other two.
    nodes.of(2).global_leader = Some(4);
    nodes.0.remove(&4);
    assert_eq!(partitioned(&nodes), [true, false, true]);
}

#[test]
fn only_a_sick_node_sends_its_clients_to_a_healthy_leader_of_its_region() {
    let mut nodes = Nodes::new(|one, other| if one == 1 && other > 3 { 200 } else { 0 });
    (1..=3).for_each(|node| nodes.of(node).region_leader = Some(2));
    let substitutes =
        |nodes: &Nodes| [1, 2, 3].map(|node| nodes.at(node, |it| it.substitute(&it.problems())));
    assert_eq!(substitutes(&nodes), [Some(2), None, None]);

    nodes.of(1).global_leader = Some(1);
    assert_eq!(substitutes(&nodes), [None; 3]);
    nodes.of(1).global_leader = Some(4);
    nodes.of(2).problems = nodes.at(1, |it| it.problems());
    assert_eq!(substitutes(&nodes), [None; 3]);
}
