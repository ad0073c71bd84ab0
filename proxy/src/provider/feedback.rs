//! Translation of a provider's status, headers and error body into feedback.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use hyper::HeaderMap;
use ratequeue_api::client::{Outcome, Report};
use serde::Deserialize;
use serde_json::Value;

use super::Provider;
use super::json::strings;

const DELAY_MS_MAX: f64 = 86_400_000.0;

/// The parts of a resource's limit that the proxy uses. Unknown fields and values are tolerated.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Limit {
    pub kind: String,
    pub cost: String,
    pub quota: u64,
    pub(super) window_ms: u64,
    pub(super) period: String,
}

impl Limit {
    /// Returns the window of a rate limit, or the nominal length of its calendar period.
    pub fn window_ms(&self) -> u64 {
        match self.period.as_str() {
            "minute" => 60_000,
            "hour" => 3_600_000,
            "day" => 86_400_000,
            "week" => 7 * 86_400_000,
            "month" => 31 * 86_400_000,
            _ => self.window_ms,
        }
    }
}

pub type Limits = BTreeMap<String, Limit>;

#[derive(Debug, Deserialize)]
pub(super) struct Header {
    name: String,
    #[serde(flatten)]
    filter: Filter,
}

#[derive(Debug, Deserialize)]
struct Filter {
    costs: Vec<String>,
    window_ms: u64,
}

impl Filter {
    fn has_cost_of(&self, limit: &Limit) -> bool {
        limit.kind == "rate" && self.costs.contains(&limit.cost)
    }
}

#[derive(Debug, Deserialize)]
pub(super) struct Rule {
    status: Vec<u16>,
    header: Option<String>,
    equals: Option<String>,
    path: Option<String>,
    #[serde(default)]
    contains: Vec<String>,
    outcome: String,
    exhausts: Option<Filter>,
}

impl Rule {
    fn matches(&self, status: u16, headers: &HeaderMap, body: &Value) -> bool {
        let has_header = |name: &String| {
            headers.get(name).is_some_and(|value| self.equals.as_ref().is_none_or(|v| value == v))
        };
        let has_text = |path: &String| {
            strings(body, path).any(|text| self.contains.iter().any(|part| text.contains(part)))
        };
        self.status.contains(&status)
            && self.header.as_ref().is_none_or(has_header)
            && self.path.as_ref().is_none_or(has_text)
    }
}

/// Returns a header's value, or an empty string if it is missing or not ASCII.
pub fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

impl Provider {
    /// Returns true if feedback depends on the resource's limits.
    pub fn uses_limits(&self) -> bool {
        !self.headers.is_empty() || self.rejections.iter().any(|rule| rule.exhausts.is_some())
    }

    /// Maps the rate-limit headers to the resource's limits.
    pub fn observe(&self, headers: &HeaderMap, limits: &Limits) -> Report {
        let mut report = Report::default();
        for Header { name, filter } in &self.headers {
            let text = Some(header(headers, name)).filter(|text| is_digits(text));
            let Some(remaining @ ..0x20_0000_0000_0000) = text.and_then(|t| t.parse().ok()) else {
                continue;
            };
            let applies = |l: &Limit| filter.has_cost_of(l) && l.window_ms() <= filter.window_ms;
            let names = limits.iter().filter(|(_, limit)| applies(limit));
            report.observed.extend(names.map(|(name, _)| (name.clone(), remaining)));
        }
        report
    }

    /// Classifies an error response, or an error event in a stream with the status 200.
    pub fn classify(
        &self,
        status: u16,
        headers: &HeaderMap,
        body: &Value,
        limits: &Limits,
        now: SystemTime,
    ) -> Report {
        // The headers of a stream were reported when they arrived, and are stale now.
        let mut report =
            if status < 400 { Report::default() } else { self.observe(headers, limits) };
        let rule = self.rejections.iter().find(|rule| rule.matches(status, headers, body));
        if let Some(filter) = rule.and_then(|rule| rule.exhausts.as_ref()) {
            let applies = |l: &Limit| filter.has_cost_of(l) && l.window_ms() >= filter.window_ms;
            let names = limits.iter().filter(|(_, limit)| applies(limit));
            report.observed.extend(names.map(|(name, _)| (name.clone(), 0)));
        }
        if rule.is_some_and(|rule| rule.outcome == "throttled") {
            report.throttled(self.delay_ms(headers, body, now))
        } else {
            report.outcome(Outcome::Failed)
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "clamped to one day")]
    fn delay_ms(&self, headers: &HeaderMap, body: &Value, now: SystemTime) -> Option<u64> {
        let unix_ms = |time: SystemTime| {
            time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as f64
        };
        let retry_after = header(headers, "retry-after");
        let ms = decimal(header(headers, "retry-after-ms"), 0)
            .or_else(|| decimal(retry_after, 3))
            .or_else(|| Some(unix_ms(httpdate::parse_http_date(retry_after).ok()?) - unix_ms(now)))
            .or_else(|| {
                strings(body, self.retry_delay_path.as_ref()?)
                    .find_map(|text| decimal(text.strip_suffix('s')?, 3))
            })
            .or_else(|| {
                Some(decimal(header(headers, self.reset_header.as_ref()?), 3)? - unix_ms(now))
            })?;
        Some(ms.ceil().clamp(0.0, DELAY_MS_MAX) as u64)
    }
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Parses digits with an optional fraction, and scales them by a power of ten without rounding.
fn decimal(text: &str, exponent: u8) -> Option<f64> {
    text.splitn(2, '.').all(is_digits).then(|| format!("{text}e{exponent}").parse().ok())?
}
