//! Classifies a provider's errors: whether waiting helps, and for how long.

use hyper::HeaderMap;
use ratequeue_api::client::Outcome;
use serde::Deserialize;
use serde_json::Value;

use super::json::{contains, counts, select, strings};
use super::time::{self, DAY_MS, SECOND_MS};
use super::{DATA, ERROR_HEADER, Provider, header};

/// The places of an error object, and of its parts.
#[derive(Debug, Deserialize)]
pub(super) struct ErrorPaths {
    roots: Vec<String>,
    status: Vec<String>,
    names: Vec<String>,
    statuses: Vec<NamedStatus>,
    overloaded: Vec<u16>,
    delay: String,
}

#[derive(Debug, Deserialize)]
struct NamedStatus {
    contains: Vec<String>,
    status: u16,
}

#[derive(Debug, Deserialize)]
pub(super) struct Rule {
    status: Vec<u16>,
    header: Option<String>,
    equals: Option<String>,
    #[serde(default)]
    paths: Vec<String>,
    #[serde(default)]
    contains: Vec<String>,
    outcome: Outcome,
    until: Option<String>,
    delay_ms: Option<u64>,
}

impl Rule {
    fn matches(&self, status: u16, headers: &HeaderMap, error: &Value) -> bool {
        let has_header = |name: &String| {
            headers.get(name).is_some_and(|value| self.equals.as_ref().is_none_or(|v| value == v))
        };
        self.status.contains(&status)
            && self.header.as_ref().is_none_or(has_header)
            && (self.paths.is_empty() || contains(error, &self.paths, &self.contains))
    }
}

/// Returns every path that is read of an event with an error. The event may be the error itself.
pub(super) fn paths() -> impl Iterator<Item = &'static str> {
    let ErrorPaths { roots, status, names, delay, .. } = &DATA.errors;
    let of_rules = DATA.rejections.values().flatten().flat_map(|rule| &rule.paths);
    let paths = [roots, status, names].into_iter().flatten().chain(of_rules);
    paths.chain([delay, &DATA.violations.path]).map(String::as_str).chain(["type"])
}

/// Returns the error object of a body, or of an event in a stream.
pub(super) fn error_in(event: &Value, status: u16) -> Option<&Value> {
    let mut nested = DATA.errors.roots.iter().flat_map(|root| select(event, root));
    let is_error = status >= 400 || event.get("type").is_some_and(|kind| kind == "error");
    nested.find(|value| value.is_object()).or(is_error.then_some(event))
}

/// Returns the status that an error inside a 2xx response would have had on its own.
pub(super) fn status_of(error: &Value) -> u16 {
    let paths = &DATA.errors;
    let stated = counts(error, &paths.status).find(|status| (400..600).contains(status));
    let named = || paths.statuses.iter().find(|each| contains(error, &paths.names, &each.contains));
    let stated = stated.and_then(|status| status.try_into().ok());
    stated.or_else(|| Some(named()?.status)).unwrap_or(500)
}

/// Returns true if the provider is overloaded. Another RateQueue proxy on the way is not the provider.
pub(super) fn is_overload(status: u16, headers: &HeaderMap) -> bool {
    DATA.errors.overloaded.contains(&status) && !headers.contains_key(ERROR_HEADER)
}

/// Returns the delay that an error's body asks for.
pub(super) fn delay_in(error: &Value) -> Option<u64> {
    time::duration(strings(error, &DATA.errors.delay).next()?)
}

/// Returns the outcome of an error, and the delay that a throttled request is asked to wait.
pub(super) fn classify(
    provider: &Provider,
    status: u16,
    headers: &HeaderMap,
    error: &Value,
    now_ms: u64,
) -> (Outcome, Option<u64>) {
    let lists = provider.rejections.iter().filter_map(|name| DATA.rejections.get(name));
    let rule = lists.flatten().find(|rule| rule.matches(status, headers, error));
    let Some(rule) = rule.filter(|rule| rule.outcome == Outcome::Throttled) else {
        return (Outcome::Failed, None);
    };
    let retry_after = header(headers, "retry-after");
    let until = rule.until.as_ref().and_then(|name| time::number(header(headers, name), SECOND_MS));
    let delays = [
        time::number(header(headers, "retry-after-ms"), 1),
        time::number(retry_after, SECOND_MS),
        time::http_date(retry_after).map(|date| date.saturating_sub(now_ms)),
        delay_in(error),
        until.map(|until| until.saturating_sub(now_ms)),
        rule.delay_ms,
    ];
    (Outcome::Throttled, delays.into_iter().flatten().find(|ms| *ms > 0).map(|ms| ms.min(DAY_MS)))
}
