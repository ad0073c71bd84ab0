//! Converts the limiter's events into the events that clients see.

use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use ratequeue_api::event::{Event as WireEvent, EventKind as WireEventKind};
use ratequeue_api::{ErrorCode, Pause};
use ratequeue_limiter::{
    EndDetails, Event, EventKind, LeaseState, Load, PauseView, Rejection, ResourceName, WorkOutcome,
};
use ratequeue_raft::{EventBatch, Group, JournalEntry};

use crate::node::peer_calls::{EventFilter, PublishedEvent};

/// Returns the events of these batches that pass the filter.
pub fn all(
    group: &Group,
    batches: &[Arc<EventBatch>],
    filter: &EventFilter,
) -> Vec<PublishedEvent> {
    let mut published = Vec::new();
    for batch in batches {
        let mut publish = |kind, resource: Option<&ResourceName>, at: usize, ordinal| {
            if !filter.passes(kind, resource) {
                return;
            }
            // Serialized on first use and shared by all streams; most events have no reader.
            let texts = batch.texts.get_or_init(|| texts(group, batch));
            if let Some(json) = texts.get(at) {
                let (resource, json) = (resource.cloned(), Arc::clone(json));
                published.push(PublishedEvent {
                    kind,
                    resource,
                    index: batch.index,
                    ordinal,
                    json,
                });
            }
        };

        match &batch.what {
            JournalEntry::Events(events) => {
                for ((at, event), ordinal) in events.iter().enumerate().zip(1..) {
                    if let Some(kind) = public_kind(&event.kind) {
                        publish(kind, Some(&event.resource), at, ordinal);
                    }
                }
            }
            JournalEntry::NewLeader { .. } => publish(WireEventKind::LeaderChanged, None, 0, 1),
        }
    }
    published
}

/// Serializes each event of a batch. An internal event becomes an empty string.
fn texts(group: &Group, batch: &EventBatch) -> Box<[Arc<str>]> {
    let header = |ordinal, kind: WireEventKind| {
        let mut detail = WireEvent::default();
        detail.kind = kind.to_string();
        detail.group = group.name().to_owned();
        detail.log_index = batch.index;
        detail.ordinal = ordinal;
        detail.at_ms = unix_ms(batch.at);
        detail
    };
    let json = |detail: Option<WireEvent>| {
        detail.and_then(|detail| serde_json::to_string(&detail).ok()).unwrap_or_default().into()
    };

    match &batch.what {
        JournalEntry::Events(events) => {
            let detail = |(ordinal, event): (u32, &Event)| {
                Some(describe(header(ordinal, public_kind(&event.kind)?), event))
            };
            (1..).zip(events).map(detail).map(json).collect()
        }
        JournalEntry::NewLeader { leader, term } => {
            let mut detail = header(1, WireEventKind::LeaderChanged);
            (detail.leader, detail.term) = (Some(*leader), Some(*term));
            [json(Some(detail))].into()
        }
    }
}

/// Converts an instant to Unix milliseconds, for display only.
fn unix_ms(at: Instant) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.saturating_sub(at.elapsed()).as_millis()).unwrap_or(u64::MAX)
}

/// Returns `None` for an event that is internal.
fn public_kind(kind: &EventKind) -> Option<WireEventKind> {
    Some(match kind {
        EventKind::Queued { .. } => WireEventKind::Queued,
        EventKind::Granted { .. } => WireEventKind::Granted,
        EventKind::Ended { state, .. } => match state {
            LeaseState::Released => WireEventKind::Released,
            LeaseState::Expired => WireEventKind::Expired,
            LeaseState::Cancelled => WireEventKind::Cancelled,
            LeaseState::TimedOut => WireEventKind::TimedOut,
            LeaseState::Lapsed => WireEventKind::Lapsed,
            // No lease ends as waiting or held.
            LeaseState::Rejected | LeaseState::Waiting | LeaseState::Held => {
                WireEventKind::Rejected
            }
        },
        EventKind::Refused { .. } => WireEventKind::Rejected,
        EventKind::LimitsChanged { .. } => WireEventKind::LimitChanged,
        EventKind::Deleted => WireEventKind::Deleted,
        EventKind::Paused(_) => WireEventKind::Paused,
        EventKind::Resumed => WireEventKind::Resumed,
        EventKind::Reported { outcome: WorkOutcome::Throttled, .. } => WireEventKind::Throttled,
        EventKind::UsageWarning => WireEventKind::UsageWarning,
        EventKind::Paced { .. } => WireEventKind::Paced,
        EventKind::UsageSet { .. } => WireEventKind::UsageSet,
        EventKind::Reported { .. }
        | EventKind::Refunded { .. }
        | EventKind::Debited { .. }
        | EventKind::Observed { .. }
        | EventKind::Deferred { .. }
        | EventKind::Block(_)
        | EventKind::Budget(_)
        | EventKind::Withdrawn { .. }
        | EventKind::Recharged { .. } => return None,
    })
}

fn reason(rejection: Rejection) -> String {
    let code = match rejection {
        Rejection::LimitExceeded => ErrorCode::LimitExceeded,
        Rejection::QueueFull => ErrorCode::QueueFull,
        Rejection::LoadExceedsCapacity => ErrorCode::LoadExceedsCapacity,
        Rejection::DimensionNeeded | Rejection::BadRequest => ErrorCode::BadRequest,
        Rejection::BudgetNotFound => ErrorCode::ResourceNotFound,
        Rejection::InvalidBudget => ErrorCode::InvalidResource,
        Rejection::TooManyLeases => ErrorCode::TooManyRequests,
        Rejection::ResourceDeleted => ErrorCode::ResourceDeleted,
        Rejection::Paused => ErrorCode::Paused,
    };
    code.as_str().to_owned()
}

/// Converts a pause to its wire type.
pub fn wire_pause(view: &PauseView) -> Pause {
    let mut pause = Pause::default();
    pause.remaining_ms = view.remaining_ms;
    pause.reason.clone_from(&view.reason);
    pause.cause = view.cause.as_str().to_owned();
    pause
}

/// Adds the fields that depend on the resource and the kind of event.
fn describe(mut detail: WireEvent, event: &Event) -> WireEvent {
    if event.resource.is_template() {
        detail.template = Some(event.resource.template_name().to_owned());
    } else {
        detail.resource = Some(event.resource.to_string());
    }
    detail.lane = event.lane.as_ref().map(ToString::to_string);
    detail.queue_depth = event.standing.map(|counts| counts.queue_depth);
    detail.queue_duplicates = event.standing.map_or(0, |counts| counts.queue_duplicates);
    detail.held = event.standing.map(|counts| counts.held);

    let kind = &event.kind;
    if let EventKind::Queued { lease, .. }
    | EventKind::Granted { lease, .. }
    | EventKind::Ended { lease, .. }
    | EventKind::Reported { lease, .. } = kind
    {
        detail.id = Some(format!("{}.{lease}", detail.group));
    }
    if let EventKind::Queued { load, priority, .. }
    | EventKind::Granted { load, priority, .. }
    | EventKind::Ended { load, priority, .. }
    | EventKind::Refused { load, priority, .. } = kind
    {
        (detail.load, detail.priority) = (Some(*load), Some(*priority));
    }

    if let EventKind::Granted { fencing_token, waited_us, path, .. } = kind {
        detail.fast = path.is_fast();
        (detail.fencing_token, detail.waited_ms) = (Some(*fencing_token), Some(waited_us / 1000));
    } else if let EventKind::Ended { rejection, used, details, .. } = kind {
        (detail.reason, detail.used) = (rejection.map(reason), *used);
        if let Some(EndDetails { dimensions, spend, budget, is_waived: _ }) = details.as_deref() {
            let dimensions = dimensions.iter().flat_map(Load::dimensions);
            detail.dimensions = dimensions.map(|(name, units)| (name.to_string(), units)).collect();
            (detail.spend, detail.budget) = (*spend, budget.clone());
        }
    } else if let EventKind::Refused { rejection, budget, .. } = kind {
        (detail.reason, detail.budget) = (Some(reason(*rejection)), budget.clone());
    } else if let EventKind::LimitsChanged { version } = kind {
        detail.version = Some(*version);
    } else if let EventKind::Paused(pause) = kind {
        detail.paused = Some(wire_pause(pause));
    } else if let EventKind::Paced { limit, pace, cause } = kind {
        (detail.limit, detail.pace) = (Some(limit.to_string()), *pace);
        detail.cause = cause.map(|cause| cause.as_str().to_owned());
    } else if let EventKind::UsageSet { limit, used } = kind {
        (detail.limit, detail.used) = (Some(limit.to_string()), Some(*used));
    }
    detail
}
