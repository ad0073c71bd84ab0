//! Decides which rejections need a reaction, and stores the last reaction.

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::limit::pace::{Baseline, Round};
use crate::model::level::{LEVEL_NOISE, LEVEL_PROBE_PAUSES};
use crate::model::stored::stored;
use crate::model::time::LogTime;
use crate::state::feedback::cut_evaluation::{CutEvaluation, Estimates};
use crate::state::feedback::level_5::Strays;
use crate::state::feedback::noise::{Count, Noise};
use crate::state::feedback::probe_pauses::{Finding, ProbePauses};

/// The information that the provider has sent with a rejection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Signal {
    pub retry_after_ms: Option<u64>,
    /// True if its headers show that a quota has no space for the request.
    pub is_exhausted: bool,
    /// True if recent headers show space in every quota that they state.
    pub is_contradicted: bool,
}

impl Signal {
    /// Returns true if the rejection cannot be noise.
    fn is_firm(self) -> bool {
        self.is_exhausted || self.retry_after_ms > Some(caps::NOISE_DELAY_MS_MAX)
    }
}

/// The consequence of a rejection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It has no effect, because it is isolated or the last reaction covers it.
    Ignore,
    /// It is noise, which has used none of the quota.
    Noise,
    /// It shows that the cuts were useless, so these estimates are restored.
    Restore(Estimates),
    /// Its delay pauses the resource, but the last cut stands.
    Pause,
    /// The headers outweigh it, but its long delay pauses the resource.
    HonorDelay,
    /// It pauses the resource to test for a limit that the headers omit.
    ProbePause,
    /// It ends that test, which has found noise.
    EndProbePauses,
    /// It pauses the resource, and may cut the pace.
    React,
}

/// The recent outcomes of an adaptive resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Pacer {
    level_5: Strays,
    /// The requests that were granted since the last reaction, and not rejected.
    pub accepted: u64,
    /// The requests that were rejected since then.
    pub rejected: u64,
    pub last: Option<Reaction>,
    /// `None` until the first rejection at feature level 6.
    noise: Option<Noise>,
    evaluation: Option<CutEvaluation>,
    probe_pauses: ProbePauses,
}
stored!(Pacer: [level_5] accepted [rejected, last] {
    1: noise since LEVEL_NOISE,
    2: evaluation since LEVEL_NOISE,
    3: probe_pauses since LEVEL_PROBE_PAUSES,
});

/// The last reaction to rejections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reaction {
    pub round: Round,
    /// The time of the reaction before it.
    pub began: LogTime,
    /// The limits that are cut, by counter id, with the likeliest cause of the rejections first.
    /// Empty if the provider's headers explain the rejections.
    pub cuts: Vec<(u32, Baseline)>,
    /// The units accepted in the last window by counter id, which describe the mix of loads.
    pub mix: Vec<(u32, u64)>,
}

impl Pacer {
    /// Starts to measure the noise, unless rejections are recent. `held` requests are in flight.
    pub fn expect_noise(&mut self, held: u64, now: LogTime) {
        let is_over = |noise: &Noise| noise.rejected_at.after_ms(caps::NOISE_MEMORY_MS) < now;
        if self.noise.as_ref().is_none_or(is_over) {
            (self.noise, self.evaluation) = (Some(Noise::new(held, now)), None);
            self.probe_pauses = ProbePauses::default();
        }
    }

    pub fn count_grant(&mut self, now: LogTime) {
        self.accepted += 1;
        self.count_retry(now);
    }

    /// Counts a further request under a lease that has had a rejection.
    pub fn count_retry(&mut self, now: LogTime) {
        self.noise.iter_mut().for_each(|noise| noise.count_request(now));
    }

    pub fn count_success(&mut self, is_probing: bool, now: LogTime) {
        self.probe_pauses.is_closed = false;
        match &mut self.noise {
            Some(noise) => noise.count_success(now),
            None => self.level_5.push(false, is_probing),
        }
    }

    /// Returns true if a rejection has a delay that applies to all requests.
    pub fn honors_delay(&self, signal: Signal) -> bool {
        let is_noisy = self.noise.as_ref().is_some_and(Noise::is_present)
            || self.evaluation.as_ref().is_some_and(|evaluation| evaluation.has_relapsed);
        signal.retry_after_ms.is_some() && (signal.is_firm() || !is_noisy)
    }

    /// Returns true if the provider has accepted nothing since the last reaction.
    fn has_accepted_nothing(&self) -> bool {
        self.last.is_some() && self.accepted == 0
    }

    /// Counts the rejection of a request that was sent after the last reaction.
    pub fn count_rejection(
        &mut self,
        signal: Signal,
        sent_at: LogTime,
        is_probing: bool,
        now: LogTime,
    ) -> Verdict {
        self.rejected += 1;
        if signal.is_contradicted
            && !self.probe_pauses.refute_headers()
            && let Some(verdict) = self.count_contradicted(signal, sent_at, now)
        {
            return verdict;
        }
        let (has_accepted_nothing, honors_delay) =
            (self.has_accepted_nothing(), self.honors_delay(signal));
        let Some(noise) = &mut self.noise else {
            self.level_5.push(true, is_probing);
            let is_streak = self.level_5.is_streak(self.accepted, self.rejected);
            return if has_accepted_nothing || honors_delay || is_streak {
                Verdict::React
            } else {
                Verdict::Ignore
            };
        };

        self.evaluation
            .take_if(|it| signal.is_firm() || it.has_passed(self.accepted, noise.is_proven()));
        let streak = noise.count_rejection(sent_at, self.evaluation.is_some(), now);
        if let (Some(evaluation), Some(last)) = (&mut self.evaluation, &mut self.last) {
            evaluation.count_rejection(&last.round, last.began, self.accepted, sent_at);
            let round = Count { sent: self.accepted + self.rejected, rejected: self.rejected };
            evaluation.has_relapsed |= streak.is_some() && !round.is_mostly_rejected();
            let has_failed =
                |it: &mut CutEvaluation| it.shows_noise() && noise.is_below(it.unexplained);
            if let Some(evaluation) = self.evaluation.take_if(has_failed) {
                noise.prove(evaluation.unexplained);
                // Late rejections must not repeat the last cut.
                last.cuts.clear();
                return Verdict::Restore(evaluation.estimates);
            }
        }

        match streak {
            Some(streak) => {
                noise.discount(streak);
                // Noise must not deepen the cut.
                self.rejected = if noise.is_proven() { streak.rejected } else { self.rejected };
            }
            None if has_accepted_nothing || signal.is_firm() => {
                noise.discount(Count { sent: 1, rejected: 1 })
            }
            // A single rejection justifies one cut, but not a series of them.
            None if honors_delay && self.evaluation.is_some() => return Verdict::Pause,
            None if honors_delay => {}
            None if noise.is_proven() => return Verdict::Noise,
            None => return Verdict::Ignore,
        }
        Verdict::React
    }

    /// Withdraws a limit that probe pauses have shown, if this was the first request after a pause.
    pub fn refutes_limit(&mut self, sent_at: LogTime, now: LogTime) -> bool {
        let is_first = self.rejected == 0
            && self.noise.as_ref().is_some_and(|noise| noise.sent_before(sent_at) == 0);
        let is_refuted = is_first && self.probe_pauses.withdraw_limit(now);
        if is_refuted {
            // Late rejections must not repeat the last cut.
            self.last.iter_mut().for_each(|last| last.cuts.clear());
            self.evaluation = None;
        }
        is_refuted
    }

    /// Counts a rejection that contradicts the headers. Returns `None` before noise is measured.
    fn count_contradicted(
        &mut self,
        signal: Signal,
        sent_at: LogTime,
        now: LogTime,
    ) -> Option<Verdict> {
        let honors_delay = self.honors_delay(signal);
        // The queue has a second to catch up between two probe pauses.
        let follows_pause = self.last.as_ref().is_some_and(|last| {
            now < last.round.resumes_at.after_ms(caps::BACKOFF_FIRST_MS) && !honors_delay
        });
        let noise = self.noise.as_mut()?;
        let streak = noise.count_rejection(sent_at, false, now);
        if noise.is_closed(signal.is_firm()) {
            *noise = Noise::new(0, now);
            return Some(if self.probe_pauses.close(now) {
                Verdict::React
            } else {
                Verdict::ProbePause
            });
        }
        if signal.is_firm() {
            return Some(Verdict::HonorDelay);
        }
        Some(match self.probe_pauses.count_rejection(noise.sent_before(sent_at), now) {
            Finding::Limit => {
                *noise = Noise::new(0, now);
                Verdict::React
            }
            Finding::Noise => Verdict::EndProbePauses,
            Finding::None if self.probe_pauses.is_noise(now) => Verdict::Noise,
            Finding::None if streak.is_none() && !honors_delay => Verdict::Ignore,
            Finding::Open if follows_pause => Verdict::Ignore,
            Finding::None | Finding::Open => {
                noise.discount(streak.unwrap_or(Count { sent: 1, rejected: 1 }));
                self.probe_pauses.begin();
                Verdict::ProbePause
            }
        })
    }

    pub fn has_proven_noise(&self) -> bool {
        self.noise.as_ref().is_some_and(Noise::is_proven)
    }

    pub fn is_evaluating_cuts(&self) -> bool {
        self.evaluation.is_some()
    }

    /// Returns true if rejections have gone on at a rate that the provider had accepted.
    pub fn doubts_cuts(&self) -> bool {
        let both = self.evaluation.as_ref().zip(self.noise.as_ref());
        both.is_some_and(|(evaluation, noise)| {
            evaluation.is_doubtful() && noise.is_below(evaluation.unexplained)
        })
    }

    /// Resets the counts after a reaction, and starts to evaluate its cut unless the rejection
    /// cannot be noise. `estimates` are those before the cut.
    pub fn end_streak(&mut self, signal: Signal, pause_ms: u64, estimates: Estimates) {
        (self.accepted, self.rejected) = (0, 0);
        let Some(noise) = &mut self.noise else { return self.level_5.end_streak() };
        noise.end_streak();
        if signal.is_firm() || pause_ms > caps::NOISE_DELAY_MS_MAX {
            self.evaluation = None;
        } else {
            self.evaluation.get_or_insert_with(|| CutEvaluation::new(estimates)).end_round();
        }
    }

    /// Returns true if the last reaction covers a request that was sent at this time.
    pub fn covers(&self, sent_at: LogTime) -> bool {
        self.last.as_ref().is_some_and(|last| sent_at <= last.round.at)
    }
}
