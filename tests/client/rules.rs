//! Runs the retry rules of `sdk/conformance` against the Rust client. See the README there.
//!
//! A *row* of `rules.json` scripts the replies of up to three fake nodes, `a`, `b` and `c`, to one
//! acquire. Its `expect` describes the outcome, and the requests that the client must send.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ratequeue_api::AcquireRequest;
use ratequeue_api::client::{Client, ClientError, Report};
use ratequeue_test_clock::simulate;
use serde_json::{Map, Value, json};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};

use super::fake::{Request, bind_port, conformance, listen};

const RETRY_TIMEOUT: Duration = Duration::from_secs(2);
/// The time to wait for any further requests.
const QUIET_PERIOD: Duration = Duration::from_millis(500);

/// A request that a fake node received.
#[derive(Debug, Clone)]
struct ReceivedRequest {
    node: &'static str,
    /// The last segment of the path: `acquire`, `extend` or `release`.
    kind: String,
    /// The idempotency key and the body, from [`Request::identity`].
    identity: (String, String),
    /// True if the request arrived after the acquire had failed.
    is_after_failure: bool,
}

/// The fake nodes of one test case, which is a row of `rules.json`.
#[derive(Debug)]
pub struct Fake {
    row: Value,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    received: Vec<ReceivedRequest>,
    /// The number of scripted replies used so far, by node and kind of request.
    replies_used: BTreeMap<(&'static str, String), usize>,
    /// The scripted replies that were sent, by kind of request. Replies to acquires are recorded
    /// only until `has_failed` is set.
    replies: BTreeMap<String, Vec<String>>,
    /// True once the acquire has failed. From then on, all nodes grant every acquire.
    has_failed: bool,
    /// Bound sockets that do not listen, for the nodes that are down.
    down_sockets: Vec<TcpSocket>,
}

impl Fake {
    /// Starts the nodes of a row. Also returns their URLs, separated by commas.
    pub fn start(row: &Value) -> (Arc<Self>, String) {
        let fake = Arc::new(Self { row: row.clone(), state: Mutex::default() });
        let mut urls = Vec::new();
        for name in ["a", "b", "c"] {
            let is_down = row["down"].as_array().is_some_and(|down| down.contains(&json!(name)));
            if name != "a" && !is_down && row.get(name).is_none() {
                continue;
            }
            let (socket, url) = bind_port();
            urls.push(url);
            if is_down {
                fake.state.lock().down_sockets.push(socket);
            } else {
                let fake = Arc::clone(&fake);
                listen(socket, move |stream| serve(Arc::clone(&fake), name, stream));
            }
        }

        (fake, urls.join(","))
    }

    /// Records a request, and returns the reply that the node must send.
    fn next_reply(&self, node: &'static str, request: Request) -> String {
        let kind = request.path.rsplit('/').next().unwrap().to_owned();
        let mut state = self.state.lock();
        let is_after_failure = state.has_failed;
        state.received.push(ReceivedRequest {
            node,
            kind: kind.clone(),
            identity: request.identity(),
            is_after_failure,
        });

        let script =
            self.row[node][&kind].as_array().filter(|_| !(is_after_failure && kind == "acquire"));
        let Some(script) = script else {
            return if kind == "release" { "200 released" } else { "200 held" }.to_owned();
        };
        let used = state.replies_used.entry((node, kind.clone())).or_default();
        // The last reply of a script repeats.
        let reply = script[(*used).min(script.len() - 1)].as_str().unwrap().to_owned();
        *used += 1;
        state.replies.entry(kind).or_default().push(reply.clone());
        reply
    }

    /// Returns the scripted replies that were sent to requests of this kind.
    pub fn replies(&self, kind: &str) -> Vec<String> {
        self.state.lock().replies.get(kind).cloned().unwrap_or_default()
    }

    /// Returns the nodes that received requests of this kind, either before or after the acquire
    /// failed.
    fn nodes(&self, kind: &str, is_after_failure: bool) -> Vec<&'static str> {
        let state = self.state.lock();
        let matching = state
            .received
            .iter()
            .filter(|request| request.kind == kind && request.is_after_failure == is_after_failure);
        matching.map(|request| request.node).collect()
    }
}

async fn serve(fake: Arc<Fake>, name: &'static str, stream: TcpStream) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    while let Some(request) = Request::read(&mut stream).await? {
        let reply = fake.next_reply(name, request);
        if !send_reply(&mut stream, &reply, fake.row["ttl_ms"].as_u64()).await? {
            break;
        }
    }
    Ok(())
}

/// Sends a reply. Returns true if the connection stays open.
pub async fn send_reply(
    stream: &mut BufReader<TcpStream>,
    reply: &str,
    ttl_ms: Option<u64>,
) -> std::io::Result<bool> {
    let (after_ms, reply) =
        match reply.strip_prefix("after ").and_then(|rest| rest.split_once(": ")) {
            Some((after_ms, reply)) => (after_ms.parse().unwrap(), reply),
            None => (0, reply),
        };

    tokio::time::sleep(Duration::from_millis(after_ms)).await;
    match reply {
        "hang" => std::future::pending().await,
        "cut" => {}
        "reset" => stream.get_ref().set_zero_linger()?,
        "cut-head" => stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-le").await?,
        "cut-body" => {
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 500\r\n\r\n{\"id\":").await?
        }
        _ => {
            stream.write_all(http_response(reply, ttl_ms.unwrap_or(60_000)).as_bytes()).await?;
            return Ok(true);
        }
    }

    Ok(false)
}

/// Builds the HTTP response for a scripted reply, such as `200 held` or `503 no-quorum`.
pub fn http_response(reply: &str, ttl_ms: u64) -> String {
    let (status, body_kind) = reply.split_once(' ').unwrap();
    let body = match body_kind {
        "html" => "<html>no node</html>".to_owned(),
        "empty" => String::new(),
        "held" => json!({"id": "g.1", "resource": "r", "state": "held", "fencing_token": 7, "charged": {},
            "expires_in_ms": ttl_ms, "waited_ms": 0, "log_index": 3})
        .to_string(),
        "waiting" => json!({"id": "g.1", "resource": "r", "state": "waiting", "position": 1, "load_ahead": 0,
            "retry_after_ms": 50, "log_index": 3})
        .to_string(),
        "released" => json!({"id": "g.1", "state": "released", "refunded": {}, "debited": {}}).to_string(),
        code => json!({"type": format!("/problems/{code}"), "title": code, "status": status.parse::<u16>().unwrap(),
            "code": code, "detail": "as scripted"})
        .to_string(),
    };

    let kind = if matches!(body_kind, "html" | "empty") { "text/html" } else { "application/json" };
    let head = format!("HTTP/1.1 {status} X\r\ncontent-type: {kind}\r\nlocation: /elsewhere");
    format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

/// Converts an error to the format of a row's `expect`.
fn outcome_of(error: &ClientError) -> Map<String, Value> {
    let code = if let ClientError::Problem(problem) = error {
        // Take the code from the problem's `type`, which also preserves a code that the client does
        // not know.
        problem.kind.rsplit('/').next().map(str::to_owned)
    } else {
        error.code().map(|code| code.as_str().to_owned())
    };

    let actual = match error {
        ClientError::Problem(_) => json!({"outcome": "refused", "code": code}),
        ClientError::Unavailable(error) => {
            json!({"outcome": "unavailable", "no_effect": error.no_effect, "code": code})
        }
        ClientError::Foreign(..) => json!({"outcome": "foreign"}),
        ClientError::WaitOver(_) => json!({"outcome": "wait-over"}),
        ClientError::Configuration(text) => panic!("{text}"),
    };

    actual.as_object().unwrap().clone()
}

/// Performs the acquire of a row, and returns the result that the application sees.
pub async fn run_acquire(
    row: &Value,
    fake: &Fake,
    urls: &str,
    retry_timeout: Duration,
) -> Map<String, Value> {
    let client = Client::new(urls, None, retry_timeout).unwrap();
    let mut request = AcquireRequest::default();
    request.wait_ms = row["wait_ms"].as_u64().unwrap_or_default();
    request.ttl_ms = row["ttl_ms"].as_u64();
    let mut acquisition = client.request("r").options(request).start();
    let held = match acquisition.hold(|_| {}).await {
        Ok(held) => held,
        Err(error) => {
            fake.state.lock().has_failed = true;
            let mut actual = outcome_of(&error);
            acquisition.give_up().await.unwrap();
            tokio::time::sleep(QUIET_PERIOD).await;
            let is_released = !fake.nodes("release", true).is_empty();
            let is_retried = !fake.nodes("acquire", true).is_empty();
            // How the client cleaned up: not at all, by retrying the acquire with its idempotency
            // key to find the lease, or by releasing a lease id that it already knew.
            let given_up = if !is_released {
                "nothing"
            } else if is_retried {
                "by key"
            } else {
                "by id"
            };
            actual.insert("given_up".to_owned(), json!(given_up));
            return actual;
        }
    };

    tokio::time::sleep(Duration::from_millis(row["hold_ms"].as_u64().unwrap_or_default())).await;
    let mut actual = Map::new();
    actual.insert("outcome".to_owned(), json!(if held.is_lost() { "lost" } else { "held" }));
    // The lease may already have ended.
    let _ = held.release_with(&Report::default()).await;
    // `again` adds a second acquire, and `asked_again` lists the nodes that receive it.
    if row["again"] == json!(true) {
        let before = fake.nodes("acquire", false).len();
        client.request("r").hold().await.unwrap();
        actual.insert("asked_again".to_owned(), json!(fake.nodes("acquire", false)[before..]));
    }
    actual
}

/// Runs a row. Returns a description of the first mismatch, if there is one.
async fn check(row: Value) -> Option<String> {
    let (fake, urls) = Fake::start(&row);
    let mut actual = run_acquire(&row, &fake, &urls, RETRY_TIMEOUT).await;

    let expect = row["expect"].as_object().unwrap();
    let contacted = fake.nodes("acquire", false);
    let prefix_len =
        expect.get("asked").map_or(0, |nodes| nodes.as_array().unwrap().len()).min(contacted.len());
    // `asked` lists the nodes of the first attempts, and `asked_in_all` counts all attempts.
    actual.insert("asked".to_owned(), json!(contacted[..prefix_len]));
    actual.insert("asked_in_all".to_owned(), json!(contacted.len()));
    actual.insert("releases".to_owned(), json!(fake.nodes("release", false).len()));

    let state = fake.state.lock();
    let acquires = state.received.iter().filter(|request| request.kind == "acquire");
    let requests: BTreeSet<_> = acquires.map(|request| &request.identity).collect();
    let acquire_count = if row["again"] == json!(true) { 2 } else { 1 };
    if requests.len() > acquire_count {
        return Some(format!(
            "{}: all attempts of an acquire must have the same key and body: {requests:?}",
            row["name"]
        ));
    }
    let mismatch = expect
        .iter()
        .find(|(name, expected)| actual.get(*name).unwrap_or(&Value::Null) != *expected);
    mismatch
        .map(|(name, expected)| format!("{}: {name} is not {expected} in {actual:?}", row["name"]))
}

/// Runs the rows concurrently, and returns their results. They start one after another, because
/// setting up all of them at once can outlast the short wait of the first.
pub async fn run_rows<T: Send + 'static>(
    rows: impl Iterator<Item: Future<Output = T> + Send + 'static>,
) -> Vec<T> {
    let mut running = Vec::new();
    for row in rows {
        running.push(tokio::spawn(row));
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
    futures::future::try_join_all(running).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follows_the_shared_retry_rules() {
    simulate!();
    let rows = conformance("rules.json");
    assert!(rows.len() >= 60);
    let start = Instant::now();
    let results = run_rows(rows.into_iter().map(check)).await;

    let mismatches: Vec<_> = results.into_iter().flatten().collect();
    assert!(
        mismatches.is_empty(),
        "{} rules are broken after {:?}: {mismatches:#?}",
        mismatches.len(),
        start.elapsed()
    );
}
