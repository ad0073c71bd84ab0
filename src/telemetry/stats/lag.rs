//! Recognizes the events that a node applies long after their decision.
//!
//! A node that was down for 30 s applies the grants of those 30 s at once. It cannot place them in
//! time, because log time pauses between leaders, and it has not sampled their queues. So those
//! seconds are a gap in its time series.
//!
//! A node counts as behind when it starts, has no leader, was suspended, or follows with a hung
//! disk. It is also behind if an entry arrives much later than its timestamp predicts. It is current
//! again after a read barrier, or once it applies its own entry while it still leads.

use std::time::{Duration, Instant};

use ratequeue_limiter::LogTime;
use ratequeue_raft::{EntrySource, EventBatch};

/// The delay from which an entry is late.
pub(super) const LATE: Duration = Duration::from_secs(1);
/// The clocks of two nodes may drift apart by one part in this many.
const DRIFT_DIVISOR: u32 = 2_000;

/// The timing of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Arrival {
    OnTime,
    /// The entry is late, and was decided at this instant if that is known.
    Late(Option<Instant>),
}

/// A node's lag in one group.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// The log index from which entries arrive on time, or `None` while the node is behind.
    current_from: Option<u64>,
    /// A timestamp of the current leader, and the earliest estimate of its instant.
    anchor: Option<(LogTime, Instant)>,
}

impl Lag {
    pub fn is_behind(&self) -> bool {
        self.current_from.is_none()
    }

    pub fn fall_behind(&mut self) {
        self.current_from = None;
    }

    /// Records that the node was current when it had applied this index.
    pub fn catch_up(&mut self, applied: u64) {
        self.current_from.get_or_insert(applied + 1);
        self.anchor = None;
    }

    /// Classifies the next entry of the journal. `leads` means that a majority still follows this node.
    pub fn observe(&mut self, batch: &EventBatch, now: Instant, leads: bool) -> Arrival {
        let Some(stamp) = batch.stamp else {
            // The clock of a new leader may resume from an earlier time.
            self.anchor = None;
            return Arrival::OnTime;
        };
        if batch.entry_source == EntrySource::Leader {
            // A replaced leader applies its last entry just before its successor's backlog.
            if leads {
                self.current_from.get_or_insert(batch.index);
            }
            self.anchor = None;
            return Arrival::OnTime;
        }
        let decided = self.anchor.map(|(earlier, at)| {
            let elapsed = Duration::from_micros(stamp.since_us(earlier));
            let predicted = at.checked_add(elapsed + elapsed / DRIFT_DIVISOR);
            predicted.map_or(batch.at, |predicted| predicted.min(batch.at))
        });
        if now.saturating_duration_since(decided.unwrap_or(batch.at)) >= LATE {
            self.fall_behind();
        }
        if self.current_from.is_none_or(|from| batch.index < from) {
            return Arrival::Late(decided);
        }
        self.anchor = Some((stamp, decided.unwrap_or(batch.at)));
        Arrival::OnTime
    }
}

#[cfg(test)]
mod tests {
    use ratequeue_raft::JournalEntry;

    use super::*;

    /// Returns the indexes of the late ones among a follower's entries, which are numbered from 1.
    /// Each has its timestamp, or `None` for a new leader, and its arrival in milliseconds.
    fn late(caught_up_at: u64, entries: impl IntoIterator<Item = (Option<u64>, u64)>) -> Vec<u64> {
        let (mut lag, start) = (Lag::default(), Instant::now());
        lag.catch_up(caught_up_at);
        let batches = entries.into_iter().zip(1..).map(|((stamp_ms, at_ms), index)| EventBatch {
            index,
            at: start + Duration::from_millis(at_ms),
            stamp: stamp_ms.map(|ms| LogTime(ms * 1_000)),
            entry_source: EntrySource::Follower,
            what: JournalEntry::Events(Vec::new()),
            texts: Default::default(),
        });
        batches
            .filter(|batch| lag.observe(batch, batch.at, false) != Arrival::OnTime)
            .map(|it| it.index)
            .collect()
    }

    #[test]
    fn entries_up_to_the_barrier_are_late() {
        assert_eq!(late(2, [(Some(0), 0), (Some(30_000), 1), (Some(30_010), 11)]), [1, 2]);
    }

    #[test]
    fn a_nodes_own_entry_ends_its_lag_only_while_it_leads() {
        let own = EventBatch {
            index: 1,
            at: Instant::now(),
            stamp: Some(LogTime(0)),
            entry_source: EntrySource::Leader,
            what: JournalEntry::Events(Vec::new()),
            texts: Default::default(),
        };
        for leads in [false, true] {
            let mut lag = Lag::default();
            // No other node adds this entry to the exported counters.
            assert_eq!(lag.observe(&own, own.at, leads), Arrival::OnTime);
            assert_eq!(lag.is_behind(), !leads);
        }
    }

    #[test]
    fn a_lag_that_grows_slowly_is_noticed_at_one_second() {
        assert_eq!(late(0, (0..6).map(|n| (Some(n * 100), n * 400))), [5, 6]);
    }

    #[test]
    fn drift_and_the_clock_of_a_new_leader_are_no_lag() {
        assert!(
            late(0, (0..1_000).map(|hour| (Some(hour * 3_600_000), hour * 3_601_000))).is_empty()
        );
        assert!(late(0, [(Some(0), 0), (None, 60_000), (Some(10), 60_010)]).is_empty());
    }
}
