//! Clients, events, stats, series and metrics report the same counts.
//!
//! Many clients send random acquires, which between them reach every possible outcome. The test
//! then leaves each resource in a steady state, with holders and waiters. It compares the counts in
//! the events, stats, series and metrics with those that the clients recorded.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_api::client::{Client, EventMessage, EventReader, EventsRequest};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::metrics::sample;
use crate::harness::{self, ApiResponse, Node, concurrency, eventually};

const TIMEOUT: Duration = Duration::from_secs(30);
const RESOURCES: [&str; 2] = ["a", "b"];
const SLOTS: u64 = 3;
/// Concurrent clients per resource.
const CLIENTS: u64 = 8;
/// Acquires per client.
const ACQUIRES_PER_CLIENT: usize = 25;
/// Waiters per resource in the final state.
const WAITING: u64 = 2;

/// The counts of one resource, by name: each outcome, and the current holders and waiters.
/// As in the metrics, `refused` counts the requests that were rejected without waiting.
type Counts = BTreeMap<&'static str, u64>;

fn increment(counts: &mut Counts, names: &[&'static str]) {
    names.iter().for_each(|name| *counts.entry(name).or_default() += 1);
}

/// Runs one client's random acquires, and returns the outcomes that it saw.
async fn run_client(client: harness::Client, resource: &str, seed: u64) -> Counts {
    let (mut random, mut client_counts) = (StdRng::seed_from_u64(seed), Counts::new());
    for _ in 0..ACQUIRES_PER_CLIENT {
        // `lets_expire` is true if the client lets the lease expire instead of releasing it.
        let (body, lets_expire) = match random.random_range(0..5) {
            // Does not wait.
            0 => (json!({}), false),
            // Waits until it is granted.
            1 => (json!({"wait_ms": 60_000}), false),
            // Waits so briefly that it may time out.
            2 => (json!({"wait_ms": 5}), false),
            // Returns at once, so the release cancels the lease if it is still waiting.
            3 => (json!({"wait_ms": 60_000, "hold_ms": 0}), false),
            // Waits until it is granted, and then expires.
            _ => (json!({"wait_ms": 60_000, "ttl_ms": 20}), true),
        };

        let response = client.acquire(resource, body).await;
        if response.status == 429 {
            let is_timeout = response.str("code") == "wait-timeout";
            increment(&mut client_counts, &[if is_timeout { "timed_out" } else { "refused" }]);
        } else if lets_expire {
            // On a slow machine the lease can expire before the response is built.
            assert!(
                response.status == 200 || response.str("state") == "expired",
                "{}",
                response.text
            );
            increment(&mut client_counts, &["granted", "expired"]);
        } else {
            release_and_count(&client, &response, &mut client_counts).await;
        }
    }
    client_counts
}

/// Releases a held or waiting lease, and counts the outcome.
async fn release_and_count(
    client: &harness::Client,
    lease: &ApiResponse,
    client_counts: &mut Counts,
) {
    assert!(lease.status == 200 || lease.status == 202, "{}", lease.text);
    tokio::time::sleep(Duration::from_millis(1)).await;
    let released = client.release(&lease.id()).await;
    // A waiting lease may have been granted in the meantime.
    match released.is(200).str("state") {
        "cancelled" => increment(client_counts, &["cancelled"]),
        _ => increment(client_counts, &["granted", "released"]),
    }
}

/// Counts the events of each resource, until the resource `end` is created.
async fn count_events(mut events: EventReader) -> BTreeMap<String, Counts> {
    let mut event_counts: BTreeMap<String, Counts> = BTreeMap::new();
    loop {
        let next =
            tokio::time::timeout(TIMEOUT, events.next()).await.expect("an event arrives in time");
        let EventMessage::Event(event) = next.unwrap() else { panic!("expected an event") };
        let name = event.resource.clone().unwrap_or_default();
        if name == "end" {
            return event_counts;
        }

        let counts = event_counts.entry(name).or_default();
        match event.kind.as_str() {
            "granted" => increment(counts, &["granted"]),
            "released" => increment(counts, &["released"]),
            "expired" => increment(counts, &["expired"]),
            "cancelled" => increment(counts, &["cancelled"]),
            "timed_out" => increment(counts, &["timed_out"]),
            "rejected" => increment(counts, &["refused"]),
            "queued" => {}
            _ => panic!("{event:?} was not expected"),
        }
        counts.insert("held", event.held.unwrap());
        counts.insert("waiting", event.queue_depth.unwrap());
    }
}

/// Returns the numbers of holders and waiters in a resource's stats. Also checks that the first
/// waiter is blocked only by the slots, until a holder releases one.
async fn stats_counts(client: &harness::Client, resource: &str) -> Counts {
    let stats = client.stats(resource).await;
    let head = &stats["head"];
    assert_eq!((&head["violated"], &head["fits_at_release"]), (&json!(["slots"]), &json!(true)));
    let [held, waiting] = ["held", "queue_depth"].map(|name| stats[name].as_u64().unwrap());
    Counts::from([("held", held), ("waiting", waiting)])
}

/// Returns a resource's counts in `/metrics`.
async fn metrics_counts(client: &harness::Client, resource: &str) -> Counts {
    let text = client.get("/metrics").await.is(200).text.clone();
    let resource = format!("resource=\"{resource}\"");
    let value_of = |metric: &str, outcome: Option<&str>| {
        let outcome = outcome.map(|outcome| format!("outcome=\"{outcome}\""));
        let labels: Vec<&str> =
            [Some(&*resource), outcome.as_deref()].into_iter().flatten().collect();
        sample(&text, metric, &labels).to_string().parse().unwrap()
    };

    let acquires = ["granted", "refused", "timed_out", "cancelled"];
    let mut counts: Counts =
        acquires.map(|name| (name, value_of("ratequeue_acquires_total", Some(name)))).into();
    counts.extend(
        ["released", "expired"]
            .map(|name| (name, value_of("ratequeue_leases_ended_total", Some(name)))),
    );
    counts.insert("held", value_of("ratequeue_held", None));
    counts.insert("waiting", value_of("ratequeue_queue_depth", None));
    counts
}

/// Sums the outcomes in a one-minute series, and takes the last value of each gauge.
fn series_counts(row: &Value) -> Counts {
    let values = |name: &str| row[name].as_array().unwrap().iter().map(Value::as_u64);
    let sum = |name: &'static str| (name, values(name).flatten().sum());
    // On a busy machine, a second may have no sample and therefore no value.
    let last = |name: &str| values(name).flatten().next_back().unwrap_or_default();
    let mut counts = Counts::from(["granted", "released", "rejected", "expired"].map(sum));
    counts.extend([("held", last("held")), ("waiting", last("queue_depth"))]);
    counts
}

/// Runs the clients of all resources concurrently, and returns their counts by resource.
async fn run_clients(client: &harness::Client) -> BTreeMap<&'static str, Counts> {
    let mut clients = JoinSet::new();
    for resource in RESOURCES {
        for seed in 0..CLIENTS {
            let client = client.clone();
            clients.spawn(async move { (resource, run_client(client, resource, seed).await) });
        }
    }

    let mut all: BTreeMap<&str, Counts> = BTreeMap::new();
    for (resource, client_counts) in clients.join_all().await {
        let sum = all.entry(resource).or_default();
        client_counts.into_iter().for_each(|(name, n)| *sum.entry(name).or_default() += n);
    }
    all
}

/// Leaves a resource with all slots held and [`WAITING`] waiters, and adds these requests to
/// `client_counts`.
async fn reach_steady_state(
    client: &harness::Client,
    resource: &'static str,
    client_counts: &mut Counts,
) {
    for _ in 0..SLOTS {
        client.granted(resource, json!({"wait_ms": 60_000, "ttl_ms": 600_000})).await;
        increment(client_counts, &["granted", "held"]);
    }

    // Cancel one waiter, because the random clients may not have cancelled any.
    release_and_count(client, &client.waiting(resource, json!({})).await, client_counts).await;

    for _ in 0..WAITING {
        let client = client.clone();
        // The long poll stays open until the node stops, which keeps the waiter in the queue.
        tokio::spawn(async move {
            let body = json!({"wait_ms": 600_000, "hold_ms": 30_000});
            client
                .try_request(
                    reqwest::Method::POST,
                    &format!("/v1/resources/{resource}/acquire"),
                    &[],
                    Some(body),
                )
                .await
        });
        increment(client_counts, &["waiting"]);
    }
    eventually("all waiters are in the queue", || async {
        (client.stats(resource).await["queue_depth"] == WAITING).then_some(())
    })
    .await;
    // The series have one count, `rejected`, for both immediate rejections and wait timeouts.
    let rejections =
        ["refused", "timed_out"].map(|name| client_counts.get(name).copied().unwrap_or_default());
    client_counts.insert("rejected", rejections.iter().sum());
}

/// Asserts that each count of a source equals the clients' count.
#[track_caller]
fn assert_agrees(source: &str, resource: &str, counted: &Counts, client_counts: &Counts) {
    for (name, n) in counted {
        let expected = client_counts.get(name).copied().unwrap_or_default();
        assert_eq!(
            *n, expected,
            "{name} of {resource}, by {source}: {counted:?}, seen: {client_counts:?}"
        );
    }
}

#[tokio::test]
async fn clients_events_stats_series_and_metrics_agree() {
    let node = Node::start().await;
    let client = &node.client;
    for resource in RESOURCES {
        client.create(resource, concurrency(SLOTS)).await;
    }
    let mut events =
        Client::new(&node.url(), None, TIMEOUT).unwrap().events(&EventsRequest::default());
    let EventMessage::Ready(_) = events.next().await.unwrap() else {
        panic!("expected `ready` first")
    };
    let event_counter = tokio::spawn(count_events(events));

    let mut all = run_clients(client).await;
    for (resource, client_counts) in &mut all {
        reach_steady_state(client, resource, client_counts).await;
        for kind in ["granted", "released", "refused", "timed_out", "cancelled", "expired"] {
            assert!(
                client_counts.get(kind).is_some_and(|n| *n > 0),
                "no {kind} of {resource}: {client_counts:?}"
            );
        }
    }
    // This event tells `count_events` to stop.
    client.create("end", concurrency(1)).await;

    let event_counts = event_counter.await.unwrap();
    for (resource, client_counts) in &all {
        assert_agrees("events", resource, &event_counts[*resource], client_counts);
        assert_agrees("stats", resource, &stats_counts(client, resource).await, client_counts);
    }

    let granted: u64 = all.values().map(|client_counts| client_counts["granted"]).sum();
    // `total` sums both resources, so it has twice the waiters of one.
    let body = eventually("the series include all grants and waiters", || async {
        let body = client.get("/v1/stats?range=1m").await.is(200).body.clone();
        let total = series_counts(&body["total"]);
        (total["granted"] == granted && total["waiting"] == 2 * WAITING).then_some(body)
    })
    .await;
    // One minute has 60 samples of 1,000 ms each.
    assert_eq!(
        (&body["step_ms"], body["total"]["held"].as_array().unwrap().len()),
        (&json!(1000), 60)
    );
    for (resource, client_counts) in &all {
        let row = &body["resources"][*resource];
        assert_agrees("series", resource, &series_counts(row), client_counts);
        assert_eq!(row["utilization"]["slots"].as_array().unwrap().last(), Some(&json!(1.0)));
        assert_agrees("metrics", resource, &metrics_counts(client, resource).await, client_counts);
    }
}
