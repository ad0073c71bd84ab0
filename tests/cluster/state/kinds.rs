//! The kinds of replicated state. Each function sets one up, and returns its [`Check`].

use serde_json::{Value, json};

use super::{Check, FAR_REGION};
use crate::cluster::{GLOBAL, REGION};
use crate::harness::billing::{cap, today, weekly};
use crate::harness::{ApiResponse, Client, concurrency, eventually, rate};

/// A TTL, a wait or a window that outlasts the test.
const LONG_MS: u64 = 600_000;
const DAY_MS: u64 = 86_400_000;
const PLACEMENTS: [&str; 3] = [REGION, FAR_REGION, GLOBAL];

/// The definition of a resource, and the counter of each kind of limit.
pub async fn limits(node: Client) -> Check {
    let limits = json!({
        "window": {"kind": "rate", "quota": 10, "window_ms": DAY_MS},
        "bucket": {"kind": "rate", "algorithm": "token_bucket", "quota": 10, "window_ms": DAY_MS},
        "slots": {"kind": "concurrency", "quota": 10, "cost": "load"},
    });
    let mut created = Vec::new();
    for placement in PLACEMENTS {
        let name = format!("limits-{placement}");
        created.push(node.create_in(&name, placement, limits.clone()).await);
        node.granted(&name, json!({"load": 7, "ttl_ms": LONG_MS})).await;
    }
    Box::pin(async move {
        for resource in created {
            let name = resource.str("name");
            assert_eq!(node.get(&format!("/v1/resources/{name}")).await.body, resource.body);
            let rejected = node.acquire(name, json!({"load": 4})).await;
            assert_eq!(rejected.is(429).body["violated"], json!(["bucket", "slots", "window"]));
            node.granted(name, json!({"load": 3})).await;
        }
    })
}

/// A held lease, with its idempotency key and its fencing token.
pub async fn leases(node: Client) -> Check {
    let (path, body) = ("/v1/resources/leases/acquire", json!({"ttl_ms": LONG_MS}));
    node.create_in("leases", REGION, concurrency(1)).await;
    let held = node.post_idempotent(path, "lease", body.clone()).await;
    let token = held.is(200).u64("fencing_token");
    Box::pin(async move {
        let retried = node.post_idempotent(path, "lease", body).await;
        assert_eq!((retried.is(200).id(), retried.u64("fencing_token")), (held.id(), token));
        node.release(&held.id()).await.is(200);
        assert!(node.granted("leases", json!({})).await.u64("fencing_token") > token);
    })
}

/// The order of waiters, by priority and then by arrival.
pub async fn queue(node: Client) -> Check {
    node.create_in("queue", REGION, concurrency(1)).await;
    node.granted("queue", json!({"ttl_ms": LONG_MS})).await;
    for (n, priority) in [5, 9, 0, 5].into_iter().enumerate() {
        node.waiting("queue", json!({"priority": priority, "metadata": {"n": n.to_string()}}))
            .await;
    }
    Box::pin(async move { assert_eq!(next_holders(&node, "queue", 4).await, [2, 0, 3, 1]) })
}

/// The turns that lanes have taken so far.
pub async fn lanes(node: Client) -> Check {
    // This resource gives the reference order, without an event.
    fill_lanes(&node, "lanes-calm").await;
    let expected = next_holders(&node, "lanes-calm", 18).await;
    // The lanes take turns, so the order must differ from the arrival order.
    assert!(!expected.is_sorted(), "{expected:?}");

    fill_lanes(&node, "lanes").await;
    let mut order = next_holders(&node, "lanes", 7).await;
    Box::pin(async move {
        order.extend(next_holders(&node, "lanes", 11).await);
        assert_eq!(order, expected);
    })
}

/// A request that waits in the queues of two resources.
pub async fn pools(node: Client) -> Check {
    let mut held = Vec::new();
    for name in ["pool-a", "pool-b"] {
        node.create_in(name, REGION, concurrency(1)).await;
        held.push(node.granted(name, json!({"ttl_ms": LONG_MS})).await.id());
    }
    let either = json!({"any_of": ["pool-a", "pool-b"], "wait_ms": LONG_MS, "hold_ms": 0});
    let waiting = node.post_idempotent("/v1/acquire", "pool", either.clone()).await.is(202).id();
    Box::pin(async move {
        node.release(&held[1]).await.is(200);
        let lease = node.post_idempotent("/v1/acquire", "pool", either).await;
        assert_eq!((lease.is(200).id(), lease.str("resource")), (waiting, "pool-b"));
    })
}

/// Templates, their prefixes in the catalog, and their instances.
pub async fn templates(node: Client) -> Check {
    for placement in PLACEMENTS {
        let pattern = format!("{placement}:*");
        let template =
            json!({"match": pattern, "placement": placement, "limits": rate(10, LONG_MS)});
        node.define(placement, template).await;
        node.granted(&format!("{placement}:1"), json!({"load": 7})).await;
    }
    Box::pin(async move {
        for placement in PLACEMENTS {
            assert_eq!(node.stats(&format!("{placement}:1")).await["limits"]["tpm"]["used"], 7);
            let lease = node.granted(&format!("{placement}:2"), json!({})).await;
            assert!(lease.id().starts_with(placement), "{}", lease.text);
        }
    })
}

/// The member of a plan, with a field of its own.
pub async fn plans(node: Client) -> Check {
    let (plan, member) = ("/v1/templates/plan", "/v1/resources/member");
    node.put(plan, json!({"placement": REGION, "limits": weekly(5)})).await.is(201);
    node.define("member", json!({"plan": "plan", "usage_days": 3})).await;
    Box::pin(async move {
        let change = json!({"limits": {"cap": {"quota": 6}}, "usage_days": 9});
        node.patch(plan, change).await.is(200);
        let member = node.get(member).await.body;
        assert_eq!([&member["limits"]["cap"]["quota"], &member["usage_days"]], [6, 3]);
    })
}

/// The usage of the current calendar period.
pub async fn calendar_windows(node: Client) -> Check {
    let monthly = json!({"calls": {"kind": "rate", "quota": 1, "period": "month"}});
    node.create_in("monthly", REGION, monthly).await;
    node.granted("monthly", json!({})).await;
    Box::pin(async move {
        node.acquire("monthly", json!({})).await.problem(429, "limit-exceeded");
    })
}

/// The pace that a provider's `limit` sets, and the debit for its `remaining`.
pub async fn pace(node: Client) -> Check {
    let observed = json!({
        "tpm": {"remaining": 600, "limit": 600}, "tpd": {"remaining": 50, "reset_ms": DAY_MS},
    });
    observe(&node, "paced", observed).await;
    Box::pin(async move {
        let limits = &node.stats("paced").await["limits"];
        let (tpm, tpd) = (&limits["tpm"], &limits["tpd"]);
        assert_eq!([&tpm["remaining"], &tpd["remaining"]], [600, 50], "{limits}");
        assert_eq!((&tpm["pace"], &tpm["pace_cause"]), (&json!(600), &json!("provider_limit")));
        let rejected = node.acquire("paced", json!({"load": 51})).await;
        rejected.problem(429, "limit-exceeded").assert_detail(&["tpd"]);

        // A resume clears the pace and the debit, so the whole quota is available.
        node.post("/v1/resources/paced/resume", json!({})).await.is(200);
        node.granted("paced", json!({"load": 1_000})).await;
    })
}

/// The end of a debit, which would otherwise last for the limit's whole window of one day.
pub async fn expiring_debit(node: Client) -> Check {
    observe(&node, "debited", json!({"tpd": {"remaining": 0, "reset_ms": 10_000}})).await;
    node.acquire("debited", json!({"load": 100})).await.problem(429, "limit-exceeded");
    Box::pin(async move {
        node.granted("debited", json!({"load": 100, "wait_ms": 20_000, "hold_ms": 20_000})).await;
    })
}

/// An operator's pause, and the pause after a provider's 429.
pub async fn pauses(node: Client) -> Check {
    node.create_in("paused", REGION, concurrency(1)).await;
    node.post("/v1/resources/paused/pause", json!({"reason": "maintenance"})).await.is(200);
    node.create_in("throttled", REGION, concurrency(1)).await;
    let throttled = json!({"outcome": "throttled", "retry_after_ms": 60_000});
    node.release_with(&node.granted("throttled", json!({})).await, throttled).await.is(200);
    Box::pin(async move {
        for name in ["paused", "throttled"] {
            node.acquire(name, json!({})).await.problem(429, "paused");
        }
        assert_eq!(node.stats("paused").await["paused"]["reason"], "maintenance");
    })
}

/// Prices, the bill of a held lease, and the budget charge and usage rows of a released one.
pub async fn bills_and_usage_rows(node: Client) -> Check {
    let tenants = json!({"match": "tenant:*", "placement": REGION, "limits": cap(20_000, "spend")});
    node.define("tenants", tenants).await;
    let resource = json!({
        "placement": REGION, "limits": concurrency(2), "queue": {"fail_fast": true},
        "budgets": ["tenant:{lane}"], "prices": {"load": 2_000_000}, "usage_days": 35,
    });
    let defined = node.define("billed", resource).await;
    let body = json!({"lane": "acme", "load": 4_000, "ttl_ms": LONG_MS});
    let first = node.granted("billed", body.clone()).await;
    let second = node.granted("billed", body).await;
    // A retried release is counted only once, before and after the event.
    release_billed(&node, &first, 1).await;
    release_billed(&node, &first, 1).await;
    Box::pin(async move {
        release_billed(&node, &first, 1).await;
        release_billed(&node, &second, 2).await;
        assert_eq!(node.get("/v1/resources/billed").await.body, defined.body);
    })
}

/// An API key with its scopes, and the revocation of another one.
pub async fn api_keys(node: Client) -> Check {
    let (reader, revoked) = (node.scoped("read", &["*"]).await, node.scoped("read", &["*"]).await);
    let id = revoked.get("/v1/keys/self").await.is(200).id();
    node.delete(&format!("/v1/keys/{id}")).await.is(204);
    Box::pin(async move {
        reader.get("/v1/resources").await.is(200);
        reader.get("/v1/keys").await.problem(403, "forbidden");
        revoked.get("/v1/resources").await.problem(401, "unauthenticated");
    })
}

/// Creates a resource with one slot, which is held, and three lanes with waiters of unequal loads.
/// Each lane has six waiters, and `metadata.n` is a waiter's arrival number, from 0 to 17.
async fn fill_lanes(client: &Client, resource: &str) {
    let body = json!({
        "placement": REGION,
        "limits": concurrency(1),
        "lanes": {"a": {"weight": 3}},
        "queue": {"max_wait_ms": LONG_MS},
    });
    client.define(resource, body).await;
    client.granted(resource, json!({"ttl_ms": LONG_MS})).await;
    let items: Vec<_> = (0..18)
        .map(|n| {
            json!({
                "resource": resource, "lane": (["b", "c", "a"][n / 6]), "load": 1 + n * 7 % 5,
                "wait_ms": LONG_MS, "metadata": {"n": n.to_string()},
            })
        })
        .collect();
    client.post("/v1/acquire:batch", json!({"items": items})).await.is(200);
}

/// Releases the held lease `count` times. Returns the arrival number of the waiter that is granted
/// after each release.
async fn next_holders(client: &Client, resource: &str, count: usize) -> Vec<u64> {
    let mut order = Vec::new();
    let mut holder = client.leases(resource, "held").await.remove(0);
    for _ in 0..count {
        client.release(holder["id"].as_str().unwrap()).await.is(200);
        holder = eventually("the next waiter is granted", || async {
            client.leases(resource, "held").await.pop().filter(|next| next["id"] != holder["id"])
        })
        .await;
        order.push(holder["metadata"]["n"].as_str().unwrap().parse().unwrap());
    }
    order
}

/// Creates an adaptive resource with two limits of 1,000, `tpm` per minute and `tpd` per day, and
/// reports a provider's headers for it.
async fn observe(client: &Client, resource: &str, observed: Value) {
    let limit = |window_ms| json!({"kind": "rate", "quota": 1_000, "window_ms": window_ms});
    let limits = json!({"tpm": limit(60_000), "tpd": limit(DAY_MS)});
    let body = json!({"placement": REGION, "limits": limits, "feedback": {"adaptive": true}});
    client.define(resource, body).await;
    let lease = client.granted(resource, json!({"load": 0})).await;
    client.release_with(&lease, json!({"observed": observed})).await.is(200);
}

/// Releases a lease of `billed`, and checks the totals for `ended` released leases. Each of the two
/// leases is charged 8,000 for its load and costs 800 for its usage, so a release refunds 7,200.
async fn release_billed(client: &Client, lease: &ApiResponse, ended: u64) {
    assert_eq!(client.release_with(lease, json!({"used": 400})).await.is(200).u64("spend"), 800);
    let row = json!({
        "day": today(), "resource": "billed", "lane": "acme", "leases": ended,
        "used": 400 * ended, "dimensions": {}, "spend": 800 * ended, "estimated": 0,
        "estimated_spend": 0, "billed": {"load": 400 * ended},
    });
    assert_eq!(client.daily_usage("prefix=billed").await, [row]);
    assert_eq!(client.daily_usage("prefix=billed&period=month").await[0]["spend"], 800 * ended);
    assert_eq!(client.cap_used("tenant:acme").await, 16_000 - 7_200 * ended);
}
