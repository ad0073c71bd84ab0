//! Finds the resources whose grants mostly go to another region than their own.
//!
//! Each node counts from its own start. Grants that were relayed before the resource's nodes started
//! are missing from their total, so the count of a much older relaying node is left out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::finding::Finding;
use crate::telemetry::metrics::table::{ACQUIRES, OTHER, RELAYED_GRANTS, START_TIME};

/// Fewer relayed grants than this are a trial rather than a workload.
const RELAYED_MIN: u64 = 10;
/// The number of resources that get a warning, busiest first.
const FINDINGS_MAX: usize = 10;
/// The share of relayed grants that gets a warning. It leaves a margin above one half for
/// [`UPTIME_RATIO_MAX`], and for retries after a leader change, which count twice as relayed.
const RELAYED_PERCENT_MIN: u64 = 60;
/// A relaying node may have run this many times as long as the node that has the total.
const UPTIME_RATIO_MAX: f64 = 1.1;

/// The grants of each resource, from the metrics of any number of nodes.
#[derive(Debug, Default)]
pub struct Grants {
    resources: BTreeMap<String, OfResource>,
    /// The start of each node, in Unix seconds.
    started: BTreeMap<u64, f64>,
}

#[derive(Debug, Default)]
struct OfResource {
    /// The highest count of all grants, and the node that has it.
    total: (u64, u64),
    home: String,
    /// The region and the count of each node that has relayed grants.
    relayed: BTreeMap<u64, (String, u64)>,
}

impl Grants {
    /// Reads one line of the metrics of a node in `region`.
    pub fn read(&mut self, node: u64, region: &str, line: &str) -> Option<()> {
        if let Some(seconds) = line.strip_prefix(START_TIME.name) {
            self.started.insert(node, seconds.trim().parse().ok()?);
        }
        let (metric, rest) = line.split_once("{resource=\"")?;
        let (resource, rest) = rest.split_once("\",").filter(|(name, _)| *name != OTHER)?;
        let (label, count) = rest.split_once("\"} ")?;
        let count: u64 = count.parse().ok()?;
        if metric == ACQUIRES.name && label == "outcome=\"granted" {
            let of = self.resources.entry(resource.to_owned()).or_default();
            of.total = of.total.max((count, node));
        } else if metric == RELAYED_GRANTS.name {
            let of = self.resources.entry(resource.to_owned()).or_default();
            label.strip_prefix("region=\"")?.clone_into(&mut of.home);
            of.relayed.insert(node, (region.to_owned(), count));
        }
        Some(())
    }

    /// Returns a warning for each resource of which most grants were relayed.
    pub fn findings(self, now_unix_ms: u64) -> Vec<Finding> {
        let now = Duration::from_millis(now_unix_ms).as_secs_f64();
        let uptime = |node: u64| self.started.get(&node).map(|started| now - started);
        let finding = |(name, OfResource { total: (total, counter), home, mut relayed })| {
            relayed.retain(|node, _| {
                let uptimes = uptime(*node).zip(uptime(counter));
                uptimes.is_none_or(|(own, other)| own <= other * UPTIME_RATIO_MAX)
            });
            let count: u64 = relayed.values().map(|(_, count)| count).sum();
            // A resource without a total is deleted, or its region did not respond.
            let percent = (count * 100).checked_div(total)?.min(100);
            if count < RELAYED_MIN || percent < RELAYED_PERCENT_MIN {
                return None;
            }
            let from: BTreeSet<_> = relayed.into_values().map(|(region, _)| region).collect();
            let from = Vec::from_iter(from).join(" and ");
            let text =
                format!("{name} lives in {home}, but {percent} % of its grants went to {from}");
            let advice = "each of them waits for the other region, and depends on it: give each \
                 region its own resource with a `placement`";
            Some((count, Finding::warning("placement", text, advice)))
        };
        let mut distant: Vec<_> = self.resources.into_iter().filter_map(finding).collect();
        distant.sort_by_key(|(count, _)| std::cmp::Reverse(*count));
        distant.into_iter().take(FINDINGS_MAX).map(|(_, finding)| finding).collect()
    }
}
