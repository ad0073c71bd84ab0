//! Decides which seconds of a group's time series are gaps: a second is recorded with its own
//! events, or not at all.
//!
//! A node that was down for 30 s applies the grants of those 30 s at once. It cannot place them in
//! time, because log time pauses between leaders, and it has not sampled their queues. So those
//! seconds are a gap.
//!
//! A node counts as behind when it starts, has no leader, was suspended, or follows with a hung
//! disk. It is also behind if an entry arrives much later than its timestamp predicts. It is current
//! again after a read barrier, or once it applies its own entry while it still leads.
//!
//! Nothing here reads a clock: every decision gets its [`Times`].

#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use ratequeue_limiter::LogTime;
use ratequeue_raft::{EntrySource, EventBatch};

/// The delay from which an entry or a sample is late.
pub(super) const LATE: Duration = Duration::from_secs(1);
/// Delay before a finished second is sampled, so that its entries have arrived.
const SAMPLED_AFTER: Duration = Duration::from_millis(250);
/// Maximum number of finished seconds that a single node samples late. A longer stall is a gap.
const OVERDUE_MAX_S: u64 = 3;
/// The clocks of two nodes may drift apart by one part in this many.
const DRIFT_DIVISOR: u32 = 2_000;

/// The present, and the progress of sampling.
#[derive(Debug, Clone, Copy)]
pub(super) struct Times {
    /// The beginning of second 0.
    pub start: Instant,
    pub now: Instant,
    /// The first second that has not been sampled.
    pub unsampled: u64,
}

impl Times {
    /// Returns the current second.
    pub fn second(self) -> u64 {
        self.second_of(self.now)
    }

    /// Returns the second that contains an instant, or 0 for one before the start.
    fn second_of(self, at: Instant) -> u64 {
        at.saturating_duration_since(self.start).as_secs()
    }

    /// Returns when the next sample is due.
    pub fn due(self) -> Instant {
        self.start + Duration::from_secs(self.unsampled + 1) + SAMPLED_AFTER
    }

    /// Returns true if sampling must skip to the current second. A node with peers skips sooner,
    /// because its samples would run before the entries that it has missed.
    pub fn must_skip(self, is_alone: bool) -> bool {
        self.is_stalled() || (!is_alone && self.now >= self.due() + LATE)
    }

    /// Returns true if the process has not run for several seconds.
    fn is_stalled(self) -> bool {
        self.second() > self.unsampled + OVERDUE_MAX_S
    }
}

/// The timing of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Arrival {
    OnTime,
    /// The entry is late, and was decided at this instant if that is known.
    Late(Option<Instant>),
}

/// The gaps of one group on this node.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    /// The log index from which entries arrive on time, or `None` while the node is behind.
    current_from: Option<u64>,
    /// A timestamp of the current leader, and the earliest estimate of its instant.
    anchor: Option<(LogTime, Instant)>,
    /// The seconds before this one lack events.
    gap_until: u64,
    /// The second in which sampling last started or resumed.
    skipped_until: u64,
}

impl Gaps {
    /// Returns true if a finished second must not be recorded.
    pub fn is_gap(&self, second: u64) -> bool {
        self.is_behind() || second < self.gap_until
    }

    /// Returns the second from which no event is missing.
    pub fn complete_from(&self) -> u64 {
        self.gap_until
    }

    pub fn is_behind(&self) -> bool {
        self.current_from.is_none()
    }

    /// Records that entries may not be reaching this node.
    pub fn fall_behind(&mut self) {
        self.current_from = None;
    }

    /// Records that the node was current when it had applied this index.
    pub fn catch_up(&mut self, applied: u64) {
        self.current_from.get_or_insert(applied + 1);
        self.anchor = None;
    }

    /// Records that sampling starts or resumes at the current second.
    pub fn skip(&mut self, times: Times) {
        self.skipped_until = times.second();
        self.fall_behind();
    }

    /// Records that events up to now will not be counted.
    pub fn miss_events(&mut self, times: Times) {
        self.gap_until = times.second() + 1;
    }

    /// Classifies the next entry of the journal. `leads` means that a majority still follows this node.
    pub fn observe(&mut self, batch: &EventBatch, times: Times, leads: bool) -> Arrival {
        if times.is_stalled() {
            self.fall_behind();
        }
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
        if times.now.saturating_duration_since(decided.unwrap_or(batch.at)) >= LATE {
            self.fall_behind();
        }
        if self.current_from.is_none_or(|from| batch.index < from) {
            return Arrival::Late(decided);
        }
        self.anchor = Some((stamp, decided.unwrap_or(batch.at)));
        Arrival::OnTime
    }

    /// Returns the second in which the events of an entry that is on time count. If their own second
    /// was already sampled, they move to the next sample. Those of a gap stay there, or they would be
    /// a spike.
    pub fn place(&mut self, batch: &EventBatch, times: Times) -> u64 {
        let decided = times.second_of(batch.at);
        if decided < self.skipped_until {
            self.gap_until = self.gap_until.max(times.unsampled + 1);
        }
        if decided < self.gap_until { decided } else { decided.max(times.unsampled) }
    }
}
