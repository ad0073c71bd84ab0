//! Reports the problems that running nodes have found in themselves, and links that are longer than
//! the cluster file says.

use std::collections::BTreeMap;

use ratequeue_api::cluster::{ClusterView, NodeHealth, Notice};

use super::finding::Finding;
use crate::node::health::Cause;
use crate::telemetry::{notices, overload};

/// A round trip may exceed `round_trip_ms` by a quarter and this much, which the timeouts allow for.
const ROUND_TRIP_MARGIN_MS: u64 = 20;

/// Returns a warning for each problem of a node that belongs under the heading `about`.
pub fn problems(health: &NodeHealth, about: &'static str) -> Vec<Finding> {
    let findings = health.problems.iter().filter_map(|problem| {
        let cause = Cause::ALL.into_iter().find(|cause| cause.name() == problem.cause);
        let (heading, advice) = cause.map_or(("nodes", "check its log"), heading_and_advice);
        let found = format!("node {} is unhealthy: {}", health.node, problem.detail);
        (heading == about).then(|| Finding::warning(about, found, advice))
    });
    findings.collect()
}

/// Returns the warning for a notice. Certificates and usage tables have separate checks, which also
/// work on nodes of earlier releases.
pub fn notice(notice: &Notice) -> Option<Finding> {
    let about = match notice.kind.as_str() {
        notices::BOUND => "bounds",
        notices::API_KEY => "API keys",
        overload::NOTICE => "nodes",
        _ => return None,
    };
    Some(Finding::warning(about, notice.detail.clone(), &notice.advice))
}

/// Returns the heading and the advice for a cause.
pub fn heading_and_advice(cause: Cause) -> (&'static str, &'static str) {
    match cause {
        Cause::DiskHung => {
            ("disks", "check its volume. The node recovers with its disk; otherwise replace it")
        }
        Cause::DiskSlow => {
            ("disks", "every acquire waits for a majority of the disks: use dedicated local SSDs")
        }
        Cause::CpuStarved => ("nodes", "raise its CPU limit, or move other work off its machine"),
        Cause::LinkSlow | Cause::LinkFlapping | Cause::Partitioned => {
            ("links", "check its network. Leadership moves to a better node, if there is one")
        }
    }
}

/// Warns about regions between which every node measures clearly more than `round_trip_ms`.
pub fn round_trips<'a>(views: impl Iterator<Item = (&'a str, &'a ClusterView)>) -> Vec<Finding> {
    let mut shortest: BTreeMap<(&str, &str), (u64, u64)> = BTreeMap::new();
    for (from, view) in views {
        for (to, region) in &view.regions {
            let Some(measured) = region.round_trip_ms else { continue };
            let times = (measured, view.round_trip_ms);
            let known = shortest.entry((from.min(to), from.max(to))).or_insert(times);
            *known = times.min(*known);
        }
    }
    shortest.retain(|_, (measured, set)| {
        *measured > set.saturating_add(*set / 4 + ROUND_TRIP_MARGIN_MS)
    });
    let findings = shortest.into_iter().map(|((one, other), (measured, set))| {
        let found = format!(
            "a round trip between {one} and {other} takes {measured} ms, but round_trip_ms is {set}"
        );
        let advice =
            "if this lasts, raise round_trip_ms in the cluster file, and restart each node";
        Finding::warning("links", found, advice)
    });
    findings.collect()
}
