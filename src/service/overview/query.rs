//! The filters and the orders of the overview.

use std::fmt::Write;

use percent_encoding::percent_decode_str;
use ratequeue_api::overview::OverviewFigures;
use ratequeue_api::watch::QueueHead;
use ratequeue_limiter::{self as core, NamePattern, ResourceName};
use serde::Deserialize;

use crate::telemetry::stats::{Minute, RECENT_S, shown};

/// The utilization from which a limit counts as full. It rounds to 100 %.
const FULL: f64 = 0.995;

/// The order of the overview. Equal resources are sorted by name, and unknown ones come last.
#[derive(Debug, Clone, Copy, Default, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OverviewSort {
    /// Failures first, then long queues, then utilization, then grants.
    #[default]
    Busiest,
    QueueDepth,
    Granted,
    Utilization,
    Name,
}

/// The state of a resource in the overview.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OverviewState {
    Waiting,
    Full,
    Busy,
    Idle,
    Unknown,
}

impl OverviewState {
    pub(super) fn of(figures: &OverviewFigures, minute: Option<&Minute>) -> Self {
        if figures.queue_depth > 0 {
            Self::Waiting
        } else if figures.utilization >= FULL {
            Self::Full
        } else if figures.held > 0 || minute.is_some_and(|minute| minute.idle_s < RECENT_S) {
            Self::Busy
        } else {
            Self::Idle
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Full => "full",
            Self::Busy => "busy",
            Self::Idle => "idle",
            Self::Unknown => "unknown",
        }
    }
}

/// A request for one page.
#[derive(Debug)]
pub struct OverviewQuery {
    /// A region or `global`. Defaults to all placements.
    pub region: Option<String>,
    /// A part of a name.
    pub search: String,
    pub state: Option<OverviewState>,
    pub sort: OverviewSort,
    /// The cursor of the last row of the previous page, or empty.
    pub after: String,
    pub max: usize,
    /// If set, only names that match one of these patterns.
    pub readable: Option<Vec<NamePattern>>,
    /// Converts a first waiter, given the name of its group.
    pub wire_head: fn(&core::QueueHead, &str) -> QueueHead,
}

impl OverviewQuery {
    pub(super) fn may_read(&self, name: &ResourceName) -> bool {
        let covers = |pattern: &NamePattern| pattern.covers(name.as_str());
        self.readable.as_ref().is_none_or(|patterns| patterns.iter().any(covers))
    }

    /// Returns true if the name, or the text that it encodes, contains the search in any case.
    pub(super) fn finds(&self, name: &ResourceName) -> bool {
        let text = |name| percent_decode_str(name).decode_utf8_lossy().to_lowercase();
        self.search.is_empty() || text(name.as_str()).contains(&text(&self.search))
    }

    /// Returns a text that sorts rows in the requested order, also across placements.
    pub(super) fn cursor(&self, name: &ResourceName, figures: Option<&OverviewFigures>) -> String {
        let score = match self.sort {
            OverviewSort::Busiest => figures.map(heat),
            OverviewSort::QueueDepth => figures.map(|it| shown(it.queue_depth)),
            OverviewSort::Granted => figures.map(|it| it.granted_per_s),
            OverviewSort::Utilization => figures.map(|it| it.utilization),
            OverviewSort::Name => Some(0.0),
        };
        // Floats that are not negative have the order of their bits.
        let rank = score.map_or(u64::MAX, |score| (u64::MAX - 1).saturating_sub(score.to_bits()));
        let mut cursor = format!("{rank:016x}");
        push_natural(&mut cursor, name.as_str());
        cursor + "!" + name.as_str()
    }
}

fn heat(figures: &OverviewFigures) -> f64 {
    let points = |holds: bool, points: f64| if holds { points } else { 0.0 };
    points(figures.failing, 100.0)
        + points(figures.paused.is_some(), 10.0)
        + points(figures.queue_depth > 0, 10.0 + shown(figures.queue_depth + 1).log2() * 10.0)
        + figures.utilization.min(1.0) * 5.0
        + (figures.granted_per_s + 1.0).log2()
}

/// Appends a name in lower case, with its length before each number, so that `a-2` precedes `A-10`.
fn push_natural(key: &mut String, name: &str) {
    for run in name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() && b.is_ascii_digit()) {
        if run.first().is_some_and(u8::is_ascii_digit) {
            // Writing to a string cannot fail.
            let _ = write!(key, "{:03}", run.len());
        }
        key.extend(run.iter().map(|byte| char::from(byte.to_ascii_lowercase())));
    }
}
