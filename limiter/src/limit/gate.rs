//! The gate of a rate limit: what feedback from the provider allows, beside what is configured.
//!
//! A request must fit both the limit's counter and its gate, and is charged to both. Feedback
//! changes only the gate, so it can lower what is admitted, and can be undone, without ever
//! exceeding the configured limit. A gate has up to three parts:
//!
//! | Part | Exists | Counts |
//! |---|---|---|
//! | Mirror | After an `observed` debit, while the pace is below the quota, or with meters | The usage plus the debits, against the pace |
//! | Admitted meter | On an adaptive limit with a window of at most a minute | The last window's usage, against the quota |
//! | Accepted meter | The same | That less the rejected requests, against the pace |
//!
//! For example, a preset with 500 requests a minute has a burst of 500 and a headroom of 5 %. When
//! idle, it grants 475 requests at once. The accepted meter then holds the others back until those
//! have left the window, although the bucket refills. A request that has waited for that empties the
//! mirror, so from then on the queue is served evenly, at 475 a minute.
//! Meanwhile other consumers may borrow the [headroom](super::headroom).
//!
//! A limit without a number has promised no bound. If its provider is a [bucket](super::refill), the
//! mirror is that bucket, and the accepted meter allows all that it can: twice the pace.
//!
//! # Invariants
//!
//! - The pace is at least 1 and at most the quota.
//! - With meters, the mirror is a token bucket. Otherwise it has the limit's algorithm.
//! - A gate never makes a cost impossible: one above its capacity fits when nothing is in use.

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::limit::consumers::Consumers;
use crate::limit::debt::Debt;
use crate::limit::fixed::Period;
use crate::limit::pace::Estimate;
use crate::limit::refill::Refill;
use crate::limit::usage::{Fit, Usage, bucket_rates, window_rates};
use crate::model::feedback::{FeedbackSpec, PaceCause};
use crate::model::level::LEVEL_NOISE;
use crate::model::numbers::scale;
use crate::model::spec::Rule;
use crate::model::stored::stored;
use crate::model::time::{LogTime, us};

/// A usage together with the rule that it is counted under.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tally {
    pub rule: Rule,
    pub usage: Usage,
}

impl Tally {
    pub fn holding(rule: Rule, used: u64, now: LogTime) -> Self {
        Self { rule, usage: Usage::holding(rule, used, now) }
    }

    pub fn used(&self, now: LogTime) -> u64 {
        self.usage.used(self.rule, now)
    }

    pub fn free(&self, now: LogTime) -> u64 {
        self.rule.capacity().saturating_sub(self.used(now))
    }

    pub fn fit(&self, cost: u64, reserved: u64) -> Fit {
        self.fit_under(self.rule, cost, reserved)
    }

    pub fn fit_under(&self, rule: Rule, cost: u64, reserved: u64) -> Fit {
        let cost = cost.min(rule.capacity());
        // A spaced-out bucket begins at the end of a pause. Until then it is not what is exhausted.
        if self.usage.fits(rule, cost.saturating_add(reserved), LogTime(0)) {
            return Fit::ALWAYS;
        }
        self.usage.fit(rule, cost, reserved)
    }

    /// Refunds units that were charged at `charged_at` to a window. A bucket is refilled.
    fn refund(&mut self, amount: u64, mark: u128, charged_at: LogTime, now: LogTime) -> u64 {
        match &mut self.usage {
            Usage::Window(window) => {
                let rates = window_rates(self.rule);
                window.refund(rates, rates.segment(charged_at).into(), amount, now)
            }
            Usage::Fixed(fixed) => fixed.refund(mark, amount),
            Usage::Bucket(_) | Usage::Concurrency(_) => self.usage.refill(self.rule, amount, now),
        }
    }

    /// Forgets all usage. A fixed window stays in its period.
    fn clear(&mut self, now: LogTime) {
        match &mut self.usage {
            Usage::Fixed(fixed) => fixed.used = 0,
            Usage::Bucket(_) | Usage::Window(_) | Usage::Concurrency(_) => {
                *self = Self::holding(self.rule, 0, now);
            }
        }
    }
}

/// The two sliding windows of an adaptive limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Meters {
    pub admitted: Tally,
    pub accepted: Tally,
}

/// An observed debit, as a reserve sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Shortage {
    /// The provider's `remaining`, less the grants since.
    pub left: u64,
    pub drained_at: LogTime,
}

/// The origin of a charge, which a gate needs in order to refund it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Origin {
    /// The time of the charge.
    pub at: LogTime,
    /// True if the provider rejected the request, so that it has left the accepted meter.
    pub is_rejected: bool,
}

/// The effect of a larger size on a bucket's free units.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Growth {
    /// The added capacity is free at once.
    Frees,
    /// The added capacity has to refill.
    Refills,
}

/// The gate of one rate limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Gate {
    /// The configured rule and feedback settings.
    pub(super) rule: Rule,
    pub(super) settings: FeedbackSpec,
    /// The last `limit` that the provider reported.
    pub(super) provider_limit: Option<u64>,
    /// The time at which it last did.
    pub(super) stated_at: LogTime,
    /// The pace, while it is being searched for.
    pub(super) estimate: Option<Estimate>,
    pub(super) mirror: Option<Tally>,
    pub(super) meters: Option<Meters>,
    /// The time at which the provider resets the quota that it last reported.
    pub(super) debit_ends: Option<LogTime>,
    /// True while the mirror spaces the grants evenly, which keeps the headroom free.
    pub(super) is_spaced: bool,
    pub(super) charged_at: LogTime,
    pub(super) lowered_at: Option<LogTime>,
    /// The last time at which the provider reported this quota as nearly used up.
    pub(super) low_at: Option<LogTime>,
    pub consumers: Consumers,
    pub(super) refill: Refill,
    /// The last observation that caused a debit.
    pub(super) shortage: Option<Shortage>,
}
stored!(Gate: [rule, settings] provider_limit
    [stated_at, estimate, mirror, meters, debit_ends, is_spaced, charged_at, lowered_at, low_at] {
    1: consumers since LEVEL_NOISE,
    2: refill since LEVEL_NOISE,
    3: shortage since LEVEL_NOISE,
});

impl Gate {
    /// Creates a gate that allows what `usage` allows.
    pub(super) fn new(rule: Rule, settings: FeedbackSpec, usage: &Usage, now: LogTime) -> Self {
        let mut gate = Self {
            rule,
            settings,
            provider_limit: None,
            stated_at: now,
            estimate: None,
            mirror: None,
            meters: None,
            debit_ends: None,
            is_spaced: false,
            charged_at: now,
            lowered_at: None,
            low_at: None,
            consumers: Consumers::default(),
            refill: Refill::default(),
            shortage: None,
        };
        if settings.meters(rule.window_ms()) {
            let used = usage.used(rule, now);
            let meter = Tally::holding(gate.meter_rule(rule.quota()), used, now);
            gate.meters = Some(Meters { admitted: meter.clone(), accepted: meter });
            gate.mirror = Some(Tally::holding(gate.mirror_rule(), used, now));
        }
        gate
    }

    /// Returns true if the configured quota stands for an unknown one.
    pub fn is_open(&self) -> bool {
        self.settings.adaptive && self.rule.quota() >= caps::OPEN_QUOTA
    }

    pub fn is_metered(&self) -> bool {
        self.meters.is_some()
    }

    /// Returns true if the limit has no number, and admits whatever the provider's bucket has free.
    pub(super) fn follows_bucket(&self) -> bool {
        self.refill.is_bucket() && self.is_open() && self.cause() == Some(PaceCause::ProviderLimit)
    }

    /// Returns true if no window admits more than the pace.
    pub fn is_windowed(&self) -> bool {
        self.is_metered() && !self.follows_bucket()
    }

    /// The usage that binds until a time whatever the pace, with the configured rule for it: that of
    /// the admitted meter, or the debits that do not end by then.
    pub(super) fn unpaced_at(&self, at: LogTime) -> Option<(Rule, &Usage)> {
        if let Some(Meters { admitted, .. }) = &self.meters {
            return Some((admitted.rule, &admitted.usage));
        }
        // Under a pace, a probe may pass the mirror, and its response may clear it.
        let binds = self.cause().is_none() && self.debit_ends.is_none_or(|ends| at < ends);
        self.mirror.as_ref().filter(|_| binds).map(|mirror| (self.rule, &mirror.usage))
    }

    /// The highest pace that the configuration and the provider's headers allow.
    pub(super) fn ceiling(&self) -> u64 {
        let reported = self.provider_limit.filter(|_| self.settings.adaptive);
        reported.map_or(self.rule.quota(), |limit| limit.min(self.rule.quota()))
    }

    /// The units per window, including the headroom.
    pub fn pace(&self) -> u64 {
        let ceiling = self.ceiling();
        self.estimate.as_ref().map_or(ceiling, |estimate| estimate.pace.clamp(1, ceiling))
    }

    /// The reason why the pace is below the quota, if it is.
    pub fn cause(&self) -> Option<PaceCause> {
        let cause = match &self.estimate {
            Some(estimate) if estimate.is_starting() => PaceCause::Starting,
            Some(_) => PaceCause::Throttled,
            None => PaceCause::ProviderLimit,
        };
        (self.pace() < self.rule.quota()).then_some(cause)
    }

    /// Returns true if neither the configuration nor the provider has given a quota.
    pub(super) fn is_unknown(&self) -> bool {
        self.is_open() && self.cause().is_none()
    }

    /// Scales a part of the quota to the pace.
    pub fn scaled(&self, amount: u64) -> u64 {
        scale(amount, self.pace(), self.rule.quota())
    }

    fn meter_rule(&self, quota: u64) -> Rule {
        Rule::SlidingWindow { quota, window_ms: self.rule.window_ms().unwrap_or(1) }
    }

    /// The accepted meter as grants see it: without the headroom.
    pub(super) fn admitting_rule(&self) -> Rule {
        self.meter_rule(self.pace() - self.headroom())
    }

    /// The accepted meter while the limit follows a bucket: all of the bucket, and its refill.
    pub(super) fn refilled_rule(&self) -> Rule {
        self.meter_rule(2 * self.pace())
    }

    fn mirror_rule(&self) -> Rule {
        let burst = self.scaled(self.rule.capacity()).max(1);
        if self.meters.is_none() {
            return self.rule.resized(self.pace(), burst);
        }
        let quota = self.admitting_rule().quota();
        let most = match &self.estimate {
            Some(estimate) if estimate.is_starting() => quota.div_ceil(caps::START_BURST_DIVISOR),
            Some(_) | None => quota,
        };
        let window_ms = self.rule.window_ms().unwrap_or(1);
        Rule::TokenBucket { quota, window_ms, burst: Some(burst.min(most)) }
    }

    /// Changes what the pace depends on, and resizes the mirror and the meters to the result.
    pub(super) fn retune(&mut self, growth: Growth, now: LogTime, change: impl FnOnce(&mut Self)) {
        self.end_debit(now);
        let before = self.pace();
        change(self);
        if self.pace() < before {
            self.lowered_at = Some(now);
        }

        let rule = self.mirror_rule();
        if let Some(mirror) = &mut self.mirror {
            if let Usage::Bucket(bucket) = &mut mirror.usage {
                let (from, to) = (bucket_rates(mirror.rule), bucket_rates(rule));
                // Without meters the mirror stands for the usage of a whole window, which stays.
                let keeps_free =
                    self.meters.is_some() && (growth == Growth::Refills || to.burst < from.burst);
                bucket.drain(from, now);
                if keeps_free {
                    bucket.resize(from, to);
                }
                bucket.cap_backlog(to);
            }
            mirror.rule = rule;
        }
        let rules = (self.meter_rule(self.rule.quota()), self.meter_rule(self.pace()));
        if let Some(meters) = &mut self.meters {
            (meters.admitted.rule, meters.accepted.rule) = rules;
        }
    }

    /// Makes sure that there is a mirror. A new one starts as a copy of the limit's own usage.
    pub(super) fn mirror_of(&mut self, usage: &Usage, now: LogTime) -> &mut Tally {
        let (own, rule) = (self.rule, self.mirror_rule());
        self.mirror.get_or_insert_with(|| {
            let mut usage = usage.clone();
            if let Usage::Bucket(bucket) = &mut usage {
                bucket.drain(bucket_rates(own), now);
            }
            usage.cap_backlog(rule);
            Tally { rule, usage }
        })
    }

    /// Clears the mirror if the provider has reset its quota.
    pub(super) fn end_debit(&mut self, now: LogTime) {
        if self.debit_ends.take_if(|ends| *ends <= now).is_some() {
            self.clear_mirror(now);
        }
    }

    pub(super) fn clear_mirror(&mut self, now: LogTime) {
        (self.debit_ends, self.shortage, self.is_spaced) = (None, None, false);
        if self.meters.is_none() && self.cause().is_none() {
            self.mirror = None;
        }
        self.mirror.iter_mut().for_each(|mirror| mirror.clear(now));
    }

    /// Replaces the usage of the mirror and of the meters, which ends any debit.
    pub(super) fn set_used(&mut self, used: u64, now: LogTime) {
        self.clear_mirror(now);
        self.tallies(now).for_each(|tally| tally.usage.set(tally.rule, used, Debt::Capped, now));
    }

    /// Drops a mirror that allows all that `usage` does. Returns true if the gate is then of no use.
    pub(super) fn tidy(&mut self, usage: &Usage, now: LogTime) -> bool {
        if self.meters.is_some() {
            return false;
        }
        // Units in use are rounded, so a bucket must also be no later in draining.
        let adds_nothing = |mirror: &Tally| {
            mirror.used(now) <= usage.used(self.rule, now)
                && mirror.usage.empty_at(mirror.rule) <= usage.empty_at(self.rule).max(now)
        };
        if self.cause().is_none() && self.mirror.as_ref().is_some_and(adds_nothing) {
            self.clear_mirror(now);
        }
        self.mirror.is_none() && self.provider_limit.is_none()
    }

    /// The mirror, unless its debit has ended by `now`.
    pub(super) fn mirror_at(&self, now: LogTime) -> Option<&Tally> {
        self.mirror.as_ref().filter(|_| self.debit_ends.is_none_or(|ends| now < ends))
    }

    /// The time from which the mirror lets a request pass whatever it counts: at the provider's
    /// reset, or as a probe. Without probes, one wrong daily `limit` would close the resource for a
    /// day, and no response could correct it.
    pub(super) fn opens(&self) -> Fit {
        let probes = self.meters.is_none() && self.cause().is_some();
        let probe = probes.then(|| self.charged_at.after_ms(caps::PROBE_INTERVAL_MS));
        self.debit_ends.into_iter().chain(probe).min().map_or(Fit::OnRelease, Fit::At)
    }

    /// The time at which a cost of at least 1 fits beside the units that blocks reserve, with a loan
    /// from the headroom.
    pub(super) fn fit(&self, cost: u64, reserved: u64, loan: u64) -> Fit {
        // A provider that has rejected requests, or a small burst, needs the even spacing.
        let may_burst = self.estimate.is_none() && self.rule.capacity() >= self.rule.quota();
        let debt = if may_burst { loan } else { 0 };
        let mirror = self.mirror_fit(cost, reserved, |rule| rule.capacity() + debt);
        mirror.max(self.meter_fit(cost, reserved, loan))
    }

    /// Like [`Gate::fit`], but the mirror may run into debt until a whole pace is in use, unless the
    /// provider has too little left.
    pub(super) fn fit_overdrawn(&self, cost: u64, reserved: u64) -> Fit {
        let shortage = self.shortage.filter(|shortage| shortage.left < cost);
        let plain = self.mirror_fit(cost, reserved, |rule| rule.capacity());
        self.mirror_fit(cost, reserved, |rule| rule.capacity().max(rule.quota()))
            .max(plain.min(shortage.map_or(Fit::ALWAYS, |it| Fit::At(it.drained_at))))
            .max(self.meter_fit(cost, reserved, 0))
    }

    /// The time at which a cost fits the mirror with another burst.
    fn mirror_fit(&self, cost: u64, reserved: u64, burst: impl Fn(Rule) -> u64) -> Fit {
        let fit = self.mirror.as_ref().map_or(Fit::ALWAYS, |mirror| {
            let rule = mirror.rule.resized(mirror.rule.quota(), burst(mirror.rule));
            mirror.fit_under(rule, cost, reserved)
        });
        fit.min(self.opens())
    }

    /// Estimates the microseconds until `amount` has fit, which is the cost of one request and of
    /// those `ahead` of it.
    pub(super) fn fits_in_us(&self, amount: u128, ahead: u64, now: LogTime) -> u64 {
        let fits_in_us = |tally: &Tally, rule: Rule| {
            // However large a request is, it needs only the capacity and leaves a bounded debt.
            let (capacity, quota) = (u128::from(rule.capacity()), u128::from(rule.quota()));
            let most = capacity + u128::from(ahead) * (capacity + quota);
            tally.usage.fits_in_us(rule, amount.min(most), now)
        };
        let opens_in_us = self.opens().time().map_or(u64::MAX, |at| at.since_us(now));
        let mirror = self.mirror_at(now).and_then(|mirror| fits_in_us(mirror, mirror.rule));
        let meter = self.meters.as_ref().and_then(|Meters { admitted, accepted }| {
            let rule =
                if self.follows_bucket() { self.refilled_rule() } else { self.admitting_rule() };
            fits_in_us(admitted, admitted.rule).max(fits_in_us(accepted, rule))
        });
        mirror.unwrap_or(0).min(opens_in_us).max(meter.unwrap_or(0))
    }

    /// The units that count as used: those of the last window, or else those of the mirror.
    pub(super) fn used(&self, now: LogTime) -> u64 {
        let tally = self.meters.as_ref().map(|meters| &meters.accepted).or(self.mirror_at(now));
        let most = if self.follows_bucket() { self.pace() } else { u64::MAX };
        tally.map_or(0, |tally| tally.used(now).min(most))
    }

    /// The rule that [`Gate::used`] is counted under.
    pub(super) fn shown(&self) -> Option<Rule> {
        let tally = self.meters.as_ref().map(|meters| &meters.accepted).or(self.mirror.as_ref());
        tally.map(|tally| tally.rule)
    }

    /// The units that could be granted now.
    pub(super) fn free(&self, now: LogTime) -> u64 {
        let mirror = self.mirror.as_ref().map_or(u64::MAX, |mirror| {
            self.mirror_at(now).map_or(mirror.rule.capacity(), |mirror| mirror.free(now))
        });
        mirror.min(self.meter_free(now))
    }

    /// The microseconds until one more unit than now could be granted, if the gate prevents any.
    pub(super) fn next_unit_in_us(&self, now: LogTime) -> Option<u64> {
        let next_us = self.fits_in_us(u128::from(self.free(now)) + 1, 1, now);
        (self.used(now) > 0 || self.free(now) == 0).then_some(next_us)
    }

    /// The time, possibly past, at which the gate counts nothing.
    pub(super) fn empty_at(&self) -> LogTime {
        let empty_at = |tally: &Tally| tally.usage.empty_at(tally.rule);
        let mirror = self.mirror.as_ref().map_or(LogTime(0), empty_at);
        let mirror = self.debit_ends.map_or(mirror, |ends| ends.min(mirror));
        self.meters.as_ref().map_or(mirror, |meters| mirror.max(empty_at(&meters.admitted)))
    }

    /// Returns true if the gate counts nothing at `now`.
    pub(super) fn is_empty(&self, now: LogTime) -> bool {
        let admitted = self.meters.as_ref().map(|meters| &meters.admitted);
        self.mirror_at(now).into_iter().chain(admitted).all(|tally| tally.used(now) == 0)
    }

    /// Returns true if the pace has been lowered at or after `time`.
    pub fn is_lowered_since(&self, time: LogTime) -> bool {
        self.lowered_at.is_some_and(|at| at >= time)
    }

    fn tallies(&mut self, now: LogTime) -> impl Iterator<Item = &mut Tally> {
        self.end_debit(now);
        let meters = self.meters.iter_mut();
        self.mirror
            .iter_mut()
            .chain(meters.flat_map(|both| [&mut both.admitted, &mut both.accepted]))
    }

    pub(super) fn charge(&mut self, amount: u64, now: LogTime) {
        self.charged_at = now;
        self.shortage.iter_mut().for_each(|it| it.left = it.left.saturating_sub(amount));
        let spare = amount.saturating_mul(2).saturating_add(self.headroom());
        self.is_spaced &= self.mirror_at(now).is_some_and(|mirror| mirror.free(now) <= spare);
        for tally in self.tallies(now) {
            tally.usage.charge(tally.rule, amount, now);
            tally.usage.cap_backlog(tally.rule);
        }
    }

    pub(super) fn debit(&mut self, amount: u64, now: LogTime) {
        self.tallies(now).for_each(|tally| _ = tally.usage.debit(tally.rule, amount, now));
    }

    /// Debits only the meters.
    pub fn debit_meters(&mut self, amount: u64, now: LogTime) {
        if let Some(Meters { admitted, accepted }) = &mut self.meters {
            for meter in [admitted, accepted] {
                meter.usage.debit(meter.rule, amount, now);
            }
        }
    }

    /// Refunds `unused` units of a charge to the meters, and `refunded` to the mirror.
    pub(super) fn refund(
        &mut self,
        unused: u64,
        refunded: u64,
        mark: u128,
        origin: Origin,
        now: LogTime,
    ) {
        self.end_debit(now);
        if let Some(Meters { admitted, accepted }) = &mut self.meters {
            admitted.refund(unused, mark, origin.at, now);
            accepted.refund(if origin.is_rejected { 0 } else { unused }, mark, origin.at, now);
        }
        if let (true, Some(mirror)) = (self.takes_back(origin), &mut self.mirror) {
            mirror.refund(refunded, mark, origin.at, now);
        }
    }

    /// Returns false if a refund must not reach the mirror. A rejected request keeps its place in
    /// the spacing, or else each rejection would let the next request through at once.
    pub(super) fn takes_back(&self, origin: Origin) -> bool {
        !(origin.is_rejected && self.is_metered())
    }

    /// The part of a charge that cannot have drained at the pace; 0 if the pace is the quota.
    pub(super) fn undrained(&self, amount: u64, charged_at: LogTime, now: LogTime) -> u64 {
        let window_us = us(self.rule.window_ms().unwrap_or(1));
        let drained = scale(self.pace(), now.since_us(charged_at), window_us);
        self.cause().map_or(0, |_| amount.saturating_sub(drained.saturating_add(1)))
    }

    /// Refills the mirror, if it is a token bucket. Returns the units that it took back.
    pub fn refill(&mut self, amount: u64, now: LogTime) -> u64 {
        self.end_debit(now);
        self.mirror.as_mut().map_or(0, |mirror| mirror.usage.refill(mirror.rule, amount, now))
    }

    /// Scales the accepted meter from an earlier pace to the present one.
    pub(super) fn shrink_accepted(&mut self, before: u64) {
        let pace = self.pace();
        if let Some(Usage::Window(window)) =
            self.meters.as_mut().map(|both| &mut both.accepted.usage)
        {
            window.map_units(|units| scale(units, pace.min(before), before));
        }
    }

    /// Takes the charge of a rejected request out of the accepted meter.
    pub fn reject(&mut self, amount: u64, charged_at: LogTime, now: LogTime) {
        if let Some(meters) = &mut self.meters {
            meters.accepted.refund(amount, 0, charged_at, now);
        }
    }

    /// Describes the first invariant that does not hold for the gate of a limit with this rule.
    pub fn broken(&self, rule: Rule, settings: FeedbackSpec, now: LogTime) -> Option<&'static str> {
        let is_under = |tally: &Tally, rule| tally.rule == rule && tally.usage.is_of(rule);
        let has_meter_rules = |Meters { admitted, accepted }: &Meters| {
            is_under(admitted, self.meter_rule(rule.quota()))
                && is_under(accepted, self.meter_rule(self.pace()))
        };
        let is_bounded = |mirror: &Tally| {
            !matches!(mirror.usage, Usage::Bucket(_))
                || mirror.used(now) <= mirror.rule.capacity() + mirror.rule.quota()
        };
        let is_estimated =
            |estimate: &Estimate| self.is_metered() && (1..self.ceiling()).contains(&estimate.pace);
        let needs_mirror = self.is_metered() || self.cause().is_some() || self.debit_ends.is_some();
        let mirror = self.mirror.as_ref();
        let invariants = [
            (rule.is_rate() && (self.rule, self.settings) == (rule, settings), "another spec"),
            (self.is_metered() == settings.meters(rule.window_ms()), "the wrong kind"),
            (self.meters.as_ref().is_none_or(has_meter_rules), "meters with other rules"),
            (self.estimate.as_ref().is_none_or(is_estimated), "an estimate out of bounds"),
            (mirror.is_some() || !needs_mirror, "no mirror"),
            (mirror.is_none_or(|mirror| is_under(mirror, self.mirror_rule())), "a stale mirror"),
            (mirror.is_none_or(is_bounded), "a debt beyond its pace"),
        ];
        invariants.into_iter().find(|(holds, _)| !holds).map(|(_, problem)| problem)
    }

    /// Moves the mirror to a period. Only the limit's own counter gets earlier usage back.
    pub(super) fn enter_period(&mut self, Period { generation, ends_at, .. }: Period) {
        if let Some(Tally { usage: Usage::Fixed(fixed), .. }) = &mut self.mirror {
            if fixed.generation != generation {
                self.debit_ends = None;
            }
            fixed.forget_earlier();
            fixed.enter(Period { generation, ends_at, horizon: None });
        }
    }
}
