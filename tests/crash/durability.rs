//! Acknowledged requests survive a restart from the same data directory, after SIGKILL under load
//! or SIGTERM with queued clients.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::harness::{ApiResponse, Client, Node, concurrency, eventually, sleep_until};
use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::sync::RwLock;
use tokio::task::JoinSet;

const CALLERS: usize = 200;
const SLOTS: usize = 10;
const HOLD: Duration = Duration::from_millis(50);
/// The time for which a client retries a request.
const PATIENCE: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(20);
/// The error codes that a node returns while it starts or stops.
const MEANWHILE: [&str; 3] = ["no-quorum", "shutting-down", "unknown-outcome"];
const ACQUIRE: &str = "/v1/resources/r/acquire";

/// Starts a node with a resource that allows long waits and long leases.
async fn node_with(slots: u64) -> Node {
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
async fn until_answered(client: &Client, path: &str, key: &str, body: &Value) -> ApiResponse {
    let start = Instant::now();
    loop {
        let answer = client
            .try_call(Method::POST, path, &[("Idempotency-Key", key)], Some(body.clone()))
            .await;
        match answer {
            Ok(answer) if !MEANWHILE.iter().any(|code| answer.body["code"] == *code) => {
                return answer;
            }
            Ok(_) | Err(_) => {}
        }
        assert!(start.elapsed() < PATIENCE, "request {key} got no final response");
        tokio::time::sleep(PAUSE).await;
    }
}

/// The record of one client's lease.
#[derive(Debug)]
struct Turn {
    caller: usize,
    fencing_token: u64,
    /// The lease was held from `from`, when the acquire's response arrived, until `to`, when the
    /// release was sent. Both times come from the test's clock.
    from: Instant,
    to: Instant,
}

fn body(hold_ms: u64) -> Value {
    json!({"wait_ms": 600_000, "hold_ms": hold_ms})
}

/// A client holds the read lock for the duration of its release, so the write lock guarantees that
/// no release is in flight.
type Gate = Arc<RwLock<()>>;

/// Waits for a grant, holds the lease, and releases it once the gate is open.
async fn caller(client: Client, caller: usize, gate: Gate) -> Turn {
    let key = format!("caller-{caller}");
    let granted = loop {
        let answer = until_answered(&client, ACQUIRE, &key, &body(20_000)).await;
        match answer.status {
            202 => {}
            _ => break answer,
        }
    };

    let from = Instant::now();
    granted.is(200);
    tokio::time::sleep(HOLD).await;
    let _open = gate.read().await;
    let to = Instant::now();
    let path = format!("/v1/leases/{}/release", granted.id());

    let released = until_answered(&client, &path, &format!("release-{caller}"), &json!({})).await;
    assert_eq!(released.is(200).str("state"), "released", "{key}");
    Turn { caller, fencing_token: granted.u64("fencing_token"), from, to }
}

/// Returns the ids of these leases, in order.
fn ids(leases: &[Value]) -> Vec<String> {
    leases.iter().map(|lease| lease["id"].as_str().unwrap().to_owned()).collect()
}

async fn lists(client: &Client) -> (Vec<String>, Vec<String>) {
    (ids(&client.leases("r", "held").await), ids(&client.leases("r", "waiting").await))
}

/// Kills the node while no release is in flight, and asserts that it restarts with the same leases.
async fn kill_while_still(node: &mut Node, gate: &Gate) {
    let closed = gate.write().await;
    let client = node.client.clone();
    let before = lists(&client).await;
    assert!(before.0.len() == SLOTS || before.1.is_empty(), "a slot is free while a client waits");
    let tokens = tokens(&client).await;
    node.kill().await;
    node.start_again().await;
    assert_eq!(lists(&client).await, before, "the held and waiting leases keep their order");
    assert_eq!(self::tokens(&client).await, tokens, "the held leases keep their fencing tokens");
    drop(closed);
}

async fn tokens(client: &Client) -> Vec<u64> {
    client
        .leases("r", "held")
        .await
        .iter()
        .map(|lease| lease["fencing_token"].as_u64().unwrap())
        .collect()
}

/// Waits until `count` clients have finished.
async fn until_done(turns: &mut JoinSet<Turn>, seen: &mut Vec<Turn>, count: usize) {
    while seen.len() < count {
        let turn = tokio::time::timeout(PATIENCE, turns.join_next()).await;
        seen.push(
            turn.expect("a client finishes in time").expect("a client is still running").unwrap(),
        );
    }
}

#[tokio::test]
async fn two_hundred_clients_are_granted_in_order_across_crashes() {
    let mut node = node_with(u64::try_from(SLOTS).unwrap()).await;
    let gate = Gate::default();
    let closed = gate.write().await;
    let (mut turns, mut seen) = (JoinSet::new(), Vec::new());
    for number in 0..CALLERS {
        // Wait for each response before starting the next client, so that the queue order is known.
        let place =
            node.client.post_idempotent(ACQUIRE, &format!("caller-{number}"), body(0)).await;
        if number < SLOTS {
            place.is(200);
        } else {
            assert_eq!(place.is(202).u64("position"), u64::try_from(number - SLOTS + 1).unwrap());
        }
        turns.spawn(caller(node.client.clone(), number, Arc::clone(&gate)));
    }
    assert_eq!(node.client.stats("r").await["queue_depth"], CALLERS - SLOTS);
    drop(closed);

    for done in [15, 75, 135] {
        until_done(&mut turns, &mut seen, done).await;
        kill_while_still(&mut node, &gate).await;
        // Also kill the node with requests in flight.
        until_done(&mut turns, &mut seen, done + 30).await;
        node.kill().await;
        node.start_again().await;
    }
    until_done(&mut turns, &mut seen, CALLERS).await;

    let stats = node.client.stats("r").await;
    assert_eq!(
        (&stats["queue_depth"], &stats["held"]),
        (&json!(0), &json!(0)),
        "no lease is still queued or held"
    );
    check_order(&mut seen);
    check_overlap(&seen);
}

/// Asserts that fencing tokens rise in queue order.
fn check_order(turns: &mut [Turn]) {
    turns.sort_by_key(|turn| turn.caller);
    assert_eq!(
        turns.iter().map(|turn| turn.caller).collect::<Vec<_>>(),
        (0..CALLERS).collect::<Vec<_>>()
    );
    for pair in turns.windows(2) {
        assert!(pair[0].fencing_token < pair[1].fencing_token, "{pair:?}");
    }
}

/// Asserts that no more leases were held at once than there are slots.
fn check_overlap(turns: &[Turn]) {
    let mut most = 0;
    for turn in turns {
        let at = turn.from;
        most = most.max(turns.iter().filter(|other| other.from <= at && at < other.to).count());
    }
    assert!(most <= SLOTS, "{most} held at once");
    assert!(most > 1, "no two leases were ever held at the same time");
}

#[tokio::test]
async fn a_crash_keeps_leases_the_queue_and_idempotency_keys() {
    let mut node = node_with(2).await;
    let client = node.client.clone();
    let keyed = |key: String| {
        let client = client.clone();
        async move { client.post_idempotent(ACQUIRE, &key, body(0)).await }
    };

    let mut leases = Vec::new();
    for number in 0..12 {
        leases.push(keyed(format!("k{number}")).await);
    }

    for round in 0..3 {
        let before = lists(&client).await;
        let digest = client.group().await["digest"].clone();
        node.kill().await;
        node.start_again().await;
        assert_eq!(client.group().await["digest"], digest, "round {round}");
        assert_eq!(lists(&client).await, before);
        for (number, lease) in leases.iter().enumerate().skip(2 * round) {
            let again = keyed(format!("k{number}")).await;
            assert_eq!(
                (again.id(), again.status),
                (lease.id(), if number < 2 * round + 2 { 200 } else { 202 })
            );
        }
        // The held leases have survived, and releasing them grants the head of the queue.
        for lease in &leases[2 * round..2 * round + 2] {
            assert_eq!(client.release(&lease.id()).await.is(200).str("state"), "released");
        }
        assert_eq!(ids(&client.leases("r", "held").await), before.1[..2]);
    }
}

#[tokio::test]
async fn resources_and_idempotency_records_survive_a_crash() {
    let mut node = node_with(2).await;
    let client = node.client.clone();
    let limits = json!({"limits": {"tpm": {"kind": "rate", "quota": 100, "window_ms": 3_600_000}}});
    let put = |body: Value| {
        let client = client.clone();
        async move {
            client
                .call(Method::PUT, "/v1/resources/s", &[("Idempotency-Key", "put")], Some(body))
                .await
        }
    };
    let created = put(limits.clone()).await;
    created.is(201);
    let lease =
        client.post_idempotent("/v1/resources/s/acquire", "done", json!({"load": 60})).await;
    let path = format!("/v1/leases/{}/release", lease.id());
    let released = client.post(&path, json!({"used": 40})).await;
    let deleted = client.call(Method::PUT, "/v1/resources/t", &[], Some(limits.clone())).await;
    deleted.is(201);
    let delete = [("Idempotency-Key", "delete")];
    client.call(Method::DELETE, "/v1/resources/t", &delete, None).await.is(204);

    for stop in [false, true, false] {
        let digest = client.group().await["digest"].clone();
        if stop {
            node.stop().await
        } else {
            node.kill().await
        }
        node.start_again().await;
        assert_eq!(client.group().await["digest"], digest);
        assert_eq!(client.get("/v1/resources/s").await.is(200).body, created.body);
        client.get("/v1/resources/t").await.problem(404, "resource-not-found");
        let again = put(limits.clone()).await;
        assert_eq!((again.status, &again.body), (201, &created.body));
        put(json!({"limits": concurrency(1)})).await.problem(422, "idempotency-conflict");
        client.call(Method::DELETE, "/v1/resources/t", &delete, None).await.is(204);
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
async fn log_index_and_fencing_tokens_keep_rising() {
    let mut node = node_with(100).await;
    let client = node.client.clone();
    let (mut index, mut token) = (0, 0);

    for stop in [false, true, false, true] {
        for _ in 0..3 {
            let granted = client.granted("r", json!({})).await;
            assert!(granted.log_index() > index && granted.u64("fencing_token") > token);
            (index, token) = (granted.log_index(), granted.u64("fencing_token"));
        }
        let known = Instant::now();
        let time = client.leases("r", "held").await[0]["expires_in_ms"].as_u64().unwrap();
        if stop {
            node.stop().await
        } else {
            node.kill().await
        }
        let ran = known.elapsed();

        // Downtime does not count against a lease's TTL.
        sleep_until(Instant::now() + Duration::from_secs(1)).await;
        let back = Instant::now();
        node.start_again().await;
        assert!(client.applied_index().await >= index);
        let after = client.leases("r", "held").await[0]["expires_in_ms"].as_u64().unwrap();
        // Add 2 ms, because both values are rounded down.
        let ran = u64::try_from((ran + back.elapsed()).as_millis()).unwrap() + 2;
        assert!(after + ran >= time, "{after} ms are left of {time} after {ran} ms");
    }
}

#[tokio::test]
async fn a_clean_stop_ends_long_polls_and_keeps_the_queue() {
    for signal in [Signal::TERM, Signal::INT] {
        let mut node = node_with(1).await;
        let client = node.client.clone();
        client.post_idempotent(ACQUIRE, "holder", body(0)).await.is(200);
        let calls: Vec<_> = (0..5)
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
        let look = {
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
        let before = lists(&client).await;

        node.signal(signal);
        for call in calls {
            call.await
                .unwrap()
                .problem(503, "shutting-down")
                .assert_detail(&["same Idempotency-Key"]);
        }
        look.await.unwrap().problem(503, "shutting-down");
        assert_eq!(node.wait_for_exit().await.code(), Some(0));

        node.start_again().await;
        assert_eq!(lists(&client).await, before);
        for (number, id) in before.1.iter().enumerate() {
            let place = client.lease(id).await;
            assert_eq!(
                (place.str("state"), place.u64("position")),
                ("waiting", u64::try_from(number + 1).unwrap())
            );
        }
    }
}

/// A client whose request is interrupted by a crash either receives its lease or finds it by
/// retrying.
#[tokio::test]
async fn no_acknowledged_lease_is_lost_or_duplicated() {
    let mut node = node_with(1_000_000).await;
    let acknowledged = Arc::new(parking_lot::Mutex::new(Vec::new()));
    for round in 0..3 {
        let mut writers = JoinSet::new();
        for writer in 0..16 {
            let (client, acknowledged) = (node.client.clone(), Arc::clone(&acknowledged));
            writers.spawn(async move {
                for number in 0.. {
                    let key = format!("{round}-{writer}-{number}");
                    let headers = [("Idempotency-Key", key.as_str())];
                    match client.try_call(Method::POST, ACQUIRE, &headers, Some(body(0))).await {
                        Ok(answer) if answer.status == 200 => {
                            acknowledged.lock().push((key, answer.id()))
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
        let unknown = writers.join_all().await;
        node.start_again().await;
        for key in unknown {
            let answer = node.client.post_idempotent(ACQUIRE, &key, body(0)).await;
            acknowledged.lock().push((key, answer.is(200).id()));
        }
    }

    let acknowledged = acknowledged.lock().clone();
    assert_eq!(node.client.stats("r").await["held"], acknowledged.len());
    let mut unique: Vec<&String> = acknowledged.iter().map(|(_, id)| id).collect();
    unique.sort_unstable();
    unique.dedup();
    assert_eq!(unique.len(), acknowledged.len());

    for (key, id) in acknowledged.iter().step_by(17) {
        assert_eq!(node.client.post_idempotent(ACQUIRE, key, body(0)).await.is(200).id(), *id);
    }
}
