//! The metrics of a node, as Prometheus text. Counters are as they were counted, gauges as they are
//! now; nothing is kept between two scrapes but the last text.
//!
//! ```text
//!   table.rs        every metric: its name, kind, unit, labels and help
//!   exposition.rs   the samples of one scrape, and their text
//!   resources.rs    what resources did, and how they stand
//!   groups.rs       how the groups, their disks and the other regions stand
//!   process.rs      what the system says of the process
//! ```

mod exposition;
mod groups;
mod process;
mod resources;
mod table;
#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::node::member::Member;
use crate::telemetry::stats::Stats;
use exposition::{Exposition, MICROS};
pub use process::open_files;

/// How long a text is given to whoever asks.
const TEXT_FRESH: Duration = Duration::from_secs(1);

/// What the metrics are made of.
#[derive(Debug)]
pub struct Sources<'a> {
    /// The region of the node.
    pub region: &'a str,
    pub stats: &'a Stats,
    /// The node's part in its cluster, once it has one.
    pub member: Option<&'a Member>,
}

/// The metrics of a node.
#[derive(Debug, Default)]
pub struct Metrics {
    /// The last text, and when it was made.
    last: Mutex<Option<(Instant, Bytes)>>,
}

impl Metrics {
    /// The text, or that of a moment ago: one text serves all who scrape at a time. It takes a
    /// while, in which nothing is locked for long.
    pub fn text(&self, sources: &Sources<'_>) -> Bytes {
        let last = self.last.lock().clone();
        if let Some((made, text)) = last
            && made.elapsed() < TEXT_FRESH
        {
            return text;
        }

        let text = Bytes::from(sources.expose().into_text());
        *self.last.lock() = Some((Instant::now(), text.clone()));
        text
    }
}

impl Sources<'_> {
    fn expose(&self) -> Exposition {
        let mut out = Exposition::default();
        out.set(&table::BUILD_INFO, &[env!("CARGO_PKG_VERSION"), self.region], 1.0);
        process::expose(&mut out);
        out.count(&table::EVENTS_MISSED, &[], self.stats.gaps());
        out.histogram(&table::ACQUIRE_WAIT, &[], &self.stats.waits(), MICROS);

        let Some(member) = self.member else { return out };
        resources::expose(&mut out, self.stats, member.groups());
        for group in member.groups() {
            groups::expose(&mut out, group, self.stats.leader_changes(group.name()));
        }
        groups::expose_regions(&mut out, &member.regions);
        out.count(&table::MOVED_ASIDE, &[], u64::from(member.moved_aside));
        out
    }
}
