//! Runs the overload cases of `sdk/conformance` against the Rust client. See the README there.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use ratequeue_api::client::{Client, ClientError};
use serde_json::{Map, Value, json};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::fake::{Request, bind_port, conformance, listen};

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
}

impl Nodes {
    /// Records a request, and returns the delay and body of its response, unless the node hangs.
    fn receive(&mut self, node: usize, request: &Request) -> Option<(u64, Value)> {
        let delay_ms = self.modes.get(node).map_or(Some(0), Value::as_u64);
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
            json!({"status": 200, "id": id, "state": "released", "refunded": {}, "debited": {}})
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
        let response = nodes.lock().receive(node, &request);
        if let Some((delay_ms, body)) = response {
            sleep(Duration::from_millis(delay_ms)).await;
            let body = body.to_string();
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}", body.len());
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

async fn play(case: Value) {
    let (name, phases) = (&case["name"], case["phases"].as_array().unwrap());
    let nodes = Arc::new(Mutex::new(Nodes::default()));
    let urls = (0..phases[0]["nodes"].as_array().unwrap().len()).map(|node| {
        let ((socket, url), nodes) = (bind_port(), Arc::clone(&nodes));
        listen(socket, move |stream| serve(Arc::clone(&nodes), node, stream));
        url
    });
    let timeout = Duration::from_millis(case["retry_timeout_ms"].as_u64().unwrap_or(3_000));
    let client = Client::new(&urls.collect::<Vec<_>>().join(","), None, timeout).unwrap();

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
