//! The default `max_wait` of a resource that is defined with `--rate` or `--load-rate`.
//!
//! Without that setting, a request waits for its own timeout, or for ten minutes without one. A rate
//! that can take longer to free a unit gets the largest `max_wait`.

use serde_json::json;

use super::{assert_exit, assert_stderr, cli, node_with_one_slot, run_with_stdin};

const LARGEST_MS: u64 = 31 * 24 * 3_600_000;

#[tokio::test]
async fn only_a_rate_that_needs_over_ten_minutes_gets_a_max_wait() {
    let node = node_with_one_slot().await;
    let client = &node.client;
    let file = "templates.t = {match = 't:*', rate = '1/1s', max_wait = '2m'}\n\
                resources = {filed.load_rate = '9/15m', 't:inherits'.rate = '1/1h'}";
    assert_exit(&run_with_stdin(client, &["resource", "apply", "-"], file).await, 0);
    for (name, command, flags, max_wait_ms) in [
        ("minute", "create", "--rate 1/1m", None),
        ("nine", "create", "--rate 1/9m", None),
        ("bucket", "create", "--rate 100/1h --burst 1", None),
        ("ten", "create", "--rate 1/10m", Some(LARGEST_MS)),
        ("slow", "create", "--rate 1/1h --burst 1", Some(LARGEST_MS)),
        ("chosen", "create", "--rate 1/1h --max-wait 1m", Some(60_000)),
        ("t:inherits", "set", "usage_days=1", Some(120_000)),
        ("minute", "set", "--rate 1/1h", Some(LARGEST_MS)),
        ("filed", "set", "usage_days=1", Some(LARGEST_MS)),
    ] {
        let output = cli(client, &format!("resource {command} {name} {flags}")).await;
        assert_eq!(assert_stderr(&output, 0, &[]), "");
        let resource = client.get(&format!("/v1/resources/{name}")).await.body;
        let set = resource["queue"]["max_wait_ms"]
            .as_u64()
            .filter(|_| resource["uncapped_waits"] != true);
        assert_eq!(set, max_wait_ms, "{name} {flags}");
    }

    // The next request of the slowest rate without a `max_wait` fits within ten minutes.
    let acquire = || client.post("/v1/resources/nine/acquire", json!({"wait_ms": 0}));
    acquire().await.is(200);
    let needed_ms = acquire().await.is(429).body["retry_after_ms"].as_u64().unwrap();
    assert!(needed_ms <= 600_000, "{needed_ms}");
    let short = cli(client, "resource set chosen --rate 1/2h").await;
    assert_stderr(&short, 0, &["queue.max_wait=7800s"]);
}

#[tokio::test]
async fn a_fractional_rate_is_rejected_with_its_equivalent() {
    let node = node_with_one_slot().await;
    for (rate, equivalent) in [("0.5/1s", "write 1/2s"), ("2.5/s", "write 1/400ms")] {
        let output = cli(&node.client, &format!("resource create r --rate {rate}")).await;
        assert_stderr(&output, 2, &[equivalent]);
    }
}
