//! The random steps for the billing of level 10: budget names without a fallback, earmarks, paid
//! work, and releases that state the parts of their bill.

use std::collections::BTreeMap;

use rand::RngExt;
use ratequeue_limiter::LEVEL_EDITS;

use super::dice::Dice;
use super::{Acquire, Load, Report, Terms};

type Parts = &'static [(&'static str, u64)];

const ENTRIES: [&str; 7] = [
    "t:{lane}",
    "t:{lane}",
    "t:{metadata.user}",
    "t:{lane=a}",
    "t:{metadata.user=a}/x",
    "t:{metadata.user}:{lane=b}",
    "t:{metadata.user=b}:{lane}.x",
];
const PRICED_BY: [&[&str]; 4] = [&[], &["characters", "one"], &["seconds"], &["seconds", "input"]];
const PAID: [&[&str]; 4] = [&[], &["team"], &["t:a", "t:default"], &["team", "t:a", "t:default"]];
/// Pairs of `billed` and a possible `estimated_part`.
const BILLS: [(Parts, Parts); 7] = [
    (&[("input", 3), ("output", 3)], &[("output", 2)]),
    (&[("input", 1), ("cache_read", 3)], &[("cache_read", 3), ("input", 1)]),
    (&[("priority_input", 3), ("priority_output", 1)], &[("priority_input", 1)]),
    (&[("input", 1), ("flex_cache_write_1h", 2), ("audio_cache_read", 1)], &[("input", 1)]),
    (&[("output", 1), ("searches", 1), ("file_searches", 2)], &[("searches", 1)]),
    (&[("seconds", 2), ("characters", 5), ("tool_calls", 1)], &[("seconds", 1)]),
    (&[("input", 2), ("gpu_seconds", 1)], &[("input", 1)]),
];

impl Dice {
    /// Returns true if a request names its lane even if that is `default`. This draws no random
    /// number, so it applies to all sequences.
    pub fn names_lane(&self, request: u64) -> bool {
        self.level >= LEVEL_EDITS && !request.is_multiple_of(5)
    }

    /// Replaces half of the budget entries with the newer forms.
    pub fn entry_or(&mut self, entry: &'static str) -> &'static str {
        if self.features.terms && self.one_in(2) { self.pick(&ENTRIES) } else { entry }
    }

    /// Adds prices of dimensions that only reports have, or leaves only the fee.
    pub fn vary_prices(&mut self, prices: &mut BTreeMap<&'static str, u64>) {
        let Some(&rate) = prices.values().max().filter(|_| self.features.terms) else { return };
        for key in ["priority_input", "cache_write", "searches", "seconds"] {
            prices.extend(self.one_in(3).then_some((key, 2 * rate)));
        }
        if self.one_in(12) {
            *prices = [("one", rate)].into();
        }
    }

    /// Draws the terms of an acquire, also of a retry.
    pub fn with_terms(&mut self, mut acquire: Acquire) -> Acquire {
        if self.features.terms {
            let most = [3, 12, 2].map(|end| self.rng.random_range(0..end));
            let has_dimensions = matches!(acquire.load, Load::Map { .. });
            acquire.terms = Terms {
                earmark: (has_dimensions && !self.one_in(6)).then_some(most),
                priced_by: self.one_in(10).then(|| self.pick(&PRICED_BY)),
                paid: self.one_in(10).then(|| self.pick(&PAID)),
            };
        }
        acquire
    }

    /// Occasionally picks a user whose name must be escaped before another placeholder.
    pub fn user_or(&mut self, user: &'static str) -> &'static str {
        if self.features.terms && self.one_in(6) { "a:%" } else { user }
    }

    /// Adds the fields with which a release states its bill.
    pub fn with_statement(&mut self, mut report: Report) -> Report {
        if !self.features.terms || report.is_unused {
            return report;
        }
        if self.one_in(2) {
            let (billed, guessed) = self.pick(&BILLS);
            report.billed = Some(billed);
            report.estimated_part = self.one_in(2).then_some(guessed);
        }
        if self.one_in(5) {
            let spend = self.rng.random_range(0..9);
            report.spend = Some(spend);
            report.estimated_spend = self.one_in(3).then(|| self.rng.random_range(0..=spend));
        }
        report.paid = self.one_in(8).then(|| self.pick(&PAID));
        report
    }
}
