//! Grants and rejections report the remaining quota of limits and budgets.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Map, Value, json};

use crate::harness::billing::{cap, stable_day};
use crate::harness::{Node, concurrency, eventually};

/// Returns the name of each item of a header that has the parameter, with its value.
fn values(header: Option<&str>, parameter: &str) -> Vec<(String, u64)> {
    let items = header.expect("the response has the header").split(", ").filter_map(|item| {
        let value = item.split(';').find_map(|part| part.strip_prefix(parameter))?;
        Some((item.split('"').nth(1)?.to_owned(), value.parse().unwrap()))
    });
    items.collect()
}

#[tokio::test]
async fn single_and_batched_decisions_match_a_ledger() {
    stable_day().await;
    let node = Node::start().await;
    let client = &node.client;
    let monthly = json!({"cap": {"kind": "rate", "quota": 60, "period": "month"}});
    let orgs = json!({"match": "org:*", "limits": monthly, "placement": "global", "regional_copies": true});
    client.define("orgs", orgs).await;
    client.define("users", json!({"match": "user:*", "limits": cap(40, "load")})).await;
    client.create("trial", cap(1, "load")).await;
    let budgets = ["org:{lane}", "user:{metadata.user}"];
    client
        .define(
            "api",
            json!({"limits": cap(999, "load"), "budgets": budgets, "shadow_budgets": ["trial"]}),
        )
        .await;

    let (mut random, mut used, mut rejected) = (StdRng::seed_from_u64(1), BTreeMap::new(), 0);
    let quotas = |request: &Value| {
        let [lane, user] =
            [&request["lane"], &request["metadata"]["user"]].map(|it| it.as_str().unwrap());
        [
            ("cap".to_owned(), 999),
            (format!("budget:org:{lane}:cap"), 60),
            (format!("budget:user:{user}:cap"), 40),
        ]
    };
    for round in 0..30 {
        let request = |_| {
            let [lane, user] = [2, 3].map(|count| random.random_range(0..count).to_string());
            json!({"lane": lane, "metadata": {"user": user}, "load": random.random_range(1..5)})
        };
        let mut requests: Vec<_> = (0..[1, 4][round % 2]).map(request).collect();
        let results = if let [request] = requests.as_slice() {
            let response = client.acquire("api", request.clone()).await;
            assert_eq!(values(response.header("ratelimit-policy"), "q="), quotas(request));
            json!([{"status": response.status, "ratelimit": response.header("ratelimit")}])
        } else {
            requests.iter_mut().for_each(|request| request["resource"] = json!("api"));
            client.post("/v1/acquire:batch", json!({"items": requests})).await.body["items"].take()
        };

        let decided = || requests.iter().zip(results.as_array().unwrap());
        for (request, _) in decided().filter(|(_, result)| result["status"] == 200) {
            for (name, _) in quotas(request) {
                *used.entry(name).or_insert(0) += request["load"].as_u64().unwrap();
            }
        }
        for (request, result) in decided() {
            let left = |(name, quota): (String, u64)| {
                (name.clone(), quota - used.get(&name).unwrap_or(&0))
            };
            assert_eq!(
                values(result["ratelimit"].as_str(), "r="),
                quotas(request).map(left),
                "{request}"
            );
            rejected += usize::from(result["status"] == 429);
        }
    }
    assert!((10..60).contains(&rejected), "{rejected}");
}

#[tokio::test]
async fn a_rejection_has_every_reset_and_keeps_the_delay_of_the_first_budget() {
    let node = Node::start().await;
    let client = &node.client;
    let bucket =
        json!({"kind": "rate", "algorithm": "token_bucket", "quota": 10, "window_ms": 100_000_000});
    client.create("hourly", cap(1, "one")).await;
    client.create("slow", json!({"cap": bucket})).await;
    for name in ["a", "b"] {
        client.define(name, json!({"limits": concurrency(5), "budgets": ["hourly", "slow"]})).await;
    }
    // A unit drains in 10,000 s. With a debt of 4, the fifth is the first that is free.
    client.release_with(&client.granted("a", json!({})).await, json!({"used": 14})).await.is(200);

    let pooled = client.post("/v1/acquire", json!({"any_of": ["a", "b"]})).await;
    assert_eq!(values(pooled.header("ratelimit"), "r=").len(), 2);
    for response in [client.acquire("a", json!({})).await, pooled] {
        response.assert_budget_problem("hourly", 429, "limit-exceeded");
        assert!(response.u64("retry_after_ms") < 4_000_000);
        let resets = BTreeMap::from_iter(values(response.header("ratelimit"), "t="));
        assert!((3_500..4_000).contains(&resets["budget:hourly:cap"]), "{resets:?}");
        assert!((49_900..=50_000).contains(&resets["budget:slow:cap"]), "{resets:?}");
    }
}

#[tokio::test]
async fn the_end_of_a_wait_reports_the_quota() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("b", cap(9, "one")).await;
    client.define("r", json!({"limits": concurrency(1), "budgets": ["b"]})).await;
    let left = |budget| [("slots".to_owned(), 0), ("budget:b:cap".to_owned(), budget)];
    let first = client.granted("r", json!({})).await;
    let timed_out = client.acquire("r", json!({"wait_ms": 5})).await;
    assert_eq!(values(timed_out.problem(429, "wait-timeout").header("ratelimit"), "r="), left(8));

    let (second, _) = tokio::join!(client.granted("r", json!({"wait_ms": 60_000})), async {
        let is_queued = async || (client.stats("r").await["queue_depth"] == 1).then_some(());
        eventually("the request waits", is_queued).await;
        client.release(&first.id()).await
    });
    assert_eq!(values(second.header("ratelimit"), "r="), left(7));
    assert_eq!(client.waiting("r", json!({})).await.header("ratelimit"), None);
}

#[tokio::test]
async fn a_fast_grant_in_a_batch_reports_the_quota() {
    let node = Node::start().await;
    node.client.create_fast("r", json!({"limits": cap(100_000, "one")})).await;
    let fast_item = async || {
        let mut batch =
            node.client.post("/v1/acquire:batch", json!({"items": [{"resource": "r"}]})).await;
        Some(batch.body["items"][0].take()).filter(|item| item["fast"] == true)
    };
    let item = eventually("a grant is fast", fast_item).await;
    assert!((50_000..100_000).contains(&values(item["ratelimit"].as_str(), "r=")[0].1), "{item}");
}

#[tokio::test]
async fn the_largest_budgets_fit_a_gateway_and_keep_the_exhausted_limit() {
    let node = Node::start().await;
    let budgets = ["a", "b", "c", "d"].map(|letter| letter.repeat(256));
    for name in &budgets {
        let quota = |nth| if name.starts_with('d') && nth == 15 { 1 } else { 9 };
        let limit = |nth| (format!("l{nth:031}"), cap(quota(nth), "one")["cap"].take());
        node.client.create(name, (0..16).map(limit).collect::<Map<_, _>>().into()).await;
    }
    node.client.define("r", json!({"limits": concurrency(9), "budgets": budgets})).await;
    let granted = node.client.granted("r", json!({})).await;
    assert!(granted.headers.values().map(|value| value.len()).sum::<usize>() < 3_000);
    let exhausted = (format!("budget:{}:l{:031}", budgets[3], 15), 0);
    assert!(values(granted.header("ratelimit"), "r=").contains(&exhausted));
}
