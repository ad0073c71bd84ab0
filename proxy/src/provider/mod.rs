//! Provider behavior, interpreted from the data that all RateQueue clients share.
//! `sdk/conformance/providers.md` defines the meaning of that data.
//!
//! ```text
//!   route.rs         the profile of a request, and when its load of 1 is wrong
//!   request.rs       the model and the prompt of a request
//!   estimate.rs      its load, learned per resource
//!   earmark.rs       the most that it can use
//!   work.rs          paid work that is not counted in tokens
//!   stream_usage.rs  asking a chat stream for its usage
//!   evidence.rs      whether the provider counts the maximum output
//!   caps.rs          the largest load that a resource can grant
//!   attempt.rs       the feedback for one request and its response
//!   feedback.rs      the report that carries it
//!   meter.rs         the events of a response body
//!   usage.rs         the token counts in an event
//!   bill.rs          the same counts, as the provider bills them
//!   counters.rs      a bill's further dimensions, such as searches, and its service tier
//!   errors.rs        the outcome and the delay of an error
//!   bedrock.rs       the paths, output weights and binary streams of Amazon Bedrock
//!   quota.rs         rate-limit headers, and the limits that they apply to
//! ```

pub mod attempt;
mod bedrock;
mod bill;
mod caps;
#[cfg(test)]
mod cases;
mod counters;
mod decode;
pub mod earmark;
mod errors;
pub mod estimate;
mod evidence;
pub mod feedback;
pub mod fuzz;
mod json;
pub mod limits;
pub mod maximum;
mod meter;
mod quota;
pub mod request;
pub mod route;
pub mod stream_usage;
#[cfg(test)]
mod sweep;
mod time;
mod usage;
mod work;

use std::collections::BTreeMap;
use std::sync::LazyLock;

pub use decode::is_supported_encoding;
use hyper::HeaderMap;
use serde::Deserialize;
use serde_json::Value;

/// Marks a response as RateQueue's own, and has the code of its error.
pub const ERROR_HEADER: &str = "ratequeue-error";

#[expect(clippy::expect_used, reason = "the file is embedded, and the tests parse it")]
static DATA: LazyLock<Data> = LazyLock::new(|| {
    serde_json::from_str(include_str!("../../../sdk/conformance/providers.json"))
        .expect("providers.json is valid")
});

#[derive(Debug, Deserialize)]
struct Data {
    detect: Vec<route::UrlRule>,
    detect_by_agent: Vec<route::AgentRule>,
    detect_for_tokens: Vec<route::UrlRule>,
    token_limits: Vec<String>,
    estimate: EstimateRules,
    usage: usage::UsagePaths,
    billing: bill::BillingPaths,
    stream_usage: stream_usage::Rules,
    formats: BTreeMap<String, Format>,
    plain_error: Value,
    final_retry_after_max_ms: u64,
    units: BTreeMap<String, quota::Unit>,
    headers: BTreeMap<String, Vec<quota::Headers>>,
    violations: quota::Violations,
    errors: errors::ErrorPaths,
    rejections: BTreeMap<String, Vec<errors::Rule>>,
    bedrock: bedrock::Rules,
    providers: BTreeMap<String, Provider>,
}

#[derive(Debug, Deserialize)]
struct EstimateRules {
    bytes_per_token: u64,
    skip_keys: Vec<String>,
    binary_keys: Vec<String>,
    binary_bytes: u64,
    cache_key: String,
    size_classes: Vec<u64>,
    samples: usize,
    lane_series_max: usize,
    sample_max: u64,
    initial_output: u64,
    earmark_output: u64,
    initial_permille: u64,
    initial_cached_permille: u64,
    early_input_excess: u64,
    model_after: Vec<String>,
    not_models: Vec<String>,
    not_prompts: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct Format {
    generate: Vec<String>,
    embed: Vec<String>,
    starts: Vec<String>,
    outlasts: Vec<String>,
    input: Vec<String>,
    schemas: Vec<String>,
    hidden_input: Vec<String>,
    max_output: Vec<String>,
    choices: Vec<String>,
    input_first: bool,
    stream_text: Vec<String>,
    error: Value,
}

#[derive(Debug, Default, Deserialize)]
pub struct Provider {
    format: Option<String>,
    counts_cached: bool,
    /// Names of lists in [`Data::headers`].
    headers: Vec<String>,
    /// Names of lists in [`Data::rejections`].
    rejections: Vec<String>,
    identity: Option<Identity>,
    /// Replaces [`EstimateRules::model_after`].
    model_after: Option<Vec<String>>,
    /// The ends of the paths that do not count against their model's quotas.
    #[serde(default)]
    limited_separately: Vec<String>,
    /// The statuses of the responses that count against no quota.
    #[serde(default)]
    uncounted: Vec<u16>,
    #[serde(default)]
    reserves: Vec<request::Reservation>,
}

/// The marks that tell a provider from servers that are only compatible with it.
#[derive(Debug, Deserialize)]
struct Identity {
    host: String,
    header: String,
}

impl Provider {
    pub fn names() -> impl Iterator<Item = &'static str> {
        DATA.providers.keys().map(String::as_str)
    }

    /// Returns a profile. An unknown name has one without any rules.
    pub fn named(name: &str) -> &'static Self {
        static EMPTY: LazyLock<Provider> = LazyLock::new(Provider::default);
        DATA.providers.get(name).unwrap_or(&EMPTY)
    }

    /// Returns true if estimates or feedback depend on the resource's limits.
    pub fn uses_limits(&self) -> bool {
        self.format.is_some() || !self.headers.is_empty()
    }

    fn format(&self) -> Option<&'static Format> {
        DATA.formats.get(self.format.as_ref()?)
    }

    /// Returns true if a POST to this path starts work that continues after the response.
    fn outlasts(&self, path: &str) -> bool {
        self.format().is_some_and(|format| format.outlasts.iter().any(|end| path.ends_with(end)))
    }

    /// Formats one of RateQueue's own errors as the provider would.
    pub fn error_body(&self, status: u16, code: &str, message: &str) -> Value {
        fn fill(value: &mut Value, fields: &[(&str, Value)]) {
            if let Some((_, field)) = fields.iter().find(|(name, _)| value == name) {
                value.clone_from(field);
            } else if let Some(members) = value.as_object_mut() {
                members.values_mut().for_each(|member| fill(member, fields));
            }
        }
        let mut body = self.format().map_or(&DATA.plain_error, |format| &format.error).clone();
        let fields =
            [("$status", status.into()), ("$code", code.into()), ("$message", message.into())];
        fill(&mut body, &fields);
        body
    }
}

/// Returns true if a request only reads, and so needs no price.
pub fn is_read(method: &str) -> bool {
    DATA.billing.unpriced_load.methods.iter().any(|each| each == method)
}

/// Returns the longest delay that a response may ask for if it must not be retried. Some SDKs ignore
/// `x-should-retry`, and sleep for any `Retry-After`.
pub fn final_retry_after_max_ms() -> u64 {
    DATA.final_retry_after_max_ms
}

/// Returns a header's value, or an empty string if it is missing or not ASCII.
pub fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn is_within(host: &str, domain: &str) -> bool {
    host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Returns the bytes that follow the first occurrence of a marker.
fn after<'a>(bytes: &'a [u8], marker: &[u8]) -> Option<&'a [u8]> {
    bytes.get(bytes.windows(marker.len()).position(|part| part == marker)? + marker.len()..)
}

fn tokens(bytes: u64) -> u64 {
    bytes.div_ceil(DATA.estimate.bytes_per_token)
}
