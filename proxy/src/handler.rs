//! One request: read its body, acquire a lease, and forward it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use http_body_util::Either;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Request, Response, StatusCode};
use ratequeue_api::name;
use reqwest::Url;

use crate::admission::{Loads, Permit, admit, admit_unless_tokens_count, is_leased_by_client};
use crate::args::Args;
use crate::body::{Received, Unread};
use crate::buffer::Space;
use crate::exchange::{Exchange, Relay};
use crate::metrics::Counted;
use crate::options::{self, Options};
use crate::origin;
use crate::outgoing::Outgoing;
use crate::provider::attempt::Attempt;
use crate::provider::request::{self, Endpoint, decoded_path};
use crate::provider::route::{Route, Settings};
use crate::provider::{Provider, header, is_read, stream_usage};
use crate::rejection::Rejection;
use crate::resources::Resource;
use crate::state::Proxy;
use crate::template::Template;

/// Paths below this are served by the proxy itself.
const OWN_PATHS: &str = "/_ratequeue/";
/// The health check below [`OWN_PATHS`], which accepts any origin and host.
const HEALTH_PATH: &str = "healthz";
/// Tells a RateQueue client that it may send its own headers to this origin.
const PROXY_HEADER: &str = "ratequeue-proxy";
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
    let mut paid = None;
    let mut response = respond(&proxy, request, &mut paid).await;
    let headers = response.headers_mut();
    headers.insert(PROXY_HEADER, HeaderValue::from_static("1"));
    if let Some(budgets) = paid {
        headers.insert(options::PAID, budgets);
    }
    response
}

/// Sets `paid` once the proxy's lease pays for the request, even if the upstream then fails.
async fn respond(
    proxy: &Arc<Proxy>,
    request: Request<Incoming>,
    paid: &mut Option<HeaderValue>,
) -> Response<Either<String, Relay>> {
    let (head, body) = request.into_parts();
    let Args { allowed_origin, listen, is_exposed, .. } = &proxy.args;
    let allowed = origin::check(allowed_origin, listen, *is_exposed, &head.headers);
    if let Some(path) = head.uri.path().strip_prefix(OWN_PATHS)
        && (allowed.is_ok() || path == HEALTH_PATH)
    {
        return own_response(proxy, path).map(Either::Left);
    }
    let body = Unread::new(&head.headers, body);
    let url = proxy.upstream.url(&head.uri);
    let route = route(&proxy.args, &head, url.as_ref().unwrap_or(&proxy.upstream.base));
    // The client resends the request, so this response is not recorded as an error.
    if allowed.is_ok() && options::are_withheld(&proxy.args, &head.headers) {
        return Rejection::asks_for_tenant().response(route.provider).map(Either::Left);
    }

    match async { forward(proxy, route, allowed.and(url)?, head, body, paid).await }.await {
        Ok(response) => response.map(Either::Right),
        Err(rejection) => {
            proxy.record(&rejection);
            rejection.response(route.provider).map(Either::Left)
        }
    }
}

fn route(args: &Args, head: &Parts, url: &Url) -> Route {
    let settings =
        Settings { provider: args.provider.as_deref(), has_model: args.resource.has_model() };
    Route::new(settings, head.method == Method::POST, url, header(&head.headers, "user-agent"))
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
    route: Route,
    url: Url,
    head: Parts,
    body: Unread,
    paid: &mut Option<HeaderValue>,
) -> Result<Response<Relay>, Rejection> {
    if header(&head.headers, "upgrade").eq_ignore_ascii_case("websocket") {
        return Err(Rejection::bad_request("WebSocket connections are not supported"));
    }
    let options = Options::read(&proxy.args, &head.headers)?;
    let mut space = proxy.buffer.space();
    let (body, mut request) = read(proxy, route.provider, &head, &url, body, &mut space).await?;
    let is_metered = request.endpoint != Endpoint::Unmetered;
    let mut outgoing = Outgoing { head, url, body, is_metered, with_usage: None };

    let (mut exchange, mut may_have_expired) = (Exchange::new(proxy), false);
    let lane = options.place.lane.as_deref();
    if let Some(name) = resource_name(&proxy.args.resource, route, &request, lane)?
        && !is_leased_by_client(proxy, &name, &options).await
    {
        let resource = proxy.resources.get(&name);
        let (began, _waiting) = (Instant::now(), Counted::new(&proxy.metrics.waiting));
        let admission = admit_any_load(proxy, &resource, route, &mut request, &options, &outgoing);
        let admission = space.wait(&resource, &options.place, admission);
        let admitted = proxy.stopping.run_until_cancelled(admission).await;
        if let Some((permit, loads)) = admitted.ok_or_else(shutting_down)?? {
            proxy.metrics.wait_seconds.observe(began.elapsed().as_secs_f64());
            may_have_expired = began.elapsed() >= STALE_AFTER && has_sdk_token(&outgoing.head);
            outgoing.is_metered = request.endpoint != Endpoint::Unmetered;
            let may_ask = stream_usage::may_ask(&request, &outgoing.url, &outgoing.head.headers);
            let (provider, lane) = (request.provider, options.place.lane_or_default());
            let mut attempt = Attempt::new(request, loads.estimate);
            attempt.is_reserved = loads.reserved.is_some();
            exchange.admit(provider, Arc::clone(&resource), permit, attempt, lane);
            if may_ask && (exchange.is_billed() || proxy.args.stream_usage) {
                ask_for_usage(proxy, resource, &mut outgoing).await?;
            }
        }
    }
    space.keep()?;
    // If the client's lease pays, the proxy's has a spend of 0.
    let budgets = exchange.paid().filter(|_| options.paid.is_none());
    *paid = budgets.and_then(|names| serde_json::to_string(&names).ok()?.parse().ok());
    let mut response = exchange.run(outgoing).await?;
    // The SDK has authenticated before the wait. Its retry does so again.
    if may_have_expired && matches!(response.status().as_u16(), 401 | 403) {
        response.headers_mut().entry("x-should-retry").or_insert(HeaderValue::from_static("true"));
    }
    Ok(response)
}

/// Admits a request. If the load of plain HTTP does not suit the resource, `request` changes to one
/// whose load has dimensions.
async fn admit_any_load(
    proxy: &Proxy,
    resource: &Arc<Resource>,
    route: Route,
    request: &mut request::Request,
    options: &Options,
    Outgoing { head, url, body, .. }: &Outgoing,
) -> Result<Option<(Permit, Loads)>, Rejection> {
    loop {
        let result = if let Some(limits) = route.token_limits(request) {
            let admission = admit_unless_tokens_count(proxy, resource, request, options, limits);
            // Boxed, so that no other waiter has the memory of this future.
            Box::pin(admission).await.map(Some)
        } else {
            admit(proxy, resource, request, options).await
        };
        match result {
            Err(error) if request.has_unit_load && error.needs_dimensions() => {
                if is_read(head.method.as_str()) {
                    request.has_unit_load = false;
                } else if let Some(provider) = route.for_tokens {
                    *request = inspect(proxy, provider, head, url, body).await?;
                } else if route.is_plain_by_default {
                    return Err(error.lacking_provider());
                } else {
                    return Err(error);
                }
            }
            result => return result,
        }
    }
}

/// Makes a chat stream ask for its usage, unless the upstream is known to reject that.
async fn ask_for_usage(
    proxy: &Proxy,
    resource: Arc<Resource>,
    outgoing: &mut Outgoing,
) -> Result<(), Rejection> {
    if resource.rejects_stream_options.load(Relaxed) {
        return Ok(());
    }
    let (sent, is_forced) = (outgoing.body.bytes.clone(), proxy.args.stream_usage);
    let changed = if sent.len() <= INLINE_BYTES_MAX {
        stream_usage::ask(&sent, is_forced)
    } else {
        parse_on_thread(proxy, move || stream_usage::ask(&sent, is_forced)).await?
    };
    outgoing.with_usage = changed.map(|parts| (parts, resource));
    Ok(())
}

/// Returns true if the OpenAI or Anthropic SDK has sent a token, which may expire.
fn has_sdk_token(head: &Parts) -> bool {
    head.headers.contains_key("x-stainless-lang") && head.headers.contains_key("authorization")
}

fn shutting_down() -> Rejection {
    let status = StatusCode::SERVICE_UNAVAILABLE;
    Rejection::new(status, "shutting-down", "the proxy is shutting down").retryable()
}

/// Returns the resource of a request. A read or an upload has none if the name needs a model.
fn resource_name(
    template: &Template,
    route: Route,
    request: &request::Request,
    lane: Option<&str>,
) -> Result<Option<String>, Rejection> {
    let model = if template.needs_model() {
        let Some(model) = route.model(request) else { return Ok(None) };
        Some(model)
    } else {
        request.model.as_deref().filter(|_| template.has_model())
    };
    let name = template.fill(lane, model).ok_or_else(|| Rejection::lacks_lane(template))?;
    if name::is_resource(&name) {
        return Ok(Some(name));
    }
    let part = if model.is_some() { "model" } else { "lane" };
    Err(Rejection::bad_request(format!("the {part} does not form a valid resource name")))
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

    let lacks_model = is_post && request.model.is_none() && proxy.args.resource.has_model();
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
    let mut request = if !is_post || (encoding.is_empty() && body.bytes.len() <= INLINE_BYTES_MAX) {
        request::Request::inspect(provider, is_post, url, &body.bytes)
    } else {
        let (url, encoding, body) = (url.clone(), encoding.to_owned(), body.bytes.clone());
        let bytes_max = DECODED_BYTES_MAX.max(proxy.args.max_body as usize);
        let parse =
            move || request::Request::inspect_encoded(provider, &url, &body, &encoding, bytes_max);
        parse_on_thread(proxy, parse).await?
    };
    request.body_bytes = body.length.map(|length| length as u64);
    Ok(request)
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
