//! Validation of node URLs.

use reqwest::Url;

use super::ClientError;

const URLS_MAX: usize = 64;
const EXAMPLE: &str = "use a URL such as http://127.0.0.1:7600, or several separated by commas";

/// Parses node URLs that are separated by commas, and drops empty and repeated ones.
/// `scheme` applies to those without one. Hosts are lowercased to match leader hints. A path is the
/// prefix under which a reverse proxy serves the node.
pub(super) fn parse(urls: &str, scheme: &str) -> Result<Vec<String>, ClientError> {
    let invalid = |error: UrlError| ClientError::Configuration(error.to_string());
    // Checked first, because a password may contain a separator.
    if urls.contains('@') {
        return Err(invalid(UrlError::Credentials));
    }
    let given = urls.split(',').map(str::trim).filter(|url| !url.is_empty());
    if given.clone().count() > URLS_MAX {
        return Err(ClientError::Configuration(format!("at most {URLS_MAX} URLs are allowed")));
    }

    let mut checked = Vec::new();
    for url in given {
        let url = check(url, scheme).map_err(invalid)?;
        if !checked.contains(&url) {
            checked.push(url);
        }
    }
    if checked.is_empty() {
        return Err(invalid(UrlError::NoUrl(urls.to_owned())));
    }
    Ok(checked)
}

#[derive(Debug, thiserror::Error)]
enum UrlError {
    // Never print the URL, because it contains a password.
    #[error("a URL must not contain a user name or password: set RATEQUEUE_API_KEY instead")]
    Credentials,
    #[error("{0:?} is not a URL: {EXAMPLE}")]
    NoUrl(String),
    #[error(
        "RATEQUEUE_URL=off works only in the Python and TypeScript clients, and this program needs a node: {EXAMPLE}"
    )]
    Off,
    #[error("{0:?} has an unsupported scheme: {EXAMPLE}")]
    Scheme(String),
    #[error("{0:?} includes the API path, which the client adds: use {1}")]
    Path(String, String),
    #[error("{0:?} has a query or fragment: use {1}")]
    Query(String, String),
}

fn check(given: &str, scheme: &str) -> Result<String, UrlError> {
    if given.eq_ignore_ascii_case("off") {
        return Err(UrlError::Off);
    }
    let named = given.to_owned();
    // The URL parser would read a port or a path alone as a host, and `http:/a` as the host `http`.
    let host = given.split([':', '/']).next().unwrap_or_default();
    let url = match given.contains("://") {
        true => given.to_owned(),
        false if host.bytes().all(|c| c.is_ascii_digit()) || given.contains(":/") => {
            return Err(UrlError::NoUrl(named));
        }
        false => format!("{scheme}://{given}"),
    };
    let url = url.as_str();
    let Some(parsed) = Url::parse(url).ok().filter(|parsed| parsed.port() != Some(0)) else {
        return Err(UrlError::NoUrl(named));
    };

    // Keep the authority as given, because parsing drops a default port.
    let from = url.find("://").map_or(0, |at| at + 3);
    let end = url.get(from..).and_then(|rest| rest.find(['/', '?', '#']));
    let (place, _) = url.split_at(end.map_or(url.len(), |end| from + end));
    let path = parsed.path().trim_end_matches('/');
    // The client appends `/v1/...` itself.
    let path = path.strip_suffix("/v1").unwrap_or(path);
    let node = parsed.origin().ascii_serialization();
    match parsed.scheme() {
        "http" | "https" => {}
        _ => return Err(UrlError::Scheme(named)),
    }

    if parsed.query().is_some() || parsed.fragment().is_some() {
        return Err(UrlError::Query(named, node));
    }
    let is_version =
        |part: &&str| part.strip_prefix('v').is_some_and(|rest| rest.parse::<u32>().is_ok());
    if path.split('/').any(|part| is_version(&part)) {
        let base: Vec<&str> = path.split('/').take_while(|part| !is_version(part)).collect();
        return Err(UrlError::Path(named, node + &base.join("/")));
    }
    Ok(place.to_ascii_lowercase() + path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(urls: &str) -> Result<Vec<String>, ClientError> {
        super::parse(urls, "http")
    }

    #[test]
    fn accepts_the_same_url_forms_as_the_other_clients() {
        for urls in ["a:1", "http://a:1/v1/", "http://a:1,", " a:1,,A:1\n"] {
            assert_eq!(parse(urls).unwrap(), ["http://a:1"], "{urls}");
        }
        assert_eq!(parse("[::1]:7600/x/v1").unwrap(), ["http://[::1]:7600/x"]);
        assert_eq!(super::parse("a:1,http://b:1", "https").unwrap(), ["https://a:1", "http://b:1"]);
    }

    #[test]
    fn matches_the_shared_cases() {
        let cases = include_str!("../../../sdk/conformance/settings.json");
        let cases: serde_json::Value = serde_json::from_str(cases).unwrap();
        for case in cases["urls"].as_array().unwrap() {
            assert_eq!(serde_json::json!(parse(case[0].as_str().unwrap()).ok()), case[1], "{case}");
        }
    }

    #[test]
    fn accepts_and_normalizes_node_urls() {
        let urls = parse("http://127.0.0.1:7600/, http://node-1:80,http://[::1]:7600").unwrap();
        assert_eq!(urls, ["http://127.0.0.1:7600", "http://node-1:80", "http://[::1]:7600"]);
        assert_eq!(parse("https://node-1:7600/").unwrap(), ["https://node-1:7600"]);
        assert_eq!(parse("http://Node-1.Example:7600").unwrap(), ["http://node-1.example:7600"]);
        assert_eq!(parse("https://Proxy/Rate/queue/").unwrap(), ["https://proxy/Rate/queue"]);
        assert_eq!(parse("http://a/ö").unwrap(), ["http://a/%C3%B6"]);
    }

    #[test]
    fn rejects_invalid_urls_with_a_suggestion() {
        for (url, words) in [
            ("", &["not a URL", "http://127.0.0.1:7600"][..]),
            (",", &["not a URL"]),
            (" off ", &["RATEQUEUE_URL=off", "needs a node"]),
            ("7600", &["not a URL", "http://127.0.0.1:7600"]),
            (":7600", &["not a URL"]),
            ("http:/a:1", &["not a URL"]),
            ("http://", &["not a URL"]),
            ("ftp://a:1", &["unsupported scheme", "http://"]),
            ("http://a:1/v2/", &["/v2", "use http://a:1"]),
            ("http://a:1/x/v1/resources", &["use http://a:1/x"]),
            ("http://a:1/?x=1", &["query", "use http://a:1"]),
            ("http://a:1#x", &["fragment", "use http://a:1"]),
            ("http://me:secret,x@a:1", &["user", "RATEQUEUE_API_KEY"]),
        ] {
            let error = parse(url).unwrap_err().to_string();
            assert!(
                words.iter().all(|word| error.contains(word)) && !error.contains("secret"),
                "{url}: {error}"
            );
        }

        let many = vec!["http://a:1"; URLS_MAX + 1].join(",");
        assert!(parse(&many).unwrap_err().to_string().contains("64"));
    }
}
