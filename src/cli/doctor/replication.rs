//! Finds running members that lack entries and acknowledge none, by watching their leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use ratequeue_api::cluster::ClusterView;
use tokio::time::{sleep, timeout};

use super::finding::Finding;
use crate::cli::cluster::NodeReport;

/// A member is stalled if it acknowledges nothing for this long.
const STALL_TIME: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The last acknowledged index of each lagging member, by group and node.
type Lagging = BTreeMap<(String, u64), Option<u64>>;

/// Returns a warning for each stalled member. Returns as soon as all have made progress.
pub async fn stalled(polled: &[NodeReport]) -> Vec<Finding> {
    let running = polled.iter().filter(|report| report.view.is_ok());
    let running: BTreeSet<u64> = running.map(|report| report.node.id).collect();
    let found = join_all(polled.iter().map(|report| watch(report, &running))).await;
    let finding = |(group, id): (String, u64)| {
        let seconds = STALL_TIME.as_secs();
        let text = format!("{group}: node {id} is behind, and acknowledged nothing in {seconds} s");
        let advice = "unless its disk hangs, it may be receiving a snapshot; if this persists, \
             search the leader's log for `cannot replicate`";
        Finding::warning("replication", text, advice)
    };
    found.into_iter().flat_map(Lagging::into_keys).map(finding).collect()
}

/// Returns the stalled members of the groups that a node leads.
async fn watch(leader: &NodeReport, running: &BTreeSet<u64>) -> Lagging {
    let mut stalled = leader.view.as_ref().map(lagging).unwrap_or_default();
    stalled.retain(|(_, id), _| running.contains(id));
    let polling = async {
        while !stalled.is_empty() {
            sleep(POLL_INTERVAL).await;
            // Other checks report a leader that stops responding.
            let now = leader.client.cluster().await.map(|view| lagging(&view)).unwrap_or_default();
            stalled.retain(|member, matched| now.get(member) == Some(&*matched));
        }
    };
    // The members that remain at the timeout are the result.
    let _ = timeout(STALL_TIME, polling).await;
    stalled
}

fn lagging(view: &ClusterView) -> Lagging {
    // A deposed leader may not know it yet, and its progress is out of date.
    let led = view.groups.iter().filter(|(_, group)| group.leader == Some(view.node));
    let members = led.flat_map(|(name, group)| {
        let behind = group.followers.iter().filter(|(_, follower)| follower.lag > 0);
        behind.map(move |(id, follower)| ((name.clone(), *id), follower.matched_index))
    });
    members.collect()
}
