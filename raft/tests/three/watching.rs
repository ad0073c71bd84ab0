//! The event journal. Every node reports the same events, in log order.

use futures::FutureExt;
use ratequeue_raft::{EntrySource, EventsError, Group, JournalEntry, NodeId};

use super::{acquire_anywhere, three};
use crate::common::*;

/// Returns the entire contents of a node's journal.
fn told(group: &Group) -> Vec<(u64, JournalEntry, EntrySource)> {
    let mut events = group.events(Some(0));
    let mut told = Vec::new();
    while let Some(read) = events.next(3).now_or_never() {
        told.extend(read.unwrap().iter().map(|b| (b.index, b.what.clone(), b.entry_source)));
    }
    told
}

fn leaders(told: &[(u64, JournalEntry, EntrySource)]) -> Vec<NodeId> {
    let leader = |what: &JournalEntry| match what {
        JournalEntry::NewLeader { leader, .. } => Some(*leader),
        JournalEntry::Events(_) => None,
    };
    told.iter().filter_map(|(_, what, _)| leader(what)).collect()
}

#[tokio::test]
async fn every_node_reports_the_same_events_even_after_a_restart() {
    let mut cluster = three().await;
    cluster.submit(put("api", 3)).await.outcome.unwrap();
    for n in 0..5 {
        acquire_anywhere(&cluster, &format!("first-{n}")).await;
    }
    let first = cluster.leader().await;
    let before = told(cluster.group(first)).len();
    cluster.kill(first);
    let second = cluster.leader().await;
    acquire_anywhere(&cluster, "second").await;
    cluster.open(first).await;
    cluster.wait_for_convergence().await;

    let of = |node| told(cluster.group(node));
    let expected: Vec<_> = of(second).into_iter().map(|(at, what, _)| (at, what)).collect();
    let events = expected.iter().filter(|(_, what)| matches!(what, JournalEntry::Events(_)));
    assert_eq!(events.count(), 7, "{expected:?}");
    for node in cluster.nodes() {
        let told: Vec<_> = of(node).into_iter().map(|(at, what, _)| (at, what)).collect();
        assert_eq!(told, expected, "node {node}");
    }
    assert!(leaders(&of(second)).ends_with(&[second]), "{:?}", leaders(&of(second)));

    // Each node records whether it applied an entry as leader, as follower or during replay.
    let replayed = of(first).iter().filter(|told| told.2 == EntrySource::Replay).count();
    assert!(replayed >= before, "{replayed} of {before}");
    let led = |node: NodeId| of(node).iter().filter(|told| told.2 == EntrySource::Leader).count();
    assert!(led(second) > 0);
    assert_eq!(led(first), 0);

    // A reader waits for the next event, and gets an error when the group stops.
    let group = cluster.group(second);
    let mut reader = group.events(None);
    assert!(reader.next(1).now_or_never().is_none());
    cluster.submit(put("other", 1)).await.outcome.unwrap();
    assert!(within_deadline("an event", reader.next(1)).await.is_ok());
    cluster.kill(second);
    assert_eq!(
        within_deadline("the end of the journal", reader.next(1)).await,
        Err(EventsError::Ended)
    );
}
