//! Closing a region must not silently lower an invoice.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::{AP, EU, US, local_regions};
use crate::cluster::{Cluster, assert_success, stderr};
use crate::harness::{concurrency, eventually, ratequeue_command, run};
use crate::machine_lock::MachineLock;

/// Spends 1.00 in each of `lanes` lanes in the region of a node, and deletes the resource.
async fn spend(cluster: &Cluster, node: u64, lanes: usize) {
    let (client, name) = (cluster.at(node), format!("model-{node}"));
    let prices = json!({"load": 1_000_000_000_000_u64});
    client
        .define(&name, json!({"limits": concurrency(1_000), "prices": prices, "usage_days": 35}))
        .await;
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

/// Removes a node once its names are released, and returns the command's standard error.
async fn remove(cluster: &Cluster, node: &str, directory: &Path) -> String {
    eventually("the node is removed", async || {
        let mut command = ratequeue_command();
        command.args(["cluster", "remove-node", "--shrink", "--id", node, "--cluster"]);
        let output = command.arg(&cluster.file).current_dir(directory).output().await.unwrap();
        output.status.success().then(|| stderr(&output))
    })
    .await
}

#[tokio::test]
async fn a_closed_region_leaves_its_rows_in_a_file_and_a_warning_in_later_reports() {
    let _machine = MachineLock::shared();
    let cluster = local_regions(&[(EU, 1), (US, 1), (AP, 1), ("unused", 1)]).await;
    // The rows of node 3 need more than one page.
    for (node, lanes) in [(1, 10), (2, 5), (3, 1_100)] {
        spend(&cluster, node, lanes).await;
    }
    let url = cluster.at(1).url();
    let export = ["usage", "--url", &url, "--placement", US, "--by", "month", "--csv"];
    assert!(assert_success(&run(&export, &[]).await).contains(",5,5,5,5.0"));
    cluster.at(1).get("/v1/usage?placement=nowhere").await.is(400).assert_detail(&[US]);

    let directory = cluster.test_dir().path();
    assert!(remove(&cluster, "4", directory).await.contains("no usage to save"));
    cluster.at(1).get("/v1/usage").await.warns(&[]);

    let text = remove(&cluster, "3", directory).await;
    assert_eq!(text.matches("will no longer include").count(), 1, "{text}");
    let path = text.split_whitespace().find(|word| word.ends_with(".json")).unwrap();
    let saved: Value = serde_json::from_str(&fs::read_to_string(path).unwrap()).unwrap();
    for period in ["daily", "monthly"] {
        let rows = saved[period].as_array().unwrap().iter();
        assert_eq!(rows.map(|row| row["spend"].as_u64().unwrap()).sum::<u64>(), 1_100_000_000);
    }

    // Not even root can create a file there.
    let text = remove(&cluster, "2", Path::new("/proc")).await;
    assert!(text.contains("was not saved: cannot write /proc/usage-us-east-1-"), "{text}");
    for period in ["day", "month", "auto"] {
        cluster.at(1).get(&format!("/v1/usage?period={period}")).await.warns(&[AP, US]);
    }
    cluster.at(1).get("/v1/usage?from=2999-01-01").await.warns(&[]);
    cluster.at(1).get(&format!("/v1/usage?placement={EU}")).await.warns(&[]);
}
