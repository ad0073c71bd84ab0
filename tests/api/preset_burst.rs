//! The limits of a preset on a resource that is not adaptive.
//!
//! A preset sends token buckets whose burst is the whole quota, and marks them with `preset_burst`.
//! Without an adaptive pace such a bucket could admit twice its quota in a minute, so the server
//! stores it as a sliding window. A limit whose burst the user has edited stays a token bucket.

use serde_json::{Value, json};

use crate::harness::Node;

const PATH: &str = "/v1/resources/r";

/// Returns a resource definition whose only limit is a preset's `tpm` of 6,000, with `edits`
/// applied to that limit.
fn preset_with(edits: &Value) -> Value {
    let mut tpm = json!({
        "kind": "rate", "algorithm": "token_bucket", "window_ms": 60_000, "overdraft": true,
        "quota": 6000, "burst": 6000, "preset_burst": 6000,
    });
    tpm.as_object_mut().unwrap().extend(edits.as_object().unwrap().clone());
    json!({"limits": {"tpm": tpm}})
}

/// Returns `[algorithm, burst, overdraft]` of the limit `tpm`.
fn shape(resource: &Value) -> Value {
    let tpm = &resource["limits"]["tpm"];
    assert_eq!(tpm.get("preset_burst"), None, "clients of 0.1.0 reject unknown fields in a limit");
    json!([tpm["algorithm"], tpm["burst"], tpm["overdraft"]])
}

/// Returns the [`shape`] of a sliding window.
fn window() -> Value {
    json!(["sliding_window", null, null])
}

/// Returns the [`shape`] of a token bucket with overdraft.
fn bucket(burst: Option<u64>) -> Value {
    json!(["token_bucket", burst, true])
}

#[tokio::test]
async fn a_preset_limit_becomes_a_sliding_window_unless_its_burst_was_edited() {
    let node = Node::start().await;
    let client = &node.client;
    client.put(PATH, preset_with(&json!({}))).await.is(201);
    // Without an adaptive pace, the limit becomes a sliding window if it has `preset_burst`, and
    // its burst equals either that or its quota.
    for (edits, becomes_window) in [
        (json!({}), true),
        (json!({"quota": 3000}), true),
        (json!({"quota": 9000, "burst": 9000}), true),
        (json!({"burst": 100}), false),
        (json!({"burst": 12_000}), false),
        (json!({"burst": null}), false),
        (json!({"preset_burst": null}), false),
    ] {
        for adaptive in [false, true] {
            let mut body = preset_with(&edits);
            let burst = body["limits"]["tpm"]["burst"].as_u64();
            let expected = if becomes_window && !adaptive { window() } else { bucket(burst) };
            body["feedback"] = json!({"adaptive": adaptive});
            assert_eq!(shape(&client.patch(PATH, body.clone()).await.is(200).body), expected);
            assert_eq!(shape(&client.put(PATH, body).await.is(200).body), expected, "{edits}");
            assert_eq!(
                shape(&client.patch(PATH, preset_with(&edits)).await.is(200).body),
                expected
            );
        }
    }
}

#[tokio::test]
async fn a_patch_can_still_set_the_burst() {
    let node = Node::start().await;
    let client = &node.client;
    client.put(PATH, preset_with(&json!({}))).await.is(201);
    // The patches apply in order. Only the one that turns the window into a bucket gets a warning.
    for (change, expected, warns) in [
        (json!({"quota": 9000, "burst": 9000}), window(), false),
        (json!({"burst": 100}), bucket(Some(100)), true),
        (json!({"burst": 9000}), bucket(Some(9000)), false),
    ] {
        let patched = client.patch(PATH, json!({"limits": {"tpm": change}})).await;
        let body = &patched.is(200).body;
        assert_eq!((shape(body), body["warnings"][0].is_string()), (expected, warns), "{change}");
    }
}

#[tokio::test]
async fn turning_the_pace_off_keeps_a_full_burst_within_its_quota() {
    let node = Node::start().await;
    let client = &node.client;
    client.put(PATH, preset_with(&json!({}))).await.is(201);
    // Without the pace, a burst of 6,000 and a refill of 6,000 can admit 12,000 in one minute. A patch
    // converts such a bucket. A put that keeps it is rejected, also with another quota.
    for (burst, is_full) in [(6000, true), (100, false)] {
        let plain = preset_with(&json!({"burst": burst, "preset_burst": null}));
        let adaptive = json!({"limits": plain["limits"], "feedback": {"adaptive": true}});
        client.put(PATH, adaptive.clone()).await.is(200);
        let patched = client.patch(PATH, json!({"feedback": null})).await;
        let algorithm = if is_full { "sliding_window" } else { "token_bucket" };
        assert_eq!(patched.warns(&[]).body["limits"]["tpm"]["algorithm"], algorithm);

        let lower = json!({"quota": 5000, "burst": burst.min(5000), "preset_burst": null});
        let lower = preset_with(&lower);
        for body in [plain, lower] {
            client.put(PATH, adaptive.clone()).await.is(200);
            let put = client.put(PATH, body).await;
            if is_full {
                put.is(422).assert_detail(&["limits.tpm", "twice its quota", "sliding_window"]);
            } else {
                put.is(200).warns(&[]);
            }
            let is_adaptive = client.get(PATH).await.body["feedback"]["adaptive"] == true;
            assert_eq!(is_adaptive, is_full);
        }
        // No preset has these buckets, so their author has chosen them.
        for burst in [None, Some(30_000)] {
            client.put(PATH, adaptive.clone()).await.is(200);
            client
                .put(PATH, preset_with(&json!({"burst": burst, "preset_burst": null})))
                .await
                .is(200);
        }
    }
}

#[tokio::test]
async fn a_put_that_turns_the_pace_off_may_add_a_full_burst() {
    let node = Node::start().await;
    let paced = json!({"limits": {"slots": {"kind": "concurrency", "quota": 4}}, "feedback": {"adaptive": true}});
    node.client.put(PATH, paced).await.is(201);
    let put = node.client.put(PATH, preset_with(&json!({"preset_burst": null}))).await;
    assert_eq!(shape(&put.is(200).body), bucket(Some(6000)));
}

#[tokio::test]
async fn a_preset_limit_that_becomes_a_sliding_window_gets_a_warning() {
    let node = Node::start().await;
    let client = &node.client;
    let expected = ["(tpm) is a sliding window"];
    client.put(PATH, preset_with(&json!({}))).await.warns(&expected);
    client.patch(PATH, preset_with(&json!({}))).await.warns(&expected);
    client.put(PATH, preset_with(&json!({"burst": 100}))).await.warns(&[]);
}

#[tokio::test]
async fn a_patch_of_the_overdraft_keeps_the_window() {
    let node = Node::start().await;
    let client = &node.client;
    client.put(PATH, preset_with(&json!({}))).await.is(201);
    for (overdraft, expected) in [(json!(true), &["needs a burst"][..]), (json!(false), &[])] {
        let patched =
            client.patch(PATH, json!({"limits": {"tpm": {"overdraft": overdraft}}})).await;
        assert_eq!(shape(&patched.is(200).body), window());
        patched.warns(expected);
    }
}
