//! The model and the estimated load of a request.

use std::borrow::Cow;

use ratequeue_api::lease::Load;
use serde_json::Value;

use super::decode::Decoder;
use super::json::{Members, count, select, strings};
use super::{DATA, Format, Provider, tokens};

/// Keeps the sum of input and output within the largest load.
pub const TOKENS_MAX: u64 = 1 << 52;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Estimate {
    /// Plain HTTP.
    One,
    /// A request to a provider that generates nothing.
    NoTokens,
    /// Without an `output`, the running average applies.
    Tokens { input: u64, output: Option<u64> },
}

impl Estimate {
    pub fn load(self, average: OutputAverage) -> Load {
        match self {
            Self::One => Load::One(1),
            Self::NoTokens => Load::Map([].into()),
            Self::Tokens { input, output } => {
                let output = output.unwrap_or_else(|| average.get());
                Load::Map([("input".to_owned(), input), ("output".to_owned(), output)].into())
            }
        }
    }
}

/// The expected output of requests that set no maximum.
#[derive(Debug, Clone, Copy)]
pub struct OutputAverage(f64);

impl Default for OutputAverage {
    fn default() -> Self {
        Self(DATA.estimate.initial_output)
    }
}

impl OutputAverage {
    #[expect(clippy::cast_possible_truncation, reason = "an average of counts below 2^53")]
    fn get(self) -> u64 {
        self.0.ceil() as u64
    }

    pub fn add(&mut self, output: u64) {
        self.0 += (output as f64 - self.0) * DATA.estimate.average_weight;
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct Inspection {
    pub model: Option<String>,
    pub estimate: Estimate,
}

/// Returns the decompressed body, or the body itself if that fails or exceeds `bytes_max`.
pub fn decoded<'a>(body: &'a [u8], encoding: &str, bytes_max: usize) -> Cow<'a, [u8]> {
    if encoding.is_empty() {
        return body.into();
    }
    let mut decoder = Decoder::new(encoding, bytes_max, Vec::new());
    decoder.push(body);
    if decoder.failed() { body.into() } else { std::mem::take(decoder.output()).into() }
}

pub fn inspect(provider: &Provider, is_post: bool, path: &str, body: &[u8]) -> Inspection {
    let format = provider.format();
    let unmetered = if format.is_some() { Estimate::NoTokens } else { Estimate::One };
    if !is_post {
        return Inspection { model: None, estimate: unmetered };
    }

    let is_in = |ends: &[String]| ends.iter().any(|end| path.ends_with(end.as_str()));
    let format = format.filter(|format| is_in(&format.generate) || is_in(&format.embed));
    let paths = format.into_iter().flat_map(|f| [&f.input, &f.max_output, &f.choices]).flatten();
    let mut members = Members::new(paths.map(String::as_str).chain(["model"]), usize::MAX);
    members.push(body);
    let json = members.take();

    let estimate = format.map_or(unmetered, |format| {
        let input = json.as_ref().map_or(body.len() as u64, |json| {
            format.input.iter().flat_map(|path| select(json, path)).map(|v| size("", v)).sum()
        });
        let output = || json.as_ref().and_then(|json| max_output(format, json));
        let output = if is_in(&format.generate) { output() } else { Some(0) };
        Estimate::Tokens { input: tokens(input), output }
    });
    let in_body = || json.as_ref().map_or_else(|| form_model(body), |j| strings(j, "model").next());
    let model = path_model(path).or_else(in_body).filter(|model| !model.is_empty());
    Inspection { model: model.map(str::to_owned), estimate }
}

fn max_output(format: &Format, json: &Value) -> Option<u64> {
    let positive = |paths: &[String]| paths.iter().filter_map(|p| count(json, p)).find(|n| *n > 0);
    let choices = positive(&format.choices).unwrap_or(1);
    Some(positive(&format.max_output)?.saturating_mul(choices).min(TOKENS_MAX))
}

/// Sums the text in a value. The parser has bounded its depth.
fn size(key: &str, value: &Value) -> u64 {
    let rules = &DATA.estimate;
    match value {
        Value::String(text) => {
            let is_binary = text.starts_with("data:") || rules.binary_keys.iter().any(|k| k == key);
            (text.len() as u64).min(if is_binary { rules.binary_bytes } else { u64::MAX })
        }
        Value::Array(items) => items
            .iter()
            .map(|item| if item.is_number() { rules.bytes_per_token } else { size("", item) })
            .sum(),
        Value::Object(members) => members
            .iter()
            .filter(|(key, _)| !rules.skip_keys.contains(key))
            .map(|(key, member)| size(key, member))
            .sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    }
}

fn path_model(path: &str) -> Option<&str> {
    DATA.estimate.model_after.iter().find_map(|marker| {
        path.split_once(marker.as_str())?.1.split(['/', ':']).next().filter(|m| !m.is_empty())
    })
}

/// Finds the `model` field of a multipart form, as in an audio transcription.
fn form_model(body: &[u8]) -> Option<&str> {
    const FIELD: &[u8] = b"form-data; name=\"model\"\r\n\r\n";
    let start = body.strip_prefix(b"--")?.windows(FIELD.len()).position(|part| part == FIELD)?;
    let value = body.get(start + 2 + FIELD.len()..)?.split(|byte| *byte == b'\r').next()?;
    str::from_utf8(value).ok()
}
