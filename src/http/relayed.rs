//! Converts HTTP requests and responses to and from the form in which they cross regions.

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use ratequeue_api::{ErrorCode, Problem, header as names};

use ratequeue_codec::caps::NODE_ANSWER_BYTES_MAX;
use serde_json::{Map, Value};

use super::problem::Failure;
use crate::node::peer_calls::{ApiCall, ApiReply, Verdict};
use crate::service::ApiHandler;
use crate::service::relay::RelayReply;

/// The API key id that a client certificate stands for. Trusted only from another node.
pub const CALLER_KEY: HeaderName = HeaderName::from_static("ratequeue-caller-key");

/// Request headers that are relayed.
const HEADERS: [HeaderName; 7] = [
    CALLER_KEY,
    HeaderName::from_static(names::CANCEL),
    HeaderName::from_static(names::IDEMPOTENCY_KEY),
    header::AUTHORIZATION,
    header::CONTENT_TYPE,
    header::IF_MATCH,
    header::IF_NONE_MATCH,
];

/// Bytes of a relayed reply reserved for its headers.
const HEADERS_BYTES: usize = 32 * 1024;
/// Maximum body size of a relayed reply.
const BODY_BYTES_MAX: usize = NODE_ANSWER_BYTES_MAX - HEADERS_BYTES;

/// Marks a request that another node has relayed.
#[derive(Debug, Clone, Copy)]
pub struct Relayed;

/// Builds a request for another region.
pub fn call(method: &Method, path: &str, headers: &HeaderMap, body: &[u8]) -> ApiCall {
    let headers = HEADERS.into_iter().filter_map(|name| {
        let value = headers.get(&name)?;
        Some((name.as_str().to_owned(), value.as_bytes().to_vec()))
    });
    ApiCall {
        method: method.as_str().to_owned(),
        path: path.to_owned(),
        headers: headers.collect(),
        body: body.to_vec(),
    }
}

fn request(call: ApiCall) -> Option<Request> {
    let mut request = Request::builder().method(call.method.as_str()).uri(call.path);
    for (name, value) in call.headers {
        request = request.header(name, value);
    }
    request.extension(Relayed).body(Body::from(call.body)).ok()
}

/// Returns the leader URL in a relayed reply, if any.
pub fn leader(relayed: &RelayReply) -> Option<String> {
    let mut headers = relayed.reply.headers.iter();
    let (_, url) = headers.find(|(name, _)| name == names::LEADER)?;
    String::from_utf8(url.clone()).ok()
}

/// Converts a relayed reply into an item of a batch response.
pub fn batch_item(relayed: RelayReply) -> Result<Map<String, Value>, Failure> {
    let ApiReply { status, headers, body } = relayed.into_current();
    let mut fields: Map<String, Value> =
        serde_json::from_slice(&body).map_err(|_| Failure::unknown_outcome())?;
    fields.insert("status".to_owned(), status.into());
    for (name, value) in headers {
        let field = match name.as_str() {
            names::RATE_LIMIT => "ratelimit",
            names::RATE_LIMIT_POLICY if fields.contains_key("budgets") => "ratelimit_policy",
            _ => continue,
        };
        fields.insert(field.to_owned(), String::from_utf8_lossy(&value).into());
    }
    Ok(fields)
}

/// Converts a relayed reply into the response for the client.
pub fn response(relayed: RelayReply) -> Response {
    let ApiReply { status, headers, body } = relayed.into_current();
    let built = || {
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = StatusCode::from_u16(status).ok()?;
        for (name, value) in headers {
            response
                .headers_mut()
                .append(name.parse::<HeaderName>().ok()?, HeaderValue::from_bytes(&value).ok()?);
        }
        Some(response)
    };
    built().unwrap_or_else(|| Failure::unknown_outcome().into_response())
}

/// Serves relayed requests with the same routes as client requests.
#[derive(Debug, Clone)]
pub struct Routes(TowerToHyperService<axum::Router>);

impl Routes {
    pub fn new(router: axum::Router) -> Self {
        Self(TowerToHyperService::new(router))
    }
}

impl ApiHandler for Routes {
    fn handle(&self, call: ApiCall) -> BoxFuture<'static, (Verdict, ApiReply)> {
        let routes = self.0.clone();
        async move {
            let Some(request) = request(call) else {
                return rejected(ErrorCode::BadRequest, "The relayed request is malformed.");
            };
            // A router cannot fail.
            match routes.call(request).await {
                Ok(response) => reply(response).await,
                Err(never) => match never {},
            }
        }
        .boxed()
    }
}

async fn reply(response: Response) -> (Verdict, ApiReply) {
    let (parts, body) = response.into_parts();
    let verdict = parts.extensions.get::<Verdict>().copied().unwrap_or(Verdict::Done);
    let Ok(body) = Limited::new(body, BODY_BYTES_MAX).collect().await else {
        let detail = "The page is too large to relay from another region. Use a lower limit.";
        return rejected(ErrorCode::BadRequest, detail);
    };

    let own = |name: &HeaderName| *name != header::CONTENT_LENGTH && *name != header::DATE;
    let headers = parts.headers.iter().filter(|(name, _)| own(name));
    let headers =
        headers.map(|(name, value)| (name.as_str().to_owned(), value.as_bytes().to_vec()));
    let reply = ApiReply {
        status: parts.status.as_u16(),
        headers: headers.collect(),
        body: body.to_bytes().to_vec(),
    };
    (verdict, reply)
}

/// Builds the reply for a request that failed outside a handler.
fn rejected(code: ErrorCode, detail: &str) -> (Verdict, ApiReply) {
    let problem = Problem::new(code, detail);
    let headers =
        vec![(header::CONTENT_TYPE.as_str().to_owned(), b"application/problem+json".to_vec())];
    // Serializing a problem cannot fail.
    let body = serde_json::to_vec(&problem).unwrap_or_default();
    (Verdict::Refused, ApiReply { status: problem.status, headers, body })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use axum::Router;
    use axum::routing::get;

    use super::*;

    #[tokio::test]
    async fn a_relayed_request_is_served_by_the_router() {
        let headers = HeaderMap::from_iter([
            (header::CONTENT_TYPE, HeaderValue::from_static("a")),
            (header::HOST, HeaderValue::from_static("not passed on")),
        ]);
        let looked = async |request: Request| {
            let relayed = request.extensions().get::<Relayed>().is_some();
            format!("{relayed} {}", request.headers().len())
        };
        let routes = Routes::new(Router::new().route("/look", get(looked)));
        let of = |path: &str| routes.handle(call(&Method::GET, path, &headers, b""));

        let (verdict, reply) = of("/look").await;
        assert_eq!((verdict, reply.status, reply.body), (Verdict::Done, 200, b"true 1".to_vec()));
        assert_eq!(of("/nothing").await.1.status, 404);
        assert_eq!(of("no path").await.0, Verdict::Refused);
    }
}
