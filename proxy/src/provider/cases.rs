//! Runs the shared cases in `sdk/conformance/provider_cases.json`, and the proxy's own.

use std::io::Write;
use std::sync::LazyLock;
use std::time::{Duration, Instant, UNIX_EPOCH};

use flate2::Compression;
use flate2::write::{GzEncoder, ZlibEncoder};
use hyper::HeaderMap;
use hyper::header::HeaderName;
use reqwest::Url;
use serde_json::{Value, from_value, json};

use super::attempt::{Attempt, End};
use super::caps::Caps;
use super::decode::decompress;
use super::estimate::Estimates;
use super::feedback::Feedback;
use super::limits::{Definition, Limits};
use super::maximum::reserve;
use super::request::{Request, Tokens};
use super::route::{Route, Settings, detect_for_tokens};
use super::usage::Usage;
use super::{Provider, earmark, stream_usage};
use crate::rejection::Rejection;

static FILE: LazyLock<Value> = LazyLock::new(|| {
    serde_json::from_str(include_str!("../../../sdk/conformance/provider_cases.json")).unwrap()
});
const JSON: &str = "application/json";
const STREAM: &str = "text/event-stream; charset=utf-8";

fn cases(table: &str) -> &'static [Value] {
    let cases = FILE[table].as_array().unwrap();
    assert!(!cases.is_empty());
    cases
}

fn text<'a>(case: &'a Value, field: &str) -> &'a str {
    case[field].as_str().unwrap_or_default()
}

/// Returns a field with each `<N>` replaced by N times `x`.
fn body(case: &Value, field: &str) -> Vec<u8> {
    let expand = |part: &str| {
        let sized = part.split_once('>').and_then(|(n, rest)| Some((n.parse().ok()?, rest)));
        sized.map_or_else(|| format!("<{part}"), |(n, rest)| "x".repeat(n) + rest)
    };
    let mut parts = text(case, field).split('<');
    let first = parts.next().unwrap().to_owned();
    parts.map(expand).fold(first, |all, part| all + &part).into_bytes()
}

fn url(case: &Value) -> Url {
    let provider = Provider::named(text(case, "provider"));
    let default = format!("/x{}", provider.format().map_or("", |format| &format.generate[0]));
    let host = case["host"].as_str().unwrap_or("127.0.0.1");
    let url = format!("http://{host}{}", case["path"].as_str().unwrap_or(&default));
    Url::parse(&url).unwrap()
}

fn request(case: &Value, body: &[u8]) -> Request {
    let is_post = case["method"].as_str().is_none_or(|method| method == "POST");
    Request::inspect(Provider::named(text(case, "provider")), is_post, &url(case), body)
}

/// Returns the headers of a case, on top of `defaults`.
fn headers<'a>(
    case: &'a Value,
    defaults: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> HeaderMap {
    let own = case["headers"].as_object().into_iter().flatten();
    let own = own.map(|(name, value)| (name.as_str(), value.as_str().unwrap()));
    let mut headers = HeaderMap::new();
    for (name, value) in defaults.into_iter().chain(own) {
        headers.insert(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
    }
    headers
}

fn first_estimate(request: &Request) -> Tokens {
    Estimates::default().estimate(request, &Definition::default(), Instant::now())
}

fn tokens(load: &Value) -> Tokens {
    Tokens { input: load["input"].as_u64().unwrap(), output: load["output"].as_u64().unwrap() }
}

fn used(Usage { input, output }: Usage) -> Value {
    let dimensions = [("input", input), ("output", output)];
    dimensions.into_iter().filter_map(|(name, n)| Some((name, n?))).collect()
}

/// Passes the status and the headers of a case to an attempt, on top of `defaults`.
fn receive(attempt: &mut Attempt, case: &Value, defaults: [&str; 2], estimates: &mut Estimates) {
    let headers = headers(case, ["content-type", "content-encoding"].into_iter().zip(defaults));
    let status = case["status"].as_u64().unwrap_or(200).try_into().unwrap();
    let now = UNIX_EPOCH + Duration::from_secs(FILE["now_unix"].as_u64().unwrap());
    attempt.receive(status, &headers, case["resource"].as_str().unwrap_or("r"), estimates, now);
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

/// Returns the final feedback for a case's body in every encoding, whole and byte by byte.
fn feedback(case: &Value, content_type: &str) -> Vec<Feedback> {
    let read = |encoding, chunk_bytes| {
        let (request, mut estimates) = (request(case, b"{}"), Estimates::default());
        let mut attempt = Attempt::new(request.clone(), first_estimate(&request));
        receive(&mut attempt, case, [content_type, encoding], &mut estimates);
        let body = encode(encoding, &body(case, "body"));
        body.chunks(chunk_bytes).for_each(|chunk| attempt.push(chunk));
        let end = if case["eof"] == false { End::Closed } else { End::Eof };
        attempt.finish(end, &mut estimates, &Definition::default())
    };
    ["", "gzip", "deflate", "br"].into_iter().flat_map(|e| [read(e, 1), read(e, 1 << 20)]).collect()
}

#[test]
fn every_table_has_a_test() {
    // The proxy has no `install`.
    let tables = FILE.as_object().unwrap().iter().filter(|(_, value)| value.is_array());
    let mut tables: Vec<_> = tables.map(|(name, _)| name.as_str()).collect();
    tables.sort_unstable();
    assert_eq!(
        tables.join(" "),
        "acquires bills caps detect endings exchanges final_delays install maxima models requests \
         responses streams token_limits too_large usage usage_chunks usage_rejections usage_requests"
    );
}

/// Returns the route and the request of a case with a `url`.
fn routed(case: &Value) -> (Route, Request) {
    let url = Url::parse(text(case, "url")).unwrap();
    let is_post = case["method"].as_str().is_none_or(|method| method == "POST");
    let has_model = case["resource"].as_str().is_none_or(|name| name.contains("{model}"));
    let settings = Settings { provider: None, has_model };
    let route = Route::new(settings, is_post, &url, text(case, "user_agent"));
    (route, Request::inspect(route.provider, is_post, &url, &body(case, "body")))
}

fn name_of(provider: &Provider) -> &'static str {
    Provider::names().find(|name| std::ptr::eq(Provider::named(name), provider)).unwrap()
}

#[test]
fn detection_matches_the_shared_cases() {
    for case in cases("detect") {
        let url = Url::parse(text(case, "url")).unwrap();
        let for_tokens = detect_for_tokens(url.host_str().unwrap(), url.path());
        let seen = json!([name_of(routed(case).0.provider), for_tokens]);
        assert_eq!(seen, json!([case["provider"], case["for_tokens"]]), "{case}");
    }
}

#[test]
fn models_match_the_shared_cases() {
    for case in cases("models") {
        let (route, request) = routed(case);
        assert_eq!(route.model(&request), case["model"].as_str(), "{case}");
    }
}

#[test]
fn profiles_under_token_limits_match_the_shared_cases() {
    for case in cases("token_limits") {
        let ((route, request), limits) =
            (routed(case), from_value(case["limits"].clone()).unwrap());
        let found = route.token_limits(&request).and_then(|wanted| wanted.find(&limits));
        let provider = if found.is_some() { route.for_tokens } else { Some(route.provider) };
        assert_eq!(provider.map(name_of), case["provider"].as_str(), "{case}");
    }
}

#[test]
fn delays_of_final_rejections_match_the_shared_cases() {
    for case in cases("final_delays") {
        let retry_after_ms = case["delay_ms"].as_u64();
        let rejection = Rejection { retry_after_ms, ..Rejection::bad_request("") };
        let response = rejection.response(Provider::named("openai"));
        let headers = response.headers().iter().map(|(name, value)| (name.as_str(), value));
        let delays = headers.filter(|(name, _)| name.contains("retry-after"));
        let seen: Value = delays.map(|(name, value)| (name, value.to_str().unwrap())).collect();
        assert_eq!(seen, case["headers"], "{case}");
    }
}

#[test]
fn request_estimates_match_the_shared_cases() {
    for case in cases("requests") {
        let request = request(case, &body(case, "body"));
        let seen = json!([request.load(first_estimate(&request)), request.model]);
        assert_eq!(seen, json!([case["load"], case["model"]]), "{case}");
    }
}

/// Checks that a release states its outcome, and whether the provider was overloaded.
fn assert_outcome(feedback: &Feedback, case: &Value) {
    let report = json!(feedback.report(&Limits::new()));
    assert_eq!(report["outcome"], json!(feedback.outcome), "{case}");
    assert_eq!(report["overloaded"] == true, case["overloaded"] == true, "{case}");
}

#[test]
fn usage_matches_the_shared_cases() {
    for case in cases("usage") {
        for feedback in feedback(case, JSON) {
            assert_eq!(used(feedback.used), case["used"], "{case}");
        }
    }
}

#[test]
fn stream_feedback_matches_the_shared_cases() {
    for case in cases("streams") {
        for feedback in feedback(case, STREAM) {
            assert_eq!(
                json!([used(feedback.used), feedback.outcome, feedback.retry_after_ms]),
                json!([case["used"], case["outcome"], case["retry_after_ms"]]),
                "{case}"
            );
            assert_outcome(&feedback, case);
        }
    }
}

#[test]
fn response_feedback_matches_the_shared_cases() {
    let limits = from_value(FILE["limits"].clone()).unwrap();
    for case in cases("responses") {
        for feedback in feedback(case, "") {
            let report = json!(feedback.report(&limits));
            let observed = report.get("observed").cloned().unwrap_or(json!({}));
            assert_eq!(
                json!([feedback.outcome, report["retry_after_ms"], observed]),
                json!([case["outcome"], case["retry_after_ms"], case["observed"]]),
                "{case}"
            );
            assert_outcome(&feedback, case);
        }
    }
}

#[test]
fn load_caps_match_the_shared_cases() {
    for case in cases("caps") {
        let caps = Caps::default().with_limits(&from_value(case["limits"].clone()).unwrap());
        assert_eq!(caps.apply(tokens(&case["load"])), tokens(&case["capped"]), "{case}");
    }
}

#[test]
fn reserved_maxima_match_the_shared_cases() {
    // The proxy has no pools.
    for case in cases("maxima").iter().filter(|case| case["resources"][1].is_null()) {
        let resource = from_value(case["resources"][0].clone()).unwrap();
        let [maximum, output] = ["maximum", "output"].map(|field| case[field].as_u64().unwrap());
        let load = reserve(Tokens { input: 100, output: 200 }, maximum, &resource);
        assert_eq!(load, Tokens { input: 100, output }, "{case}");
    }
}

#[test]
fn caps_learned_from_rejections_match_the_shared_cases() {
    for case in cases("too_large") {
        let (mut estimates, load) = (Estimates::default(), tokens(&case["load"]));
        let start = Instant::now();
        let number = |field: &str| case[field].as_u64().unwrap();
        estimates.note_rejection((number("cost"), number("capacity")), load, start);
        let after = |s| estimates.rejected_caps(start + Duration::from_secs(s)).apply(load);
        assert_eq!((after(59), after(61)), (tokens(&case["capped"]), load), "{case}");
    }
}

#[test]
fn exchanges_match_the_shared_cases() {
    for case in cases("exchanges") {
        play(case, "plain");
    }
}

#[test]
fn endings_match_the_shared_cases() {
    // The proxy's users cannot give a load.
    for case in cases("endings").iter().filter(|case| case["given"].is_null()) {
        let lease = case["lease"].as_str().unwrap_or("priced");
        for (step, feedback) in play(case, lease) {
            assert_bill(&feedback, step);
        }
    }
}

/// Checks the fields of a release that make up its bill.
fn assert_bill(feedback: &Feedback, case: &Value) {
    let report = json!(feedback.report(&Limits::new()));
    for field in ["billed", "estimated_part", "spend"] {
        assert_eq!(report[field], case[field], "{field}: {case}");
    }
    assert_eq!(report["estimated"] == true, case["estimated"] == true, "{case}");
}

/// Plays and checks the steps of a case, and returns each with its feedback.
fn play<'a>(case: &'a Value, lease: &str) -> Vec<(&'a Value, Feedback)> {
    let resource = from_value::<Option<_>>(case["resource"].clone()).unwrap();
    let (resource, mut estimates) = (resource.unwrap_or_default(), Estimates::default());
    let steps = case["steps"].as_array().unwrap().iter();
    let steps = steps.flat_map(|step| (0..step["times"].as_u64().unwrap_or(1)).map(move |_| step));
    steps.map(|step| (step, run_step(case, step, lease, &resource, &mut estimates))).collect()
}

#[test]
fn bills_match_the_shared_cases() {
    for (case, is_priced) in cases("bills").iter().flat_map(|case| [(case, true), (case, false)]) {
        let sent = if case["request"].is_null() { b"{}".to_vec() } else { body(case, "request") };
        let (request, mut estimates) = (request(case, &sent), Estimates::default());
        let mut attempt = Attempt::new(request.clone(), first_estimate(&request));
        (attempt.is_priced, attempt.billed_lane) = (is_priced, is_priced.then(|| "default".into()));
        let end = respond(&mut attempt, case, &mut estimates);
        let feedback = attempt.finish(end, &mut estimates, &Definition::default());
        assert_outcome(&feedback, case);
        let report = feedback.report(&Limits::new());
        if is_priced {
            assert_bill(&feedback, case);
            assert!(case.get("used").is_none_or(|used| *used == json!(report.used)), "{case}");
        } else {
            assert_eq!((report.billed, report.estimated_part, report.spend), (None, None, None));
        }
    }
}

#[test]
fn earmarks_and_needed_prices_match_the_shared_cases() {
    for case in cases("acquires").iter().filter(|case| case["given"].is_null()) {
        let request = request(case, &body(case, "request"));
        let earmark = earmark::of(&request, first_estimate(&request), &Estimates::default(), "a");
        let seen = json!([earmark, request.priced_by()]);
        assert_eq!(seen, json!([case["earmark"], case["priced_by"]]), "{case}");
    }
}

#[test]
fn requests_for_usage_match_the_shared_cases() {
    for case in cases("usage_requests") {
        let sent = body(case, "body");
        let may_ask = stream_usage::may_ask(&request(case, &sent), &url(case), &headers(case, []));
        let changed = may_ask.then(|| stream_usage::ask(&sent.into(), false)).flatten();
        let changed =
            changed.map(|parts| serde_json::from_slice::<Value>(&parts.concat()).unwrap());
        let options = changed.map(|mut body| body["stream_options"].take());
        assert_eq!(json!(options), case["stream_options"], "{case}");
    }
}

#[test]
fn hidden_chunks_match_the_shared_cases() {
    for case in cases("usage_chunks") {
        let event = format!("id: 1\ndata: {}\n\n", text(case, "event"));
        let passed = stream_usage::Filter::default().push(event.as_bytes());
        assert_eq!(passed, if case["hidden"] == true { b"" } else { event.as_bytes() }, "{case}");
    }
}

#[test]
fn rejections_of_the_usage_match_the_shared_cases() {
    for case in cases("usage_rejections") {
        let status = from_value(case["status"].clone()).unwrap();
        for encoding in ["", "gzip"] {
            let body = encode(encoding, &body(case, "body"));
            assert_eq!(
                stream_usage::is_rejection(status, encoding, &body),
                case["resend"],
                "{case}"
            );
        }
    }
}

/// Passes the response of a step to an attempt, and returns how it ends.
fn respond(attempt: &mut Attempt, step: &Value, estimates: &mut Estimates) -> End {
    let (end, has_response) = match text(step, "end") {
        "" | "eof" => (End::Eof, true),
        "closed" => (End::Closed, true),
        "broken" => (End::Broken, true),
        "no_response" => (End::Broken, false),
        "unsent" => (End::Unsent, false),
        other => panic!("unknown end: {other}"),
    };
    if has_response {
        let is_stream = step.get("stream").is_some();
        receive(attempt, step, [if is_stream { STREAM } else { JSON }, ""], estimates);
        attempt.push(&body(step, if is_stream { "stream" } else { "body" }));
    }
    end
}

fn run_step(
    case: &Value,
    step: &Value,
    lease: &str,
    resource: &Definition,
    estimates: &mut Estimates,
) -> Feedback {
    let path = step.get("path").unwrap_or(&case["path"]);
    let target = json!({"provider": case["provider"], "host": case["host"], "path": path});
    let request = request(&target, &body(step, "request"));
    let load = estimates.estimate(&request, resource, Instant::now());
    let mut seen = json!({"load": request.load(load)});

    let lane = step["lane"].as_str().unwrap_or("default");
    seen["earmark"] = json!(earmark::of(&request, load, estimates, lane));

    let mut attempt = Attempt::new(request, load);
    attempt.is_priced = lease == "priced";
    attempt.billed_lane = (lease != "plain").then(|| lane.to_owned());
    let end = respond(&mut attempt, step, estimates);
    let early = attempt.early();
    assert!(early.iter().all(|early| early.report(&Limits::new()).outcome.is_none()), "{step}");
    let early = early.map(|early| early.used).filter(|used| *used != Usage::UNKNOWN);
    let feedback = attempt.finish(end, estimates, resource);
    seen["used"] = used(feedback.used);

    let context = format!("{}: {step}", case["name"]);
    assert_eq!(json!(early.map(used)), step["early"], "{context}");
    assert_eq!(json!(feedback.outcome), step["outcome"].as_str().unwrap_or("ok"), "{context}");
    assert_outcome(&feedback, step);
    let counted = feedback.counted.map(|it| json!({"input": it.input, "output": it.output}));
    assert_eq!(json!(counted), step["counted"], "{context}");
    assert_eq!(json!(feedback.counted_window_ms), step["counted_window_ms"], "{context}");
    for field in ["load", "used", "earmark"] {
        assert_eq!(&seen[field], step.get(field).unwrap_or(&seen[field]), "{context}");
    }
    feedback
}

#[test]
fn an_unparsable_prompt_does_not_hide_the_model() {
    let nested = format!("{}{}", "[".repeat(1_000), "]".repeat(1_000));
    for prompt in [r#""cut off at \ud83d""#, &nested] {
        let body = format!(r#"{{"messages":{prompt},"mod\u0065l":"m","max_tokens":7}}"#);
        let request = request(&json!({"provider": "openai"}), body.as_bytes());
        let input = (prompt.len() as u64).div_ceil(4);
        assert_eq!(request.model.as_deref(), Some("m"));
        assert_eq!(first_estimate(&request), Tokens { input, output: 7 });
    }
}

#[test]
fn a_form_or_a_compressed_request_has_a_model() {
    let field = "--x\r\nContent-Disposition: form-data; name=\"model\"\r\n";
    let form = format!("{field}\r\nm\r\n--x--\r\n");
    let typed = format!("{field}Content-Type: text/plain\r\n\r\nm\r\n--x--\r\n");
    let compressed = encode("gzip", br#"{"model":"m"}"#);
    let case = json!({"provider": "openai", "path": "/v1/audio/transcriptions"});
    for body in [form.as_bytes(), typed.as_bytes(), &decompress(&compressed, "gzip", 100).unwrap()]
    {
        assert_eq!(request(&case, body).model.as_deref(), Some("m"));
    }
    assert_eq!(decompress(&compressed, "gzip", 5), None, "the output is bounded");
}

#[test]
fn usage_is_found_after_a_member_of_any_size() {
    let (case, mut estimates) = (json!({"provider": "openai"}), Estimates::default());
    let mut attempt = Attempt::new(request(&case, b"{}"), Tokens::default());
    receive(&mut attempt, &case, [JSON, ""], &mut estimates);
    attempt.push(br#"{"data":["}\"","#);
    attempt.push(&b"0.123456,".repeat(600_000));
    attempt.push(br#"0],"usage":{"prompt_tokens":8,"total_tokens":8}}"#);
    let feedback = attempt.finish(End::Eof, &mut estimates, &Definition::default());
    assert_eq!(used(feedback.used), json!({"input": 8, "output": 0}));
}

#[test]
fn a_large_image_does_not_hide_the_bill_of_its_response() {
    let image = json!({"type": "image_generation_call", "result": "\"x".repeat(2 << 20)});
    let usage = json!({"input_tokens": 8, "output_tokens": 2});
    let event = json!({"response": {"output": [image], "usage": usage}});
    let (case, mut estimates) = (json!({"provider": "openai"}), Estimates::default());
    let mut attempt = Attempt::new(request(&case, b"{}"), Tokens::default());
    attempt.is_priced = true;
    receive(&mut attempt, &case, [STREAM, ""], &mut estimates);
    attempt.push(format!("data: {event}\n\n").as_bytes());
    let feedback = attempt.finish(End::Eof, &mut estimates, &Definition::default());
    assert_bill(&feedback, &json!({"billed": {"input": 8, "output": 2, "image_tool_calls": 1}}));
}

#[test]
fn the_fuzz_seeds_and_their_prefixes_pass() {
    let seeds = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/fuzz/seeds/proxy_parsers");
    for entry in std::fs::read_dir(seeds).unwrap() {
        let seed = std::fs::read(entry.unwrap().path()).unwrap();
        (0..=seed.len()).for_each(|length| crate::fuzz(&seed[..length]));
    }
}
