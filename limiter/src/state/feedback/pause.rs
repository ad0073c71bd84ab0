//! The pause state of a resource. Manual and throttled pauses are kept apart, so that neither
//! shortens the other.

use crate::caps;
use crate::model::feedback::{PauseCause, PauseView};
use crate::model::level::LEVEL_PACE;
use crate::model::stored::stored;
use crate::model::time::LogTime;
use crate::state::feedback::pacer::Pacer;

/// The end of a pause that lasts until a resume.
pub(crate) const INDEFINITE: LogTime = LogTime(u64::MAX);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PauseState {
    /// The last pause computed by the backoff; 0 if the backoff has been reset.
    backoff_ms: u64,
    pub throttled_until: LogTime,
    pub manual_until: LogTime,
    pub reason: Option<String>,
    /// True from the `Paused` event until the `Resumed` event.
    pub is_active: bool,
    /// `None` until an adaptive resource has had a rejection.
    pub pacer: Option<Box<Pacer>>,
}
stored!(PauseState: [] backoff_ms [throttled_until, manual_until, reason, is_active] {
    1: pacer since LEVEL_PACE,
});

impl PauseState {
    pub fn until(&self) -> LogTime {
        self.manual_until.max(self.throttled_until)
    }

    /// The pause in effect at `now`, if any.
    pub fn view(&self, now: LogTime) -> Option<PauseView> {
        let (until, is_manual) = (self.until(), now < self.manual_until);
        (now < until).then(|| PauseView {
            remaining_ms: (until != INDEFINITE).then(|| until.in_ms(now)),
            reason: self.reason.clone().filter(|_| is_manual),
            cause: if is_manual { PauseCause::Manual } else { PauseCause::Throttled },
        })
    }

    /// Makes the next pause without a delay the shortest one.
    pub fn end_backoff(&mut self) {
        self.backoff_ms = 0;
    }

    /// Applies a `throttled` report. Returns true if the resource is now paused for longer.
    pub fn throttle(&mut self, retry_after_ms: Option<u64>, max_ms: u64, now: LogTime) -> bool {
        let before = self.until().max(now);
        if now > self.throttled_until.after_ms(caps::BACKOFF_MEMORY_MS) {
            self.backoff_ms = 0;
        }
        let pause_ms = match retry_after_ms {
            Some(retry_after_ms) => retry_after_ms.min(max_ms),
            // Workers that hit the same rejection count once.
            None if now < before => return false,
            None => {
                self.backoff_ms =
                    self.backoff_ms.saturating_mul(2).max(caps::BACKOFF_FIRST_MS).min(max_ms);
                self.backoff_ms
            }
        };
        self.throttled_until = self.throttled_until.max(now.after_ms(pause_ms));
        self.is_active |= now < self.until();
        before < self.until()
    }
}
