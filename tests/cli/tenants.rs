//! Finding, changing and deleting tenants among many.

use serde_json::{Value, json};

use super::{assert_exit, assert_stderr, cli};
use crate::harness::Node;

/// Starts a node on which each tenant may spend 100 a month.
async fn with_tenants() -> Node {
    let node = Node::start().await;
    let create = "template create tenants --match tenant:* --spend 100/month";
    assert_exit(&cli(&node.client, create).await, 0);
    node
}

#[tokio::test]
async fn stats_work_with_more_tenants_than_they_can_show() {
    let node = with_tenants().await;
    let client = &node.client;
    let model = "resource create writer --rate 9000/1h --price load=1 --budget tenant:{lane}";
    assert_exit(&cli(client, model).await, 0);
    for first in (0..1_200).step_by(200) {
        let load = |n| if n == 777 { 99_900_000 } else { 1_000 };
        let item = |n| json!({"resource": "writer", "lane": format!("t{n}"), "load": load(n)});
        let items: Vec<_> = (first..first + 200).map(item).collect();
        client.post("/v1/acquire:batch", json!({"items": items})).await.is(200);
    }
    assert_exit(&cli(client, "resource pause tenant:t5 --reason unpaid").await, 0);

    let all = cli(client, "stats --json").await;
    assert_stderr(&all, 0, &["instances are omitted", "ratequeue template stats"]);
    let shown: Value = serde_json::from_slice(&all.stdout).unwrap();
    assert_eq!(shown.as_object().unwrap().keys().collect::<Vec<_>>(), ["writer"]);
    assert_stderr(&cli(client, "stats --template tenants").await, 2, &["ratequeue template stats"]);

    let table = assert_exit(&cli(client, "template stats tenants --limit 2").await, 0);
    let lines: Vec<_> = table.lines().collect();
    let first: Vec<_> = lines[1].split_whitespace().take(6).collect();
    assert_eq!(first, ["tenant:t777", "spend_per_month", "100.00", "99.90", "0.10", "99%"]);
    assert_eq!(lines[4], "tenant:t5: paused until resumed (manual: unpaid)");
    assert!(
        lines[5].starts_with("1200 examined") && lines[5].ends_with("1 nearly exhausted, 1 paused")
    );
    assert_stderr(&cli(client, "template stats absent").await, 1, &["template list"]);
}

#[tokio::test]
async fn mistaken_names_and_amounts_get_one_piece_of_advice() {
    let node = with_tenants().await;
    let client = &node.client;
    for (line, code, advice) in [
        ("resource create openai/* --preset openai", 2, "ratequeue template create"),
        ("resource set tenant:* --spend 200/month", 2, "ratequeue template set"),
        ("resource set tenants --spend 200/month", 1, "the template for tenant:*"),
        ("resource get tenants", 1, "the template for tenant:*"),
        ("resource pause tenants", 1, "`ratequeue template`"),
        ("resource pause tenant:Acme", 0, "tenant:Acme had no usage"),
    ] {
        assert_stderr(&cli(client, line).await, code, &[advice]);
    }
    let in_millionths = cli(client, "template set tenants spend_per_month.quota=500").await;
    assert_eq!(assert_stderr(&in_millionths, 0, &[]).matches("500 means").count(), 1);
    let in_currency = cli(client, "template set tenants --spend 0.05/month").await;
    assert!(!assert_stderr(&in_currency, 0, &[]).contains("millionths"));
}
