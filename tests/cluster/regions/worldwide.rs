//! Tenants' caps become worldwide under load, by the procedure in docs/budgets.md. A ledger of the
//! workers' requests is the oracle.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_test_clock::simulate;
use serde_json::json;

use super::{EU, US, local_regions};
use crate::cluster::{Cluster, assert_success};
use crate::harness::{Client, eventually, ratequeue_command};

/// The template's cap, in millionths. A unit of load costs one millionth.
const CAP: u64 = 10_000_000;
const LOAD: u64 = 100;
const WORKERS: u64 = 8;
/// Half of the requests are of these first tenants.
const BUSY_TENANTS: u64 = 20;

struct Request {
    tenant: u64,
    used: u64,
    began: Instant,
    ended: Instant,
}

#[derive(Default)]
struct Traffic {
    ledger: Mutex<Vec<Request>>,
    uses_both_regions: AtomicBool,
    is_over: AtomicBool,
}

impl Traffic {
    /// Makes requests until the test is over. Any failure fails the test.
    async fn work(&self, cluster: &Cluster, seed: u64, tenants: u64) {
        let mut rng = StdRng::seed_from_u64(seed);
        while !self.is_over.load(Ordering::Relaxed) {
            let among = if rng.random() { BUSY_TENANTS } else { tenants };
            let (tenant, used) = (rng.random_range(0..among), rng.random_range(1..2 * LOAD));
            let is_far = self.uses_both_regions.load(Ordering::Relaxed) && rng.random();
            let (client, model) =
                if is_far { (cluster.at(2), "us") } else { (cluster.at(1), "eu") };
            let (began, body) = (Instant::now(), json!({"lane": tenant.to_string(), "load": LOAD}));
            let lease = client.acquire(model, body).await.is(200).id();
            tokio::time::sleep(Duration::from_millis(20)).await;
            client
                .post(&format!("/v1/leases/{lease}/release"), json!({"used": used}))
                .await
                .is(200);
            self.ledger.lock().push(Request { tenant, used, began, ended: Instant::now() });
        }
    }

    async fn await_requests(&self) {
        let wanted = self.ledger.lock().len() + 200;
        let is_done = async || (self.ledger.lock().len() >= wanted).then_some(());
        eventually("the workers make requests", is_done).await;
    }
}

/// Runs a command of the CLI. The copy can take longer than the harness allows.
async fn cli(client: &Client, line: &str) {
    let mut command = ratequeue_command();
    let output = command.args(line.split(' ')).env("RATEQUEUE_URL", client.url()).output();
    assert_success(&tokio::time::timeout(Duration::from_secs(900), output).await.unwrap().unwrap());
}

/// One tenant in a hundred has an override, and has spent more than the template's cap.
fn has_override(tenant: u64) -> bool {
    tenant % 100 == 7
}

fn initial_spend(tenant: u64) -> u64 {
    1 + tenant + if has_override(tenant) { CAP } else { 0 }
}

async fn with_regional_caps(tenants: u64) -> Cluster {
    let cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    for node in [1, 2] {
        let is_raised = async || cluster.at(node).is_at_max_level().await.then_some(());
        eventually("the feature level is raised", is_raised).await;
    }
    let client = cluster.at(1);
    let model = "--calendar 1000M/day --price load=1";
    let in_eu = format!("--placement {EU}");
    cli(client, &format!("template create tenants --match tenant:* --spend 10/month {in_eu}"))
        .await;
    cli(client, &format!("resource create eu {model} --budget tenant:{{lane}} {in_eu}")).await;
    cli(client, &format!("resource create us {model} --budget cap:{{lane}} --placement {US}"))
        .await;
    let prepare = async |tenant| {
        let path = format!("/v1/resources/tenant:{tenant}");
        if has_override(tenant) {
            let limit =
                json!({"kind": "rate", "quota": 2 * CAP, "period": "month", "cost": "spend"});
            assert!(
                client.put(&path, json!({"limits": {"spend_per_month": limit}})).await.is_success()
            );
        }
        let used = json!({"used": {"spend_per_month": ratequeue_input::money::show(initial_spend(tenant))}});
        client.post(&format!("{path}/usage"), used).await.is(200);
    };
    stream::iter(0..tenants).for_each_concurrent(32, prepare).await;
    cluster
}

async fn move_caps(tenants: u64) {
    let (cluster, traffic) = (with_regional_caps(tenants).await, Traffic::default());
    let client = cluster.at(1);
    let operator = async {
        traffic.await_requests().await;
        let worldwide = "--spend 10/month --placement global --regional-copies";
        cli(client, &format!("template create caps --match cap:* {worldwide}")).await;
        let began = Instant::now();
        cli(client, "resource set eu shadow_budgets=cap:{lane}").await;
        cli(client, "resource copy-usage tenant:* cap:*").await;
        let ended = Instant::now();
        traffic.await_requests().await;
        cli(client, "resource set eu budgets=cap:{lane} shadow_budgets=null").await;
        traffic.uses_both_regions.store(true, Ordering::Relaxed);
        let overrides =
            (0..tenants).filter(|it| has_override(*it)).map(|it| format!(" tenant:{it}"));
        let overrides: String = overrides.collect();
        cli(client, &format!("resource delete --override-only{overrides}")).await;
        cli(client, "template delete tenants --discard-usage").await;
        traffic.await_requests().await;
        traffic.is_over.store(true, Ordering::Relaxed);
        (began, ended)
    };
    let workers = join_all((0..WORKERS).map(|seed| traffic.work(&cluster, seed, tenants)));
    let ((began, ended), _) = tokio::join!(operator, workers);

    // A last charge in each region is reported after all others.
    for (node, model) in [(1, "eu"), (2, "us")] {
        cluster.at(node).granted(model, json!({"lane": "last", "load": 1})).await;
    }
    let gauge = async |tenant: &str| {
        let usage = client.get(&format!("/v1/resources/cap:{tenant}/usage")).await.body;
        ["quota", "used"].map(|field| usage["limits"]["spend_per_month"][field].as_u64().unwrap())
    };
    eventually("both regions have reported", async || (gauge("last").await[1] == 2).then_some(()))
        .await;

    let ledger = traffic.ledger.into_inner();
    let check = async |tenant: u64| {
        let own = || ledger.iter().filter(|request| request.tenant == tenant);
        let spent = initial_spend(tenant) + own().map(|request| request.used).sum::<u64>();
        let during = own().filter(|request| request.ended >= began && request.began <= ended);
        let in_doubt: u64 = during.map(|request| request.used.max(LOAD)).sum();
        let [quota, used] = gauge(&tenant.to_string()).await;
        assert_eq!(quota, if has_override(tenant) { 2 * CAP } else { CAP }, "tenant {tenant}");
        assert!(
            used.abs_diff(spent) <= in_doubt,
            "tenant {tenant}: {used}, not {spent} ± {in_doubt}"
        );
        used.abs_diff(spent)
    };
    let errors: Vec<u64> = stream::iter(0..tenants).map(check).buffered(32).collect().await;
    assert_eq!(client.get("/v1/resources?prefix=tenant:").await.body["items"], json!([]));
    println!(
        "{tenants} tenants, {} requests, copied in {:?}: {} are inexact, by up to {} (a load is {LOAD})",
        ledger.len(),
        ended - began,
        errors.iter().filter(|error| **error > 0).count(),
        errors.iter().max().unwrap()
    );
}

#[tokio::test]
async fn caps_become_worldwide_under_load() {
    simulate!();
    move_caps(200).await;
}

#[tokio::test]
async fn nightly_ten_thousand_caps_become_worldwide_under_load() {
    simulate!();
    move_caps(10_000).await;
}
