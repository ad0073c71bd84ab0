//! The entry point of the fuzz target `proxy_parsers`.

use std::time::UNIX_EPOCH;

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};

use super::Provider;
use super::feedback::{Limit, Limits, header};
use super::request::{OutputAverage, decoded, inspect};
use super::usage::Meter;

const DECODED_BYTES_MAX: usize = 1 << 20;
const PATHS: [&str; 4] =
    ["/v1/chat/completions", "/v1/embeddings", "/messages", ":generateContent"];

/// Feeds every parser with `name: value` lines, an empty line and a body.
///
/// # Panics
/// If a parser does, or if its result depends on how the body is split into chunks.
pub fn fuzz(input: &[u8]) {
    let end = input.windows(2).position(|pair| pair == b"\n\n").map_or(0, |at| at + 2);
    let (head, body) = input.split_at(end);
    let headers: HeaderMap = head.split(|byte| *byte == b'\n').filter_map(parse_header).collect();
    let encoding = header(&headers, "content-encoding");
    let path = header(&headers, "path");
    let provider = Provider::named(Provider::detect(header(&headers, "host"), path, ""));
    let limit = |cost: &str| {
        (cost.to_owned(), Limit { kind: "rate".into(), cost: cost.into(), ..Limit::default() })
    };
    let limits = Limits::from(["one", "load", "input", "output"].map(limit));

    let request = decoded(body, encoding, DECODED_BYTES_MAX);
    for path in PATHS.into_iter().chain([path]) {
        inspect(provider, true, path, &request).estimate.load(OutputAverage::default());
    }
    for is_stream in [false, true] {
        let read = |chunk_bytes: usize| {
            let mut meter = Meter::new(provider, is_stream, encoding);
            body.chunks(chunk_bytes).for_each(|chunk| meter.push(chunk));
            meter.finish(true)
        };
        // Skips bodies that would only spend the fuzzer's time on decompression.
        if !encoding.is_empty() && *request == *body {
            return;
        }
        let (whole, split) = (read(usize::MAX), read(3));
        assert!(!encoding.is_empty() || whole == split, "chunking changed the result");
        let error = whole.error.unwrap_or_default();
        for status in [200, 403, 429, 503] {
            provider.classify(status, &headers, &error, &limits, UNIX_EPOCH);
        }
    }
}

fn parse_header(line: &[u8]) -> Option<(HeaderName, HeaderValue)> {
    let mut parts = line.splitn(2, |byte| *byte == b':');
    let name = HeaderName::from_bytes(parts.next()?).ok()?;
    Some((name, HeaderValue::from_bytes(parts.next()?.trim_ascii()).ok()?))
}
