//! An HTTP client, and responses with assertions that show the request when they fail.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::openapi;
use super::secrets::assert_no_api_key;
use super::wait::eventually;

/// Longer than the server's longest long poll.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The highest feature level.
pub const LEVEL: u64 = ratequeue_limiter::LEVEL_MAX as u64;

/// A client of one node. It follows the node to its new port after a restart.
#[derive(Debug, Clone)]
pub struct Client {
    http: reqwest::Client,
    url: Arc<Mutex<String>>,
}

/// A response, with a description of its request in `request`.
#[derive(Debug, Clone)]
pub struct ApiResponse {
    pub request: String,
    pub status: u16,
    pub headers: HeaderMap,
    pub text: String,
    /// The body as JSON, or `null` if it is not JSON.
    pub body: Value,
}

/// Returns a plain HTTP client, for requests that a test builds itself.
pub fn bare_client() -> reqwest::Client {
    builder([]).build().unwrap()
}

/// Returns a builder that trusts only `ca`. It skips the system's root certificates, which take
/// longer to load than most tests take to run.
fn builder(ca: impl IntoIterator<Item = reqwest::Certificate>) -> reqwest::ClientBuilder {
    let _ = ratequeue_tls::cryptography().install_default();
    reqwest::Client::builder().no_proxy().tls_certs_only(ca)
}

impl Client {
    pub fn new(url: String) -> Self {
        Self::with_roots(url, [])
    }

    /// Returns a client that trusts the CA certificate in a file.
    pub fn trusting(url: String, ca: &Path) -> Self {
        let ca = reqwest::Certificate::from_pem(&std::fs::read(ca).unwrap()).unwrap();
        Self::with_roots(url, [ca])
    }

    fn with_roots(url: String, ca: impl IntoIterator<Item = reqwest::Certificate>) -> Self {
        let http = builder(ca).timeout(TIMEOUT);
        Self { http: http.build().unwrap(), url: Arc::new(Mutex::new(url)) }
    }

    /// Returns a client of the same node that sends this API key.
    pub fn with_key(&self, key: &str) -> Self {
        let value = HeaderValue::from_str(&format!("Bearer {key}")).unwrap();
        let headers = HeaderMap::from_iter([(AUTHORIZATION, value)]);
        let http = builder([]).timeout(TIMEOUT).default_headers(headers);
        Self { http: http.build().unwrap(), url: Arc::clone(&self.url) }
    }

    pub fn url(&self) -> String {
        self.url.lock().clone()
    }

    /// The node's address, as `host:port`.
    pub fn address(&self) -> String {
        self.url().split_once("://").unwrap().1.to_owned()
    }

    pub fn set_url(&self, url: String) {
        *self.url.lock() = url;
    }

    /// Sends a request, and returns an error if the node is unreachable.
    pub async fn try_request(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<Value>,
    ) -> Result<ApiResponse, reqwest::Error> {
        let mut request = self.http.request(method.clone(), format!("{}{path}", self.url()));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        if let Some(body) = &body {
            request = request.json(body);
        }
        let headers: String =
            headers.iter().map(|(name, value)| format!(" {name}: {value:?}")).collect();
        let body = body.map_or_else(String::new, |body| format!(" {body}"));
        let description = format!("{method} {path}{headers}{body}");
        ApiResponse::of(description, &method, path, request.send().await?).await
    }

    pub async fn request(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<Value>,
    ) -> ApiResponse {
        let description = format!("{method} {path}");
        self.try_request(method, path, headers, body)
            .await
            .unwrap_or_else(|error| panic!("{description}: {error:?}"))
    }

    /// Sends a body unchanged.
    pub async fn raw(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Vec<u8>,
    ) -> ApiResponse {
        let mut request =
            self.http.request(method.clone(), format!("{}{path}", self.url())).body(body);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let description = format!("{method} {path}");
        let response =
            request.send().await.unwrap_or_else(|error| panic!("{description}: {error:?}"));
        ApiResponse::of(description.clone(), &method, path, response)
            .await
            .unwrap_or_else(|error| panic!("{description}: {error:?}"))
    }

    pub async fn get(&self, path: &str) -> ApiResponse {
        self.request(Method::GET, path, &[], None).await
    }

    pub async fn delete(&self, path: &str) -> ApiResponse {
        self.request(Method::DELETE, path, &[], None).await
    }

    pub async fn put(&self, path: &str, body: Value) -> ApiResponse {
        self.request(Method::PUT, path, &[], Some(body)).await
    }

    pub async fn patch(&self, path: &str, body: Value) -> ApiResponse {
        self.request(Method::PATCH, path, &[], Some(body)).await
    }

    pub async fn post(&self, path: &str, body: Value) -> ApiResponse {
        self.request(Method::POST, path, &[], Some(body)).await
    }

    /// A POST with an idempotency key.
    pub async fn post_idempotent(&self, path: &str, key: &str, body: Value) -> ApiResponse {
        self.request(Method::POST, path, &[("Idempotency-Key", key)], Some(body)).await
    }

    /// Sends a request and retries it on `no-quorum`, as clients do. On a busy machine, a leader
    /// can briefly lose contact with its followers.
    pub async fn send_with_retry(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<Value>,
    ) -> ApiResponse {
        eventually("the response is not no-quorum", || async {
            let response = self.request(method.clone(), path, headers, body.clone()).await;
            (response.body["code"] != "no-quorum").then_some(response)
        })
        .await
    }

    /// Creates a resource with these limits, and with the default queue and lease settings.
    pub async fn create(&self, name: &str, limits: Value) -> ApiResponse {
        let path = format!("/v1/resources/{name}");
        let response =
            self.send_with_retry(Method::PUT, &path, &[], Some(json!({ "limits": limits }))).await;
        response.is(201);
        response
    }

    /// Like [`Client::create`], for a cluster of several regions.
    pub async fn create_in(&self, name: &str, placement: &str, limits: Value) -> ApiResponse {
        self.define(name, json!({"placement": placement, "limits": limits})).await
    }

    /// Sends an acquire with an idempotency key and one more header.
    pub async fn acquire_with(
        &self,
        resource: &str,
        key: &str,
        header: (&str, &str),
        body: Value,
    ) -> ApiResponse {
        let path = format!("/v1/resources/{resource}/acquire");
        self.request(Method::POST, &path, &[("idempotency-key", key), header], Some(body)).await
    }

    pub async fn acquire(&self, resource: &str, body: Value) -> ApiResponse {
        self.post(&format!("/v1/resources/{resource}/acquire"), body).await
    }

    async fn acquire_with_retry(&self, resource: &str, body: Value) -> ApiResponse {
        let path = format!("/v1/resources/{resource}/acquire");
        self.send_with_retry(Method::POST, &path, &[], Some(body)).await
    }

    /// Acquires a lease, and asserts that it is granted.
    pub async fn granted(&self, resource: &str, body: Value) -> ApiResponse {
        let response = self.acquire_with_retry(resource, body).await;
        response.is(200);
        response
    }

    /// Acquires a lease, and asserts that it is queued.
    pub async fn waiting(&self, resource: &str, mut body: Value) -> ApiResponse {
        body["hold_ms"] = json!(0);
        if body["wait_ms"].is_null() {
            body["wait_ms"] = json!(60_000);
        }
        let response = self.acquire_with_retry(resource, body).await;
        response.is(202);
        response
    }

    /// Reads a lease by its id.
    pub async fn lease(&self, id: &str) -> ApiResponse {
        self.send_with_retry(Method::GET, &format!("/v1/leases/{id}"), &[], None).await
    }

    pub async fn release(&self, id: &str) -> ApiResponse {
        self.send_with_retry(
            Method::POST,
            &format!("/v1/leases/{id}/release"),
            &[],
            Some(json!({})),
        )
        .await
    }

    pub async fn extend(&self, id: &str, body: Value) -> ApiResponse {
        self.send_with_retry(Method::POST, &format!("/v1/leases/{id}/extend"), &[], Some(body))
            .await
    }

    pub async fn stats(&self, resource: &str) -> Value {
        let path = format!("/v1/resources/{resource}/stats");
        let response = self.send_with_retry(Method::GET, &path, &[], None).await;
        response.is(200);
        response.body
    }

    /// Returns all leases of a resource that are in `state`.
    pub async fn leases(&self, resource: &str, state: &str) -> Vec<Value> {
        let path = format!("/v1/resources/{resource}/leases?state={state}&limit=1000");
        let response = self.send_with_retry(Method::GET, &path, &[], None).await;
        response.is(200);
        assert!(response.body["next_cursor"].is_null(), "more than one page");
        response.body["items"].as_array().unwrap().clone()
    }

    /// Returns true if the node's groups are at the highest feature level. A new leader first
    /// appends an entry that raises the level.
    pub async fn is_at_max_level(&self) -> bool {
        let Ok(view) = self.try_request(Method::GET, "/v1/cluster", &[], None).await else {
            return false;
        };
        let groups = view.body["groups"].as_object().into_iter().flatten();
        groups.into_iter().all(|(_, group)| group["feature_level"] == LEVEL)
    }

    /// The group of the node's region, as the cluster view shows it.
    pub async fn group(&self) -> Value {
        let response = self.get("/v1/cluster").await;
        response.is(200);
        let groups = response.body["groups"].as_object().unwrap();
        let (_, group) =
            groups.iter().find(|(name, _)| *name != "global").expect("the node is in a group");
        group.clone()
    }

    /// Index of the last entry that the node has applied.
    pub async fn applied_index(&self) -> u64 {
        self.group().await["applied_index"].as_u64().unwrap()
    }
}

impl ApiResponse {
    /// Reads a response, and checks that it is documented and leaks no API key.
    async fn of(
        request: String,
        method: &Method,
        path: &str,
        response: reqwest::Response,
    ) -> Result<Self, reqwest::Error> {
        let (status, headers) = (response.status(), response.headers().clone());
        openapi::check(method.as_str(), path, status.as_u16(), &headers);
        let text = String::from_utf8_lossy(&response.bytes().await?).into_owned();
        if !path.starts_with("/v1/keys") {
            assert_no_api_key(&request, &text);
        }
        let body = serde_json::from_str(&text).unwrap_or_default();
        Ok(Self { request, status: status.as_u16(), headers, text, body })
    }

    /// Asserts the status.
    #[track_caller]
    pub fn is(&self, status: u16) -> &Self {
        assert_eq!(self.status, status, "{}\nreturned {}", self.request, self.text);
        self
    }

    /// Asserts a well-formed error response (`application/problem+json`) with this status and code.
    #[track_caller]
    pub fn problem(&self, status: u16, code: &str) -> &Self {
        self.is(status);
        let description = format!("{}\nreturned {}", self.request, self.text);
        assert_eq!(self.body["code"], code, "{description}");
        assert_eq!(self.header("content-type"), Some("application/problem+json"), "{description}");
        assert_eq!(self.body["type"], format!("/problems/{code}"), "{description}");
        assert_eq!(self.body["status"], status, "{description}");
        for field in ["title", "detail"] {
            assert!(
                self.body[field].as_str().is_some_and(|text| text.len() > 5),
                "{field}: {description}"
            );
        }
        self
    }

    /// Asserts that the problem's `detail` contains each of these texts.
    #[track_caller]
    pub fn assert_detail(&self, expected: &[&str]) -> &Self {
        let detail = self.body["detail"].as_str().unwrap_or_default();
        for text in expected {
            assert!(detail.contains(text), "{}\nexpected {text:?} in {detail:?}", self.request);
        }
        self
    }

    /// Asserts that the body has exactly these fields.
    #[track_caller]
    pub fn has_fields(&self, fields: &[&str]) -> &Self {
        let mut found: Vec<&str> =
            self.body.as_object().unwrap().keys().map(String::as_str).collect();
        let mut fields = fields.to_vec();
        found.sort_unstable();
        fields.sort_unstable();
        assert_eq!(found, fields, "{}\nreturned {}", self.request, self.text);
        self
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    /// The log index at which the request took effect.
    #[track_caller]
    pub fn log_index(&self) -> u64 {
        let text = self.header("ratequeue-log-index");
        text.and_then(|text| text.parse().ok())
            .unwrap_or_else(|| panic!("{}\nhas no RateQueue-Log-Index", self.request))
    }

    /// Returns a string field of the body, which must be present.
    #[track_caller]
    pub fn str(&self, field: &str) -> &str {
        self.body[field]
            .as_str()
            .unwrap_or_else(|| panic!("{}\nhas no {field}: {}", self.request, self.text))
    }

    /// Returns an integer field of the body, which must be present.
    #[track_caller]
    pub fn u64(&self, field: &str) -> u64 {
        self.body[field]
            .as_u64()
            .unwrap_or_else(|| panic!("{}\nhas no {field}: {}", self.request, self.text))
    }

    /// The id of the lease in the body.
    #[track_caller]
    pub fn id(&self) -> String {
        self.str("id").to_owned()
    }

    pub fn is_success(&self) -> bool {
        StatusCode::from_u16(self.status).is_ok_and(|status| status.is_success())
    }
}

/// A concurrency limit named `slots`.
pub fn concurrency(quota: u64) -> Value {
    json!({"slots": {"kind": "concurrency", "quota": quota}})
}

/// A sliding-window limit named `tpm`, which counts the load.
pub fn rate(quota: u64, window_ms: u64) -> Value {
    json!({"tpm": {"kind": "rate", "quota": quota, "window_ms": window_ms}})
}
