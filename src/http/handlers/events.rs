//! Streams events as server-sent events.
//!
//! A message id is the position of its event, followed by the positions of the stream's other
//! groups, so a client can resume all of them. `ready` and `gap` have ids too, so nothing is lost
//! if a stream breaks before its first event. While no event matches, a message with only an id
//! reports progress.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fmt::Write;
use std::str::FromStr;
use std::time::{Duration, Instant};

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, header};
use axum::response::{IntoResponse, Response};
use futures::{Stream, StreamExt, stream};
use ratequeue_api::caps::{EVENT_PLACE_LEN_MAX, EVENT_RESOURCES_MAX};
use ratequeue_api::event::Event;
use ratequeue_limiter::ResourceName;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::http::extract::QueryParams;
use crate::http::problem::Failure;
use crate::node::peer_calls::PublishedEvent;
use crate::service::{Caller, EventCursor, EventQuery, EventStream, Service, StreamItem};

pub const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// Idle time after which a stream sends a comment.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// Maximum age of a client's last id while only other events occur. A busy group retains only a few
/// seconds of events.
const ID_AGE_MAX: Duration = Duration::from_secs(1);
/// An SSE comment, which clients ignore.
const COMMENT: &str = ":\n\n";
/// Disables response buffering in nginx and compatible proxies.
const X_ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct EventParams {
    /// Up to 100 comma-separated resource names. Defaults to all resources.
    resource: Option<String>,
    /// Comma-separated event kinds. Defaults to all kinds.
    kinds: Option<String>,
    /// A region or `global`. Defaults to both groups of this node.
    region: Option<String>,
}

/// Stream events
///
/// Returns server-sent events. The first message is `ready`, with the starting log index of each
/// group. In every later event, `event:` is the kind, `data:` is JSON, and `id:` is the position
/// for `Last-Event-ID`. `gap` reports that the requested position is no longer retained. `lagged`
/// reports that the client is too slow, and ends the stream. Skip messages without data: they only
/// update the id.
#[utoipa::path(
    get, path = "/v1/events", operation_id = "streamEvents", tag = "monitoring",
    params(EventParams, ("Last-Event-ID" = Option<String>, Header, description = "The id of the last message received, to resume after it")),
    responses(
        (status = 200, description = "A stream of events", body = Event, content_type = "text/event-stream"),
        (status = 404, description = "A requested resource does not exist"),
        (status = 429, description = "Too many streams are open"),
    )
)]
pub async fn events(
    State(service): State<Service>,
    QueryParams(params): QueryParams<EventParams>,
    caller: Option<Extension<Caller>>,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    let query = EventQuery {
        resources: resource_names(params.resource.as_deref())?,
        kinds: list(params.kinds.as_deref())?,
        region: params.region,
        resume: resume(&headers)?,
        caller: caller.map(|Extension(caller)| caller).unwrap_or_default(),
    };
    let resume = query.resume.clone();
    let items = service.events(query).await?;

    let messages = kept_alive(messages(items, resume)).map(Ok::<_, Infallible>);
    let headers = [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::CACHE_CONTROL, "no-cache"),
        (X_ACCEL_BUFFERING, "no"),
    ];
    Ok((headers, Body::from_stream(messages)).into_response())
}

/// Parses an optional comma-separated list.
fn list<T: FromStr<Err: std::fmt::Display> + Ord>(
    text: Option<&str>,
) -> Result<BTreeSet<T>, Failure> {
    let items = text.into_iter().flat_map(|text| text.split(',')).map(str::parse);
    items.collect::<Result<_, _>>().map_err(|error| Failure::bad_request(format!("{error}.")))
}

/// Parses an optional comma-separated list of resource names.
pub fn resource_names(text: Option<&str>) -> Result<BTreeSet<ResourceName>, Failure> {
    let names = text.into_iter().flat_map(|text| text.split(',')).map(ResourceName::new);
    let names: BTreeSet<_> = names
        .collect::<Result<_, _>>()
        .map_err(|error| Failure::bad_request(format!("resource: {error}.")))?;
    if names.len() > EVENT_RESOURCES_MAX {
        let text = format!("resource accepts at most {EVENT_RESOURCES_MAX} names.");
        return Err(Failure::bad_request(text));
    }
    Ok(names)
}

/// Parses `Last-Event-ID`.
pub fn resume(headers: &HeaderMap) -> Result<Vec<EventCursor>, Failure> {
    let Some(value) = headers.get(&LAST_EVENT_ID) else { return Ok(Vec::new()) };
    let bad = || Failure::bad_request("Last-Event-ID must be the id of an earlier message.");
    let text = value.to_str().map_err(|_| bad())?;
    if text.is_empty() {
        return Ok(Vec::new());
    }
    if text.len() > EVENT_PLACE_LEN_MAX {
        return Err(bad());
    }
    text.split(',').map(parse_cursor).collect::<Option<_>>().ok_or_else(bad)
}

fn parse_cursor(text: &str) -> Option<EventCursor> {
    let [group, index, ordinal] = *text.split(':').collect::<Vec<_>>() else { return None };
    let group = (!group.is_empty()).then(|| group.to_owned())?;
    Some(EventCursor { group, index: index.parse().ok()?, ordinal: ordinal.parse().ok()? })
}

/// Formats stream items as SSE messages.
fn messages(items: EventStream, resume: Vec<EventCursor>) -> impl Stream<Item = String> + Send {
    let (mut cursors, mut sent_at) = (Cursors::default(), Instant::now());
    let messages = items.map(move |items| {
        let mut messages = match items {
            StreamItem::Ready(ready) => {
                cursors.begin(&ready.at, &resume);
                message("ready", &ready, &cursors.id(""))
            }
            StreamItem::Events(events, cursor) => cursors.format(&events, cursor),
            StreamItem::Gap(gap) => {
                cursors.0.insert(gap.group.clone(), (gap.first_index, 0));
                message("gap", &gap, &cursors.id(&gap.group))
            }
            StreamItem::Lagged(lagged) => message("lagged", &lagged, ""),
        };

        if messages.is_empty() && sent_at.elapsed() >= ID_AGE_MAX {
            messages = format!("id: {}\n\n", cursors.id(""));
        }
        if !messages.is_empty() {
            sent_at = Instant::now();
        }
        messages
    });
    messages.filter(|messages| std::future::ready(!messages.is_empty()))
}

/// Inserts a comment into an idle stream.
fn kept_alive(messages: impl Stream<Item = String> + Send) -> impl Stream<Item = String> + Send {
    stream::unfold(Box::pin(messages), async |mut messages| {
        let next = timeout(KEEP_ALIVE, messages.next()).await;
        let next = next.unwrap_or_else(|_quiet| Some(COMMENT.to_owned()))?;
        Some((next, messages))
    })
}

/// The log index and ordinal up to which each group has been sent.
#[derive(Debug, Default)]
struct Cursors(BTreeMap<String, (u64, u32)>);

impl Cursors {
    fn begin(&mut self, at: &BTreeMap<String, u64>, resume: &[EventCursor]) {
        for (group, after) in at {
            let resumed = resume.iter().find(|cursor| cursor.group == *group);
            let cursor = resumed.map_or((after + 1, 0), |cursor| (cursor.index, cursor.ordinal));
            self.0.insert(group.clone(), cursor);
        }
    }

    /// Formats the events of one group and advances its position to `up_to`.
    fn format(&mut self, events: &[PublishedEvent], up_to: EventCursor) -> String {
        let EventCursor { group, index, ordinal } = up_to;
        // The positions of the other groups do not change.
        let id = self.id(&group);
        let others = id.find(',').and_then(|at| id.get(at..)).unwrap_or_default();
        self.0.insert(group.clone(), (index, ordinal));

        let mut messages = String::new();
        for PublishedEvent { kind, index, ordinal, json, .. } in events {
            // Writing to a string cannot fail.
            let _ = write!(
                messages,
                "event: {kind}\ndata: {json}\nid: {group}:{index}:{ordinal}{others}\n\n"
            );
        }
        messages
    }

    /// Builds a message id from all positions, starting with that of `group`.
    fn id(&self, group: &str) -> String {
        let mut cursors: Vec<_> = self.0.iter().collect();
        cursors.sort_by_key(|(name, _)| *name != group);
        let cursors =
            cursors.iter().map(|(name, (index, ordinal))| format!("{name}:{index}:{ordinal}"));
        cursors.collect::<Vec<_>>().join(",")
    }
}

/// Formats a message. An empty id is omitted.
fn message(kind: &str, data: &impl Serialize, id: &str) -> String {
    // Serialization cannot fail, and compact JSON has no line breaks.
    let data = serde_json::to_string(data).unwrap_or_default();
    let id = if id.is_empty() { String::new() } else { format!("id: {id}\n") };
    format!("event: {kind}\ndata: {data}\n{id}\n")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ratequeue_api::event::EventKind;

    use super::*;

    #[test]
    fn an_event_id_resumes_every_group() {
        let mut cursors = Cursors::default();
        let at = BTreeMap::from([("eu".to_owned(), 7), ("global".to_owned(), 3)]);
        cursors.begin(&at, &[]);
        assert_eq!(cursors.id("global"), "global:4:0,eu:8:0");
        cursors.0.insert("eu".to_owned(), (9, 2));
        assert_eq!(cursors.id("eu"), "eu:9:2,global:4:0");

        let resumed: Vec<_> =
            "eu:9:2,global:4:0".split(',').map(|p| parse_cursor(p).unwrap()).collect();
        assert_eq!((resumed[0].group.as_str(), resumed[0].index, resumed[0].ordinal), ("eu", 9, 2));
        cursors.begin(&BTreeMap::from([("eu".to_owned(), 8)]), &resumed);
        assert_eq!(cursors.0["eu"], (9, 2));
        for bad in ["", "eu", "eu:1", "eu:1:2:3", ":1:2", "eu:x:1", "eu:1:-1"] {
            assert!(parse_cursor(bad).is_none(), "{bad}");
        }
    }

    #[test]
    fn each_event_id_has_the_cursors_of_all_groups() {
        let mut cursors =
            Cursors(BTreeMap::from([("eu".to_owned(), (7, 0)), ("global".to_owned(), (3, 0))]));
        let event = |index, ordinal| PublishedEvent {
            kind: EventKind::Granted,
            resource: None,
            index,
            ordinal,
            json: "{}".into(),
        };
        let up_to = EventCursor { group: "eu".to_owned(), index: 9, ordinal: 0 };
        let items = "event: granted\ndata: {}\nid: eu:7:2,global:3:0\n\n\
                    event: granted\ndata: {}\nid: eu:8:1,global:3:0\n\n";
        assert_eq!(cursors.format(&[event(7, 2), event(8, 1)], up_to.clone()), items);
        assert_eq!(cursors.id("global"), "global:3:0,eu:9:0");
        assert_eq!(cursors.format(&[], up_to), "");
    }

    #[test]
    fn parses_filter_lists_and_rejects_invalid_ones() {
        let kinds: BTreeSet<EventKind> = list(Some("granted,released")).unwrap();
        assert_eq!(
            kinds.into_iter().collect::<Vec<_>>(),
            [EventKind::Granted, EventKind::Released]
        );
        assert!(list::<EventKind>(None).unwrap().is_empty());
        assert!(list::<EventKind>(Some("granted,")).is_err());
        assert!(resource_names(Some("a,b")).is_ok() && resource_names(Some("a,,b")).is_err());
        let many: Vec<_> = (0..=EVENT_RESOURCES_MAX).map(|n| format!("r{n}")).collect();
        assert!(resource_names(Some(&many.join(","))).is_err());
    }
}
