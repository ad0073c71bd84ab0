//! Fast grants in statistics, events and metrics.

use std::time::Duration;

use ratequeue_api::client::{Client, EventsRequest, StreamMessage};
use ratequeue_api::event::EventType;
use serde_json::json;

use super::metrics::{sample, samples};
use crate::harness::{InProcessNode, concurrency, eventually, large_limits};

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test]
async fn stats_and_events_show_fast_grants() {
    let node = InProcessNode::start().await;
    let typed_client = Client::new(&node.url(), None, TIMEOUT).unwrap();
    let mut events = typed_client.events_of_kinds(&EventsRequest::default(), &[EventType::Granted]);
    assert!(matches!(events.next_detail().await.unwrap(), StreamMessage::Ready(_)));
    node.client.create_fast("r", large_limits()).await;
    let lease = node.client.acquire_until_fast_with_refunds("r", json!({"load": 7})).await;

    // Rates cover the last 10 s, so one fast grant is 0.1 per second. `granted_per_s` also counts
    // the committed grants before it, of which there is at least one.
    let stats = eventually("the grant is settled", || async {
        let stats = node.client.stats("r").await;
        (stats["throughput"]["fast_per_s"] == 0.1 && stats["blocks"] != 0).then_some(stats)
    })
    .await;
    assert!(stats["throughput"]["granted_per_s"].as_f64() >= Some(0.2), "{stats}");
    // Only the fast lease is still charged. The rest of a quota is reserved in blocks or remaining.
    for (name, used, quota) in [("slots", 1, 1_000), ("units", 7, 100_000)] {
        let stat = |field: &str| stats["limits"][name][field].as_u64().unwrap();
        assert!(stat("reserved") > 0, "{stats}");
        assert_eq!((stat("used"), stat("reserved") + stat("remaining")), (used, quota - used));
    }
    // The client types of version 0.1 can still parse these stats.
    assert_eq!(typed_client.stats("r").await.unwrap().limits["units"].used, 7);

    // Only the event of the last grant is marked as fast.
    loop {
        let message = tokio::time::timeout(TIMEOUT, events.next_detail()).await.unwrap().unwrap();
        let StreamMessage::Event(event) = message else { panic!("{message:?}") };
        assert_eq!(event.fast, event.id == Some(lease.id()), "{event:?}");
        if event.fast {
            break;
        }
    }
}

#[tokio::test]
async fn metrics_count_fast_grants_by_resource_or_template() {
    let node = InProcessNode::start().await;
    let client = &node.client;
    client.create_fast("r", large_limits()).await;
    client.create("plain", concurrency(1)).await;
    let template = json!({"match": "user:*", "grants": "fast", "limits": concurrency(100)});
    client.put("/v1/templates/users", template).await.is(201);
    client.granted("plain", json!({})).await;
    for name in ["r", "user:1", "user:2"] {
        client.acquire_until_fast_with_refunds(name, json!({})).await;
    }
    // A load of 0 is never granted fast, so this is the one `ineligible` miss below.
    client.granted("r", json!({"load": 0})).await;
    // Rates cover the last 10 s, so one fast grant is 0.1 per second.
    eventually("the last instance is tracked", || async {
        (client.stats("user:2").await["throughput"]["fast_per_s"] == 0.1).then_some(())
    })
    .await;

    let text = &client.get("/metrics").await.text;
    let (r, users) = ("resource=\"r\"", "resource=\"user:*\"");
    assert_eq!(sample(text, "ratequeue_fast_grants_total", &[r]), 1.0);
    assert_eq!(sample(text, "ratequeue_fast_grants_total", &[users]), 2.0);
    assert_eq!(samples(text, "ratequeue_fast_grants_total").len(), 2, "{text}");
    let misses = |reason: &str| sample(text, "ratequeue_fast_misses_total", &[r, reason]);
    assert!(misses("no_block") >= 1.0);
    assert_eq!(["recalled", "too_large", "ineligible"].map(misses), [0.0, 0.0, 1.0]);

    assert!(sample(text, "ratequeue_blocks", &[r]) >= 1.0);
    // This gauge has one series for each fast resource: `r`, `user:1` and `user:2`.
    assert_eq!(samples(text, "ratequeue_blocks").len(), 3, "{text}");
    let units = |name: &str| sample(text, name, &[r, "limit=\"units\""]);
    assert!(units("ratequeue_limit_reserved") > 0.0);
    // The quota is 100,000, and only the fast grant's one unit is still charged.
    assert_eq!(units("ratequeue_limit_reserved") + units("ratequeue_limit_remaining"), 99_999.0);
    for name in ["blocks_written_off", "fast_adopted", "fast_duplicate_keys"] {
        assert_eq!(sample(text, &format!("ratequeue_{name}_total"), &[r]), 0.0);
    }
}
