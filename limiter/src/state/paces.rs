//! Applies the outcomes of requests to the paces of a resource's limits.

use smallvec::SmallVec;

use crate::caps;
use crate::limit::Charge;
use crate::limit::gate::Gate;
use crate::model::event::EventKind;
use crate::model::feedback::PaceCause;
use crate::model::load::Load;
use crate::model::time::LogTime;
use crate::state::pacer::{Pacer, Reaction};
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

    /// Reacts to a rejection whose pause has begun: cuts the limit that is closest to its pace, and
    /// spaces out the grants after the pause.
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
        // If nothing has been accepted since the last reaction, this one concerns the same limit.
        let same = pacer.last.as_ref().and_then(|last| last.limit).filter(|_| pacer.accepted == 0);
        let busiest = metered.iter().copied().max_by_key(|(id, gate, accepted, _)| {
            (Some(*id) == same, (u128::from(*accepted) << 64) / u128::from(gate.pace()))
        });
        if let Some((id, gate, _, cost)) = busiest {
            let counts = (pacer.last.is_some().then_some(pacer.accepted), pacer.rejected);
            pacer.last = Some(Reaction {
                round: gate.begin_round(cost, counts, (resumes_at, has_delay), now),
                began: pacer.last.as_ref().map_or(LogTime(0), |last| last.round.at),
                limit: (!is_explained).then_some(id),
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
        for limit in self.limits_mut().filter(|limit| Some(limit.counter.id) == last.limit) {
            let cost = limit.cost(load);
            // Headers that arrived after the rejection can explain it too.
            let gate = limit.counter.gate.as_mut().filter(|gate| !gate.is_low_since(last.round.at));
            gate.into_iter().for_each(|gate| gate.cut(&last.round, cost, now));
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
                if doubted == Some(id) {
                    gate.doubt(now);
                }
                gate.raise(cost, now);
            }
        }
    }

    /// Returns the limit that was cut, once, if another one has since fallen to half its share of
    /// the load. That other limit may have been the provider's reason to reject.
    fn take_changed_mix(&mut self, now: LogTime) -> Option<u32> {
        let last = self.pacer()?.last.as_ref()?;
        let then_and_now = |(id, then): &(u32, u64)| {
            let counter = self.counters.iter().find(|counter| counter.id == *id)?;
            Some((u128::from(*then), u128::from(counter.gate.as_ref()?.accepted(now)?)))
        };
        let cut = last.mix.iter().find(|(id, _)| Some(*id) == last.limit)?;
        let (cut_then, cut_now) = then_and_now(cut)?;
        let mut others = last.mix.iter().filter_map(then_and_now);
        others
            .find(|(then, now)| now.saturating_mul(cut_then) < then.saturating_mul(cut_now) / 2)?;

        let last = self.pacer_mut()?.last.as_mut()?;
        last.mix.clear();
        last.limit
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
