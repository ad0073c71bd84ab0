//! A bounded in-memory journal of recent events, for event streams.
//!
//! It is refilled by the log replay at startup. A reader's cursor is a log index, and the journal
//! keeps no state per reader. A slow reader therefore costs nothing, and sees a gap when it
//! returns.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use parking_lot::Mutex;
use ratequeue_limiter::{Event, LogTime};
use tokio::sync::watch;

use crate::caps;
use crate::node::NodeId;
use crate::replica::Replica;

/// The events of one applied entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventBatch {
    /// The entry's log index.
    pub index: u64,
    /// The approximate time of the entry. Never decreases between batches.
    pub at: Instant,
    /// The entry's timestamp. The first entry of a leader has none.
    pub stamp: Option<LogTime>,
    /// The way in which this node got the entry.
    pub entry_source: EntrySource,
    /// The content.
    pub what: JournalEntry,
    /// The rendered events, created by the first reader and shared by all.
    pub texts: OnceLock<Box<[Arc<str>]>>,
}

/// The way in which a node got an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntrySource {
    /// The node proposed it. A predecessor's entries that a new leader applies do not count.
    Leader,
    /// Another node proposed it.
    Follower,
    /// It was in the node's log at startup.
    Replay,
}

/// The effect of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JournalEntry {
    /// The events of its commands, in order. Never empty.
    Events(Vec<Event>),
    /// A new leader took office.
    NewLeader {
        /// The leader.
        leader: NodeId,
        /// Its term.
        term: u64,
    },
}

impl EventBatch {
    /// Returns the number of events, which is at least one.
    fn events(&self) -> usize {
        match &self.what {
            JournalEntry::Events(events) => events.len(),
            JournalEntry::NewLeader { .. } => 1,
        }
    }
}

/// The requested entries have been evicted from the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the journal begins at the log index {first_index}")]
pub struct JournalGap {
    /// The first index that is still complete.
    pub first_index: u64,
}

/// A cursor in a group's journal.
#[derive(Debug)]
pub struct EventReader {
    replica: Weak<Replica>,
    newest: watch::Receiver<u64>,
    /// Everything up to this index has been read.
    after: u64,
}

/// An error reading the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EventsError {
    /// The next entries were evicted. The reader continues with the oldest that remain.
    #[error(transparent)]
    Gap(#[from] JournalGap),
    /// The group has stopped.
    #[error("the group has ended")]
    Ended,
}

impl EventReader {
    /// Creates a reader that starts after a log index.
    pub(crate) fn new(replica: &Arc<Replica>, after: u64) -> Self {
        Self { replica: Arc::downgrade(replica), newest: replica.journal.newest.subscribe(), after }
    }

    /// Returns the log index up to which everything has been read.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.after
    }

    /// Returns true if there is nothing more to read now.
    #[must_use]
    pub fn is_at_end(&self) -> bool {
        *self.newest.borrow() <= self.after
    }

    /// Waits for the next batches and returns at least one, with about `max` events in total.
    /// Cancel safe.
    ///
    /// # Errors
    /// [`EventsError::Gap`] once per gap, or [`EventsError::Ended`].
    pub async fn next(&mut self, max: usize) -> Result<Vec<Arc<EventBatch>>, EventsError> {
        loop {
            // Mark the value as seen before reading, so that a concurrent batch wakes the reader.
            self.newest.borrow_and_update();
            let read = {
                let replica = self.replica.upgrade().ok_or(EventsError::Ended)?;
                replica.journal.after(self.after, max)
            };

            match read {
                Ok(batches) => {
                    if let Some(last) = batches.last() {
                        self.after = last.index;
                        return Ok(batches);
                    }
                }
                Err(gap) => {
                    self.after = gap.first_index - 1;
                    return Err(gap.into());
                }
            }
            self.newest.changed().await.map_err(|_dropped| EventsError::Ended)?;
        }
    }
}

/// The most recent event batches.
#[derive(Debug)]
pub(crate) struct Journal {
    kept: Mutex<Kept>,
    /// The index of the newest batch.
    newest: watch::Sender<u64>,
}

#[derive(Debug)]
struct Kept {
    batches: VecDeque<Arc<EventBatch>>,
    /// Events in `batches`.
    events: usize,
    /// The journal is complete after this index.
    after: u64,
    /// The last index in the log at startup.
    replayed_to: u64,
    /// The time of the newest batch.
    at: Option<Instant>,
}

impl Journal {
    /// Creates a journal that starts after `applied`. Entries up to `replayed_to` count as
    /// replayed.
    pub fn new(applied: u64, replayed_to: u64) -> Self {
        let batches = VecDeque::new();
        let kept = Kept { batches, events: 0, after: applied, replayed_to, at: None };
        Self { kept: Mutex::new(kept), newest: watch::Sender::new(applied) }
    }

    /// Records an entry's effect. `is_own` means that this node proposed it.
    pub fn record(
        &self,
        index: u64,
        at: Instant,
        stamp: Option<LogTime>,
        is_own: bool,
        what: JournalEntry,
    ) {
        let mut kept = self.kept.lock();
        let entry_source = match (index <= kept.replayed_to, is_own) {
            (true, _) => EntrySource::Replay,
            (false, true) => EntrySource::Leader,
            (false, false) => EntrySource::Follower,
        };
        let at = kept.at.map_or(at, |newest| newest.max(at));
        kept.at = Some(at);
        let batch = EventBatch { index, at, stamp, entry_source, what, texts: OnceLock::new() };
        kept.events += batch.events();
        kept.batches.push_back(Arc::new(batch));

        while kept.events > caps::JOURNAL_EVENTS_MAX && kept.batches.len() > 1 {
            let Some(oldest) = kept.batches.pop_front() else { break };
            kept.events -= oldest.events();
            kept.after = oldest.index;
        }
        drop(kept);
        self.newest.send_replace(index);
    }

    /// Clears the journal after a snapshot at this index was installed.
    pub fn restart(&self, applied: u64) {
        let mut kept = self.kept.lock();
        kept.batches.clear();
        kept.events = 0;
        kept.after = applied;
        drop(kept);
        self.newest.send_replace(applied);
    }

    /// Returns the batches after a log index with about `max` events in total, and at least one if
    /// there is any. O(log n) plus the result.
    pub fn after(&self, index: u64, max: usize) -> Result<Vec<Arc<EventBatch>>, JournalGap> {
        let kept = self.kept.lock();
        if index < kept.after {
            return Err(JournalGap { first_index: kept.after + 1 });
        }
        let from = kept.batches.partition_point(|batch| batch.index <= index);
        let mut events = 0;
        let fits = |batch: &&Arc<EventBatch>| {
            let is_first = events == 0;
            events += batch.events();
            is_first || events <= max
        };
        Ok(kept.batches.range(from..).take_while(fits).map(Arc::clone).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ratequeue_limiter::{EventKind, ResourceName};

    use super::*;

    fn events(count: usize) -> JournalEntry {
        let resource = ResourceName::new("a").unwrap();
        let event = Event {
            resource,
            standing: None,
            kind: EventKind::Deleted,
            lane: None,
            pattern: None,
            buckets: [].into(),
        };
        JournalEntry::Events(vec![event; count])
    }

    fn indexes(journal: &Journal, after: u64, max: usize) -> Result<Vec<u64>, JournalGap> {
        let batches = journal.after(after, max)?;
        Ok(batches.iter().map(|batch| batch.index).collect())
    }

    #[test]
    fn a_reader_resumes_after_its_last_index() {
        let journal = Journal::new(10, 11);
        for index in [11, 14, 15, 20] {
            journal.record(index, Instant::now(), None, index == 20, events(2));
        }
        assert_eq!(indexes(&journal, 10, 4), Ok(vec![11, 14]));
        assert_eq!(indexes(&journal, 14, 1), Ok(vec![15]), "one, however many events it has");
        assert_eq!(indexes(&journal, 19, 100), Ok(vec![20]));
        assert_eq!(indexes(&journal, 20, 100), Ok(vec![]));
        assert_eq!(indexes(&journal, 99, 100), Ok(vec![]));
        assert_eq!(indexes(&journal, 9, 100), Err(JournalGap { first_index: 11 }));
        assert_eq!(*journal.newest.borrow(), 20);

        let witnesses: Vec<_> =
            journal.after(10, 100).unwrap().iter().map(|batch| batch.entry_source).collect();
        let EntrySource::Replay = witnesses[0] else { panic!("{witnesses:?}") };
        assert_eq!(witnesses[2..], [EntrySource::Follower, EntrySource::Leader]);
    }

    #[test]
    fn the_oldest_events_are_evicted_at_the_limit() {
        let journal = Journal::new(0, 0);
        let per_batch = caps::JOURNAL_EVENTS_MAX / 4;
        (1..=9)
            .for_each(|index| journal.record(index, Instant::now(), None, true, events(per_batch)));
        assert_eq!(indexes(&journal, 5, usize::MAX), Ok(vec![6, 7, 8, 9]));
        assert_eq!(indexes(&journal, 4, usize::MAX), Err(JournalGap { first_index: 6 }));

        journal.record(10, Instant::now(), None, true, events(caps::JOURNAL_EVENTS_MAX * 2));
        assert_eq!(indexes(&journal, 9, 1), Ok(vec![10]), "the newest is always there");
        assert_eq!(indexes(&journal, 8, 1), Err(JournalGap { first_index: 10 }));
    }

    #[test]
    fn a_snapshot_leaves_a_gap_and_time_never_goes_back() {
        let journal = Journal::new(0, 0);
        let earlier = Instant::now();
        let later = earlier + Duration::from_secs(1);
        journal.record(1, later, None, false, events(1));
        journal.record(2, earlier, None, false, events(1));
        assert_eq!(journal.after(1, 1).unwrap()[0].at, later);
        journal.restart(50);
        assert_eq!(indexes(&journal, 1, 1), Err(JournalGap { first_index: 51 }));
        assert_eq!(indexes(&journal, 50, 1), Ok(vec![]));
        journal.record(51, earlier, None, false, JournalEntry::NewLeader { leader: 3, term: 7 });
        assert_eq!(indexes(&journal, 50, 1), Ok(vec![51]));
    }
}
