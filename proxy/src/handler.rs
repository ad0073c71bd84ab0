//! One request: read its body, acquire a lease, and forward it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::{BodyExt, Either};
use hyper::body::{Body, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Request, Response, StatusCode};
use reqwest::Url;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use crate::admission::{Place, admit};
use crate::exchange::{Exchange, Relay};
use crate::metrics::Counted;
use crate::provider::attempt::Attempt;
use crate::provider::request::{self, Endpoint, decoded};
use crate::provider::{Provider, header};
use crate::rejection::Rejection;
use crate::resources::{MODEL, is_valid_lane, is_valid_name};
use crate::state::Proxy;

/// Paths below this are served by the proxy itself.
const OWN_PATHS: &str = "/_ratequeue/";
/// Longest silence within a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// A rejected body is discarded for this long, because many clients read only after writing.
const DISCARD: Duration = Duration::from_secs(5);
/// Larger bodies are parsed on a blocking thread, so that they delay no stream.
const INLINE_BYTES_MAX: usize = 64 << 10;

pub async fn handle(
    proxy: Arc<Proxy>,
    request: Request<Incoming>,
) -> Response<Either<String, Relay>> {
    let (head, body) = request.into_parts();
    if let Some(path) = head.uri.path().strip_prefix(OWN_PATHS) {
        return own_response(&proxy, path).map(Either::Left);
    }
    let url = proxy.upstream.url(&head.uri);
    let provider = Provider::named(proxy.args.provider.as_deref().unwrap_or_else(|| {
        let url = url.as_ref().unwrap_or(&proxy.upstream.base);
        let user_agent = header(&head.headers, "user-agent");
        Provider::detect(url.host_str().unwrap_or_default(), url.path(), user_agent)
    }));

    match async { forward(&proxy, provider, url?, head, body).await }.await {
        Ok(response) => response.map(Either::Right),
        Err(rejection) => {
            proxy.record(&rejection);
            rejection.response(provider).map(Either::Left)
        }
    }
}

fn own_response(proxy: &Proxy, path: &str) -> Response<String> {
    let (status, text) = match path {
        "healthz" => (StatusCode::OK, "ok\n".to_owned()),
        "metrics" => {
            let free = proxy.buffer.available_permits().try_into().unwrap_or(0_i64);
            proxy.metrics.buffered_bytes.set(i64::from(proxy.args.max_buffered) - free);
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
    head: Parts,
    body: Incoming,
) -> Result<Response<Relay>, Rejection> {
    let (body, _buffered) = read_body(proxy, &head, body).await?;
    let place = Place { priority: priority(proxy, &head)?, lane: lane(proxy, &head)? };
    if header(&head.headers, "upgrade").eq_ignore_ascii_case("websocket") {
        return Err(Rejection::bad_request("WebSocket connections are not supported"));
    }
    let request = inspect_body(proxy, provider, &head, &url, &body).await?;
    let is_metered = request.endpoint != Endpoint::Unmetered;

    let mut exchange = Exchange::new(proxy);
    if request.model.is_some() || !proxy.args.resource.contains(MODEL) {
        let name = proxy.args.resource.replace(MODEL, request.model.as_deref().unwrap_or_default());
        if !is_valid_name(&name) {
            return Err(Rejection::bad_request("the model does not form a valid resource name"));
        }
        let resource = proxy.resources.get(&name);
        let (began, _waiting) = (Instant::now(), Counted::new(&proxy.metrics.waiting));
        let admission = admit(proxy, &resource, &request, &place);
        let (permit, load) =
            proxy.stopping.run_until_cancelled(admission).await.ok_or_else(|| {
                let status = StatusCode::SERVICE_UNAVAILABLE;
                Rejection::new(status, "shutting-down", "the proxy is shutting down").retryable()
            })??;
        proxy.metrics.wait_seconds.observe(began.elapsed().as_secs_f64());
        exchange.admit(provider, resource, permit, Attempt::new(request, load));
    }
    exchange.run(proxy.upstream.send(head, url, body, is_metered)).await
}

fn priority(proxy: &Proxy, head: &Parts) -> Result<u8, Rejection> {
    match head.headers.get("ratequeue-priority").map(HeaderValue::as_bytes) {
        None => Ok(proxy.args.priority),
        Some([digit @ b'0'..=b'9']) => Ok(digit - b'0'),
        Some(_) => Err(Rejection::bad_request("RateQueue-Priority must be 0 (first) to 9 (last)")),
    }
}

fn lane(proxy: &Proxy, head: &Parts) -> Result<Option<String>, Rejection> {
    let mut values = head.headers.get_all("ratequeue-lane").iter().filter(|v| !v.is_empty());
    match (values.next().map(HeaderValue::to_str), values.next()) {
        (None, _) => Ok(proxy.args.lane.clone()),
        (Some(Ok(lane)), None) if is_valid_lane(lane) => Ok(Some(lane.to_owned())),
        (Some(_), _) => Err(Rejection::bad_request(
            "RateQueue-Lane must be one name of 1 to 128 of A-Z a-z 0-9 . _ : @ / + = ~ - [ ]",
        )),
    }
}

async fn inspect_body(
    proxy: &Proxy,
    provider: &'static Provider,
    head: &Parts,
    url: &Url,
    body: &Bytes,
) -> Result<request::Request, Rejection> {
    let (is_post, encoding) =
        (head.method == Method::POST, header(&head.headers, "content-encoding"));
    if !is_post || (encoding.is_empty() && body.len() <= INLINE_BYTES_MAX) {
        return Ok(request::Request::inspect(provider, is_post, url, body));
    }
    let (url, encoding, body) = (url.clone(), encoding.to_owned(), body.clone());
    let bytes_max = proxy.args.max_body as usize;
    let turn = Arc::clone(&proxy.parsers).acquire_owned().await;
    let inspection = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        request::Request::inspect(provider, true, &url, &decoded(&body, &encoding, bytes_max))
    });
    inspection.await.map_err(|_| {
        Rejection::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", "cannot parse the request")
    })
}

/// Buffers a body. The permit accounts for its bytes in `--max-buffered`.
async fn read_body(
    proxy: &Proxy,
    head: &Parts,
    mut body: Incoming,
) -> Result<(Bytes, Option<OwnedSemaphorePermit>), Rejection> {
    let result = buffer(proxy, &mut body).await;
    // Reading would invite the body of a client that waits for `100 Continue`.
    if result.is_err() && !head.headers.contains_key("expect") {
        tokio::spawn(timeout(
            DISCARD,
            async move { while let Some(Ok(_)) = body.frame().await {} },
        ));
    }
    result
}

async fn buffer(
    proxy: &Proxy,
    body: &mut Incoming,
) -> Result<(Bytes, Option<OwnedSemaphorePermit>), Rejection> {
    let (mut bytes, mut buffered) = (Vec::new(), None::<OwnedSemaphorePermit>);
    let max = proxy.args.max_body;
    let too_large = || {
        let message = format!("the request body exceeds the proxy's --max-body of {max} bytes");
        Rejection::new(StatusCode::PAYLOAD_TOO_LARGE, "body-too-large", message)
    };
    if body.size_hint().lower() > max.into() {
        return Err(too_large());
    }
    while let Some(frame) = timeout(BODY_TIMEOUT, body.frame()).await.map_err(|_| {
        Rejection::new(StatusCode::REQUEST_TIMEOUT, "body-timeout", "the request body stalled")
    })? {
        let frame = frame.map_err(|_| Rejection::bad_request("the request body is incomplete"))?;
        let Ok(data) = frame.into_data() else { continue };
        let fits = bytes.len() + data.len() <= max as usize;
        let length = u32::try_from(data.len()).ok().filter(|_| fits).ok_or_else(too_large)?;
        let permit = Arc::clone(&proxy.buffer).try_acquire_many_owned(length).map_err(|_| {
            let message = "the buffered request bodies exceed the proxy's --max-buffered";
            Rejection::new(StatusCode::SERVICE_UNAVAILABLE, "buffer-full", message).retryable()
        })?;
        match &mut buffered {
            Some(buffered) => buffered.merge(permit),
            None => buffered = Some(permit),
        }
        bytes.extend_from_slice(&data);
    }
    bytes.shrink_to_fit();
    Ok((bytes.into(), buffered))
}
