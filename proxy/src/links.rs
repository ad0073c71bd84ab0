//! Points the upstream's URLs in response headers at the proxy, so that a client that follows a
//! redirect or a next page still takes a lease.

use hyper::HeaderMap;
use hyper::header::HeaderValue;
use hyper::http::uri::Authority;
use reqwest::Url;

use crate::provider::header;

/// Headers whose value is one URL. Azure names a long-running operation in the last one.
const LOCATIONS: [&str; 3] = ["location", "content-location", "operation-location"];

pub struct Links<'a> {
    base: &'a Url,
    /// The `Host` of the request.
    host: Option<Authority>,
    /// True behind a reverse proxy that terminates TLS.
    is_https: bool,
}

impl<'a> Links<'a> {
    pub fn new(base: &'a Url, request: &HeaderMap) -> Self {
        let is_https = header(request, "x-forwarded-proto").eq_ignore_ascii_case("https");
        Self { base, host: header(request, "host").parse().ok(), is_https }
    }

    pub fn rewrite(&self, response: &mut HeaderMap) {
        for (name, value) in response {
            let rewritten = match (name.as_str(), value.to_str()) {
                ("link", Ok(links)) => Some(self.in_links(links)),
                (name, Ok(url)) if LOCATIONS.contains(&name) => self.at_proxy(url),
                _ => None,
            };
            if let Some(rewritten) = rewritten.and_then(|text| HeaderValue::try_from(text).ok()) {
                *value = rewritten;
            }
        }
    }

    /// Rewrites each `<URL>` of a `Link` header.
    fn in_links(&self, links: &str) -> String {
        let rewrite = |part: &str| {
            let (before, url) = part.strip_suffix('>')?.rsplit_once('<')?;
            Some(format!("{before}<{}>", self.at_proxy(url)?))
        };
        links.split_inclusive('>').map(|part| rewrite(part).unwrap_or(part.to_owned())).collect()
    }

    /// Returns `None` if a reference is not below the base URL, or already resolves at the proxy.
    fn at_proxy(&self, reference: &str) -> Option<String> {
        let prefix = self.base.path().trim_end_matches('/');
        let url = if reference.starts_with("//") || reference.starts_with('/') && !prefix.is_empty()
        {
            self.base.join(reference)
        } else {
            Url::parse(reference)
        };
        let url = url.ok().filter(|url| url.origin() == self.base.origin())?;
        let path = url.path().strip_prefix(prefix)?;
        if !path.is_empty() && !path.starts_with('/') {
            return None;
        }
        let (scheme, host) = (if self.is_https { "https" } else { "http" }, self.host.as_ref()?);
        let mut own = Url::parse(&format!("{scheme}://{host}")).ok()?;
        own.set_path(path);
        own.set_query(url.query());
        own.set_fragment(url.fragment());
        Some(own.into())
    }
}
