//! Runs the shared cases in `sdk/conformance/provider_cases.json`, and the proxy's own.

use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

use flate2::Compression;
use flate2::write::{GzEncoder, ZlibEncoder};
use hyper::HeaderMap;
use serde_json::{Value, json};

use super::Provider;
use super::feedback::Limits;
use super::request::{Estimate, OutputAverage, decoded, inspect};
use super::usage::{Meter, Reading};

fn file() -> Value {
    serde_json::from_str(include_str!("../../../sdk/conformance/provider_cases.json")).unwrap()
}

fn cases(table: &str) -> Vec<Value> {
    let cases = file()[table].as_array().unwrap().clone();
    assert!(!cases.is_empty());
    cases
}

fn text<'a>(case: &'a Value, field: &str) -> &'a str {
    case[field].as_str().unwrap()
}

fn provider(case: &Value) -> &'static Provider {
    Provider::named(text(case, "provider"))
}

fn used(reading: &Reading) -> Value {
    let dimensions = [("input", reading.input), ("output", reading.output)];
    dimensions.into_iter().filter_map(|(name, n)| Some((name, n?))).collect()
}

fn encode(encoding: &str, body: &[u8]) -> Vec<u8> {
    match encoding {
        "gzip" => {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(body).unwrap();
            encoder.finish().unwrap()
        }
        "deflate" => {
            let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(body).unwrap();
            encoder.finish().unwrap()
        }
        // One uncompressed meta-block and an empty last one (RFC 7932, section 9.2).
        "br" if !body.is_empty() => {
            let header = (u32::try_from(body.len() - 1).unwrap() << 4 | 1 << 20).to_le_bytes();
            [&header[..3], body, &[3]].concat()
        }
        _ => body.to_vec(),
    }
}

/// Reads a case's body in every encoding, whole and byte by byte.
fn readings(case: &Value, is_stream: bool) -> Vec<Reading> {
    let read = |encoding, chunk_bytes| {
        let mut meter = Meter::new(provider(case), is_stream, encoding);
        let body = encode(encoding, text(case, "body").as_bytes());
        body.chunks(chunk_bytes).for_each(|chunk| meter.push(chunk));
        meter.finish(case["eof"] != false)
    };
    ["", "gzip", "deflate", "br"].into_iter().flat_map(|e| [read(e, 1), read(e, 1 << 20)]).collect()
}

#[test]
fn detection() {
    for case in cases("detect") {
        let url = reqwest::Url::parse(text(&case, "url")).unwrap();
        let detected = Provider::detect(url.host_str().unwrap(), url.path(), "");
        assert_eq!(detected, case["provider"], "{case}");
    }
    assert_eq!(Provider::detect("localhost", "/v1/models", "AsyncOpenAI/Python 3.0"), "openai");
}

#[test]
fn requests() {
    for case in cases("requests") {
        let (path, body) = (text(&case, "path"), text(&case, "body").as_bytes());
        let seen = inspect(provider(&case), case["method"] == "POST", path, body);
        let seen = json!([seen.estimate.load(OutputAverage::default()), seen.model]);
        assert_eq!(seen, json!([case["load"], case["model"]]), "{case}");
    }
}

#[test]
fn usage() {
    for case in cases("usage") {
        for reading in readings(&case, false) {
            assert_eq!(used(&reading), case["used"], "{case}");
        }
    }
}

#[test]
fn streams() {
    for case in cases("streams") {
        for reading in readings(&case, true) {
            let outcome = reading.error.as_ref().map_or(json!("ok"), |error| {
                let (headers, limits) = (HeaderMap::new(), Limits::new());
                json!(provider(&case).classify(200, &headers, error, &limits, UNIX_EPOCH).outcome)
            });
            assert_eq!((&used(&reading), &outcome), (&case["used"], &case["outcome"]), "{case}");
        }
    }
}

#[test]
fn responses() {
    let limits: Limits = serde_json::from_value(file()["limits"].clone()).unwrap();
    let now = UNIX_EPOCH + Duration::from_secs(file()["now_unix"].as_u64().unwrap());
    for case in cases("responses") {
        let headers = case["headers"].as_object().unwrap().iter();
        let headers: HeaderMap = headers
            .map(|(name, value)| (name.parse().unwrap(), value.as_str().unwrap().parse().unwrap()))
            .collect();
        let body = readings(&case, false).remove(0).error.unwrap_or_default();
        let report = match u16::try_from(case["status"].as_u64().unwrap()).unwrap() {
            ..400 => provider(&case).observe(&headers, &limits),
            status => provider(&case).classify(status, &headers, &body, &limits, now),
        };
        let outcome = report.outcome.map_or(json!("ok"), |outcome| json!(outcome));
        assert_eq!(
            json!([outcome, report.retry_after_ms, report.observed]),
            json!([case["outcome"], case["retry_after_ms"], case["observed"]]),
            "{case}"
        );
    }
}

#[test]
fn an_unparsable_prompt_does_not_hide_the_model() {
    let nested = format!("{}{}", "[".repeat(1_000), "]".repeat(1_000));
    for prompt in [r#""cut off at \ud83d""#, &nested] {
        let body = format!(r#"{{"messages":{prompt},"mod\u0065l":"m","max_tokens":7}}"#);
        let seen = inspect(Provider::named("openai"), true, "/v1/completions", body.as_bytes());
        let input = (prompt.len() as u64).div_ceil(4);
        assert_eq!(seen.model.as_deref(), Some("m"));
        assert_eq!(seen.estimate, Estimate::Tokens { input, output: Some(7) });
    }
}

#[test]
fn a_form_or_a_compressed_request_has_a_model() {
    let form = b"--x\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nm\r\n--x--\r\n";
    let compressed = encode("gzip", br#"{"model":"m"}"#);
    for body in [decoded(form, "", 100), decoded(&compressed, "gzip", 100)] {
        let seen = inspect(Provider::named("openai"), true, "/v1/audio/transcriptions", &body);
        assert_eq!(seen.model.as_deref(), Some("m"));
    }
    assert_eq!(*decoded(&compressed, "gzip", 5), *compressed, "the output is bounded");
}

#[test]
fn usage_is_found_after_a_member_of_any_size() {
    let mut meter = Meter::new(Provider::named("openai"), false, "");
    meter.push(br#"{"data":["}\"","#);
    meter.push(&b"0.123456,".repeat(600_000));
    meter.push(br#"0],"usage":{"prompt_tokens":8,"total_tokens":8}}"#);
    assert_eq!(used(&meter.finish(true)), json!({"input": 8, "output": 0}));
}

#[test]
fn the_fuzz_seeds_and_their_prefixes_pass() {
    let seeds = concat!(env!("CARGO_MANIFEST_DIR"), "/../fuzz/seeds/proxy_parsers");
    for entry in std::fs::read_dir(seeds).unwrap() {
        let seed = std::fs::read(entry.unwrap().path()).unwrap();
        (0..=seed.len()).for_each(|length| crate::fuzz(&seed[..length]));
    }
}
