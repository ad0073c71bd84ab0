//! The time for which a request waits, and the delay that a rejection states.

use std::time::Duration;

use ratequeue_test_clock::simulate;
use serde_json::json;

use super::budgets::start_with_budget;
use super::setup::{ProxyProcess, RESOURCE, Setup, USAGE, assert_rejected, send, wait_for_stat};

/// With `queue.fail_fast`, a node rejects a request at once if its wait is too short. So the test
/// finds each wait without sitting through it.
#[tokio::test]
async fn the_default_wait_ends_before_the_fetch_of_node_js_fails() {
    let setup = Setup::start(&[]).await;
    let (client, flags) = (&setup.node.client, ["--wait", "10m"]);
    let patient =
        ProxyProcess::start(&setup.node.url(), &setup.upstream.url, "llm/{model}", &flags).await;
    for (proxy, is_fetch, needed_s, waits) in [
        (&setup.proxy, true, 230, true),
        (&setup.proxy, true, 270, false),
        (&setup.proxy, false, 590, true),
        (&setup.proxy, false, 630, false),
        (&patient, true, 580, true),
    ] {
        let name = format!("llm%2F{needed_s}");
        let limit =
            json!({"kind": "rate", "quota": 1, "window_ms": needed_s * 1_000, "cost": "one"});
        let resource = json!({"limits": {"requests": limit}, "queue": {"fail_fast": true}});
        client.put(&format!("/v1/resources/{name}"), resource).await.is(201);
        client.release(&client.granted(&name, json!({})).await.id()).await.is(200);

        let request = proxy.chat().body(json!({"model": needed_s.to_string()}).to_string());
        let request = if is_fetch { request.header("sec-fetch-mode", "cors") } else { request };
        if waits {
            let waiter = send(request);
            wait_for_stat(client, &name, "/queue_depth", 1).await;
            waiter.abort();
        } else {
            assert_rejected(request, 429, "limit-exceeded", false).await;
        }
    }
}

#[tokio::test]
async fn an_exhausted_budget_states_its_delay_where_no_sdk_sleeps_for_it() {
    let setup = start_with_budget(1_000_000, &[]).await;
    let cap = json!({"kind": "rate", "quota": 1, "window_ms": 30 * 86_400_000_u64, "cost": "one"});
    setup.node.client.create("user:ann", json!({"cap": cap})).await;
    let request = || setup.proxy.chat().header("RateQueue-Metadata", "user=ann");
    setup.load_of("m", request(), "", USAGE).await;

    let response = send(request()).await.unwrap();
    let headers = response.headers().clone();
    assert_eq!(response.status(), 429);
    assert!(!headers.contains_key("retry-after") && !headers.contains_key("retry-after-ms"));
    let seconds: u64 = headers["ratequeue-retry-after"].to_str().unwrap().parse().unwrap();
    assert!((30..=31).contains(&seconds.div_ceil(86_400)), "{seconds}");
    let text = response.text().await.unwrap();
    assert!(text.contains(" days. (limit-exceeded)"), "{text}");
}

#[tokio::test]
async fn a_short_delay_is_also_in_the_standard_headers() {
    let setup = Setup::start(&["--wait", "0"]).await;
    let pause = json!({"for_ms": 2_000});
    setup.node.client.post(&format!("/v1/resources/{RESOURCE}/pause"), pause).await.is(200);
    let response = send(setup.proxy.chat()).await.unwrap();
    assert_eq!(response.status(), 429);
    let [ms, seconds, own] = ["retry-after-ms", "retry-after", "ratequeue-retry-after"]
        .map(|name| response.headers()[name].to_str().unwrap().parse::<u64>().unwrap());
    assert!((1..=2_000).contains(&ms), "{ms}");
    assert_eq!([seconds, own], [ms.div_ceil(1_000); 2]);
}

/// Makes Anthropic reject a request with this status, which pauses the resource for 50 s.
async fn pause_with(setup: &Setup, status: u16) {
    let response = send(setup.proxy.chat_at("/v1/messages"));
    setup.upstream.next().await.1.respond(status, "retry-after: 50\r\n", "{}").await;
    assert_eq!(response.await.unwrap().status(), status);
    assert!(setup.wait_for_stat("/held", 0).await["paused"].is_object());
}

#[tokio::test]
async fn a_request_reaches_an_overloaded_provider_unless_the_proxy_has_an_explicit_wait() {
    let setup = Setup::start(&[]).await;
    let (node, flags) = (setup.node.url(), ["--wait", "1m"]);
    let patient = ProxyProcess::start(&node, &setup.upstream.url, "llm/m", &flags).await;
    pause_with(&setup, 529).await;
    let _waiter = send(patient.chat());
    setup.wait_for_stat("/queue_depth", 1).await;

    let response = send(setup.proxy.chat_at("/v1/messages"));
    let (forwarded, peer) = setup.upstream.next().await;
    assert!(forwarded.starts_with("POST /v1/messages "), "{forwarded}");
    peer.respond(529, "retry-after: 50\r\n", "overloaded").await;
    assert_eq!(response.await.unwrap().text().await.unwrap(), "overloaded");
    assert_eq!(setup.wait_for_stat("/held", 0).await["queue_depth"], 1);
}

#[tokio::test]
async fn a_request_without_an_explicit_wait_still_waits_after_a_429() {
    simulate!();
    let setup = Setup::start(&[]).await;
    pause_with(&setup, 429).await;
    let _waiter = send(setup.proxy.chat_at("/v1/messages"));
    setup.wait_for_stat("/queue_depth", 1).await;
    // After an overload, a request passes within a second.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert_eq!(setup.node.client.stats(RESOURCE).await["queue_depth"], 1);
}
