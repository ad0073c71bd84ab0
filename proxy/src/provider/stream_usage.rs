//! Asks an OpenAI-style chat stream for its usage, and hides the extra chunk.
//!
//! That chunk has no choices, which breaks a program that reads `choices[0]` of every chunk. All
//! other bytes of the request and the response stay as they are.

use std::collections::BTreeMap;

use bytes::Bytes;
use hyper::HeaderMap;
use reqwest::Url;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::decode::Decoder;
use super::request::{Request, decoded_path};
use super::{DATA, after, header, is_within};

/// Bounds `stream_options`, and the part of an event that is held back.
const BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Deserialize)]
pub(super) struct Rules {
    format: String,
    path: String,
    /// These report the usage without being asked.
    except_hosts: Vec<String>,
    signed_headers: Vec<String>,
    signed_text: String,
    statuses: Vec<u16>,
    contains: Vec<String>,
    error_bytes: usize,
}

/// A changed body. Its first and last part share the memory of the original.
pub type Parts = [Bytes; 3];

/// Returns true for a chat stream whose body may be changed.
pub fn may_ask(request: &Request, url: &Url, headers: &HeaderMap) -> bool {
    let (rules, host) = (&DATA.stream_usage, url.host_str().unwrap_or_default());
    let encoding = header(headers, "content-encoding");
    request.is_stream
        && request.provider.format.as_ref() == Some(&rules.format)
        && decoded_path(url).ends_with(&rules.path)
        && !rules.except_hosts.iter().any(|domain| is_within(host, domain))
        && (encoding.is_empty() || encoding.eq_ignore_ascii_case("identity"))
        && !is_signed(url, headers)
}

fn is_signed(url: &Url, headers: &HeaderMap) -> bool {
    let Rules { signed_headers, signed_text, .. } = &DATA.stream_usage;
    let texts = [header(headers, "authorization"), url.query().unwrap_or_default()];
    headers.keys().any(|name| signed_headers.iter().any(|part| name.as_str().contains(part)))
        || texts.iter().any(|text| text.to_ascii_lowercase().contains(signed_text))
}

/// Returns the body of a stream with `include_usage`, unless the request has decided that itself.
/// With `is_forced`, its `false` is replaced too.
pub fn ask(body: &Bytes, is_forced: bool) -> Option<Parts> {
    #[derive(Deserialize)]
    struct Chat<'a> {
        #[serde(default, borrow, deserialize_with = "even_null")]
        stream_options: Option<&'a RawValue>,
    }
    fn even_null<'a, D: Deserializer<'a>>(value: D) -> Result<Option<&'a RawValue>, D::Error> {
        Deserialize::deserialize(value).map(Some)
    }

    let end = body.trim_ascii_end().strip_suffix(b"}")?.len();
    let chat = serde_json::from_slice::<Chat<'_>>(body).ok()?;
    let Some(old) = chat.stream_options.map(RawValue::get) else {
        let member = Bytes::from_static(br#","stream_options":{"include_usage":true}"#);
        return Some([body.slice(..end), member, body.slice(end..)]);
    };
    if old.len() > BYTES_MAX {
        return None;
    }
    let options: Option<BTreeMap<String, &RawValue>> = serde_json::from_str(old).ok()?;
    let mut options = options.unwrap_or_default();
    let asked = options.insert("include_usage".to_owned(), RawValue::TRUE).map(RawValue::get);
    if !matches!((asked, is_forced), (None | Some("null"), _) | (Some("false"), true)) {
        return None;
    }
    // `old` borrows from the body.
    let start = old.as_ptr().addr() - body.as_ptr().addr();
    let new = serde_json::to_vec(&options).ok()?.into();
    Some([body.slice(..start), new, body.slice(start + old.len()..)])
}

/// Returns how many bytes of a response's body [`is_rejection`] needs.
pub fn error_bytes(status: u16) -> usize {
    let rules = &DATA.stream_usage;
    if rules.statuses.contains(&status) { rules.error_bytes } else { 0 }
}

/// Returns true if a response blames the request for the usage.
pub fn is_rejection(status: u16, encoding: &str, body: &[u8]) -> bool {
    // A full buffer takes what fits, and then stops the decoder.
    let mut start = vec![0; error_bytes(status)];
    Decoder::new(encoding, usize::MAX, start.as_mut_slice()).push(body);
    DATA.stream_usage.contains.iter().any(|text| after(&start, text.as_bytes()).is_some())
}

/// Removes the usage chunk from server-sent events. Each event passes once it is complete.
#[derive(Debug, Default)]
pub struct Filter {
    event: Vec<u8>,
    /// True if the current line has more than its line break.
    has_text: bool,
    /// True if the start of the event has passed because of its size.
    is_passing: bool,
}

impl Filter {
    /// Returns the bytes to pass on.
    pub fn push(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut passed = Vec::new();
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.event.extend_from_slice(part);
            self.has_text |= !part.trim_ascii().is_empty();
            self.is_passing |= self.event.len() > BYTES_MAX;
            if part.ends_with(b"\n") && !std::mem::take(&mut self.has_text) {
                passed.append(&mut self.end_event());
            } else if self.is_passing {
                passed.append(&mut self.event);
            }
        }
        passed
    }

    /// Returns the bytes that were held back, unless they are the usage chunk.
    pub fn end_event(&mut self) -> Vec<u8> {
        let Self { event, is_passing, .. } = std::mem::take(self);
        let mut lines = event.split(|byte| *byte == b'\n');
        if !is_passing && lines.any(is_usage) { Vec::new() } else { event }
    }
}

fn is_usage(line: &[u8]) -> bool {
    /// Parsing fails at the first choice.
    #[derive(Deserialize)]
    struct Chunk {
        #[serde(rename = "choices")]
        _choices: Option<[IgnoredAny; 0]>,
        usage: Option<BTreeMap<String, IgnoredAny>>,
        error: Option<IgnoredAny>,
    }
    let chunk = line.strip_prefix(b"data:").map(serde_json::from_slice);
    matches!(chunk, Some(Ok(Chunk { usage: Some(_), error: None, .. })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_stream_options_of_a_request_change() {
        let body =
            |options: &str| format!(r#"{{"z": 1.0, "a": "\ud83d", "stream": true{options}}}"#);
        let with = |options: &str| body(&format!(r#","stream_options":{options}"#));
        let changed = |sent: &str, is_forced| {
            let parts = ask(&Bytes::from(sent.to_owned()), is_forced)?;
            Some(String::from_utf8(parts.concat()).unwrap())
        };
        let (asked, declined) =
            (with(r#"{"include_usage":true}"#), with(r#"{"include_usage": false}"#));
        for sent in [body(""), with("null"), with("{ }")] {
            assert_eq!(changed(&sent, false).unwrap(), asked);
        }
        let kept = with(r#"{"include_usage":true,"x":1e3}"#);
        assert_eq!(changed(&with(r#"{"x":1e3}"#), false).unwrap(), kept);

        assert_eq!(changed(&declined, false), None);
        assert_eq!(changed(&declined, true).unwrap(), asked);
        for sent in [&asked, &with("7"), "[true]", "}", ""] {
            assert_eq!(changed(sent, true), None, "{sent}");
        }
    }

    #[test]
    fn only_the_usage_chunk_is_hidden_however_the_stream_is_split() {
        let large = format!("data: {}", "x".repeat(BYTES_MAX));
        let kept = [
            ": keepalive",
            r#"data: {"choices": [], "usage": null, "prompt_filter_results": []}"#,
            r#"data: {"choices": [{"finish_reason": "stop"}], "usage": {"prompt_tokens": 1}}"#,
            r#"data: {"error": {}, "usage": {}}"#,
            &large,
        ];
        let usage = r#"data: {"choices": [], "usage": {"prompt_tokens": 1}}"#;
        for (end, size) in
            ["\n\n", "\r\n\r\n"].into_iter().flat_map(|end| [1, 7, usize::MAX].map(|n| (end, n)))
        {
            let (start, mut filter) = (kept.join(end) + end, Filter::default());
            let stream = format!("{start}{usage}{end}data: [DONE]");
            let passed: Vec<_> =
                stream.as_bytes().chunks(size).flat_map(|it| filter.push(it)).collect();
            assert!(passed == start.as_bytes(), "{end:?} in chunks of {size}");
            assert_eq!(filter.end_event(), b"data: [DONE]");
        }
    }
}
