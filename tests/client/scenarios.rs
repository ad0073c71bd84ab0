//! The scenarios of `sdk/conformance`, played by the Rust client. See the README there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ratequeue_api::client::{Client, ClientError, Held};
use ratequeue_api::{AcquireRequest, ErrorCode, ReleaseRequest, Secret};
use serde_json::{Value, json};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};

use super::fake::{Request, conformance, listen, port};

/// A timeout that is longer than any scenario, and so never expires.
const NO_END_MS: u64 = 15_000;
const HOLD_MS_MAX: u64 = 20_000;

/// The nodes of one scenario.
#[derive(Debug)]
struct Fake {
    steps: Vec<Value>,
    urls: BTreeMap<String, String>,
    played: Mutex<Played>,
}

#[derive(Debug, Default)]
struct Played {
    /// The number of steps taken so far.
    taken: usize,
    /// The distinct acquires received, from [`Request::identity`].
    calls: BTreeSet<(String, String)>,
    /// Descriptions of the requests that did not match the scenario.
    wrong: Vec<String>,
}

impl Fake {
    /// Starts the nodes. Also returns their URLs, and the sockets of the nodes that are down.
    fn start(scenario: &Value) -> (Arc<Self>, String, Vec<TcpSocket>) {
        let names: Vec<String> = serde_json::from_value(scenario["nodes"].clone()).unwrap();
        let (sockets, urls): (Vec<_>, Vec<_>) = names.iter().map(|_| port()).unzip();
        let fake = Arc::new(Self {
            steps: scenario["steps"].as_array().unwrap().clone(),
            urls: names.iter().cloned().zip(urls.clone()).collect(),
            played: Mutex::default(),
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
            let step = self.take(&node, &request).unwrap_or(&no_step);
            tokio::time::sleep(ms(&step["delay_ms"])).await;
            if step["drop"] == true {
                break;
            }
            stream.write_all(self.answer(&step["answer"]).as_bytes()).await?;
        }
        Ok(())
    }

    /// Returns the step that matches a request: the previous step if it repeats, or else the next
    /// one.
    fn take(&self, node: &str, request: &Request) -> Option<&Value> {
        let mut played = self.played.lock();
        if request.path.ends_with("/acquire") {
            played.calls.insert(request.identity());
            if request.body["hold_ms"].as_u64().is_none_or(|hold_ms| hold_ms > HOLD_MS_MAX) {
                played.wrong.push(format!("{request:?} has no valid hold_ms"));
            }
        }

        let last = self.steps[..played.taken].last();
        if let Some(last) = last.filter(|last| last["repeat"] == true && fits(last, node, request))
        {
            return Some(last);
        }
        let next = self.steps.get(played.taken).filter(|next| fits(next, node, request));
        match next {
            Some(_) => played.taken += 1,
            None => played.wrong.push(format!("{request:?} at {node} matches no step")),
        }
        next
    }

    fn answer(&self, answer: &Value) -> String {
        let body = &answer["body"];
        let body = body.as_str().map_or_else(|| body.to_string(), str::to_owned);
        let mut head = format!("HTTP/1.1 {} X\r\n", answer["status"]);
        for (name, value) in fields(&answer["headers"]) {
            let value = value.as_str().unwrap_or_else(|| &self.urls[text(&value["url"])]);
            head += &format!("{name}: {value}\r\n");
        }
        format!("{head}content-length: {}\r\n\r\n{body}", body.len())
    }
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn ms(value: &Value) -> Duration {
    Duration::from_millis(value.as_u64().unwrap_or_default())
}

/// Returns true if a request to `node` matches what the step expects.
fn fits(step: &Value, node: &str, request: &Request) -> bool {
    let wanted = &step["request"];
    let sent = |name: &String| request.body.get(name).unwrap_or(&Value::Null);
    let header = |name: &String| json!(request.headers.get(&name.to_lowercase()));
    step["at"].as_str().is_none_or(|at| at == node)
        && wanted["method"] == request.method
        && wanted["path"] == request.path
        && fields(&wanted["body"]).all(|(name, value)| sent(name) == value)
        && fields(&wanted["headers"]).all(|(name, value)| header(name) == *value)
        && fields(&wanted["at_most"])
            .all(|(name, most)| (Some(1)..=most.as_u64()).contains(&sent(name).as_u64()))
}

fn request_of(call: &Value) -> AcquireRequest {
    let mut request = json!({"wait_ms": call["timeout_ms"].as_u64().unwrap_or(NO_END_MS)});
    for name in ["load", "priority", "ttl_ms", "metadata"] {
        if let Some(value) = call.get(name) {
            request[name] = value.clone();
        }
    }
    serde_json::from_value(request).unwrap()
}

/// Converts an error to the format of a scenario's `expect`.
fn failed(error: &ClientError) -> Value {
    let outcomes = [
        (ErrorCode::LimitExceeded, "rejected"),
        (ErrorCode::WaitTimeout, "wait-timeout"),
        (ErrorCode::QueueFull, "queue-full"),
        (ErrorCode::LoadExceedsCapacity, "load-too-large"),
        (ErrorCode::LeaseEnded, "lease-lost"),
        (ErrorCode::LeaseExpired, "lease-lost"),
        (ErrorCode::Unauthenticated, "auth"),
        (ErrorCode::ResourceNotFound, "configuration"),
    ];

    if let ClientError::Problem(problem) = error {
        let outcome = outcomes.iter().find(|(code, _)| *code == problem.code);
        let mut seen = json!(problem);
        seen["outcome"] = json!(outcome.map(|(_, outcome)| outcome));
        seen
    } else if let ClientError::Unavailable(error) = error {
        json!({"outcome": "unavailable", "no_effect": error.no_effect})
    } else {
        json!({"outcome": error.to_string()})
    }
}

/// Acquires a lease and holds it for `hold_ms`. Returns the result that the application sees, and
/// the lease if it was granted.
async fn acquire(client: &Client, call: &Value) -> (Value, Option<Held>) {
    let mut request = client.request(text(&call["resource"])).options(request_of(call).into());
    if let Some(key) = call["key"].as_str() {
        request = request.key(key);
    }
    let mut acquisition = request.start();
    let mut positions = Vec::new();
    let patience = Duration::from_millis(call["cancel_after_ms"].as_u64().unwrap_or(NO_END_MS));
    let holding = acquisition.hold(|lease| positions.push(lease.position));

    let (mut seen, held) = match tokio::time::timeout(patience, holding).await {
        Ok(Ok(held)) => {
            tokio::time::sleep(ms(&call["hold_ms"])).await;
            let mut seen = json!(held.lease());
            seen["outcome"] = json!(if held.is_lost() { "lost" } else { "granted" });
            (seen, Some(held))
        }
        Ok(Err(error)) => {
            let seen = failed(&error);
            if seen["outcome"] == "lease-lost" {
                acquisition.give_up().await.unwrap();
            }
            (seen, None)
        }
        Err(_) => {
            // Ignore the result: the scenario's steps check whether the wait was cancelled.
            let _ = acquisition.give_up().await;
            (json!({"outcome": "cancelled"}), None)
        }
    };
    seen["positions"] = json!(positions);
    seen["degraded"] = json!(false);
    (seen, held)
}

/// Runs a scenario, and returns its mismatches.
async fn play(scenario: &Value) -> Vec<String> {
    let (fake, urls, _down) = Fake::start(scenario);
    let settings = &scenario["client"];
    let patience = Duration::from_millis(settings["patience_ms"].as_u64().unwrap_or(10_000));
    let api_key = settings["api_key"].as_str().map(|key| Secret::new(key.to_owned()));
    let client = Client::new(&urls, api_key, patience).unwrap();
    let calls = scenario["calls"].as_array().cloned().unwrap_or(vec![scenario["call"].clone()]);

    let begun = Instant::now();
    let (mut all_seen, mut leases) = (Vec::new(), Vec::new());
    for call in &calls {
        let (seen, held) = acquire(&client, call).await;
        all_seen.push(seen);
        leases.extend(held.map(|held| (held, &call["used"])));
    }
    for (held, used) in leases.into_iter().rev() {
        let used = serde_json::from_value(used.clone()).unwrap();
        // The lease may already have ended.
        let _ = held.release(&ReleaseRequest { used }).await;
    }

    let mut expect = json!({"outcome": "granted", "positions": [], "within_ms": 30_000});
    fields(&scenario["expect"]).for_each(|(name, value)| expect[name] = value.clone());
    let within = ms(&expect.as_object_mut().unwrap().remove("within_ms").unwrap());
    let Played { taken, calls: sent, mut wrong } = std::mem::take(&mut *fake.played.lock());
    let unexpected = |seen: &&Value| fields(&expect).any(|(name, value)| seen[name] != *value);
    wrong.extend(all_seen.iter().filter(unexpected).map(|seen| format!("{seen} is not {expect}")));
    wrong.extend(fake.steps.get(taken).map(|step| format!("{step} was not taken")));
    wrong.extend((sent.len() > calls.len()).then(|| format!("a retry differed: {sent:?}")));
    wrong.extend((begun.elapsed() > within).then(|| format!("it took {:?}", begun.elapsed())));
    wrong
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passes_the_shared_scenarios() {
    let scenarios = conformance("scenarios.json");
    assert!(scenarios.len() >= 50);
    let plays = scenarios.into_iter().map(|scenario| {
        tokio::spawn(async move {
            let wrong = play(&scenario).await;
            // A scenario that passes despite an exception for Rust also fails: the exception is
            // obsolete.
            let is_excepted = scenario["except"].get("rust").is_some();
            (wrong.is_empty() == is_excepted).then(|| (scenario["name"].clone(), wrong))
        })
    });

    let results = futures::future::try_join_all(plays).await.unwrap();
    let wrong: Vec<_> = results.into_iter().flatten().collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}
