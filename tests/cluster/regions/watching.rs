//! Any node streams the events of another region.

use std::time::Duration;

use ratequeue_api::client::{Client, ClientError, EventMessage, EventReader, EventsRequest};
use ratequeue_api::event::EventKind;
use ratequeue_test_clock::simulate;
use serde_json::json;

use super::{EU, US, local_regions};
use crate::harness::concurrency;

const TIMEOUT: Duration = Duration::from_secs(10);

async fn next(events: &mut EventReader) -> EventMessage {
    tokio::time::timeout(TIMEOUT, events.next()).await.expect("a message arrives in time").unwrap()
}

/// Reads `count` events of the resource `far`, and returns their kinds.
async fn kinds(events: &mut EventReader, count: usize) -> Vec<EventKind> {
    let mut kinds = Vec::new();
    while kinds.len() < count {
        let EventMessage::Event(event) = next(events).await else { continue };
        assert_eq!((event.group.as_str(), event.resource.as_deref()), (EU, Some("far")));
        kinds.push(event.kind.parse().unwrap());
    }
    kinds
}

#[tokio::test]
async fn events_of_another_region_are_streamed_and_its_loss_is_reported() {
    simulate!();
    // Node 1 is the only node of EU, and node 2 the only node of US.
    let mut cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    let body = json!({"placement": EU, "limits": concurrency(1)});
    cluster.at(2).put("/v1/resources/far", body).await.is(201);

    let client = Client::new(&cluster.at(2).url(), None, Duration::from_secs(2)).unwrap();
    // Subscribe at the US node twice: by resource name, and by region.
    let named = EventsRequest { resources: vec!["far".to_owned()], ..EventsRequest::default() };
    let region = EventsRequest { region: Some(EU.to_owned()), ..EventsRequest::default() };
    let mut readers = [client.events(&named), client.events(&region)];
    for reader in &mut readers {
        let EventMessage::Ready(ready) = next(reader).await else {
            panic!("the first message must be Ready")
        };
        // `at` has the starting log index of each Raft group that the stream follows.
        assert_eq!(ready.at.keys().collect::<Vec<_>>(), [EU]);
    }

    let held = cluster.at(2).granted("far", json!({})).await;
    let waiting = cluster.at(1).waiting("far", json!({})).await;
    cluster.at(2).release(&held.id()).await.is(200);
    cluster.at(1).release(&waiting.id()).await.is(200);
    let expected = {
        use EventKind::{Granted, Queued, Released};
        [Granted, Queued, Released, Granted, Released]
    };
    for reader in &mut readers {
        assert_eq!(kinds(reader, expected.len()).await, expected);
    }

    // When the EU region is lost, both streams fail.
    cluster.node_mut(1).kill().await;
    for reader in &mut readers {
        let lost = tokio::time::timeout(Duration::from_secs(30), reader.next()).await.unwrap();
        assert!(matches!(lost, Err(ClientError::Unavailable(_))), "{lost:?}");
    }
}
