//! Problems that `doctor` and the metrics must report, such as an expiring certificate.

use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::json;

use super::secrets::start_with_admin_key;
use crate::harness::{Client, Node, Start, TestDir, concurrency, run};

const DAY_S: f64 = 86_400.0;

/// Returns the current value of a series in `/metrics`.
async fn metric_value(client: &Client, series: &str) -> f64 {
    let metrics = client.get("/metrics").await.text;
    let value = metrics.lines().find_map(|line| line.strip_prefix(series));
    value.unwrap_or_else(|| panic!("no {series} in {metrics}")).trim().parse().unwrap()
}

#[tokio::test]
async fn an_expiring_certificate_or_ca_is_a_warning_and_a_metric() {
    // `expiring` is the metric label of the certificate that is valid for one day: `http` for the
    // node's, or `http_ca` for the CA's. With `use_flags`, `--tls-cert` and `--tls-key` name the
    // files.
    for (ca_days, node_days, expiring, use_flags) in
        [("400", "1", "http", false), ("400", "1", "http", true), ("1", "400", "http_ca", false)]
    {
        let dir = TestDir::new();
        let path_of = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
        let (certs, ca, cert, key) =
            (path_of(""), path_of("ca.crt"), path_of("node-1.crt"), path_of("node-1.key"));
        for args in
            [["ca", "--name", "dev", "--days", ca_days], ["node", "--id", "1", "--days", node_days]]
        {
            let output = run(&[&["cert"][..], &args, &["--dir", &certs]].concat(), &[]).await;
            assert!(output.status.success(), "{output:?}");
        }
        let with_tls_flags = ["dev", "--tls-cert", &cert, "--tls-key", &key];
        let start = if use_flags { Start::with(&with_tls_flags) } else { Start::dev() };
        let node = start.certs(dir.path()).run().await;

        let output = run(&["doctor", "--url", &node.url(), "--ca", &ca], &[]).await;
        let report = String::from_utf8_lossy(&output.stdout);
        let warning = "warning certificates  a certificate of node 1 expires in less than a day";
        assert!(report.contains(warning), "{report}");

        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64();
        for role in ["http", "http_ca"] {
            let series =
                format!("ratequeue_certificate_expiry_timestamp_seconds{{certificate=\"{role}\"}}");
            let days = ((metric_value(&node.client, &series).await - now) / DAY_S).ceil();
            assert_eq!(days, if role == expiring { 1.0 } else { 400.0 }, "{role}");
        }
    }
}

#[tokio::test]
async fn the_checkpoint_series_exist_before_the_first_checkpoint() {
    let node = Node::start().await;
    let local_metric = async |name| {
        metric_value(&node.client, &format!("ratequeue_{name}{{group=\"local\"}}")).await
    };
    assert_eq!(local_metric("checkpoint_index").await, 0.0);
    assert!(local_metric("checkpoint_age_seconds").await > 0.0);
    assert!(local_metric("log_applied_index").await > 0.0);
}

#[tokio::test]
async fn doctor_lists_the_checks_that_its_key_does_not_allow() {
    let start = Start::with(&["dev", "--auth=on"]);
    let (_process, url, admin) = start_with_admin_key(&start).await;
    let admin = Client::new(url.clone()).with_key(&admin);
    let key = json!({"name": "k", "scopes": [{"action": "cluster"}]});
    let key = admin.post("/v1/keys", key).await.is(201).str("key").to_owned();

    let output = run(&["doctor", "--url", &url], &[("RATEQUEUE_API_KEY", &key)]).await;
    let report = String::from_utf8_lossy(&output.stdout);
    let checks = "could not check links, versions, disks, open files, clocks, certificates";
    assert!(report.contains(checks) && report.contains("`read` scope"), "{report}");
}

#[tokio::test]
async fn a_checkpoint_that_is_lost_at_startup_is_a_metric_and_a_warning() {
    let mut node = Node::start().await;
    let diagnose = async |node: &Node| {
        let report = run(&["doctor", "--url", &node.url()], &[]).await.stdout;
        let series = "ratequeue_checkpoint_read_errors_total{group=\"local\"}";
        (metric_value(&node.client, series).await, String::from_utf8(report).unwrap())
    };
    // Checkpoints are sled databases. sled cannot open a database with a corrupt `conf` file, and
    // treats an empty `db` file as a new database. Each round restarts the node. In a `Some` round,
    // that file of a checkpoint is first overwritten with that text.
    let rounds = [Some(("conf", "x".repeat(99))), None, None, Some(("db", String::new())), None];
    for (round, corruption) in rounds.iter().enumerate() {
        node.client.create(&format!("r{round}"), concurrency(1)).await;
        if round > 0 {
            // A backup writes a checkpoint, after which the log is purged.
            let backup = run(&["backup", "--url", &node.url(), "--to", "-"], &[]).await;
            assert!(backup.status.success());
        }
        node.stop().await;
        if let Some((file, text)) = corruption {
            fs::write(node.data().join("state/slots/local.0").join(file), text).unwrap();
        }
        node.start_again().await;

        let (count, report) = diagnose(&node).await;
        assert_eq!(count, f64::from(u8::from(corruption.is_some())), "round {round}");
        let warning = "warning checkpoints   local: node 1 could not read 1 of its checkpoints";
        assert_eq!(report.contains(warning), corruption.is_some(), "{report}");
    }
}
