//! Streams the events of local groups and of other regions.
//!
//! A stream merges one [`Feed`] for each group. It buffers nothing beyond its next message and
//! keeps only a position in each journal, so a slow client falls out of the journal and is
//! notified.

mod feed;
mod publish;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;

use futures::stream::{self, BoxStream, SelectAll};
use futures::{Stream, StreamExt};
use ratequeue_api::event::{EventKind, EventsGap, EventsLagged, EventsReady};
use ratequeue_limiter::{Action, ResourceName};
use ratequeue_raft::EventsError;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Duration, Instant, timeout_at};

use super::Service;
use super::error::{Cause, ServiceError};
use crate::auth::{Caller, KeySlot};
use crate::node::peer_calls::{EventFilter, EventsCall, EventsPage, PublishedEvent};
use crate::node::{Member, Node};
use feed::{EVENTS_AT_ONCE, Feed, Next};
pub use publish::wire_pause;

/// A query for an event stream.
#[derive(Debug, Clone, Default)]
pub struct EventQuery {
    /// Empty means all resources.
    pub resources: BTreeSet<ResourceName>,
    /// Empty means all kinds.
    pub kinds: BTreeSet<EventKind>,
    /// A region or `global`. Defaults to both groups of this node.
    pub region: Option<String>,
    /// The positions to resume from. A group without one starts now.
    pub resume: Vec<EventCursor>,
    /// Events of resources that this client may not read are omitted.
    pub caller: Caller,
}

/// A position in a group's log: an event, or the start of an entry if `ordinal` is 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventCursor {
    pub group: String,
    pub index: u64,
    pub ordinal: u32,
}

/// A message of an event stream.
#[derive(Debug)]
pub enum StreamItem {
    Ready(EventsReady),
    /// The matching events of one group, possibly none, and the position that was read up to.
    Events(Vec<PublishedEvent>, EventCursor),
    Gap(EventsGap),
    /// Ends the stream.
    Lagged(EventsLagged),
}

/// The stream's share of the node's and the API key's stream limits.
type Permits = (OwnedSemaphorePermit, Option<KeySlot>);

/// A stream of events. It ends when the node stops, the client lags, or a region is unreachable.
pub type EventStream = Pin<Box<dyn Stream<Item = StreamItem> + Send>>;

impl Service {
    /// Opens an event stream.
    ///
    /// # Errors
    /// A resource or the region does not exist or is unreachable, or too many streams are open.
    pub async fn events(&self, query: EventQuery) -> Result<EventStream, ServiceError> {
        // Authorize first, so that the error does not reveal whether a resource exists.
        query.resources.iter().try_for_each(|name| query.caller.check(Action::Read, name))?;
        let member = self.node.joined_member()?;
        let permits = Arc::clone(&self.node.event_streams).try_acquire_owned();
        let permits = permits.map_err(|_none| Cause::TooManyStreams)?;
        let permits = (permits, self.admit_stream(&query.caller)?);

        let filter = Arc::new(EventFilter { resources: query.resources, kinds: query.kinds });
        let mut feeds = Vec::new();
        for placement in placements(member, &filter.resources, query.region).await? {
            let cursor = query.resume.iter().find(|cursor| cursor.group == placement);
            feeds.push(Feed::open(&self.node, member, placement, cursor, &filter).await?);
        }
        let items = stream_of(Arc::clone(&self.node), permits, feeds);
        let is_anybody = query.caller.is_unrestricted();
        Ok(if is_anybody { items } else { restrict_to(self.clone(), query.caller, items) })
    }

    /// Reads a page of a local group's events for a node of another region.
    ///
    /// # Errors
    /// This node is not in the group, or cannot reach its leader.
    pub async fn events_page(&self, call: EventsCall) -> Result<EventsPage, ServiceError> {
        let member = self.node.joined_member()?;
        let group = member.group_of(&call.group).ok_or(Cause::WrongRegion)?;
        let (mut reader, gap) = feed::open(group, call.after).await?;
        let mut page = EventsPage { events: Vec::new(), after: reader.position(), gap };
        if call.after.is_none() || gap.is_some() {
            return Ok(page);
        }

        // A page that is not full means that the journal is exhausted, so that the reader may rest.
        let until = Instant::now() + Duration::from_millis(call.hold_ms);
        while page.events.is_empty() || page.events.len() < EVENTS_AT_ONCE && !reader.is_at_end() {
            match timeout_at(until, reader.next(EVENTS_AT_ONCE)).await {
                Ok(Ok(batches)) => page.events.extend(publish::all(group, &batches, &call.filter)),
                Ok(Err(EventsError::Gap(gap))) => {
                    page.gap = Some(gap.first_index);
                    break;
                }
                Ok(Err(EventsError::Ended)) => return Err(Cause::ShuttingDown.into()),
                Err(_elapsed) => break,
            }
        }
        page.after = reader.position();
        Ok(page)
    }
}

/// Returns the groups that a stream must read.
async fn placements(
    member: &Member,
    resources: &BTreeSet<ResourceName>,
    region: Option<String>,
) -> Result<BTreeSet<String>, ServiceError> {
    if let Some(wanted) = region {
        member.check_region(&wanted)?;
        return Ok([wanted].into());
    }

    let mut placements = BTreeSet::new();
    for name in resources {
        let home = match member.locate(name) {
            Some(home) => Some(home),
            None => member.locate_linearizable(name).await?,
        };
        let home = home.ok_or_else(|| ServiceError::resource_not_found(name))?;
        placements.insert(home.placement);
    }
    if resources.is_empty() {
        placements.extend(member.groups().map(|group| group.name().to_owned()));
    }
    Ok(placements)
}

/// Filters a stream by the client's scopes, and ends it when the API key becomes invalid.
fn restrict_to(service: Service, caller: Caller, items: EventStream) -> EventStream {
    let (watched, key) = (service.clone(), caller.clone());
    let items = items.take_until(Box::pin(async move { watched.invalidated(&key).await }));
    let key = caller.clone();
    let items = items.take_while(move |_| std::future::ready(service.is_valid(&key)));

    let may_see = move |event: &PublishedEvent| {
        event.resource.as_ref().is_none_or(|name| caller.may_read(name))
    };
    items
        .map(move |items| match items {
            StreamItem::Events(events, cursor) => {
                StreamItem::Events(events.into_iter().filter(&may_see).collect(), cursor)
            }
            other @ (StreamItem::Ready(_) | StreamItem::Gap(_) | StreamItem::Lagged(_)) => other,
        })
        .boxed()
}

/// Merges feeds into one stream.
fn stream_of(node: Arc<Node>, permits: Permits, feeds: Vec<Feed>) -> EventStream {
    let at: BTreeMap<_, _> =
        feeds.iter().map(|feed| (feed.group.clone(), feed.position())).collect();
    let items: SelectAll<BoxStream<'static, Option<StreamItem>>> =
        stream::select_all(feeds.into_iter().map(|feed| feed_items(feed).boxed()));

    let ready = stream::once(async { Some(StreamItem::Ready(EventsReady { at })) });
    // When one feed ends, the stream ends and the client must reconnect.
    let items = ready.chain(items).take_while(|items| std::future::ready(items.is_some()));
    let items = items.filter_map(std::future::ready);
    let stopping = async move { node.stopping().await };
    items
        .take_until(Box::pin(stopping))
        .map(move |items| {
            // The permits are released when the stream is dropped.
            let _permits = &permits;
            items
        })
        .boxed()
}

/// Converts a feed into messages, followed by `None` when it ends.
fn feed_items(feed: Feed) -> impl Stream<Item = Option<StreamItem>> + Send {
    stream::unfold(Some((feed, false)), async |state| {
        let (mut feed, is_over) = state?;
        if is_over {
            return Some((None, None));
        }
        let group = feed.group.clone();
        Some(match feed.next().await {
            Next::Events(events) => {
                (Some(StreamItem::Events(events, feed.cursor())), Some((feed, false)))
            }
            Next::Gap(first_index) => {
                (Some(StreamItem::Gap(EventsGap { group, first_index })), Some((feed, false)))
            }
            Next::Lagged => (Some(StreamItem::Lagged(EventsLagged { group })), Some((feed, true))),
            Next::Ended => (None, None),
        })
    })
}
