//! Reads the usage, the text and the error in a response body as it passes through.

use std::io::{self, Write};

use hyper::HeaderMap;
use serde_json::Value;

use super::bedrock::{self, Frames};
use super::bill::Bill;
use super::decode::Decoder;
use super::json::{Members, select, strings};
use super::request::{Endpoint, Request};
use super::usage::Usage;
use super::{DATA, errors, tokens};

/// The largest top-level member that is parsed. An event of the Responses API has its usage inside
/// a member that repeats the whole output.
const MEMBER_BYTES_MAX: usize = 4 << 20;
/// Decompressed bytes after which a response is no longer read.
const DECODED_BYTES_MAX: usize = 256 << 20;
const DATA_FIELD: &[u8] = b"data:";
/// Enough of a line to recognize `data: [DONE]`.
const LINE_START_BYTES: usize = 16;

/// The result of reading a body.
#[derive(Debug, Default)]
pub struct Reading {
    pub usage: Usage,
    /// Complete only for a lease with a spend.
    pub(super) bill: Bill,
    /// The first error.
    pub error: Option<Value>,
    /// True after the first event.
    pub is_started: bool,
    /// True at the end of the body, or after `data: [DONE]`.
    pub is_finished: bool,
    /// True if the reported output is more than a running total.
    pub is_output_final: bool,
    text_bytes: u64,
}

impl Reading {
    /// Starts with the usage that the response's headers report.
    pub fn of_headers(headers: &HeaderMap) -> Self {
        Self {
            usage: bedrock::usage_in(headers),
            bill: Bill::in_headers(headers),
            ..Self::default()
        }
    }

    /// Returns the tokens of text that have passed since the stream last reported its output.
    pub fn text(&self) -> u64 {
        tokens(self.text_bytes)
    }

    /// Returns the reported usage. A finished stream that reported no output has that of its text.
    pub fn final_usage(&self) -> Usage {
        let text = Some(self.text()).filter(|text| self.is_finished && *text > 0);
        Usage { output: self.usage.output.or(text), ..self.usage }
    }
}

/// Consumes a JSON body or a stream of events, in any supported encoding.
pub struct Meter(Decoder<Parser>);

impl Meter {
    /// `reading` is the result before the body. With `is_priced`, the bill is read too.
    pub fn new(
        request: &Request,
        status: u16,
        framing: Framing,
        encoding: &str,
        reading: Reading,
        is_priced: bool,
    ) -> Self {
        let format = request.provider.format().filter(|_| framing != Framing::Unknown);
        let text_paths = format.map_or(&[][..], |format| &format.stream_text);
        let paths = [&DATA.usage.roots[..], &DATA.usage.input_only_roots, text_paths];
        let last = DATA.usage.last.iter().filter(|_| format.is_some());
        let billing = is_priced.then(Bill::paths).into_iter().flatten();
        let paths = paths.into_iter().flatten().chain(last).chain(billing);
        let paths = paths.map(String::as_str).chain(errors::paths());
        let parser = Parser {
            generates: request.endpoint == Endpoint::Generate,
            counts_cached: request.provider.counts_cached,
            is_priced,
            is_stream: framing != Framing::Unknown,
            status,
            framing,
            text_paths,
            members: Members::new(paths, MEMBER_BYTES_MAX),
            line_start: Vec::new(),
            frames: Frames::default(),
            reading,
        };
        Self(Decoder::new(encoding, DECODED_BYTES_MAX, parser))
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.0.push(bytes);
    }

    /// Returns the result so far.
    pub fn reading(&mut self) -> &Reading {
        &self.0.output().reading
    }

    /// `is_complete` is false if the body was cancelled or failed.
    pub fn finish(mut self, is_complete: bool) -> Reading {
        let is_complete = is_complete && !self.0.failed();
        let parser = self.0.output();
        parser.end_line();
        parser.reading.is_finished |= is_complete;
        std::mem::take(&mut parser.reading)
    }
}

/// The way in which a body is divided into events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// Server-sent events.
    Lines,
    /// An event on each line.
    JsonLines,
    /// The binary stream of Bedrock.
    Frames,
    /// JSON that has not begun.
    Unknown,
    Object,
    /// An array of objects, and the position between two of them.
    Array,
    /// An array of objects, and the position inside one.
    Element,
}

impl Framing {
    /// Returns the framing at the start of a body with a lowercase content type.
    pub fn of(content_type: &str) -> Self {
        if content_type.contains("text/event-stream") {
            Self::Lines
        } else if DATA.usage.json_lines.iter().any(|kind| content_type.contains(kind)) {
            Self::JsonLines
        } else if content_type.contains(bedrock::STREAM_TYPE) {
            Self::Frames
        } else {
            Self::Unknown
        }
    }
}

struct Parser {
    generates: bool,
    counts_cached: bool,
    is_priced: bool,
    is_stream: bool,
    status: u16,
    framing: Framing,
    text_paths: &'static [String],
    members: Members,
    line_start: Vec<u8>,
    frames: Frames,
    reading: Reading,
}

impl Write for Parser {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut rest = bytes;
        while !rest.is_empty() {
            rest = self.consume(rest)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Parser {
    /// Consumes bytes up to the next boundary of an event, and returns the rest.
    fn consume<'a>(&mut self, mut bytes: &'a [u8]) -> io::Result<&'a [u8]> {
        Ok(match self.framing {
            Framing::Frames => {
                if let Some(event) = self.frames.push(&mut bytes)? {
                    self.members.push(&event);
                    self.end_event();
                }
                bytes
            }
            Framing::Lines | Framing::JsonLines => {
                let end = memchr::memchr2(b'\r', b'\n', bytes).unwrap_or(bytes.len());
                let (line, rest) = bytes.split_at(end);
                self.continue_line(line);
                rest.get(1..).inspect(|_| self.end_line()).unwrap_or_default()
            }
            Framing::Unknown | Framing::Array => match (self.framing, bytes.trim_ascii_start()) {
                (_, []) => &[],
                (Framing::Unknown, [b'[', rest @ ..]) | (Framing::Array, [b',', rest @ ..]) => {
                    self.framing = Framing::Array;
                    rest
                }
                (framing, rest) => {
                    let is_array = framing == Framing::Array;
                    self.framing = if is_array { Framing::Element } else { Framing::Object };
                    rest
                }
            },
            Framing::Object => {
                self.members.push(bytes);
                &[]
            }
            Framing::Element => {
                let Some(rest) = self.members.push(bytes) else { return Ok(&[]) };
                self.end_event();
                self.framing = Framing::Array;
                rest
            }
        })
    }

    fn continue_line(&mut self, part: &[u8]) {
        if self.framing == Framing::JsonLines {
            self.members.push(part);
            return;
        }
        let seen = self.line_start.len();
        self.line_start.extend(part.iter().take(LINE_START_BYTES - seen));
        if self.line_start.starts_with(DATA_FIELD) {
            let data = part.get(DATA_FIELD.len().saturating_sub(seen)..);
            self.members.push(data.unwrap_or_default());
        }
    }

    fn end_line(&mut self) {
        let data = self.line_start.strip_prefix(DATA_FIELD).unwrap_or_default();
        self.reading.is_finished |= data.trim_ascii() == b"[DONE]";
        self.line_start.clear();
        self.end_event();
    }

    fn end_event(&mut self) {
        let Some(event) = self.members.take() else { return };
        let reading = &mut self.reading;
        reading.is_started = true;
        if reading.error.is_none() {
            reading.error = errors::error_in(&event, self.status).cloned();
        }
        if self.status >= 400 {
            return;
        }

        if self.is_priced {
            reading.bill.update(&event, self.generates, !self.is_stream);
        }
        let usage = Usage::read(&event, self.generates, self.counts_cached);
        reading.usage.input = usage.input.or(reading.usage.input);
        let texts = self.text_paths.iter().flat_map(|path| strings(&event, path));
        let text_bytes: u64 = texts.map(|text| text.len() as u64).sum();
        if let Some(output) = usage.output {
            (reading.usage.output, reading.text_bytes) = (Some(output), 0);
            reading.is_output_final = (output > 0 && text_bytes == 0)
                || DATA.usage.last.iter().any(|path| !select(&event, path).is_empty());
        } else if text_bytes > 0 {
            reading.text_bytes += text_bytes;
            reading.is_output_final = false;
        }
    }
}
