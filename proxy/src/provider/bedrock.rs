//! The parts of Amazon Bedrock's protocol that a profile cannot describe: its paths, output
//! weights, usage headers and binary streams.

use std::io;

use base64::prelude::{BASE64_STANDARD, Engine};
use hyper::HeaderMap;
use serde::Deserialize;
use serde_json::json;

use super::json::parse_count;
use super::usage::Usage;
use super::{DATA, after, header};

pub const STREAM_TYPE: &str = "application/vnd.amazon.eventstream";
/// A frame starts with its length, the length of its headers, and a checksum of both.
const PRELUDE_BYTES: usize = 12;
const CHECKSUM_BYTES: usize = 4;
const FRAME_BYTES_MAX: usize = 16 << 20;
/// The name of a frame's header, and the type code of a string.
const EXCEPTION_HEADER: &[u8] = b":exception-type\x07";

#[derive(Debug, Deserialize)]
pub(super) struct Rules {
    model_after: String,
    endpoints: Vec<String>,
    usage_headers: UsageHeaders,
    host_starts: String,
    output_weights: Vec<OutputWeight>,
}

#[derive(Debug, Deserialize)]
struct OutputWeight {
    /// Parts of a model's name.
    contains: Vec<String>,
    weight: u64,
}

#[derive(Debug, Deserialize)]
struct UsageHeaders {
    input: String,
    output: String,
}

/// Returns the model id or ARN in a decoded path, or `None` if that is no path of Bedrock.
pub(super) fn model_in(path: &str) -> Option<&str> {
    let rest = path.split_once(&DATA.bedrock.model_after)?.1;
    let model = DATA.bedrock.endpoints.iter().find_map(|endpoint| rest.strip_suffix(endpoint));
    model.filter(|model| !model.is_empty())
}

/// Returns the tokens that Bedrock's quotas count for each output token of a model, which AWS calls
/// the burndown rate. It is 1 for any other provider.
pub(super) fn output_weight(host: &str, path: &str, model: &str) -> u64 {
    let Rules { host_starts, output_weights, .. } = &DATA.bedrock;
    if !host.starts_with(host_starts) && model_in(path).is_none() {
        return 1;
    }
    let applies = |rule: &&OutputWeight| rule.contains.iter().any(|part| model.contains(part));
    output_weights.iter().find(applies).map_or(1, |rule| rule.weight)
}

/// Returns the usage that headers report. The bodies of many models have none.
pub(super) fn usage_in(headers: &HeaderMap) -> Usage {
    let UsageHeaders { input, output } = &DATA.bedrock.usage_headers;
    let [input, output] = [input, output].map(|name| parse_count(header(headers, name)));
    Usage { input, output: input.map(|_| output.unwrap_or(0)) }
}

/// Divides a stream into frames. The application's SDK verifies their checksums.
#[derive(Debug, Default)]
pub(super) struct Frames(Vec<u8>);

impl Frames {
    /// Consumes bytes up to the end of a frame, and returns the JSON of its event if it is complete.
    ///
    /// # Errors
    /// If the frame has an invalid length.
    pub fn push(&mut self, bytes: &mut &[u8]) -> io::Result<Option<Vec<u8>>> {
        if !self.fill(PRELUDE_BYTES, bytes) {
            return Ok(None);
        }
        let [length, headers_length] = [0, 4].map(|at| {
            let field = self.0.iter().skip(at).take(4);
            field.fold(0, |number, byte| number << 8 | usize::from(*byte))
        });
        let payload_at = PRELUDE_BYTES.saturating_add(headers_length);
        if !(payload_at.saturating_add(CHECKSUM_BYTES)..=FRAME_BYTES_MAX).contains(&length) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        if !self.fill(length, bytes) {
            return Ok(None);
        }
        let mut head = std::mem::take(&mut self.0);
        head.truncate(length - CHECKSUM_BYTES);
        let payload = head.split_off(payload_at);
        Ok(Some(exception(&head).or_else(|| wrapped(&payload)).unwrap_or(payload)))
    }

    /// Returns true once the frame has at least `length` bytes.
    fn fill(&mut self, length: usize, bytes: &mut &[u8]) -> bool {
        let (taken, rest) = bytes.split_at(length.saturating_sub(self.0.len()).min(bytes.len()));
        self.0.extend_from_slice(taken);
        *bytes = rest;
        self.0.len() >= length
    }
}

fn exception(headers: &[u8]) -> Option<Vec<u8>> {
    let (length, rest) = after(headers, EXCEPTION_HEADER)?.split_first_chunk()?;
    let name = String::from_utf8_lossy(rest.get(..u16::from_be_bytes(*length).into())?);
    Some(json!({"error": {"type": name}}).to_string().into_bytes())
}

/// Returns the event of a model's own format, which `InvokeModel` wraps in base64.
fn wrapped(payload: &[u8]) -> Option<Vec<u8>> {
    #[derive(Deserialize)]
    struct Chunk {
        bytes: String,
    }
    BASE64_STANDARD.decode(serde_json::from_slice::<Chunk>(payload).ok()?.bytes).ok()
}
