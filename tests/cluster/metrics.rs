//! Metrics in a cluster: a gauge that can be summed is reported by one node only, and no documented
//! metric is missing.

use std::collections::BTreeSet;
use std::fs::File;
use std::process::Command;

use ratequeue_test_clock::simulate;
use serde_json::json;

use crate::cluster::Cluster;
use crate::harness::{TestDir, concurrency, eventually, large_limits, rate};

/// Returns the values of the samples whose name and labels start with `sample`.
fn values(text: &str, sample: &str) -> Vec<u64> {
    let lines = text.lines().filter(|line| line.starts_with(sample));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect()
}

#[tokio::test]
async fn gauges_summed_over_the_nodes_equal_the_group_totals() {
    simulate!();
    let cluster = Cluster::formed(3).await;
    let leader = cluster.leader().await;
    cluster.at(1).create("r", concurrency(5)).await;
    cluster.at(2).granted("r", json!({})).await;
    let last = cluster.at(3).granted("r", json!({})).await.u64("log_index");

    let applied = "ratequeue_log_applied_index{group=\"eu\"}";
    let texts = eventually("all nodes have applied the last grant", || async {
        let mut texts = Vec::new();
        for id in 1..=3 {
            texts.push(cluster.at(id).get("/metrics").await.is(200).text.clone());
        }
        texts
            .iter()
            .all(|text| values(text, applied).iter().any(|index| *index >= last))
            .then_some(texts)
    })
    .await;

    let sum = |sample: &str| -> u64 { texts.iter().flat_map(|text| values(text, sample)).sum() };
    assert_eq!(sum("ratequeue_held{resource=\"r\"}"), 2);
    assert_eq!(sum("ratequeue_leases_live{group=\"eu\"}"), 2);
    assert_eq!(sum("ratequeue_resources{group=\"eu\"}"), 1);
    assert_eq!(sum("ratequeue_leader{group=\"eu\"}"), 1);
    let leader_metrics = &texts[usize::try_from(leader).unwrap() - 1];
    assert_eq!(values(leader_metrics, "ratequeue_held{resource=\"r\"}"), [2]);
}

/// Returns the metrics in docs/reference/metrics.md. A unit test checks that page against the code.
fn documented() -> BTreeSet<String> {
    let page = include_str!("../../docs/reference/metrics.md").lines();
    let rows = page.filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
    rows.map(|(name, _)| name.to_owned()).collect()
}

/// Asserts that promtool finds no fault in the metrics' names, units, types and help texts.
fn lint(text: &str) {
    let dir = TestDir::new();
    let input = File::open(dir.file("metrics", text)).unwrap();
    let mut promtool = Command::new("promtool");
    // Go makes its own system calls, so promtool must run outside the simulator.
    promtool.args(["check", "metrics"]).stdin(input).env("MACHINE", "");
    let output = promtool.output().expect("promtool is needed: scripts/setup.sh system");
    let findings = [output.stdout, output.stderr].concat();
    assert!(
        output.status.success() && findings.is_empty(),
        "{}",
        String::from_utf8_lossy(&findings)
    );
}

/// Some metrics appear only once their feature is used, so the test uses each feature: TLS,
/// checkpoints, lanes, templates, fast grants, the adaptive pace, budgets and a second region.
#[tokio::test]
async fn busy_nodes_export_exactly_the_documented_metrics() {
    simulate!();
    let mut cluster = Cluster::configured_in(&[("eu", 3), ("us", 1)]);
    cluster.global = "[global]\nround_trip_ms = 0\n".to_owned();
    cluster.write();
    let certs = cluster.create_certificates().await;
    for member in cluster.members.values_mut() {
        member.args = ["--checkpoint-interval", "1s"].map(str::to_owned).to_vec();
        member.enable_tls(&certs);
    }
    cluster.start().await;
    cluster.init().await;

    let client = cluster.at(1);
    client.create_in("r", "eu", rate(1_000, 600_000)).await;
    let batch = json!({"weight": 2, "max": {"tpm": 500}, "reserve": {"tpm": 100}});
    client.patch("/v1/resources/r", json!({"lanes": {"batch": batch}})).await.is(200);
    let template = json!({"match": "user:*", "placement": "eu", "limits": rate(1_000, 600_000)});
    client.put("/v1/templates/users", template).await.is(201);
    client.granted("user:1", json!({})).await;
    let mut fast = large_limits();
    fast["placement"] = json!("eu");
    client.create_fast("fast", fast).await;
    client.granted_fast("fast", json!({})).await;
    for used in [5, 15] {
        let lease = client.granted("r", json!({"load": 10, "lane": "batch"})).await;
        let release = format!("/v1/leases/{}/release", lease.id());
        client.post(&release, json!({"used": used})).await.is(200);
    }

    let paced =
        json!({"placement": "eu", "limits": rate(1_000, 60_000), "feedback": {"adaptive": true}});
    client.put("/v1/resources/paced", paced).await.is(201);
    let release = format!("/v1/leases/{}/release", client.granted("paced", json!({})).await.id());
    let observed = json!({"observed": {"tpm": {"remaining": 400, "limit": 500}}});
    client.post(&release, observed).await.is(200);

    let priced = json!({
        "match": "priced*", "placement": "eu", "limits": concurrency(1),
        "budgets": ["user:1"], "prices": {"input": 1_000},
    });
    client.define("priced", priced).await;
    let lease = client.granted("priced-1", json!({"load": {"input": 1}})).await;
    client.release(&lease.id()).await.is(200);

    client.define("far", json!({"placement": "us", "limits": concurrency(1)})).await;
    client.granted("far", json!({})).await;
    let key = json!({"name": "k", "scopes": [{"action": "cluster"}], "expires_in_ms": 3_600_000});
    client.post("/v1/keys", key).await.is(201);

    let documented = documented();
    assert!(documented.len() > 40, "{documented:?}");
    let metric_name =
        |line: &str| line.strip_prefix("# TYPE ")?.split(' ').next().map(str::to_owned);
    eventually("every documented metric is exported", async || {
        let mut exported = BTreeSet::new();
        for id in cluster.members.keys() {
            let text = cluster.at(*id).get("/metrics").await.is(200).text.clone();
            lint(&text);
            exported.extend(text.lines().filter_map(metric_name));
        }
        let unknown: Vec<_> = exported.difference(&documented).collect();
        assert!(unknown.is_empty(), "not documented: {unknown:?}");
        let missing: Vec<_> = documented.difference(&exported).collect();
        if !missing.is_empty() {
            eprintln!("not exported yet: {missing:?}");
        }
        missing.is_empty().then_some(())
    })
    .await;
}
