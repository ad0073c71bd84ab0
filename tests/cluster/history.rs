//! Each node's time series agree with the clients after restarts and suspensions under steady load.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant, UNIX_EPOCH};

use ratequeue_api::series::StatsSeries;
use ratequeue_test_clock::simulate;
use rustix::process::Signal;
use serde_json::json;

use crate::cluster::{Cluster, GLOBAL};
use crate::harness::{eventually, sleep_until};
use crate::load::{History, Limits, Load};

/// At most 100 grants a second.
const LIMITS: Limits = Limits { slots: 10, rate: 5, window: Duration::from_millis(50) };

/// The Unix seconds in which a grant may have been decided.
type Span = RangeInclusive<u64>;

fn unix_s(at: Instant) -> u64 {
    (UNIX_EPOCH.elapsed().unwrap() - at.elapsed()).as_secs()
}

fn spans(history: &History) -> Vec<Span> {
    history.grants.iter().map(|it| unix_s(it.sent)..=unix_s(it.received)).collect()
}

/// Lets the load run for at least this time, and checks that it makes progress.
async fn run_for(load: &Load, ms: u64) {
    sleep_until(Instant::now() + Duration::from_millis(ms)).await;
    load.wait_for_grants(10).await;
}

/// Returns the values of a row by the Unix second in which their bucket starts.
fn points(all: &StatsSeries, row: &[Option<u32>]) -> BTreeMap<u64, usize> {
    let starts = (1..).map(|age| (all.end_ms - age * all.step_ms) / 1_000);
    row.iter().rev().zip(starts).filter_map(|(value, at)| Some((at, (*value)? as usize))).collect()
}

/// Compares a node's series with the grants, and returns its recorded seconds.
async fn assert_agrees(cluster: &Cluster, id: u64, grants: &[Span]) -> Vec<u64> {
    let end_s = grants.iter().map(|span| span.end() + 1).max().unwrap();
    let read = async |range: &str| -> StatsSeries {
        let body = cluster.at(id).get(&format!("/v1/stats?range={range}")).await.body;
        serde_json::from_value(body).unwrap()
    };
    let (fine, day) = eventually("both ranges include the last grant", || async {
        let (fine, day) = (read("15m").await, read("24h").await);
        (fine.end_ms >= end_s * 1_000 && fine.sampled_ms == day.sampled_ms).then_some((fine, day))
    })
    .await;

    for all in [&fine, &day] {
        for (start, granted) in points(all, &all.resources["work"].granted) {
            // A follower may count a grant up to a second late.
            let overlaps = |span: &&Span| {
                span.end() + 1 >= start && *span.start() < start + all.step_ms / 1_000
            };
            let decided = grants.iter().filter(overlaps).count();
            assert!(granted <= decided, "node {id} shows {granted} of {decided} at {start}");
        }
    }

    let seconds = points(&fine, &fine.total.granted);
    let sum = |row: &[Option<u32>]| points(&day, row).values().sum::<usize>();
    let (granted, recorded) = (sum(&day.resources["work"].granted), sum(&day.total.recorded_s));
    // The node may have been sampling the next second.
    assert!((seconds.len()..=seconds.len() + 1).contains(&recorded), "{recorded} s: {seconds:?}");
    let is_recorded = |second| seconds.contains_key(&second);
    let least = grants.iter().filter(|&span| span.clone().all(is_recorded)).count();
    let most = grants.iter().filter(|&span| span.clone().any(is_recorded)).count();
    assert!(
        (least * 98..=most * 102).contains(&(granted * 100)),
        "node {id}: {granted} grants; the clients count {least} to {most}; {seconds:?}"
    );
    seconds.into_keys().collect()
}

#[tokio::test]
async fn a_rolling_restart_and_a_suspension_leave_gaps_but_no_spike() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    cluster.at(1).create("work", LIMITS.json()).await;
    let load = Load::start(&cluster.urls([1, 2, 3]), "work", 2);
    run_for(&load, 2_800).await;
    let mut stopped_s = Vec::new();
    for id in 1..=3 {
        cluster.node_mut(id).stop().await;
        stopped_s.push(unix_s(Instant::now()));
        run_for(&load, if id == 1 { 2_800 } else { 0 }).await;
        cluster.node_mut(id).start().await;
        cluster.node(id).ready().await;
        run_for(&load, 1_000).await;
    }
    let restarts = load.stop().await;

    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let load = Load::start(&cluster.urls([leader]), "work", 2);
    cluster.node(follower).suspend();
    run_for(&load, 2_800).await;
    cluster.node(follower).signal(Signal::CONT);
    let resumed_s = unix_s(Instant::now());
    run_for(&load, 2_800).await;

    let history = load.stop().await.merge(restarts);
    history.assert_no_failures();
    let grants = spans(&history);
    for (id, stopped_s) in (1..=3).zip(stopped_s) {
        let seconds = assert_agrees(&cluster, id, &grants).await;
        assert!(seconds[0] < stopped_s, "node {id} has lost its earlier history");
        assert!(!seconds.contains(&stopped_s), "node {id} has no gap");
        assert!(seconds.last() > Some(&resumed_s), "node {id} has stopped recording");
    }
}

/// Runs without load, because a late entry could reveal the suspension before the next sample.
#[tokio::test]
async fn a_suspension_shorter_than_the_election_timeout_leaves_a_gap_instead_of_zeros() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    // The follower then keeps its leader through 3.3 s of silence.
    cluster.global = "[global]\nround_trip_ms = 500\n".to_owned();
    cluster.write();
    cluster.start().await;
    cluster.init().await;
    let leader = cluster.leader_of(GLOBAL).await;
    let follower = leader % 3 + 1;
    let body = json!({"placement": GLOBAL, "limits": LIMITS.json()});
    cluster.at(leader).put("/v1/resources/work", body).await.is(201);
    // A series begins with the first request.
    cluster.at(leader).granted("work", json!({})).await;
    let recorded_from = async |second: u64| {
        eventually("the follower records", || async {
            let body = cluster.at(follower).get("/v1/stats?range=15m").await.body;
            let all: StatsSeries = serde_json::from_value(body).unwrap();
            let seconds = points(&all, &all.resources.get("work")?.granted);
            seconds.range(second..).next().is_some().then_some(seconds)
        })
        .await
    };
    recorded_from(0).await;

    cluster.node(follower).suspend();
    let missed_s = unix_s(Instant::now()) + 1;
    sleep_until(Instant::now() + Duration::from_millis(2_100)).await;
    cluster.node(follower).signal(Signal::CONT);

    let seconds = recorded_from(missed_s + 1).await;
    assert!(!seconds.contains_key(&missed_s), "{missed_s} is no gap: {seconds:?}");
}

#[tokio::test]
async fn a_leader_that_was_replaced_while_suspended_shows_no_spike() {
    simulate!();
    let cluster = Cluster::formed(3).await;
    cluster.at(1).create("work", LIMITS.json()).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let load = Load::start(&cluster.urls([follower]), "work", 2);
    run_for(&load, 2_800).await;
    cluster.node(leader).suspend();
    run_for(&load, 2_800).await;
    cluster.node(leader).signal(Signal::CONT);
    run_for(&load, 2_800).await;

    let history = load.stop().await;
    history.assert_no_failures();
    assert_agrees(&cluster, leader, &spans(&history)).await;
}
