//! `--stream-usage`: asks an OpenAI-style chat stream for its usage, and hides the extra chunk.
//!
//! That chunk has no choices, which breaks a program that reads `choices[0]` of every chunk. All
//! other bytes of the request and the response stay as they are.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// The end of the paths whose requests are changed.
pub const PATH: &str = "/chat/completions";
/// Bounds `stream_options`, and the part of an event that is held back.
const BYTES_MAX: usize = 64 << 10;

/// Returns the body with `include_usage`, if it requests a stream without its usage.
pub fn ask(body: &[u8]) -> Option<Bytes> {
    #[derive(Deserialize)]
    struct Chat<'a> {
        stream: bool,
        #[serde(default, borrow, deserialize_with = "even_null")]
        stream_options: Option<&'a RawValue>,
    }
    fn even_null<'a, D: Deserializer<'a>>(value: D) -> Result<Option<&'a RawValue>, D::Error> {
        Deserialize::deserialize(value).map(Some)
    }

    let members = body.trim_ascii_end().strip_suffix(b"}")?;
    let chat = serde_json::from_slice::<Chat<'_>>(body).ok().filter(|chat| chat.stream)?;
    let Some(old) = chat.stream_options.map(RawValue::get) else {
        return Some([members, br#","stream_options":{"include_usage":true}}"#].concat().into());
    };
    if old.len() > BYTES_MAX {
        return None;
    }
    let options: Option<BTreeMap<String, &RawValue>> = serde_json::from_str(old).ok()?;
    let mut options = options.unwrap_or_default();
    let asked = options.insert("include_usage".to_owned(), RawValue::TRUE);
    if !matches!(asked.map(RawValue::get), None | Some("false" | "null")) {
        return None;
    }
    // `old` borrows from the body.
    let (before, rest) = body.split_at_checked(old.as_ptr().addr() - body.as_ptr().addr())?;
    Some([before, &serde_json::to_vec(&options).ok()?, rest.get(old.len()..)?].concat().into())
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
        usage: Option<IgnoredAny>,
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
        let asked = with(r#"{"include_usage":true}"#);
        for sent in [body(""), with("null"), with("{ }"), with(r#"{"include_usage": false}"#)] {
            assert_eq!(ask(sent.as_bytes()).unwrap(), asked);
        }
        let kept = with(r#"{"include_usage":true,"x":1e3}"#);
        assert_eq!(ask(with(r#"{"x":1e3}"#).as_bytes()).unwrap(), kept);

        for sent in [&asked, &with("7"), r#"{"stream":false}"#, "{}", "[true]", "}", ""] {
            assert_eq!(ask(sent.as_bytes()), None, "{sent}");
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
