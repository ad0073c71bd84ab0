//! A limit in the model. It stores its whole history, and recomputes the usage for every query.
//!
//! A token bucket is modelled as a leaky bucket: charges join a queue, the *backlog*, which drains
//! at the rate of the quota. *Scaled* amounts are units multiplied by the window in microseconds,
//! so that the bucket drains by exactly `quota` per microsecond.
//!
//! An *observation* is the remaining quota that a provider reports. With *overdraft*, a bucket
//! without a backlog grants a cost of up to its quota, even if that exceeds its burst.

use crate::steps::{Cost, Kind, Limit, Load};

/// An event in the history of a rate limit.
#[derive(Debug, Clone)]
enum HistoryEntry {
    /// A charge to a lease, or a debit without a lease.
    Charge { lease: Option<usize>, units: u64 },
    /// A refund by a lease.
    Refund { lease: usize, units: u64 },
    /// A backlog carried over from a bucket with another window, scaled by the new window.
    Carry { scaled: u128 },
    /// Units removed from the front of a bucket, regardless of their lease.
    Drain { scaled: u128 },
    /// From now on the bucket drains at this quota.
    Quota { quota: u64 },
}

/// A limit with its history.
#[derive(Debug, Clone)]
pub struct TrackedLimit {
    pub spec: Limit,
    /// Identifies the limit. It changes when the limit is removed and created again.
    pub uid: u64,
    /// Identifies the history. It changes with the window or the algorithm.
    pub history_id: u64,
    /// The unused units that the current release has reported, and that are not refunded yet.
    pub surplus: u64,
    history: Vec<(u64, HistoryEntry)>,
    /// The grants since the limit last changed, less their refunds, as (time, lease, units).
    grants: Vec<(u64, usize, u64)>,
    /// The number of calendar resets so far. Each reset also increments `history_id`.
    resets: u64,
    /// A copy of the limit that also includes the debits from observations (the remaining quota
    /// that a provider reports), and the time at which those debits end.
    debited: Option<(Box<TrackedLimit>, Option<u64>)>,
    /// The quota that the provider last reported.
    pub provider_limit: Option<u64>,
    /// True if no cap on debt applies. The copy in `debited` always has one.
    is_uncapped: bool,
    /// The usage that each reset has ended, by the number of the reset at which it began.
    ended: Vec<(u64, u64)>,
    /// The part of that usage which belongs to the current period.
    pub returned: u64,
}

/// A lease's charge under a limit.
#[derive(Debug, Clone)]
pub struct Charged {
    pub uid: u64,
    pub history_id: u64,
    pub units: u64,
    /// Identifies the charge in the history.
    pub owner: usize,
    resets: u64,
}

pub fn cost(limit: &Limit, load: &Load) -> u64 {
    cost_of(limit.cost, load)
}

pub fn cost_of(cost: Cost, load: &Load) -> u64 {
    match (cost, load) {
        (Cost::One, _) => 1,
        (Cost::Load, Load::Scalar(n)) => *n,
        (Cost::Load, Load::Map { a, b }) => a + b,
        (Cost::DimensionA, Load::Map { a, .. }) => *a,
        (Cost::DimensionA, Load::Scalar(_)) | (Cost::Output | Cost::Spend, _) => 0,
    }
}

/// Returns the most units that can be free at once: a bucket's burst, or else the quota.
pub fn capacity(limit: &Limit) -> u64 {
    if limit.kind == Kind::Bucket { limit.burst.unwrap_or(limit.quota) } else { limit.quota }
}

/// Returns the largest cost that one request may have.
pub fn max_cost(limit: &Limit) -> u64 {
    if limit.overdraft { capacity(limit).max(limit.quota) } else { capacity(limit) }
}

fn window_us(limit: &Limit) -> u64 {
    limit.window_ms * 1000
}

/// Returns the time at which a charge made at `at` leaves a sliding window. The window moves in
/// segments of 1/64 of its length.
fn counts_until(at: u64, limit: &Limit) -> u64 {
    let segment_us = window_us(limit).div_ceil(64);
    (at / segment_us) * segment_us + segment_us + window_us(limit)
}

impl TrackedLimit {
    /// From level 10 on, a limit on spend has no cap on debt.
    pub fn new(spec: Limit, uid: u64, now: u64, level: u32) -> Self {
        let (quota, is_uncapped) = (spec.quota, level > 9 && spec.cost == Cost::Spend);
        Self {
            spec,
            uid,
            // Each `uid` has its own range of history ids.
            history_id: uid << 32,
            surplus: 0,
            history: vec![(now, HistoryEntry::Quota { quota })],
            grants: Vec::new(),
            resets: 0,
            debited: None,
            provider_limit: None,
            is_uncapped,
            ended: Vec::new(),
            returned: 0,
        }
    }

    /// Returns the copy that includes the debits from observations, unless they have ended.
    fn debited(&self, now: u64) -> Option<&Self> {
        let (debited, ends) = self.debited.as_ref()?;
        ends.is_none_or(|ends| now < ends).then_some(&**debited)
    }

    fn debited_mut(&mut self, now: u64) -> Option<&mut Self> {
        self.debited.take_if(|(_, ends)| ends.is_some_and(|ends| ends <= now));
        self.debited.as_mut().map(|(debited, _)| &mut **debited)
    }

    /// Drops the debits from observations once they have no effect: they neither add to the usage
    /// nor delay the time at which it reaches zero.
    fn drop_drained_debits(&mut self, now: u64) {
        let matters = |debited: &Self| {
            self.observed_units(now) > 0 || debited.empty_at(now) > self.empty_at(now)
        };
        if !self.debited(now).is_some_and(matters) {
            self.debited = None;
        }
    }

    /// Returns the time at which all charges have drained from the bucket or left the window.
    fn empty_at(&self, now: u64) -> u64 {
        match self.spec.kind {
            Kind::Bucket => {
                now + u64::try_from(self.backlog(now).div_ceil(self.spec.quota.into())).unwrap()
            }
            Kind::Window => {
                let live_charges =
                    self.live_charges(now).into_iter().filter(|(_, _, units)| *units > 0);
                live_charges.map(|(at, ..)| counts_until(at, &self.spec)).fold(now, u64::max)
            }
            Kind::Fixed(_) | Kind::Concurrency => now,
        }
    }

    /// The part of the usage that comes from observations.
    pub fn observed_units(&self, now: u64) -> u64 {
        self.used(0, now) - self.own_used(0, now)
    }

    /// Returns true if debits from observations have reached their end time, and would otherwise
    /// still add to the usage.
    pub fn has_ended_debits(&self, now: u64) -> bool {
        self.debited.as_ref().is_some_and(|(debited, _)| debited.used(0, now) > self.used(0, now))
    }

    /// Debits enough to leave at most `free` units free. Returns the units debited, and the amount
    /// by which the free capacity was already below `free`.
    pub fn lower_to(&mut self, free: i128, now: u64) -> (u64, u64) {
        let excess = i128::from(capacity(&self.spec)) - i128::from(self.used(0, now)) - free;
        let slack = u64::try_from(-excess).unwrap_or(0);
        self.surplus = self.surplus.min(slack);
        (self.debit(u64::try_from(excess).unwrap_or(0), now), slack)
    }

    /// Like [`Self::lower_to`], but the debit ends at the time `ends`, if that is set.
    pub fn observe(&mut self, free: i128, ends: Option<u64>, now: u64) {
        self.debited_mut(now);
        let (mut debited, mut until) = self.debited.take().unwrap_or_else(|| {
            let mut copy = Box::new(Self { is_uncapped: false, ..self.clone() });
            copy.cap_backlog(now);
            (copy, None)
        });
        let (units, slack) = debited.lower_to(free, now);
        // An observation that debits units replaces the end time. One that debits nothing can move
        // an existing end time, but sets a first one only if it matches the usage exactly.
        if units > 0 || (ends.is_some() && (until.is_some() || slack == 0)) {
            until = ends;
        }
        (self.debited, self.surplus) = (Some((debited, until)), self.surplus.min(slack));
        self.drop_drained_debits(now);
    }

    pub fn note_provider_limit(&mut self, quota: u64, now: u64) {
        self.provider_limit = Some(quota);
        self.drop_drained_debits(now);
    }

    pub fn forget_feedback(&mut self) {
        (self.debited, self.provider_limit) = (None, None);
    }

    /// Returns the contents of a bucket, oldest first, as (lease, remaining units). The units are
    /// scaled by the window.
    fn bucket_contents(&self, now: u64) -> Vec<(Option<usize>, u128)> {
        let scale = u128::from(window_us(&self.spec));
        let mut queue: Vec<(Option<usize>, u128)> = Vec::new();
        let (mut previous_at, mut quota) = (0, 0);

        // The extra entry adds nothing. It only drains the bucket up to `now`.
        for (at, entry) in
            self.history.iter().chain(std::iter::once(&(now, HistoryEntry::Carry { scaled: 0 })))
        {
            drain(&mut queue, u128::from(at - previous_at) * u128::from(quota));
            previous_at = *at;
            match entry {
                HistoryEntry::Charge { lease, units } => {
                    queue.push((*lease, u128::from(*units) * scale))
                }
                HistoryEntry::Refund { lease, units } => {
                    refund_to_bucket(&mut queue, *lease, u128::from(*units) * scale)
                }
                HistoryEntry::Carry { scaled } => queue.push((None, *scaled)),
                HistoryEntry::Drain { scaled } => drain(&mut queue, *scaled),
                HistoryEntry::Quota { quota: next } => quota = *next,
            }
        }

        queue
    }

    fn backlog(&self, now: u64) -> u128 {
        self.bucket_contents(now).iter().map(|(_, scaled)| scaled).sum()
    }

    /// Returns the charges that still count in a window, as (time, lease, units).
    fn live_charges(&self, now: u64) -> Vec<(u64, Option<usize>, u64)> {
        let mut live_charges: Vec<(u64, Option<usize>, u64)> = Vec::new();
        for (at, entry) in &self.history {
            match entry {
                HistoryEntry::Charge { lease, units } => live_charges.push((*at, *lease, *units)),
                HistoryEntry::Refund { lease, units } => {
                    let own = live_charges
                        .iter_mut()
                        .find(|(_, other, _)| *other == Some(*lease))
                        .unwrap();
                    own.2 -= units;
                }
                HistoryEntry::Carry { .. }
                | HistoryEntry::Drain { .. }
                | HistoryEntry::Quota { .. } => {}
            }
        }
        live_charges
            .retain(|(at, _, _)| self.calendar().is_some() || counts_until(*at, &self.spec) > now);
        live_charges
    }

    /// Returns the units in use, rounded up. `held` is the current cost of the held leases.
    pub fn used(&self, held: u64, now: u64) -> u64 {
        self.own_used(held, now).max(self.debited(now).map_or(0, |debited| debited.used(0, now)))
    }

    /// Like [`Self::used`], but without the debits from observations.
    fn own_used(&self, held: u64, now: u64) -> u64 {
        match self.spec.kind {
            Kind::Concurrency => held,
            Kind::Window | Kind::Fixed(_) => {
                self.returned + self.live_charges(now).iter().map(|(_, _, n)| n).sum::<u64>()
            }
            Kind::Bucket => {
                u64::try_from(self.backlog(now).div_ceil(u128::from(window_us(&self.spec))))
                    .unwrap()
            }
        }
    }

    pub fn fits(&self, units: u64, held: u64, now: u64) -> bool {
        if units == 0 {
            return true;
        }
        match self.spec.kind {
            _ if self.debited(now).is_some_and(|debited| !debited.fits(units, 0, now)) => false,
            Kind::Concurrency | Kind::Window | Kind::Fixed(_) => {
                self.used(held, now) + units <= self.spec.quota
            }
            Kind::Bucket if self.spec.overdraft && self.backlog(now) == 0 => true,
            Kind::Bucket => {
                let scale = u128::from(window_us(&self.spec));
                self.backlog(now) + u128::from(units) * scale
                    <= u128::from(capacity(&self.spec)) * scale
            }
        }
    }

    /// The period and the time zone of a calendar window.
    pub fn calendar(&self) -> Option<(u64, &'static str)> {
        let Kind::Fixed(zone) = self.spec.kind else { return None };
        Some((self.spec.window_ms, zone))
    }

    /// Counts the usage since a reset of the calendar, which may be earlier than the last one.
    pub fn count_from(&mut self, reset: u64) {
        self.returned = self.ended.iter().filter(|(began, _)| *began >= reset).map(|it| it.1).sum();
    }

    /// Ends the usage that has been counted since the reset `began`.
    pub fn reset(&mut self, began: u64) {
        self.ended.push((began, self.own_used(0, 0) - self.returned));
        (self.history_id, self.resets, self.debited) = (self.history_id + 1, self.resets + 1, None);
        self.history.clear();
        self.grants.clear();
    }

    /// Returns true if a new calendar period has begun since a charge. Returns `None` if the limit
    /// was recreated since then, or its window or algorithm has changed.
    pub fn is_reset_since(&self, charge: &Charged) -> Option<bool> {
        let is_own = charge.uid == self.uid
            && charge.history_id - charge.resets == self.history_id - self.resets;
        is_own.then_some(charge.resets < self.resets)
    }

    /// The exact usage, and the factor by which it is scaled.
    pub fn exact_usage(&self, held: u64, now: u64) -> (u128, u128) {
        match self.spec.kind {
            Kind::Bucket => {
                let debited = self.debited(now).map_or(0, |debited| debited.backlog(now));
                (self.backlog(now).max(debited), window_us(&self.spec).into())
            }
            _ => (self.used(held, now).into(), 1),
        }
    }

    /// Charges units without checking the algorithm's bound, which the charges of a lane reserve or
    /// of a block may exceed.
    pub fn count(&mut self, lease: usize, units: u64, now: u64) -> Charged {
        self.drop_drained_debits(now);
        if let Some(debited) = self.debited_mut(now) {
            debited.count(lease, units, now);
            debited.cap_backlog(now);
        }
        self.history.push((now, HistoryEntry::Charge { lease: Some(lease), units }));
        Charged {
            uid: self.uid,
            history_id: self.history_id,
            units,
            owner: lease,
            resets: self.resets,
        }
    }

    /// Charges a grant, and asserts that the grants stay within the algorithm's bound.
    pub fn charge(&mut self, lease: usize, units: u64, now: u64) -> Charged {
        self.grants.push((now, lease, units));
        self.check_bound();
        self.count(lease, units, now)
    }

    /// Charges as many units as the debt cap allows (see [`Self::debitable`]). The copy with the
    /// debits from observations applies its own cap.
    pub fn overdraw(&mut self, lease: usize, units: u64, now: u64) -> Charged {
        self.debited_mut(now).map(|debited| debited.overdraw(lease, units, now));
        let units = units.min(self.debitable(now));
        self.history.push((now, HistoryEntry::Charge { lease: Some(lease), units }));
        self.drop_drained_debits(now);
        Charged {
            uid: self.uid,
            history_id: self.history_id,
            units,
            owner: lease,
            resets: self.resets,
        }
    }

    /// Debits up to `units`; returns how many.
    pub fn debit(&mut self, units: u64, now: u64) -> u64 {
        self.debited_mut(now).map(|debited| debited.debit(units, now));
        let units = units.min(self.debitable(now));
        self.history.push((now, HistoryEntry::Charge { lease: None, units }));
        units
    }

    /// Refunds up to `units` of a charge; returns how many.
    pub fn refund(&mut self, charged: &Charged, units: u64, now: u64) -> u64 {
        let lease = charged.owner;
        let units = if charged.history_id == self.history_id {
            units.min(self.refundable(lease, now))
        } else {
            0
        };
        if units > 0 {
            self.history.push((now, HistoryEntry::Refund { lease, units }));
            match self.debited_mut(now) {
                Some(debited) if debited.spec.kind == Kind::Bucket => {
                    _ = debited.refill(units, now)
                }
                Some(debited) => debited.history.push((now, HistoryEntry::Refund { lease, units })),
                None => {}
            }
            if let Some(grant) = self.grants.iter_mut().find(|(_, other, _)| *other == lease) {
                grant.2 -= units;
            }
        }
        units
    }

    /// Refunds units that a release reports as unused. With overdraft, the refund may come from any
    /// part of the backlog, not only from the lease's own charge.
    pub fn refund_unused(&mut self, charged: &Charged, units: u64, now: u64) -> u64 {
        if !self.spec.overdraft || charged.history_id != self.history_id {
            return self.refund(charged, units, now);
        }
        self.surplus = units;
        self.spend_surplus(now)
    }

    /// Refunds as much of the surplus as there is backlog.
    pub fn spend_surplus(&mut self, now: u64) -> u64 {
        let units = self.refill(self.surplus, now);
        self.surplus -= units;
        self.grants.clear();
        units
    }

    /// Takes up to `units` from the backlog of a bucket; returns how many.
    fn refill(&mut self, units: u64, now: u64) -> u64 {
        let units = units.min(self.used(0, now));
        self.debited_mut(now).map(|debited| debited.refill(units, now));
        let scaled = u128::from(units) * u128::from(window_us(&self.spec));
        self.history.push((now, HistoryEntry::Drain { scaled }));
        units
    }

    /// Caps a bucket's debt at one quota.
    pub fn cap_backlog(&mut self, now: u64) {
        self.debited_mut(now).into_iter().for_each(|debited| debited.cap_backlog(now));
        if self.spec.kind == Kind::Bucket && !self.is_uncapped {
            let max = (capacity(&self.spec) + self.spec.quota) * window_us(&self.spec);
            let scaled = self.backlog(now).saturating_sub(max.into());
            self.history.push((now, HistoryEntry::Drain { scaled }));
        }
        self.drop_drained_debits(now);
    }

    /// Returns the units of a lease's charge that have not yet drained or left the window.
    fn refundable(&self, lease: usize, now: u64) -> u64 {
        match self.spec.kind {
            Kind::Window | Kind::Fixed(_) => self
                .live_charges(now)
                .iter()
                .filter(|(_, owner, _)| *owner == Some(lease))
                .map(|(_, _, n)| n)
                .sum(),
            Kind::Bucket => {
                let left: u128 = self
                    .bucket_contents(now)
                    .iter()
                    .filter(|(owner, _)| *owner == Some(lease))
                    .map(|(_, n)| n)
                    .sum();
                u64::try_from(left / u128::from(window_us(&self.spec))).unwrap()
            }
            Kind::Concurrency => 0,
        }
    }

    /// Returns the units that can still be debited. The usage may exceed the capacity by at most
    /// one quota, unless it is money.
    fn debitable(&self, now: u64) -> u64 {
        let max = capacity(&self.spec) + self.spec.quota;
        match self.spec.kind {
            Kind::Concurrency => 0,
            _ if self.is_uncapped => u64::MAX,
            Kind::Window | Kind::Fixed(_) => max.saturating_sub(self.own_used(0, now)),
            Kind::Bucket => {
                let scale = u128::from(window_us(&self.spec));
                u64::try_from((u128::from(max) * scale).saturating_sub(self.backlog(now)) / scale)
                    .unwrap()
            }
        }
    }

    /// Checks the algorithm's bound on the granted units, for every interval that ends with the
    /// last grant.
    fn check_bound(&self) {
        let Some((now, _, _)) = self.grants.last().copied() else { return };
        let window = window_us(&self.spec);
        let mut sum: u128 = 0;

        for (at, _, units) in self.grants.iter().rev() {
            sum += u128::from(*units);
            let max = match self.spec.kind {
                Kind::Concurrency => return,
                Kind::Window if now - at >= window => return,
                Kind::Window | Kind::Fixed(_) => u128::from(self.spec.quota) * u128::from(window),
                Kind::Bucket => {
                    u128::from(max_cost(&self.spec)) * u128::from(window)
                        + u128::from(self.spec.quota) * u128::from(now - at)
                }
            };
            assert!(
                sum * u128::from(window) <= max,
                "{sum} were granted from {at} to {now} under {:?}",
                self.spec
            );
        }
    }

    /// Applies a new spec, and carries over the usage.
    pub fn respec(&mut self, spec: Limit, now: u64, level: u32) {
        self.is_uncapped = level > 9 && spec.cost == Cost::Spend;
        let old = std::mem::replace(&mut self.spec, spec);
        self.grants.clear();
        let new = self.spec.clone();
        let quota = HistoryEntry::Quota { quota: new.quota };
        let same_window = old.window_ms == new.window_ms;
        let before = Self { spec: old.clone(), debited: None, ..self.clone() };
        // Provider feedback is valid only for the same window length, and its debits only for the
        // same algorithm too.
        self.provider_limit.take_if(|_| !same_window || new.kind == Kind::Concurrency);
        self.debited.take_if(|_| !same_window || old.kind != new.kind);
        self.debited_mut(now).into_iter().for_each(|debited| debited.respec(new.clone(), now, 0));

        let carried = match (old.kind, new.kind) {
            (Kind::Bucket, Kind::Bucket) | (Kind::Window, Kind::Window) if same_window => {
                self.history.push((now, quota));
                return;
            }
            (Kind::Concurrency, Kind::Concurrency) => return,
            (Kind::Fixed(_), _) if before.calendar() == self.calendar() => return,
            (Kind::Bucket, Kind::Bucket) => {
                let scaled = before.backlog(now) * u128::from(window_us(&new));
                vec![(
                    now,
                    HistoryEntry::Carry { scaled: scaled.div_ceil(u128::from(window_us(&old))) },
                )]
            }
            (Kind::Window, Kind::Window) => {
                let segment_us = window_us(&old).div_ceil(64);
                // A window knows only the segment of a charge, so assume its latest possible time.
                let latest = |at: u64| ((at / segment_us) * segment_us + segment_us - 1).min(now);
                let live_charges = before.live_charges(now).into_iter();
                live_charges
                    .map(|(at, _, units)| (latest(at), HistoryEntry::Charge { lease: None, units }))
                    .collect()
            }
            (Kind::Concurrency, _) | (_, Kind::Concurrency) => Vec::new(),
            _ => vec![(now, HistoryEntry::Charge { lease: None, units: before.used(0, now) })],
        };

        self.history_id += 1;
        (self.ended, self.returned) = (Vec::new(), 0);
        self.history = vec![(now, quota)];
        self.history.extend(carried);
        self.history.sort_by_key(|(at, _)| *at);
    }
}

/// Refunds units to a bucket. The newest charge shrinks directly. A refund of any other charge is
/// taken from the front, as if it had drained.
fn refund_to_bucket(queue: &mut Vec<(Option<usize>, u128)>, lease: usize, scaled: u128) {
    match queue.iter_mut().rev().find(|(_, left)| *left > 0) {
        Some((owner, left)) if *owner == Some(lease) => *left -= scaled,
        _ => drain(queue, scaled),
    }
}

fn drain(queue: &mut Vec<(Option<usize>, u128)>, mut scaled: u128) {
    while scaled > 0 && !queue.is_empty() {
        let drained = queue[0].1.min(scaled);
        queue[0].1 -= drained;
        scaled -= drained;
        if queue[0].1 == 0 {
            queue.remove(0);
        }
    }
}
