//! The scenarios of `sdk/conformance`, played by the Rust client. See the README there.
//!
//! A scenario has a `call` for the client to make, the result to `expect`, and a list of `steps`.
//! Each step is a request that the fake nodes must receive next, with its response.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ratequeue_api::client::{Client, ClientError, Held, Report};
use ratequeue_api::{AcquireRequest, ErrorCode, Load, Secret};
use ratequeue_test_clock::simulate;
use serde_json::{Value, json};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};

use super::fake::{Request, bind_port, conformance, listen};

/// A timeout that is longer than any scenario, and so never expires.
const LONG_TIMEOUT_MS: u64 = 15_000;
/// The longest long poll that a client may request, below the idle timeout of load balancers.
const HOLD_MS_MAX: u64 = 20_000;

/// The nodes of one scenario.
#[derive(Debug)]
struct Fake {
    steps: Vec<Value>,
    urls: BTreeMap<String, String>,
    progress: Mutex<Progress>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The number of steps taken so far.
    steps_taken: usize,
    /// The distinct acquires received, from [`Request::identity`].
    acquires: BTreeSet<(String, String)>,
    /// Descriptions of the requests that did not match the scenario.
    mismatches: Vec<String>,
}

impl Fake {
    /// Starts the nodes. Also returns their URLs, and the sockets of the nodes that are down.
    fn start(scenario: &Value) -> (Arc<Self>, String, Vec<TcpSocket>) {
        let names: Vec<String> = serde_json::from_value(scenario["nodes"].clone()).unwrap();
        let (sockets, urls): (Vec<_>, Vec<_>) = names.iter().map(|_| bind_port()).unzip();
        let fake = Arc::new(Self {
            steps: scenario["steps"].as_array().unwrap().clone(),
            urls: names.iter().cloned().zip(urls.clone()).collect(),
            progress: Mutex::default(),
        });

        let mut down = Vec::new();
        for (name, socket) in names.into_iter().zip(sockets) {
            if scenario["down"].as_array().is_some_and(|down| down.contains(&json!(name))) {
                down.push(socket);
            } else {
                let fake = Arc::clone(&fake);
                listen(socket, move |stream| Arc::clone(&fake).serve(name.clone(), stream));
            }
        }
        (fake, urls.join(","), down)
    }

    async fn serve(self: Arc<Self>, node: String, stream: TcpStream) -> std::io::Result<()> {
        let mut stream = BufReader::new(stream);
        while let Some(request) = Request::read(&mut stream).await? {
            // A request that matches no step gets a 400, which no client retries.
            let no_step = json!({"answer": {"status": 400, "body": "no step"}});
            let step = self.match_step(&node, &request).unwrap_or(&no_step);
            tokio::time::sleep(millis(&step["delay_ms"])).await;
            if step["drop"] == true {
                break;
            }
            stream.write_all(self.http_response(&step["answer"]).as_bytes()).await?;
        }
        Ok(())
    }

    /// Returns the step that matches a request: the previous step if it repeats, or else the next
    /// one.
    fn match_step(&self, node: &str, request: &Request) -> Option<&Value> {
        let mut progress = self.progress.lock();
        if request.path.ends_with("/acquire") {
            progress.acquires.insert(request.identity());
            if request.body["hold_ms"].as_u64().is_none_or(|hold_ms| hold_ms > HOLD_MS_MAX) {
                progress.mismatches.push(format!("{request:?} has no valid hold_ms"));
            }
        }

        let last = self.steps[..progress.steps_taken].last();
        if let Some(last) =
            last.filter(|last| last["repeat"] == true && matches_step(last, node, request))
        {
            return Some(last);
        }
        let next =
            self.steps.get(progress.steps_taken).filter(|next| matches_step(next, node, request));
        match next {
            Some(_) => progress.steps_taken += 1,
            None => progress.mismatches.push(format!("{request:?} at {node} matches no step")),
        }
        next
    }

    fn http_response(&self, response: &Value) -> String {
        let body = &response["body"];
        let body = body.as_str().map_or_else(|| body.to_string(), str::to_owned);
        let mut head = format!("HTTP/1.1 {} X\r\n", response["status"]);
        for (name, value) in fields(&response["headers"]) {
            let value = value.as_str().unwrap_or_else(|| &self.urls[as_str(&value["url"])]);
            head += &format!("{name}: {value}\r\n");
        }
        format!("{head}content-length: {}\r\n\r\n{body}", body.len())
    }
}

/// Returns the fields of a JSON object, or none for any other value.
fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn as_str(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn millis(value: &Value) -> Duration {
    Duration::from_millis(value.as_u64().unwrap_or_default())
}

/// Returns true if a request to `node` matches what the step expects.
fn matches_step(step: &Value, node: &str, request: &Request) -> bool {
    let expected = &step["request"];
    let sent = |name: &String| request.body.get(name).unwrap_or(&Value::Null);
    let header = |name: &String| json!(request.headers.get(&name.to_lowercase()));
    step["at"].as_str().is_none_or(|at| at == node)
        && expected["method"] == request.method
        && expected["path"] == request.path
        && fields(&expected["body"]).all(|(name, value)| sent(name) == value)
        && fields(&expected["headers"]).all(|(name, value)| header(name) == *value)
        // Each field in `at_most` must be between 1 and its bound.
        && fields(&expected["at_most"])
            .all(|(name, max)| (Some(1)..=max.as_u64()).contains(&sent(name).as_u64()))
}

/// Builds the acquire request for a scenario's `call`.
fn request_of(call: &Value) -> AcquireRequest {
    let mut request = json!({"wait_ms": call["timeout_ms"].as_u64().unwrap_or(LONG_TIMEOUT_MS)});
    for name in ["load", "priority", "lane", "ttl_ms", "metadata"] {
        if let Some(value) = call.get(name) {
            request[name] = value.clone();
        }
    }
    serde_json::from_value(request).unwrap()
}

/// Converts an error to the format of a scenario's `expect`.
fn outcome_of(error: &ClientError, call: &Value) -> Value {
    let overloaded = if call["timeout_ms"] == 0 { "rejected" } else { "wait-timeout" };
    let outcomes = [
        (ErrorCode::LimitExceeded, "rejected"),
        (ErrorCode::WaitTimeout, "wait-timeout"),
        (ErrorCode::TooManyRequests, overloaded),
        (ErrorCode::QueueFull, "queue-full"),
        (ErrorCode::LoadExceedsCapacity, "load-too-large"),
        (ErrorCode::LeaseEnded, "lease-lost"),
        (ErrorCode::LeaseExpired, "lease-lost"),
        (ErrorCode::Unauthenticated, "auth"),
        (ErrorCode::ResourceNotFound, "configuration"),
        (ErrorCode::BadRequest, "configuration"),
    ];

    if let ClientError::Problem(problem) = error {
        let outcome = outcomes.iter().find(|(code, _)| *code == problem.code);
        let mut actual = json!(problem);
        actual["outcome"] = json!(outcome.map(|(_, outcome)| outcome));
        actual
    } else if let ClientError::Unavailable(error) = error {
        json!({"outcome": "unavailable", "no_effect": error.no_effect})
    } else {
        json!({"outcome": error.to_string()})
    }
}

/// Acquires a lease and holds it for the call's `hold_ms`, which is unrelated to long polls.
/// Returns the result that the application sees, and the lease if it was granted.
async fn acquire(client: &Client, call: &Value) -> (Value, Option<Held>) {
    let mut request = client.request(as_str(&call["resource"])).options(request_of(call));
    if let Some(key) = call["key"].as_str() {
        request = request.key(key);
    }
    let mut acquisition = request.start();
    let mut positions = Vec::new();
    let cancel_after =
        Duration::from_millis(call["cancel_after_ms"].as_u64().unwrap_or(LONG_TIMEOUT_MS));
    let holding = acquisition.hold(|lease| positions.push(lease.position));

    let (mut actual, held) = match tokio::time::timeout(cancel_after, holding).await {
        Ok(Ok(held)) => {
            tokio::time::sleep(millis(&call["hold_ms"])).await;
            let mut actual = json!(held.detail());
            actual["outcome"] = json!(if held.is_lost() { "lost" } else { "granted" });
            (actual, Some(held))
        }
        Ok(Err(error)) => {
            let actual = outcome_of(&error, call);
            if actual["outcome"] == "lease-lost" {
                acquisition.give_up().await.unwrap();
            }
            (actual, None)
        }
        Err(_) => {
            // Ignore the result: the scenario's steps check whether the wait was cancelled.
            let _ = acquisition.give_up().await;
            (json!({"outcome": "cancelled"}), None)
        }
    };
    actual["positions"] = json!(positions);
    // `degraded` marks a grant by the local fallback, which this client does not have.
    actual["degraded"] = json!(false);
    (actual, held)
}

/// Runs a scenario, and returns its mismatches.
async fn run_scenario(scenario: &Value) -> Vec<String> {
    let (fake, urls, _down) = Fake::start(scenario);
    let settings = &scenario["client"];
    let retry_timeout = Duration::from_millis(settings["patience_ms"].as_u64().unwrap_or(10_000));
    let api_key = settings["api_key"].as_str().map(|key| Secret::new(key.to_owned()));
    let client = Client::new(&urls, api_key, retry_timeout).unwrap();
    let calls = scenario["calls"].as_array().cloned().unwrap_or(vec![scenario["call"].clone()]);

    let start = Instant::now();
    let (mut results, mut leases) = (Vec::new(), Vec::new());
    for call in &calls {
        let (actual, held) = acquire(&client, call).await;
        results.push(actual);
        leases.extend(held.map(|held| (held, &call["used"])));
    }
    for (held, used) in leases.into_iter().rev() {
        let used: Option<Load> = serde_json::from_value(used.clone()).unwrap();
        let report = used.map_or_else(Report::default, |used| Report::default().used(used));
        // The lease may already have ended.
        let _ = held.release_with(&report).await;
    }

    let mut expect = json!({"outcome": "granted", "positions": [], "within_ms": 30_000});
    fields(&scenario["expect"]).for_each(|(name, value)| expect[name] = value.clone());
    let within = millis(&expect.as_object_mut().unwrap().remove("within_ms").unwrap());
    let Progress { steps_taken, acquires: sent, mut mismatches } =
        std::mem::take(&mut *fake.progress.lock());
    let unexpected = |actual: &&Value| fields(&expect).any(|(name, value)| actual[name] != *value);
    mismatches.extend(
        results.iter().filter(unexpected).map(|actual| format!("{actual} is not {expect}")),
    );
    mismatches.extend(fake.steps.get(steps_taken).map(|step| format!("{step} was not taken")));
    let keys = calls.len() + fake.steps.iter().filter(|step| step["new_key"] == true).count();
    mismatches.extend((sent.len() > keys).then(|| format!("a retry differed: {sent:?}")));
    mismatches.extend((start.elapsed() > within).then(|| format!("it took {:?}", start.elapsed())));
    mismatches
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passes_the_shared_scenarios() {
    simulate!();
    let scenarios = conformance("scenarios.json");
    assert!(scenarios.len() >= 50);
    let runs = scenarios.into_iter().map(|scenario| {
        tokio::spawn(async move {
            let mismatches = run_scenario(&scenario).await;
            // A scenario that passes despite an exception for Rust also fails: the exception is
            // obsolete.
            let is_excepted = scenario["except"].get("rust").is_some();
            (mismatches.is_empty() == is_excepted).then(|| (scenario["name"].clone(), mismatches))
        })
    });

    let results = futures::future::try_join_all(runs).await.unwrap();
    let mismatches: Vec<_> = results.into_iter().flatten().collect();
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}
