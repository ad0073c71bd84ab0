//! The cases of `sdk/conformance/overload.json`. See the README there. The proxy's tests play them
//! against the same fake nodes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use parking_lot::Mutex;
use ratequeue_api::ErrorCode;
use ratequeue_api::client::{Client, ClientError, Report};
use ratequeue_test_clock::simulate;
use serde_json::{Value, json};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::sleep;

use super::fake::{Request, bind_port, conformance, listen, problem};
use super::rules::{http_response, send_reply};
use crate::harness::eventually;

const DEADLINE: &str = "ratequeue-deadline-ms";
const CANCEL: &str = "ratequeue-cancel";
const QUIET_PERIOD: Duration = Duration::from_millis(500);

/// The fake nodes of one case.
pub struct Fake {
    case: Value,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The requests of the first acquire, each with its node.
    attempts: Vec<(usize, Request)>,
    cleanups: Vec<(usize, Request)>,
    releases: u64,
    /// The grants to attempts, including those of the second acquire.
    grants: usize,
    down_sockets: Vec<TcpSocket>,
}

pub fn cases() -> Vec<Value> {
    let cases = conformance("overload.json");
    assert!(cases.len() >= 25);
    cases
}

impl Fake {
    /// Starts the nodes. Also returns their URLs, separated by commas.
    pub fn start(case: &Value) -> (Arc<Self>, String) {
        let fake = Arc::new(Self { case: case.clone(), state: Mutex::default() });
        let mut urls = Vec::new();
        for (node, replies) in case["nodes"].as_array().unwrap().iter().enumerate() {
            let ((socket, url), fake) = (bind_port(), Arc::clone(&fake));
            urls.push(url);
            if replies == "down" {
                fake.state.lock().down_sockets.push(socket);
            } else {
                listen(socket, move |stream| Arc::clone(&fake).serve(node, stream));
            }
        }
        (fake, urls.join(","))
    }

    pub fn grants(&self) -> usize {
        self.state.lock().grants
    }

    async fn serve(self: Arc<Self>, node: usize, stream: TcpStream) -> std::io::Result<()> {
        let mut stream = BufReader::new(stream);
        while let Some(request) = Request::read(&mut stream).await? {
            let deadline_ms = deadline_ms(&request).unwrap_or_default();
            let response = match self.reply(node, request).as_str() {
                "429 too-many-requests" => too_many_requests(200, ""),
                "429 backlog" => too_many_requests(10_000, ""),
                "shed" => {
                    sleep(Duration::from_millis(deadline_ms - (deadline_ms / 4).min(1_000))).await;
                    too_many_requests(1_000, "connection: close\r\n")
                }
                "410 expired" => {
                    let (status, mut body) = problem(410, "lease-ended");
                    (body["state"], body["lease"]) = (json!("expired"), json!("g.1"));
                    response(status, "", &body)
                }
                "second lease" => http_response("200 held", 60_000).replace("g.1", "g.2"),
                reply => {
                    send_reply(&mut stream, reply, None).await?;
                    continue;
                }
            };
            stream.write_all(response.as_bytes()).await?;
        }
        Ok(())
    }

    /// Records a request, and returns its scripted reply.
    fn reply(&self, node: usize, request: Request) -> String {
        let (replies, mut state) = (&self.case["nodes"][node], self.state.lock());
        if request.path.ends_with("/release") {
            state.releases += u64::from(request.path.contains("g.1"));
            return "200 released".to_owned();
        } else if request.path == "/healthz" || request.path == "/readyz" {
            return replies["healthz"].as_str().unwrap_or("200 empty").to_owned();
        } else if !request.path.ends_with("/acquire") {
            return "404 resource-not-found".to_owned();
        } else if state.attempts.first().is_some_and(|it| it.1.identity().0 != request.identity().0)
        {
            state.grants += 1;
            return "second lease".to_owned();
        }

        let is_cleanup = request.headers.contains_key(CANCEL);
        let (script, log) = match is_cleanup {
            true => (&replies["cleanup"], &mut state.cleanups),
            false => (&replies["acquire"], &mut state.attempts),
        };
        let nth = log.iter().filter(|(at, _)| *at == node).count();
        log.push((node, request));
        let reply = script.as_array().and_then(|script| script.get(nth).or(script.last()));
        let reply = reply.map_or("410 lease-ended", |reply| reply.as_str().unwrap());
        state.grants += usize::from(!is_cleanup && reply.ends_with("200 held"));
        reply.to_owned()
    }

    /// Checks the result of the first acquire, and its requests once the client is quiet.
    pub async fn check(&self, outcome: &str, elapsed: Duration) {
        let (name, expect) = (&self.case["name"], &self.case["expect"]);
        let assert_within = |field: &str, actual: u64| {
            if let Some([min, max]) = expect[field].as_array().map(Vec::as_slice) {
                let range = min.as_u64().unwrap()..=max.as_u64().unwrap();
                assert!(range.contains(&actual), "{name}: {field} is {actual}");
            }
        };
        assert_eq!(expect["outcome"], outcome, "{name}");
        assert_within("ms", elapsed.as_millis().try_into().unwrap());

        let counts = || {
            let state = self.state.lock();
            [
                ("cleanups", u64::try_from(state.cleanups.len()).unwrap()),
                ("releases", state.releases),
            ]
        };
        let has_all = || counts().iter().all(|(field, n)| expect[field].as_u64() <= Some(*n));
        eventually(&format!("{name} is cleaned up"), async || has_all().then_some(())).await;
        sleep(QUIET_PERIOD).await;
        for (field, count) in counts() {
            assert_eq!(expect[field].as_u64().unwrap_or(count), count, "{name}: {field}");
        }

        let State { attempts, cleanups, .. } = &*self.state.lock();
        assert_within("attempts", attempts.len().try_into().unwrap());
        assert_within("deadline_ms", deadline_ms(&attempts[0].1).unwrap());
        for (_, attempt) in attempts {
            assert!(deadline_ms(attempt) > attempt.body["hold_ms"].as_u64(), "{name}: {attempt:?}");
        }
        let cancel = if self.case["key"].is_string() { "shared" } else { "unused" };
        for (_, cleanup) in cleanups {
            assert_eq!(cleanup.identity(), attempts[0].1.identity(), "{name}");
            let sent = (&*cleanup.headers[CANCEL], deadline_ms(cleanup), &cleanup.body["hold_ms"]);
            assert_eq!(sent, (cancel, None, &json!(0)), "{name}");
        }
    }
}

fn deadline_ms(request: &Request) -> Option<u64> {
    request.headers.get(DEADLINE).map(|ms| ms.parse().unwrap())
}

fn too_many_requests(retry_after_ms: u64, headers: &str) -> String {
    let (status, mut body) = problem(429, "too-many-requests");
    body["retry_after_ms"] = json!(retry_after_ms);
    response(status, headers, &body)
}

fn response(status: u16, headers: &str, body: &Value) -> String {
    let length = body.to_string().len();
    format!("HTTP/1.1 {status} X\r\n{headers}content-length: {length}\r\n\r\n{body}")
}

/// Plays a case. The outage mode is the one that a program builds with `outage_after`.
async fn play(case: Value) {
    let (fake, urls) = Fake::start(&case);
    let millis =
        |field: &str, default| Duration::from_millis(case[field].as_u64().unwrap_or(default));
    let (retry_timeout, is_allow) = (millis("retry_timeout_ms", 20_000), case["mode"] == "allow");
    let client = Client::new(&urls, None, retry_timeout).unwrap();
    let mut request = client.request("r").wait(millis("timeout_ms", 600_000));
    if is_allow {
        request = request.outage_after(retry_timeout.min(Duration::from_secs(3)));
    }
    if let Some(key) = case["key"].as_str() {
        request = request.key(key);
    }

    let began = Instant::now();
    let result = request.start().hold(|_| {}).await;
    let elapsed = began.elapsed();
    let outcome = match result {
        Ok(held) => held.release_with(&Report::default()).await.map(|_| "held").unwrap(),
        Err(ClientError::Unavailable(_)) if is_allow => "degraded",
        Err(ClientError::Unavailable(_)) => "unavailable",
        Err(error)
            if matches!(
                error.code(),
                Some(ErrorCode::TooManyRequests | ErrorCode::LimitExceeded)
            ) =>
        {
            "rejected"
        }
        Err(error) => panic!("{}: {error}", case["name"]),
    };
    // Only a program's own outage mode skips the nodes.
    if case["expect"]["next"] == "held" {
        client.request("r").hold().await.unwrap();
    }
    fake.check(outcome, elapsed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follows_the_shared_outage_rule() {
    simulate!();
    try_join_all(cases().into_iter().map(|case| tokio::spawn(play(case)))).await.unwrap();
}

#[tokio::test]
async fn time_in_which_the_client_is_blocked_is_no_outage() {
    simulate!();
    let (_fake, urls) = Fake::start(&json!({"nodes": ["down"]}));
    let (window, blocked) = (Duration::from_secs(1), Duration::from_millis(1_500));
    let client = Client::new(&urls, None, window).unwrap();
    let block = async {
        sleep(Duration::from_millis(100)).await;
        std::thread::sleep(blocked);
    };
    let began = Instant::now();
    let (result, ()) = tokio::join!(client.request("r").acquire(), block);
    assert!(matches!(result, Err(ClientError::Unavailable(_))), "{result:?}");
    assert!(began.elapsed() > blocked + window * 3 / 4, "{:?}", began.elapsed());
}
