//! Acquires that are granted, queued, rejected or retried.

use std::time::{Duration, Instant};

use ratequeue_api::header::{CANCEL, DEADLINE};
use ratequeue_test_clock::{bound, simulate};
use reqwest::Method;
use serde_json::json;

use super::requests::{
    GRANTED, WAITING, acquire_with_key, just_under, node_with, start_long_poll, wait_for_state,
};
use crate::harness::{ApiResponse, concurrency, rate};

#[tokio::test]
async fn a_grant_has_the_documented_fields_and_headers() {
    simulate!();
    let limits = json!({
        "tpm": {"kind": "rate", "algorithm": "token_bucket", "quota": 90000, "window_ms": 60000},
        "slots": {"kind": "concurrency", "quota": 20}
    });
    let node = node_with(limits).await;
    let start = Instant::now();
    let granted = node.client.granted("r", json!({"load": 48750, "ttl_ms": 30000})).await;
    granted.has_fields(&GRANTED);
    assert_eq!(granted.str("state"), "held");
    assert_eq!(granted.str("resource"), "r");
    assert!(
        granted.id().starts_with("local."),
        "a lease id starts with its group: {}",
        granted.id()
    );
    assert_eq!(granted.body["charged"], json!({"slots": 1, "tpm": 48750}));
    assert!(just_under(granted.u64("expires_in_ms"), 30_000), "{granted:?}");
    assert_eq!(granted.u64("waited_ms"), 0);
    assert_eq!(granted.u64("log_index"), granted.log_index());

    let list =
        |name| granted.header(name).unwrap().split(", ").map(str::to_owned).collect::<Vec<_>>();
    let mut policy = list("ratelimit-policy");
    policy.sort_unstable();
    assert_eq!(
        policy,
        [
            "\"slots\";q=20;qu=\"concurrent-requests\"",
            "\"tpm\";q=90000;w=60;ratequeue-unit=\"load\""
        ]
    );
    let mut remaining = list("ratelimit");
    remaining.sort_unstable();
    assert_eq!(remaining[0], "\"slots\";r=19");
    // `r` is the remaining units, and `t` the seconds until the reset. The grant leaves 90,000 -
    // 48,750 = 41,250 units, and the bucket refills a little before the response is built.
    let (units, seconds) =
        remaining[1].strip_prefix("\"tpm\";r=").unwrap().split_once(";t=").unwrap();
    let refilled = (start.elapsed().as_millis() + 1) * 90_000 / 60_000;
    assert!((41_250..=41_250 + refilled).contains(&units.parse::<u128>().unwrap()), "{units}");
    assert!((1..=60).contains(&seconds.parse::<u64>().unwrap()), "{seconds}");
}

#[tokio::test]
async fn an_acquire_with_an_empty_body_uses_the_defaults() {
    let node = node_with(rate(3, 3_600_000)).await;
    let client = &node.client;
    let path = "/v1/resources/r/acquire";
    let no_body = client.request(Method::POST, path, &[], None).await;
    let empty_object = client.acquire("r", json!({})).await;
    let lease = client.lease(&no_body.id()).await;
    for granted in [&no_body, &empty_object] {
        assert_eq!(granted.is(200).body["charged"], json!({"tpm": 1}));
        assert!(just_under(granted.u64("expires_in_ms"), 60_000), "{granted:?}");
    }
    assert_eq!((&lease.body["load"], lease.u64("priority")), (&json!(1), 5));
    assert_eq!(lease.body["metadata"], json!({}));
    // The third request uses up the quota. By default a request does not wait, so the fourth fails.
    client.granted("r", json!({})).await;
    client.acquire("r", json!({})).await.problem(429, "limit-exceeded");
}

#[tokio::test]
async fn charged_lists_the_nonzero_cost_of_each_limit() {
    let limits = json!({
        "input": {"kind": "rate", "quota": 100, "window_ms": 60000, "cost": "input_tokens"},
        "output": {"kind": "rate", "quota": 100, "window_ms": 60000, "cost": "output_tokens"},
        "all": {"kind": "rate", "quota": 100, "window_ms": 60000},
        "calls": {"kind": "rate", "quota": 100, "window_ms": 60000, "cost": "one"},
        "width": {"kind": "concurrency", "quota": 100, "cost": "load"}
    });

    let node = node_with(limits).await;
    let both =
        node.client.granted("r", json!({"load": {"input_tokens": 3, "output_tokens": 4}})).await;
    assert_eq!(
        both.body["charged"],
        json!({"input": 3, "output": 4, "all": 7, "calls": 1, "width": 7})
    );

    let one = node.client.granted("r", json!({"load": {"input_tokens": 5}})).await;
    assert_eq!(one.body["charged"], json!({"input": 5, "all": 5, "calls": 1, "width": 5}));
    let none = node.client.granted("r", json!({"load": {"input_tokens": 0, "others": 0}})).await;
    assert_eq!(none.body["charged"], json!({"calls": 1}));
    // A plain number is invalid, because some of the limits count a single dimension.
    let scalar = node.client.acquire("r", json!({"load": 7})).await;
    scalar.problem(400, "bad-request").assert_detail(&["input_tokens"]);
}

#[tokio::test]
async fn load_zero_is_charged_nothing() {
    let node = node_with(rate(1, 60000)).await;
    for _ in 0..3 {
        assert_eq!(node.client.granted("r", json!({"load": 0})).await.body["charged"], json!({}));
    }
}

#[tokio::test]
async fn a_request_still_waiting_after_hold_ms_gets_202_with_its_position() {
    simulate!();
    let node =
        node_with(json!({"slots": {"kind": "concurrency", "quota": 10, "cost": "load"}})).await;
    let client = &node.client;
    client.granted("r", json!({"load": 10})).await;
    let first = client.waiting("r", json!({"load": 3})).await;
    let second = client.waiting("r", json!({"load": 4})).await;

    let start = Instant::now();
    let third = client.acquire("r", json!({"load": 5, "wait_ms": 60000, "hold_ms": 300})).await;
    assert!(start.elapsed() >= Duration::from_millis(300), "the long poll ended before hold_ms");
    third.is(202).has_fields(&WAITING);
    assert_eq!(third.str("state"), "waiting");
    let queue_position =
        |response: &ApiResponse| (response.u64("position"), response.u64("load_ahead"));

    // The load ahead of a waiter is the sum of the earlier waiters' loads: 0, 3 and 3 + 4.
    assert_eq!(
        [queue_position(&first), queue_position(&second), queue_position(&third)],
        [(1, 0), (2, 3), (3, 7)]
    );
    assert!(
        (1..=1000).contains(&third.u64("retry_after_ms")),
        "the retry delay is not 1 to 1,000 ms, although only a concurrency limit blocks"
    );
    let location = third.header("location").unwrap();
    assert_eq!(location, format!("/v1/leases/{}", third.id()));
    let followed = client.get(location).await;
    assert_eq!(followed.is(200).id(), third.id());
    assert!(third.log_index() > second.log_index());
}

#[tokio::test]
async fn a_long_poll_returns_when_its_lease_is_granted() {
    let node = node_with(concurrency(1)).await;
    let client = &node.client;
    let held = client.granted("r", json!({})).await;
    let long_poll = start_long_poll(client, json!({"ttl_ms": 7000})).await;
    let released = client.release(&held.id()).await;
    let granted = long_poll.await.unwrap();
    granted.is(200).has_fields(&GRANTED);
    assert!(granted.u64("fencing_token") > held.u64("fencing_token"));
    assert_eq!(granted.u64("log_index"), granted.log_index());
    assert_eq!(granted.log_index(), released.is(200).log_index());
    assert!(granted.u64("expires_in_ms") <= 7000);
    assert_eq!(granted.body["charged"], json!({"slots": 1}));
    assert!(granted.header("ratelimit-policy").is_some());
}

#[tokio::test]
async fn a_request_that_cannot_wait_gets_429_with_the_violated_limits() {
    let node = node_with(json!({
        "tpm": {"kind": "rate", "quota": 10, "window_ms": 60000},
        "rpm": {"kind": "rate", "quota": 100, "window_ms": 60000, "cost": "one"},
        "slots": {"kind": "concurrency", "quota": 1}
    }))
    .await;
    let client = &node.client;
    let held = client.granted("r", json!({"load": 10})).await;
    let both = client.acquire("r", json!({"load": 1})).await;
    both.problem(429, "limit-exceeded").assert_detail(&["tpm", "slots"]);
    assert_eq!(both.body["violated"], json!(["slots", "tpm"]));
    assert_eq!(both.body["resource"], "r");
    let retry = both.u64("retry_after_ms");
    // `tpm` has capacity again when the first grant leaves its window, in about 60 s.
    assert!((50_000..=62_000).contains(&retry), "{retry}");
    assert_eq!(both.header("retry-after"), Some(retry.div_ceil(1000).to_string().as_str()));
    assert!(
        both.body["request_id"].as_str().is_some_and(|id| !id.is_empty()),
        "the server generated no request id"
    );
    // This panics unless the rejection has a `RateQueue-Log-Index` header.
    both.log_index();

    // A release frees the slot, but the rate charge stays.
    client.release(&held.id()).await.is(200);
    let rate = client.acquire("r", json!({"load": 1})).await;
    assert_eq!(rate.problem(429, "limit-exceeded").body["violated"], json!(["tpm"]));
    // With a higher `tpm` quota and the slot taken again, only `slots` blocks.
    client.patch("/v1/resources/r", json!({"limits": {"tpm": {"quota": 20}}})).await.is(200);
    client.granted("r", json!({"load": 0})).await;
    let slots = client.acquire("r", json!({"load": 0})).await;
    assert_eq!(slots.problem(429, "limit-exceeded").body["violated"], json!(["slots"]));
    assert!((1..=1000).contains(&slots.u64("retry_after_ms")));
    assert_eq!(slots.header("retry-after"), Some("1"));
}

#[tokio::test]
async fn a_request_that_only_the_queue_blocks_gets_429_with_that_cause() {
    let node =
        node_with(json!({"slots": {"kind": "concurrency", "quota": 10, "cost": "load"}})).await;
    let client = &node.client;
    client.granted("r", json!({"load": 6})).await;
    client.waiting("r", json!({"load": 5})).await;
    // A load of 1 would fit into the 4 free slots, but the larger request is ahead of it.
    let small = client.acquire("r", json!({"load": 1})).await;
    assert_eq!(small.problem(429, "limit-exceeded").body["violated"], json!(["queue"]));
}

#[tokio::test]
async fn an_expired_wait_is_429() {
    simulate!();
    let node = node_with(concurrency(1)).await;
    let client = &node.client;
    client.granted("r", json!({})).await;
    let body = json!({"wait_ms": 400});
    let start = Instant::now();
    let timed_out = acquire_with_key(client, "k", body.clone()).await;
    timed_out.problem(429, "wait-timeout");
    assert!(start.elapsed() >= Duration::from_millis(400));
    assert_eq!(timed_out.body["violated"], json!(["slots"]));
    assert_eq!(timed_out.header("retry-after"), Some("1"));
    assert!(timed_out.u64("retry_after_ms") >= 1);
    // The ended lease is retained, so a retry gets the same error. It has also left the queue.
    acquire_with_key(client, "k", body).await.problem(429, "wait-timeout");
    assert_eq!(client.stats("r").await["queue_depth"], 0);

    // A wait above the resource's `max_wait_ms` is lowered to that maximum. The request asks for
    // 31 days, the longest valid wait. With a maximum of 0, a request is not queued at all.
    client.patch("/v1/resources/r", json!({"queue": {"max_wait_ms": 200}})).await.is(200);
    client.acquire("r", json!({"wait_ms": 2_678_400_000_u64})).await.problem(429, "wait-timeout");
    client.patch("/v1/resources/r", json!({"queue": {"max_wait_ms": 0}})).await.is(200);
    client.acquire("r", json!({"wait_ms": 1000})).await.problem(429, "limit-exceeded");
}

#[tokio::test]
async fn a_full_queue_is_429() {
    let node = node_with(concurrency(1)).await;
    let client = &node.client;
    client.patch("/v1/resources/r", json!({"queue": {"max_waiting": 2}})).await.is(200);
    client.granted("r", json!({})).await;
    client.waiting("r", json!({})).await;
    client.waiting("r", json!({})).await;
    let full = client.acquire("r", json!({"wait_ms": 1000})).await;
    full.problem(429, "queue-full");
    assert_eq!(full.body["violated"], json!(["slots"]));
    assert!(full.header("retry-after").is_some() && full.u64("retry_after_ms") >= 1);
}

#[tokio::test]
async fn retrying_the_acquire_of_an_ended_lease_returns_410() {
    let node = node_with(concurrency(1)).await;
    let client = &node.client;
    let released = acquire_with_key(client, "a", json!({})).await;
    client.release(&released.id()).await.is(200);
    let body = json!({"ttl_ms": 50});
    let expired = acquire_with_key(client, "b", body.clone()).await;

    wait_for_state(client, &expired.id(), "expired").await;
    client.granted("r", json!({})).await;
    let waiting = json!({"wait_ms": 60000, "hold_ms": 0});
    let cancelled = acquire_with_key(client, "c", waiting.clone()).await;
    client.release(&cancelled.id()).await.is(200);

    for (key, body, state) in
        [("a", json!({}), "released"), ("b", body, "expired"), ("c", waiting, "cancelled")]
    {
        let ended = acquire_with_key(client, key, body).await;
        ended.problem(410, "lease-ended");
        assert_eq!(ended.str("state"), state);
        assert_eq!(ended.str("request_id"), key);
    }
}

#[tokio::test]
async fn a_load_that_can_never_fit_is_422() {
    let node = node_with(json!({
        "tpm": {"kind": "rate", "algorithm": "token_bucket", "quota": 10, "window_ms": 1000, "burst": 5},
        "slots": {"kind": "concurrency", "quota": 8, "cost": "load"}
    }))
    .await;
    let client = &node.client;
    let bucket = client.acquire("r", json!({"load": 6, "wait_ms": 60000})).await;
    // The error names the limit, the load and the bucket's burst.
    bucket.problem(422, "load-exceeds-capacity").assert_detail(&["tpm", "6", "5"]);
    client.granted("r", json!({"load": 5})).await;

    // Lowering a limit below a waiter's load rejects the waiter with the same error.
    let long_poll = start_long_poll(client, json!({"load": 4})).await;
    client.patch("/v1/resources/r", json!({"limits": {"slots": {"quota": 3}}})).await.is(200);
    long_poll.await.unwrap().problem(422, "load-exceeds-capacity").assert_detail(&["slots"]);
}

#[tokio::test]
async fn the_same_idempotency_key_returns_the_same_lease() {
    let node = node_with(concurrency(1)).await;
    let client = &node.client;
    let body = json!({"load": 1, "metadata": {"job": "42"}});
    let first = acquire_with_key(client, "k", body.clone()).await;

    let requests: Vec<_> = (0..8)
        .map(|_| {
            let (client, body) = (client.clone(), body.clone());
            tokio::spawn(async move { acquire_with_key(&client, "k", body).await })
        })
        .collect();

    for request in requests {
        let retried = request.await.unwrap();
        assert_eq!(retried.is(200).id(), first.id());
        for field in ["fencing_token", "log_index", "charged", "waited_ms"] {
            assert_eq!(retried.body[field], first.body[field], "{field}");
        }
        assert_eq!(retried.log_index(), first.log_index());
    }

    assert_eq!(client.stats("r").await["held"], 1);
    // Reusing the key with a different value in any of these fields is a conflict.
    for (field, value) in [
        ("load", json!(2)),
        ("wait_ms", json!(1)),
        ("ttl_ms", json!(1)),
        ("priority", json!(0)),
        ("metadata", json!({"job": "43"})),
    ] {
        let mut other = body.clone();
        other[field] = value;
        let response = acquire_with_key(client, "k", other).await;
        response.problem(422, "idempotency-conflict");
        assert_eq!(response.str("request_id"), "k");
    }

    // Reusing the key for another resource is also a conflict.
    client.create("s", concurrency(1)).await;
    client
        .post_idempotent("/v1/resources/s/acquire", "k", body)
        .await
        .problem(422, "idempotency-conflict");
}

#[tokio::test]
async fn all_long_polls_with_one_idempotency_key_get_the_grant() {
    let node = node_with(concurrency(1)).await;
    let client = &node.client;
    let held = client.granted("r", json!({})).await;
    let body = |hold_ms: u64| json!({"wait_ms": 60000, "hold_ms": hold_ms});
    let waiter = acquire_with_key(client, "k", body(0)).await;
    waiter.is(202);

    // `hold_ms` is not part of a request's identity, so these requests do not conflict.
    let requests: Vec<_> = [20000, 25000, 30000]
        .map(|hold_ms| {
            let client = client.clone();
            tokio::spawn(async move { acquire_with_key(&client, "k", body(hold_ms)).await })
        })
        .into();

    // This short poll gives the long polls time to arrive. They must stay open when it times out.
    acquire_with_key(client, "k", body(200)).await.is(202);
    client.release(&held.id()).await.is(200);

    for request in requests {
        let granted = request.await.unwrap();
        assert_eq!(granted.is(200).id(), waiter.id());
    }

    assert_eq!(client.stats("r").await["held"], 1);
}

#[tokio::test]
async fn requests_without_an_idempotency_key_get_separate_leases() {
    let node = node_with(concurrency(2)).await;
    let first = node.client.granted("r", json!({})).await;
    let second = node.client.granted("r", json!({})).await;
    assert_ne!(first.id(), second.id());
    assert!(second.u64("fencing_token") > first.u64("fencing_token"));
    // Two rejected requests also get different request ids.
    let rejected = node.client.acquire("r", json!({})).await;
    assert_ne!(
        rejected.str("request_id"),
        node.client.acquire("r", json!({})).await.str("request_id")
    );
}

#[tokio::test]
async fn a_malformed_header_is_rejected_and_a_long_poll_ends_before_its_deadline() {
    simulate!();
    let node = node_with(rate(1, 3_600_000)).await;
    let client = &node.client;
    for header in [(CANCEL, "true"), (DEADLINE, "1s"), (DEADLINE, "-1")] {
        let rejected = client.acquire_with("r", "a", header, json!({})).await;
        rejected.problem(400, "bad-request").assert_detail(&["RateQueue-"]);
    }
    let keyless =
        client.request(Method::POST, "/v1/resources/r/acquire", &[(CANCEL, "unused")], None).await;
    keyless.problem(400, "bad-request").assert_detail(&["Idempotency-Key"]);

    client.granted("r", json!({})).await;
    let (sent, body) = (Instant::now(), json!({"wait_ms": 7_200_000}));
    client.acquire_with("r", "b", (DEADLINE, "2000"), body).await.is(202);
    assert!(
        (Duration::from_millis(1_500)..bound(Duration::from_secs(10))).contains(&sent.elapsed()),
        "{:?}",
        sent.elapsed()
    );
}
