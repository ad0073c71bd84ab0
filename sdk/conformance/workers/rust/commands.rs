//! The commands of the driver, as calls of the client's public API.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ratequeue_api::client::{
    Acquisition, Client, ClientError, EventMessage, EventsRequest, Held, Report,
};
use ratequeue_api::{Lease, Secret};
use serde_json::{Value, from_value, json};
use tokio::sync::Notify;

use crate::messages::{emit, error_fields, millis};

/// The client has no defaults for these, so they are those of the packages.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
const WAIT_MS: u64 = 600_000;

type Reply = Result<Value, Value>;

/// The results of commands, by their ids.
#[derive(Default)]
pub struct Objects {
    clients: Mutex<HashMap<u64, Client>>,
    /// Each lease has the report for its release.
    leases: Mutex<HashMap<u64, (Held, Report)>>,
    cancellations: Mutex<HashMap<u64, Arc<Notify>>>,
}

impl Objects {
    pub async fn run(&self, command: &Value) -> Reply {
        let (id, on) = (command["id"].as_u64().unwrap(), command["on"].as_u64().unwrap_or(0));
        match command["op"].as_str().unwrap() {
            "connect" => {
                self.clients.lock().insert(id, connect(&command["options"]).map_err(failure)?);
            }
            "acquire" => return self.acquire(id, on, command).await,
            "read" => return Ok(lease_fields(&self.leases.lock()[&on].0)),
            "leave" => {
                let lease = self.leases.lock().remove(&on);
                if let Some((held, report)) = lease {
                    // As at the end of a package's block, the lease may have ended already.
                    let _ = held.release_with(&report).await;
                }
            }
            "call" => return self.call(on, command).await,
            "cancel" => self.cancellation(on).notify_one(),
            op => panic!("unknown command {op}"),
        }
        Ok(Value::Null)
    }

    fn client(&self, id: u64) -> Client {
        self.clients.lock()[&id].clone()
    }

    fn cancellation(&self, id: u64) -> Arc<Notify> {
        Arc::clone(self.cancellations.lock().entry(id).or_default())
    }

    async fn acquire(&self, id: u64, client: u64, command: &Value) -> Reply {
        let options = &command["options"];
        let mut acquisition = start(&self.client(client), &command["resource"], options);
        let on_wait = |lease: &Lease| {
            if let Some(callback) = options["on_wait"].get("callback") {
                emit(&json!({"callback": callback, "args": [lease]}));
            }
        };

        let cancellation = self.cancellation(id);
        let held = tokio::select! {
            held = acquisition.hold(on_wait) => held,
            () = cancellation.notified() => return Err(json!({"kind": "Cancelled", "message": ""})),
        };
        let held = held.map_err(|error| error_fields(&error, options["timeout_ms"] != 0))?;
        let fields = lease_fields(&held);
        self.leases.lock().insert(id, (held, Report::default()));
        Ok(fields)
    }

    async fn call(&self, on: u64, command: &Value) -> Reply {
        let (method, argument) = (command["method"].as_str().unwrap(), &command["args"][0]);
        let client = self.clients.lock().get(&on).cloned();
        match client {
            Some(client) => call_client(&client, method, argument).await.map_err(failure),
            None => self.call_lease(on, method, argument, &command["options"]).await,
        }
    }

    async fn call_lease(&self, id: u64, method: &str, argument: &Value, options: &Value) -> Reply {
        let (held, mut report) = self.leases.lock().remove(&id).unwrap();
        match method {
            "check" if held.is_lost() => {
                self.leases.lock().insert(id, (held, report));
                return Err(json!({"kind": "LeaseLost", "message": ""}));
            }
            "check" => {}
            "report" => report = report.used(from_value(argument.clone()).unwrap()),
            "release" => {
                let released = held.release_with(&with_feedback(report, options)).await;
                return released.map(|_| Value::Null).map_err(failure);
            }
            "release_in_background" => {
                held.release_in_background(report);
                return Ok(Value::Null);
            }
            method => panic!("unknown method {method}"),
        }
        self.leases.lock().insert(id, (held, report));
        Ok(Value::Null)
    }
}

async fn call_client(
    client: &Client,
    method: &str,
    argument: &Value,
) -> Result<Value, ClientError> {
    let name = argument.as_str().unwrap_or_default();
    match method {
        "flush" => client.flush().await,
        "close" => {
            client.flush().await;
            client.cancel_releases().await;
        }
        "cancel_releases" => client.cancel_releases().await,
        "release_with" => drop(client.release_with(name, &Report::default()).await?),
        "resources.get" => return Ok(json!(client.resource(name).await?)),
        "events" => return read_events(client, argument.as_u64().unwrap()).await,
        method => panic!("unknown method {method}"),
    }
    Ok(Value::Null)
}

/// Returns the first events of a stream.
async fn read_events(client: &Client, count: u64) -> Result<Value, ClientError> {
    let (mut reader, mut events) = (client.events(&EventsRequest::default()), Vec::new());
    for _ in 0..count {
        match reader.next().await? {
            EventMessage::Event(event) => events.push(event),
            message => panic!("{message:?} is no event"),
        }
    }
    Ok(json!(events))
}

fn with_feedback(mut report: Report, options: &Value) -> Report {
    report.outcome = from_value(options["outcome"].clone()).unwrap();
    report.retry_after_ms = options["retry_after_ms"].as_u64();
    for (limit, observation) in options["observed"].as_object().into_iter().flatten() {
        report = report.observed(limit, observation["remaining"].as_u64().unwrap());
    }
    report
}

fn connect(options: &Value) -> Result<Client, ClientError> {
    let api_key = options["api_key"].as_str().map(|key| Secret::new(key.to_owned()));
    let retry_timeout = millis(&options["retry_timeout_ms"]).unwrap_or(RETRY_TIMEOUT);
    let mut client = Client::new(options["url"].as_str().unwrap(), api_key, retry_timeout)?
        .with_warning_handler(|warning| emit(&json!({"warning": warning})));
    if let Some(file) = options["api_key"].as_str().and_then(|key| key.strip_prefix('@')) {
        client = client.with_api_key_file(file.as_ref())?;
    }
    if let Some(file) = options["ca"].as_str() {
        client = client.with_ca(file.as_ref())?;
    }
    Ok(client)
}

fn start(client: &Client, resource: &Value, options: &Value) -> Acquisition {
    let mut body = json!({"wait_ms": options["timeout_ms"].as_u64().unwrap_or(WAIT_MS)});
    for name in ["load", "priority", "lane", "ttl_ms", "metadata"] {
        if let Some(value) = options.get(name) {
            body[name] = value.clone();
        }
    }

    let mut request = match resource.as_str() {
        Some(name) => client.request(name),
        None => client.request_any(&from_value::<Vec<String>>(resource.clone()).unwrap()),
    }
    .options(from_value(body).unwrap());
    if let Some(key) = options["idempotency_key"].as_str() {
        request = request.key(key);
    }
    if let Some(window) = millis(&options["outage_after_ms"]) {
        request = request.outage_after(window);
    }
    request.start()
}

fn lease_fields(held: &Held) -> Value {
    let mut fields = json!(held.detail());
    (fields["lost"], fields["degraded"]) = (json!(held.is_lost()), json!(false));
    fields
}

fn failure(error: ClientError) -> Value {
    error_fields(&error, false)
}
