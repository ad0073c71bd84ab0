//! The HTTP client for the upstream, and the URLs and headers that it sends.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use hyper::header::{ACCEPT_ENCODING, CONNECTION, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Response, StatusCode, Uri};
use reqwest::{Body, Certificate, Url};

use crate::Error;
use crate::args::Args;
use crate::links::Links;
use crate::options;
use crate::provider::attempt::End;
use crate::provider::{header, is_supported_encoding};
use crate::rejection::{Rejection, find_cause};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Headers that describe one connection (RFC 9110, section 7.6.1).
const HOP_BY_HOP: [&str; 8] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
];
/// Request headers that are addressed to the proxy, besides those with its prefix.
const CONSUMED: [&str; 3] = ["host", "expect", options::WITHHELD];

/// A request that got no response.
#[derive(Debug)]
pub struct SendError {
    pub rejection: Rejection,
    pub end: End,
}

#[derive(Debug)]
pub struct Upstream {
    http: reqwest::Client,
    pub base: Url,
}

impl Upstream {
    pub fn new(args: &Args) -> Result<Self, Error> {
        // The message does not quote the URL, which could contain a credential.
        let base = Url::parse(&args.upstream).ok().filter(is_base_url).ok_or_else(|| {
            let expected = "an http:// or https:// URL without credentials, query or fragment";
            Error::Usage(format!("invalid --upstream: expected {expected}"))
        })?;
        if args.upstream_timeout.is_zero() {
            return Err(Error::Usage("--upstream-timeout must be above 0".to_owned()));
        }
        install_crypto_provider();
        let mut builder = reqwest::Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .retry(reqwest::retry::never())
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(args.upstream_timeout);
        if is_loopback(&base) {
            builder = builder.no_proxy();
        }
        builder = match (&args.upstream_ca, base.scheme() == "https") {
            (Some(ca), true) => builder.tls_certs_only(read_ca(ca)?),
            (None, true) => builder,
            (None, false) => builder.tls_certs_only([]),
            (Some(_), false) => {
                return Err(Error::Usage("--upstream-ca needs an https:// upstream".to_owned()));
            }
        };
        let http = builder.build().map_err(|error| {
            Error::Start(format!("cannot set up TLS for the upstream: {}", root_cause(&error)))
        })?;
        Ok(Self { http, base })
    }

    /// Appends a request's path and query to the base URL, which it cannot leave.
    pub fn url(&self, target: &Uri) -> Result<Url, Rejection> {
        if target.authority().is_some() || !target.path().starts_with('/') {
            let message = "this is not a forward proxy; use it as the base URL of the API";
            return Err(Rejection::bad_request(message));
        }
        let is_dots = |segment: &str| {
            matches!(segment.to_ascii_lowercase().replace("%2e", ".").as_str(), "." | "..")
        };
        if target.path().split(['/', '\\']).any(is_dots) {
            return Err(Rejection::bad_request("the path has a `.` or `..` segment"));
        }
        let mut url = self.base.clone();
        url.set_path(&format!("{}{}", self.base.path().trim_end_matches('/'), target.path()));
        url.set_query(target.query());
        Ok(url)
    }

    /// Sends a request once. With `is_metered`, it accepts only encodings that the proxy can read.
    pub async fn send(
        &self,
        Parts { method, mut headers, .. }: Parts,
        url: Url,
        body: Body,
        is_metered: bool,
    ) -> Result<Response<Body>, SendError> {
        let links = Links::new(&self.base, &headers);
        remove_hop_by_hop(&mut headers);
        let own = headers.keys().filter(|name| name.as_str().starts_with(options::PREFIX));
        let own: Vec<_> = own.cloned().collect();
        for name in own.iter().map(HeaderName::as_str).chain(CONSUMED) {
            headers.remove(name);
        }
        if is_metered {
            restrict_encodings(&mut headers);
        }
        let mut request = reqwest::Request::new(method, url);
        *request.headers_mut() = headers;
        *request.body_mut() = Some(body);

        let response = self.http.execute(request).await.map_err(|error| {
            // The client's upload has stalled or broken off.
            if let Some(rejection) = find_cause::<Rejection>(&error) {
                return SendError { rejection: rejection.clone(), end: End::Broken };
            }
            let (status, code) = if error.is_timeout() {
                (StatusCode::GATEWAY_TIMEOUT, "upstream-timeout")
            } else {
                (StatusCode::BAD_GATEWAY, "upstream-failed")
            };
            let end = if error.is_connect() { End::Unsent } else { End::Broken };
            // The URL may contain a provider key.
            let cause = root_cause(&error.without_url());
            let message = format!("the upstream request failed: {cause}");
            SendError { rejection: Rejection::new(status, code, message).retryable(), end }
        })?;
        let mut response = Response::from(response);
        remove_hop_by_hop(response.headers_mut());
        links.rewrite(response.headers_mut());
        // An HTTP/1.0 upstream must not end the client's keep-alive.
        *response.version_mut() = hyper::Version::HTTP_11;
        Ok(response)
    }
}

fn is_base_url(url: &Url) -> bool {
    matches!(url.scheme(), "http" | "https")
        && url.username().is_empty()
        && [url.password(), url.query(), url.fragment()] == [None; 3]
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[expect(deprecated, reason = "ring lacks post-quantum algorithms, but aws-lc needs cmake")]
fn install_crypto_provider() {
    // Fails if the process already has a provider, which then stays in use.
    let _ = rustls::crypto::ring::default_provider().install_default();
}

fn read_ca(path: &Path) -> Result<Vec<Certificate>, Error> {
    let invalid = |why: &str| Error::Usage(format!("--upstream-ca {}: {why}", path.display()));
    let pem = ratequeue_input::file::read_pem(path).map_err(|error| invalid(&error.to_string()))?;
    if ratequeue_input::file::is_der(&pem) {
        return Ok(vec![Certificate::from_der(&pem).map_err(|_| invalid("malformed DER"))?]);
    }
    let certificates = Certificate::from_pem_bundle(&pem).ok().filter(|all| !all.is_empty());
    certificates.ok_or_else(|| invalid("no certificate in PEM format found"))
}

fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let listed = headers.get_all(CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let listed: Vec<_> = listed.flat_map(|list| list.split(',')).map(str::to_owned).collect();
    for name in listed.iter().map(|name| name.trim()).chain(HOP_BY_HOP) {
        headers.remove(name);
    }
}

fn restrict_encodings(headers: &mut HeaderMap) {
    let is_readable = |item: &&str| is_supported_encoding(item.split(';').next().unwrap_or(item));
    let offered = header(headers, "accept-encoding").split(',').map(str::trim);
    let (readable, others): (Vec<_>, Vec<_>) = offered.partition(is_readable);
    if !others.is_empty() {
        let value = HeaderValue::from_str(&readable.join(", ")).ok().filter(|v| !v.is_empty());
        headers.insert(ACCEPT_ENCODING, value.unwrap_or(HeaderValue::from_static("identity")));
    }
}
