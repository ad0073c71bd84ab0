//! Fast grants in statistics, events and metrics.

use std::time::Duration;

use ratequeue_api::client::{Client, EventMessage, EventsRequest};
use ratequeue_api::event::EventKind;
use ratequeue_test_clock::simulate;
use serde_json::json;

use super::metrics::{sample, samples};
use crate::harness::{Node, concurrency, eventually, large_limits};

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test]
async fn stats_and_events_show_fast_grants() {
    let node = Node::start().await;
    let typed_client = Client::new(&node.url(), None, TIMEOUT).unwrap();
    let mut events = typed_client
        .events(&EventsRequest { kinds: vec![EventKind::Granted], ..EventsRequest::default() });
    assert!(matches!(events.next().await.unwrap(), EventMessage::Ready(_)));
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
    // The Rust client can parse these stats.
    assert_eq!(typed_client.stats("r").await.unwrap().limits["units"].used, 7);

    // Only the event of the last grant is marked as fast.
    loop {
        let message = tokio::time::timeout(TIMEOUT, events.next()).await.unwrap().unwrap();
        let EventMessage::Event(event) = message else { panic!("{message:?}") };
        assert_eq!(event.fast, event.id == Some(lease.id()), "{event:?}");
        if event.fast {
            break;
        }
    }
}

#[tokio::test]
async fn metrics_count_fast_grants_by_resource_or_template() {
    let node = Node::start().await;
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

/// Grants are settled and counted in batches, which a read must not have to wait for.
#[tokio::test]
async fn a_read_includes_every_earlier_grant() {
    simulate!();
    let node = Node::start().await;
    let client = &node.client;
    client.create_fast("fast", large_limits()).await;
    client.create("committed", large_limits()["limits"].clone()).await;
    client.acquire_until_fast_with_refunds("fast", json!({})).await;
    client.granted("committed", json!({})).await;

    for (round, name) in (0..6).flat_map(|round| [(round, "fast"), (round, "committed")]) {
        // The previous read has made reports frequent for a moment.
        tokio::time::sleep(Duration::from_millis(120)).await;
        let before = client.stats(name).await;
        for _ in 0..3 {
            client.granted(name, json!({})).await;
        }
        let held = before["held"].as_u64().unwrap() + 3;
        if round % 2 == 0 {
            assert_eq!(client.leases(name, "held").await.len() as u64, held, "{name}");
            continue;
        }
        let after = client.stats(name).await;
        let granted =
            |stats: &serde_json::Value| stats["throughput"]["granted_per_s"].as_f64().unwrap();
        assert_eq!(after["held"], held, "{name}");
        assert_eq!((10.0 * (granted(&after) - granted(&before))).round(), 3.0, "{name}");
    }
}

#[tokio::test]
async fn fast_grants_at_a_low_rate_share_log_entries() {
    simulate!();
    let node = Node::start().await;
    let client = &node.client;
    let limits = json!({"rate": {"kind": "rate", "quota": 100_000_000, "window_ms": 1_000}});
    client.create_fast("r", json!({"limits": limits})).await;
    client.create("probe", concurrency(2)).await;
    let grant_with_pauses = async |count| {
        for _ in 0..count {
            client.granted("r", json!({})).await;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    // The holder sizes its blocks by the demand.
    grant_with_pauses(100).await;

    let first = client.granted("probe", json!({})).await.log_index();
    grant_with_pauses(100).await;
    let entries = client.granted("probe", json!({})).await.log_index() - first;
    assert!((10..70).contains(&entries), "100 grants took {entries} entries");
}
