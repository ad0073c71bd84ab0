//! Reading of usage and errors from a response body as it passes through.

use std::io::{self, Write};

use serde_json::Value;

use super::decode::Decoder;
use super::json::{Members, count, select, strings};
use super::request::TOKENS_MAX;
use super::{DATA, Provider, tokens};

/// The largest top-level member that is parsed. An event of the Responses API has its usage inside
/// a member that repeats the whole output.
const MEMBER_BYTES_MAX: usize = 4 << 20;
/// Decompressed bytes after which a response is no longer read.
const DECODED_BYTES_MAX: usize = 256 << 20;
const DATA_FIELD: &[u8] = b"data:";
/// Enough of a line to recognize `data: [DONE]`.
const LINE_START_BYTES: usize = 16;

/// The result of reading a body. An unknown dimension keeps its charge.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Reading {
    pub input: Option<u64>,
    pub output: Option<u64>,
    /// The body, or the first event of a stream that has an error.
    pub error: Option<Value>,
}

/// Consumes a JSON body or a stream of server-sent events, in any supported encoding.
pub struct Meter(Decoder<Parser>);

impl Meter {
    pub fn new(provider: &'static Provider, is_stream: bool, encoding: &str) -> Self {
        let format = provider.format().filter(|_| is_stream);
        let text_paths = format.map_or(&[][..], |format| &format.stream_text);
        let paths = [&DATA.usage.roots[..], &DATA.usage.input_only_roots, text_paths];
        let paths = paths.into_iter().flatten().map(String::as_str).chain(["error"]);
        let parser = Parser {
            provider,
            is_stream,
            text_paths,
            members: Members::new(paths, MEMBER_BYTES_MAX),
            line_start: Vec::new(),
            text_bytes: 0,
            is_done: false,
            reading: Reading::default(),
        };
        Self(Decoder::new(encoding, DECODED_BYTES_MAX, parser))
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.0.push(bytes);
    }

    /// `is_complete` is false if the body was cancelled or failed.
    pub fn finish(mut self, is_complete: bool) -> Reading {
        let is_complete = is_complete && !self.0.failed();
        let parser = self.0.output();
        if !parser.is_stream {
            let Some(body) = parser.members.take() else { return Reading::default() };
            parser.read_usage(&body);
            parser.reading.error = Some(body);
        } else if is_complete {
            parser.end_line();
        }
        let mut reading = std::mem::take(&mut parser.reading);
        if (is_complete || parser.is_done) && reading.error.is_none() && parser.text_bytes > 0 {
            reading.output.get_or_insert(tokens(parser.text_bytes));
        }
        reading
    }
}

struct Parser {
    provider: &'static Provider,
    is_stream: bool,
    text_paths: &'static [String],
    members: Members,
    line_start: Vec<u8>,
    text_bytes: u64,
    is_done: bool,
    reading: Reading,
}

impl Write for Parser {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_stream {
            for (nth, part) in bytes.split(|byte| matches!(byte, b'\r' | b'\n')).enumerate() {
                if nth > 0 {
                    self.end_line();
                }
                self.continue_line(part);
            }
        } else {
            self.members.push(bytes);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Parser {
    fn continue_line(&mut self, part: &[u8]) {
        let seen = self.line_start.len();
        self.line_start.extend(part.iter().take(LINE_START_BYTES - seen));
        if self.line_start.starts_with(DATA_FIELD) {
            let data = part.get(DATA_FIELD.len().saturating_sub(seen)..);
            self.members.push(data.unwrap_or_default());
        }
    }

    fn end_line(&mut self) {
        let data = self.line_start.strip_prefix(DATA_FIELD).unwrap_or_default();
        self.is_done |= data.trim_ascii() == b"[DONE]";
        self.line_start.clear();
        let Some(event) = self.members.take() else { return };

        self.read_usage(&event);
        let texts = self.text_paths.iter().flat_map(|path| strings(&event, path));
        self.text_bytes += texts.map(|text| text.len() as u64).sum::<u64>();
        if event.get("error").is_some_and(Value::is_object) {
            self.reading.error.get_or_insert(event);
        }
    }

    fn read_usage(&mut self, json: &Value) {
        let paths = &DATA.usage;
        let find = |roots: &[String]| {
            roots.iter().flat_map(|root| select(json, root)).find(|value| value.is_object())
        };
        let complete = find(&paths.roots);
        let Some(usage) = complete.or_else(|| find(&paths.input_only_roots)) else { return };
        let read = |alternatives: &[Vec<String>]| {
            alternatives.iter().find_map(|sum| {
                count(usage, sum.first()?)?;
                Some(sum.iter().filter_map(|path| count(usage, path)).sum::<u64>().min(TOKENS_MAX))
            })
        };

        let input = read(&paths.input);
        let output = read(&paths.output).or_else(|| read(&paths.total)?.checked_sub(input?));
        let free = read(&paths.cached).filter(|_| !self.provider.counts_cached).unwrap_or(0);
        self.reading.input = input.map(|input| input.saturating_sub(free)).or(self.reading.input);
        self.reading.output = complete.and(output).or(self.reading.output);
    }
}
