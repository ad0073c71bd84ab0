//! The model of a request, and the size of its prompt.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;
use ratequeue_api::lease::Load;
use reqwest::Url;
use serde::Deserialize;
use serde_json::Value;

use super::decode::decompress;
use super::json::{COUNT_MAX, Members, counts, select, strings};
use super::work::Work;
use super::{DATA, Format, Provider, after, bedrock, is_within, tokens};

const STREAM_KEY: &str = "stream";

/// The way in which a provider charges the maximum output at one endpoint.
#[derive(Debug, Deserialize)]
pub(super) struct Reservation {
    pub path: String,
    rule: Rule,
    /// The provider never corrects the charge.
    pub on_arrival: bool,
    /// The provider documents the rule, but its recent responses do not show it.
    #[serde(default)]
    pub doubtful: bool,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Rule {
    /// The input plus the maximum.
    Sum,
    /// The larger of the two.
    Larger,
}

impl Reservation {
    pub fn output(&self, prompt: Prompt) -> u64 {
        let maximum = prompt.maximum.unwrap_or(0);
        match self.rule {
            Rule::Sum => maximum,
            Rule::Larger => maximum.saturating_sub(prompt.measured),
        }
    }
}

/// The load of a request with a prompt.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tokens {
    pub input: u64,
    pub output: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Endpoint {
    Generate,
    Embed,
    /// A POST without an estimate, whose response may still report usage.
    Other,
    /// The response is not searched for usage.
    Unmetered,
}

impl Endpoint {
    pub fn of(provider: &Provider, is_post: bool, path: &str) -> Self {
        let is_in = |ends: &[String]| ends.iter().any(|end| has_end(path, end));
        let may_have_prompt = !is_in(&DATA.estimate.not_prompts);
        match provider.format().filter(|_| is_post) {
            Some(format) if may_have_prompt && is_in(&format.generate) => Self::Generate,
            Some(format) if may_have_prompt && is_in(&format.embed) => Self::Embed,
            Some(_) if !is_in(&DATA.usage.not_after) => Self::Other,
            Some(_) | None => Self::Unmetered,
        }
    }

    pub fn has_prompt(self) -> bool {
        matches!(self, Self::Generate | Self::Embed)
    }
}

/// Returns true if a path ends with `end`, in which a final `/*` stands for any last segment.
fn has_end(path: &str, end: &str) -> bool {
    let Some(end) = end.strip_suffix("/*") else { return path.ends_with(end) };
    path.rsplit_once('/').is_some_and(|(parent, last)| parent.ends_with(end) && !last.is_empty())
}

/// The properties of a prompt that its estimate depends on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Prompt {
    /// The tokens in the request's text.
    pub measured: u64,
    /// The most output tokens, over all choices.
    pub maximum: Option<u64>,
    pub is_cached: bool,
    pub has_hidden_input: bool,
    /// True if the provider continues to generate after the response has ended.
    pub is_background: bool,
}

/// A request as its provider sees it.
#[derive(Debug, Clone)]
pub struct Request {
    pub provider: &'static Provider,
    /// The model that the request names.
    pub model: Option<String>,
    pub endpoint: Endpoint,
    /// True if the load is 1, and not a number of tokens.
    pub has_unit_load: bool,
    /// True if the request does not count against its model's quotas.
    pub is_limited_separately: bool,
    /// The size of the body as it is sent, if that is known.
    pub body_bytes: Option<u64>,
    /// True if the body asks for a stream.
    pub(super) is_stream: bool,
    pub(super) work: Option<&'static Work>,
    /// The code points of the text to speak, if the request is for speech.
    pub(super) characters: u64,
    /// Present for [`Endpoint::Generate`] and [`Endpoint::Embed`].
    pub(super) prompt: Option<Prompt>,
    pub(super) reservation: Option<&'static Reservation>,
    /// The tokens that the provider's quotas count for each token of output.
    pub(super) output_weight: u64,
    /// False if the host may be a server that is only compatible with the provider.
    pub(super) is_identified: bool,
}

impl Request {
    pub fn inspect(provider: &'static Provider, is_post: bool, url: &Url, body: &[u8]) -> Self {
        let path = decoded_path(url);
        let endpoint = Endpoint::of(provider, is_post, &path);
        let format = provider.format().filter(|_| endpoint.has_prompt());
        let json = is_post.then(|| parse(format, body)).flatten();

        let prompt = format.map(|format| match &json {
            Some(json) => measure(provider, format, json),
            None => Prompt { measured: tokens(body.len() as u64), ..Prompt::default() },
        });
        let model = is_post.then(|| find_model(provider, &path, json.as_ref(), body)).flatten();
        let host = url.host_str().unwrap_or_default();
        let member = |key: &str| json.as_ref().and_then(|json| json.get(key));
        let is_unbounded = endpoint == Endpoint::Generate
            && prompt.is_some_and(|prompt| prompt.is_background && prompt.maximum.is_none());
        let is_stream = member(STREAM_KEY) == Some(&Value::Bool(true));
        // Only a stream lasts until the work has ended, and reports its usage.
        let started = (provider.outlasts(&path) && !is_stream).then(Work::started);
        let work = Work::at(&path, model.unwrap_or_default()).or(started).filter(|_| is_post);
        let speech = work.and_then(|_| member(&DATA.billing.characters)?.as_str());
        Self {
            provider,
            model: model.map(str::to_owned),
            endpoint,
            has_unit_load: provider.format().is_none(),
            is_limited_separately: provider
                .limited_separately
                .iter()
                .any(|end| path.ends_with(end)),
            body_bytes: Some(body.len() as u64),
            is_stream,
            work: work.or(is_unbounded.then_some(Work::UNBOUNDED)),
            characters: speech.map_or(0, |text| text.chars().count() as u64),
            prompt,
            reservation: provider.reserves.iter().find(|each| path.ends_with(&each.path)),
            output_weight: bedrock::output_weight(host, &path, model.unwrap_or_default()),
            is_identified: provider.identity.as_ref().is_none_or(|own| is_within(host, &own.host)),
        }
    }

    /// Inspects a POST with a `Content-Encoding`. The body is taken as it is if it cannot be
    /// decompressed within `bytes_max`.
    pub fn inspect_encoded(
        provider: &'static Provider,
        url: &Url,
        body: &[u8],
        encoding: &str,
        bytes_max: usize,
    ) -> Self {
        let plain = decompress(body, encoding, bytes_max);
        Self::inspect(provider, true, url, plain.as_deref().unwrap_or(body))
    }

    /// A request to a provider without a format has none, because it is priced by its load of 1.
    pub(super) fn paid_work(&self) -> Option<&'static Work> {
        self.work.filter(|_| self.provider.format().is_some())
    }

    /// Returns the prices of which a resource with a budget of money needs one.
    pub fn priced_by(&self) -> Option<&'static [String]> {
        Some(&self.paid_work()?.priced_by)
    }

    /// Returns the load to acquire for an estimate.
    pub fn load(&self, estimate: Tokens) -> Load {
        match (self.has_unit_load, self.prompt) {
            (true, _) => Load::One(1),
            (false, None) => Load::Map([].into()),
            (false, Some(_)) => {
                let Tokens { input, output } = estimate;
                Load::Map([("input".to_owned(), input), ("output".to_owned(), output)].into())
            }
        }
    }
}

pub fn decoded_path(url: &Url) -> Cow<'_, str> {
    percent_decode_str(url.path()).decode_utf8_lossy()
}

/// Parses the members of a body that matter, if it is a JSON object.
fn parse(format: Option<&'static Format>, body: &[u8]) -> Option<Value> {
    let lists = format.map(|f| [&f.input, &f.schemas, &f.hidden_input, &f.max_output, &f.choices]);
    let keys = [&DATA.estimate.cache_key, &DATA.billing.background_key, &DATA.billing.characters];
    let paths = lists.into_iter().flatten().flatten().chain(keys);
    let mut members =
        Members::new(paths.map(String::as_str).chain(["model", STREAM_KEY]), usize::MAX);
    members.push(body);
    members.take()
}

fn measure(provider: &Provider, format: &Format, json: &Value) -> Prompt {
    let at =
        |paths: &[String]| paths.iter().flat_map(|path| select(json, path)).collect::<Vec<_>>();
    let mut size = Size { bytes: 0, has_cache_key: has_cache_key(json) };
    at(&format.input).into_iter().for_each(|value| size.add(value, Part::Text));
    at(&format.schemas).into_iter().for_each(|value| size.add(value, Part::Schema));

    let positive = |paths: &[String]| counts(json, paths).find(|n| *n > 0);
    let choices = positive(&format.choices).unwrap_or(1);
    Prompt {
        measured: tokens(size.bytes),
        maximum: positive(&format.max_output).map(|n| n.saturating_mul(choices).min(COUNT_MAX)),
        is_cached: size.has_cache_key && !provider.counts_cached,
        has_hidden_input: !at(&format.hidden_input).is_empty(),
        is_background: json.get(&DATA.billing.background_key) == Some(&Value::Bool(true)),
    }
}

fn has_cache_key(object: &Value) -> bool {
    object.get(&DATA.estimate.cache_key).is_some_and(|value| !value.is_null())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Text,
    /// Encoded media, which is not billed by its length.
    Binary,
    /// A schema, all of which the model sees, including its keys.
    Schema,
}

struct Size {
    bytes: u64,
    has_cache_key: bool,
}

impl Size {
    /// Adds the text in a value. The parser has bounded its depth.
    fn add(&mut self, value: &Value, part: Part) {
        let rules = &DATA.estimate;
        match value {
            Value::String(text) => {
                let is_binary =
                    part == Part::Binary || (part == Part::Text && text.starts_with("data:"));
                let bytes_max = if is_binary { rules.binary_bytes } else { u64::MAX };
                self.bytes += (text.len() as u64).min(bytes_max);
            }
            Value::Array(items) => {
                let token_ids = items.iter().filter(|item| item.is_number()).count();
                self.bytes += token_ids as u64 * rules.bytes_per_token;
                let part = if part == Part::Schema { part } else { Part::Text };
                items.iter().for_each(|item| self.add(item, part));
            }
            Value::Object(members) => {
                self.has_cache_key |= has_cache_key(value);
                let is_text = members.get("type").is_some_and(|kind| kind == "text");
                for (key, member) in members {
                    if part == Part::Schema {
                        self.bytes += key.len() as u64;
                        self.add(member, part);
                    } else if !rules.skip_keys.contains(key) {
                        let is_binary = !is_text && rules.binary_keys.contains(key);
                        self.add(member, if is_binary { Part::Binary } else { Part::Text });
                    }
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
}

/// Returns the model that a POST names.
fn find_model<'a>(
    provider: &Provider,
    path: &'a str,
    json: Option<&'a Value>,
    body: &'a [u8],
) -> Option<&'a str> {
    path_model(provider, path)
        .or_else(|| strings(json?, "model").find(|model| !model.is_empty()))
        .or_else(|| form_model(body))
        .or_else(|| bedrock::model_in(path))
}

fn path_model<'a>(provider: &Provider, path: &'a str) -> Option<&'a str> {
    let rules = &DATA.estimate;
    provider.model_after.as_ref().unwrap_or(&rules.model_after).iter().find_map(|marker| {
        let word = path.split_once(marker.as_str())?.1.split(['/', ':']).next()?;
        let is_endpoint = marker == "/models/" && rules.not_models.iter().any(|each| each == word);
        (!word.is_empty() && !is_endpoint).then_some(word)
    })
}

/// Finds the `model` field of a multipart form, as in an audio transcription.
fn form_model(body: &[u8]) -> Option<&str> {
    let mut rest = body.strip_prefix(b"--")?;
    let headers = loop {
        rest = after(rest, b"form-data;")?;
        let names: [&[u8]; 2] = [b"name=\"model\"\r", b"name=model\r"];
        if names.iter().any(|name| rest.trim_ascii_start().starts_with(name)) {
            break rest;
        }
    };
    let value = after(headers, b"\r\n\r\n")?;
    let value = value.get(..value.iter().position(|byte| *byte == b'\r')?)?;
    str::from_utf8(value).ok().filter(|model| !model.is_empty())
}
