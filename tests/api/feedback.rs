//! Usage reports, warnings, pauses and provider feedback, and how monitoring shows them.

use std::time::Duration;

use serde_json::{Value, json};

use super::metrics::samples;
use super::requests::{node_with, wait_for_state};
use crate::harness::{Client, Node, bare_client, concurrency, eventually, rate};

const PAUSE: &str = "/v1/resources/r/pause";
const RESUME: &str = "/v1/resources/r/resume";
const HOUR_MS: u64 = 3_600_000;

/// Returns the hourly limits `itpm` and `otpm`, which count the dimensions `input` and `output`.
fn input_and_output_limits() -> Value {
    let limit = |cost| json!({"kind": "rate", "quota": 1000, "window_ms": HOUR_MS, "cost": cost});
    json!({"itpm": limit("input"), "otpm": limit("output")})
}

fn release_path(id: &str) -> String {
    format!("/v1/leases/{id}/release")
}

/// Returns the units that a limit of `r` counts as used.
async fn used(client: &Client, limit: &str) -> Value {
    client.stats("r").await["limits"][limit]["used"].clone()
}

#[tokio::test]
async fn a_pause_queues_waiters_and_rejects_the_rest_until_it_is_resumed() {
    let node = node_with(concurrency(5)).await;
    let client = &node.client;
    let held = client.granted("r", json!({})).await;

    let paused = client.post_idempotent(PAUSE, "p", json!({"reason": "maintenance"})).await;
    assert_eq!(paused.is(200).body["paused"], json!({"reason": "maintenance", "cause": "manual"}));
    // A pause does not change the definition, so the version stays the same.
    assert_eq!(paused.u64("version"), 1);
    assert_eq!(client.stats("r").await["paused"], paused.body["paused"]);
    assert_eq!(client.get("/v1/resources").await.body["items"][0]["paused"], paused.body["paused"]);

    let rejected = client.acquire("r", json!({})).await;
    assert_eq!(rejected.problem(429, "paused").u64("retry_after_ms"), 60_000);
    assert_eq!(rejected.header("retry-after"), Some("60"));
    let batch = json!({"items": [{"resource": "r"}, {"resource": "r", "wait_ms": 60_000}]});
    let items = &client.post("/v1/acquire:batch", batch).await.body["items"];
    assert_eq!((&items[0]["code"], &items[1]["status"]), (&json!("paused"), &json!(202)));
    client.extend(&held.id(), json!({})).await.is(200);

    assert!(client.post(RESUME, json!({})).await.is(200).body.get("paused").is_none());
    wait_for_state(client, items[1]["id"].as_str().unwrap(), "held").await;
    // A retry of the pause must not pause the resource again.
    client.post_idempotent(PAUSE, "p", json!({"reason": "maintenance"})).await.is(200);
    client.granted("r", json!({})).await;

    // A pause with a duration ends without a resume.
    let timed = client.post(PAUSE, json!({"for_ms": 200})).await;
    assert_eq!(timed.body["paused"]["remaining_ms"], 200);
    client.granted("r", json!({"wait_ms": 10_000})).await;
}

#[tokio::test]
async fn if_pause_protects_a_manual_pause_that_the_client_has_not_read() {
    let node = node_with(concurrency(5)).await;
    let client = &node.client;
    // A provider's pause comes and goes, and is no conflict.
    let lease = client.granted("r", json!({})).await;
    client
        .release_with(&lease, json!({"outcome": "throttled", "retry_after_ms": 60_000}))
        .await
        .is(200);
    let throttled = client.stats("r").await["paused"].clone();
    let first = json!({"reason": "unpaid", "if_pause": {}});
    let paused =
        client.post_idempotent(PAUSE, "p", first.clone()).await.is(200).body["paused"].clone();
    client.post_idempotent(PAUSE, "p", first).await.is(200);

    let timed = json!({"cause": "manual", "reason": "unpaid", "remaining_ms": 1});
    for seen in [json!({}), throttled, json!({"cause": "manual"}), timed] {
        client
            .post(PAUSE, json!({"for_ms": 1, "if_pause": seen}))
            .await
            .problem(409, "pause-conflict");
        client.post(RESUME, json!({"if_pause": seen})).await.problem(409, "pause-conflict");
    }
    assert_eq!(client.stats("r").await["paused"], paused);

    client.post(PAUSE, json!({"for_ms": HOUR_MS, "if_pause": paused})).await.is(200);
    let seen = client.stats("r").await["paused"].clone();
    // The second resume finds no pause, which is no conflict either.
    for _attempt in 0..2 {
        assert!(
            client
                .post(RESUME, json!({"if_pause": seen}))
                .await
                .is(200)
                .body
                .get("paused")
                .is_none()
        );
    }
}

#[tokio::test]
async fn bad_pauses_and_reports_are_rejected_with_their_cause() {
    let node =
        node_with(json!({"slots": concurrency(1)["slots"], "tpm": rate(9, 1000)["tpm"]})).await;
    let client = &node.client;
    for (body, expected) in [
        (json!({"for_ms": 0}), "for_ms"),
        (json!({"reason": "x".repeat(257)}), "reason"),
        (json!({"until": 1}), "until"),
        (json!({"if_pause": false}), "if_pause"),
        (json!({"if_pause": {"until": 1}}), "until"),
    ] {
        client.post(PAUSE, body).await.problem(400, "bad-request").assert_detail(&[expected]);
    }
    client.post("/v1/resources/none/pause", json!({})).await.problem(404, "resource-not-found");

    let id = client.granted("r", json!({})).await.id();
    for (body, expected) in [
        (json!({"outcome": "slow"}), "throttled"),
        (json!({"retry_after_ms": -1}), "retry_after_ms"),
        (json!({"observed": {"none": {"remaining": 1}}}), "none"),
        (json!({"observed": {"slots": {"remaining": 1}}}), "slots"),
        (json!({"observed": {"tpm": {"remaining": -1}}}), "remaining"),
        (json!({"observed": {"tpm": {"remaining": 1, "reset": 1}}}), "reset"),
    ] {
        client
            .extend(&id, body.clone())
            .await
            .problem(400, "bad-request")
            .assert_detail(&[expected]);
        client
            .post(&release_path(&id), body)
            .await
            .problem(400, "bad-request")
            .assert_detail(&[expected]);
    }
    assert_eq!(client.lease(&id).await.str("state"), "held");
}

#[tokio::test]
async fn every_route_rejects_an_invalid_limit_or_reset_in_an_observation() {
    let node = node_with(rate(1000, HOUR_MS)).await;
    let client = &node.client;
    let id = client.granted("r", json!({"load": 0})).await.id();
    for (field, value) in [
        ("limit", json!(0)),
        ("limit", json!((1_u64 << 53) + 1)),
        ("limit", json!(-1)),
        ("reset_ms", json!(31 * 24 * HOUR_MS + 1)),
        ("reset_ms", json!("1s")),
    ] {
        let mut report = json!({"observed": {"tpm": {"remaining": 5, field: value}}});
        let released = client.post(&release_path(&id), report.clone()).await.body;
        let extended = client.extend(&id, report.clone()).await.body;
        report["id"] = json!(id);
        let batch = client.post("/v1/release:batch", json!({"items": [report]})).await.body;
        for problem in [&released, &extended, batch["items"].get(0).unwrap_or(&batch)] {
            let names_field =
                problem["detail"].to_string().contains(&format!("observed.tpm.{field}"));
            assert!(problem["status"] == 400 && names_field, "{field} {value}: {problem}");
        }
    }
    assert_eq!(client.release(&id).await.is(200).str("state"), "released");
}

#[tokio::test]
async fn an_extend_with_a_report_keeps_the_ttl_and_lowers_the_remaining_units() {
    let node = node_with(rate(1000, HOUR_MS)).await;
    let client = &node.client;
    let id = client.granted("r", json!({"load": 100, "ttl_ms": 600_000})).await.id();

    // `used` is the total so far, so repeating the report adds nothing.
    for _ in 0..2 {
        let lease = client.extend(&id, json!({"used": 300})).await;
        assert!(lease.is(200).u64("expires_in_ms") > 500_000, "the TTL fell to the 60 s default");
        assert_eq!(used(client, "tpm").await, 300);
    }
    // `observed` is the remaining quota that the provider reported.
    client.extend(&id, json!({"observed": {"tpm": {"remaining": 50}}})).await.is(200);
    assert_eq!(client.stats("r").await["limits"]["tpm"]["remaining"], 50);
}

#[tokio::test]
async fn a_misspelled_dimension_in_a_report_keeps_its_charge_and_gets_a_warning() {
    let node = node_with(input_and_output_limits()).await;
    let client = &node.client;
    let assert_warns = |body: &Value| {
        let warning = body["warnings"][0].as_str().unwrap_or_default();
        assert!(warning.contains("inptu") && warning.contains("input, output"), "{body}");
    };
    let typo = json!({"inptu": 5});

    let id = &client.granted("r", json!({"load": {"input": 70}})).await.id();
    assert_warns(&client.extend(id, json!({"used": typo})).await.body);
    assert_warns(&client.post(&release_path(id), json!({"used": typo})).await.body);
    assert_eq!(used(client, "itpm").await, 70);
    let counted = async || (client.stats("r").await["recent"]["usage_warnings"] == 2).then_some(());
    eventually("the warnings are counted", counted).await;
}

#[tokio::test]
async fn a_request_limit_without_a_cost_gets_a_warning() {
    let node = Node::start().await;
    let client = &node.client;
    // A limit without a `cost` counts the load. That gets a warning only if its name suggests that
    // it should count requests, as `rpm` does.
    let limit = &rate(400, 60_000)["tpm"];
    let created = client.create("r", json!({"rpm": limit, "tpm": limit})).await;
    let warnings = created.body["warnings"].as_array().unwrap();
    assert!(matches!(&warnings[..], [one] if one.as_str().unwrap().contains("\"rpm\"")));
    client
        .acquire("r", json!({"load": 401}))
        .await
        .problem(422, "load-exceeds-capacity")
        .assert_detail(&["cost"]);

    // A patch gets the warning only if it adds such a rate limit.
    for (patch, has_warning) in [
        (json!({"rpm": {"quota": 500}}), false),
        (json!({"rpm": {"cost": "load"}}), false),
        (json!({"requests_per_day": limit}), true),
        (json!({"requests": concurrency(1)["slots"]}), false),
    ] {
        let patched = client.patch("/v1/resources/r", json!({"limits": patch})).await;
        assert_eq!(patched.is(200).body.get("warnings").is_some(), has_warning, "{patch}");
    }
}

#[tokio::test]
async fn a_limit_on_a_dimension_that_no_request_uses_gets_a_warning() {
    let limit = |cost| json!({"kind": "rate", "quota": 999, "window_ms": 60_000, "cost": cost});
    let limits = json!({
        "tpm": limit("load"), "itpm": limit("input_tokens"), "otpm": limit("output"),
        "ppm": limit("pages"), "ppd": limit("pages"),
    });
    let node = node_with(limits).await;
    let grant = async |load: Value| node.client.granted("r", json!({"load": load})).await.body;

    // A node warns from the tenth load that omits a dimension which nothing has named so far.
    // `input` is an alias of `input_tokens`, and the release names `output`, so only `pages` is
    // missing. The first load and the loop make nine omissions, because empty loads do not count.
    let id = grant(json!({"input": 1})).await["id"].take();
    let release = release_path(id.as_str().unwrap());
    node.client.post(&release, json!({"used": {"output": 1}})).await.is(200);
    for _ in 0..8 {
        for load in [json!({"input": 1}), json!({})] {
            assert_eq!(grant(load).await["warnings"], Value::Null);
        }
    }
    let warnings = grant(json!({"input": 1})).await["warnings"].take();
    let warnings = warnings.as_array().unwrap();
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    for (warning, limit) in warnings.iter().zip(["\"ppd\"", "\"ppm\""]) {
        let warning = warning.as_str().unwrap();
        assert!(warning.contains(limit) && warning.contains("\"pages\""), "{warning}");
    }

    // Once a load has named the dimension, even with 0 units, the warnings stop.
    for load in [json!({"pages": 0}), json!({"input": 1})] {
        assert_eq!(grant(load).await["warnings"], Value::Null);
    }
}

#[tokio::test]
async fn a_patch_that_sets_a_quota_without_its_burst_gets_a_warning() {
    let node = Node::start().await;
    let bucket = json!({
        "kind": "rate", "algorithm": "token_bucket", "quota": 90_000, "window_ms": 60_000, "burst": 3600,
    });
    // A resource without a preset's settings has a burst that its owner chose, and gets no warning.
    node.client.create("own", json!({"tpm": bucket})).await;
    let own = node.client.patch("/v1/resources/own", json!({"limits": {"tpm": {"quota": 9000}}}));
    assert_eq!(own.await.is(200).body["warnings"][0].as_str(), None);

    // Headroom makes this resource look like a preset. The patches apply in order. One gets a
    // warning if it sets only the quota, and leaves an explicit burst that differs from that quota.
    let preset = json!({"limits": {"tpm": bucket}, "feedback": {"headroom_percent": 5}});
    node.client.put("/v1/resources/r", preset).await.is(201);
    for (patch, has_warning) in [
        (json!({"quota": 9000}), true),
        (json!({"window_ms": 30_000}), false),
        (json!({"quota": 3600}), false),
        (json!({"quota": 9000, "burst": 360}), false),
        (json!({"burst": null}), false),
        (json!({"quota": 100}), false),
    ] {
        let patched = node.client.patch("/v1/resources/r", json!({"limits": {"tpm": patch}})).await;
        let warning = patched.is(200).body["warnings"][0].as_str();
        let names_burst = warning.map(|text| text.contains("keeps its burst of 3600"));
        assert_eq!(names_burst, has_warning.then_some(true), "{patch}");
    }
}

#[tokio::test]
async fn feedback_and_overdraft_are_stored_and_a_default_overdraft_is_omitted() {
    let node = Node::start().await;
    let client = &node.client;
    let tpm = json!({
        "kind": "rate", "algorithm": "token_bucket", "quota": 1000, "window_ms": HOUR_MS,
        "burst": 100, "overdraft": true,
    });
    let body = json!({"limits": {"tpm": tpm}, "feedback": {"headroom_percent": 4}});
    let created = client.put("/v1/resources/r", body).await;
    assert_eq!(
        created.is(201).body["feedback"],
        json!({"max_pause_ms": 60_000, "headroom_percent": 4})
    );
    assert_eq!(created.body["limits"]["tpm"]["overdraft"], true);
    // With `overdraft`, a load above the burst of 100 can be granted.
    client.granted("r", json!({"load": 900})).await;

    let patch = json!({"limits": {"tpm": {"overdraft": null}}, "feedback": {"max_pause_ms": 0}});
    let patched = client.patch("/v1/resources/r", patch).await;
    assert_eq!(patched.is(200).body["feedback"], json!({"max_pause_ms": 0, "headroom_percent": 4}));
    assert!(patched.body["limits"]["tpm"].get("overdraft").is_none());
    let too_much = json!({"feedback": {"headroom_percent": 51}});
    client
        .patch("/v1/resources/r", too_much)
        .await
        .problem(400, "bad-request")
        .assert_detail(&["0 to 50"]);
}

/// Reads an event stream up to the first event of this kind, and returns the text so far.
async fn read_until(stream: &mut reqwest::Response, kind: &str) -> String {
    let mut text = String::new();
    while !text.contains(&format!("event: {kind}\n")) {
        let chunk = tokio::time::timeout(Duration::from_secs(10), stream.chunk()).await;
        text += &String::from_utf8_lossy(&chunk.expect(kind).unwrap().unwrap());
    }
    text
}

#[tokio::test]
async fn a_providers_429_shows_in_stats_series_metrics_and_events() {
    let node = node_with(rate(1000, HOUR_MS)).await;
    let client = &node.client;
    let mut events = bare_client().get(format!("{}/v1/events", node.url())).send().await.unwrap();

    let first = client.granted("r", json!({"load": 100})).await.id();
    let second = client.granted("r", json!({"load": 20})).await.id();
    let items = json!([{"id": first, "used": 30, "outcome": "throttled", "retry_after_ms": 50_000}, {"id": second}]);
    let released = client.post("/v1/release:batch", json!({"items": items})).await;
    assert_eq!(released.body["items"][0]["refunded"], json!({"tpm": 70}));

    // The leases reserved 100 + 20 units. The first reported 30, and the second keeps its 20.
    let expected = json!({
        "timed_out": 0, "throttled": 1, "usage_warnings": 0, "load_reserved": 120, "load_used": 50,
    });
    let counted =
        async || Some(client.stats("r").await).filter(|stats| stats["recent"] == expected);
    assert_eq!(
        eventually("the stats count the 429", counted).await["paused"]["cause"],
        "throttled"
    );

    let sum = |row: &Value| row.as_array().into_iter().flatten().filter_map(Value::as_u64).sum();
    let series = eventually("the series count the 429", async || {
        let series = client.get("/v1/stats?range=1m").await.body;
        let columns = ["throttled", "load_reserved", "load_used"];
        let sums = |counts: &Value| -> [u64; 3] { columns.map(|column| sum(&counts[column])) };
        let is_complete =
            [&series["resources"]["r"], &series["total"]].map(sums) == [[1, 120, 50]; 2];
        is_complete.then_some(series)
    });
    assert_eq!(series.await["resources"]["r"]["paused"]["cause"], "throttled");

    let metrics = client.get("/metrics").await.text;
    for (name, value) in [("throttled_total", 1.0), ("load_used_total", 50.0), ("paused", 1.0)] {
        let total: f64 =
            samples(&metrics, &format!("ratequeue_{name}")).iter().map(|(_, n)| n).sum();
        assert_eq!(total, value, "{name}");
    }

    client.post(RESUME, json!({})).await.is(200);
    client.delete("/v1/resources/r").await.is(204);
    let current = read_until(&mut events, "deleted").await;
    assert!(current.contains("\"used\":30") && current.contains("\"cause\":\"throttled\""));
    for kind in ["event: throttled", "event: paused", "event: resumed"] {
        assert!(current.contains(kind), "{kind}\n{current}");
    }
}
