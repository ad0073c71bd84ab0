//! Recognizes requests that a foreign web page sends through a user's browser.
//!
//! Browsers report the origin of a page in `Sec-Fetch-Site` and `Origin`, which the page cannot
//! change. A page that points its own DNS name at a server (DNS rebinding) looks same-origin, and
//! only that name gives it away. A node and the proxy both use this check.

use std::net::IpAddr;

/// Domains that no public DNS zone controls, such as that of `host.docker.internal`. All of `local`
/// is not among them, because any machine on the link can claim such a name over multicast DNS.
const PRIVATE_DOMAINS: [&str; 7] =
    ["localhost", "localdomain", "internal", "test", "home.arpa", "svc", "cluster.local"];

/// The headers that show where a request comes from.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    /// The value of `Origin`.
    pub origin: Option<&'a [u8]>,
    /// The value of `Sec-Fetch-Site`.
    pub site: Option<&'a [u8]>,
    /// The value of `Host`.
    pub host: Option<&'a [u8]>,
}

/// The headers in which a server accepts only its own names.
#[derive(Debug, Clone, Copy)]
pub struct NameChecks {
    /// The name in the `Origin` of a same-origin request.
    pub origin: bool,
    /// The name in `Host`. A server on a public address has names that it does not know.
    pub host: bool,
}

/// The sign that a request comes from a foreign page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Foreign {
    /// The page has another origin, which is not allowed.
    Origin,
    /// The request addresses the server by an unknown name.
    Name,
}

impl Request<'_> {
    /// Accepts pages of the `allowed` origins. The server's names are those of these origins, those
    /// that no public DNS zone controls, and those for which `is_configured` returns true.
    ///
    /// # Errors
    /// If the request may come from any other page.
    pub fn check<'o>(
        self,
        allowed: impl Iterator<Item = &'o str> + Clone,
        names: NameChecks,
        is_configured: impl Fn(&str) -> bool,
    ) -> Result<(), Foreign> {
        let [origin, site, host] = [self.origin, self.site, self.host].map(|value| value.map(text));
        if origin.is_some_and(|origin| allowed.clone().any(|it| it.eq_ignore_ascii_case(origin))) {
            return Ok(());
        }
        let is_cross_origin = match site {
            Some(site) => !matches!(site, "same-origin" | "none"),
            None => {
                origin.is_some_and(|origin| authority(origin).is_none_or(|it| Some(it) != host))
            }
        };
        if is_cross_origin {
            return Err(Foreign::Origin);
        }

        let is_own = |name: &str| {
            is_local(name) || allowed.clone().any(|it| has_host(it, name)) || is_configured(name)
        };
        let checked =
            [origin.and_then(authority).filter(|_| names.origin), host.filter(|_| names.host)];
        let is_known = checked.into_iter().flatten().map(host_of).all(is_own);
        if is_known { Ok(()) } else { Err(Foreign::Name) }
    }
}

/// Returns true if a URL, or an address of the form `HOST:PORT`, has this host name.
#[must_use]
pub fn has_host(url: &str, name: &str) -> bool {
    host_of(authority(url).unwrap_or(url)).eq_ignore_ascii_case(name)
}

/// A value that is not ASCII must match nothing, not even the rule for names without a dot.
fn text(value: &[u8]) -> &str {
    str::from_utf8(value).ok().filter(|text| text.is_ascii()).unwrap_or("?.?")
}

/// Returns true for a name that no public DNS zone controls.
fn is_local(name: &str) -> bool {
    let is_private =
        |parent: &str| PRIVATE_DOMAINS.iter().any(|it| parent.eq_ignore_ascii_case(it));
    let mut parents = name.match_indices('.').filter_map(|(dot, _)| name.get(dot + 1..));
    !name.contains('.') || name.parse::<IpAddr>().is_ok() || parents.any(is_private)
}

/// Strips the port, IPv6 brackets and a trailing dot.
fn host_of(authority: &str) -> &str {
    let host = match authority.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => authority.split(':').next(),
    };
    host.unwrap_or_default().trim_end_matches('.')
}

fn authority(origin: &str) -> Option<&str> {
    origin.split_once("://").map(|(_, authority)| authority)
}
