//! Finding, changing and deleting tenants among many.

use serde_json::{Value, json};

use super::{assert_exit, assert_stderr, cli, run_with_stdin};
use crate::harness::{Node, concurrency};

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
    // The lines are the titles, the instances, a blank line, the pause and the totals.
    for (flags, listed) in
        [("", 20), (" --min-utilization 0", 1_200), (" --min-utilization 0.8", 1)]
    {
        let table = assert_exit(&cli(client, &format!("template stats tenants{flags}")).await, 0);
        assert_eq!(table.lines().count(), listed + 4, "{flags}");
    }
    assert_stderr(&cli(client, "template stats tenants --min-utilization 80").await, 2, &["0.8"]);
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
        ("resource pause tenant:Acme", 1, "tenant:Acme does not exist"),
    ] {
        assert_stderr(&cli(client, line).await, code, &[advice]);
    }
    let in_millionths = cli(client, "template set tenants spend_per_month.quota=500").await;
    assert_eq!(assert_stderr(&in_millionths, 1, &[]).matches("500 means").count(), 1);
    let in_currency = cli(client, "template set tenants --spend 0.05/month").await;
    assert!(!assert_stderr(&in_currency, 0, &[]).contains("millionths"));
}

#[tokio::test]
async fn delete_says_whether_it_kept_the_spend_and_override_only_always_keeps_it() {
    let node = with_tenants().await;
    let client = &node.client;
    let spend = async |name: &str| {
        let usage = client.get(&format!("/v1/resources/{name}/usage")).await;
        usage.is(200).body["limits"]["spend_per_month"]["used"].clone()
    };
    let run = async |line: &str| assert_exit(&cli(client, line).await, 0);
    run("resource create own --spend 100/month").await;
    for name in ["tenant:acme", "own"] {
        run(&format!("resource set-usage {name} --create spend_per_month=90M")).await;
    }

    let kept = ["removed the override of tenant:acme", "spend_per_month=90.00"];

    for changes in 0..2 {
        run("resource set tenant:acme --spend 500/month").await;
        if changes == 1 {
            run("template set tenants --spend 95/month").await;
        }
        let safe = "resource delete --override-only tenant:acme";
        assert_stderr(&cli(client, safe).await, 0, &kept);
        assert_eq!(client.get("/v1/resources/tenant:acme").await.str("template"), "tenants");
        assert_eq!(run(safe).await, "tenant:acme: unchanged\n");
    }
    run("resource delete --override-only own tenant:unused").await;
    assert_stderr(&cli(client, "resource delete --override-only absent").await, 1, &["not found"]);
    assert_eq!([spend("tenant:acme").await, spend("own").await], [90_000_000; 2]);

    run("resource set tenant:acme --spend 500/month").await;
    assert_stderr(&cli(client, "resource delete tenant:acme").await, 0, &kept);
    let again = cli(client, "resource delete tenant:acme").await;
    assert_stderr(&again, 1, &["spend_per_month=90.00", "--discard-usage"]);
    assert_eq!(run("resource delete tenant:acme --discard-usage").await, "tenant:acme: deleted\n");
    assert_eq!(spend("tenant:acme").await, 0);
    assert_stderr(
        &cli(client, "resource delete own").await,
        0,
        &["spend_per_month=90.00 was deleted"],
    );
}

#[tokio::test]
async fn a_check_fails_for_a_change_or_for_an_override_that_no_file_defines() {
    let node = with_tenants().await;
    let client = &node.client;
    let apply = async |flag: &str, cap: u64| {
        let file = format!(
            "templates: {{tenants: {{match: 'tenant:*', spend: {cap}/month}}}}\n\
             resources: {{'tenant:big': {{spend: 900/month}}}}"
        );
        run_with_stdin(client, &["resource", "apply", flag, "-"], &file).await
    };
    assert_stderr(&apply("--check", 100).await, 1, &["would change: 1", "defines: 0"]);
    assert_exit(&apply("--discard-usage", 100).await, 0);
    // None of these departs from the file: the last is an override of another template.
    for line in [
        "resource pause tenant:instance --create",
        "resource create unrelated --rate 1/s",
        "template create pro --match tenant:pro:* --spend 5/month",
        "resource set tenant:pro:x --create --spend 6/month",
    ] {
        assert_exit(&cli(client, line).await, 0);
    }
    assert_eq!(assert_stderr(&apply("--check", 100).await, 0, &[]), "");
    assert_stderr(&apply("--check", 200).await, 1, &["would change: 1"]);

    assert_exit(&cli(client, "resource set tenant:acme --create --spend 90000/month").await, 0);
    let named = "template tenants has overrides that no file defines: tenant:acme\n";
    assert_stderr(&apply("--dry-run", 100).await, 0, &[named]);
    assert_stderr(&apply("--check", 100).await, 1, &[named, "would change: 0", "defines: 1"]);
    assert_eq!(client.get("/v1/templates/tenants").await.u64("version"), 1);
    assert!(client.get("/v1/resources/tenant:acme").await.is(200).body["template"].is_null());
}

#[tokio::test]
async fn a_key_deletes_a_resource_that_it_cannot_read() {
    let node = Node::with_keys().await;
    node.client.create("r", concurrency(1)).await;
    let scopes = json!([{"action": "resources", "resources": ["r"]}]);
    let key = node.client.post("/v1/keys", json!({"name": "writer", "scopes": scopes})).await;
    let line = format!("resource delete r --api-key {}", key.str("key"));
    assert_eq!(assert_exit(&cli(&node.client, &line).await, 0), "r: deleted\n");
}
