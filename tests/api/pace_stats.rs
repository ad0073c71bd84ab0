//! How statistics, events and metrics show the pace of an adaptive resource.

use std::time::Duration;

use ratequeue_api::client::{self, EventMessage, EventsRequest};
use ratequeue_api::event::EventKind;
use ratequeue_limiter::caps::OPEN_QUOTA;
use serde_json::{Value, json};

use super::metrics::samples;
use crate::harness::{Client, Node, bare_client, eventually};

/// Creates a resource with one token bucket, `tpm`, of `quota` per minute.
async fn put_resource(client: &Client, name: &str, quota: u64, adaptive: bool) {
    let tpm =
        json!({"kind": "rate", "algorithm": "token_bucket", "quota": quota, "window_ms": 60_000});
    let body = json!({"limits": {"tpm": tpm}, "feedback": {"adaptive": adaptive}});
    client.put(&format!("/v1/resources/{name}"), body).await.is(201);
}

/// Acquires `load`, and releases the lease with `remaining` and `limit` as the provider's rate
/// limit headers. Returns the statistics of the limit `tpm`.
async fn observe(client: &Client, name: &str, load: u64, remaining: u64, limit: u64) -> Value {
    let lease = client.granted(name, json!({"load": load, "wait_ms": 10_000})).await;
    let report = json!({"observed": {"tpm": {"remaining": remaining, "limit": limit}}});
    client.post(&format!("/v1/leases/{}/release", lease.id()), report).await.is(200);
    tpm_stats(client, name).await
}

async fn tpm_stats(client: &Client, name: &str) -> Value {
    client.stats(name).await["limits"]["tpm"].take()
}

#[tokio::test]
async fn utilization_is_relative_to_the_pace() {
    let node = Node::start().await;
    let client = &node.client;
    put_resource(client, "r", 90_000, true).await;
    // Before any feedback, a limit has only `quota`, `capacity`, `used`, `reserved`, `remaining`,
    // `utilization`, `quota_used` and `quota_utilization`.
    let fields: Vec<String> =
        tpm_stats(client, "r").await.as_object().unwrap().keys().cloned().collect();
    assert_eq!(fields.len(), 8, "an idle limit has unexpected fields: {fields:?}");

    // The provider's limit of 30,000 becomes the pace, and the load of 15,000 uses half of it. The
    // warning is about the quota, which is far from that limit.
    let mut stats = observe(client, "r", 15_000, 30_000, 30_000).await;
    assert!(stats.as_object_mut().unwrap().remove("warning").is_some());
    let expected = json!({"quota": 90_000, "capacity": 30_000, "used": 15_000, "reserved": 0,
        "remaining": 15_000, "utilization": 0.5, "pace": 30_000, "pace_cause": "provider_limit",
        "provider_limit": 30_000, "quota_used": 15_000, "quota_utilization": 0.5});
    assert_eq!(stats, expected);

    eventually("the series follows the pace", async || {
        let series = client.get("/v1/stats?range=1m&resource=r").await.body;
        let row = series["resources"]["r"]["utilization"]["tpm"].as_array()?;
        (*row.last()? == 0.5).then_some(())
    })
    .await;
    let scrape = bare_client().get(format!("{}/metrics", node.url())).send().await.unwrap();
    let text = scrape.text().await.unwrap();
    for (metric, value) in [
        ("ratequeue_limit_quota", 90_000.0),
        ("ratequeue_limit_pace", 30_000.0),
        ("ratequeue_limit_provider_limit", 30_000.0),
        ("ratequeue_utilization_ratio", 0.5),
    ] {
        assert_eq!(samples(&text, metric), [(r#"{resource="r",limit="tpm"}"#, value)], "{metric}");
    }
}

#[tokio::test]
async fn a_quota_more_than_a_tenth_off_the_providers_limit_gets_a_warning() {
    let node = Node::start().await;
    let client = &node.client;
    // The provider reports a limit of 1,000, so quotas from 900 to 1,100 get no warning. Nor does
    // an open quota, which stands for an unknown one.
    for (quota, advice) in [
        (899, Some("Unless it is meant as a share")),
        (900, None),
        (1100, None),
        (1101, Some("To correct it")),
        (OPEN_QUOTA - 1, Some("To correct it")),
        (OPEN_QUOTA, None),
    ] {
        let name = format!("r[{quota}]");
        put_resource(client, &name, quota, true).await;
        let expected = advice.map(|advice| {
            format!(
                "The quota of tpm is {quota}, but the provider reports 1000. {advice}, run \
`ratequeue resource set '{name}' limits.tpm.quota=1000`."
            )
        });
        assert_eq!(observe(client, &name, 0, 1000, 1000).await["warning"], json!(expected));
    }
}

#[tokio::test]
async fn a_quota_is_open_only_on_an_adaptive_resource() {
    let node = Node::start().await;
    for (name, adaptive, open) in [("adaptive", true, json!(true)), ("plain", false, Value::Null)] {
        put_resource(&node.client, name, OPEN_QUOTA, adaptive).await;
        let stats = tpm_stats(&node.client, name).await;
        assert_eq!((&stats["open"], &stats["pace"]), (&open, &Value::Null), "{name}");
    }
}

#[tokio::test]
async fn a_debit_from_provider_headers_is_shown_until_a_resume_clears_it() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", crate::harness::rate(1000, 3_600_000)).await;
    // The limit has 900 units left but the provider reports 300, so 600 are debited.
    assert_eq!(observe(client, "r", 100, 300, 1000).await["debited"], 600);
    client.post("/v1/resources/r/resume", json!({})).await.is(200);
    let stats = tpm_stats(client, "r").await;
    assert_eq!((&stats["debited"], &stats["used"]), (&Value::Null, &json!(100)));
}

#[tokio::test]
async fn a_paced_event_reports_each_change() {
    let node = Node::start().await;
    put_resource(&node.client, "r", 90_000, true).await;
    let timeout = Duration::from_secs(10);
    let reader = client::Client::new(&node.url(), None, timeout).unwrap();
    let mut events =
        reader.events(&EventsRequest { kinds: vec![EventKind::Paced], ..EventsRequest::default() });
    assert!(matches!(events.next().await.unwrap(), EventMessage::Ready(_)));

    // The first report lowers the pace, and the second changes nothing. The third is above the
    // quota of 90,000, so its event has no pace.
    for limit in [30_000, 30_000, 120_000] {
        observe(&node.client, "r", 0, limit, limit).await;
    }
    for (pace, cause) in [(Some(30_000), Some("provider_limit")), (None, None)] {
        let message = tokio::time::timeout(timeout, events.next()).await.unwrap().unwrap();
        let EventMessage::Event(event) = message else {
            panic!("expected an event, got {message:?}")
        };
        assert_eq!((event.kind.as_str(), event.pace), ("paced", pace));
        let names = [&event.resource, &event.limit, &event.cause].map(Option::as_deref);
        assert_eq!(names, [Some("r"), Some("tpm"), cause]);
    }
}

#[tokio::test]
async fn an_open_quota_rises_only_on_evidence() {
    let node = Node::start().await;
    let client = &node.client;
    let open = |cost| json!({"kind": "rate", "algorithm": "token_bucket", "quota": OPEN_QUOTA, "window_ms": 60_000, "cost": cost});
    let limits = json!({"rpm": open("one"), "tpm": open("load")});
    for (name, report, pace) in [
        ("silent", json!({}), 60),
        ("outcome", json!({"outcome": "ok"}), 120),
        ("usage", json!({"used": 1}), 120),
    ] {
        client.define(name, json!({"limits": limits, "feedback": {"adaptive": true}})).await;
        client.release_with(&client.granted(name, json!({})).await, report).await.is(200);
        assert_eq!(client.stats(name).await["limits"]["rpm"]["pace"], pace, "{name}");
    }
}

#[tokio::test]
async fn the_statistics_show_an_outage_until_the_first_success() {
    let node = Node::start().await;
    let client = &node.client;
    put_resource(client, "r", 90_000, true).await;
    let chat = json!({"try_in_outage": true, "wait_ms": 10_000});
    let overload = json!({"outcome": "throttled", "overloaded": true, "retry_after_ms": 50_000});
    for _ in 0..8 {
        assert!(client.stats("r").await["outage_ms"].is_null());
        client
            .release_with(&client.granted("r", chat.clone()).await, overload.clone())
            .await
            .is(200);
    }
    let stats = client.stats("r").await;
    assert!(stats["outage_ms"].is_u64() && stats["paused"].is_object(), "{stats}");
    client.post("/v1/resources/r/acquire", json!({})).await.is(429);

    let lease = client.granted("r", chat).await;
    client.release_with(&lease, json!({"overloaded": true})).await.is(400);
    client.release_with(&lease, json!({"outcome": "ok"})).await.is(200);
    let stats = client.stats("r").await;
    assert!(stats["outage_ms"].is_null() && stats["paused"].is_null(), "{stats}");
    client.granted("r", json!({})).await;
}
