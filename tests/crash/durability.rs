//! Acknowledged requests survive a restart from the same data directory, after SIGKILL under load
//! or SIGTERM with queued clients.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::harness::{ApiResponse, Client, Node, concurrency, eventually, sleep_until};
use ratequeue_test_clock::simulate;
use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::sync::RwLock;
use tokio::task::JoinSet;

const CLIENTS: usize = 200;
const SLOTS: usize = 10;
const HOLD_TIME: Duration = Duration::from_millis(50);
/// The time for which a client retries a request.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The error codes that a node returns while it starts or stops.
const TRANSIENT_CODES: [&str; 3] = ["no-quorum", "shutting-down", "unknown-outcome"];
const ACQUIRE: &str = "/v1/resources/r/acquire";

/// Starts a node with a resource that allows long waits and long leases.
async fn node_with_slots(slots: u64) -> Node {
    let node = Node::start().await;
    let resource = json!({
        "limits": concurrency(slots),
        "queue": {"max_wait_ms": 600_000},
        "lease": {"default_ttl_ms": 600_000}
    });
    node.client.put("/v1/resources/r", resource).await.is(201);
    node
}

/// Retries a request across crashes and restarts until it gets a final response.
async fn post_until_final(client: &Client, path: &str, key: &str, body: &Value) -> ApiResponse {
    let start = Instant::now();
    loop {
        let response = client
            .try_request(Method::POST, path, &[("Idempotency-Key", key)], Some(body.clone()))
            .await;
        match response {
            Ok(response) if !TRANSIENT_CODES.iter().any(|code| response.body["code"] == *code) => {
                return response;
            }
            Ok(_) | Err(_) => {}
        }
        assert!(start.elapsed() < RETRY_TIMEOUT, "request {key} got no final response");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// The record of one client's lease.
#[derive(Debug)]
struct LeaseRecord {
    /// The order in which the client joined the queue, from 0.
    number: usize,
    fencing_token: u64,
    /// The lease was held from `from`, when the acquire's response arrived, until `to`, when the
    /// release was sent. Both times come from the test's clock.
    from: Instant,
    to: Instant,
}

/// Returns the body of an acquire that may queue for 10 minutes, and long-polls for `hold_ms`.
fn body(hold_ms: u64) -> Value {
    json!({"wait_ms": 600_000, "hold_ms": hold_ms})
}

/// A client holds the read lock for the duration of its release, so the write lock guarantees that
/// no release is in flight.
type Gate = Arc<RwLock<()>>;

/// Waits for a grant, holds the lease, and releases it once the gate is open.
async fn run_client(client: Client, number: usize, gate: Gate) -> LeaseRecord {
    let key = format!("caller-{number}");
    let granted = loop {
        let response = post_until_final(&client, ACQUIRE, &key, &body(20_000)).await;
        match response.status {
            // The long poll has ended without a grant, so poll again.
            202 => {}
            _ => break response,
        }
    };

    let from = Instant::now();
    granted.is(200);
    tokio::time::sleep(HOLD_TIME).await;
    let _open = gate.read().await;
    let to = Instant::now();
    let path = format!("/v1/leases/{}/release", granted.id());

    let released = post_until_final(&client, &path, &format!("release-{number}"), &json!({})).await;
    assert_eq!(released.is(200).str("state"), "released", "{key}");
    LeaseRecord { number, fencing_token: granted.u64("fencing_token"), from, to }
}

/// Returns the ids of these leases, in order.
fn ids(leases: &[Value]) -> Vec<String> {
    leases.iter().map(|lease| lease["id"].as_str().unwrap().to_owned()).collect()
}

/// Returns the ids of the held leases and of the waiting leases.
async fn held_and_waiting(client: &Client) -> (Vec<String>, Vec<String>) {
    (ids(&client.leases("r", "held").await), ids(&client.leases("r", "waiting").await))
}

/// Kills the node while no release is in flight, and asserts that it restarts with the same leases.
async fn kill_between_releases(node: &mut Node, gate: &Gate) {
    let closed = gate.write().await;
    let client = node.client.clone();
    let before = held_and_waiting(&client).await;
    // `before.0` lists the held leases, and `before.1` the waiting ones.
    assert!(before.0.len() == SLOTS || before.1.is_empty(), "a slot is free while a client waits");
    let tokens = fencing_tokens(&client).await;
    node.kill().await;
    node.start_again().await;
    assert_eq!(
        held_and_waiting(&client).await,
        before,
        "the restart changed the held or waiting leases"
    );
    assert_eq!(fencing_tokens(&client).await, tokens, "the restart changed the fencing tokens");
    drop(closed);
}

async fn fencing_tokens(client: &Client) -> Vec<u64> {
    client
        .leases("r", "held")
        .await
        .iter()
        .map(|lease| lease["fencing_token"].as_u64().unwrap())
        .collect()
}

/// Waits until `count` clients have finished.
async fn wait_until_finished(
    tasks: &mut JoinSet<LeaseRecord>,
    finished: &mut Vec<LeaseRecord>,
    count: usize,
) {
    while finished.len() < count {
        let record = tokio::time::timeout(RETRY_TIMEOUT, tasks.join_next()).await;
        finished.push(
            record.expect("a client finishes in time").expect("a client is still running").unwrap(),
        );
    }
}

#[tokio::test]
async fn slow_two_hundred_clients_are_granted_in_order_across_crashes() {
    let mut node = node_with_slots(u64::try_from(SLOTS).unwrap()).await;
    let gate = Gate::default();
    // Block all releases until every client has joined the queue.
    let closed = gate.write().await;
    let (mut tasks, mut finished) = (JoinSet::new(), Vec::new());
    for number in 0..CLIENTS {
        // Wait for each response before starting the next client, so that the queue order is known.
        let response =
            node.client.post_idempotent(ACQUIRE, &format!("caller-{number}"), body(0)).await;
        if number < SLOTS {
            response.is(200);
        } else {
            assert_eq!(
                response.is(202).u64("position"),
                u64::try_from(number - SLOTS + 1).unwrap()
            );
        }
        tasks.spawn(run_client(node.client.clone(), number, Arc::clone(&gate)));
    }
    assert_eq!(node.client.stats("r").await["queue_depth"], CLIENTS - SLOTS);
    drop(closed);

    for done in [15, 75, 135] {
        wait_until_finished(&mut tasks, &mut finished, done).await;
        kill_between_releases(&mut node, &gate).await;
        // Also kill the node with requests in flight.
        wait_until_finished(&mut tasks, &mut finished, done + 30).await;
        node.kill().await;
        node.start_again().await;
    }
    wait_until_finished(&mut tasks, &mut finished, CLIENTS).await;

    let stats = node.client.stats("r").await;
    assert_eq!(
        (&stats["queue_depth"], &stats["held"]),
        (&json!(0), &json!(0)),
        "a lease is still queued or held"
    );
    check_order(&mut finished);
    check_overlap(&finished);
}

/// Asserts that fencing tokens rise in queue order.
fn check_order(records: &mut [LeaseRecord]) {
    records.sort_by_key(|record| record.number);
    assert_eq!(
        records.iter().map(|record| record.number).collect::<Vec<_>>(),
        (0..CLIENTS).collect::<Vec<_>>()
    );
    for pair in records.windows(2) {
        assert!(pair[0].fencing_token < pair[1].fencing_token, "{pair:?}");
    }
}

/// Asserts that no more leases were held at once than there are slots.
fn check_overlap(records: &[LeaseRecord]) {
    let mut peak = 0;
    for record in records {
        let at = record.from;
        peak = peak.max(records.iter().filter(|other| other.from <= at && at < other.to).count());
    }
    assert!(peak <= SLOTS, "{peak} held at once");
    assert!(peak > 1, "no two leases were ever held at the same time");
}

#[tokio::test]
async fn slow_a_crash_keeps_leases_the_queue_and_idempotency_keys() {
    let mut node = node_with_slots(2).await;
    let client = node.client.clone();
    let acquire_with_key = |key: String| {
        let client = client.clone();
        async move { client.post_idempotent(ACQUIRE, &key, body(0)).await }
    };

    let mut leases = Vec::new();
    for number in 0..12 {
        leases.push(acquire_with_key(format!("k{number}")).await);
    }

    // Each round ends by releasing the two held leases. So the first `2 * round` leases have ended,
    // the next two are held (200), and the rest are waiting (202).
    for round in 0..3 {
        let before = held_and_waiting(&client).await;
        let digest = client.group().await["digest"].clone();
        node.kill().await;
        node.start_again().await;
        assert_eq!(client.group().await["digest"], digest, "round {round}");
        assert_eq!(held_and_waiting(&client).await, before);
        for (number, lease) in leases.iter().enumerate().skip(2 * round) {
            let retried = acquire_with_key(format!("k{number}")).await;
            assert_eq!(
                (retried.id(), retried.status),
                (lease.id(), if number < 2 * round + 2 { 200 } else { 202 })
            );
        }
        // The held leases have survived, and releasing them grants the head of the queue.
        for lease in &leases[2 * round..2 * round + 2] {
            assert_eq!(client.release(&lease.id()).await.is(200).str("state"), "released");
        }
        // `before.1` is the queue from before the crash.
        assert_eq!(ids(&client.leases("r", "held").await), before.1[..2]);
    }
}

#[tokio::test]
async fn slow_resources_and_idempotency_records_survive_a_crash() {
    let mut node = node_with_slots(2).await;
    let client = node.client.clone();
    let limits = json!({"limits": {"tpm": {"kind": "rate", "quota": 100, "window_ms": 3_600_000}}});
    let put = |body: Value| {
        let client = client.clone();
        async move {
            client
                .request(Method::PUT, "/v1/resources/s", &[("Idempotency-Key", "put")], Some(body))
                .await
        }
    };
    // Before the restarts: create `s`, acquire and release a lease of it, and create and delete
    // `t`.
    let created = put(limits.clone()).await;
    created.is(201);
    let lease =
        client.post_idempotent("/v1/resources/s/acquire", "done", json!({"load": 60})).await;
    let path = format!("/v1/leases/{}/release", lease.id());
    let released = client.post(&path, json!({"used": 40})).await;
    let deleted = client.request(Method::PUT, "/v1/resources/t", &[], Some(limits.clone())).await;
    deleted.is(201);
    let delete = [("Idempotency-Key", "delete")];
    client.request(Method::DELETE, "/v1/resources/t", &delete, None).await.is(204);

    // After each restart, a retry is recognized by its idempotency key, and the same key with
    // another body is a conflict.
    for is_clean_stop in [false, true, false] {
        let digest = client.group().await["digest"].clone();
        if is_clean_stop {
            node.stop().await
        } else {
            node.kill().await
        }
        node.start_again().await;
        assert_eq!(client.group().await["digest"], digest);
        assert_eq!(client.get("/v1/resources/s").await.is(200).body, created.body);
        client.get("/v1/resources/t").await.problem(404, "resource-not-found");
        let retried = put(limits.clone()).await;
        assert_eq!((retried.status, &retried.body), (201, &created.body));
        put(json!({"limits": concurrency(1)})).await.problem(422, "idempotency-conflict");
        client.request(Method::DELETE, "/v1/resources/t", &delete, None).await.is(204);
        let ended =
            client.post_idempotent("/v1/resources/s/acquire", "done", json!({"load": 60})).await;
        assert_eq!(ended.problem(410, "lease-ended").str("state"), "released");
        client
            .post_idempotent("/v1/resources/s/acquire", "done", json!({"load": 61}))
            .await
            .problem(422, "idempotency-conflict");
        assert_eq!(client.post(&path, json!({"used": 40})).await.is(200).body, released.body);
        assert_eq!(client.stats("s").await["limits"]["tpm"]["used"], 40);
    }
}

#[tokio::test]
async fn slow_log_index_and_fencing_tokens_keep_rising() {
    simulate!();
    let mut node = node_with_slots(100).await;
    let client = node.client.clone();
    let (mut index, mut token) = (0, 0);

    for is_clean_stop in [false, true, false, true] {
        for _ in 0..3 {
            let granted = client.granted("r", json!({})).await;
            assert!(granted.log_index() > index && granted.u64("fencing_token") > token);
            (index, token) = (granted.log_index(), granted.u64("fencing_token"));
        }
        let read_at = Instant::now();
        let ttl_before = client.leases("r", "held").await[0]["expires_in_ms"].as_u64().unwrap();
        if is_clean_stop {
            node.stop().await
        } else {
            node.kill().await
        }
        let uptime = read_at.elapsed();

        // Downtime does not count against a lease's TTL.
        sleep_until(Instant::now() + Duration::from_secs(1)).await;
        let restarted_at = Instant::now();
        node.start_again().await;
        assert!(client.applied_index().await >= index);
        let ttl_after = client.leases("r", "held").await[0]["expires_in_ms"].as_u64().unwrap();
        // Add 2 ms, because both values are rounded down.
        let uptime = u64::try_from((uptime + restarted_at.elapsed()).as_millis()).unwrap() + 2;
        assert!(
            ttl_after + uptime >= ttl_before,
            "{ttl_after} ms are left of {ttl_before} after {uptime} ms"
        );
    }
}

#[tokio::test]
async fn slow_a_clean_stop_ends_long_polls_and_keeps_the_queue() {
    for signal in [Signal::TERM, Signal::INT] {
        let mut node = node_with_slots(1).await;
        let client = node.client.clone();
        client.post_idempotent(ACQUIRE, "holder", body(0)).await.is(200);
        let acquires: Vec<_> = (0..5)
            .map(|number| {
                let client = client.clone();
                tokio::spawn(async move {
                    client.post_idempotent(ACQUIRE, &format!("k{number}"), body(30_000)).await
                })
            })
            .collect();
        eventually("all five acquires are queued", || async {
            (client.stats("r").await["queue_depth"] == 5).then_some(())
        })
        .await;
        let long_poll = {
            let (client, id) =
                (client.clone(), ids(&client.leases("r", "waiting").await)[0].clone());
            tokio::spawn(async move { client.get(&format!("/v1/leases/{id}?wait_ms=30000")).await })
        };
        // A long poll writes a keepalive to the log, so it has arrived once the log has grown.
        let index = client.applied_index().await;
        eventually("the long poll has reached the node", || async {
            (client.applied_index().await > index).then_some(())
        })
        .await;
        let before = held_and_waiting(&client).await;

        node.signal(signal);
        for acquire in acquires {
            acquire
                .await
                .unwrap()
                .problem(503, "shutting-down")
                .assert_detail(&["same Idempotency-Key"]);
        }
        long_poll.await.unwrap().problem(503, "shutting-down");
        assert_eq!(node.wait_for_exit().await.code(), Some(0));

        node.start_again().await;
        assert_eq!(held_and_waiting(&client).await, before);
        // `before.1` lists the waiters in queue order.
        for (number, id) in before.1.iter().enumerate() {
            let response = client.lease(id).await;
            assert_eq!(
                (response.str("state"), response.u64("position")),
                ("waiting", u64::try_from(number + 1).unwrap())
            );
        }
    }
}

/// A client whose request is interrupted by a crash either receives its lease or finds it by
/// retrying.
#[tokio::test]
async fn slow_no_acknowledged_lease_is_lost_or_duplicated() {
    let mut node = node_with_slots(1_000_000).await;
    let acknowledged = Arc::new(parking_lot::Mutex::new(Vec::new()));
    for round in 0..3 {
        let mut writers = JoinSet::new();
        for writer in 0..16 {
            let (client, acknowledged) = (node.client.clone(), Arc::clone(&acknowledged));
            writers.spawn(async move {
                for number in 0.. {
                    let key = format!("{round}-{writer}-{number}");
                    let headers = [("Idempotency-Key", key.as_str())];
                    match client.try_request(Method::POST, ACQUIRE, &headers, Some(body(0))).await {
                        Ok(response) if response.status == 200 => {
                            acknowledged.lock().push((key, response.id()))
                        }
                        Ok(_) | Err(_) => return key,
                    }
                }
                unreachable!("the loop's range is unbounded");
            });
        }
        let before = acknowledged.lock().len();
        eventually("leases are acknowledged", || async {
            (acknowledged.lock().len() > before + 200).then_some(())
        })
        .await;
        node.kill().await;
        let interrupted_keys = writers.join_all().await;
        node.start_again().await;
        for key in interrupted_keys {
            let response = node.client.post_idempotent(ACQUIRE, &key, body(0)).await;
            acknowledged.lock().push((key, response.is(200).id()));
        }
    }

    let acknowledged = acknowledged.lock().clone();
    assert_eq!(node.client.stats("r").await["held"], acknowledged.len());
    let mut unique: Vec<&String> = acknowledged.iter().map(|(_, id)| id).collect();
    unique.sort_unstable();
    unique.dedup();
    assert_eq!(unique.len(), acknowledged.len());

    // Retry a sample of the requests. Each must return its original lease.
    for (key, id) in acknowledged.iter().step_by(17) {
        assert_eq!(node.client.post_idempotent(ACQUIRE, key, body(0)).await.is(200).id(), *id);
    }
}
