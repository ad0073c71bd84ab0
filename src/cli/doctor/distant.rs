//! Finds the resources whose grants mostly go to another region than their own.

use std::collections::BTreeMap;

use super::finding::Finding;
use crate::telemetry::metrics::table::{ACQUIRES, OTHER, RELAYED_GRANTS};

/// Fewer relayed grants than this are a trial rather than a workload.
const RELAYED_MIN: u64 = 10;
/// The number of resources that get a warning, busiest first.
const FINDINGS_MAX: usize = 10;

/// The grants of each resource, from the metrics of any number of nodes.
#[derive(Debug, Default)]
pub struct Grants(BTreeMap<String, OfResource>);

#[derive(Debug, Default)]
struct OfResource {
    /// Every node of its group counts all grants since it started, so this is the highest count.
    total: u64,
    home: String,
    /// By the region of the node that relayed them.
    relayed: BTreeMap<String, u64>,
}

impl Grants {
    /// Reads one line of the metrics of a node in `region`.
    pub fn read(&mut self, region: &str, line: &str) -> Option<()> {
        let (metric, rest) = line.split_once("{resource=\"")?;
        let (resource, rest) = rest.split_once("\",").filter(|(name, _)| *name != OTHER)?;
        let (label, count) = rest.split_once("\"} ")?;
        let count: u64 = count.parse().ok()?;
        if metric == ACQUIRES.name && label == "outcome=\"granted" {
            let of = self.0.entry(resource.to_owned()).or_default();
            of.total = of.total.max(count);
        } else if metric == RELAYED_GRANTS.name {
            let of = self.0.entry(resource.to_owned()).or_default();
            label.strip_prefix("region=\"")?.clone_into(&mut of.home);
            *of.relayed.entry(region.to_owned()).or_default() += count;
        }
        Some(())
    }

    /// Returns a warning for each resource of which most grants were relayed.
    pub fn findings(self) -> Vec<Finding> {
        let relayed = |of: &OfResource| of.relayed.values().sum::<u64>();
        let mut distant: Vec<_> = self.0.into_iter().collect();
        // A resource without a total is deleted, or its region did not respond.
        distant.retain(|(_, of)| {
            of.total > 0 && relayed(of) >= RELAYED_MIN && relayed(of) * 2 > of.total
        });
        distant.sort_by_key(|(_, of)| std::cmp::Reverse(relayed(of)));

        let finding = |(name, of): (String, OfResource)| {
            let percent = (relayed(&of) * 100 / of.total).min(100);
            let from = of.relayed.into_keys().collect::<Vec<_>>().join(" and ");
            let text = format!(
                "{name} lives in {}, but {percent} % of its grants went to {from}",
                of.home
            );
            let advice = "each of them waits for the other region, and depends on it: give each \
                 region its own resource with a `placement`";
            Finding::warning("placement", text, advice)
        };
        distant.into_iter().take(FINDINGS_MAX).map(finding).collect()
    }
}
