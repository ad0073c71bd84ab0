//! Applies the outcomes of requests to the paces of a resource's limits.

use smallvec::SmallVec;

use crate::caps;
use crate::limit::Charge;
use crate::limit::gate::Gate;
use crate::limit::pace::Round;
use crate::model::event::EventKind;
use crate::model::feedback::PaceCause;
use crate::model::load::Load;
use crate::model::time::LogTime;
use crate::state::feedback::cut_evaluation::Estimates;
use crate::state::feedback::pacer::{Pacer, Reaction, Signal, Verdict};
use crate::state::resource::ResourceRecord;

/// A change of the pace emits an event only if it affects this many leading bits.
const ANNOUNCED_BITS: u32 = 4;

/// A request that the provider has answered.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Attempt<'a> {
    pub load: &'a Load,
    pub sent_at: LogTime,
    /// The charges of its lease. A further attempt after a rejection has none.
    pub charges: &'a [Charge],
}

/// The pace of each limit that is below its quota, by the position of the limit.
pub(crate) type Paces = SmallVec<[Option<(u64, PaceCause)>; 4]>;

impl ResourceRecord {
    fn pacer(&self) -> Option<&Pacer> {
        self.pause.as_ref()?.pacer.as_deref()
    }

    pub(crate) fn pacer_mut(&mut self) -> Option<&mut Pacer> {
        self.pause.as_mut()?.pacer.as_deref_mut()
    }

    /// The pacer, which the first rejection creates; `None` without a metered limit.
    pub(crate) fn open_pacer(&mut self) -> Option<&mut Pacer> {
        let is_metered = self.gates().any(Gate::is_metered);
        is_metered.then(|| &mut **self.pause.get_or_insert_default().pacer.get_or_insert_default())
    }

    /// Takes a rejected request out of the accepted meters.
    pub(super) fn reject_charges(&mut self, attempt: Attempt<'_>, now: LogTime) {
        for limit in self.limits_mut() {
            let charge = limit.charge_in(attempt.charges);
            let charge = charge.filter(|charge| charge.epoch == limit.counter.epoch);
            let cost = charge.map_or(0, |charge| charge.amount);
            limit.counter.gate.iter_mut().for_each(|gate| gate.reject(cost, attempt.sent_at, now));
        }
    }

    /// Counts a rejection, and decides what follows from it.
    pub(crate) fn count_rejection(
        &mut self,
        attempt: Attempt<'_>,
        signal: Signal,
        now: LogTime,
    ) -> Verdict {
        let charges = u64::from(!attempt.charges.is_empty());
        self.reject_charges(attempt, now);
        let is_probing = self.gates().any(Gate::is_probing);
        // An open limit on requests has an estimate until a header states it. A provider that omits
        // that quota usually has one. An earlier cut of a stated limit casts no doubt on its headers.
        let has_estimate = self.gates().any(|gate| !gate.is_stated() && gate.estimate().is_some());
        let Some(pacer) = self.open_pacer() else { return Verdict::React };
        if !pacer.covers(attempt.sent_at) {
            pacer.accepted = pacer.accepted.saturating_sub(charges);
            if charges == 0 {
                pacer.count_retry(now);
            }
            if signal.is_contradicted && pacer.refutes_limit(attempt.sent_at, now) {
                return Verdict::Restore(self.counters.iter().map(|it| (it.id, None)).collect());
            }
            let is_contradicted = signal.is_contradicted && !has_estimate;
            let signal = Signal { is_contradicted, ..signal };
            return pacer.count_rejection(signal, attempt.sent_at, is_probing, now);
        }
        let verdict = if pacer.honors_delay(signal) { Verdict::Pause } else { Verdict::Ignore };
        if let Some(last) = pacer.last.as_mut().filter(|last| attempt.sent_at > last.began) {
            last.round.accepted = last.round.accepted.map(|count| count.saturating_sub(charges));
            self.cut(attempt.load, now);
        }
        verdict
    }

    /// Spaces out the grants after the pause, beginning with one request of this load.
    pub(crate) fn space_out(&mut self, load: &Load, now: LogTime) {
        let resumes_at = self.pause.as_ref().map_or(now, |pause| pause.throttled_until.max(now));
        for limit in self.limits_mut() {
            let cost = limit.cost(load);
            limit.counter.gate.iter_mut().for_each(|gate| gate.space_out(cost, resumes_at));
        }
    }

    pub(super) fn estimates(&self) -> Estimates {
        let counters = self.counters.iter();
        counters.filter_map(|it| Some((it.id, it.gate.as_ref()?.estimate()))).collect()
    }

    /// Undoes the cuts that were made since these estimates were saved.
    pub(crate) fn restore(&mut self, estimates: Estimates, now: LogTime) {
        for (id, estimate) in estimates {
            let counter = self.counters.iter_mut().find(|counter| counter.id == id);
            if let Some(gate) = counter.and_then(|counter| counter.gate.as_mut()) {
                gate.restore(estimate, now);
            }
        }
    }

    /// Lets the next request take the place of one that noise has rejected, so that the pace counts
    /// accepted requests. At a real quota the next one is rejected too, which soon makes a streak.
    pub(crate) fn replace_rejected(&mut self, attempt: Attempt<'_>, now: LogTime) {
        for limit in self.limits_mut() {
            let cost = limit.charge_in(attempt.charges).map_or(0, |charge| charge.amount);
            if let Some(gate) = limit.counter.gate.as_mut().filter(|gate| gate.is_metered()) {
                gate.refill(cost, now);
            }
        }
    }

    /// Returns true if recent headers show space in every quota that they state.
    pub(crate) fn is_shown_free(&self, now: LogTime) -> bool {
        let stated = || self.gates().filter(|gate| gate.is_metered() && gate.is_stated());
        stated().next().is_some() && stated().all(|gate| gate.is_shown_free(now))
    }

    /// Stops spacing out the grants.
    pub(crate) fn end_spacing(&mut self, now: LogTime) {
        let gates = self.counters.iter_mut().filter_map(|counter| counter.gate.as_mut());
        gates.for_each(|gate| gate.end_spacing(now));
    }

    /// Reacts to a rejection whose pause has begun, and spaces out the grants after the pause. With
    /// `may_cut`, it cuts the limit that is closest to its pace and any other suspect.
    pub(crate) fn react(
        &mut self,
        attempt: Attempt<'_>,
        signal: Signal,
        may_cut: bool,
        now: LogTime,
    ) {
        let Some(pause) = &mut self.pause else { return };
        let Some(mut pacer) = pause.pacer.take() else { return };
        let resumes_at = pause.throttled_until.max(now);
        let metered = self.limits().filter_map(|limit| {
            let gate = limit.counter.gate.as_deref()?;
            Some((limit.counter.id, gate, gate.accepted(now)?, limit.cost(attempt.load)))
        });
        let metered: Vec<_> = metered.collect();
        let is_explained =
            !may_cut || metered.iter().any(|(_, gate, ..)| gate.is_low_since(attempt.sent_at));
        // A quota that the headers state outweighs one rejection, which a burst may have caused.
        let is_first = pacer
            .last
            .as_ref()
            .is_none_or(|last| last.round.resumes_at.after_ms(caps::REJECTION_REPEATS_MS) < now);
        let is_explained =
            is_explained || (is_first && metered.iter().any(|(_, gate, ..)| gate.is_stated()));
        let round = Round {
            at: now,
            resumes_at,
            has_delay: pacer.honors_delay(signal),
            accepted: pacer.last.is_some().then_some(pacer.accepted),
            rejected: pacer.rejected,
        };
        // If nothing has been accepted since the last reaction, this one concerns the same limit.
        let last_cut = pacer.last.as_ref().and_then(|last| last.cuts.first());
        let same = last_cut.map(|(id, _)| *id).filter(|_| pacer.accepted == 0);
        let busiest = metered.iter().max_by_key(|(id, gate, accepted, _)| {
            (Some(*id) == same, (u128::from(*accepted) << 64) / u128::from(gate.pace()))
        });
        if let Some(busiest) = busiest {
            let suspects =
                metered.iter().filter(|(id, gate, ..)| *id != busiest.0 && gate.is_suspect(&round));
            let cuts = std::iter::once(busiest).chain(suspects).filter(|_| !is_explained);
            let is_noisy = pacer.has_proven_noise();
            let cuts = cuts.map(|(id, gate, _, cost)| (*id, gate.baseline(*cost, is_noisy, now)));
            pacer.last = Some(Reaction {
                cuts: cuts.collect(),
                round,
                began: pacer.last.as_ref().map_or(LogTime(0), |last| last.round.at),
                mix: metered.iter().map(|(id, _, accepted, _)| (*id, *accepted)).collect(),
            });
        }
        pacer.end_streak(signal, resumes_at.in_ms(now), self.estimates());
        self.pause.get_or_insert_default().pacer = Some(pacer);

        self.space_out(attempt.load, now);
        self.cut(attempt.load, now);
    }

    fn cut(&mut self, load: &Load, now: LogTime) {
        let Some(last) = self.pacer().and_then(|pacer| pacer.last.clone()) else { return };
        let is_doubtful = self.pacer().is_some_and(Pacer::doubts_cuts);
        let is_evaluating_cuts = self.pacer().is_some_and(Pacer::is_evaluating_cuts);
        for limit in self.limits_mut() {
            let Some((_, before)) = last.cuts.iter().find(|(id, _)| *id == limit.counter.id) else {
                continue;
            };
            let cost = limit.cost(load);
            // Headers that arrived after the rejection can explain it too.
            let gate = limit.counter.gate.as_mut().filter(|gate| !gate.is_low_since(last.round.at));
            if let Some(gate) = gate {
                gate.cut(&last.round, before, cost, now);
                if is_doubtful || (is_evaluating_cuts && gate.has_sunk_since(before)) {
                    gate.shorten_plateau();
                }
            }
        }
    }

    /// Counts a success, which raises the paces that bind. An open quota rises only if it `is_proven`.
    pub(crate) fn count_success(&mut self, attempt: Attempt<'_>, is_proven: bool, now: LogTime) {
        if let Some(pause) = &mut self.pause {
            pause.end_backoff();
        }
        let is_probing = self.gates().any(Gate::is_probing);
        match self.pacer_mut() {
            Some(pacer) if pacer.covers(attempt.sent_at) => return,
            Some(pacer) => pacer.count_success(is_probing, now),
            None => {}
        }
        let misattributed = self.take_changed_mix(now);
        for limit in self.limits_mut() {
            let (id, cost) = (limit.counter.id, limit.cost(attempt.load));
            if let Some(gate) = limit.counter.gate.as_mut().filter(|it| is_proven || !it.is_open())
            {
                if misattributed.contains(&id) {
                    gate.end_plateau(now);
                }
                gate.raise(cost, now);
            }
        }
    }

    /// Returns the limits that were cut, if another limit has since fallen to half its share of the
    /// load. That other limit may have caused the rejections. Later calls return nothing.
    fn take_changed_mix(&mut self, now: LogTime) -> Vec<u32> {
        let Some(last) = self.pacer().and_then(|pacer| pacer.last.as_ref()) else {
            return Vec::new();
        };
        let then_and_now = |(id, then): &(u32, u64)| {
            let counter = self.counters.iter().find(|counter| counter.id == *id)?;
            Some((u128::from(*then), u128::from(counter.gate.as_ref()?.accepted(now)?)))
        };
        let has_outgrown_another = |(cut_then, cut_now): (u128, u128)| {
            let mut others = last.mix.iter().filter_map(then_and_now);
            others
                .any(|(then, now)| now.saturating_mul(cut_then) < then.saturating_mul(cut_now) / 2)
        };
        let cut = last.mix.iter().filter(|(id, _)| last.cuts.iter().any(|(cut, _)| cut == id));
        let misattributed = cut.filter(|cut| then_and_now(cut).is_some_and(has_outgrown_another));
        let misattributed: Vec<_> = misattributed.map(|(id, _)| *id).collect();

        let last = self.pacer_mut().and_then(|pacer| pacer.last.as_mut());
        last.into_iter().filter(|_| !misattributed.is_empty()).for_each(|last| last.mix.clear());
        misattributed
    }

    /// Forgets the pace and the debits from observations.
    pub(crate) fn forget_feedback(&mut self, now: LogTime) {
        self.limits_mut().for_each(|mut limit| limit.forget_feedback(now));
    }

    /// Returns true if the pace of a limit has been learned from the provider.
    pub(crate) fn has_learned_pace(&self) -> bool {
        self.gates().any(|gate| gate.is_learned())
    }

    pub(crate) fn paces(&self) -> Paces {
        let gates = self.counters.iter().map(|counter| counter.gate.as_deref());
        gates.map(|gate| Some((gate?.pace(), gate?.cause()?))).collect()
    }

    /// The events for the paces that differ noticeably from `before`.
    pub(crate) fn pace_events(&self, before: &Paces) -> Vec<EventKind> {
        let rounded = |paced: &Option<(u64, PaceCause)>| {
            paced.map(|(pace, cause)| match cause {
                PaceCause::ProviderLimit => (pace, cause),
                PaceCause::Throttled | PaceCause::Starting => {
                    let dropped = pace.max(1).ilog2().saturating_sub(ANNOUNCED_BITS);
                    (pace >> dropped << dropped, cause)
                }
            })
        };
        let paces = self.spec.limits.keys().zip(self.paces()).zip(before);
        let changed = paces.filter(|((_, after), before)| rounded(after) != rounded(before));
        let events = changed.map(|((limit, paced), _)| {
            let (pace, cause) = paced.unzip();
            EventKind::Paced { limit: limit.clone(), pace, cause }
        });
        events.collect()
    }
}
