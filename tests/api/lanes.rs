//! Lanes: their settings, their errors, and how they are reported.

use std::time::Duration;

use ratequeue_api::client::{self, EventMessage, EventsRequest};
use serde_json::{Value, json};

use super::metrics::{sample, samples};
use crate::harness::{Client, Node, concurrency, eventually, rate};

const HOUR_MS: u64 = 3_600_000;

/// Starts a node whose resource `r` has these limits and lanes.
async fn node_with_lanes(limits: Value, lanes: Value) -> Node {
    let node = Node::start().await;
    node.client.put("/v1/resources/r", json!({"limits": limits, "lanes": lanes})).await.is(201);
    node
}

/// Adds `count` waiters to a lane of `r`.
async fn enqueue(client: &Client, lane: &str, count: usize) {
    let item = json!({"resource": "r", "lane": lane, "wait_ms": 60_000});
    let batch = client.post("/v1/acquire:batch", json!({"items": vec![item; count]})).await;
    for item in batch.is(200).body["items"].as_array().unwrap() {
        assert_eq!((&item["status"], &item["lane"]), (&json!(202), &json!(lane)), "{item}");
    }
}

#[tokio::test]
async fn the_errors_of_a_lanes_ceiling_and_max_waiting_name_their_cause() {
    let lanes = json!({"*": {"max": {"tpm": 50}, "max_waiting": 1}});
    let node = node_with_lanes(rate(100, HOUR_MS), lanes).await;
    let client = &node.client;
    let acquire = async |lane, load| client.acquire("r", json!({"lane": lane, "load": load})).await;

    // Lane `a` has the settings of `*`: a ceiling of 50, and at most one waiter.
    acquire("a", 51).await.problem(422, "load-exceeds-capacity");
    acquire("a", 50).await.is(200);
    let over = acquire("a", 1).await;
    assert_eq!(over.problem(429, "limit-exceeded").body["violated"], json!(["lane:tpm"]));
    client.waiting("r", json!({"lane": "a"})).await;
    let full = client.acquire("r", json!({"lane": "a", "wait_ms": 1_000})).await;
    full.problem(429, "queue-full");
    assert_eq!(client.stats("r").await["head"]["violated"], json!(["lane:tpm"]));
}

#[tokio::test]
async fn lane_settings_are_shown_and_patched() {
    let lanes = json!({"a": {"weight": 4, "reserve": {"tpm": 2}}, "*": {"max": {"tpm": 5.0}}});
    let node = node_with_lanes(rate(100, HOUR_MS), lanes).await;
    let client = &node.client;
    let patch = async |lanes: Value| {
        let patched = client.patch("/v1/resources/r", json!({"lanes": lanes})).await;
        patched.is(200).body.get("lanes").cloned()
    };

    let stored = client.get("/v1/resources/r").await.body["lanes"].clone();
    let other = json!({"weight": 1, "max": {"tpm": 5}});
    assert_eq!(
        stored,
        json!({"a": {"weight": 4, "max": {"tpm": 5}, "reserve": {"tpm": 2}}, "*": other})
    );
    assert_eq!(
        patch(json!({"a": {"reserve": {"tpm": null}, "max_waiting": 7}, "*": null})).await,
        Some(json!({"a": {"weight": 4, "max": {}, "max_waiting": 7}}))
    );
    assert_eq!(patch(Value::Null).await, Some(json!({})));
}

#[tokio::test]
async fn the_error_for_an_invalid_lane_names_the_field() {
    let node = node_with_lanes(rate(100, HOUR_MS), json!({"a": {"reserve": {"tpm": 60}}})).await;
    let client = &node.client;
    let before = client.get("/v1/resources/r").await.body;
    let many: serde_json::Map<_, _> =
        (0..66).map(|n| (format!("l{n}"), json!({"weight": 2}))).collect();

    for (lanes, status, field) in [
        // The reserves add up to more than the quota of 100.
        (json!({"a": {"reserve": {"tpm": 60}}, "b": {"reserve": {"tpm": 41}}}), 422, "reserve"),
        // The resource has no limit `rpm`.
        (json!({"b": {"max": {"rpm": 1}}}), 422, "lanes.b.max.rpm"),
        (json!({"*": {"reserve": {"tpm": 1}}}), 422, "lanes.*.reserve"),
        // At most 64 lanes can be configured.
        (Value::Object(many), 422, "lanes"),
        (json!({"b": {"weight": 0}}), 400, "lanes.b.weight"),
        (json!({"b": {"max": {"tpm": 0}}}), 400, "lanes.b.max.tpm"),
        (json!({"b": {"max": {"TPM": 1}}}), 400, "lanes.b.max.TPM"),
        (json!({"b": {"wieght": 1}}), 400, "wieght"),
        (json!({"b c": {}}), 400, "lanes.b c"),
    ] {
        let put = json!({"limits": rate(100, HOUR_MS), "lanes": lanes});
        client.put("/v1/resources/r", put).await.is(status).assert_detail(&[field]);
        client
            .patch("/v1/resources/r", json!({"lanes": lanes}))
            .await
            .is(status)
            .assert_detail(&[field]);
    }
    // The quota cannot go below the reserve of 60.
    let lower = json!({"limits": {"tpm": {"quota": 59}}});
    client
        .patch("/v1/resources/r", lower)
        .await
        .problem(422, "invalid-resource")
        .assert_detail(&["reserve"]);
    for lane in ["", "*", "a b", &"x".repeat(129)] {
        client
            .acquire("r", json!({"lane": lane}))
            .await
            .problem(400, "bad-request")
            .assert_detail(&["lane"]);
    }
    assert_eq!(client.get("/v1/resources/r").await.body, before);
    assert_eq!(client.stats("r").await["held"], 0);
}

#[tokio::test]
async fn leases_and_events_name_their_lane() {
    let node = node_with_lanes(concurrency(2), json!({})).await;
    let client = &node.client;
    let reader = client::Client::new(&node.url(), None, Duration::from_secs(10)).unwrap();
    let mut events = reader.events(&EventsRequest::default());
    // Skip the `ready` message that opens the stream.
    events.next().await.unwrap();

    let named = client.granted("r", json!({"lane": "team/a"})).await;
    let default = client.granted("r", json!({"lane": "default"})).await;
    assert_eq!((named.str("lane"), default.body.get("lane")), ("team/a", None));
    client.acquire("r", json!({"lane": "b"})).await.problem(429, "limit-exceeded");
    client.release(&named.id()).await.is(200);
    assert_eq!(client.lease(&named.id()).await.str("lane"), "team/a");

    for (kind, lane) in [
        ("granted", Some("team/a")),
        ("granted", None),
        ("rejected", Some("b")),
        ("released", Some("team/a")),
    ] {
        let EventMessage::Event(event) = events.next().await.unwrap() else {
            panic!("expected a {kind} event")
        };
        assert_eq!((event.kind.as_str(), event.lane.as_deref()), (kind, lane));
    }
}

#[tokio::test]
async fn stats_and_metrics_have_a_bounded_number_of_lanes() {
    let lanes = json!({"idle": {"weight": 2}, "a": {"weight": 3}});
    let node = node_with_lanes(concurrency(41), lanes).await;
    let client = &node.client;
    client.granted("r", json!({"lane": "a", "load": 7})).await;
    for n in 0..40 {
        client.granted("r", json!({"lane": format!("user{n}"), "load": 2})).await;
    }
    enqueue(client, "user39", 3).await;

    let lanes = eventually("the grants are counted", || async {
        let stats = client.stats("r").await;
        (stats["lanes"]["user39"]["granted"] == 1).then(|| stats["lanes"].clone())
    })
    .await;
    // No lease has been released, so `granted` equals `held`.
    let lane = |weight, queue_depth, held, load| json!({"weight": weight, "queue_depth": queue_depth, "held": held, "granted": held, "granted_load": load});
    assert_eq!(lanes["idle"], lane(2, 0, 0, 0));
    assert_eq!(lanes["a"], lane(3, 0, 1, 7));
    assert_eq!(lanes["user39"], lane(1, 3, 1, 2));
    // The stats list the 2 configured lanes, and only 20 of the 40 others.
    assert_eq!(lanes.as_object().unwrap().len(), 22);

    let text = client.get("/metrics").await.text;
    let lane_sample = |name, lane: &str| sample(&text, name, &[&format!("lane=\"{lane}\"")]);
    // The metrics list the 2 configured lanes, and sum the 40 others as `(other)`.
    assert_eq!(samples(&text, "ratequeue_lane_held").len(), 3);
    assert_eq!(lane_sample("ratequeue_lane_granted_load_total", "a"), 7.0);
    assert_eq!(lane_sample("ratequeue_lane_granted_total", "(other)"), 40.0);
    assert_eq!(lane_sample("ratequeue_lane_held", "(other)"), 40.0);
    assert_eq!(lane_sample("ratequeue_lane_queue_depth", "(other)"), 3.0);
}
