//! Command-line flags.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{BoolishValueParser, PossibleValuesParser};
use ratequeue_api::name;
use ratequeue_input::duration::{InvalidDuration, parse_ms};

use crate::origin;
use crate::provider::Provider;
use crate::template::Template;

const DURATION_MS_MAX: u64 = 31 * 24 * 3_600_000;

/// The flags of `ratequeue proxy`.
#[derive(Debug, Clone, clap::Args)]
#[group(id = "proxy-flags")]
pub struct Args {
    /// Base URL to forward to, such as `https://api.openai.com`
    #[arg(long, value_name = "URL", env = "RATEQUEUE_PROXY_UPSTREAM", hide_env_values = true)]
    pub(crate) upstream: String,
    /// Resource to acquire for each request; `{model}` and `{lane}` are filled from the request, and
    /// may have a fallback, as in `{lane=default}`
    #[arg(long, value_name = "NAME", env = "RATEQUEUE_PROXY_RESOURCE", value_parser = template)]
    pub(crate) resource: Template,
    /// Address to listen on; any but a loopback address needs --insecure
    #[arg(long, value_name = "HOST:PORT", env = "RATEQUEUE_PROXY_LISTEN")]
    #[arg(default_value = "127.0.0.1:8787")]
    pub(crate) listen: String,
    /// Listen on an address that other machines can reach, although the proxy has neither TLS nor
    /// authentication
    #[arg(long, env = "RATEQUEUE_PROXY_INSECURE", value_parser = BoolishValueParser::new())]
    pub(crate) insecure: bool,
    /// Other machines can reach the listen address. It is set once that address is resolved.
    #[arg(skip)]
    pub(crate) is_exposed: bool,
    /// Origin whose web pages may send requests, and whose host name clients may use for the proxy
    /// (repeatable) [default: none]
    #[arg(long, value_name = "ORIGIN", value_delimiter = ',', value_parser = origin::parse)]
    pub(crate) allowed_origin: Vec<String>,
    /// Provider profile; by default it is detected from the URL and the SDK
    #[arg(long, value_name = "NAME", value_parser = PossibleValuesParser::new(Provider::names()))]
    pub(crate) provider: Option<String>,
    /// Priority of requests without a RateQueue-Priority header: 0 (first) to 9 (last)
    #[arg(long, value_name = "N", default_value = "5")]
    #[arg(value_parser = clap::value_parser!(u8).range(0..=9))]
    pub(crate) priority: u8,
    /// Lane of requests without a RateQueue-Lane header
    #[arg(long, value_name = "NAME", value_parser = lane)]
    pub(crate) lane: Option<String>,
    /// Remove RateQueue-Lane and the other RateQueue- headers without obeying them
    #[arg(long)]
    pub(crate) ignore_headers: bool,
    /// Ask OpenAI-style chat streams for their usage also on a resource without prices or budgets,
    /// and if the request declines it
    #[arg(long)]
    pub(crate) stream_usage: bool,
    /// Maximum time in the queue; the resource's own maximum also applies. With this flag, requests
    /// also wait during an outage of the provider [default: 10m, or 4m for Node.js's fetch]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) wait: Option<Duration>,
    /// Behavior during an outage of the cluster: deny, allow, or local=FRACTION to enforce that share of
    /// the last known limits in this process
    #[arg(long, value_name = "CHOICE", default_value = "deny", value_parser = on_unavailable)]
    pub(crate) on_unavailable: OnUnavailable,
    /// Largest buffered request body; a larger prompt gets 413, and a larger upload is streamed
    #[arg(long, value_name = "SIZE", default_value = "32MiB", value_parser = size)]
    pub(crate) max_body: u32,
    /// Total size of all buffered request bodies; beyond it, the last request of the longest
    /// backlog gets 503
    #[arg(long, value_name = "SIZE", default_value = "512MiB", value_parser = size)]
    pub(crate) max_buffered: u32,
    /// PEM file with the only certificate authorities to trust for the upstream
    #[arg(long, value_name = "FILE")]
    pub(crate) upstream_ca: Option<PathBuf>,
    /// Longest silence of the upstream, before or during its response
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = duration)]
    pub(crate) upstream_timeout: Duration,
    /// Time that requests in flight get to finish after SIGTERM or SIGINT
    #[arg(long, value_name = "TIME", default_value = "25s", value_parser = duration)]
    pub(crate) drain: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum OnUnavailable {
    Deny,
    Allow,
    /// The share of each limit that this process may use.
    Local(f64),
}

fn template(text: &str) -> Result<Template, &'static str> {
    Template::parse(text).ok_or(
        "expected 1 to 256 of A-Z a-z 0-9 . _ : @ / + = ~ - [ ], and optionally {model} and {lane}, \
         which may have a fallback as in {lane=default}",
    )
}

fn lane(text: &str) -> Result<String, &'static str> {
    Some(name::part(text))
        .filter(|lane| name::is_lane(lane))
        .ok_or("expected text of 1 to 128 characters when percent-encoded")
}

fn on_unavailable(text: &str) -> Result<OnUnavailable, &'static str> {
    match (text, text.strip_prefix("local=").and_then(|share| share.parse().ok())) {
        ("deny", _) => Ok(OnUnavailable::Deny),
        ("allow", _) => Ok(OnUnavailable::Allow),
        (_, Some(share)) if share > 0.0 && share <= 1.0 => Ok(OnUnavailable::Local(share)),
        _ => Err("expected deny, allow, or local=FRACTION with a fraction above 0 and at most 1"),
    }
}

fn duration(text: &str) -> Result<Duration, InvalidDuration> {
    parse_ms(text, DURATION_MS_MAX).map(Duration::from_millis)
}

fn size(text: &str) -> Result<u32, &'static str> {
    scaled(text, &[("", 1), ("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30)])
        .and_then(|bytes| u32::try_from(bytes).ok())
        .ok_or("expected a size such as 65536, 512KiB or 32MiB, below 4GiB")
}

fn scaled(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    units.iter().find_map(|(unit, factor)| {
        text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(*factor)
    })
}
