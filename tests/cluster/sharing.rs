//! Lanes, templates, calendar windows and pools across failover, regions and a restore.

use std::fs;

use ratequeue_test_clock::simulate;
use reqwest::Method;
use serde_json::{Value, json};

use crate::cluster::{Cluster, GLOBAL, REGION, assert_success};
use crate::harness::{ApiResponse, Client, concurrency, eventually, rate, run};
use crate::regions::{EU, US, local_regions};

const LONG_MS: u64 = 600_000;

/// Sends a PUT, and retries it until the feature level allows it.
async fn put(client: &Client, path: &str, body: Value) -> ApiResponse {
    // The groups of a new cluster reach the newest feature level one after the other.
    eventually("the feature level has risen", || async {
        let response = client.send_with_retry(Method::PUT, path, &[], Some(body.clone())).await;
        (response.body["code"] != "feature-not-enabled").then_some(response)
    })
    .await
}

/// Acquires from a pool, with an idempotency key.
async fn acquire_from_pool(client: &Client, key: &str, body: Value) -> ApiResponse {
    client
        .send_with_retry(Method::POST, "/v1/acquire", &[("Idempotency-Key", key)], Some(body))
        .await
}

/// Creates a resource with one slot, which is held, and three lanes with waiters of unequal loads.
/// Each lane has six waiters, and `metadata.n` is a waiter's arrival number, from 0 to 17.
async fn fill_lanes(client: &Client, resource: &str, placement: &str) {
    let body = json!({
        "placement": placement,
        "limits": concurrency(1),
        "lanes": {"a": {"weight": 3}},
        "queue": {"max_wait_ms": LONG_MS},
    });
    put(client, &format!("/v1/resources/{resource}"), body).await.is(201);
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

#[tokio::test]
async fn lanes_keep_their_order_when_the_leader_is_killed() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let client = cluster.at(follower).clone();
    // The resource `calm` gives the reference order, without a failover.
    fill_lanes(&client, "calm", REGION).await;
    let expected = next_holders(&client, "calm", 18).await;
    // The lanes take turns, so the order must differ from the arrival order.
    assert!(!expected.is_sorted(), "{expected:?}");

    fill_lanes(&client, "r", REGION).await;
    let mut order = next_holders(&client, "r", 7).await;
    cluster.node_mut(leader).kill().await;
    cluster.leader().await;
    order.extend(next_holders(&client, "r", 11).await);
    assert_eq!(order, expected);
}

#[tokio::test]
async fn templates_and_pools_work_from_every_region() {
    simulate!();
    let cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    let (eu, us) = (cluster.at(1), cluster.at(2));
    let users = json!({"match": "user:*", "placement": US, "limits": concurrency(1)});
    put(eu, "/v1/templates/users", users).await.is(201);

    let held = eu.granted("user:1", json!({"lane": "x"})).await;
    assert!(held.id().starts_with(US) && held.str("lane") == "x", "{}", held.text);
    us.acquire("user:1", json!({})).await.problem(429, "limit-exceeded");
    let lease = acquire_from_pool(eu, "a", json!({"any_of": ["user:1", "user:2"]})).await;
    assert_eq!(lease.is(200).str("resource"), "user:2");
    let batch = json!({"items": [{"any_of": ["user:1", "user:3"]}, {"resource": "user:4"}]});
    let items = eu.post("/v1/acquire:batch", batch).await.body["items"].clone();
    assert_eq!([&items[0]["resource"], &items[1]["resource"]], ["user:3", "user:4"]);

    // The placement of a template applies to every name under its prefix.
    assert_eq!(eu.create("user:own", concurrency(2)).await.str("placement"), US);
    let in_eu = json!({"placement": EU, "limits": concurrency(1)});
    put(eu, "/v1/resources/user:5", in_eu.clone()).await.problem(409, "placement-conflict");
    put(eu, "/v1/resources/team:1", in_eu).await.is(201);
    let teams = |region| json!({"match": "team:*", "placement": region, "limits": concurrency(1)});
    put(us, "/v1/templates/teams", teams(US)).await.problem(409, "placement-conflict");
    put(eu, "/v1/templates/teams", teams(EU)).await.is(201);
    acquire_from_pool(us, "b", json!({"any_of": ["team:1", "user:1"]}))
        .await
        .problem(422, "placement-mismatch");

    for client in [eu, us] {
        let templates = client.get("/v1/templates").await.body["items"].clone();
        assert_eq!([&templates[0]["placement"], &templates[1]["placement"]], [EU, US]);
        assert_eq!(templates[1], client.get("/v1/templates/users").await.body);
        let instances = client.get("/v1/resources?template=users&prefix=user:").await.body;
        // The instances are `user:1` to `user:4`. `user:own` has its own definition.
        assert_eq!(instances["items"].as_array().unwrap().len(), 4, "{instances}");
        assert_eq!(instances["items"][0]["template"], "users");
    }

    eu.patch("/v1/templates/users", json!({"limits": {"slots": {"quota": 2}}})).await.is(200);
    eu.granted("user:1", json!({})).await;
    eu.delete("/v1/templates/users").await.problem(409, "template-in-use");
    eu.delete("/v1/templates/users?force=true").await.is(204);
    eu.get("/v1/templates/users").await.problem(404, "template-not-found");
    eu.acquire("user:1", json!({})).await.problem(404, "resource-not-found");
}

/// Takes a backup, destroys every node, and bootstraps a new cluster from the backup.
async fn restore_everything(cluster: &mut Cluster) {
    let backup = cluster.test_dir().path().join("all.rqb");
    let (backup, file) = (backup.to_str().unwrap(), cluster.file.to_str().unwrap().to_owned());
    assert_success(&run(&["backup", "--to", backup, "--cluster", &file], &[]).await);
    for (id, member) in &mut cluster.members {
        member.kill().await;
        fs::remove_dir_all(&member.data).unwrap();
        let (id, data) = (id.to_string(), member.data.to_str().unwrap());
        let args = ["restore", "--from", backup, "--id", &id, "--data", data, "--cluster", &file];
        assert_success(&run(&args, &[]).await);
    }
    cluster.start().await;
    cluster.init().await;
}

#[tokio::test]
async fn a_restore_keeps_lanes_instances_calendar_usage_and_pools() {
    simulate!();
    let mut cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    let client = cluster.at(1).clone();
    let placements = [EU, US, GLOBAL];
    for placement in placements {
        let pattern = format!("{placement}:*");
        let template =
            json!({"match": pattern, "placement": placement, "limits": rate(10, LONG_MS)});
        put(&client, &format!("/v1/templates/{placement}"), template).await.is(201);
        client.granted(&format!("{placement}:1"), json!({"load": 7})).await;
    }
    let monthly = json!({"calls": {"kind": "rate", "quota": 1, "period": "month"}});
    put(&client, "/v1/resources/monthly", json!({"placement": EU, "limits": monthly}))
        .await
        .is(201);
    client.granted("monthly", json!({})).await;
    client.create_in("slot", EU, concurrency(1)).await;
    let slot = client.granted("slot", json!({"ttl_ms": LONG_MS})).await;
    // The resource `calm` gives the reference order, without a restore.
    fill_lanes(&client, "calm", EU).await;
    let expected = next_holders(&client, "calm", 18).await;
    fill_lanes(&client, "r", EU).await;
    let mut order = next_holders(&client, "r", 7).await;
    let either = json!({"any_of": ["monthly", "slot"], "wait_ms": 60_000, "hold_ms": 0});
    let waiting = acquire_from_pool(&client, "job", either.clone()).await.is(202).id();

    restore_everything(&mut cluster).await;

    order.extend(next_holders(&client, "r", 11).await);
    assert_eq!(order, expected);
    client.release(&slot.id()).await.is(200);
    let lease = acquire_from_pool(&client, "job", either).await;
    assert_eq!((lease.is(200).id(), lease.str("resource")), (waiting, "slot"));
    client.acquire("monthly", json!({})).await.problem(429, "limit-exceeded");
    for placement in placements {
        assert_eq!(client.stats(&format!("{placement}:1")).await["limits"]["tpm"]["used"], 7);
        assert!(
            client.granted(&format!("{placement}:2"), json!({})).await.id().starts_with(placement)
        );
    }
}
