//! The entry point of the fuzz target `proxy_parsers`.

use std::time::{Instant, UNIX_EPOCH};

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use ratequeue_api::ReleaseRequest;
use reqwest::Url;
use serde_json::{from_value, json};

use super::attempt::{Attempt, End};
use super::bedrock::STREAM_TYPE;
use super::decode::decompress;
use super::estimate::Estimates;
use super::limits::Definition;
use super::request::Request;
use super::{Provider, header, route};

const DECODED_BYTES_MAX: usize = 1 << 20;
const PATHS: [&str; 5] =
    ["/v1/chat/completions", "/v1/embeddings", "/messages", ":generateContent", "/v2/chat"];

/// Feeds every parser with `name: value` lines, an empty line and a body. The lines are the
/// response's headers, and also give the `provider`, `host` and `path` of the request and the
/// `detail` of a rejected load. The body is that of both the request and the response.
///
/// # Panics
/// If a parser does, if its result depends on how the body is split into chunks, or if a server
/// would reject the resulting report.
pub fn fuzz(input: &[u8]) {
    let end = input.windows(2).position(|pair| pair == b"\n\n").map_or(0, |at| at + 2);
    let (head, body) = input.split_at(end);
    let mut headers: HeaderMap =
        head.split(|byte| *byte == b'\n').filter_map(parse_header).collect();
    let [provider, host, path, encoding] = ["provider", "host", "path", "content-encoding"]
        .map(|name| header(&headers, name).to_owned());
    let detected = route::detect(&host, &path, header(&headers, "user-agent"), true);
    let provider = if provider.is_empty() { detected } else { &provider };
    let plain = decompress(body, &encoding, DECODED_BYTES_MAX);
    let (resource, now) = (resource(), Instant::now());

    let inspect = |path: &str| {
        let mut url = Url::parse("http://127.0.0.1").ok()?;
        url.set_path(path);
        let body = plain.as_deref().unwrap_or(body);
        let request = Request::inspect(Provider::named(provider), true, &url, body);
        let mut estimates = Estimates::default();
        let load = estimates.estimate(&request, &Definition::default(), now);
        estimates.note_rejection((load.input, body.len() as u64), load, now);
        let load = estimates.estimate(&request, &resource, now);
        Some((request, load))
    };
    let requests = [path.as_str()].into_iter().chain(PATHS).filter_map(inspect).collect::<Vec<_>>();
    let with_prompt = requests.iter().find(|(request, _)| request.prompt.is_some());
    let Some((request, load)) = with_prompt.or(requests.first()) else { return };
    // Skips bodies that would only spend the fuzzer's time on decompression.
    if !encoding.is_empty() && plain.is_none() {
        return;
    }

    let (json, stream) = ("application/json", "text/event-stream");
    for (status, content_type) in
        [(200, json), (200, stream), (200, STREAM_TYPE), (403, json), (429, json), (503, json)]
    {
        headers.insert("content-type", HeaderValue::from_static(content_type));
        let read = |chunk_bytes: usize| {
            let (mut attempt, mut estimates) =
                (Attempt::new(request.clone(), *load), Estimates::default());
            (attempt.is_priced, attempt.billed_lane) = (true, Some("lane".to_owned()));
            attempt.receive(status, &headers, "search", &mut estimates, UNIX_EPOCH);
            body.chunks(chunk_bytes).for_each(|chunk| attempt.push(chunk));
            let early = attempt.early().unwrap_or_default();
            let last = attempt.finish(End::Eof, &mut estimates, &resource);
            let reports = [early, last].map(|feedback| feedback.report(&resource.limits));
            (reports, estimates.estimate(request, &resource, now))
        };
        let (whole, split) = (read(usize::MAX), read(3));
        assert!(!encoding.is_empty() || whole == split, "chunking changed the result");
        for report in whole.0 {
            assert!(from_value::<ReleaseRequest>(json!(report)).is_ok(), "invalid: {report:?}");
        }
    }
}

/// Returns a resource with a limit for every cost and common window.
fn resource() -> Definition {
    let limit = |cost: &str, period: &str| {
        let limit = json!({"kind": "rate", "cost": cost, "period": period, "quota": 1_000_000});
        (format!("{cost}_{period}"), from_value(limit).unwrap_or_default())
    };
    let costs = ["one", "load", "input", "output"].into_iter();
    let limits = costs.flat_map(|cost| ["minute", "hour", "day"].map(|period| limit(cost, period)));
    Definition { limits: limits.collect(), ..Definition::default() }
}

fn parse_header(line: &[u8]) -> Option<(HeaderName, HeaderValue)> {
    let mut parts = line.splitn(2, |byte| *byte == b':');
    let name = HeaderName::from_bytes(parts.next()?).ok()?;
    Some((name, HeaderValue::from_bytes(parts.next()?.trim_ascii()).ok()?))
}
