//! Event streams: their contents, their order, and resuming from a cursor.
//!
//! A cursor is `<group>:<log index>:<ordinal>`. The ordinal numbers the events of one log entry
//! from 1, so 0 is the position before the entry's first event. A message's `id` has one cursor per
//! group. A `gap` message reports that events were missed.

use std::time::Duration;

use ratequeue_api::client::{Client, EventMessage, EventReader, EventsRequest};
use ratequeue_api::event::{Event, EventKind};
use ratequeue_test_clock::simulate;
use reqwest::{Response, StatusCode};
use serde_json::json;

use super::requests::node_with;
use crate::harness::{Node, bare_client, concurrency};

const TIMEOUT: Duration = Duration::from_secs(10);

fn client(url: &str) -> Client {
    Client::new(url, None, TIMEOUT).unwrap()
}

/// Opens an event stream, and waits for its `ready` message.
async fn open_reader(url: &str, request: &EventsRequest) -> EventReader {
    let mut events = client(url).events(request);
    let EventMessage::Ready(ready) = next_message(&mut events).await else {
        panic!("expected `ready` first")
    };
    assert_eq!(ready.at.keys().collect::<Vec<_>>(), ["global", "local"]);
    events
}

async fn next_message(events: &mut EventReader) -> EventMessage {
    tokio::time::timeout(TIMEOUT, events.next()).await.expect("a message arrives in time").unwrap()
}

async fn next_event(events: &mut EventReader) -> Event {
    let message = next_message(events).await;
    let EventMessage::Event(event) = message else { panic!("expected an event, got {message:?}") };
    *event
}

fn resource_filter(name: &str) -> EventsRequest {
    EventsRequest { resources: vec![name.to_owned()], ..EventsRequest::default() }
}

#[tokio::test]
async fn events_arrive_in_order_with_the_state_of_the_resource() {
    let node = node_with(concurrency(1)).await;
    let mut events = open_reader(&node.url(), &EventsRequest::default()).await;
    let held = node.client.granted("r", json!({"load": 3})).await;
    let waiting = node.client.waiting("r", json!({"priority": 2})).await;
    node.client.acquire("r", json!({})).await.problem(429, "limit-exceeded");
    node.client.release(&held.id()).await.is(200);
    node.client.release(&waiting.id()).await.is(200);
    node.client.patch("/v1/resources/r", json!({"limits": {"slots": {"quota": 2}}})).await.is(200);
    node.client.delete("/v1/resources/r").await.is(204);

    // The expected events: the kind, the lease, and the resource's `(queue_depth, held)`
    // afterwards.
    let expected = [
        (EventKind::Granted, Some(&held), Some((0, 1))),
        (EventKind::Queued, Some(&waiting), Some((1, 1))),
        (EventKind::Rejected, None, Some((1, 1))),
        (EventKind::Released, Some(&held), Some((1, 0))),
        (EventKind::Granted, Some(&waiting), Some((0, 1))),
        (EventKind::Released, Some(&waiting), Some((0, 0))),
        (EventKind::LimitChanged, None, Some((0, 0))),
        (EventKind::Deleted, None, None),
    ];
    let mut previous = (0, 0);
    for (kind, lease, counts) in expected {
        let event = next_event(&mut events).await;
        assert_eq!(event.kind, kind.as_str(), "{event:?}");
        assert_eq!(event.id, lease.map(|lease| lease.id()), "{event:?}");
        assert_eq!(event.queue_depth.zip(event.held), counts, "{event:?}");
        assert_eq!((event.group.as_str(), event.resource.as_deref()), ("local", Some("r")));
        assert!((event.log_index, event.ordinal) > previous, "{event:?} after {previous:?}");
        previous = (event.log_index, event.ordinal);
        if kind == EventKind::Granted && lease.unwrap().id() == held.id() {
            assert_eq!((event.load, event.priority), (Some(3), Some(5)));
            assert_eq!(event.waited_ms, Some(0));
            assert_eq!(event.fencing_token, Some(held.u64("fencing_token")));
            assert_eq!(event.log_index, held.log_index());
        }
        if kind == EventKind::Queued {
            assert_eq!((event.load, event.priority), (Some(1), Some(2)));
        }
        let reason = (kind == EventKind::Rejected).then_some("limit-exceeded");
        assert_eq!(event.reason.as_deref(), reason);
        assert_eq!(event.version, (kind == EventKind::LimitChanged).then_some(2));
    }
}

#[tokio::test]
async fn events_are_filtered_by_kind_and_resource() {
    let node = node_with(concurrency(1)).await;
    node.client.create("other%2Fone", concurrency(1)).await.is(201);
    let kinds = vec![EventKind::Released];
    let mut released =
        open_reader(&node.url(), &EventsRequest { kinds, ..EventsRequest::default() }).await;
    let mut other = client(&node.url()).events(&resource_filter("other/one"));
    let EventMessage::Ready(_) = next_message(&mut other).await else {
        panic!("expected `ready` first")
    };

    for name in ["r", "other%2Fone"] {
        let path = format!("/v1/resources/{name}/acquire");
        let granted = node.client.post(&path, json!({})).await;
        node.client.release(&granted.id()).await.is(200);
    }
    assert_eq!(next_event(&mut released).await.resource.as_deref(), Some("r"));
    assert_eq!(next_event(&mut released).await.resource.as_deref(), Some("other/one"));
    for kind in [EventKind::Granted, EventKind::Released] {
        let event = next_event(&mut other).await;
        assert_eq!((event.kind.parse(), event.resource.as_deref()), (Ok(kind), Some("other/one")));
    }
}

#[tokio::test]
async fn an_interrupted_stream_resumes_at_its_last_event() {
    let mut node = Node::start().await;
    node.client.create("r", concurrency(1)).await.is(201);
    let mut events = open_reader(&node.url(), &EventsRequest::default()).await;
    let first = node.client.granted("r", json!({"ttl_ms": 600_000})).await;
    assert_eq!(next_event(&mut events).await.id, Some(first.id()));

    // After a crash the node replays its log, so the events in the log are available again.
    let waiting = node.client.waiting("r", json!({"wait_ms": 60_000})).await;
    node.kill().await;
    node.start_again().await;
    node.client.release(&first.id()).await.is(200);
    let mut resume =
        ResumeRequest { url: node.url(), id: format!("local:{}:1", first.log_index()) };
    let kinds = resume.first_kinds(4).await;
    // The restart adds a `leader_changed` event, whose position among the others does not matter.
    let leader = kinds.iter().position(|kind| *kind == "leader_changed").unwrap();
    let others: Vec<_> = kinds.iter().filter(|kind| *kind != "leader_changed").collect();
    assert_eq!(others, ["queued", "released", "granted"], "leader_changed was at index {leader}");

    // A clean stop writes a checkpoint, so the node replays nothing and the older events are gone.
    node.stop().await;
    node.start_again().await;
    resume = ResumeRequest { url: node.url(), id: format!("local:{}:1", waiting.log_index()) };
    assert_eq!(resume.first_kinds(1).await, ["gap"]);
    resume.id = "local:999999:1".to_owned();
    assert_eq!(resume.first_kinds(1).await, ["gap"], "no gap for a cursor beyond the log's end");
}

#[tokio::test]
async fn a_stream_without_matching_events_reports_its_progress() {
    simulate!();
    let node = node_with(concurrency(1)).await;
    let kinds = vec![EventKind::Deleted];
    let request = EventsRequest { kinds, ..EventsRequest::default() };
    let mut events = open_reader(&node.url(), &request).await;
    let response = reqwest::get(format!("{}/v1/events?kinds=deleted", node.url())).await.unwrap();
    let mut raw_stream = RawStream { response, text: String::new() };
    raw_stream.read("id: ", 1).await;

    // Once a stream's last id is over 1 s old, an event that the filter skips makes the node send a
    // new id without data. The typed reader must skip that message.
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    let granted = node.client.granted("r", json!({})).await;
    let next = format!("local:{}:0", granted.log_index() + 1);
    let ids = raw_stream.read("id: ", 2).await;
    assert!(ids[1].split(',').any(|cursor| cursor == next), "{next} is not in {ids:?}");
    node.client.delete("/v1/resources/r").await.is(204);
    assert_eq!(next_event(&mut events).await.kind, "deleted");
}

/// A request that resumes a stream at the event `id`. The response is read as raw text.
struct ResumeRequest {
    url: String,
    id: String,
}

impl ResumeRequest {
    async fn open(&self) -> RawStream {
        let url = format!("{}/v1/events?region=local", self.url);
        let request = bare_client().get(url).header("last-event-id", &self.id);
        let response = request.send().await.unwrap();
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        RawStream { response, text: String::new() }
    }

    /// Returns the kinds of the first `count` messages after `ready`.
    async fn first_kinds(&self, count: usize) -> Vec<String> {
        let mut kinds = self.open().await.read("event: ", count + 1).await;
        assert_eq!(kinds.remove(0), "ready");
        kinds
    }
}

/// An open stream, and the text that it has delivered so far.
struct RawStream {
    response: Response,
    text: String,
}

impl RawStream {
    /// Waits for `count` lines that start with `prefix`, and returns them without that prefix.
    async fn read(&mut self, prefix: &str, count: usize) -> Vec<String> {
        loop {
            let complete_lines =
                self.text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
            let found: Vec<_> =
                complete_lines.filter_map(|line| line.strip_prefix(prefix)).collect();
            if let Some(found) = found.get(..count) {
                return found.iter().map(|line| (*line).to_owned()).collect();
            }
            let chunk =
                tokio::time::timeout(TIMEOUT, self.response.chunk()).await.unwrap().unwrap();
            self.text
                .push_str(std::str::from_utf8(&chunk.expect("the stream stays open")).unwrap());
        }
    }
}

#[tokio::test]
async fn a_cursor_from_another_log_yields_a_gap_and_then_events() {
    let node = node_with(concurrency(1)).await;
    let mut events =
        ResumeRequest { url: node.url(), id: "local:1000000:0".to_owned() }.open().await;
    assert_eq!(events.read("event: ", 2).await, ["ready", "gap"]);
    node.client.granted("r", json!({})).await;
    assert_eq!(events.read("event: ", 3).await[2], "granted");
}

#[tokio::test]
async fn a_stream_interrupted_before_its_first_event_loses_nothing() {
    let node = node_with(concurrency(1)).await;
    let mut resume = ResumeRequest { url: node.url(), id: "local:1000000:0".to_owned() };
    let ids = resume.open().await.read("id: ", 2).await;
    node.client.granted("r", json!({})).await;
    // The id of `ready` is the requested position. The id of `gap` is where the stream really
    // resumes.
    resume.id = ids[1].clone();
    assert_eq!(resume.first_kinds(1).await, ["granted"], "{ids:?}");

    // A stream that was opened without a cursor can resume from the id of its `ready` message.
    resume.id = String::new();
    let ids = resume.open().await.read("id: ", 1).await;
    node.client.acquire("r", json!({})).await.problem(429, "limit-exceeded");
    resume.id = ids[0].clone();
    assert_eq!(resume.first_kinds(1).await, ["rejected"], "{ids:?}");
}

#[tokio::test]
async fn rejects_invalid_filters_and_cursors() {
    let node = node_with(concurrency(1)).await;
    node.client
        .get("/v1/events?kinds=grant")
        .await
        .problem(400, "bad-request")
        .assert_detail(&["granted"]);
    node.client.get("/v1/events?resource=a%20b").await.problem(400, "bad-request");
    node.client.get("/v1/events?resource=nobody").await.problem(404, "resource-not-found");
    let mars = node.client.get("/v1/events?region=mars").await;
    mars.problem(400, "bad-request").assert_detail(&["mars", "local", "global"]);
    node.client
        .get("/v1/events?since=1")
        .await
        .problem(400, "bad-request")
        .assert_detail(&["since"]);

    for id in ["7", "local:1", "local:x:1"] {
        let request = bare_client().get(format!("{}/v1/events", node.url()));
        let response = request.header("last-event-id", id).send().await.unwrap();
        assert_eq!(response.status(), StatusCode::BAD_REQUEST, "{id}");
    }
}

#[tokio::test]
async fn a_stream_beyond_the_maximum_is_rejected_until_others_close() {
    let node = node_with(concurrency(1)).await;
    let http = bare_client();
    let url = format!("{}/v1/events", node.url());
    let mut open = Vec::new();
    // Open the maximum number of streams. The node then rejects another, but still serves acquires.
    for _ in 0..256 {
        open.push(http.get(&url).send().await.unwrap().error_for_status().unwrap());
    }
    node.client.get("/v1/events").await.problem(429, "too-many-requests");
    node.client.granted("r", json!({})).await;
    drop(open);
    crate::harness::eventually("a new stream is accepted", async || {
        http.get(&url).send().await.unwrap().status().is_success().then_some(())
    })
    .await;
}
