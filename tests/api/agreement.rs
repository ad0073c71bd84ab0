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
use ratequeue_api::event::EventKind;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::metrics::sample;
use crate::harness::{self, ApiResponse, InProcessNode, concurrency, eventually};

const PATIENCE: Duration = Duration::from_secs(30);
const RESOURCES: [&str; 2] = ["a", "b"];
const SLOTS: u64 = 3;
/// Concurrent clients per resource.
const CALLERS: u64 = 8;
/// Acquires per client.
const CALLS: usize = 25;
/// Waiters per resource in the final state.
const WAITING: u64 = 2;

/// The counts of one resource, by name: each outcome, and the current holders and waiters.
type Figures = BTreeMap<&'static str, u64>;

fn add(figures: &mut Figures, names: &[&'static str]) {
    names.iter().for_each(|name| *figures.entry(name).or_default() += 1);
}

/// Runs one client's random acquires, and returns the outcomes that it saw.
async fn call(client: harness::Client, resource: &str, seed: u64) -> Figures {
    let (mut random, mut seen) = (StdRng::seed_from_u64(seed), Figures::new());
    for _ in 0..CALLS {
        // `is_left` is true if the client lets the lease expire instead of releasing it.
        let (body, is_left) = match random.random_range(0..5) {
            0 => (json!({}), false),
            1 => (json!({"wait_ms": 60_000}), false),
            2 => (json!({"wait_ms": 5}), false),
            3 => (json!({"wait_ms": 60_000, "hold_ms": 0}), false),
            _ => (json!({"wait_ms": 60_000, "ttl_ms": 20}), true),
        };

        let answer = client.acquire(resource, body).await;
        if answer.status == 429 {
            let is_late = answer.str("code") == "wait-timeout";
            add(&mut seen, &[if is_late { "timed_out" } else { "refused" }]);
        } else if is_left {
            // On a slow machine the lease can expire before the response is built.
            assert!(answer.status == 200 || answer.str("state") == "expired", "{}", answer.text);
            add(&mut seen, &["granted", "expired"]);
        } else {
            give_back(&client, &answer, &mut seen).await;
        }
    }
    seen
}

/// Releases a held or waiting lease, and counts the outcome.
async fn give_back(client: &harness::Client, got: &ApiResponse, seen: &mut Figures) {
    assert!(got.status == 200 || got.status == 202, "{}", got.text);
    tokio::time::sleep(Duration::from_millis(1)).await;
    let released = client.release(&got.id()).await;
    // A waiting lease may have been granted in the meantime.
    match released.is(200).str("state") {
        "cancelled" => add(seen, &["cancelled"]),
        _ => add(seen, &["granted", "released"]),
    }
}

/// Counts the events of each resource, until the resource `end` is created.
async fn told(mut events: EventReader) -> BTreeMap<String, Figures> {
    let mut told: BTreeMap<String, Figures> = BTreeMap::new();
    loop {
        let next =
            tokio::time::timeout(PATIENCE, events.next()).await.expect("an event arrives in time");
        let EventMessage::Event(event) = next.unwrap() else { panic!("expected an event") };
        let name = event.resource.clone().unwrap_or_default();
        if name == "end" {
            return told;
        }

        let figures = told.entry(name).or_default();
        match event.kind {
            EventKind::Granted => add(figures, &["granted"]),
            EventKind::Released => add(figures, &["released"]),
            EventKind::Expired => add(figures, &["expired"]),
            EventKind::Cancelled => add(figures, &["cancelled"]),
            EventKind::TimedOut => add(figures, &["timed_out"]),
            EventKind::Rejected => add(figures, &["refused"]),
            EventKind::Queued => {}
            EventKind::Lapsed
            | EventKind::LimitChanged
            | EventKind::Deleted
            | EventKind::LeaderChanged => panic!("{event:?} was not expected"),
        }
        figures.insert("held", event.held.unwrap());
        figures.insert("waiting", event.queue_depth.unwrap());
    }
}

/// Returns the numbers of holders and waiters in a resource's stats.
async fn stats(client: &harness::Client, resource: &str) -> Figures {
    let stats = client.stats(resource).await;
    let head = &stats["head"];
    assert_eq!((&head["violated"], &head["fits_at_release"]), (&json!(["slots"]), &json!(true)));
    let [held, waiting] = ["held", "queue_depth"].map(|name| stats[name].as_u64().unwrap());
    Figures::from([("held", held), ("waiting", waiting)])
}

/// Returns a resource's counts in `/metrics`.
async fn metrics(client: &harness::Client, resource: &str) -> Figures {
    let text = client.get("/metrics").await.is(200).text.clone();
    let resource = format!("resource=\"{resource}\"");
    let of = |metric: &str, outcome: Option<&str>| {
        let outcome = outcome.map(|outcome| format!("outcome=\"{outcome}\""));
        let labels: Vec<&str> =
            [Some(&*resource), outcome.as_deref()].into_iter().flatten().collect();
        sample(&text, metric, &labels).to_string().parse().unwrap()
    };

    let acquires = ["granted", "refused", "timed_out", "cancelled"];
    let mut seen: Figures =
        acquires.map(|name| (name, of("ratequeue_acquires_total", Some(name)))).into();
    seen.extend(
        ["released", "expired"].map(|name| (name, of("ratequeue_leases_ended_total", Some(name)))),
    );
    seen.insert("held", of("ratequeue_held", None));
    seen.insert("waiting", of("ratequeue_queue_depth", None));
    seen
}

/// Sums the outcomes in a one-minute series, and takes the last value of each gauge.
fn series(row: &Value) -> Figures {
    let values = |name: &str| row[name].as_array().unwrap().iter().map(Value::as_u64);
    let sum = |name: &'static str| (name, values(name).flatten().sum());
    // On a busy machine, a second may have no sample and therefore no value.
    let last = |name: &str| values(name).flatten().next_back().unwrap_or_default();
    let mut seen = Figures::from(["granted", "released", "rejected", "expired"].map(sum));
    seen.extend([("held", last("held")), ("waiting", last("queue_depth"))]);
    seen
}

/// Runs the clients of all resources concurrently, and returns their counts by resource.
async fn load(client: &harness::Client) -> BTreeMap<&'static str, Figures> {
    let mut callers = JoinSet::new();
    for resource in RESOURCES {
        for seed in 0..CALLERS {
            let client = client.clone();
            callers.spawn(async move { (resource, call(client, resource, seed).await) });
        }
    }

    let mut all: BTreeMap<&str, Figures> = BTreeMap::new();
    for (resource, seen) in callers.join_all().await {
        let sum = all.entry(resource).or_default();
        seen.into_iter().for_each(|(name, n)| *sum.entry(name).or_default() += n);
    }
    all
}

/// Leaves a resource with all slots held and [`WAITING`] waiters.
async fn stand_still(client: &harness::Client, resource: &'static str, seen: &mut Figures) {
    for _ in 0..SLOTS {
        client.granted(resource, json!({"wait_ms": 60_000, "ttl_ms": 600_000})).await;
        add(seen, &["granted", "held"]);
    }

    // Cancel one waiter, because the random clients may not have cancelled any.
    give_back(client, &client.waiting(resource, json!({})).await, seen).await;

    for _ in 0..WAITING {
        let client = client.clone();
        // The long poll stays open until the node stops, which keeps the waiter in the queue.
        tokio::spawn(async move {
            let body = json!({"wait_ms": 600_000, "hold_ms": 30_000});
            client
                .try_call(
                    reqwest::Method::POST,
                    &format!("/v1/resources/{resource}/acquire"),
                    &[],
                    Some(body),
                )
                .await
        });
        add(seen, &["waiting"]);
    }
    eventually("all waiters are in the queue", || async {
        (client.stats(resource).await["queue_depth"] == WAITING).then_some(())
    })
    .await;
    // The series have one count, `rejected`, for both immediate rejections and wait timeouts.
    let refusals = ["refused", "timed_out"].map(|name| seen.get(name).copied().unwrap_or_default());
    seen.insert("rejected", refusals.iter().sum());
}

/// Asserts that each count of a source equals the clients' count.
#[track_caller]
fn agrees(source: &str, resource: &str, counted: &Figures, seen: &Figures) {
    for (name, n) in counted {
        let expected = seen.get(name).copied().unwrap_or_default();
        assert_eq!(*n, expected, "{name} of {resource}, by {source}: {counted:?}, seen: {seen:?}");
    }
}

#[tokio::test]
async fn clients_events_stats_series_and_metrics_agree() {
    let node = InProcessNode::start().await;
    let client = &node.client;
    for resource in RESOURCES {
        client.create(resource, concurrency(SLOTS)).await;
    }
    let mut events =
        Client::new(&node.url(), None, PATIENCE).unwrap().events(&EventsRequest::default());
    let EventMessage::Ready(_) = events.next().await.unwrap() else {
        panic!("expected `ready` first")
    };
    let telling = tokio::spawn(told(events));

    let mut all = load(client).await;
    for (resource, seen) in &mut all {
        stand_still(client, resource, seen).await;
        for kind in ["granted", "released", "refused", "timed_out", "cancelled", "expired"] {
            assert!(seen.get(kind).is_some_and(|n| *n > 0), "no {kind} of {resource}: {seen:?}");
        }
    }
    client.create("end", concurrency(1)).await;

    let told = telling.await.unwrap();
    for (resource, seen) in &all {
        agrees("events", resource, &told[*resource], seen);
        agrees("stats", resource, &stats(client, resource).await, seen);
    }

    let granted: u64 = all.values().map(|seen| seen["granted"]).sum();
    let body = eventually("the series include all grants and waiters", || async {
        let body = client.get("/v1/stats?range=1m").await.is(200).body.clone();
        let total = series(&body["total"]);
        (total["granted"] == granted && total["waiting"] == 2 * WAITING).then_some(body)
    })
    .await;
    assert_eq!(
        (&body["step_ms"], body["total"]["held"].as_array().unwrap().len()),
        (&json!(1000), 60)
    );
    for (resource, seen) in &all {
        let row = &body["resources"][*resource];
        agrees("series", resource, &series(row), seen);
        assert_eq!(row["utilization"]["slots"].as_array().unwrap().last(), Some(&json!(1.0)));
        agrees("metrics", resource, &metrics(client, resource).await, seen);
    }
}
