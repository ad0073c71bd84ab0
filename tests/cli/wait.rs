//! The default `max_wait` of a resource that is defined with `--rate` or `--load-rate`.
//!
//! `max_wait` caps the time in the queue, and is 60 s by default. A sliding window frees its units
//! slightly later than one window after their grant, so a waiter needs the window plus a twelfth.
//! The CLI therefore sets 65 s for a one-minute window. For a longer window, it only prints advice.

use serde_json::json;

use super::{assert_exit, assert_stderr, cli, node_with_one_slot, run_with_stdin, text};

#[tokio::test]
async fn a_per_minute_rate_gets_a_default_max_wait_of_65_seconds() {
    let node = node_with_one_slot().await;
    let client = &node.client;
    for (name, flags, max_wait_ms) in [
        ("minute", "--rate 1/1m", 65_000),
        ("load", "--load-rate 1/1m", 65_000),
        ("second", "--rate 1/1s", 60_000),
        ("chosen", "--rate 1/1m --max-wait 1m", 60_000),
    ] {
        let output = cli(client, &format!("resource create {name} {flags}")).await;
        let printed = assert_exit(&output, 0);
        assert_eq!(printed.contains("queue.max_wait_ms: 65000"), max_wait_ms == 65_000);
        assert_eq!(text(&output.stderr), "");
        let resource = client.get(&format!("/v1/resources/{name}")).await;
        assert_eq!(resource.body["queue"]["max_wait_ms"], max_wait_ms, "{flags}");
    }
    // Once the quota is used up, the next request fits within those 65 s.
    let acquire = || client.post("/v1/resources/minute/acquire", json!({"wait_ms": 0}));
    acquire().await.is(200);
    let needed_ms = acquire().await.is(429).body["retry_after_ms"].as_u64().unwrap();
    assert!(needed_ms <= 65_000, "{needed_ms}");
}

#[tokio::test]
async fn apply_reports_no_change_whether_max_wait_is_60_or_65_seconds() {
    let node = node_with_one_slot().await;
    let client = &node.client;
    // `older` has the 60 s that earlier versions set. `newer` and the template get 65 s.
    assert_exit(&cli(client, "resource create older --rate 20/1m --max-wait 1m").await, 0);
    let file = "[resources]\nolder.rate = '20/1m'\nnewer.rate = '20/1m'\n\
                [templates.t]\nmatch = 't/*'\nrate = '20/1m'\n";
    let apply = || run_with_stdin(client, &["resource", "apply", "-"], file);
    assert!(assert_exit(&apply().await, 0).contains("older: unchanged"));
    let again = assert_exit(&apply().await, 0);
    assert_eq!(again, "template t: unchanged\nnewer: unchanged\nolder: unchanged\n");
    for path in ["/v1/resources/newer", "/v1/templates/t"] {
        assert_eq!(client.get(path).await.body["queue"]["max_wait_ms"], 65_000);
    }
}

#[tokio::test]
async fn a_longer_window_keeps_the_default_max_wait_and_suggests_a_longer_one() {
    let node = node_with_one_slot().await;
    let client = &node.client;
    let created = cli(client, "resource create hourly --rate 5000/1h").await;
    assert_stderr(&created, 0, &["hourly", "queue.max_wait=65m"]);
    assert_eq!(client.get("/v1/resources/hourly").await.body["queue"]["max_wait_ms"], 60_000);
    assert_exit(&cli(client, "resource set hourly queue.max_wait=65m").await, 0);

    // `apply` gives the same advice (130 s, rounded up to minutes), but only the first time.
    let apply =
        || run_with_stdin(client, &["resource", "apply", "-"], "resources.slow.rate = '9/2m'");
    assert_stderr(&apply().await, 0, &["queue.max_wait=3m"]);
    assert_eq!(text(&apply().await.stderr), "");

    let file = "templates.t = {match = 't/*', load_rate = '900/15m'}";
    let applied = run_with_stdin(client, &["resource", "apply", "-"], file).await;
    assert_stderr(&applied, 0, &["t/*", "queue.max_wait=17m"]);
}

#[tokio::test]
async fn a_fractional_rate_is_rejected_with_its_equivalent() {
    let node = node_with_one_slot().await;
    for (rate, equivalent) in [("0.5/1s", "write 1/2s"), ("2.5/s", "write 1/400ms")] {
        let output = cli(&node.client, &format!("resource create r --rate {rate}")).await;
        assert_stderr(&output, 2, &[equivalent]);
    }
}
