//! Reads the events of one group from its local journal or from another region.

use std::sync::Arc;
use std::time::Duration;

use ratequeue_raft::{EventReader, EventsError, Group, SubmitError};
use tokio::time::sleep;

use super::EventCursor;
use super::publish;
use crate::node::peer_calls::{
    EventFilter, EventsCall, EventsPage, PeerAnswer, PeerCall, PublishedEvent,
};
use crate::node::{Member, Node};
use crate::service::error::{Cause, ServiceError};

/// Number of journal events read at once.
pub const EVENTS_AT_ONCE: usize = 512;
/// Pause at the end of the journal, which lets events accumulate.
const IDLE_PAUSE: Duration = Duration::from_millis(200);
/// Duration of a long poll for events in another region.
const HOLD: Duration = Duration::from_secs(10);
/// Extra time allowed for the reply.
const REPLY_MARGIN: Duration = Duration::from_secs(5);

/// Opens a reader after a log index. If that is impossible, also returns the index where it starts.
pub async fn open(
    group: &Group,
    after: Option<u64>,
) -> Result<(EventReader, Option<u64>), SubmitError> {
    let is_ahead = |after: u64| after > group.applied_index().unwrap_or_default();
    if after.is_some_and(is_ahead) {
        // Either this node lags behind the client's last node, or the position is from another log.
        group.read_barrier().await?;
    } else if after.is_none() {
        group.refresh().await;
    }
    match after {
        Some(after) if is_ahead(after) => {
            let reader = group.events(None);
            let first_index = reader.position() + 1;
            Ok((reader, Some(first_index)))
        }
        Some(_) | None => Ok((group.events(after), None)),
    }
}

/// The events of one group for one client.
pub struct Feed {
    pub group: String,
    source: Source,
    filter: Arc<EventFilter>,
    /// The log index and ordinal of the last event that the client has.
    known: (u64, u32),
    /// The actual start, if the requested one is unavailable.
    gap: Option<u64>,
    /// After the first read, a gap means that the client is too slow.
    has_begun: bool,
    is_at_end: bool,
}

enum Source {
    Local { group: Group, reader: EventReader },
    Remote { node: Arc<Node>, after: u64 },
}

/// The result of reading a feed.
pub enum Next {
    /// The matching events up to the feed's position, possibly none.
    Events(Vec<PublishedEvent>),
    Gap(u64),
    Lagged,
    Ended,
}

impl Feed {
    pub async fn open(
        node: &Arc<Node>,
        member: &Member,
        group: String,
        cursor: Option<&EventCursor>,
        filter: &Arc<EventFilter>,
    ) -> Result<Self, ServiceError> {
        // Read the entry again, because the client lacks its later events.
        let after = cursor.map(|cursor| cursor.index.saturating_sub(1));
        let (source, gap) = match member.group_of(&group) {
            Some(here) => {
                let (reader, gap) = open(here, after).await?;
                (Source::Local { group: here.clone(), reader }, gap)
            }
            None => {
                let page = fetch_page(node, &group, after, filter, Duration::ZERO).await;
                let page = page.ok_or_else(|| Cause::RegionUnreachable(group.clone()))?;
                let after = after.filter(|_| page.gap.is_none()).unwrap_or(page.after);
                (Source::Remote { node: Arc::clone(node), after }, page.gap)
            }
        };
        // After a gap, ignore the position: it may be from another log, far ahead of this one.
        let cursor = cursor.filter(|_| gap.is_none());
        let known = cursor.map_or((0, 0), |cursor| (cursor.index, cursor.ordinal));
        let filter = Arc::clone(filter);
        Ok(Self { group, source, filter, known, gap, has_begun: false, is_at_end: false })
    }

    pub fn position(&self) -> u64 {
        match &self.source {
            Source::Local { reader, .. } => reader.position(),
            Source::Remote { after, .. } => *after,
        }
    }

    /// Returns the cursor for a client that has everything read so far.
    pub fn cursor(&self) -> EventCursor {
        EventCursor { group: self.group.clone(), index: self.position() + 1, ordinal: 0 }
    }

    pub async fn next(&mut self) -> Next {
        if let Some(first_index) = self.gap.take() {
            return Next::Gap(first_index);
        }
        if std::mem::take(&mut self.is_at_end) {
            sleep(IDLE_PAUSE).await;
        }
        let events = match self.read().await {
            Next::Events(events) => events,
            Next::Gap(_) if self.has_begun => return Next::Lagged,
            other @ (Next::Gap(_) | Next::Lagged | Next::Ended) => return other,
        };
        self.has_begun = true;
        self.is_at_end = match &self.source {
            Source::Local { reader, .. } => reader.is_at_end(),
            Source::Remote { .. } => events.len() < EVENTS_AT_ONCE,
        };

        let events: Vec<_> =
            events.into_iter().filter(|e| (e.index, e.ordinal) > self.known).collect();
        Next::Events(events)
    }

    async fn read(&mut self) -> Next {
        match &mut self.source {
            Source::Local { group, reader } => match reader.next(EVENTS_AT_ONCE).await {
                Ok(batches) => Next::Events(publish::all(group, &batches, &self.filter)),
                Err(EventsError::Gap(gap)) => Next::Gap(gap.first_index),
                Err(EventsError::Ended) => Next::Ended,
            },
            Source::Remote { node, after } => {
                let Some(page) =
                    fetch_page(node, &self.group, Some(*after), &self.filter, HOLD).await
                else {
                    return Next::Ended;
                };
                *after = page.after;
                page.gap.map_or(Next::Events(page.events), Next::Gap)
            }
        }
    }
}

/// Requests the events after a log index from another region, or just its current position.
async fn fetch_page(
    node: &Node,
    region: &str,
    after: Option<u64>,
    filter: &EventFilter,
    hold: Duration,
) -> Option<EventsPage> {
    let (group, filter) = (region.to_owned(), filter.clone());
    let hold_ms = u64::try_from(hold.as_millis()).unwrap_or(u64::MAX);
    let call = PeerCall::Events(EventsCall { group, after, filter, hold_ms });
    let regions = &node.member()?.regions;
    match regions.call_region(region, &call, hold + REPLY_MARGIN).await {
        Ok(PeerAnswer::Events(page)) => Some(page),
        Ok(_) | Err(_) => None,
    }
}
