//! Reading, releasing and extending leases, and listing holders and waiters.

use std::time::{Duration, Instant};

use ratequeue_test_clock::simulate;
use reqwest::Method;
use serde_json::{Value, json};

use super::requests::{
    GRANTED, VIEW, WAITING, acquire_with_key, just_under, node_with, start_long_poll,
    wait_for_state,
};
use crate::harness::{ApiResponse, concurrency, eventually};

#[tokio::test]
async fn get_shows_the_lease_in_each_state() {
    let node = node_with(concurrency(1)).await;
    let client = &node.client;
    let body =
        json!({"load": 7, "priority": 3, "metadata": {"job": "42", "": "x"}, "ttl_ms": 5000});
    let assert_request_fields = |view: &ApiResponse| {
        let actual =
            (view.body["load"].clone(), view.u64("priority"), view.body["metadata"].clone());
        assert_eq!(actual, (json!(7), 3, json!({"job": "42", "": "x"})));
    };
    let granted = client.granted("r", body.clone()).await;
    let held = client.lease(&granted.id()).await;
    held.is(200).has_fields(&[&GRANTED[..], &VIEW].concat());
    assert_request_fields(&held);
    for field in
        GRANTED.iter().filter(|field| !["expires_in_ms", "granted_ago_ms"].contains(*field))
    {
        assert_eq!(held.body[field], granted.body[field], "{field}");
    }
    assert!(held.u64("expires_in_ms") <= 5000);

    let mut waiting_body = body;
    waiting_body["wait_ms"] = json!(60000);
    let waiter = client.waiting("r", waiting_body).await;
    let waiting = client.lease(&waiter.id()).await;
    waiting.is(200).has_fields(&[&WAITING[..], &VIEW].concat());
    assert_request_fields(&waiting);

    let release = client.release(&waiter.id()).await;
    let cancelled = client.lease(&waiter.id()).await;
    cancelled
        .is(200)
        .has_fields(&[&["id", "resource", "state", "ended_index"][..], &VIEW].concat());
    assert_eq!(
        (cancelled.str("state"), cancelled.u64("ended_index")),
        ("cancelled", release.log_index())
    );
    assert_request_fields(&cancelled);

    let release = client.release(&granted.id()).await;
    let released = client.lease(&granted.id()).await;
    assert_eq!(
        (released.is(200).str("state"), released.u64("ended_index")),
        ("released", release.log_index())
    );
    assert_request_fields(&released);
}

#[tokio::test]
async fn get_shows_expired_and_rejected_leases_and_wait_timeouts() {
    let node = node_with(concurrency(1)).await;
    let client = &node.client;
    // A held lease whose TTL ends is `expired`.
    let expired = client.granted("r", json!({"ttl_ms": 50})).await;
    let view = wait_for_state(client, &expired.id(), "expired").await;
    assert!(view.u64("ended_index") > expired.log_index());
    // A waiter whose wait ends is `timed_out`.
    client.granted("r", json!({})).await;
    let timed_out = client.waiting("r", json!({"wait_ms": 50})).await;
    wait_for_state(client, &timed_out.id(), "timed_out").await;
    // A waiter whose resource is deleted is `rejected`.
    let deleted = client.waiting("r", json!({})).await;
    client.delete("/v1/resources/r").await.is(204);
    wait_for_state(client, &deleted.id(), "rejected").await;
}

/// A client that sees its lease as held must have some time left to act on it.
#[tokio::test]
async fn a_lease_reported_as_held_has_time_left() {
    let node = node_with(concurrency(1)).await;
    let client = &node.client;
    let key = "about-to-end";
    let lease = acquire_with_key(client, key, json!({"ttl_ms": 1000})).await.is(200).id();
    let mut reads = 0;
    loop {
        let view = client.lease(&lease).await;
        if view.is(200).str("state") == "expired" {
            break;
        }
        assert_ne!(view.u64("expires_in_ms"), 0, "{:?}", view.body);
        let retried = acquire_with_key(client, key, json!({"ttl_ms": 1000})).await;
        assert!(retried.status == 410 || retried.u64("expires_in_ms") > 0, "{:?}", retried.body);
        reads += 1;
    }
    assert!(reads > 20, "{reads} reads are too few to test the moment of expiry");
}

#[tokio::test]
async fn get_with_wait_ms_returns_on_the_grant_or_the_timeout() {
    simulate!();
    let node = node_with(concurrency(1)).await;
    let client = &node.client;
    let held = client.granted("r", json!({})).await;
    let waiter = client.waiting("r", json!({})).await;
    let path = format!("/v1/leases/{}", waiter.id());

    let start = Instant::now();
    let waiting = client.get(&format!("{path}?wait_ms=300")).await;
    assert_eq!(waiting.is(200).str("state"), "waiting");
    assert!(start.elapsed() >= Duration::from_millis(300));

    let long_poll = {
        let (client, path) = (client.clone(), path.clone());
        tokio::spawn(async move { client.get(&format!("{path}?wait_ms=30000")).await })
    };
    // This poll gives the long poll above time to arrive.
    client.get(&format!("{path}?wait_ms=200")).await.is(200);
    client.release(&held.id()).await.is(200);
    let granted = long_poll.await.unwrap();
    assert_eq!((granted.is(200).id(), granted.str("state")), (waiter.id(), "held"));
    // A poll of a lease that is no longer waiting returns at once.
    assert_eq!(client.get(&format!("{path}?wait_ms=30000")).await.is(200).str("state"), "held");
}

#[tokio::test]
async fn release_corrects_the_charge_to_the_usage() {
    let node = node_with(json!({
        "tpm": {"kind": "rate", "quota": 1000, "window_ms": 3_600_000},
        "input": {"kind": "rate", "quota": 1000, "window_ms": 3_600_000, "cost": "input_tokens"},
        "rpm": {"kind": "rate", "quota": 1000, "window_ms": 3_600_000, "cost": "one"},
        "slots": {"kind": "concurrency", "quota": 10}
    }))
    .await;

    let client = &node.client;
    // Each grant charges 150 to `tpm` and 100 to `input`. A usage that is a plain number corrects
    // only `tpm`.
    let load = json!({"load": {"input_tokens": 100, "output_tokens": 50}});
    for (used, refunded, debited) in [
        (json!({}), json!({}), json!({})),
        (json!({"used": null}), json!({}), json!({})),
        (json!({"used": 150}), json!({}), json!({})),
        (json!({"used": 100}), json!({"tpm": 50}), json!({})),
        (json!({"used": 170}), json!({}), json!({"tpm": 20})),
        (
            json!({"used": {"input_tokens": 90, "output_tokens": 70}}),
            json!({"input": 10}),
            json!({"tpm": 10}),
        ),
    ] {
        let lease = client.granted("r", load.clone()).await;
        let path = format!("/v1/leases/{}/release", lease.id());
        let released = client.post(&path, used.clone()).await;
        released.is(200).has_fields(&["id", "state", "refunded", "debited"]);
        assert_eq!((released.id(), released.str("state")), (lease.id(), "released"));
        let corrected = (&released.body["refunded"], &released.body["debited"]);
        assert_eq!(corrected, (&refunded, &debited), "used {used}");
        assert!(released.log_index() > lease.log_index());
        // A retry gets the same response. It needs neither a body nor a content type.
        let retried = client.request(Method::POST, &path, &[], None).await;
        assert_eq!(retried.is(200).body, released.body);
    }

    let limits = &client.stats("r").await["limits"];
    // Six grants, minus the refunds and plus the debits of the table.
    assert_eq!(limits["tpm"]["used"], 6 * 150 - 50 + 20 + 10);
    assert_eq!(limits["input"]["used"], 6 * 100 - 10);
    assert_eq!((&limits["rpm"]["used"], &limits["slots"]["used"]), (&json!(6), &json!(0)));
}

#[tokio::test]
async fn release_of_a_waiting_lease_cancels_it() {
    let node = node_with(concurrency(1)).await;
    let client = &node.client;
    client.granted("r", json!({})).await;
    let first = client.waiting("r", json!({})).await;
    let second = client.waiting("r", json!({})).await;
    for _ in 0..2 {
        let cancelled = client.release(&first.id()).await;
        let expected =
            json!({"id": first.id(), "state": "cancelled", "refunded": {}, "debited": {}});
        assert_eq!(cancelled.is(200).body, expected);
    }
    assert_eq!(client.lease(&second.id()).await.u64("position"), 1);

    // The release also ends a long poll for that lease.
    let long_poll = start_long_poll(client, json!({})).await;
    let id = client.leases("r", "waiting").await[1]["id"].as_str().unwrap().to_owned();
    client.release(&id).await.is(200);
    assert_eq!(long_poll.await.unwrap().problem(410, "lease-ended").str("state"), "cancelled");
}

#[tokio::test]
async fn release_and_extend_of_an_expired_lease_are_410() {
    let node = node_with(concurrency(1)).await;
    let client = &node.client;
    let id = client.granted("r", json!({"ttl_ms": 50})).await.id();
    wait_for_state(client, &id, "expired").await;
    client.extend(&id, json!({"ttl_ms": 60000})).await.problem(410, "lease-expired");
    client.release(&id).await.problem(410, "lease-expired");
}

#[tokio::test]
async fn release_of_a_timed_out_waiter_is_410() {
    let node = node_with(concurrency(1)).await;
    let client = &node.client;
    client.granted("r", json!({})).await;
    let timed_out = client.waiting("r", json!({"wait_ms": 50})).await;
    wait_for_state(client, &timed_out.id(), "timed_out").await;
    let response = client.release(&timed_out.id()).await;
    assert_eq!(response.problem(410, "lease-ended").str("state"), "timed_out");
}

#[tokio::test]
async fn extend_sets_a_new_deadline() {
    simulate!();
    let node = node_with(concurrency(3)).await;
    let client = &node.client;
    let bounds = json!({"lease": {"default_ttl_ms": 20000, "max_ttl_ms": 40000}});
    client.patch("/v1/resources/r", bounds).await.is(200);
    let lease = client.granted("r", json!({"ttl_ms": 86_400_000})).await;
    assert!(
        just_under(lease.u64("expires_in_ms"), 40_000),
        "a ttl over the maximum is lowered to it: {lease:?}"
    );
    // A TTL above the maximum of 40 s is lowered to it, and an omitted one is the default of 20 s.
    for (body, expires_in_ms) in [
        (json!({"ttl_ms": 5000}), 5000),
        (json!({"ttl_ms": 30000}), 30000),
        (json!({"ttl_ms": 2_678_400_000_u64}), 40000),
        (json!({}), 20000),
    ] {
        let extended = client.extend(&lease.id(), body.clone()).await;
        let of_cap: &[&str] = if expires_in_ms == 40000 { &["warnings"] } else { &[] };
        extended.is(200).has_fields(&[&GRANTED[..], &VIEW, of_cap].concat());
        assert!(just_under(extended.u64("expires_in_ms"), expires_in_ms), "{body}: {extended:?}");
        assert_eq!(extended.body["fencing_token"], lease.body["fencing_token"]);
        assert!(extended.log_index() > lease.log_index());
    }
}

#[tokio::test]
async fn extend_needs_a_held_lease() {
    let node = node_with(concurrency(1)).await;
    let client = &node.client;
    let held = client.granted("r", json!({})).await;
    let waiter = client.waiting("r", json!({})).await;
    let waiting = client.extend(&waiter.id(), json!({})).await;
    assert_eq!(waiting.problem(409, "lease-not-held").str("state"), "waiting");
    client.release(&waiter.id()).await.is(200);
    let cancelled = client.extend(&waiter.id(), json!({})).await;
    assert_eq!(cancelled.problem(409, "lease-not-held").str("state"), "cancelled");
    client.release(&held.id()).await.is(200);
    let released = client.extend(&held.id(), json!({})).await;
    assert_eq!(released.problem(409, "lease-not-held").str("state"), "released");
}

#[tokio::test]
async fn a_release_with_if_waiting_ends_only_a_waiter() {
    let node = node_with(concurrency(1)).await;
    let client = &node.client;
    let first = client.granted("r", json!({})).await;
    let second = client.waiting("r", json!({})).await;
    let third = client.waiting("r", json!({})).await;
    let cancel = json!({"if_waiting": true});
    for _attempt in 0..2 {
        let cancelled = client.release_with(&third, cancel.clone()).await;
        assert_eq!(cancelled.is(200).str("state"), "cancelled");
    }

    client.release(&first.id()).await.is(200);
    let granted = client.release_with(&second, cancel.clone()).await;
    assert_eq!(granted.problem(409, "lease-not-waiting").str("state"), "held");
    let batch = json!({"items": [{"id": second.id(), "if_waiting": true}]});
    assert_eq!(
        client.post("/v1/release:batch", batch).await.body["items"][0]["code"],
        "lease-not-waiting"
    );
    assert_eq!(client.lease(&second.id()).await.str("state"), "held");
    let ended = client.release_with(&first, cancel).await;
    assert_eq!(ended.problem(409, "lease-not-waiting").str("state"), "released");
    client.release_with(&second, json!({"if_waiting": false})).await.is(200);
}

#[tokio::test]
async fn lists_held_and_waiting_leases_in_order() {
    simulate!();
    let node = node_with(concurrency(2)).await;
    let client = &node.client;
    let mut held = Vec::new();
    let mut waiters = Vec::new();
    for n in 0..2 {
        held.push(client.granted("r", json!({"metadata": {"n": n.to_string()}})).await.id());
    }
    for body in [json!({}), json!({}), json!({"priority": 0})] {
        waiters.push(client.waiting("r", body).await.id());
    }
    // The last waiter has the highest priority, so it is the first in the queue.
    waiters.rotate_right(1);
    let ids = |items: &[Value]| -> Vec<String> {
        items.iter().map(|item| item["id"].as_str().unwrap().to_owned()).collect()
    };
    tokio::time::sleep(Duration::from_millis(50)).await;
    let listed = client.leases("r", "held").await;
    assert_eq!(ids(&listed), held);
    assert!(listed[0]["held_ms"].as_u64().unwrap() >= 40, "{}", listed[0]);
    assert_eq!((&listed[1]["metadata"]["n"], &listed[1]["state"]), (&json!("1"), &json!("held")));
    let listed = client.leases("r", "waiting").await;
    assert_eq!(ids(&listed), waiters);
    // Positions start at 1, and the default priority is 5.
    let places: Value = listed.iter().map(|it| json!([it["position"], it["priority"]])).collect();
    assert_eq!(places, json!([[1, 0], [2, 5], [3, 5]]));
    assert!(listed[0]["waited_ms"].as_u64().unwrap() >= 40, "{}", listed[0]);

    // Paging returns the same order, with and without a filter on the state.
    let all = [held.clone(), waiters.clone()].concat();
    for (state, expected) in [("", &all), ("state=held&", &held), ("state=waiting&", &waiters)] {
        for limit in [1, 2, 3, 100] {
            let (mut collected, mut cursor) = (Vec::new(), String::new());
            loop {
                let path = format!("/v1/resources/r/leases?{state}limit={limit}{cursor}");
                let page = client.get(&path).await;
                let items = page.is(200).body["items"].as_array().unwrap();
                assert!(items.len() <= limit);
                collected.extend(ids(items));
                let Some(next) = page.body["next_cursor"].as_str() else { break };
                cursor = format!("&cursor={next}");
            }
            assert_eq!(&collected, expected, "{state} in pages of {limit}");
        }
    }
    // A resource without leases has an empty list.
    let empty = client.create("s", concurrency(1)).await;
    empty.is(201);
    let list = client.get("/v1/resources/s/leases?state=held&cursor=").await;
    assert_eq!(list.is(200).body, json!({"items": [], "next_cursor": null}));
}

#[tokio::test]
async fn a_waiter_is_granted_once_expiry_and_refill_free_capacity() {
    simulate!();
    let node = node_with(json!({
        "slots": {"kind": "concurrency", "quota": 1},
        "rpm": {"kind": "rate", "algorithm": "token_bucket", "quota": 1, "window_ms": 700, "cost": "one"}
    }))
    .await;
    let client = &node.client;
    // The waiter needs both the first lease to expire and the bucket to refill.
    let start = Instant::now();
    client.granted("r", json!({"ttl_ms": 300})).await;
    let next = client.granted("r", json!({"wait_ms": 60000})).await;
    assert!(start.elapsed() >= Duration::from_millis(700), "granted before the refill");
    assert!(next.u64("waited_ms") > 0);
}

#[tokio::test]
async fn leases_expire_in_few_log_entries_when_there_are_no_waiters() {
    simulate!();
    const LEASES: u64 = 50;
    let node = node_with(concurrency(LEASES)).await;
    let client = &node.client;
    // The leases expire 10 ms apart.
    let item = |nth| json!({"resource": "r", "ttl_ms": 3000 + 10 * nth});
    let items: Vec<_> = (0..LEASES).map(item).collect();
    client.post("/v1/acquire:batch", json!({"items": items})).await.is(200);
    assert_eq!(client.stats("r").await["held"], LEASES);

    let before = client.applied_index().await;
    eventually("all leases have expired", || async {
        (client.stats("r").await["held"] == 0).then_some(())
    })
    .await;
    let entries = client.applied_index().await - before;
    assert!((1..LEASES / 2).contains(&entries), "{LEASES} leases have ended in {entries} entries");
}

#[tokio::test]
async fn only_a_ttl_above_the_maximum_gets_a_warning() {
    let node = node_with(concurrency(1)).await;
    let client = &node.client;
    for (ttl_ms, expected) in [(900_000, &[][..]), (900_001, &["ttl_ms is capped at 900000"])] {
        let body = json!({"ttl_ms": ttl_ms});
        let held = client.granted("r", body.clone()).await.warns(expected).id();
        client.extend(&held, body.clone()).await.warns(expected);
        let waiting = client.waiting("r", body).await.warns(expected).id();
        for id in [waiting, held] {
            client.release(&id).await.is(200);
        }
    }
}
