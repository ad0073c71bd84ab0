//! A request whose client withholds its tenant, and one that a client's own lease has paid for.

use reqwest::RequestBuilder;
use serde_json::{Value, json};

use super::budgets::{spent, start_with_budget};
use super::setup::{
    DEAD_URL, ProxyProcess, RESOURCE, Setup, USAGE, Upstream, assert_rejected, send,
};
use crate::harness::{Node, concurrency};

#[tokio::test]
async fn a_withheld_tenant_is_asked_for_unless_headers_are_ignored() {
    let setup = Setup::start(&["--lane", "other"]).await;
    let withheld = |proxy: &ProxyProcess| proxy.chat().header("Tenant-Withheld", "1");
    let response = send(withheld(&setup.proxy)).await.unwrap();
    assert_eq!(response.status(), 400);
    assert_eq!(response.headers()["ratequeue-missing"], "lane");
    assert_eq!(response.headers()["ratequeue-proxy"], "1");
    let text = response.text().await.unwrap();
    assert!(text.contains("Tenant-Withheld"), "{text}");
    assert_eq!(setup.tokens_used().await, 0);
    let metrics = send(setup.proxy.get("/_ratequeue/metrics")).await.unwrap().text().await.unwrap();
    assert!(!metrics.contains("bad-request"), "{metrics}");

    let (node, flags) = (setup.node.url(), ["--ignore-headers"]);
    let wary = ProxyProcess::start(&node, &setup.upstream.url, "llm/m", &flags).await;
    let response = send(withheld(&wary));
    let (forwarded, peer) = setup.upstream.next().await;
    assert!(!forwarded.contains("tenant-withheld"), "{forwarded}");
    peer.respond(200, "", USAGE).await;
    assert_eq!(response.await.unwrap().status(), 200);
}

/// Sends a chat request that is served. Returns the response's `RateQueue-Paid`.
async fn paid_in_response(setup: &Setup, request: RequestBuilder) -> Option<Value> {
    let response = send(request.header("RateQueue-Future", "1"));
    let (forwarded, peer) = setup.upstream.next().await;
    assert!(!forwarded.contains("ratequeue"), "{forwarded}");
    peer.respond(200, "", USAGE).await;
    let response = response.await.unwrap();
    let paid = response.headers().get("ratequeue-paid").cloned();
    response.text().await.unwrap();
    Some(serde_json::from_slice(paid?.as_bytes()).unwrap())
}

#[tokio::test]
async fn either_the_proxy_or_its_client_pays() {
    let setup = start_with_budget(1_000_000, &[]).await;
    let paid = |proxy: &ProxyProcess, budgets| proxy.chat().header("RateQueue-Paid", budgets);
    let (budgets, own) = (r#"["user:default"]"#, Some(json!(["user:default"])));

    assert_eq!(paid_in_response(&setup, paid(&setup.proxy, budgets)).await, None);
    assert_eq!([spent(&setup).await, setup.tokens_used().await], [0, 42]);
    assert_eq!(paid_in_response(&setup, setup.proxy.chat()).await, own);
    assert_eq!(spent(&setup).await, 330);
    for invalid in ["user:default", "[1]", r#"["not a name"]"#] {
        assert_rejected(paid(&setup.proxy, invalid), 400, "bad-request", false).await;
    }

    let (node, flags) = (setup.node.url(), ["--ignore-headers"]);
    let wary = ProxyProcess::start(&node, &setup.upstream.url, "llm/m", &flags).await;
    assert_eq!(paid_in_response(&setup, paid(&wary, budgets)).await, own);
    assert_eq!(spent(&setup).await, 660);

    // The proxy's lease also settles a request that the upstream never responds to.
    let unconnected = ProxyProcess::start(&node, DEAD_URL, "llm/m", &[]).await;
    assert_eq!(send(unconnected.chat()).await.unwrap().headers()["ratequeue-paid"], budgets);
}

#[tokio::test]
async fn a_lease_without_a_spend_leaves_the_bill_to_the_client() {
    let setup = Setup::start(&[]).await;
    assert_eq!(paid_in_response(&setup, setup.proxy.chat()).await, None);
}

#[tokio::test]
async fn only_a_held_lease_of_the_same_resource_and_lane_replaces_that_of_the_proxy() {
    let (setup, elsewhere) = (Setup::start(&[]).await, Setup::start(&[]).await);
    let hold = async |setup: &Setup, resource: &str| {
        let lease = setup.node.client.granted(resource, json!({"load": 1})).await;
        lease.body["id"].as_str().unwrap().to_owned()
    };
    let under = |proxy: &ProxyProcess, id: &str| {
        proxy.chat().header("RateQueue-Leases", json!({"llm/m": id}).to_string())
    };
    let slots = json!({"slots": {"kind": "concurrency", "quota": 1}});
    setup.node.client.create("other", slots).await;
    let own = hold(&setup, RESOURCE).await;
    let (foreign, other) = (hold(&elsewhere, RESOURCE).await, hold(&setup, "other").await);
    let (node, flags) = (setup.node.url(), ["--ignore-headers"]);
    let wary = ProxyProcess::start(&node, &setup.upstream.url, "llm/m", &flags).await;
    let in_lane = ProxyProcess::start(&node, &setup.upstream.url, "llm/m", &["--lane", "a"]).await;

    paid_in_response(&setup, under(&setup.proxy, &own)).await;
    assert_eq!(setup.node.client.stats(RESOURCE).await["limits"]["tokens"]["used"], 1);
    setup.patch(json!({"limits": {"slots": {"quota": 2}}})).await;
    let counted = [
        under(&setup.proxy, &foreign),
        under(&setup.proxy, &other),
        under(&setup.proxy, "no id"),
        under(&in_lane, &own),
        under(&wary, &own),
    ];
    for request in counted {
        paid_in_response(&setup, request).await;
    }
    setup.node.client.release(&own).await;
    paid_in_response(&setup, under(&setup.proxy, &own)).await;
    assert_eq!(setup.tokens_used().await, 1 + 6 * 42);

    let invalid = setup.proxy.chat().header("RateQueue-Leases", own);
    assert_rejected(invalid, 400, "bad-request", false).await;
}

#[tokio::test]
async fn the_lease_may_be_of_another_key_which_reveals_only_its_state() {
    let (node, upstream) = (Node::with_keys().await, Upstream::start().await);
    node.client.create("r", concurrency(1)).await;
    let key = json!({"name": "proxy", "scopes": [{"action": "acquire"}]});
    let key = node.client.post("/v1/keys", key).await;
    let flags = ["--wait", "1s", "--api-key", key.is(201).str("key")];
    let proxy = ProxyProcess::start(&node.url(), &upstream.url, "r", &flags).await;
    let worker = node.client.scoped("acquire", &["r"]).await;
    let lease = worker.granted("r", json!({"lane": "acme"})).await;
    let id = lease.str("id");

    let response = send(proxy.chat().header("RateQueue-Leases", json!({"r": id}).to_string()));
    upstream.next().await.1.respond(200, "", USAGE).await;
    assert_eq!(response.await.unwrap().status(), 200);

    let (path, peer) = (format!("/v1/leases/{id}"), node.client.with_key(key.str("key")));
    let state_only = format!("{path}?state_only=true");
    let expected = json!({"id": id, "resource": "r", "state": "held"});
    assert_eq!(peer.get(&state_only).await.is(200).body, expected);
    peer.get(&path).await.is(404);
    node.client.scoped("acquire", &["other"]).await.get(&state_only).await.is(404);
}
