//! The bill of a lease that is unused, estimated, never delivered or reported late.

use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use crate::harness::billing::{cap, stable_day};
use crate::harness::{Client, Node, concurrency, eventually};

const ACQUIRE: &str = "/v1/resources/r/acquire";

/// A node with one slot on `r`, where a request costs 1,000, a unit of `input` 1, and a unit of
/// `cache_write` 2. The budget `money` counts the spend.
async fn priced_node() -> Node {
    stable_day().await;
    let node = Node::with_keys().await;
    node.client.create("money", cap(1_000_000, "spend")).await;
    let prices = json!({"one": 1_000_000_000, "input": 1_000_000, "cache_write": 2_000_000});
    let body =
        json!({"limits": concurrency(1), "budgets": ["money"], "prices": prices, "usage_days": 1});
    node.client.define("r", body).await;
    node
}

/// Returns the body of an acquire that costs 1,100: 1,000 for the request and 100 for its input.
fn request(ttl_ms: u64) -> Value {
    json!({"load": {"input": 100}, "wait_ms": 60_000, "hold_ms": 0, "ttl_ms": ttl_ms})
}

/// Waits until no lease is held, and returns the totals of the daily usage:
/// `[leases, estimated leases, spend, estimated spend]`. Also checks that the budget was charged
/// the same spend.
async fn totals(client: &Client) -> [u64; 4] {
    eventually("no lease is held", || async {
        (client.stats("r").await["held"] == 0).then_some(())
    })
    .await;
    let rows = client.daily_usage("").await;
    let sum = |field: &str| rows.iter().map(|row| row[field].as_u64().unwrap()).sum::<u64>();
    assert_eq!(client.cap_used("money").await, sum("spend"));
    ["leases", "estimated", "spend", "estimated_spend"].map(sum)
}

#[tokio::test]
async fn a_late_release_gives_the_same_bill_as_one_in_time() {
    // Each case is the body of a release, and the `totals` of one lease that is released with it.
    for (report, expected) in [
        // Without a report, the load is the estimate. The fee is known.
        (json!({}), [1, 1, 1_100, 100]),
        // Work that never started, or that the provider throttled, is not counted.
        (json!({"unused": true}), [0, 0, 0, 0]),
        (json!({"outcome": "throttled"}), [0, 0, 0, 0]),
        // Reported usage replaces the load, and is an estimate only if the client says so.
        (json!({"used": {"input": 7}}), [1, 0, 1_007, 0]),
        (json!({"used": {"input": 700}, "estimated": true}), [1, 1, 1_700, 1_700]),
        // The report omits `input`, which keeps its estimate of 100.
        (json!({"used": {"cache_write": 1}}), [1, 1, 1_102, 100]),
        // `images` has no price, so the lease keeps the spend of its load.
        (json!({"used": {"images": 1}}), [1, 1, 1_100, 100]),
        // `billed` is the complete usage. `cache_write_1h` is estimated at the price of `cache_write`.
        (json!({"billed": {"cache_write": 5}, "estimated": false}), [1, 0, 1_010, 0]),
        (json!({"billed": {"cache_write_1h": 5}}), [1, 1, 1_010, 10]),
    ] {
        let node = priced_node().await;
        let client = &node.client;
        // The first lease expires before its release, and the second is released in time.
        let late = client.granted("r", request(200)).await;
        assert_eq!(totals(client).await, [1, 1, 1_100, 1_100]);
        let timely = client.granted("r", request(60_000)).await;
        // Repeating the releases must not change the totals, which cover both leases.
        for _ in 0..2 {
            client.release_with(&late, report.clone()).await.problem(410, "lease-expired");
            assert_eq!(
                client.release_with(&timely, report.clone()).await.is(200).u64("spend"),
                expected[2]
            );
            assert_eq!(totals(client).await, expected.map(|sum| 2 * sum), "{report}");
        }
    }
}

#[tokio::test]
async fn an_unused_release_cannot_report_usage_and_is_still_billed_after_an_extend() {
    let node = priced_node().await;
    let client = &node.client;
    let lease = client.granted("r", request(60_000)).await;
    for (field, value) in [
        ("used", json!(0)),
        ("billed", json!({"input": 0})),
        ("counted", json!(1)),
        ("estimated", json!(true)),
        ("outcome", json!("failed")),
    ] {
        let invalid = client.release_with(&lease, json!({"unused": true, field: value})).await;
        invalid.problem(400, "bad-request").assert_detail(&["unused", field]);
    }
    // After an extend, the work may have started, so `unused` has no effect.
    client.extend(&lease.id(), json!({})).await.is(200);
    assert_eq!(client.release_with(&lease, json!({"unused": true})).await.str("state"), "released");
    assert_eq!(totals(client).await, [1, 1, 1_100, 1_100]);
}

#[tokio::test]
async fn a_grant_from_the_queue_is_charged_only_if_a_poll_delivered_it() {
    simulate!();
    let node = priced_node().await;
    let client = &node.client;
    let holder = client.granted("r", request(60_000)).await;
    // No client polls the first waiter, so only the second one is billed.
    client.post_idempotent(ACQUIRE, "gone", request(200)).await.is(202);
    let waiter = client.post_idempotent(ACQUIRE, "polls", request(2_000)).await;
    let path = format!("/v1/leases/{}?wait_ms=30000", waiter.is(202).id());
    let (polled, _) =
        tokio::join!(client.get(&path), client.release_with(&holder, json!({"unused": true})));
    assert_eq!(polled.str("state"), "held");
    assert_eq!(totals(client).await, [1, 1, 1_100, 1_100]);
}

#[tokio::test]
async fn a_grant_that_another_key_may_have_used_is_charged() {
    let node = priced_node().await;
    let (admin, owner) = (&node.client, node.client.scoped("acquire", &["*"]).await);
    let holder = admin.granted("r", request(60_000)).await;
    let waiter = owner.post_idempotent(ACQUIRE, "k", request(2_000)).await;
    admin.release_with(&holder, json!({"unused": true})).await.is(200);
    // The owner never polls, but the administrator's read delivers the grant. The lease expires,
    // and is billed because the administrator may have used it.
    assert_eq!(admin.get(&format!("/v1/leases/{}", waiter.id())).await.str("state"), "held");
    assert_eq!(totals(admin).await, [1, 1, 1_100, 1_100]);
}

/// `"extended": true` states that the client extended the lease before it started any work.
#[tokio::test]
async fn an_unused_release_with_extended_is_billed_only_if_an_extend_reported_usage() {
    let node = priced_node().await;
    let client = &node.client;
    let unused = json!({"unused": true, "extended": true});
    // Each case is the usage that the extends report, and the final `totals` of two leases: `late`
    // expires before its release, and `timely` is released in time.
    for (used, expected) in [(Value::Null, [0; 4]), (json!({"input": 7}), [2, 2, 2_200, 2_200])] {
        let late = client.granted("r", request(60_000)).await;
        client.extend(&late.id(), json!({"ttl_ms": 200, "used": used})).await.is(200);
        assert_eq!(totals(client).await, [1, 1, 1_100, 1_100]);
        let timely = client.granted("r", request(60_000)).await;
        client.extend(&timely.id(), json!({"used": used})).await.is(200);
        // `extended` is valid only with `unused`, and without a usage report.
        for (body, field) in [
            (json!({"extended": true}), "extended"),
            (json!({"extended": true, "unused": false}), "extended"),
            (json!({"extended": true, "unused": true, "counted": 0}), "counted"),
        ] {
            client
                .release_with(&timely, body)
                .await
                .problem(400, "bad-request")
                .assert_detail(&[field]);
        }
        for _ in 0..2 {
            client.release_with(&late, unused.clone()).await.problem(410, "lease-expired");
            client.release_with(&timely, unused.clone()).await.is(200);
            assert_eq!(totals(client).await, expected, "{used}");
        }
    }
}

#[tokio::test]
async fn a_retried_acquire_names_its_expired_lease() {
    let node = priced_node().await;
    let client = &node.client;
    let mut body = json!({"load": {"input": 100}, "ttl_ms": 1_000});
    // The response to this request is considered lost, so its lease expires.
    let lost = client.post_idempotent(ACQUIRE, "k", body.clone()).await;
    assert_eq!(totals(client).await, [1, 1, 1_100, 1_100]);

    let retried = client.post_idempotent(ACQUIRE, "k", body.clone()).await;
    assert_eq!(retried.problem(410, "lease-ended").str("lease"), lost.id());
    assert_eq!(retried.body.get("violated"), None);
    // A retry as an item of a batch names the lease too.
    (body["resource"], body["key"]) = (json!("r"), json!("k"));
    let batch = client.post_idempotent("/v1/acquire:batch", "b", json!({"items": [body]})).await;
    assert_eq!(batch.body["items"][0]["lease"], lost.id());
}

#[tokio::test]
async fn a_lease_that_a_delete_ends_is_in_the_report_with_its_charge() {
    let node = priced_node().await;
    let client = &node.client;
    client.granted("r", request(60_000)).await;
    client.delete("/v1/resources/r").await.is(204);
    assert_eq!(client.cap_used("money").await, 1_100);
    let has_row = async || client.daily_usage("").await.pop();
    let row = eventually("the row has its date", has_row).await;
    assert_eq!(["leases", "spend", "estimated_spend"].map(|it| &row[it]), [1, 1_100, 1_100]);
}
