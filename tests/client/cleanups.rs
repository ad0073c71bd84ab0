//! Cleanups by key after a surge, and the connections of leases.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use ratequeue_api::client::{Acquisition, Client, Report};
use ratequeue_test_clock::simulate;
use serde_json::{Value, json};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::fake::{Request, bind_port, listen, problem};
use crate::harness::{InProcessNode, Proxy, concurrency, eventually};

/// A node that grants only the resource `free`, and ignores other acquires. It ignores the cleanups
/// of `stalled` too.
#[derive(Debug, Default)]
struct Node {
    /// The number of cleanups in each request, by resource.
    cleanups: BTreeMap<String, Vec<usize>>,
    /// The kinds of requests on each connection: true for an acquire.
    connections: BTreeMap<SocketAddr, BTreeSet<bool>>,
    is_revoked: bool,
}

impl Node {
    fn respond(&mut self, request: &Request) -> Option<(u16, Value)> {
        let items = request.body.get("items").and_then(Value::as_array);
        let resource =
            items.map_or(request.path.split('/').nth(3), |it| it[0]["resource"].as_str());
        if !request.headers.contains_key("ratequeue-cancel") {
            let lease = json!({"id": "g.1", "resource": "free", "state": "held",
                "expires_in_ms": 60_000, "refunded": {}, "debited": {}});
            return matches!(resource, Some("free" | "g.1")).then_some((200, lease));
        }
        self.cleanups.entry(resource?.to_owned()).or_default().push(items.map_or(1, Vec::len));
        let ended = problem(410, "lease-ended");
        match items {
            _ if resource == Some("stalled") => None,
            _ if self.is_revoked => Some(problem(401, "unauthenticated")),
            Some(items) => Some((200, json!({"items": vec![ended.1; items.len()]}))),
            None => Some(ended),
        }
    }
}

async fn serve(node: Arc<Mutex<Node>>, stream: TcpStream) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    while let Some(request) = Request::read(&mut stream).await? {
        let peer = stream.get_ref().peer_addr()?;
        node.lock().connections.entry(peer).or_default().insert(request.path.contains("/acquire"));
        let response = node.lock().respond(&request);
        if let Some((status, body)) = response {
            let head = format!("HTTP/1.1 {status} X\r\ncontent-length: {}", body.to_string().len());
            stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await?;
        }
    }
    Ok(())
}

fn start() -> (Arc<Mutex<Node>>, Client) {
    let ((socket, url), node) = (bind_port(), Arc::<Mutex<Node>>::default());
    let shared = Arc::clone(&node);
    listen(socket, move |stream| serve(Arc::clone(&shared), stream));
    (node, Client::new(&url, None, Duration::from_secs(20)).unwrap())
}

/// Makes acquires that get no response. They are cleaned up when the result is dropped.
async fn unanswered(client: &Client, resource: &str, calls: usize) -> Vec<Acquisition> {
    join_all((0..calls).map(async |_| {
        let request = client.request(resource).outage_after(Duration::from_millis(300));
        let mut acquisition = request.start();
        acquisition.hold(|_| {}).await.unwrap_err();
        acquisition
    }))
    .await
}

#[tokio::test]
async fn cleanups_go_one_batch_at_a_time_and_a_stalled_resource_blocks_no_other() {
    simulate!();
    let (node, client) = start();
    let failed = tokio::join!(unanswered(&client, "stalled", 600), unanswered(&client, "r", 600));
    // The batches of the acquires must have ended, because a cleanup waits for its own.
    sleep(Duration::from_millis(300)).await;
    drop(failed);
    let sent = |resource| node.lock().cleanups.get(resource).cloned().unwrap_or_default();
    eventually("all of r arrive", async || (sent("r").iter().sum::<usize>() == 600).then_some(()))
        .await;
    assert!(sent("r").len() < 20, "{:?}", sent("r"));
    assert!((1..=256).contains(&sent("stalled").iter().sum::<usize>()), "{:?}", sent("stalled"));
}

#[tokio::test]
async fn a_flush_waits_for_all_cleanups() {
    let (node, client) = start();
    drop(unanswered(&client, "r", 600).await);
    client.flush().await;
    assert_eq!(node.lock().cleanups["r"].iter().sum::<usize>(), 600);
}

#[tokio::test]
async fn a_rejected_or_lost_cleanup_is_logged() {
    let (node, client) = start();
    let (sender, mut warnings) = tokio::sync::mpsc::unbounded_channel();
    let client = client.with_warning_handler(move |text| drop(sender.send(text.to_owned())));
    let mut warning =
        async || timeout(Duration::from_secs(30), warnings.recv()).await.unwrap().unwrap();
    node.lock().is_revoked = true;
    drop(unanswered(&client, "r", 2).await);
    assert!(warning().await.starts_with("a failed acquire was not cleaned up"));

    drop(unanswered(&client, "stalled", 2).await);
    eventually("a cleanup hangs", async || node.lock().cleanups.get("stalled").cloned()).await;
    client.cancel_releases().await;
    assert!(warning().await.starts_with("2 failed acquires were not cleaned up"));
}

#[tokio::test]
async fn a_failed_acquire_has_ended_its_lease_when_it_returns() {
    let node = InProcessNode::start().await;
    node.client.create("r", concurrency(1)).await;
    let proxy = Proxy::start(&node.client.url()).await;
    // This is too slow for the acquire, but not for its cleanup.
    proxy.delay_answers(Duration::from_millis(800));
    let client = Client::new(&proxy.url(), None, Duration::from_millis(500)).unwrap();
    client.request("r").acquire().await.unwrap_err();
    assert_eq!(node.client.stats("r").await["held"], 0);
}

#[tokio::test]
async fn leases_have_their_own_connections() {
    let (node, client) = start();
    let held = client.request("free").hold().await.unwrap();
    held.report(&Report::default().used(1.into())).await.unwrap();
    held.abandon().await.unwrap();
    assert!(node.lock().connections.values().all(|kinds| kinds.len() == 1));
}
