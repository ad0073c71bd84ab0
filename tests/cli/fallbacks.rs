//! Budgets that need a request's tenant, and the fallbacks in their names.

use serde_json::{Value, json};

use super::{assert_exit, assert_stderr, cli};
use crate::harness::{Client, Node};

async fn ok(client: &Client, line: &str) -> String {
    assert_exit(&cli(client, line).await, 0)
}

async fn budgets(client: &Client, name: &str) -> Value {
    client.get(&format!("/v1/resources/{name}")).await.body["budgets"].take()
}

async fn with_tenants() -> Node {
    let node = Node::start().await;
    ok(&node.client, "template create tenants --match t:* --rate 99/7d").await;
    node
}

#[tokio::test]
async fn acquire_needs_the_tenant_and_sends_the_lane_default() {
    let node = with_tenants().await;
    let client = &node.client;
    ok(client, "resource create r --rate 99/1s --budget t:{lane}:{metadata.user}").await;
    for (flags, advice) in [("--metadata user=ann", "--lane."), ("--lane acme", "--metadata KEY")] {
        let rejected = cli(client, &format!("acquire r {flags} -- true")).await;
        assert_stderr(&rejected, 65, &["unknown whom to charge", advice]);
    }
    ok(client, "acquire r --lane default --metadata user=ann -- true").await;
    let usage = client.get("/v1/resources/t:default:ann/usage").await;
    assert_eq!(usage.body["limits"]["rate"]["used"], 1);
}

#[tokio::test]
async fn a_budget_replaces_the_entry_that_has_other_fallbacks() {
    let node = with_tenants().await;
    let client = &node.client;
    let create = "resource create r --rate 99/1s --budget t:{lane}:{metadata.u} --budget t:all";
    ok(client, create).await;
    for (entry, removed) in [
        ("t:{lane=none}:{metadata.u=none}", &[][..]),
        ("t:{lane=other}:{metadata.u}", &["metadata.u"]),
        ("t:{lane}:{metadata.u=none}", &["lane"]),
    ] {
        let changed = ok(client, &format!("resource set r --budget {entry}")).await;
        let lines = changed.lines().filter(|line| line.trim().starts_with("fallback removed"));
        let fields = lines.map(|line| line.rsplit(' ').nth(2).unwrap());
        assert_eq!(fields.collect::<Vec<_>>(), removed, "{changed}");
        assert_eq!(budgets(client, "r").await, json!([entry, "t:all"]));
    }
    assert!(!ok(client, "resource set r --budget t:more:{lane}").await.contains("fallback"));
}

#[tokio::test]
async fn an_override_changes_a_fallback_and_still_follows_its_template() {
    let node = with_tenants().await;
    let client = &node.client;
    ok(client, "template create models --match m:* --rate 99/1s --budget t:{lane=default}").await;
    ok(client, "resource set m:a --create --budget t:u:{metadata.u}").await;
    ok(client, "resource set m:a --budget t:u:{metadata.u=none}").await;
    ok(client, "acquire m:a -- true").await;

    // An inherited fallback can be removed and restored, but not changed.
    let other = cli(client, "resource set m:a --budget t:{lane=other}").await;
    assert_stderr(&other, 2, &["inherits the budget t:{lane=default}"]);
    assert!(ok(client, "resource set m:a --budget t:{lane}").await.contains("fallback removed"));
    assert_stderr(&cli(client, "acquire m:a -- true").await, 65, &["--lane"]);
    ok(client, "resource set m:a --budget t:{lane=default}").await;

    ok(client, "template set models --budget t:all").await;
    let expected = json!(["t:{lane=default}", "t:all", "t:u:{metadata.u=none}"]);
    assert_eq!(budgets(client, "m:a").await, expected);
}

#[tokio::test]
async fn doctor_reports_a_fallback_of_an_override_only_while_it_is_in_use() {
    let node = with_tenants().await;
    let client = &node.client;
    ok(client, "template create models --match m:* --rate 99/1s --budget t:{metadata.u}").await;
    ok(client, "resource set m:a --create budgets=t:{metadata.u=default}").await;
    let report = ok(client, "doctor").await;
    assert!(!report.contains("t:default") && !report.contains("lacks the budgets"), "{report}");
    ok(client, "acquire m:a -- true").await;
    let found = "t:default is in use: it pays for the requests that have no metadata.u on the resource m:a\n";
    assert!(ok(client, "doctor").await.contains(found));
}
