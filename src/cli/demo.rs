//! The simulated tenants of `ratequeue dev --demo` and `ratequeue cluster demo`. They share token
//! limits and each have a budget, through the ordinary client.

use std::convert::Infallible;
use std::fs::{self, DirBuilder};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use ratequeue_api::client::{Client, ClientError, Report};
use ratequeue_api::{Load, Secret};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{REQUEST_TIMEOUT, failed};
use crate::exit::{Exit, Failed};

const RESOURCE: &str = "demo/llm";
const WAIT: Duration = Duration::from_secs(60);

pub struct Tenant {
    lane: &'static str,
    workers: usize,
    tokens: Range<u64>,
    /// A worker's time between two requests.
    idle_ms: Range<u64>,
}

const CHAT: Tenant = Tenant { lane: "chat", workers: 4, tokens: 200..900, idle_ms: 500..4_000 };
pub const SEARCH: Tenant =
    Tenant { lane: "search", workers: 2, tokens: 100..400, idle_ms: 200..2_000 };
const BATCH: Tenant = Tenant { lane: "batch", workers: 6, tokens: 1_000..3_000, idle_ms: 10..100 };
/// Together they want more than a model's quota, so `batch` has a backlog.
pub const TENANTS: [Tenant; 3] = [CHAT, SEARCH, BATCH];

/// A new data directory, which is deleted when this value is dropped.
#[derive(Debug)]
pub struct TemporaryData(PathBuf);

impl TemporaryData {
    pub fn create() -> Result<Self, Failed> {
        let name = format!("ratequeue-demo-{:016x}", rand::random::<u64>());
        let path = std::env::temp_dir().join(name);
        DirBuilder::new().mode(0o700).create(&path).map_err(|error| {
            Failed::new(Exit::Failed, format!("cannot create {}: {error}", path.display()))
        })?;
        Ok(Self(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TemporaryData {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(path = %self.0.display(), %error, "the demo's data was not deleted");
        }
    }
}

/// The start-up text. Scripts read the URL between "listens on" and the comma.
pub fn welcome(url: &str) -> String {
    format!(
        "RateQueue listens on {url}, with temporary data. Three simulated tenants share the resource \
         {RESOURCE}.\n\nOpen that URL to watch them, or run `ratequeue top --url {url}`.\n\
         Ctrl-C stops the node and deletes its data.\n"
    )
}

/// Creates the budgets and the resource, and runs the tenants until the future is dropped.
pub async fn run(url: &str, key: Option<Secret>, ca: Option<&Path>) -> Result<(), Failed> {
    let mut client = Client::new(url, key, REQUEST_TIMEOUT).map_err(failed)?;
    if let Some(ca) = ca {
        client = client.with_ca(ca).map_err(failed)?;
    }
    // `batch` reaches this cap. It resets every minute, so no tenant is stopped for long.
    let tenants =
        json!({"match": "tenant:*", "limits": {"spend_per_minute": cap(300_000, "minute")}});
    client.put_template("tenants", &tenants).await.map_err(failed)?;
    client.put_resource(RESOURCE, &model(None, 120_000)).await.map_err(failed)?;
    simulate(&client, RESOURCE, &TENANTS).await;
    Ok(())
}

/// Returns a calendar limit on spend.
pub fn cap(millionths: u64, period: &str) -> Value {
    json!({"kind": "rate", "period": period, "quota": millionths, "cost": "spend"})
}

/// Returns the definition of a priced model that the tenants share by weight.
pub fn model(placement: Option<&str>, tokens_per_minute: u64) -> Value {
    json!({
        "placement": placement,
        "limits": {
            "tpm": {"kind": "rate", "algorithm": "token_bucket", "quota": tokens_per_minute, "window_ms": 60_000, "burst": 6_000},
            "slots": {"kind": "concurrency", "quota": 8},
        },
        "lanes": {"chat": {"weight": 3}, "search": {"weight": 2}, "batch": {"weight": 1}},
        "budgets": ["tenant:{lane}"],
        "prices": {"input": 2_500_000, "output": 10_000_000, "cache_read": 2_500_000},
        "usage_days": 35,
    })
}

/// Runs the tenants' workers on a resource until the future is dropped.
pub async fn simulate(client: &Client, resource: &str, tenants: &[Tenant]) {
    let workers = tenants.iter().flat_map(|tenant| (0..tenant.workers).map(move |_| tenant));
    join_all(workers.map(|tenant| work(client, resource, tenant))).await;
}

async fn work(client: &Client, resource: &str, tenant: &Tenant) -> Infallible {
    loop {
        // The budget may be exhausted, or the user may have paused, changed or deleted the resource.
        if let Err(error) = request(client, resource, tenant).await {
            tracing::debug!(lane = tenant.lane, %error, "a simulated request failed");
            sleep(Duration::from_secs(1)).await;
        }
        sleep(Duration::from_millis(rand::random_range(tenant.idle_ms.clone()))).await;
    }
}

/// Acquires an estimate, works for a millisecond for each token, and reports the usage.
async fn request(client: &Client, resource: &str, tenant: &Tenant) -> Result<(), ClientError> {
    let estimate = rand::random_range(tenant.tokens.clone());
    let input = estimate / 2;
    let split = |total: u64| {
        Load::Map([("input".to_owned(), input), ("output".to_owned(), total - input)].into())
    };
    let lease =
        client.request(resource).lane(tenant.lane).load(split(estimate)).wait(WAIT).hold().await?;
    let used = rand::random_range(input..=estimate);
    sleep(Duration::from_millis(used)).await;
    lease.release_with(&Report::default().used(split(used))).await.map(drop)
}
