//! The Rust client at overloaded nodes, including the cases of `sdk/conformance`. See the README
//! there.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use ratequeue_api::client::{Acquisition, Client, ClientError, Report};
use serde_json::{Map, Value, json};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::fake::{Request, bind_port, conformance, listen, problem};
use crate::harness::eventually;

const CALL_INTERVAL: Duration = Duration::from_millis(10);
const DEADLINE: Duration = Duration::from_secs(60);

/// The state that the fake nodes of one case share.
#[derive(Debug, Default)]
struct Nodes {
    /// The behavior of each node. A node without one is healthy.
    modes: Vec<Value>,
    /// The lease id of each acquire received, in order.
    acquired: Vec<String>,
    released: BTreeSet<String>,
    /// The kinds of requests on each connection: true for an acquire.
    connections: BTreeMap<SocketAddr, BTreeSet<bool>>,
    /// If true, the nodes reject the API key.
    is_revoked: bool,
}

impl Nodes {
    /// Records a request, and returns the delay and body of its response, unless the node hangs.
    fn receive(&mut self, node: usize, request: &Request) -> Option<(u64, Value)> {
        let delay_ms = self.modes.get(node).map_or(Some(0), Value::as_u64);
        if request.path == "/healthz" {
            return Some((0, json!({})));
        }
        let is_acquire = request.path.contains("/acquire");
        let mut respond = |item: &Map<String, Value>| {
            if is_acquire {
                let key = item.get("key").and_then(Value::as_str);
                let id = format!("g.{}", key.unwrap_or(&request.headers["idempotency-key"]));
                self.acquired.push(id.clone());
                return json!({"status": 200, "id": id, "resource": "r", "state": "held", "fencing_token": 7,
                    "charged": {}, "expires_in_ms": 600_000, "waited_ms": 0, "log_index": 3});
            }
            let id = item.get("id").and_then(Value::as_str).or(request.path.split('/').nth(3));
            self.released.extend(id.filter(|_| delay_ms.is_some()).map(str::to_owned));
            json!({"status": 200, "id": id, "resource": "r", "state": "released", "refunded": {}, "debited": {}})
        };
        let body = match request.body.get("items").and_then(Value::as_array) {
            Some(items) => {
                let items = items.iter().map(|item| respond(item.as_object().unwrap()));
                json!({"items": items.collect::<Vec<_>>()})
            }
            None => respond(&request.body),
        };
        delay_ms.map(|delay_ms| (if is_acquire { delay_ms } else { 0 }, body))
    }
}

async fn serve(nodes: Arc<Mutex<Nodes>>, node: usize, stream: TcpStream) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    while let Some(request) = Request::read(&mut stream).await? {
        let peer = stream.get_ref().peer_addr()?;
        nodes.lock().connections.entry(peer).or_default().insert(request.path.contains("/acquire"));
        let response = nodes.lock().receive(node, &request);
        if let Some((delay_ms, body)) = response {
            sleep(Duration::from_millis(delay_ms)).await;
            let is_revoked = nodes.lock().is_revoked;
            let (status, body) =
                if is_revoked { problem(401, "unauthenticated") } else { (200, body) };
            let body = body.to_string();
            let head = format!("HTTP/1.1 {status} X\r\ncontent-length: {}", body.len());
            stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await?;
        }
    }
    Ok(())
}

async fn call(client: &Client, nth: u64) -> &'static str {
    sleep(CALL_INTERVAL * u32::try_from(nth).unwrap()).await;
    match client.request("r").hold().await {
        Ok(_) => "held",
        Err(ClientError::Unavailable(_)) => "unavailable",
        Err(error) => panic!("{error}"),
    }
}

/// Starts a node for each of `modes`, and a client.
fn start(modes: &Value, timeout_ms: u64) -> (Arc<Mutex<Nodes>>, Client) {
    let modes = modes.as_array().unwrap();
    let nodes = Arc::new(Mutex::new(Nodes { modes: modes.clone(), ..Nodes::default() }));
    let urls = (0..modes.len()).map(|node| {
        let ((socket, url), nodes) = (bind_port(), Arc::clone(&nodes));
        listen(socket, move |stream| serve(Arc::clone(&nodes), node, stream));
        url
    });
    let urls = urls.collect::<Vec<_>>().join(",");
    (nodes, Client::new(&urls, None, Duration::from_millis(timeout_ms)).unwrap())
}

/// Cancels acquires at nodes that hang. They are cleaned up when the result is dropped.
async fn overload(client: &Client, calls: u32) -> Vec<Acquisition> {
    join_all((0..calls).map(|nth| async move {
        sleep(CALL_INTERVAL * nth).await;
        let mut acquisition = client.request("r").start();
        let _ = tokio::time::timeout(Duration::from_millis(600), acquisition.hold(|_| {})).await;
        acquisition
    }))
    .await
}

async fn play(case: Value) {
    let (name, phases) = (&case["name"], case["phases"].as_array().unwrap());
    let timeout_ms = case["retry_timeout_ms"].as_u64().unwrap_or(3_000);
    let (nodes, client) = start(&phases[0]["nodes"], timeout_ms);

    for phase in phases {
        nodes.lock().modes.clone_from(phase["nodes"].as_array().unwrap());
        let calls = (0..phase["calls"].as_u64().unwrap()).map(|nth| call(&client, nth));
        let outcomes = join_all(calls).await;
        assert!(outcomes.iter().all(|each| phase["outcome"] == *each), "{name}: {outcomes:?}");
    }

    let before = nodes.lock().acquired.len();
    sleep(Duration::from_millis(case["linger_ms"].as_u64().unwrap_or_default())).await;
    let cleanups = nodes.lock().acquired[before..].iter().collect::<BTreeSet<_>>().len();
    let cleanups_max = case["cleanups_max"].as_u64().unwrap_or(u64::MAX);
    assert!(u64::try_from(cleanups).unwrap() <= cleanups_max, "{name}: {cleanups} cleanups");

    nodes.lock().modes.clear();
    let is_done = || {
        let nodes = nodes.lock();
        nodes.acquired.iter().all(|id| nodes.released.contains(id))
    };
    let released = async {
        while !is_done() {
            sleep(CALL_INTERVAL).await;
        }
    };
    assert!(tokio::time::timeout(DEADLINE, released).await.is_ok(), "{name}: leases are left");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follows_the_shared_overload_rule() {
    let cases = conformance("overload.json");
    assert!(!cases.is_empty());
    for result in join_all(cases.into_iter().map(|case| tokio::spawn(play(case)))).await {
        result.unwrap();
    }
}

#[tokio::test]
async fn a_health_check_earns_no_patience() {
    join_all([json!(["hang", 0]), json!([0, "hang"])].map(|modes| async move {
        let (nodes, client) = start(&json!(["hang", "hang"]), 3_000);
        join_all((0..12).map(|nth| call(&client, nth))).await;
        nodes.lock().modes.clone_from(modes.as_array().unwrap());
        client.check_nodes();
        assert_eq!(call(&client, 20).await, "held");
    }))
    .await;
}

#[tokio::test]
async fn the_failover_timeout_applies_at_overloaded_nodes() {
    let (nodes, client) = start(&json!([1_500, 1_500]), 20_000);
    let client = client.with_failover_timeout(Duration::from_secs(1)).unwrap();
    join_all((0..100).map(|nth| call(&client, nth * 4))).await;
    let acquired = &nodes.lock().acquired;
    let once = acquired.iter().filter(|id| acquired.iter().filter(|it| it == id).count() == 1);
    assert_eq!(once.count(), 0, "each acquire must move on to the other node");
}

#[tokio::test]
async fn a_failed_acquire_waits_for_its_deferred_cleanup() {
    let (nodes, client) = start(&json!(["hang"]), 500);
    let _failed = overload(&client, 12).await;
    // This is too slow for the acquire, but not for its cleanup.
    *nodes.lock() = Nodes { modes: vec![json!(800)], ..Nodes::default() };
    client.request("r").acquire().await.unwrap_err();
    assert_eq!(nodes.lock().released.len(), 1);
}

#[tokio::test]
async fn a_flush_sends_all_cleanups_while_a_batch_hangs() {
    let (nodes, client) = start(&json!(["hang"]), 4_000);
    let failed = overload(&client, 80).await;
    nodes.lock().acquired.clear();
    drop(failed);
    eventually("a batch arrives", || async { nodes.lock().acquired.first().cloned() }).await;
    client.flush().await;
    assert_eq!(nodes.lock().acquired.iter().collect::<BTreeSet<_>>().len(), 80);
}

#[tokio::test]
async fn a_rejected_cleanup_is_logged() {
    let (nodes, client) = start(&json!(["hang"]), 4_000);
    let (sender, mut warnings) = tokio::sync::mpsc::unbounded_channel();
    let client = client.with_warning_handler(move |text| drop(sender.send(text.to_owned())));
    let failed = overload(&client, 12).await;
    *nodes.lock() = Nodes { is_revoked: true, ..Nodes::default() };
    drop(failed);
    let warning = tokio::time::timeout(DEADLINE, warnings.recv()).await.unwrap().unwrap();
    assert!(warning.starts_with("a failed acquire was not cleaned up"), "{warning}");
}

#[tokio::test]
async fn leases_have_their_own_connections_at_an_overloaded_node() {
    let (nodes, client) = start(&json!(["hang"]), 4_000);
    let _failed = overload(&client, 12).await;
    *nodes.lock() = Nodes::default();
    let held = client.request("r").hold().await.unwrap();
    held.report(&Report::default().used(1.into())).await.unwrap();
    held.abandon().await.unwrap();
    assert!(nodes.lock().connections.values().all(|kinds| kinds.len() == 1));
}
