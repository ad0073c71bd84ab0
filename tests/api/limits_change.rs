//! Changing a limit under load. No decision after the change uses the old limit.

use std::collections::BTreeMap;

use crate::harness::{Client, Node, concurrency};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;

const CLIENTS: usize = 32;
/// The number of grants to wait for before and after each change.
const GRANTS_PER_PHASE: usize = 300;

/// The log indexes at which one lease was granted and released.
#[derive(Debug, Clone, Copy)]
struct LeaseSpan {
    granted: u64,
    released: u64,
}

/// Acquires and releases in a loop, until `stop` is set.
async fn run_client(
    client: Client,
    stop: watch::Receiver<bool>,
    spans: tokio::sync::mpsc::UnboundedSender<LeaseSpan>,
) {
    while !*stop.borrow() {
        let lease = client.granted("r", json!({"wait_ms": 60_000})).await;
        // Hold the lease long enough to keep all slots in use.
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        let released = client.release(&lease.id()).await;
        let span = LeaseSpan { granted: lease.log_index(), released: released.is(200).log_index() };
        spans.send(span).unwrap();
    }
}

/// Sets the quota of `r`, and returns the log index at which the change took effect.
async fn set_quota(client: &Client, quota: u64) -> u64 {
    let patched =
        client.patch("/v1/resources/r", json!({"limits": {"slots": {"quota": quota}}})).await;
    assert_eq!(patched.is(200).u64("effective_index"), patched.log_index());
    patched.u64("effective_index")
}

/// Returns the number of held leases after each log entry that has a grant, by log index.
fn held_after_grants(history: &[LeaseSpan]) -> BTreeMap<u64, i64> {
    // For each log index: the net change in held leases, and whether the entry has a grant.
    let mut changes: BTreeMap<u64, (i64, bool)> = BTreeMap::new();
    for span in history {
        let granted = changes.entry(span.granted).or_default();
        *granted = (granted.0 + 1, true);
        changes.entry(span.released).or_default().0 -= 1;
    }

    let mut held_now = 0;
    let mut after = BTreeMap::new();
    for (index, (change, has_grant)) in changes {
        held_now += change;
        if has_grant {
            after.insert(index, held_now);
        }
    }

    after
}

#[tokio::test]
async fn no_decision_after_the_change_follows_the_old_quota() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(20)).await;
    let (stop, stopped) = watch::channel(false);
    let (sender, mut spans) = tokio::sync::mpsc::unbounded_channel();
    let mut clients = JoinSet::new();
    for _ in 0..CLIENTS {
        clients.spawn(run_client(client.clone(), stopped.clone(), sender.clone()));
    }
    let mut history = Vec::new();
    // Each quota, by the log index at which it took effect.
    let mut quotas = BTreeMap::from([(0, 20)]);
    for quota in [5, 12, 1, 20] {
        for _ in 0..GRANTS_PER_PHASE {
            history.push(spans.recv().await.unwrap());
        }
        quotas.insert(set_quota(client, quota).await, i64::try_from(quota).unwrap());
    }
    for _ in 0..GRANTS_PER_PHASE {
        history.push(spans.recv().await.unwrap());
    }
    stop.send_replace(true);
    drop(sender);
    while let Some(span) = spans.recv().await {
        history.push(span);
    }
    clients.join_all().await;

    // The most leases held under each quota, by the log index at which it took effect.
    let mut peak_held: BTreeMap<u64, i64> = BTreeMap::new();
    for (index, held) in held_after_grants(&history) {
        let (since, quota) = quotas.range(..index).next_back().unwrap();
        // The log entry of a change can also contain grants from before and after the change, so
        // the larger of the two quotas applies to it.
        let allowed = quotas.get(&index).map_or(*quota, |new| *quota.max(new));
        assert!(
            held <= allowed,
            "{held} leases are held at index {index}, but the quota is {allowed} since {since}"
        );
        if !quotas.contains_key(&index) {
            let peak = peak_held.entry(*since).or_default();
            *peak = held.max(*peak);
        }
    }
    assert_eq!(peak_held.len(), quotas.len(), "a quota has no grants: {peak_held:?}");
    for (since, quota) in &quotas {
        assert!(
            peak_held[since] * 2 > *quota,
            "at most half of a quota was ever in use: {peak_held:?} of {quotas:?}"
        );
    }
}
