//! Reading and setting the usage of limits and lanes.

use std::time::Duration;

use ratequeue_api::client::{self, EventMessage, EventsRequest};
use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use super::metrics::{sample, samples};
use crate::harness::{Client, Node, eventually};

const USAGE: &str = "/v1/resources/r/usage";

/// Returns a definition with a monthly limit, on which the lanes have ceilings and a reserve.
fn monthly() -> Value {
    json!({
        "limits": {
            "month": {"kind": "rate", "quota": 1_000_000, "period": "month"},
            "slots": {"kind": "concurrency", "quota": 100},
        },
        "lanes": {
            "*": {"max": {"month": 1_000}},
            "pro:*": {"weight": 4, "max": {"month": 5_000}, "max_waiting": 9},
            "vip": {"max": {"month": 600_000}, "reserve": {"month": 500_000}},
        },
    })
}

/// Starts a node whose resource `r` is defined by [`monthly`]. Each lane stands for a tenant.
async fn node_with_tenants() -> Node {
    let node = Node::start().await;
    node.client.put("/v1/resources/r", monthly()).await.is(201);
    node
}

/// Acquires a load in a lane, and releases it with a report.
async fn spend(client: &Client, lane: &str, load: u64, report: Value) {
    let lease = client.granted("r", json!({"lane": lane, "load": load})).await;
    client.post(&format!("/v1/leases/{}/release", lease.id()), report).await.is(200);
}

/// Returns the expected usage of a lane's ceiling or reserve on the limit `month`.
fn lane_usage(quota: u64, used: u64) -> Value {
    json!({"month": {"quota": quota, "capacity": quota, "used": used, "remaining": quota - used}})
}

#[tokio::test]
async fn a_token_bucket_reports_the_usage_of_its_last_window() {
    let node = Node::start().await;
    let client = &node.client;
    let bucket = |cost, quota, burst| {
        json!({"kind": "rate", "algorithm": "token_bucket", "window_ms": 60_000, "cost": cost,
            "quota": quota, "burst": burst})
    };
    let limits = json!({"rpm": bucket("one", 500, 8), "itpm": bucket("input", 600_000, 5_000)});
    client.create("r", limits).await;
    let mut leases = Vec::new();
    for _ in 0..5 {
        leases.push(client.granted("r", json!({"load": {"input": 1_000, "output": 7}})).await);
    }
    // Returns the limits' stats once both buckets are full again. `used` counts only what has not
    // refilled, whereas `quota_used` counts all usage in the last window.
    let once_refilled = async || {
        let limits = client.stats("r").await["limits"].clone();
        (limits["rpm"]["used"] == 0 && limits["itpm"]["used"] == 0).then_some(limits)
    };
    eventually("the buckets have refilled", once_refilled).await;
    for (lease, input) in leases.iter().zip([400, 1_600, 400]) {
        let release = format!("/v1/leases/{}/release", lease.id());
        client.post(&release, json!({"used": {"input": input}})).await.is(200);
    }

    // Three leases reported 400 + 1,600 + 400, and the other two still count 1,000 each.
    let limits = eventually("the reports are counted", || async {
        once_refilled().await.filter(|limits| limits["itpm"]["quota_used"] == 4_400)
    })
    .await;
    let rpm = json!({"quota": 500, "capacity": 8, "used": 0, "remaining": 8, "utilization": 0.0,
        "reserved": 0, "quota_used": 5, "quota_utilization": 0.01});
    assert_eq!(limits["rpm"], rpm);
    let metrics = client.get("/metrics").await.text;
    assert_eq!(sample(&metrics, "ratequeue_quota_utilization_ratio", &["limit=\"rpm\""]), 0.01);
    eventually("the series has the quota utilization", || async {
        let series = client.get("/v1/stats?range=1m").await.body["resources"]["r"].clone();
        (*series["quota_utilization"]["rpm"].as_array()?.last()? == 0.01).then_some(())
    })
    .await;

    // Setting the usage also replaces `quota_used`.
    let set = client.post(USAGE, json!({"used": {"rpm": 2}})).await;
    assert_eq!(set.is(200).body["limits"]["rpm"]["quota_used"], 2);
    eventually("the stats count from the usage that was set", || async {
        once_refilled().await.filter(|limits| limits["rpm"]["quota_used"] == 2)
    })
    .await;
}

#[tokio::test]
async fn the_ceilings_and_reserves_of_any_lane_can_be_read() {
    let node = node_with_tenants().await;
    let client = &node.client;
    spend(client, "pro:a+b", 700, json!({"used": 300})).await;
    spend(client, "vip", 50, json!({})).await;

    for (lane, max, reserve) in [
        // The lane `pro:a+b`, percent-encoded.
        ("pro%3Aa%2Bb", lane_usage(5_000, 300), json!({})),
        ("vip", lane_usage(600_000, 50), lane_usage(500_000, 50)),
        ("pro:unused", lane_usage(5_000, 0), json!({})),
        ("default", lane_usage(1_000, 0), json!({})),
    ] {
        let usage = client.get(&format!("{USAGE}?lane={lane}")).await;
        assert_eq!(usage.is(200).body["lane"], json!({"max": max, "reserve": reserve}), "{lane}");
        assert_eq!(usage.body["limits"]["month"]["used"], 350);
        assert!(usage.body["resets_in_ms"]["month"].is_u64());
    }
    assert_eq!(client.get(USAGE).await.is(200).body.get("lane"), None);
    client
        .get(&format!("{USAGE}?lane=pro:*"))
        .await
        .problem(400, "bad-request")
        .assert_detail(&["lane"]);

    assert_eq!(client.stats("r").await["lane_limits"]["pro:a+b"]["max"], lane_usage(5_000, 300));
    let metrics = client.get("/metrics").await.text;
    assert_eq!(
        samples(&metrics, "ratequeue_lane_max_used").len(),
        1,
        "only `vip`, which is configured by its exact name, must have a series"
    );
    assert_eq!(sample(&metrics, "ratequeue_lane_max_remaining", &["lane=\"vip\""]), 599_950.0);
    assert_eq!(sample(&metrics, "ratequeue_lane_reserve_used", &["lane=\"vip\""]), 50.0);
}

#[tokio::test]
async fn slow_an_idle_lane_stays_in_the_stats_while_its_ceiling_is_used() {
    simulate!();
    let node = node_with_tenants().await;
    spend(&node.client, "acme", 700, json!({})).await;
    // The stats count the grants of the last 10 s, so the lane is idle after this.
    tokio::time::sleep(Duration::from_secs(11)).await;
    let stats = node.client.stats("r").await;
    assert_eq!(stats["lanes"]["acme"]["granted"], 0);
    assert_eq!(stats["lane_limits"]["acme"]["max"], lane_usage(1_000, 700));
}

#[tokio::test]
async fn the_rate_limit_header_has_the_ceiling_of_the_lane() {
    let node = node_with_tenants().await;
    let lease = node.client.granted("r", json!({"lane": "acme", "load": 1_000})).await;
    // Returns each item of a header with only its first parameter: `r` (remaining) or `q` (quota).
    let items = |name| -> Vec<String> {
        let items = lease.header(name).unwrap().split(", ");
        items.map(|item| item.split(';').take(2).collect::<Vec<_>>().join(";")).collect()
    };
    // The lane has used its whole ceiling of 1,000, which also lowers the `r` of `month` to 0.
    assert_eq!(items("ratelimit"), ["\"month\";r=0", "\"slots\";r=99", "\"lane:month\";r=0"]);
    let policies = ["\"month\";q=1000000", "\"slots\";q=100", "\"lane:month\";q=1000"];
    assert_eq!(items("ratelimit-policy"), policies);
}

#[tokio::test]
async fn leases_are_listed_by_lane() {
    let node = node_with_tenants().await;
    let client = &node.client;
    for lane in ["a", "default", "a", "b"] {
        client.granted("r", json!({"lane": lane, "load": 500})).await;
    }
    client.waiting("r", json!({"lane": "a"})).await;

    let (mut states, mut cursor) = (Vec::new(), String::new());
    loop {
        let page =
            client.get(&format!("/v1/resources/r/leases?lane=a&limit=2&cursor={cursor}")).await;
        for lease in page.is(200).body["items"].as_array().unwrap() {
            assert_eq!(lease["lane"], "a");
            states.push(lease["state"].clone());
        }
        let Some(next) = page.body["next_cursor"].as_str() else { break };
        cursor = next.to_owned();
    }
    assert_eq!(states, ["held", "held", "waiting"]);
    let default = client.get("/v1/resources/r/leases?lane=default").await;
    assert_eq!(default.body["items"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn an_unused_instance_has_usage_but_is_not_created() {
    let node = Node::start().await;
    let client = &node.client;
    let mut template = monthly();
    template["match"] = json!("t:*");
    client.put("/v1/templates/t", template).await.is(201);

    let usage = client.get("/v1/resources/t:1/usage?lane=a").await;
    assert_eq!(usage.is(200).body["limits"]["month"]["remaining"], 1_000_000);
    assert_eq!(usage.body["lane"]["max"], lane_usage(1_000, 0));
    for path in ["t:1", "t:1/stats", "u:1/usage"] {
        client.get(&format!("/v1/resources/{path}")).await.problem(404, "resource-not-found");
    }
    client.post("/v1/resources/t:1/usage", json!({"used": {"month": 5}})).await.is(200);
    assert_eq!(client.stats("t:1").await["limits"]["month"]["used"], 5);
}

#[tokio::test]
async fn setting_the_usage_undoes_a_report_that_exhausted_the_monthly_quota() {
    for report in [json!({"used": 2_000_000}), json!({"observed": {"month": {"remaining": 0}}})] {
        let node = node_with_tenants().await;
        let client = &node.client;
        spend(client, "acme", 10, report).await;
        let waiter = client.waiting("r", json!({"lane": "vip", "load": 100})).await;

        let set =
            async || client.post_idempotent(USAGE, "fix", json!({"used": {"month": 10}})).await;
        // The usage is set to 10, which lets the waiter's load of 100 be granted at once.
        assert_eq!(set().await.is(200).body["limits"]["month"]["used"], 110);
        assert_eq!(client.lease(&waiter.id()).await.str("state"), "held");
        assert_eq!(
            set().await.is(200).body["limits"]["month"]["used"],
            110,
            "a retry must not set the usage again"
        );

        // The usage of a lane's ceiling is set separately. That leaves 990 of its 1,000.
        let lane = client.post(USAGE, json!({"lane": "acme", "used": {"month": 10}})).await;
        assert_eq!(lane.is(200).body["lane"]["max"], lane_usage(1_000, 10));
        client.granted("r", json!({"lane": "acme", "load": 990})).await;
        client.acquire("r", json!({"lane": "acme"})).await.problem(429, "limit-exceeded");
    }
}

#[tokio::test]
async fn setting_the_usage_emits_an_event() {
    let node = node_with_tenants().await;
    let admin = client::Client::new(&node.url(), None, Duration::from_secs(10)).unwrap();
    let mut events = admin.events(&EventsRequest::default());
    // Skip the `ready` message that opens the stream.
    events.next().await.unwrap();

    for lane in [None, Some("default")] {
        admin.set_usage("r", lane, [("month", 12)]).await.unwrap();
        let EventMessage::Event(event) = events.next().await.unwrap() else {
            panic!("expected an event")
        };
        assert_eq!((event.kind.as_str(), event.lane.as_deref()), ("usage_set", lane));
        assert_eq!((event.limit.as_deref(), event.used), (Some("month"), Some(12)));
    }
    let usage = admin.usage("r", Some("default")).await.unwrap();
    // The lane's ceiling of 1,000, minus the usage of 12.
    assert_eq!(usage.lane.unwrap().max["month"].remaining, 988);
}

#[tokio::test]
async fn an_invalid_usage_names_its_cause_and_changes_nothing() {
    let node = node_with_tenants().await;
    let client = &node.client;
    client.patch("/v1/resources/r", json!({"lanes": {"free": {"max": null}}})).await.is(200);
    for (body, cause) in [
        (json!({}), "used"),
        (json!({"used": {}}), "1 to 16 limits"),
        (json!({"used": {"month": -1}}), "used.month"),
        (json!({"used": {"month": 1_000_001}}), "at most 1000000"),
        (json!({"used": {"month": 1, "tpm": 1}}), "tpm is not a limit"),
        (json!({"used": {"month": 1, "slots": 0}}), "concurrency"),
        (json!({"used": {"month": 1}, "lane": "free"}), "no max for the lane free"),
        (json!({"used": {"month": 1}, "lane": "*"}), "lane"),
    ] {
        client.post(USAGE, body).await.problem(400, "bad-request").assert_detail(&[cause]);
    }
    assert_eq!(client.stats("r").await["limits"]["month"]["used"], 0);
    client.post(USAGE, json!({"used": {"month": 1_000_000}})).await.is(200);
}

#[tokio::test]
async fn a_lane_inherits_from_shorter_prefixes_field_by_field() {
    let node = node_with_tenants().await;
    let client = &node.client;
    client.granted("r", json!({"lane": "acme", "load": 900})).await;
    let lanes =
        json!({"acme": {"weight": 3}, "pro:x": {"max": {"month": 1}}, "free": {"max": null}});
    let lanes = client.patch("/v1/resources/r", json!({"lanes": lanes})).await.body["lanes"].take();
    assert_eq!(lanes["acme"], json!({"weight": 3, "max": {"month": 1_000}}));
    assert_eq!(lanes["pro:x"], json!({"weight": 4, "max": {"month": 1}, "max_waiting": 9}));

    let reserved = json!({"lanes": {"chat": {"reserve": {"month": 2_000}}}});
    let reserved = client.patch("/v1/resources/r", reserved).await.body;
    assert_eq!(reserved["lanes"]["chat"]["max"], json!({"month": 2_000}));

    // The lane's ceiling keeps its usage, and goes on following `*`.
    client.acquire("r", json!({"lane": "acme", "load": 101})).await.is(429);
    client
        .patch("/v1/resources/r", json!({"lanes": {"*": {"max": {"month": 1_001}}}}))
        .await
        .is(200);
    client.granted("r", json!({"lane": "acme", "load": 101})).await;
    client.granted("r", json!({"lane": "free", "load": 2_000})).await;
}
