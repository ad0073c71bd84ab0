//! The time for which a request waits, and the delay that a rejection states.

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
