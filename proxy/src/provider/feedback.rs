//! The content of a report to the server.

use std::collections::BTreeMap;

use ratequeue_api::client::{Outcome, Report};
use ratequeue_api::feedback::Observation;
use ratequeue_api::lease::Load;

use super::bill::{INPUT, Items};
use super::caps::Caps;
use super::limits::Limits;
use super::quota::{self, Quota};
use super::request::Tokens;
use super::usage::Usage;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Feedback {
    pub used: Usage,
    /// The charge for the resource's limits, if it is not `used`.
    pub counted: Option<Tokens>,
    /// The longest window to which `counted` applies, if the resource has a longer one.
    pub counted_window_ms: Option<u64>,
    pub outcome: Outcome,
    /// True if the provider has responded that it is overloaded.
    pub(super) is_overloaded: bool,
    /// True if the response has not ended, so that its outcome is unknown.
    pub(super) is_early: bool,
    pub retry_after_ms: Option<u64>,
    /// True if a complete response to a prompt had no usage in a known format.
    pub lacks_usage: bool,
    /// True if a successful response to a prompt has finished without the provider's count.
    pub is_inexact: bool,
    /// True if the whole usage is a guess.
    pub(super) is_estimated: bool,
    pub(super) billed: Option<BTreeMap<String, u64>>,
    pub(super) estimated_part: Option<BTreeMap<String, u64>>,
    /// True if not even the fee is owed.
    pub(super) is_free: bool,
    pub(super) quotas: Vec<Quota>,
    /// The estimate that was acquired.
    pub(super) load: Tokens,
    /// True if the report must refund a reservation, even if the usage is unknown.
    pub(super) ends_reservation: bool,
    /// The usage of a load of 1, if it is reported.
    pub(super) unit_usage: Option<u64>,
}

impl Feedback {
    /// Maps the provider's quotas to the resource's limits.
    pub fn observations<'a>(
        &'a self,
        limits: &'a Limits,
    ) -> impl Iterator<Item = (&'a String, Observation)> {
        limits.iter().filter_map(|(name, limit)| Some((name, quota::observe(&self.quotas, limit)?)))
    }

    /// Returns `used`, with the load for each unknown dimension.
    pub(super) fn charge(&self) -> Tokens {
        let input = self.used.input.unwrap_or(self.load.input);
        let output = self.used.output.unwrap_or(self.load.output);
        Caps::default().apply(Tokens { input, output })
    }

    /// Bills no units, as for a request that the provider has refused.
    pub(super) fn bill_nothing(&mut self) {
        self.billed = Some(nothing());
    }

    /// Bills a request that may have been served. After a response, only the guessed part stays an
    /// estimate. Without one, even the fee is uncertain.
    pub(super) fn bill(&mut self, items: Option<Items>, has_response: bool) {
        let Some(Items { billed, guessed }) = items else {
            self.is_estimated = true;
            return;
        };
        self.billed = Some(billed);
        if has_response {
            let unknown = std::mem::take(&mut self.is_estimated).then(nothing);
            self.estimated_part = Some(guessed).filter(|it| !it.is_empty()).or(unknown);
        }
    }

    pub fn report(&self, limits: &Limits) -> Report {
        let mut report = Report::default();
        if let Some(units) = self.unit_usage {
            report.used = Some(Load::One(units));
        } else if self.used != Usage::UNKNOWN || self.ends_reservation {
            // Unknown dimensions repeat their load, as the other clients do.
            report.used = Some(as_load(self.charge()));
        }
        report.counted = self.counted.map(as_load);
        report.counted_window_ms = self.counted_window_ms;
        report.billed.clone_from(&self.billed);
        report.estimated_part.clone_from(&self.estimated_part);
        report.spend = self.is_free.then_some(0);
        report.estimated = self.is_estimated.then_some(true);
        // Even a plain success is reported, because only evidence raises an open quota.
        report.outcome = (!self.is_early).then_some(self.outcome);
        report.overloaded = self.is_overloaded;
        report.retry_after_ms = self.retry_after_ms;
        self.observations(limits)
            .fold(report, |report, (name, each)| report.observation(name, each))
    }
}

/// The server takes no empty map.
fn nothing() -> BTreeMap<String, u64> {
    [(INPUT.to_owned(), 0)].into()
}

fn as_load(Tokens { input, output }: Tokens) -> Load {
    Load::Map([("input".to_owned(), input), ("output".to_owned(), output)].into())
}
