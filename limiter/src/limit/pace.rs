//! Estimates a provider's quota from its rejections.
//!
//! A rejection cuts the pace to a little below what the provider accepted. Successes then raise it:
//! slowly for the length of a *plateau*, which brings it just past the rejected pace, and ever faster
//! after that. The plateau is short while the estimate is new, and grows while further rejections
//! confirm it.
//!
//! For example, a provider accepts 600 requests a minute and the quota is 6,000. The first
//! rejections cut the pace to about 570, with a plateau of four seconds. Each probe that is rejected
//! near 600 lengthens the plateau, up to five minutes. If the provider's quota doubles, the next
//! probe meets no rejection, and the pace follows.

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::limit::gate::{Gate, Growth};
use crate::limit::usage::{Usage, window_rates};
use crate::model::feedback::PaceCause;
use crate::model::numbers::scale;
use crate::model::time::{LogTime, us};

const SECOND_US: u64 = 1_000_000;
/// The share of an estimated quota that is admitted after a cut, in percent.
const CUT_PERCENT: u64 = 94;
/// The rise during one plateau, in thousandths.
const PLATEAU_RISE: u64 = 80;
/// After its plateau, the rise grows with this power of the time since the cut.
const RISE_POWER: u32 = 5;
/// The plateau of an unconfirmed estimate is the window divided by this number.
const PLATEAU_MIN_DIVISOR: u64 = 15;
/// The plateau of a cut that may be useless is at most the window divided by this number.
const PLATEAU_DOUBTFUL_DIVISOR: u64 = 3;
/// A cut may be useless if the accepted units are below this percentage of those at the previous cut.
const SUNK_PERCENT: u64 = 70;
/// The longest plateau in windows, unless a rejection costs a long pause.
const PLATEAU_MAX_WINDOWS: u64 = 5;
/// A plateau lasts this many times as long as the pause that the provider asked for.
const PLATEAU_PAUSES: u64 = 8;
/// A pause is long from the window divided by this number.
const LONG_PAUSE_DIVISOR: u64 = 8;
/// A round with at most this many accepted requests shows that the pace was far too high.
const SHORT_ROUND: u64 = 20;
/// The estimate after such a round, in percent of the rate, unless more was accepted.
const SHORT_ROUND_PERCENT: u64 = 60;
/// The estimate after any other round, in percent of the rate, unless more was accepted.
const ROUND_PERCENT: u64 = 93;
/// Under noise, a cut starts from at most this percentage of the accepted rate.
const NOISY_RATE_PERCENT: u64 = 110;
/// No round lowers the estimate below this percentage of what the last window accepted.
const FULL_WINDOW_PERCENT: u64 = 97;
/// A round with more accepted requests than this for each rejection may be chance.
const CHANCE_ACCEPTED: u64 = 30;
/// The plateau of a confirmed estimate lasts for at least this many requests.
const PLATEAU_REQUESTS: u64 = 150;
/// The pace binds while the mirror has fewer requests than this free, plus a second's worth.
const BINDING_REQUESTS: u64 = 8;

/// A pace that comes from successes and rejections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Estimate {
    pub(super) pace: u64,
    /// The fraction of a unit that the pace has risen beyond that, in thousandths.
    fraction: u64,
    /// `None` until the first rejection.
    cut: Option<Cut>,
}

/// The last cut of a pace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Cut {
    /// The estimated quota of the provider.
    quota: u64,
    /// The units that the provider had accepted in the last window.
    accepted: u64,
    /// The value of `accepted` at the last round in which the provider accepted anything.
    last_accepted: u64,
    /// The pace before the cut.
    replaced: u64,
    /// The time since which rejections have confirmed about this quota.
    confirmed_since: LogTime,
    plateau_from: LogTime,
    plateau_us: u64,
}

impl Cut {
    /// A cut to a quota that nothing has confirmed yet.
    fn of(quota: u64, plateau_from: LogTime, plateau_us: u64) -> Self {
        let (accepted, last_accepted, replaced) = (quota, quota, quota);
        let confirmed_since = plateau_from;
        Self { quota, accepted, last_accepted, replaced, confirmed_since, plateau_from, plateau_us }
    }
}

impl Estimate {
    pub(super) fn starting() -> Self {
        Self { pace: caps::START_PACE, fraction: 0, cut: None }
    }

    pub(super) fn is_starting(&self) -> bool {
        self.cut.is_none()
    }
}

/// One reaction to rejections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Round {
    pub at: LogTime,
    /// The end of its pause.
    pub resumes_at: LogTime,
    /// True if the provider asked for that pause.
    pub has_delay: bool,
    /// The requests that were granted since the previous reaction and not rejected; `None` for the
    /// first reaction.
    pub accepted: Option<u64>,
    /// The requests that were rejected in that time.
    pub rejected: u64,
}

impl Round {
    fn pause_us(&self) -> u64 {
        self.resumes_at.since_us(self.at)
    }

    /// The pause that the provider asked for, or 0.
    fn asked_us(&self) -> u64 {
        if self.has_delay { self.pause_us() } else { 0 }
    }
}

/// The state of one limit before a round. Rejections of requests that were in flight arrive later,
/// so the cut is computed again from this for each of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Baseline {
    estimate: Option<Estimate>,
    /// The units per window that were admitted, without the headroom.
    rate: u64,
    /// True if requests were sent at that rate.
    was_binding: bool,
}

impl Baseline {
    fn last_cut(&self) -> Option<Cut> {
        self.estimate.as_ref()?.cut
    }

    /// Returns true for a streak that is more likely chance than a lower quota: it came below a
    /// rate that the provider has accepted, after many successes. If the quota is lower, another
    /// one follows soon.
    fn is_doubtful(&self, round: &Round) -> bool {
        !round.has_delay
            && round.accepted.is_some_and(|accepted| accepted > round.rejected * CHANCE_ACCEPTED)
            && self.last_cut().is_some_and(|last| self.rate < last.quota.min(last.accepted))
    }
}

impl Gate {
    pub(super) fn window_us(&self) -> u64 {
        us(self.rule.window_ms().unwrap_or(1))
    }

    /// The units that the provider accepted in the last window; `None` without meters.
    pub fn accepted(&self, now: LogTime) -> Option<u64> {
        self.meters.as_ref().map(|meters| meters.accepted.used(now))
    }

    /// Returns true if the provider has reported this quota as nearly used up since `time`.
    pub fn is_low_since(&self, time: LogTime) -> bool {
        self.low_at.is_some_and(|at| at >= time)
    }

    /// Returns true if the provider's headers have stated this quota.
    pub fn is_stated(&self) -> bool {
        self.provider_limit.is_some()
    }

    /// Returns true if the headers on this quota are recent, and have shown space throughout the last
    /// window.
    pub fn is_shown_free(&self, now: LogTime) -> bool {
        let was_low = self.low_at.is_some_and(|at| now < at.after_us(self.window_us()));
        now < self.stated_at.after_ms(caps::REJECTION_REPEATS_MS) && !was_low
    }

    /// Returns true if the pace has nearly reached the estimated quota, so that rejections are to be
    /// expected.
    pub fn is_probing(&self) -> bool {
        let cut = self.estimate.as_ref().and_then(|estimate| estimate.cut);
        cut.is_some_and(|cut| self.admitting_rule().quota() >= scale(cut.quota, 98, 100))
    }

    /// Returns true if the pace has been learned from the provider.
    pub fn is_learned(&self) -> bool {
        self.cause().is_some() && self.estimate != Some(Estimate::starting())
    }

    /// Returns true if requests of this cost use up all that the pace admits.
    fn is_binding(&self, cost: u64, now: LogTime) -> bool {
        let per_second = scale(self.pace(), SECOND_US, self.window_us().max(60 * SECOND_US));
        self.free(now) < cost.saturating_mul(BINDING_REQUESTS).saturating_add(per_second)
    }

    /// Returns true if a round cuts this limit even if another is the likelier cause. Without a
    /// number that is a guess, and a provider that asks for long pauses makes a wrong one costly.
    pub fn is_suspect(&self, round: &Round) -> bool {
        self.is_open() && !self.is_stated() && self.is_long(round.asked_us())
    }

    fn is_long(&self, pause_us: u64) -> bool {
        pause_us >= self.window_us() / LONG_PAUSE_DIVISOR
    }

    /// The state before a round that the rejection of a request of this cost begins.
    ///
    /// Under noise each round costs many rejections, so a pace far above the accepted rate must not take
    /// several rounds to come down.
    pub fn baseline(&self, cost: u64, is_noisy: bool, now: LogTime) -> Baseline {
        let (mut rate, was_binding) = (self.admitting_rule().quota(), self.is_binding(cost, now));
        let mut estimate = self.estimate.clone();
        if let Some(accepted) = self.accepted(now).filter(|_| is_noisy && was_binding) {
            let measured = scale(accepted, self.window_us(), self.busy_us(now).max(1));
            let most = scale(measured, NOISY_RATE_PERCENT, 100);
            rate = rate.min(most.max(cost.saturating_mul(caps::START_PACE)));
            // A pace that climbs back to its ceiling forgets its cut. This round must still confirm that
            // cut, or the same short plateau would repeat forever.
            let cut_at = self.lowered_at.filter(|at| now < at.after_us(self.window_us() / 2));
            if let (None, Some(at)) = (&estimate, cut_at) {
                let cut = Some(Cut::of(rate, at, self.window_us() / PLATEAU_MIN_DIVISOR));
                estimate = Some(Estimate { pace: self.ceiling(), fraction: 0, cut });
            }
        }
        Baseline { estimate, rate, was_binding }
    }

    /// Sets the pace that follows from a round. `cost` is that of a rejected request.
    pub fn cut(&mut self, round: &Round, before: &Baseline, cost: u64, now: LogTime) {
        let accepted = self.accepted(round.at).unwrap_or(0);
        let cut = if accepted == 0 {
            None
        } else if round.accepted == Some(0) {
            self.cut_after_silence(round, before, accepted)
        } else if before.is_doubtful(round) {
            None
        } else {
            Some(self.cut_after(round, before, accepted, cost))
        };
        let admitted_percent = 100 - self.settings.headroom_percent;
        let estimate = cut.map(|cut| Estimate {
            pace: scale(cut.quota, CUT_PERCENT, admitted_percent).max(1),
            fraction: 0,
            cut: Some(cut),
        });
        let mut estimate = estimate.or_else(|| before.estimate.clone());
        if let Some(Estimate { pace, cut: Some(cut), .. }) = &mut estimate {
            if accepted == 0 {
                // No window is full for a whole window, so the last cut came from an outage.
                *pace = cut.replaced.max(*pace);
                (cut.accepted, cut.last_accepted) = (*pace, *pace);
                cut.quota = cut.quota.max(scale(*pace, admitted_percent, CUT_PERCENT));
                cut.plateau_from = round.resumes_at;
            } else if before.is_doubtful(round) {
                cut.last_accepted = accepted;
            }
        }
        let estimate = estimate.filter(|estimate| estimate.pace < self.ceiling());
        self.retune(Growth::Refills, now, |gate| gate.estimate = estimate);
    }

    /// The cut after a round in which the provider accepted something.
    fn cut_after(&self, round: &Round, before: &Baseline, accepted: u64, cost: u64) -> Cut {
        let (window_us, last) = (self.window_us(), before.last_cut());
        let replaced = before.estimate.as_ref().map_or(self.ceiling(), |estimate| estimate.pace);
        let quota = self.estimate_quota(round, before, accepted);

        // A handful of requests in a quiet hour says nothing about the quota.
        let is_quiet =
            accepted < cost.saturating_mul(SHORT_ROUND) && !(before.was_binding && last.is_some());
        if is_quiet {
            let quota = quota.max(cost.saturating_mul(caps::START_PACE).min(before.rate));
            let cut = Cut::of(quota, round.resumes_at, window_us / PLATEAU_MIN_DIVISOR);
            return Cut { replaced, ..cut };
        }

        let confirmed = last.filter(|last| {
            let is_recent = round.at < last.plateau_from.after_us(2 * window_us);
            let agrees = (75..150).contains(&scale(quota, 100, last.quota));
            before.was_binding && (is_recent || agrees)
        });
        let confirmed_since = confirmed.map(|last| last.confirmed_since);
        Cut {
            quota,
            accepted,
            last_accepted: accepted,
            replaced,
            confirmed_since: confirmed_since.unwrap_or(round.at),
            plateau_from: round.resumes_at,
            plateau_us: self.plateau_us(round, confirmed_since, quota, accepted, cost),
        }
    }

    /// Estimates the provider's quota from the units that it accepted in the last window.
    fn estimate_quota(&self, round: &Round, before: &Baseline, accepted: u64) -> u64 {
        let window_us = self.window_us();
        // A short burst before a short pause is a poor measure of a whole window.
        let span_us = (self.busy_us(round.at) + round.pause_us()).clamp(1, window_us);
        let measured = scale(accepted, window_us, span_us);
        // The average of the last window is too low if the pace has risen during it.
        let least_percent = match round.accepted {
            _ if !before.was_binding || self.is_long(round.asked_us()) => 0,
            Some(0..=SHORT_ROUND) => SHORT_ROUND_PERCENT,
            Some(_) | None => ROUND_PERCENT,
        };
        // A large bucket accepts more than its quota for a while, but not once it is empty.
        let most_percent = match round.accepted.filter(|_| before.was_binding) {
            Some(count) => scale(100, count, count + round.rejected).max(SHORT_ROUND_PERCENT),
            None => 100,
        };
        // A full window also rejects most requests, and then its content is the quota.
        let content = scale(accepted, FULL_WINDOW_PERCENT, 100).min(before.rate);
        let most = scale(before.rate, most_percent, 100).max(content);
        measured.max(scale(before.rate, least_percent, 100)).min(most).max(1)
    }

    /// The length of the plateau: long if earlier rounds confirm the quota, or if a probe is costly.
    fn plateau_us(
        &self,
        round: &Round,
        confirmed_since: Option<LogTime>,
        quota: u64,
        accepted: u64,
        cost: u64,
    ) -> u64 {
        let window_us = self.window_us();
        let for_evidence_us = confirmed_since.map_or(0, |since| {
            // Each probe costs several rejections, which a low quota must spread over a longer time.
            let for_requests_us = scale(window_us, cost.saturating_mul(PLATEAU_REQUESTS), quota);
            let for_requests_us = if accepted >= quota / 2 { for_requests_us } else { 0 };
            round.at.since_us(since).saturating_mul(3).max(for_requests_us)
        });
        // Few requests do not justify a long plateau.
        let for_pause_us = round.asked_us().saturating_mul(PLATEAU_PAUSES);
        let for_pause_us = for_pause_us.min(scale(accepted, window_us / 6, cost));
        for_evidence_us
            .clamp(window_us / PLATEAU_MIN_DIVISOR, window_us * PLATEAU_MAX_WINDOWS)
            .max(for_pause_us)
    }

    /// The cut, if any, after a round in which the provider accepted nothing. It is down, or its
    /// window is full. If that lasts, what it accepted before is the best estimate in both cases.
    fn cut_after_silence(&self, round: &Round, before: &Baseline, accepted: u64) -> Option<Cut> {
        let last = before.last_cut()?;
        // A window that holds little, as in a quiet hour, is not full.
        (self.is_long(round.pause_us()) && accepted >= last.last_accepted / 2).then(|| Cut {
            quota: last.quota.min(last.last_accepted),
            plateau_from: round.resumes_at,
            plateau_us: last.plateau_us.max(self.window_us() * 2),
            ..last
        })
    }

    /// The time since the oldest request in the accepted meter.
    fn busy_us(&self, now: LogTime) -> u64 {
        let Some(meter) = self.meters.as_ref().map(|meters| &meters.accepted) else { return 0 };
        let Usage::Window(window) = &meter.usage else { return 0 };
        let leaves_in_us = window.next_unit_in_us(window_rates(meter.rule), now);
        leaves_in_us.map_or(0, |leaves_in_us| self.window_us().saturating_sub(leaves_in_us))
    }

    pub fn estimate(&self) -> Option<Estimate> {
        self.estimate.clone()
    }

    /// Undoes the cuts since an earlier estimate.
    pub fn restore(&mut self, estimate: Option<Estimate>, now: LogTime) {
        let Some(current) = &self.estimate else { return };
        // Successes or headers may have raised the pace meanwhile.
        let estimate = estimate.map(|it| Estimate { pace: it.pace.max(current.pace), ..it });
        let estimate = estimate.filter(|estimate| estimate.pace < self.ceiling());
        self.retune(Growth::Refills, now, |gate| gate.estimate = estimate);
    }

    /// Returns true if the last cut came at a clearly lower usage than the one before it, so that it
    /// confirms nothing.
    pub fn has_sunk_since(&self, before: &Baseline) -> bool {
        let cuts = self.estimate.as_ref().and_then(|it| it.cut).zip(before.last_cut());
        cuts.is_some_and(|(cut, last)| cut.accepted < scale(last.accepted, SUNK_PERCENT, 100))
    }

    /// Lets the pace recover within a window, because the cut may be useless.
    pub fn shorten_plateau(&mut self) {
        let most_us = self.window_us() / PLATEAU_DOUBTFUL_DIVISOR;
        if let Some(Estimate { cut: Some(cut), .. }) = &mut self.estimate {
            cut.plateau_us = cut.plateau_us.min(most_us);
        }
    }

    /// Ends the plateau, because the evidence for it no longer applies.
    pub fn end_plateau(&mut self, now: LogTime) {
        let plateau_us = self.window_us() / PLATEAU_MIN_DIVISOR;
        if let Some(Estimate { cut: Some(cut), .. }) = &mut self.estimate {
            *cut = Cut { confirmed_since: now, plateau_from: now, plateau_us, ..*cut };
        }
    }

    /// Drops a `limit` that binds although the provider has stopped stating it: it was wrong, or
    /// is stated only in rejections. A metered limit keeps it as an estimate.
    fn drop_stale_limit(&mut self, cost: u64, now: LogTime) {
        let is_stale = self.cause() == Some(PaceCause::ProviderLimit)
            && self.stated_at.after_ms(caps::STATED_LIMIT_MS) <= now;
        if !is_stale || !self.is_binding(cost, now) {
            return;
        }
        let (pace, plateau_us) = (self.pace(), self.window_us() * PLATEAU_MAX_WINDOWS);
        let cut = Some(Cut::of(pace, now, plateau_us));
        let estimate = self.is_metered().then_some(Estimate { pace, fraction: 0, cut });
        self.retune(Growth::Refills, now, |gate| {
            (gate.provider_limit, gate.estimate) = (None, estimate)
        });
        if !self.is_metered() {
            self.clear_mirror(now);
        }
    }

    /// Raises a pace that binds, for the success of a request of this cost.
    pub fn raise(&mut self, cost: u64, now: LogTime) {
        self.drop_stale_limit(cost, now);
        let Some(estimate) = self.estimate.as_ref().filter(|_| self.is_binding(cost, now)) else {
            return;
        };
        let rise = u128::from(cost) * u128::from(self.gain(estimate.cut, now));
        let rise = rise + u128::from(estimate.fraction);
        // No single request more than doubles the pace.
        let whole = u64::try_from(rise / 1000).unwrap_or(u64::MAX).min(estimate.pace);
        let fraction = u64::try_from(rise % 1000).unwrap_or(0);
        let raised = Estimate { pace: estimate.pace + whole, fraction, cut: estimate.cut };
        let is_starting = raised.is_starting();
        let raised = Some(raised).filter(|raised| raised.pace < self.ceiling());
        self.retune(Growth::Refills, now, |gate| gate.estimate = raised);
        if is_starting {
            self.refill(2, now);
        }
    }

    /// The rise of the pace for each unit that succeeds, in thousandths. A window has as many
    /// successes as the pace, so this is also the relative rise per window.
    fn gain(&self, cut: Option<Cut>, now: LogTime) -> u64 {
        let most = caps::START_PACE * 1000;
        cut.map_or(most, |cut| {
            let age_us = now.since_us(cut.plateau_from).max(cut.plateau_us);
            let gain = scale(PLATEAU_RISE * 1000, self.window_us(), cut.plateau_us);
            let gain = (0..RISE_POWER).fold(gain, |gain, _| scale(gain, age_us, cut.plateau_us));
            (gain / 1000).clamp(1, most)
        })
    }
}
