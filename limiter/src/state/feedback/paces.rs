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
use crate::state::feedback::pacer::{Pacer, Reaction};
use crate::state::resource::ResourceRecord;

/// The leading bits of a pace whose change is worth an event.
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

    /// Counts a rejection. Returns true if it needs a reaction: it is no stray, and the request was
    /// sent after the last one.
    pub(crate) fn count_rejection(
        &mut self,
        attempt: Attempt<'_>,
        has_delay: bool,
        now: LogTime,
    ) -> bool {
        let charges = u64::from(!attempt.charges.is_empty());
        for limit in self.limits_mut() {
            let charge = limit.charge_in(attempt.charges);
            let charge = charge.filter(|charge| charge.epoch == limit.counter.epoch);
            let cost = charge.map_or(0, |charge| charge.amount);
            limit.counter.gate.iter_mut().for_each(|gate| gate.reject(cost, attempt.sent_at, now));
        }
        if !self.gates().any(Gate::is_metered) {
            return true;
        }
        let is_probing = self.gates().any(Gate::is_probing);
        let pacer = self.pause.get_or_insert_default().pacer.get_or_insert_default();
        if !pacer.covers(attempt.sent_at) {
            pacer.accepted = pacer.accepted.saturating_sub(charges);
            return pacer.count_rejection(is_probing) || has_delay;
        }
        if let Some(last) = pacer.last.as_mut().filter(|last| attempt.sent_at > last.began) {
            last.round.accepted = last.round.accepted.map(|count| count.saturating_sub(charges));
            self.cut(attempt.load, now);
        }
        false
    }

    /// Reacts to a rejection whose pause has begun: cuts the limit that is closest to its pace and
    /// any other suspect, and spaces out the grants after the pause.
    pub(crate) fn react(&mut self, attempt: Attempt<'_>, has_delay: bool, now: LogTime) {
        let Some(pause) = &mut self.pause else { return };
        let Some(mut pacer) = pause.pacer.take() else { return };
        let resumes_at = pause.throttled_until.max(now);
        let metered = self.limits().filter_map(|limit| {
            let gate = limit.counter.gate.as_deref()?;
            Some((limit.counter.id, gate, gate.accepted(now)?, limit.cost(attempt.load)))
        });
        let metered: Vec<_> = metered.collect();
        let is_explained = metered.iter().any(|(_, gate, ..)| gate.is_low_since(attempt.sent_at));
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
            has_delay,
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
            pacer.last = Some(Reaction {
                cuts: cuts.map(|(id, gate, _, cost)| (*id, gate.baseline(*cost, now))).collect(),
                round,
                began: pacer.last.as_ref().map_or(LogTime(0), |last| last.round.at),
                mix: metered.iter().map(|(id, _, accepted, _)| (*id, *accepted)).collect(),
            });
        }
        pacer.end_streak();
        self.pause.get_or_insert_default().pacer = Some(pacer);

        for limit in self.limits_mut() {
            let cost = limit.cost(attempt.load);
            limit.counter.gate.iter_mut().for_each(|gate| gate.space_out(cost, resumes_at));
        }
        self.cut(attempt.load, now);
    }

    fn cut(&mut self, load: &Load, now: LogTime) {
        let Some(last) = self.pacer().and_then(|pacer| pacer.last.clone()) else { return };
        for limit in self.limits_mut() {
            let Some((_, before)) = last.cuts.iter().find(|(id, _)| *id == limit.counter.id) else {
                continue;
            };
            let cost = limit.cost(load);
            // Headers that arrived after the rejection can explain it too.
            let gate = limit.counter.gate.as_mut().filter(|gate| !gate.is_low_since(last.round.at));
            gate.into_iter().for_each(|gate| gate.cut(&last.round, before, cost, now));
        }
    }

    /// Counts a success, which raises the paces that bind.
    pub(crate) fn count_success(&mut self, attempt: Attempt<'_>, now: LogTime) {
        if let Some(pause) = &mut self.pause {
            pause.end_backoff();
        }
        let is_probing = self.gates().any(Gate::is_probing);
        match self.pacer_mut() {
            Some(pacer) if pacer.covers(attempt.sent_at) => return,
            Some(pacer) => pacer.count_success(is_probing),
            None => {}
        }
        let doubted = self.take_changed_mix(now);
        for limit in self.limits_mut() {
            let (id, cost) = (limit.counter.id, limit.cost(attempt.load));
            if let Some(gate) = &mut limit.counter.gate {
                if doubted.contains(&id) {
                    gate.doubt(now);
                }
                gate.raise(cost, now);
            }
        }
    }

    /// Returns a limit that was cut, once, if another one has since fallen to half its share of
    /// the load. That other limit may have been the provider's reason to reject.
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
        let doubted = cut.filter(|cut| then_and_now(cut).is_some_and(has_outgrown_another));
        let doubted: Vec<_> = doubted.map(|(id, _)| *id).collect();

        let last = self.pacer_mut().and_then(|pacer| pacer.last.as_mut());
        last.into_iter().filter(|_| !doubted.is_empty()).for_each(|last| last.mix.clear());
        doubted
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
