//! Tells a streak of rejections from *noise*: the share of requests that a busy provider rejects at
//! any rate.
//!
//! A streak is any run of the latest requests with clearly more rejections than the noise explains.
//! Without noise, three rejections among 50 requests are a streak. With a noise of 20 %, it takes
//! eleven among 20, or five in a row.
//!
//! Requests count in the order of their grants. A provider rejects sooner than it responds, so in the
//! order of the reports every burst would begin with a streak.
//!
//! # Invariants
//!
//! - The noise exceeds [`STRAY_SHARE`] only after a failed [evaluation](super::cut_evaluation) of cuts,
//!   and then stays near the share that it measured. So a load that slowly outgrows the quota
//!   does not pass for noise.

use serde::{Deserialize, Serialize};

use crate::model::time::LogTime;

/// The share that equals 100 %.
const WHOLE: u64 = 10_000;
/// The noise that every provider is assumed to have.
const LEAST_SHARE: u64 = 10;
/// The highest noise that is assumed without an evaluation of cuts.
const STRAY_SHARE: u64 = 300;
/// A provider is closed if it clearly rejects more than this share.
const CLOSED_SHARE: u64 = 7_500;
/// The lower threshold for a provider that asks for long delays, which noise rarely does.
const CLOSED_FIRM_SHARE: u64 = 2_000;
/// The minimum number of recent rejections that shows noise.
const REJECTIONS_MIN: u64 = 3;
/// The distance of a streak from the noise, in hundredths of a standard deviation.
const STREAK_DISTANCE: u64 = 300;
/// The rise of that distance for each doubling of the recent requests, among which chance streaks get likelier.
const DISTANCE_PER_DOUBLING: u64 = 40;
/// The recent count is halved once it has this many requests, and covers this many milliseconds.
const RECENT_REQUESTS: u64 = 512;
const RECENT_MS: u64 = 60_000;
/// The most spans that are kept.
const SPANS_MAX: usize = 24;

/// Some requests, and the rejections among them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Count {
    pub sent: u64,
    pub rejected: u64,
}

impl Count {
    pub fn plus(self, other: Self) -> Self {
        Self { sent: self.sent + other.sent, rejected: self.rejected + other.rejected }
    }

    pub fn is_mostly_rejected(self) -> bool {
        self.rejected * 2 > self.sent
    }

    /// The share of rejections, plus a margin that shrinks as the count grows. At most a half.
    fn share_at_most(self) -> u64 {
        let rejected = self.rejected * WHOLE;
        let margin = rejected.saturating_mul(WHOLE).isqrt();
        ((rejected + margin) / self.sent.max(1)).min(WHOLE / 2)
    }

    /// Returns true if chance does not explain these rejections at a share of noise. The square roots
    /// make a binomial count nearly normal, even a small one (Freeman and Tukey, 1950).
    fn exceeds(self, share: u64, distance: u64) -> bool {
        let accepted = self.sent.saturating_sub(self.rejected);
        let seen = (self.rejected * (WHOLE - share)).isqrt();
        let expected = (accepted + 1).saturating_mul(share).isqrt();
        2 * seen.saturating_sub(expected) >= distance
    }
}

/// The requests that were granted from a time until the next span.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Span {
    from: LogTime,
    count: Count,
}

/// The rejections of one resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Noise {
    /// The requests since the last reaction, oldest first. Older spans are longer.
    spans: Vec<Span>,
    /// The recent requests, without streaks.
    recent: Count,
    halved_at: LogTime,
    /// The share that the last failed evaluation allows, or 0.
    proven: u64,
    pub rejected_at: LogTime,
}

impl Noise {
    /// Starts to count, with some requests in flight.
    pub fn new(sent: u64, now: LogTime) -> Self {
        let count = Count { sent, rejected: 0 };
        Self {
            spans: vec![Span { from: LogTime(0), count }],
            recent: count,
            halved_at: now,
            proven: 0,
            rejected_at: now,
        }
    }

    /// Returns true if the provider has been rejecting some requests while most succeed.
    pub fn is_present(&self) -> bool {
        self.is_proven()
            || (self.recent.rejected >= REJECTIONS_MIN && !self.recent.is_mostly_rejected())
    }

    pub fn is_proven(&self) -> bool {
        self.proven > 0
    }

    /// The share of rejections to expect from noise. While cuts are being evaluated, stray rejections do not
    /// count as noise yet.
    fn share(&self, is_evaluating_cuts: bool) -> u64 {
        // A streak at a real quota must not raise the noise while it builds up.
        let strays = self.recent.rejected.saturating_sub(2 * REJECTIONS_MIN);
        let count = match (self.is_proven(), is_evaluating_cuts) {
            (true, _) => self.recent,
            (false, false) => Count { rejected: strays, ..self.recent },
            (false, true) => Count::default(),
        };
        count.share_at_most().clamp(LEAST_SHARE, self.proven.max(STRAY_SHARE))
    }

    /// Returns true if the proven noise does not explain the rejections of an evaluation.
    pub fn is_below(&self, count: Count) -> bool {
        !self.is_proven() || count.exceeds(self.proven, STREAK_DISTANCE)
    }

    pub fn count_request(&mut self, now: LogTime) {
        match self.spans.last_mut().filter(|span| span.from == now) {
            Some(span) => span.count.sent += 1,
            None => self.spans.push(Span { from: now, count: Count { sent: 1, rejected: 0 } }),
        }
        if self.spans.len() > SPANS_MAX {
            self.merge_spans();
        }
        self.recent.sent += 1;
    }

    /// Merges the two neighbors that are shortest for their age.
    fn merge_spans(&mut self) -> Option<()> {
        let pairs = self.spans.iter().zip(self.spans.iter().skip(1)).enumerate().rev();
        let sizes = pairs.scan(0, |age, (nth, (older, newer))| {
            *age += newer.count.sent;
            Some(((older.count.sent + newer.count.sent) * WHOLE / (*age).max(1), nth))
        });
        let (_, nth) = sizes.min()?;
        let newer = self.spans.remove(nth + 1);
        self.spans.get_mut(nth).map(|older| older.count = older.count.plus(newer.count))
    }

    /// Decays the counts of old requests. This is done on a success, by which time the rejections of a burst
    /// have arrived.
    pub fn count_success(&mut self, now: LogTime) {
        if self.recent.sent >= RECENT_REQUESTS && self.halved_at.after_ms(RECENT_MS) <= now {
            self.halved_at = now;
            self.recent = Count { sent: self.recent.sent / 2, rejected: self.recent.rejected / 2 };
            self.proven = self.proven.min(2 * self.recent.share_at_most());
            // Rejections from a noisier time would look like a streak.
            let mut age = 0;
            let is_old = |span: &Span| {
                age += span.count.sent;
                age > self.recent.sent
            };
            let old = self.spans.iter().rposition(is_old).unwrap_or(0);
            self.spans.drain(..old);
        }
    }

    /// Counts the rejection of a request. Returns the shortest streak that it is part of, if any.
    pub fn count_rejection(
        &mut self,
        sent_at: LogTime,
        is_evaluating_cuts: bool,
        now: LogTime,
    ) -> Option<Count> {
        (self.recent.rejected, self.rejected_at) = (self.recent.rejected + 1, now);
        let nth = self.span_at(sent_at);
        self.spans.get_mut(nth)?.count.rejected += 1;

        let share = self.share(is_evaluating_cuts);
        let doublings =
            (2 * self.recent.sent / RECENT_REQUESTS).checked_ilog2().filter(|_| self.is_proven());
        let distance = STREAK_DISTANCE + u64::from(doublings.unwrap_or(0)) * DISTANCE_PER_DOUBLING;
        self.runs().find(|run| {
            run.rejected * WHOLE > run.sent * STRAY_SHARE && run.exceeds(share, distance)
        })
    }

    /// The runs of requests that end with the latest rejection, shortest first.
    fn runs(&self) -> impl Iterator<Item = Count> {
        let answered = self.spans.iter().rev().skip_while(|span| span.count.rejected == 0);
        answered.scan(Count::default(), |run, span| {
            *run = run.plus(span.count);
            Some(*run)
        })
    }

    /// Returns true if no noise explains the latest rejections, such as 23 in a row.
    pub fn is_closed(&self, is_firm: bool) -> bool {
        let share = if is_firm { CLOSED_FIRM_SHARE } else { CLOSED_SHARE };
        self.runs().any(|run| run.exceeds(share, STREAK_DISTANCE))
    }

    /// The other requests that were granted since the last reaction, and no later than the one of this
    /// time. Those of the same moment count, because any of them may have arrived first.
    pub fn sent_before(&self, time: LogTime) -> u64 {
        let spans = self.spans.iter().take(self.span_at(time) + 1);
        spans.map(|span| span.count.sent).sum::<u64>().saturating_sub(1)
    }

    /// The position of the span that has the requests of this time.
    fn span_at(&self, time: LogTime) -> usize {
        self.spans.iter().rposition(|span| span.from <= time).unwrap_or(0)
    }

    /// Leaves out a streak, which a quota or an outage may have caused.
    pub fn discount(&mut self, streak: Count) {
        self.recent.sent = self.recent.sent.saturating_sub(streak.sent);
        self.recent.rejected = self.recent.rejected.saturating_sub(streak.rejected);
    }

    /// Discards the requests from before a reaction.
    pub fn end_streak(&mut self) {
        self.spans.clear();
    }

    /// Sets the noise to the share that a failed evaluation has measured.
    pub fn prove(&mut self, count: Count) {
        (self.recent, self.proven) = (count, count.share_at_most());
        self.spans.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_of_the_same_moment_may_have_arrived_first() {
        let mut noise = Noise::new(0, LogTime(0));
        [10, 10, 20].into_iter().for_each(|at| noise.count_request(LogTime(at)));
        assert_eq!([10, 20].map(|at| noise.sent_before(LogTime(at))), [1, 2]);

        noise.end_streak();
        noise.count_request(LogTime(30));
        assert_eq!(noise.sent_before(LogTime(30)), 0);
    }
}
