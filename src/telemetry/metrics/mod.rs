//! Renders the Prometheus metrics that `table` defines. Only the last text and its choice of
//! instances are kept between scrapes.

mod billing;
mod exposition;
mod groups;
mod instances;
mod process;
mod resources;
pub mod table;
#[cfg(test)]
mod tests;

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use ratequeue_raft::Group;

use crate::telemetry::fast::FastCounters;
use crate::telemetry::overload::OverloadReport;
use crate::telemetry::relayed::RelayedGrants;
use crate::telemetry::stats::Stats;
use crate::telemetry::stderr;
use exposition::{Exposition, MICROS};
pub use instances::Fullness;
use instances::Listing;
pub use process::open_files;

/// Time for which a rendered text is reused.
const TEXT_FRESH: Duration = Duration::from_secs(1);

/// The inputs of a scrape.
#[derive(Debug)]
pub struct Sources<'a> {
    /// The region of the node.
    pub region: &'a str,
    pub stats: &'a Stats,
    pub fast: &'a FastCounters,
    pub relayed: &'a RelayedGrants,
    pub overload: &'a OverloadReport,
    /// The role and the expiry, in Unix milliseconds, of each loaded certificate.
    pub certificates: Vec<(&'static str, u64)>,
    /// `None` until the node has joined a cluster.
    pub cluster: Option<ClusterSources<'a>>,
}

/// The node's view of its cluster.
#[derive(Debug)]
pub struct ClusterSources<'a> {
    pub groups: [&'a Group; 2],
    /// The time for which settles have been failing, in the order of `groups`.
    pub settles_failing: [Duration; 2],
    pub regions: Vec<RegionContact>,
    /// The node quarantined unreadable checkpoints at startup.
    pub moved_aside: bool,
    /// Each cause of bad health, and whether it applies to the node.
    pub causes: Vec<(&'static str, bool)>,
}

/// The result of the last probe of another region.
#[derive(Debug)]
pub struct RegionContact {
    pub name: String,
    pub is_reachable: bool,
    pub round_trip: Option<Duration>,
}

/// The metrics of a node.
#[derive(Debug, Default)]
pub struct Metrics {
    /// The last text and the time it was rendered.
    last: Mutex<Option<(Instant, Bytes)>>,
    /// The listed instances, in the order of the groups.
    listings: Mutex<[Listing; 2]>,
}

impl Metrics {
    /// Returns the metrics, reusing a recent text. Rendering is slow but locks the state only briefly.
    pub fn text(&self, sources: &Sources<'_>) -> Bytes {
        let last = self.last.lock().clone();
        if let Some((made, text)) = last
            && made.elapsed() < TEXT_FRESH
        {
            return text;
        }

        let text = Bytes::from(sources.expose(&mut self.listings.lock()).into_text());
        *self.last.lock() = Some((Instant::now(), text.clone()));
        text
    }
}

impl Sources<'_> {
    fn expose(&self, listings: &mut [Listing; 2]) -> Exposition {
        for group in self.cluster.iter().flat_map(|cluster| cluster.groups) {
            self.stats.refresh(group);
        }
        let mut out = Exposition::default();
        out.set(&table::BUILD_INFO, &[env!("CARGO_PKG_VERSION"), self.region], 1.0);
        process::expose(&mut out);
        let lost = stderr::lost();
        out.count(&table::LINES_LOST, &["audit"], lost.audit);
        out.count(&table::LINES_LOST, &["other"], lost.other);
        for (role, expiry_ms) in &self.certificates {
            out.count(&table::CERTIFICATE_EXPIRY, &[role], expiry_ms / 1000);
        }
        out.count(&table::OVERLOADED, &[], u64::from(self.overload.is_overloaded()));
        out.count(&table::ACQUIRES_DELAYED, &[], self.overload.delayed.load(Relaxed));
        out.count(&table::ACQUIRES_SHED, &[], self.overload.shed.load(Relaxed));
        out.count(&table::EVENTS_MISSED, &[], self.stats.gaps());
        out.histogram(&table::ACQUIRE_WAIT, &[], &self.stats.waits(), MICROS);
        for (priority, waits) in self.stats.priority_waits().enumerate() {
            out.histogram(&table::PRIORITY_WAIT, &[&priority.to_string()], &waits, MICROS);
        }

        let Some(cluster) = &self.cluster else { return out };
        self.stats.take_fast(self.fast, cluster.groups);
        resources::expose(&mut out, self.stats, cluster.groups, listings);
        for (group, failing) in cluster.groups.into_iter().zip(cluster.settles_failing) {
            let leader_changes = self.stats.leader_changes(group.name());
            groups::expose(&mut out, group, leader_changes, self.stats.uptime());
            out.set(&table::SETTLES_FAILING, &[group.name()], failing.as_secs_f64());
        }
        groups::expose_regions(&mut out, &cluster.regions);
        for ((resource, region), grants) in self.relayed.counts() {
            out.count(&table::RELAYED_GRANTS, &[&resource, &region], grants);
        }
        for (cause, applies) in &cluster.causes {
            out.count(&table::NODE_UNHEALTHY, &[cause], u64::from(*applies));
        }
        out.count(&table::MOVED_ASIDE, &[], u64::from(cluster.moved_aside));
        out
    }
}
