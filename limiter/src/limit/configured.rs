//! A limit as it is configured, whatever its pace: its counter, and the admitted meter of its gate.

use crate::limit::gate::Tally;
use crate::limit::part::{Reserve, Whole};
use crate::limit::{Fit, Limit};
use crate::model::time::LogTime;

impl Limit<'_> {
    fn admitted(&self) -> Option<&Tally> {
        Some(&self.gate()?.meters.as_ref()?.admitted)
    }

    /// The time at which `needed` fits beside the unused part of some reserves.
    pub fn configured_fit(&self, needed: u64, reserves: &[Reserve<'_>], from: LogTime) -> Fit {
        if needed == 0 {
            return Fit::ALWAYS;
        }
        let (rule, usage) = (self.spec.rule, &self.counter.usage);
        let own = usage.fit(rule, self.needed_of_counter(needed), self.reserved);
        let alone = self.admitted().map_or(own, |meter| meter.fit(needed, self.reserved).max(own));
        if reserves.is_empty() {
            return alone;
        }
        let whole = match self.admitted() {
            Some(meter) => Whole::unpaced(&meter.usage, meter.rule, true),
            None => Whole::unpaced(usage, rule, self.spec.overdraft),
        };
        whole.search(reserves, needed, self.reserved, from).max(alone)
    }

    /// Like [`Limit::fits_in_us`], without the pace.
    pub fn configured_in_us(&self, amount: u128, now: LogTime) -> Option<u64> {
        let amount = amount.saturating_add(self.reserved.into());
        let own_us = self.counter.usage.fits_in_us(self.spec.rule, amount, now)?;
        let meter_us = self.admitted().and_then(|it| it.usage.fits_in_us(it.rule, amount, now));
        Some(own_us.max(meter_us.unwrap_or(0)))
    }
}
