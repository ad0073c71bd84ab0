//! Budgets, prices and daily usage through failover and relaying.

use std::cell::RefCell;
use std::collections::BTreeSet;

use futures::future::join_all;
use ratequeue_test_clock::simulate;
use reqwest::Method;
use serde_json::{Value, json};

use crate::cluster::{Cluster, GLOBAL, assert_failure, assert_success};
use crate::harness::billing::{cap, prices, stable_day};
use crate::harness::{ApiResponse, Client, concurrency, eventually, run};
use crate::regions::{EU, US, local_regions};

/// Sends a request to each node in turn, with the same idempotency key, until it gets a final
/// response: neither 202 nor 503.
async fn post_until_final(nodes: &[Client], path: &str, key: &str, body: &Value) -> ApiResponse {
    let (mut nodes, headers) = (nodes.iter().cycle(), [("Idempotency-Key", key)]);
    eventually("a node returns a final response", || {
        let sent =
            nodes.next().unwrap().try_request(Method::POST, path, &headers, Some(body.clone()));
        async { sent.await.ok().filter(|response| ![202, 503].contains(&response.status)) }
    })
    .await
}

#[tokio::test]
async fn fifty_workers_on_two_models_get_exactly_their_budget_through_a_failover() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    cluster.at(1).define("tenants", json!({"match": "tenant:*", "limits": cap(100, "one")})).await;
    for model in ["m0", "m1"] {
        cluster
            .at(1)
            .define(model, json!({"limits": concurrency(3), "budgets": ["tenant:{lane}"]}))
            .await;
    }
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let (nodes, delivered) =
        ([1, 2, 3].map(|id| cluster.at(id).clone()), RefCell::new(BTreeSet::new()));
    // Each worker acquires and releases until the budget of 100 grants rejects it. The leader is
    // killed after the 40th grant.
    let work = async |worker: usize| {
        let (mut nodes, path) = (nodes.clone(), format!("/v1/resources/m{}/acquire", worker % 2));
        nodes.rotate_left(worker % 3);
        for key in (0..=100).map(|n| format!("{worker}-{n}")) {
            let lease =
                post_until_final(&nodes, &path, &key, &json!({"lane": "acme", "wait_ms": 60_000}))
                    .await;
            if lease.status != 200 {
                lease.assert_budget_problem("tenant:acme", 429, "limit-exceeded");
                return;
            }
            assert!(delivered.borrow_mut().insert(lease.id()));
            if delivered.borrow().len() == 40 {
                cluster.node(leader).signal(rustix::process::Signal::KILL);
            }
            post_until_final(
                &nodes,
                &format!("/v1/leases/{}/release", lease.id()),
                &key,
                &json!({}),
            )
            .await
            .is(200);
        }
    };
    join_all((0..50).map(work)).await;
    cluster.node_mut(leader).wait_for_exit().await;

    assert_eq!(delivered.borrow().len(), 100);
    assert_eq!(cluster.at(follower).cap_used("tenant:acme").await, 100);
    cluster.node_mut(follower).kill().await;
    assert_success(
        &run(&["verify-log", "--data", cluster.node(follower).data.to_str().unwrap()], &[]).await,
    );
}

#[tokio::test]
async fn earmarks_survive_a_failover_and_a_restart_of_all_nodes() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let node = cluster.at(follower).clone();
    node.define("tenants", json!({"match": "tenant:*", "limits": cap(20_000, "spend")})).await;
    let model = json!({"limits": concurrency(9), "budgets": ["tenant:{lane}"], "prices": prices()});
    node.define("r", model).await;
    // Each request is charged 100 and can cost 10,000, so two of them fill the cap.
    let chat = json!({"lane": "acme", "load": {"output": 10}, "earmark": {"output": 1_000}, "ttl_ms": 600_000});
    let acquire = async |key| {
        post_until_final(std::slice::from_ref(&node), "/v1/resources/r/acquire", key, &chat).await
    };
    let assert_earmarked = async |key| {
        assert_eq!(acquire(key).await.is(429).body["violated"], json!(["earmark:cap"]));
    };
    let first = acquire("first").await;
    acquire("second").await.is(200);

    cluster.node_mut(leader).kill().await;
    assert_earmarked("failed-over").await;
    node.release_with(&first, json!({"used": {"output": 0}})).await.is(200);
    acquire("third").await.is(200);

    for id in (1..=3).filter(|id| *id != leader) {
        cluster.node_mut(id).stop().await;
    }
    cluster.start().await;
    assert_earmarked("restarted").await;
    assert_eq!(node.cap_used("tenant:acme").await, 200);
    cluster.assert_converged(&[1, 2, 3]).await;
}

#[tokio::test]
async fn budgets_are_regional_and_usage_spans_all_regions() {
    simulate!();
    let (_, mut cluster) = (stable_day().await, local_regions(&[(EU, 3), (US, 1)]).await);
    let node = cluster.at(1).clone();
    // Recreate `r` in each placement. Each time, the lane `all` and a lane that is named after the
    // placement each use 5 units.
    for placement in [EU, GLOBAL, US] {
        node.delete("/v1/resources/r").await;
        node.define(
            "r",
            json!({"limits": concurrency(9), "usage_days": 1, "placement": placement}),
        )
        .await;
        for lane in ["all", placement] {
            let lease = node.granted("r", json!({"lane": lane, "load": {"input": 5}})).await;
            node.release(&lease.id()).await.is(200);
        }
    }
    for id in [2, 4] {
        let rows = cluster.at(id).daily_usage("limit=1").await;
        let rows: Value =
            rows.iter().map(|row| json!([row["lane"], row["dimensions"]["input"]])).collect();
        assert_eq!(rows, json!([["all", 15], [EU, 5], [GLOBAL, 5], [US, 5]]));
    }

    // `r` is now in the US, so it cannot find a budget that is placed in the EU.
    node.define("b:eu", json!({"limits": cap(9, "spend"), "placement": EU})).await;
    let billed = json!({"budgets": ["b:{lane}"], "prices": {"one": 5_000_000, "load": 0, "input": "0.000001"}});
    node.patch("/v1/resources/r", billed).await.warns(&[US]);
    node.define("b:us", json!({"limits": cap(9, "spend"), "placement": US})).await;
    node.acquire("r", json!({"lane": "eu"}))
        .await
        .assert_budget_problem("b:eu", 404, "resource-not-found")
        .assert_detail(&[US]);
    let item =
        json!({"id": node.granted("r", json!({"lane": "us"})).await.id(), "billed": {"input": 1}});
    let batch = node.post("/v1/release:batch", json!({"items": [item]})).await;
    // In millionths: 5 for the request, and the price of one input token, rounded up to 1. A second
    // request then exceeds the budget of 9.
    assert_eq!(batch.body["items"][0]["spend"], 6, "{}", batch.text);
    let batch =
        node.post("/v1/acquire:batch", json!({"items": [{"resource": "r", "lane": "us"}]})).await;
    assert_eq!(batch.body["items"][0]["budget"], "b:us", "{}", batch.text);
    eventually("the metrics show that neither rejection was retried", || async {
        cluster.at(4).get("/metrics").await.text.contains("shadow=\"false\"} 2\n").then_some(())
    })
    .await;

    // Without the only US node, usage reads return the other rows and report the gap.
    cluster.node_mut(4).kill().await;
    let page = node.get("/v1/usage?lane=eu-west-1").await;
    assert!(page.is(200).body["unreachable"].as_array().unwrap().contains(&json!(US)));
    assert_eq!(page.body["items"][0]["used"], 5);
    assert_failure(
        &run(&["usage", "--url", &node.url()], &[]).await,
        1,
        &["the report is incomplete", US],
    );
    let allowed = run(&["usage", "--allow-partial", "--url", &node.url()], &[]).await;
    assert!(
        allowed.status.success() && String::from_utf8_lossy(&allowed.stderr).contains(US),
        "{allowed:?}"
    );
}
