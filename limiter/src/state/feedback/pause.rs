//! The pause state of a resource. Manual and throttled pauses are kept apart, so that neither
//! shortens the other.

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::limit::Fit;
use crate::model::feedback::{Feedback, PauseCause, PauseView};
use crate::model::level::{LEVEL_EDITS, LEVEL_PACE};
use crate::model::stored::stored;
use crate::model::time::LogTime;
use crate::state::feedback::outage_detector::OutageDetector;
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
    /// `None` until a provider has been overloaded.
    pub overloads: Option<Box<Overloads>>,
}
stored!(PauseState: [] backoff_ms [throttled_until, manual_until, reason, is_active] {
    1: pacer since LEVEL_PACE,
    2: overloads since LEVEL_EDITS,
});

/// The state of a resource that has had an overload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Overloads {
    /// The part of the throttled pause that other rejections have caused.
    pub limited: Backoff,
    pub detector: Option<OutageDetector>,
    /// The end of the last outage. The overloads of earlier requests are outdated.
    pub ended: LogTime,
}

impl PauseState {
    pub fn until(&self) -> LogTime {
        self.manual_until.max(self.throttled_until)
    }

    /// The end of the pauses that no overload has caused.
    pub fn firm_until(&self) -> LogTime {
        self.manual_until.max(self.limited().until)
    }

    fn throttled(&self) -> Backoff {
        Backoff { backoff_ms: self.backoff_ms, until: self.throttled_until }
    }

    fn limited(&self) -> Backoff {
        self.overloads.as_ref().map_or(self.throttled(), |overloads| overloads.limited)
    }

    /// The state of the overloads, which the first of them creates.
    pub fn open_overloads(&mut self) -> &mut Overloads {
        let limited = self.limited();
        self.overloads.get_or_insert_with(|| {
            Box::new(Overloads { limited, detector: None, ended: LogTime(0) })
        })
    }

    /// The pause in effect at `now`, if any.
    pub fn view(&self, now: LogTime) -> Option<PauseView> {
        self.view_until(self.until(), now)
    }

    /// Like [`Self::view`], for the part of the pause that ends at `until`. It includes the manual pause.
    pub fn view_until(&self, until: LogTime, now: LogTime) -> Option<PauseView> {
        let is_manual = now < self.manual_until;
        (now < until).then(|| PauseView {
            remaining_ms: (until != INDEFINITE).then(|| until.in_ms(now)),
            reason: self.reason.clone().filter(|_| is_manual),
            cause: if is_manual { PauseCause::Manual } else { PauseCause::Throttled },
        })
    }

    /// Makes the next pause without a delay the shortest one.
    pub fn end_backoff(&mut self) {
        self.backoff_ms = 0;
        self.overloads.iter_mut().for_each(|overloads| overloads.limited.backoff_ms = 0);
    }

    /// Lifts the pause that overloads have caused, and forgets the reactions to them.
    pub fn end_outage(&mut self, now: LogTime) {
        self.end_backoff();
        self.open_overloads().ended = now;
        self.throttled_until = self.throttled_until.min(self.limited().until.max(now));
        self.pacer = None;
        if self.until() <= now {
            (self.is_active, self.reason) = (false, None);
        }
    }

    /// Applies a `throttled` report. Returns true if the resource is now paused for longer.
    pub fn throttle(&mut self, feedback: &Feedback, max_ms: u64, now: LogTime) -> bool {
        let (before, manual_until) = (self.until().max(now), self.manual_until);
        let lengthen = |backoff: Backoff| {
            backoff.lengthened(feedback.retry_after_ms, manual_until, max_ms, now)
        };
        Backoff { backoff_ms: self.backoff_ms, until: self.throttled_until } =
            lengthen(self.throttled());
        if let Some(overloads) = self.overloads.as_mut().filter(|_| !feedback.overloaded) {
            overloads.limited = lengthen(overloads.limited);
            self.throttled_until = self.throttled_until.max(overloads.limited.until);
        }
        self.is_active |= now < self.until();
        before < self.until()
    }
}

/// A pause that rejections have caused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Backoff {
    /// The last pause without a delay; 0 if the backoff has been reset.
    backoff_ms: u64,
    until: LogTime,
}

impl Backoff {
    /// The pause after a further rejection.
    fn lengthened(
        mut self,
        retry_after_ms: Option<u64>,
        manual_until: LogTime,
        max_ms: u64,
        now: LogTime,
    ) -> Self {
        if now > self.until.after_ms(caps::BACKOFF_MEMORY_MS) {
            self.backoff_ms = 0;
        }
        let pause_ms = match retry_after_ms {
            Some(retry_after_ms) => retry_after_ms.min(max_ms),
            // Workers that hit the same rejection count once.
            None if now < self.until.max(manual_until) => return self,
            None => {
                self.backoff_ms =
                    self.backoff_ms.saturating_mul(2).max(caps::BACKOFF_FIRST_MS).min(max_ms);
                self.backoff_ms
            }
        };
        Self { until: self.until.max(now.after_ms(pause_ms)), ..self }
    }
}

/// The time at which a request fits after a pause with this end.
pub(crate) fn fit_after(until: LogTime) -> Fit {
    if until == INDEFINITE { Fit::OnRelease } else { Fit::At(until) }
}
