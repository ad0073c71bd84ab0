//! A node with more acquires than it can serve. `scripts/availability/overload` measures the times.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures::future::join_all;
use ratequeue_api::header::DEADLINE;
use ratequeue_test_clock::{bound, simulate};
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::harness::{Client, Node, Start, concurrency, eventually, rate, run, slowdown};

/// At 10 ms each, their requests would wait for 5 s.
const CALLERS: usize = 500;
/// The most by which a rejection precedes the time at which its request must be answered.
const EARLY_MAX: Duration = Duration::from_secs(1);

async fn slow_node() -> Node {
    let start = Start::dev();
    let env = slowdown(start.test_dir().path());
    env.iter().fold(start, |start, (name, value)| start.env(name, value)).run().await
}

async fn metric(client: &Client, name: &str) -> u64 {
    let text = client.get("/metrics").await.text;
    text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap()
}

/// The callers of the lane `heavy`.
#[derive(Default)]
struct Surge {
    has_ended: AtomicBool,
    granted: AtomicU64,
    shed: AtomicU64,
}

impl Surge {
    async fn call(&self, client: &Client) {
        while !self.has_ended.load(Relaxed) {
            let sent = Instant::now();
            let response = client.acquire("r", json!({"lane": "heavy"})).await;
            if response.is_success() {
                self.granted.fetch_add(1, Relaxed);
            } else {
                response.problem(429, "too-many-requests");
                assert!(
                    sent.elapsed() >= Duration::from_millis(3_500) - EARLY_MAX,
                    "shed too early"
                );
                self.shed.fetch_add(1, Relaxed);
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

#[tokio::test]
async fn slow_a_surge_is_shed_in_its_own_lane_and_reported_until_it_ends() {
    simulate!();
    let node = slow_node().await;
    let (client, surge) = (&node.client, Surge::default());
    client.create("r", rate(1_000_000, 3_600_000)).await;
    client.create("lock", concurrency(1)).await;
    let held = client.granted("lock", json!({"ttl_ms": 600_000})).await;
    let retry = async || {
        let body = json!({"lane": "heavy", "ttl_ms": 600_000});
        client.post_idempotent("/v1/resources/r/acquire", "known", body).await.is(200).id()
    };
    let known = retry().await;
    assert_eq!(metric(client, "ratequeue_acquires_delayed_total").await, 0);

    let bystanders = async {
        let (began, mut granted) = (Instant::now(), 1);
        while surge.shed.load(Relaxed) == 0 || granted < 3 {
            assert!(began.elapsed() < Duration::from_secs(90), "nothing is shed");
            client.granted("r", json!({"lane": "light"})).await;
            granted += 1;
            assert_eq!(retry().await, known);
            client.extend(&held.id(), json!({})).await.is(200);
            client.get("/readyz").await.is(200);
        }
        assert_eq!(metric(client, "ratequeue_overloaded").await, 1);
        let health = client.get("/v1/cluster/health").await;
        assert_eq!(health.body["notices"][0]["kind"], "overload");
        let doctor = run(&["doctor"], &[("RATEQUEUE_URL", &node.url())]).await;
        surge.has_ended.store(true, Relaxed);
        let report = String::from_utf8_lossy(&doctor.stdout);
        assert!(report.contains("node 1 is overloaded"), "{report}");
        granted
    };
    let heavy = Client::new(node.url());
    let (granted, _) = tokio::join!(bystanders, join_all((0..CALLERS).map(|_| surge.call(&heavy))));

    eventually("the overload ends", async || {
        (metric(client, "ratequeue_overloaded").await == 0).then_some(())
    })
    .await;
    assert_eq!(metric(client, "ratequeue_acquires_shed_total").await, surge.shed.load(Relaxed));
    let used = client.get("/v1/resources/r/usage").await.body["limits"]["tpm"]["used"].clone();
    assert_eq!(used, granted + surge.granted.load(Relaxed), "a shed acquire has no effect");
    assert!(node.stderr().contains("this node is overloaded heaviest="), "{}", node.stderr());
}

/// Returns the work of a slow node so far, in requests.
fn requests_read(node: &Node) -> u64 {
    let counts = std::fs::read(node.test_dir().path().join("slowdown")).unwrap();
    u64::from_ne_bytes(counts[8..].try_into().unwrap()) / 10_000_000
}

#[tokio::test]
async fn slow_the_acquires_of_clients_that_have_gone_are_not_read() {
    simulate!();
    let node = slow_node().await;
    node.client.create("r", rate(1_000_000, 3_600_000)).await;
    let request = b"POST /v1/resources/r/acquire HTTP/1.1\r\nHost: localhost\r\n\r\n";
    // Four times the capacity for 3 s, from clients that give up after a second.
    let calls = (0..1_200).map(async |number| {
        tokio::time::sleep(Duration::from_micros(2_500 * number)).await;
        let mut stream = TcpStream::connect(node.client.address()).await.unwrap();
        stream.write_all(request).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
    });
    join_all(calls).await;

    node.client.granted("r", json!({})).await;
    let read = requests_read(&node);
    assert!(read < 900, "the node spent the time of {read} requests");
}

#[tokio::test]
async fn slow_of_the_other_requests_of_clients_that_have_gone_only_releases_are_read() {
    simulate!();
    let node = slow_node().await;
    node.client.create("r", rate(1_000_000, 3_600_000)).await;
    let lease = node.client.granted("r", json!({"ttl_ms": 600_000})).await.id();
    for action in ["extend"; 600].into_iter().chain(["release"]) {
        let request =
            format!("POST /v1/leases/{lease}/{action} HTTP/1.1\r\nHost: localhost\r\n\r\n");
        let mut stream = TcpStream::connect(node.client.address()).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
    }

    eventually("the release is applied", async || {
        (node.client.lease(&lease).await.body["state"] == "released").then_some(())
    })
    .await;
    let read = requests_read(&node);
    assert!(read < 300, "the node spent the time of {read} requests");
}

#[tokio::test]
async fn every_acquire_of_a_surge_is_answered_by_its_deadline_and_a_rejection_has_no_effect() {
    simulate!();
    let node = slow_node().await;
    node.client.create("r", rate(1_000_000, 3_600_000)).await;
    // Four times the capacity for 3 s. Reading them all would take 12 s.
    let calls = (0..1_200).map(async |number| {
        tokio::time::sleep(Duration::from_micros(2_500 * number)).await;
        let (key, sent) = (number.to_string(), Instant::now());
        let response = node.client.acquire_with("r", &key, (DEADLINE, "2000"), json!({})).await;
        if !response.is_success() {
            let delay_ms = response.problem(429, "too-many-requests").u64("retry_after_ms");
            assert!((1_000..=10_000).contains(&delay_ms), "retry after {delay_ms} ms");
            assert!(sent.elapsed() >= Duration::from_millis(1_500) - EARLY_MAX, "shed too early");
        }
        (response.is_success(), sent.elapsed())
    });
    let calls = join_all(calls).await;

    let granted = calls.iter().filter(|(is_granted, _)| *is_granted).count();
    assert!((100..600).contains(&granted), "{granted} were granted");
    let slowest = calls.iter().map(|(_, took)| *took).max().unwrap();
    assert!(slowest < bound(Duration::from_secs(4)), "one took {slowest:?}");
    let usage = node.client.get("/v1/resources/r/usage").await;
    assert_eq!(usage.body["limits"]["tpm"]["used"], granted);
}
