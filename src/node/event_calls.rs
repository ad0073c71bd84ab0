//! The peer RPC that reads the events of another region.

use std::collections::BTreeSet;
use std::sync::Arc;

use ratequeue_api::event::EventType;
use ratequeue_limiter::ResourceName;
use serde::{Deserialize, Serialize};

/// Requests a page of a group's events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventsCall {
    pub group: String,
    /// The log index to read after. `None` requests only the current position.
    pub after: Option<u64>,
    pub filter: EventFilter,
    /// Longest wait for a matching event.
    pub hold_ms: u64,
}

/// Selects events by resource and kind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventFilter {
    /// Empty means all resources.
    pub resources: BTreeSet<ResourceName>,
    /// Empty means all kinds.
    pub kinds: BTreeSet<EventType>,
}

impl EventFilter {
    /// Returns true if an event matches. `resource` is `None` for an event about the group.
    pub fn passes(&self, kind: EventType, resource: Option<&ResourceName>) -> bool {
        let of_kind = self.kinds.is_empty() || self.kinds.contains(&kind);
        of_kind
            && resource.map_or(self.resources.is_empty(), |name| {
                self.resources.is_empty() || self.resources.contains(name)
            })
    }
}

/// A serialized event, with the fields that are needed to filter it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedEvent {
    pub kind: EventType,
    /// `None` for an event about the group.
    pub resource: Option<ResourceName>,
    pub index: u64,
    /// The position among the events of the log entry, from 1.
    pub ordinal: u32,
    pub json: Arc<str>,
}

/// A page of a group's events.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventsPage {
    pub events: Vec<PublishedEvent>,
    /// The log index that was read up to.
    pub after: u64,
    /// Set if the requested position is no longer retained: the first available log index.
    pub gap: Option<u64>,
}
