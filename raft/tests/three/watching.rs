//! The event journal. Every node reports the same events, in log order.

use futures::FutureExt;
use ratequeue_raft::{EntrySource, EventsError, Group, JournalEntry, NodeId};
use ratequeue_test_clock::simulate;

use super::{acquire_on_leader, start_three_nodes};
use crate::common::*;

/// Returns the entire contents of a node's journal. Each item has the log index, the entry, and the
/// role in which this node applied it.
fn read_journal(group: &Group) -> Vec<(u64, JournalEntry, EntrySource)> {
    let mut events = group.events(Some(0));
    let mut journal = Vec::new();
    while let Some(read) = events.next(3).now_or_never() {
        journal.extend(
            read.unwrap().iter().map(|batch| (batch.index, batch.what.clone(), batch.entry_source)),
        );
    }
    journal
}

/// Returns the leaders that a journal announces, in order.
fn leaders(journal: &[(u64, JournalEntry, EntrySource)]) -> Vec<NodeId> {
    let leader = |entry: &JournalEntry| match entry {
        JournalEntry::NewLeader { leader, .. } => Some(*leader),
        JournalEntry::Events(_) => None,
    };
    journal.iter().filter_map(|(_, entry, _)| leader(entry)).collect()
}

#[tokio::test]
async fn every_node_reports_the_same_events_even_after_a_restart() {
    simulate!();
    let mut cluster = start_three_nodes().await;
    cluster.submit(put("api", 3)).await.outcome.unwrap();
    for n in 0..5 {
        acquire_on_leader(&cluster, &format!("first-{n}")).await;
    }
    let first = cluster.leader().await;
    let entries_before = read_journal(cluster.group(first)).len();
    cluster.kill(first);
    let second = cluster.leader().await;
    acquire_on_leader(&cluster, "second").await;
    cluster.open(first).await;
    cluster.wait_for_convergence().await;

    let journal_of = |node| read_journal(cluster.group(node));
    let expected: Vec<_> =
        journal_of(second).into_iter().map(|(index, entry, _)| (index, entry)).collect();
    let events = expected.iter().filter(|(_, entry)| matches!(entry, JournalEntry::Events(_)));
    // One entry for the put, and one for each of the six acquires.
    assert_eq!(events.count(), 7, "{expected:?}");
    for node in cluster.nodes() {
        let journal: Vec<_> =
            journal_of(node).into_iter().map(|(index, entry, _)| (index, entry)).collect();
        assert_eq!(journal, expected, "node {node}");
    }
    assert!(
        leaders(&journal_of(second)).ends_with(&[second]),
        "{:?}",
        leaders(&journal_of(second))
    );

    // Each node records whether it applied an entry as leader, as follower or during replay.
    let replayed =
        journal_of(first).iter().filter(|record| record.2 == EntrySource::Replay).count();
    assert!(replayed >= entries_before, "{replayed} of {entries_before}");
    let applied_as_leader = |node: NodeId| {
        journal_of(node).iter().filter(|record| record.2 == EntrySource::Leader).count()
    };
    assert!(applied_as_leader(second) > 0);
    // The first leader has restarted since, and rebuilt its journal by replay.
    assert_eq!(applied_as_leader(first), 0);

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
