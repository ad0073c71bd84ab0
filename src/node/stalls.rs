//! Retains for how long each placement has left acquires undecided. This type is given its clock.
//!
//! A placement makes *progress* when this node applies an entry of its group, or gets a decision from its
//! region. An idle placement makes none either, so the time counts from the oldest acquire that has seen
//! no progress.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A stall that no acquire has met for this long says nothing about the present.
const MEMORY: Duration = Duration::from_secs(5);

/// It has an entry for each placement that this node has sent acquires to.
#[derive(Debug, Default)]
pub struct Stalls(Mutex<HashMap<String, Placement>>);

#[derive(Debug, Default)]
struct Placement {
    progress: Option<Instant>,
    /// The start of the oldest acquire without progress, and the last time that one was overdue.
    stall: Option<(Instant, Instant)>,
}

impl Placement {
    fn stalled_since(&self, now: Instant) -> Option<Instant> {
        let (since, met) = self.stall?;
        (self.progress < Some(since) && now < met + MEMORY).then_some(since)
    }
}

impl Stalls {
    pub fn record_progress(&self, placement: &str, at: Instant) {
        self.edit(placement, |it| it.progress = it.progress.max(Some(at)));
    }

    /// Records that an acquire that was submitted at `began` is overdue, or has failed undecided.
    pub fn record_undecided(&self, placement: &str, began: Instant, now: Instant) {
        self.edit(placement, |it| {
            if it.progress < Some(began) {
                it.stall = Some((it.stalled_since(now).map_or(began, |at| at.min(began)), now));
            }
        });
    }

    pub fn has_progressed(&self, placement: &str, since: Instant) -> bool {
        self.0.lock().get(placement).is_some_and(|it| it.progress >= Some(since))
    }

    pub fn stalled_for(&self, placement: &str, now: Instant) -> Duration {
        let since = self.0.lock().get(placement).and_then(|it| it.stalled_since(now));
        since.map_or(Duration::ZERO, |since| now - since)
    }

    /// Returns the placements that were stalled at their last recorded progress.
    pub fn suspects(&self, now: Instant) -> Vec<String> {
        let placements = self.0.lock();
        let stalled = placements.iter().filter(|(_, it)| it.stalled_since(now).is_some());
        stalled.map(|(name, _)| name.clone()).collect()
    }

    fn edit(&self, placement: &str, change: impl FnOnce(&mut Placement)) {
        let mut placements = self.0.lock();
        match placements.get_mut(placement) {
            Some(known) => change(known),
            None => change(placements.entry(placement.to_owned()).or_default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_lasts_from_the_oldest_undecided_acquire_until_any_progress() {
        let (stalls, start) = (Stalls::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        let stalled_ms = |ms| stalls.stalled_for("eu", at(ms)).as_millis();
        stalls.record_progress("eu", at(0));
        assert_eq!(stalled_ms(9_000), 0, "idle");

        stalls.record_undecided("eu", at(9_000), at(9_400));
        stalls.record_undecided("eu", at(9_500), at(9_700));
        assert_eq!((stalled_ms(9_700), stalls.stalled_for("us", at(9_700))), (700, Duration::ZERO));
        assert_eq!(stalls.suspects(at(9_700)), ["eu"]);
        assert_eq!(stalled_ms(14_700), 0, "no acquire has met it since");

        stalls.record_progress("eu", at(9_800));
        stalls.record_undecided("eu", at(9_750), at(10_200));
        assert_eq!(stalled_ms(10_200), 0, "slow, but working");
        stalls.record_undecided("eu", at(10_000), at(10_400));
        assert_eq!(stalled_ms(10_400), 400);
    }
}
