//! Provider behavior, interpreted from the data that all RateQueue clients share.
//! `sdk/conformance/providers.md` defines the meaning of that data.

#[cfg(test)]
mod cases;
mod decode;
pub mod feedback;
pub mod fuzz;
mod json;
pub mod request;
pub mod usage;

use std::collections::BTreeMap;
use std::sync::LazyLock;

pub use decode::is_supported_encoding;
use serde::Deserialize;
use serde_json::Value;

#[expect(clippy::expect_used, reason = "the file is embedded, and the tests parse it")]
static DATA: LazyLock<Data> = LazyLock::new(|| {
    serde_json::from_str(include_str!("../../../sdk/conformance/providers.json"))
        .expect("providers.json is valid")
});

#[derive(Debug, Deserialize)]
struct Data {
    detect: Vec<Detection>,
    estimate: EstimateRules,
    usage: UsagePaths,
    formats: BTreeMap<String, Format>,
    plain_error: Value,
    providers: BTreeMap<String, Provider>,
}

#[derive(Debug, Deserialize)]
struct Detection {
    host: Option<String>,
    path: Option<String>,
    provider: String,
}

#[derive(Debug, Deserialize)]
struct EstimateRules {
    bytes_per_token: u64,
    skip_keys: Vec<String>,
    binary_keys: Vec<String>,
    binary_bytes: u64,
    initial_output: f64,
    average_weight: f64,
    model_after: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct UsagePaths {
    roots: Vec<String>,
    input_only_roots: Vec<String>,
    input: Vec<Vec<String>>,
    output: Vec<Vec<String>>,
    total: Vec<Vec<String>>,
    cached: Vec<Vec<String>>,
}

#[derive(Debug, Deserialize)]
struct Format {
    generate: Vec<String>,
    embed: Vec<String>,
    input: Vec<String>,
    max_output: Vec<String>,
    choices: Vec<String>,
    stream_text: Vec<String>,
    error: Value,
}

#[derive(Debug, Default, Deserialize)]
pub struct Provider {
    format: Option<String>,
    counts_cached: bool,
    headers: Vec<feedback::Header>,
    rejections: Vec<feedback::Rule>,
    retry_delay_path: Option<String>,
    reset_header: Option<String>,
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

    /// Names the provider of a URL. The SDK decides where the URL does not, as for `/v1/models`.
    pub fn detect(host: &str, path: &str, user_agent: &str) -> &'static str {
        let is_within = |domain: &str| {
            host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        let by_url = DATA.detect.iter().find(|rule| {
            rule.host.as_deref().is_some_and(is_within)
                || rule.path.as_deref().is_some_and(|part| path.contains(part))
        });
        let sdk = user_agent.trim_start_matches("Async").trim_start_matches("Azure");
        match (by_url, sdk.split('/').next()) {
            (Some(rule), _) => &rule.provider,
            (None, Some("OpenAI")) => "openai",
            (None, Some("Anthropic")) => "anthropic",
            (None, _) => "http",
        }
    }

    fn format(&self) -> Option<&'static Format> {
        DATA.formats.get(self.format.as_ref()?)
    }

    /// Formats one of RateQueue's own errors as the provider would.
    pub fn error_body(&self, status: u16, code: &str, message: &str) -> String {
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
        body.to_string()
    }
}

fn tokens(bytes: u64) -> u64 {
    bytes.div_ceil(DATA.estimate.bytes_per_token)
}
