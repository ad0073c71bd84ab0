//! Closing a region must not silently lower an invoice.

use std::fs;
use std::path::Path;
use std::process::{Output, Stdio};

use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use super::{AP, EU, US, local_regions};
use crate::cluster::{Cluster, assert_failure, assert_success, stderr};
use crate::harness::{concurrency, eventually, ratequeue_command, run};

/// Spends 1.00 in each of `lanes` lanes in the region of a node, and deletes the resource.
async fn spend(cluster: &Cluster, node: u64, placement: &str, lanes: usize) {
    let (client, name) = (cluster.at(node), format!("model-{node}"));
    let prices = json!({"load": 1_000_000_000_000_u64});
    let limits = concurrency(1_000);
    let body =
        json!({"placement": placement, "limits": limits, "prices": prices, "usage_days": 35});
    client.define(&name, body).await;
    let items: Vec<Value> =
        (0..lanes).map(|nth| json!({"resource": name, "lane": format!("t{nth}")})).collect();
    for items in items.chunks(200) {
        let granted = client.post("/v1/acquire:batch", json!({"items": items})).await;
        let leases = granted.is(200).body["items"].as_array().unwrap().iter();
        let items: Vec<Value> = leases.map(|lease| json!({"id": lease["id"]})).collect();
        client.post("/v1/release:batch", json!({"items": items})).await.is(200);
    }
    client.delete(&format!("/v1/resources/{name}")).await.is(204);
}

/// Runs `remove-node` in a directory, once the region's names are released.
async fn remove(cluster: &Cluster, node: &str, directory: &Path, flags: &[&str]) -> Output {
    eventually("the region has no resources", async || {
        let mut command = ratequeue_command();
        command.args(["cluster", "remove-node", "--shrink", "--id", node]).args(flags);
        command.arg("--cluster").arg(&cluster.file).current_dir(directory);
        let output = command.output().await.unwrap();
        (!stderr(&output).contains("where resources live")).then_some(output)
    })
    .await
}

/// Asserts that the daily and the monthly rows of a saved document each have this spend.
#[track_caller]
fn assert_saved(document: &str, spend: u64) {
    let saved: Value = serde_json::from_str(document).unwrap();
    for period in ["daily", "monthly"] {
        let rows = saved[period].as_array().unwrap().iter();
        assert_eq!(rows.map(|row| row["spend"].as_u64().unwrap()).sum::<u64>(), spend * 1_000_000);
    }
}

/// Not even root can create a file there.
fn unwritable() -> &'static Path {
    Path::new("/proc")
}

#[tokio::test]
async fn a_closed_region_leaves_its_rows_in_a_file_and_a_warning_in_later_reports() {
    simulate!();
    let cluster = local_regions(&[(EU, 1), (US, 1), (AP, 1), ("unused", 1)]).await;
    // The rows of node 3 need more than one page.
    for (node, region, lanes) in [(1, EU, 10), (2, US, 5), (3, AP, 1_100)] {
        spend(&cluster, node, region, lanes).await;
    }
    let url = cluster.at(1).url();
    let export = ["usage", "--url", &url, "--placement", US, "--by", "month", "--csv"];
    assert!(assert_success(&run(&export, &[]).await).contains(",5,5,5,5.0"));
    cluster.at(1).get("/v1/usage?placement=nowhere").await.is(400).assert_detail(&[US]);

    let unused = remove(&cluster, "4", unwritable(), &[]).await;
    assert_success(&unused);
    assert!(stderr(&unused).contains("no usage to save"), "{unused:?}");
    cluster.at(1).get("/v1/usage").await.warns(&[]);

    let saved = remove(&cluster, "3", cluster.test_dir().path(), &[]).await;
    assert_success(&saved);
    let text = stderr(&saved);
    assert_eq!(text.matches("will no longer include").count(), 1, "{text}");
    let path = text.split_whitespace().find(|word| word.ends_with(".json")).unwrap();
    assert_saved(&fs::read_to_string(path).unwrap(), 1_100);

    let failed = remove(&cluster, "2", unwritable(), &[]).await;
    assert_failure(
        &failed,
        1,
        &["not removed", "cannot write /proc/usage-us-east-1-", "--save-usage"],
    );
    assert!(assert_success(&run(&export, &[]).await).contains(",5,5,5,5.0"));
    assert_saved(
        &assert_success(&remove(&cluster, "2", unwritable(), &["--save-usage", "-"]).await),
        5,
    );

    for period in ["day", "month", "auto"] {
        cluster.at(1).get(&format!("/v1/usage?period={period}")).await.warns(&[AP, US]);
    }
    cluster.at(1).get("/v1/usage?from=2999-01-01").await.warns(&[]);
    cluster.at(1).get(&format!("/v1/usage?placement={EU}")).await.warns(&[]);
}

#[tokio::test]
async fn the_rows_go_to_a_named_file_or_are_discarded_on_request() {
    simulate!();
    let mut cluster = local_regions(&[(EU, 1), (US, 1), (AP, 1), ("lost", 1)]).await;
    for (node, region) in [(2, US), (3, AP)] {
        spend(&cluster, node, region, 3).await;
    }
    let (directory, to_file) =
        (cluster.test_dir().path().to_owned(), ["--save-usage", "rows.json"]);

    cluster.node_mut(4).kill().await;
    for flags in [&to_file[..], &[]] {
        let unreachable = remove(&cluster, "4", &directory, flags).await;
        assert_failure(&unreachable, 1, &["not removed", "unreachable", "--discard-usage"]);
    }
    assert_success(&remove(&cluster, "4", &directory, &["--discard-usage"]).await);

    assert_success(&remove(&cluster, "3", &directory, &to_file).await);
    let existing = remove(&cluster, "2", &directory, &to_file).await;
    assert_failure(&existing, 1, &["not removed", "cannot write rows.json"]);
    assert_saved(&fs::read_to_string(directory.join("rows.json")).unwrap(), 3);

    let mut command = ratequeue_command();
    command.args([
        "cluster",
        "remove-node",
        "--shrink",
        "--id",
        "2",
        "--save-usage",
        "-",
        "--cluster",
    ]);
    command
        .arg(&cluster.file)
        .stdout(fs::File::create("/dev/full").unwrap())
        .stderr(Stdio::piped());
    let full = command.spawn().unwrap().wait_with_output().await.unwrap();
    assert_failure(&full, 1, &["not removed", "cannot write to standard output"]);

    assert_success(&remove(&cluster, "2", unwritable(), &["--discard-usage"]).await);
    cluster.at(1).get("/v1/usage").await.warns(&["lost", AP, US]);
}
