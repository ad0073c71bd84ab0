//! One request: read its body, acquire a lease, and forward it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http_body_util::Either;
use hyper::body::Incoming;
use hyper::header::{ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Request, Response, StatusCode};
use ratequeue_api::name;
use reqwest::Url;

use crate::admission::admit;
use crate::args::Args;
use crate::body::{Received, Unread};
use crate::buffer::Space;
use crate::exchange::{Exchange, Relay};
use crate::metrics::Counted;
use crate::options::Options;
use crate::provider::attempt::Attempt;
use crate::provider::request::{self, Endpoint, decoded_path};
use crate::provider::{Provider, bedrock, header, is_read};
use crate::rejection::Rejection;
use crate::resources::{MODEL, fill};
use crate::state::Proxy;
use crate::{origin, stream_usage};

/// Paths below this are served by the proxy itself.
const OWN_PATHS: &str = "/_ratequeue/";
/// The health check below [`OWN_PATHS`], which accepts any origin and host.
const HEALTH_PATH: &str = "healthz";
/// A compressed body is read up to this size, or to `--max-body` if that is more.
const DECODED_BYTES_MAX: usize = 64 << 20;
/// Larger bodies are parsed on a blocking thread, so that they delay no stream.
const INLINE_BYTES_MAX: usize = 64 << 10;
/// The wait after which a request's credentials count as old.
const STALE_AFTER: Duration = Duration::from_secs(1);

pub async fn handle(
    proxy: Arc<Proxy>,
    request: Request<Incoming>,
) -> Response<Either<String, Relay>> {
    let (head, body) = request.into_parts();
    let Args { allowed_origin, listen, is_exposed, .. } = &proxy.args;
    let allowed = origin::check(allowed_origin, listen, *is_exposed, &head.headers);
    if let Some(path) = head.uri.path().strip_prefix(OWN_PATHS)
        && (allowed.is_ok() || path == HEALTH_PATH)
    {
        return own_response(&proxy, path).map(Either::Left);
    }
    let body = Unread::new(&head.headers, body);
    let url = proxy.upstream.url(&head.uri);
    let provider = provider(&proxy, &head, url.as_ref().unwrap_or(&proxy.upstream.base));

    match async { forward(&proxy, provider, allowed.and(url)?, head, body).await }.await {
        Ok(response) => response.map(Either::Right),
        Err(rejection) => {
            proxy.record(&rejection);
            rejection.response(provider).map(Either::Left)
        }
    }
}

fn provider(proxy: &Proxy, head: &Parts, url: &Url) -> &'static Provider {
    Provider::named(proxy.args.provider.as_deref().unwrap_or_else(|| {
        let (path, user_agent) = (decoded_path(url), header(&head.headers, "user-agent"));
        match Provider::detect(url.host_str().unwrap_or_default(), &path, user_agent) {
            // Without `{model}`, the resource may be sized for Bedrock requests with a load of 1.
            "http" if proxy.args.resource.contains(MODEL) && bedrock::model_in(&path).is_some() => {
                "bedrock"
            }
            detected => detected,
        }
    }))
}

/// Returns the profile for a resource that has rejected the load of plain HTTP.
fn provider_for_tokens(proxy: &Proxy, url: &Url) -> Option<&'static Provider> {
    let name = Provider::detect_for_tokens(url.host_str().unwrap_or_default(), &decoded_path(url));
    name.filter(|_| proxy.args.provider.is_none()).map(Provider::named)
}

fn own_response(proxy: &Proxy, path: &str) -> Response<String> {
    let (status, text) = match path {
        HEALTH_PATH => (StatusCode::OK, "ok\n".to_owned()),
        "metrics" => {
            proxy.metrics.buffered_bytes.set(proxy.buffer.used().try_into().unwrap_or(i64::MAX));
            (StatusCode::OK, proxy.metrics.render())
        }
        _ => (StatusCode::NOT_FOUND, "expected healthz or metrics\n".to_owned()),
    };
    let mut response = Response::new(text);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(prometheus::TEXT_FORMAT));
    response
}

async fn forward(
    proxy: &Arc<Proxy>,
    provider: &'static Provider,
    url: Url,
    mut head: Parts,
    body: Unread,
) -> Result<Response<Relay>, Rejection> {
    if header(&head.headers, "upgrade").eq_ignore_ascii_case("websocket") {
        return Err(Rejection::bad_request("WebSocket connections are not supported"));
    }
    let options = Options::read(&proxy.args, &head.headers)?;
    let mut space = proxy.buffer.space();
    let (mut body, mut request) = read(proxy, provider, &head, &url, body, &mut space).await?;
    let mut is_metered = request.endpoint != Endpoint::Unmetered;

    let (mut exchange, mut may_have_expired) = (Exchange::new(proxy), false);
    if let Some(name) = resource_name(proxy, &head, &request, options.place.lane.as_deref())? {
        if proxy.args.stream_usage
            && request.endpoint == Endpoint::Generate
            && url.path().ends_with(stream_usage::PATH)
        {
            exchange.hides_usage = ask_for_usage(proxy, &mut head, &mut body).await?;
        }
        let resource = proxy.resources.get(&name);
        let (began, _waiting) = (Instant::now(), Counted::new(&proxy.metrics.waiting));
        let admission = async {
            loop {
                match admit(proxy, &resource, &request, &options).await {
                    Err(error) if request.has_unit_load && error.needs_dimensions => {
                        if is_read(head.method.as_str()) {
                            request.has_unit_load = false;
                        } else {
                            let provider = provider_for_tokens(proxy, &url).ok_or(error)?;
                            request = inspect(proxy, provider, &head, &url, &body).await?;
                        }
                    }
                    result => return result,
                }
            }
        };
        let admission = space.wait(&resource, &options.place, admission);
        match proxy.stopping.run_until_cancelled(admission).await.ok_or_else(shutting_down)? {
            Ok(None) => {}
            Ok(Some((permit, loads))) => {
                proxy.metrics.wait_seconds.observe(began.elapsed().as_secs_f64());
                may_have_expired = began.elapsed() >= STALE_AFTER && has_sdk_token(&head);
                let provider = request.provider;
                is_metered = request.endpoint != Endpoint::Unmetered;
                let mut attempt = Attempt::new(request, loads.estimate);
                attempt.is_reserved = loads.reserved.is_some();
                exchange.admit(provider, resource, permit, attempt);
            }
            Err(rejection) if rejection.lacks_resource() && has_optional_model(proxy, &request) => {
                resource.warn_once("a request is not limited", &rejection);
            }
            Err(rejection) => return Err(rejection),
        }
    }
    space.keep()?;
    let body = exchange.departure.watch(body.into());
    let mut response = exchange.run(proxy.upstream.send(head, url, body, is_metered)).await?;
    // The SDK has authenticated before the wait. Its retry does so again.
    if may_have_expired && matches!(response.status().as_u16(), 401 | 403) {
        response.headers_mut().entry("x-should-retry").or_insert(HeaderValue::from_static("true"));
    }
    Ok(response)
}

/// Makes a chat stream report its usage. Returns false if the request is unchanged.
async fn ask_for_usage(
    proxy: &Proxy,
    head: &mut Parts,
    body: &mut Received,
) -> Result<bool, Rejection> {
    let sent = body.bytes.clone();
    let changed = if sent.len() <= INLINE_BYTES_MAX {
        stream_usage::ask(&sent)
    } else {
        parse_on_thread(proxy, move || stream_usage::ask(&sent)).await?
    };
    let Some(changed) = changed else { return Ok(false) };
    head.headers.insert(CONTENT_LENGTH, changed.len().into());
    // A chunk cannot be removed from a compressed stream.
    head.headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    body.bytes = changed;
    Ok(true)
}

/// Returns true if the OpenAI or Anthropic SDK has sent a token, which may expire.
fn has_sdk_token(head: &Parts) -> bool {
    head.headers.contains_key("x-stainless-lang") && head.headers.contains_key("authorization")
}

fn shutting_down() -> Rejection {
    let status = StatusCode::SERVICE_UNAVAILABLE;
    Rejection::new(status, "shutting-down", "the proxy is shutting down").retryable()
}

/// Returns `None` for a request that is forwarded without a lease.
fn resource_name(
    proxy: &Proxy,
    head: &Parts,
    request: &request::Request,
    lane: Option<&str>,
) -> Result<Option<String>, Rejection> {
    let template = &proxy.args.resource;
    if !template.contains(MODEL) {
        let name = fill(template, lane, "");
        if !name::is_resource(&name) {
            return Err(Rejection::bad_request("the lane does not form a valid resource name"));
        }
        return Ok(Some(name));
    }
    match request.model.as_ref().map(|model| fill(template, lane, model)) {
        Some(name) if name::is_resource(&name) => return Ok(Some(name)),
        Some(_) if !request.is_model_optional => {
            return Err(Rejection::bad_request("the model does not form a valid resource name"));
        }
        // Two warnings, so that a file upload does not suppress the one for a prompt.
        _ if request.endpoint.has_prompt() => {
            proxy.warn_once("a prompt has no valid model, so it is not limited");
        }
        _ if head.method == Method::POST => {
            proxy.warn_once("a POST has no valid model, so it is not limited");
        }
        _ => {}
    }
    Ok(None)
}

fn has_optional_model(proxy: &Proxy, request: &request::Request) -> bool {
    request.is_model_optional && proxy.args.resource.contains(MODEL)
}

/// Reads and inspects a body. One above `--max-body` is rejected if it is a prompt, or if it may be
/// JSON with the model.
async fn read(
    proxy: &Proxy,
    provider: &'static Provider,
    head: &Parts,
    url: &Url,
    body: Unread,
    space: &mut Space<'_>,
) -> Result<(Received, request::Request), Rejection> {
    let (max, is_post) = (proxy.args.max_body as usize, head.method == Method::POST);
    let too_large = || {
        let message = format!("the request body exceeds the proxy's --max-body of {max} bytes");
        Rejection::new(StatusCode::PAYLOAD_TOO_LARGE, "body-too-large", message)
    };
    let has_prompt = || Endpoint::of(provider, is_post, &decoded_path(url)).has_prompt();
    if body.length().is_some_and(|length| length > max) && has_prompt() {
        return Err(too_large());
    }
    let body = body.read(max, space).await?;
    let request = inspect(proxy, provider, head, url, &body).await?;

    let lacks_model = is_post && request.model.is_none() && proxy.args.resource.contains(MODEL);
    let may_be_json = matches!(body.bytes.trim_ascii_start(), [] | [b'{', ..])
        || head.headers.contains_key("content-encoding");
    if body.is_partial() && (request.endpoint.has_prompt() || lacks_model && may_be_json) {
        return Err(too_large());
    }
    Ok((body, request))
}

async fn inspect(
    proxy: &Proxy,
    provider: &'static Provider,
    head: &Parts,
    url: &Url,
    body: &Received,
) -> Result<request::Request, Rejection> {
    let (is_post, encoding) =
        (head.method == Method::POST, header(&head.headers, "content-encoding"));
    if !is_post || (encoding.is_empty() && body.bytes.len() <= INLINE_BYTES_MAX) {
        return Ok(request::Request::inspect(provider, is_post, url, &body.bytes));
    }
    let (url, encoding, body) = (url.clone(), encoding.to_owned(), body.bytes.clone());
    let bytes_max = DECODED_BYTES_MAX.max(proxy.args.max_body as usize);
    let parse =
        move || request::Request::inspect_encoded(provider, &url, &body, &encoding, bytes_max);
    parse_on_thread(proxy, parse).await
}

async fn parse_on_thread<T: Send + 'static>(
    proxy: &Proxy,
    parse: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Rejection> {
    let turn = Arc::clone(&proxy.parsers).acquire_owned().await;
    let inspection = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        parse()
    });
    inspection.await.map_err(|_| {
        Rejection::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", "cannot parse the request")
    })
}
