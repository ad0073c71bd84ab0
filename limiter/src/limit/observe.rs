//! Keeps the gate of a limit in step with the provider's headers and with the configuration.

use crate::caps;
use crate::limit::gate::{Gate, Growth, Shortage, Tally};
use crate::limit::pace::Estimate;
use crate::limit::refill::{Reading, Refill};
use crate::limit::{Counter, Limit};
use crate::model::feedback::FeedbackSpec;
use crate::model::level::Level;
use crate::model::numbers::scale;
use crate::model::spec::{Cost, LimitSpec};
use crate::model::time::LogTime;

impl Limit<'_, &mut Counter> {
    /// Runs `change` on the gate, which is created if necessary and dropped if it is of no use.
    fn with_gate<T>(
        &mut self,
        settings: FeedbackSpec,
        now: LogTime,
        change: impl FnOnce(&mut Gate, &super::Usage) -> T,
    ) -> T {
        let Counter { usage, gate, .. } = &mut *self.counter;
        let new = || Box::new(Gate::new(self.spec.rule, settings, usage, now));
        let result = change(gate.get_or_insert_with(new), usage);
        gate.take_if(|gate| gate.tidy(usage, now));
        result
    }

    /// Records the quota that the provider reports, which an adaptive limit follows up or down.
    /// `remaining` and `cost` are those of the response and of its request.
    pub fn follow(
        &mut self,
        limit: u64,
        remaining: u64,
        cost: u64,
        settings: FeedbackSpec,
        now: LogTime,
    ) {
        self.with_gate(settings, now, |gate, usage| {
            let is_low = remaining <= cost.max(limit / caps::LOW_REMAINING_DIVISOR);
            if gate.provider_limit != Some(limit) {
                let (before, was_stated) = (gate.ceiling(), gate.is_stated());
                gate.retune(Growth::Frees, now, |gate| {
                    (gate.provider_limit, gate.estimate) = (Some(limit), None);
                });
                // A provider with capacity left does not hold the last window against its new quota.
                if was_stated && !is_low && gate.accepted(now) > Some(gate.pace()) {
                    gate.shrink_accepted(before);
                }
                // Debits that came with another quota say nothing about this one.
                if gate.ceiling() > before && gate.meters.is_none() {
                    gate.clear_mirror(now);
                }
                if gate.cause().is_some() {
                    gate.mirror_of(usage, now);
                }
            }
            gate.stated_at = now;
            if is_low {
                gate.low_at = Some(now);
            }
        });
    }

    /// Learns from a `reset` whether the provider of a limit without a number is a bucket.
    pub fn learn_refill(&mut self, reading: Reading) {
        if let Some(gate) = self.counter.gate.as_mut().filter(|it| it.is_open() && it.is_metered())
        {
            let window_us = gate.window_us();
            gate.refill.learn(reading, window_us);
        }
    }

    /// Debits the gate until at most `remaining`, less the headroom, is free. The debit ends at
    /// `ends`, or else when it has drained. `cost` and `age_us` are those of the request. Returns
    /// the units debited, and how many more could be free.
    pub fn observe(
        &mut self,
        mut remaining: u64,
        (cost, age_us): (u64, u64),
        mut ends: Option<LogTime>,
        settings: FeedbackSpec,
        level: Level,
        now: LogTime,
    ) -> (u64, u64) {
        self.with_gate(settings, now, |gate, usage| {
            gate.end_debit(now);
            // If the meter accounts for what the provider has used, it holds the requests back for
            // just as long. An old observation gets some tolerance, since the window has moved on.
            let (pace, headroom) = (gate.pace(), gate.headroom());
            let moved =
                scale(pace, age_us / 2, gate.window_us()).saturating_add(cost.min(headroom));
            let counted = gate.accepted(now).map(|accepted| accepted.saturating_add(moved));
            if gate.follows_bucket() {
                // The debit drains as the bucket refills. To end it would also forget later grants.
                (ends, gate.debit_ends) = (None, None);
                remaining += gate.unspent_refill(age_us, now);
            } else if remaining > 0
                && counted.is_some_and(|own| own.saturating_add(remaining) >= pace)
            {
                return (0, remaining);
            }
            let Tally { rule, usage } = gate.mirror_of(usage, now);
            let (debited, slack) = usage.lower_to(*rule, remaining, headroom, now);
            let drained_at = usage.empty_at(*rule);
            if debited > 0 && level.reserves_heed_debits() {
                gate.shortage = Some(Shortage { left: remaining, drained_at });
            }
            // An observation that agrees with an earlier debit renews it.
            let is_debited = gate.debit_ends.is_some() || (gate.meters.is_none() && slack == 0);
            if debited > 0 || (is_debited && ends.is_some()) {
                gate.debit_ends = ends;
            }
            (debited, slack)
        })
    }

    /// Debits the counter itself, as feature level 4 does for an observation.
    pub fn observe_in_counter(&mut self, remaining: u64, percent: u64, now: LogTime) -> (u64, u64) {
        let rule = self.spec.rule;
        self.counter.usage.lower_to(
            rule,
            remaining,
            rule.quota().saturating_mul(percent) / 100,
            now,
        )
    }

    /// Forgets all feedback. The meters keep the usage of the last window.
    pub fn forget_feedback(&mut self, now: LogTime) {
        let Counter { usage, gate: Some(gate), .. } = &mut *self.counter else { return };
        gate.retune(Growth::Frees, now, |gate| {
            (gate.provider_limit, gate.low_at, gate.refill) = (None, None, Refill::default());
            gate.estimate = first_estimate(gate, self.spec);
        });
        gate.clear_mirror(now);
        if gate.tidy(usage, now) {
            self.counter.gate = None;
        }
    }
}

impl Gate {
    /// The refill of the provider's bucket in the last `us` microseconds, less the grants in that time.
    fn unspent_refill(&self, us: u64, now: LogTime) -> u64 {
        let window_us = self.window_us();
        // The usage that is still in the meter when everything older has left it.
        let later_us = (window_us + window_us / caps::SEGMENTS_PER_WINDOW).saturating_sub(us);
        let spent = self.accepted(now.after_us(later_us)).unwrap_or(0);
        scale(self.pace(), us.min(window_us), window_us).saturating_sub(spent)
    }
}

impl Counter {
    /// Converts the gate to the spec that the counter has been converted to, or creates it.
    pub fn regate(&mut self, spec: &LimitSpec, settings: FeedbackSpec, now: LogTime) {
        let (rule, usage) = (spec.rule, &self.usage);
        let mut old = self.gate.take().filter(|gate| gate.rule.window_ms() == rule.window_ms());
        let provider_limit = old.as_ref().and_then(|gate| gate.provider_limit);
        // A mirror without meters has the limit's algorithm, and cannot outlive it.
        old.take_if(|gate| {
            gate.meters.is_some() != settings.meters(rule.window_ms())
                || (gate.meters.is_none() && !gate.rule.is_like(rule))
        });
        if old.is_none() && provider_limit.is_none() && !settings.meters(rule.window_ms()) {
            return;
        }

        let is_new = old.is_none();
        let mut gate = old.unwrap_or_else(|| Box::new(Gate::new(rule, settings, usage, now)));
        gate.retune(Growth::Frees, now, |gate| {
            // A new quota is better evidence than earlier rejections.
            let restarts = is_new || gate.rule.quota() != rule.quota();
            (gate.rule, gate.settings, gate.provider_limit) = (rule, settings, provider_limit);
            if restarts {
                gate.estimate = first_estimate(gate, spec);
            }
        });
        if gate.cause().is_some() {
            gate.mirror_of(usage, now);
        }
        self.gate = (!gate.tidy(usage, now)).then_some(gate);
    }
}

/// The estimate of a limit that has had no feedback: a slow start for an open limit on requests.
fn first_estimate(gate: &Gate, spec: &LimitSpec) -> Option<Estimate> {
    let starts_slowly = gate.is_open()
        && gate.meters.is_some()
        && gate.provider_limit.is_none()
        && spec.cost == Cost::One;
    starts_slowly.then(Estimate::starting)
}
