//! Invalid lease ids, idempotency keys and loads that pass the HTTP layer's validation, and are
//! rejected by the Raft group.

use serde_json::json;

use crate::harness::{Node, concurrency};

#[tokio::test]
async fn an_unknown_resource_is_404_on_every_route() {
    let node = Node::start().await;
    let client = &node.client;
    for response in [
        client.get("/v1/resources/none").await,
        client.patch("/v1/resources/none", json!({"queue": {"max_waiting": 1}})).await,
        client.delete("/v1/resources/none").await,
        client.acquire("none", json!({})).await,
        client.acquire("none", json!({"wait_ms": 60000})).await,
        client.get("/v1/resources/none/stats").await,
        client.get("/v1/resources/none/leases?state=waiting").await,
    ] {
        response.problem(404, "resource-not-found").assert_detail(&["none"]);
        assert_eq!(response.body["resource"], "none");
    }
}

#[tokio::test]
async fn a_forged_or_truncated_lease_id_is_404() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(1)).await;
    let held = client.granted("r", json!({})).await;
    let id = held.id();
    let digits = id.strip_prefix("local.").unwrap();

    // Changes one digit of the id. The cases below cover both its sequence number and its hash.
    let flip = |at: usize| {
        let mut bytes = digits.as_bytes().to_vec();
        bytes[at] = if bytes[at] == b'0' { b'1' } else { b'0' };
        format!("local.{}", String::from_utf8(bytes).unwrap())
    };

    for invalid_id in [
        id[..id.len() - 1].to_owned(),
        format!("{id}0"),
        digits.to_owned(),
        format!("global.{digits}"),
        format!(".{digits}"),
        format!("local.{}", digits.to_uppercase()),
        format!("local.local.{digits}"),
        flip(12),
        flip(13),
        flip(19),
        "local.".to_owned(),
        ".".to_owned() + "x",
        "1".to_owned(),
        format!("local.{}", "z".repeat(20)),
        format!("local.{}", "0".repeat(20)),
        "%FF".to_owned(),
        "%20".to_owned(),
        "local.%C3%A9".to_owned(),
        "x".repeat(5000),
    ] {
        // An id without letters is the same in uppercase.
        if invalid_id == id {
            continue;
        }
        client.lease(&invalid_id).await.problem(404, "lease-not-found");
        client.release(&invalid_id).await.problem(404, "lease-not-found");
        client.extend(&invalid_id, json!({"ttl_ms": 1})).await.problem(404, "lease-not-found");
    }

    let unchanged = client.lease(&id).await;
    assert_eq!((unchanged.str("state"), unchanged.u64("log_index")), ("held", held.log_index()));
    assert_eq!(client.stats("r").await["held"], 1);
}

#[tokio::test]
async fn rejected_requests_do_not_change_the_state() {
    let node = Node::start().await;
    let client = &node.client;
    let limits = json!({
        "slots": {"kind": "concurrency", "quota": 1},
        "tokens": {"kind": "rate", "quota": 10, "window_ms": 60000, "cost": "tokens"}
    });
    client.create("r", limits).await;
    let load = json!({"load": {"tokens": 1}});
    let held = client.post_idempotent("/v1/resources/r/acquire", "k", load.clone()).await;
    let before = client.stats("r").await;
    let leases = client.leases("r", "held").await;

    // The limit `tokens` counts a dimension, so the load must be a map.
    let scalar = client.acquire("r", json!({"load": 1})).await;
    scalar.problem(400, "bad-request").assert_detail(&["tokens", "map"]);
    client
        .acquire("r", json!({}))
        .await
        .problem(400, "bad-request")
        .assert_detail(&["tokens", "map"]);
    client
        .acquire("r", json!({"load": {"tokens": 11}}))
        .await
        .problem(422, "load-exceeds-capacity")
        .assert_detail(&["tokens", "10"]);
    client.acquire("r", load.clone()).await.problem(429, "limit-exceeded");
    for (path, body) in [
        ("/v1/resources/r/acquire", json!({"load": {"tokens": 2}})),
        ("/v1/resources/r/acquire", json!({"load": {"tokens": 1}, "priority": 4})),
    ] {
        client.post_idempotent(path, "k", body).await.problem(422, "idempotency-conflict");
    }
    let after = client.stats("r").await;
    for field in ["queue_depth", "queue_load", "held", "limits"] {
        assert_eq!(after[field], before[field], "{field}");
    }
    assert_eq!(client.leases("r", "held").await.len(), leases.len());
    assert_eq!(
        client.post_idempotent("/v1/resources/r/acquire", "k", load).await.is(200).id(),
        held.id()
    );
}
