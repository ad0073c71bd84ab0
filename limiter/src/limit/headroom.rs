//! The headroom of a gate: the part of the pace that a backlog leaves free.
//!
//! With a pace of 500 and a headroom of 25, a request is granted while the last window holds:
//!
//! | Request | Bound |
//! |---|---|
//! | In a burst | Less than 475. Its own cost may reach into the headroom |
//! | Evenly spaced | The same, without what is about to leave the window |
//! | Of a [consumer that may borrow](super::consumers) | At most 500, including its own cost |

use crate::caps;
use crate::limit::consumers::{Consumer, Consumers};
use crate::limit::gate::{Gate, Meters, Tally};
use crate::limit::usage::Fit;
use crate::model::time::{LogTime, us};

/// Usage is about to leave in this part of the window. If it held evenly spaced grants back, they would
/// bunch up at the edges of the meter's segments.
const LEAVING_DIVISOR: u64 = 20;

impl Gate {
    pub(super) fn headroom(&self) -> u64 {
        if self.is_unknown() { 0 } else { self.pace() * self.settings.headroom_percent / 100 }
    }

    /// Returns true if the last grant was at feature level 6 or above, and beside no reserves.
    fn lends(&self) -> bool {
        !self.consumers.is_empty()
    }

    /// The part of the headroom that can be borrowed.
    pub fn loan_max(&self) -> u64 {
        let most = self.pace() * caps::LOAN_PERCENT_MAX / 100;
        if self.lends() { self.headroom().min(most) } else { 0 }
    }

    /// The units that a consumer may borrow.
    pub fn loan(&self, consumer: Consumer) -> u64 {
        if self.consumers.lend_to(consumer) { self.loan_max() } else { 0 }
    }

    /// Returns true if a consumer may go out of turn, before one whose burst has filled the window.
    /// Between lanes that are both steady, or that both send bursts, only the turns decide.
    pub fn may_overtake(&self, consumer: Consumer, head: Consumer) -> bool {
        self.consumers.is_behind(consumer, head)
            && self.consumers.burst(head) > 0
            && self.consumers.burst(consumer) <= self.loan_max()
    }

    /// Counts a grant for its consumer, which is `None` if the resource does not lend.
    pub fn count_consumer(&mut self, consumer: Option<Consumer>, cost: u64, now: LogTime) {
        match consumer.filter(|_| self.is_metered()) {
            Some(consumer) => self.consumers.count(consumer, cost, self.window_us(), now),
            None => self.consumers = Consumers::default(),
        }
    }

    /// The time ahead at which a grant must find the headroom free; `None` if it need not.
    fn headroom_in_us(&self) -> Option<u64> {
        if self.is_spaced {
            self.lends().then(|| self.window_us() / LEAVING_DIVISOR)
        } else {
            Some(0)
        }
    }

    /// The time at which a cost fits the meters.
    pub(super) fn meter_fit(&self, cost: u64, reserved: u64, loan: u64) -> Fit {
        let Some(Meters { admitted, accepted }) = &self.meters else { return Fit::ALWAYS };
        let beyond = self.headroom() - loan + 1;
        let paced = match self.headroom_in_us() {
            _ if self.follows_bucket() => {
                accepted.fit_under(self.refilled_rule(), cost.min(self.pace()), reserved)
            }
            None => accepted.fit(cost, reserved),
            Some(0) => accepted.fit(cost.max(beyond), reserved),
            Some(in_us) => accepted.fit(cost, reserved).max(match accepted.fit(beyond, reserved) {
                Fit::At(at) => Fit::At(LogTime(at.0.saturating_sub(in_us))),
                Fit::OnRelease => Fit::OnRelease,
            }),
        };
        admitted.fit(cost, reserved).max(paced)
    }

    /// The units that the meters could grant now without a loan.
    pub(super) fn meter_free(&self, now: LogTime) -> u64 {
        let Some(Meters { admitted, accepted }) = &self.meters else { return u64::MAX };
        let beyond = |in_us| accepted.free(now.after_us(in_us)).saturating_sub(self.headroom());
        let paced = match self.follows_bucket() {
            true => self.refilled_rule().quota().saturating_sub(accepted.used(now)),
            false => accepted.free(now).min(self.headroom_in_us().map_or(u64::MAX, beyond)),
        };
        admitted.free(now).min(paced)
    }

    /// The time until which a full window holds a cost back, if it has since the last grant.
    pub fn stalls_until(&self, cost: u64) -> Option<Fit> {
        let fit = (self.lends() && cost > 0).then(|| self.meter_fit(cost, 0, 0));
        fit.filter(|fit| !fit.is_by(self.charged_at))
    }

    /// Leaves at most `free` units in the mirror at time `at`, so that later grants are evenly
    /// spaced until the mirror has had time to refill.
    pub fn space_out(&mut self, free: u64, at: LogTime) {
        let used = self.mirror_at(at).map_or(0, |mirror| mirror.used(at));
        if let (Some(mirror), true) = (&mut self.mirror, self.meters.is_some()) {
            let used = mirror.rule.capacity().saturating_sub(free).max(used);
            (*mirror, self.debit_ends) = (Tally::holding(mirror.rule, used, at), None);
            self.is_spaced = true;
        }
    }

    pub fn end_spacing(&mut self, now: LogTime) {
        if self.is_spaced {
            self.clear_mirror(now);
        }
    }

    /// Spaces out the grants from this one on if the meters have held all back for long. Otherwise
    /// the burst that filled them would repeat in every window, with nothing granted in between.
    pub fn space_out_if_saturated(&mut self, cost: u64, arrived: LogTime, now: LogTime) {
        let long_us = us(self.rule.window_ms().unwrap_or(0)) / caps::SATURATED_WINDOW_DIVISOR;
        // Borrowers are granted during that wait.
        let is_burst = self.lends() && !self.is_spaced;
        let waits_from = if is_burst { arrived } else { arrived.max(self.charged_at) };
        let waited_long = waits_from.after_us(long_us);
        if waited_long < now && !self.meter_fit(cost.max(1), 0, 0).is_by(waited_long) {
            self.space_out(cost, now);
        } else if self.is_spaced
            && arrived < now
            && !self.meter_fit(cost.max(1), 0, 0).is_by(arrived)
        {
            // After a short wait, one more request may catch up.
            self.space_out(cost.saturating_mul(2), now);
        }
    }
}
