//! The provider's quotas, as its headers and errors describe them, and the limits that they apply
//! to.

use std::collections::BTreeMap;

use hyper::HeaderMap;
use ratequeue_api::feedback::Observation;
use serde::Deserialize;
use serde_json::Value;

use super::errors::delay_in;
use super::json::{is_digits, parse_count, select, strings};
use super::limits::Limit;
use super::time::{self, DAY_MS, HOUR_MS, MINUTE_MS, SECOND_MS};
use super::{DATA, Provider, header};

/// Violations that are read of one error.
const VIOLATIONS_MAX: usize = 64;

#[derive(Debug, Deserialize)]
pub(super) struct Unit {
    costs: Vec<String>,
    /// A smaller `limit` is taken for a fault.
    limit_min: u64,
}

/// The headers of one quota.
#[derive(Debug, Deserialize)]
pub(super) struct Headers {
    name: Names,
    unit: String,
    window_ms: u64,
    reset: Option<ResetForm>,
    #[serde(default)]
    or_day: bool,
    scope: Option<Scope>,
}

#[derive(Debug, Deserialize)]
#[serde(from = "String")]
struct Names {
    remaining: String,
    limit: String,
    reset: String,
    period: String,
}

impl From<String> for Names {
    fn from(pattern: String) -> Self {
        let [remaining, limit, reset, period] =
            ["remaining", "limit", "reset", "renewalperiod"].map(|part| pattern.replace('*', part));
        Self { remaining, limit, reset, period }
    }
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ResetForm {
    Duration,
    Date,
    Unix,
}

/// A header that names which of several quotas the others describe.
#[derive(Debug, Deserialize)]
struct Scope {
    header: String,
    default: String,
    window_ms: BTreeMap<String, u64>,
}

/// The exhausted quotas in the error of a 429, in Google's format.
#[derive(Debug, Deserialize)]
pub(super) struct Violations {
    pub path: String,
    id: String,
    limit: String,
    units: Vec<NamedUnit>,
    windows: Vec<NamedWindow>,
}

#[derive(Debug, Deserialize)]
struct NamedUnit {
    contains: String,
    unit: String,
}

#[derive(Debug, Deserialize)]
struct NamedWindow {
    contains: String,
    window_ms: u64,
}

/// The state of one of the provider's quotas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quota {
    unit: &'static str,
    window_ms: u64,
    remaining: u64,
    limit: Option<u64>,
    reset_ms: Option<u64>,
    /// False if the quota says nothing about limits with a shorter window.
    bounds_shorter: bool,
}

impl Quota {
    /// Returns the tokens that are in use, if this is a quota of tokens with a known limit.
    pub(super) fn tokens_spent(&self) -> Option<u64> {
        self.limit.filter(|_| self.unit == "tokens")?.checked_sub(self.remaining)
    }

    pub(super) fn tokens_left(&self) -> Option<u64> {
        (self.unit == "tokens").then_some(self.remaining)
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.remaining == 0
    }

    fn applies_to(&self, limit: &Limit) -> bool {
        let window_ms = limit.window_ms();
        limit.is_rate()
            && (window_ms == self.window_ms || (self.bounds_shorter && window_ms < self.window_ms))
            && DATA.units.get(self.unit).is_some_and(|unit| unit.costs.contains(&limit.cost))
    }
}

/// Returns the tightest of the quotas that apply to a limit.
pub fn observe(quotas: &[Quota], limit: &Limit) -> Option<Observation> {
    let applying = || quotas.iter().filter(|quota| quota.applies_to(limit));
    let tightest = applying().min_by_key(|quota| quota.remaining)?;
    let same_window = applying().filter(|quota| quota.window_ms == limit.window_ms());
    let mut observation = Observation::new(tightest.remaining);
    observation.limit = same_window.filter_map(|quota| quota.limit).min();
    observation.reset_ms = tightest.reset_ms;
    Some(observation)
}

/// The facts besides its headers that the quotas of a response depend on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Context<'a> {
    pub resource: &'a str,
    /// False for a server that is only compatible with the provider.
    pub is_identified: bool,
    pub now_ms: u64,
}

pub(super) fn in_headers(provider: &Provider, headers: &HeaderMap, context: Context) -> Vec<Quota> {
    let lists = provider.headers.iter().filter_map(|name| DATA.headers.get(name));
    lists.flatten().filter_map(|entry| entry.read(headers, context)).collect()
}

impl Headers {
    fn read(&'static self, headers: &HeaderMap, context: Context) -> Option<Quota> {
        let remaining = parse_remaining(header(headers, &self.name.remaining))?;
        let mut window_ms = self.scoped_window(headers, context.resource)?;
        let mut limit = parse_limit(header(headers, &self.name.limit), &self.unit, remaining);
        let mut reset_ms = self.reset_ms(header(headers, &self.name.reset), context.now_ms);

        let period_ms = parse_count(header(headers, &self.name.period)).map(|s| s * SECOND_MS);
        if let Some(period_ms @ 1..=DAY_MS) = period_ms {
            window_ms = period_ms;
        } else if let (true, Some(reset_ms), Some(limit)) = (self.or_day, reset_ms, limit)
            && (context.is_identified || reset_ms > 2 * MINUTE_MS)
            && refills_in_a_day(reset_ms, limit, remaining)
        {
            window_ms = DAY_MS;
        }

        if reset_ms.is_some_and(|reset_ms| reset_ms > 2 * window_ms) {
            // Where only the reset shows the window, the limit may be that of any window.
            (limit, reset_ms) = (limit.filter(|_| !self.or_day), None);
        }
        // Without a reset, a faulty header could close the resource for a whole long window.
        let reset_ms = reset_ms.or((window_ms > MINUTE_MS).then_some(MINUTE_MS));
        let reset_ms = reset_ms.map(|ms| clamp_reset(ms, window_ms));
        let unit = &self.unit;
        Some(Quota { unit, window_ms, remaining, limit, reset_ms, bounds_shorter: true })
    }

    /// Returns the window, or `None` for a quota that the resource does not stand for.
    fn scoped_window(&self, headers: &HeaderMap, resource: &str) -> Option<u64> {
        let Some(scope) = &self.scope else { return Some(self.window_ms) };
        let name = header(headers, &scope.header);
        if name.is_empty() || name == scope.default {
            return Some(self.window_ms);
        }
        resource.contains(name).then(|| *scope.window_ms.get(name).unwrap_or(&self.window_ms))
    }

    fn reset_ms(&self, text: &str, now_ms: u64) -> Option<u64> {
        match self.reset? {
            ResetForm::Duration => time::duration(text),
            ResetForm::Date => Some(time::rfc_3339(text)?.saturating_sub(now_ms)),
            ResetForm::Unix => Some(time::number(text, SECOND_MS)?.saturating_sub(now_ms)),
        }
    }
}

/// The reset of a token bucket is the time that it needs to refill what was used, so it implies
/// the window.
fn refills_in_a_day(reset_ms: u64, limit: u64, remaining: u64) -> bool {
    let window_ms = reset_ms as f64 * limit as f64 / (limit - remaining) as f64;
    ((10 * HOUR_MS) as f64..=(48 * HOUR_MS) as f64).contains(&window_ms)
}

pub(super) fn in_error(error: &Value) -> Vec<Quota> {
    let rules = &DATA.violations;
    let read = |violation| {
        let id = strings(violation, &rules.id).next()?;
        let unit = &rules.units.iter().find(|each| id.contains(&each.contains))?.unit;
        let window_ms = rules.windows.iter().find(|each| id.contains(&each.contains))?.window_ms;
        let limit = strings(violation, &rules.limit).find_map(|text| parse_limit(text, unit, 0));
        // The delay of a daily quota is that of the next minute, and not of its reset.
        let delay_ms = delay_in(error).filter(|_| window_ms == MINUTE_MS);
        let reset_ms = delay_ms.map(|ms| clamp_reset(ms, window_ms));
        Some(Quota { unit, window_ms, remaining: 0, limit, reset_ms, bounds_shorter: false })
    };
    select(error, &rules.path).into_iter().take(VIOLATIONS_MAX).filter_map(read).collect()
}

/// Azure sends -1 for a limit that it does not track. LiteLLM's counters go below zero.
fn parse_remaining(text: &str) -> Option<u64> {
    match text.strip_prefix('-') {
        Some(digits) => (is_digits(digits) && digits != "1").then_some(0),
        None => parse_count(text),
    }
}

fn parse_limit(text: &str, unit: &str, remaining: u64) -> Option<u64> {
    let limit_min = DATA.units.get(unit)?.limit_min;
    parse_count(text).filter(|limit| *limit >= remaining.max(limit_min))
}

fn clamp_reset(reset_ms: u64, window_ms: u64) -> u64 {
    reset_ms.max(SECOND_MS).min(window_ms)
}
