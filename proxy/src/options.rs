//! The options of an acquire, which the flags and a request's headers set.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::HeaderMap;
use hyper::header::HeaderValue;
use percent_encoding::percent_decode_str;
use ratequeue_api::caps::{METADATA_BYTES_MAX, METADATA_PAIRS_MAX};
use ratequeue_api::name;
use serde::de::DeserializeOwned;

use crate::args::Args;
use crate::rejection::Rejection;
use crate::resources::Place;

const PRIORITY: &str = "ratequeue-priority";
const LANE: &str = "ratequeue-lane";
const METADATA: &str = "ratequeue-metadata";
/// The budgets that a lease with a spend has charged for the request, as a JSON array. A client sends
/// it for its own lease, and the proxy responds with it for the proxy's.
pub const PAID: &str = "ratequeue-paid";
/// The leases that a client holds for the request, as a JSON object from resource to id.
const LEASES: &str = "ratequeue-leases";
/// No request header that starts with this is forwarded.
pub const PREFIX: &str = "ratequeue-";
/// A client has `RateQueue-*` headers, and resends the request with them if the proxy asks.
pub const WITHHELD: &str = "tenant-withheld";
/// Node.js's `fetch` sends this with every request, whatever the SDK's `User-Agent`.
const FETCH_MODE: &str = "sec-fetch-mode";

/// The longest wait without `--wait`.
const WAIT: Duration = Duration::from_secs(10 * 60);
/// The `fetch` of Node.js fails after five minutes without a response. This leaves a minute for the upstream.
const FETCH_WAIT: Duration = Duration::from_secs(4 * 60);

#[derive(Debug)]
pub struct Options {
    pub place: Place,
    pub metadata: BTreeMap<String, String>,
    /// Set if the client's own lease pays for the request: the budgets that it has charged.
    pub paid: Option<Vec<String>>,
    /// The ids of the client's own leases, by resource. Empty if they are in another lane than `place`.
    pub leases: BTreeMap<String, String>,
    /// The longest time in the queue.
    pub wait: Duration,
    /// True if the request gets the provider's own error during its outage, instead of waiting.
    pub tries_in_outage: bool,
}

impl Options {
    pub fn read(args: &Args, headers: &HeaderMap) -> Result<Self, Rejection> {
        let wait =
            args.wait.unwrap_or(if headers.contains_key(FETCH_MODE) { FETCH_WAIT } else { WAIT });
        let headers = if args.ignore_headers { &HeaderMap::new() } else { headers };
        let place = Place { priority: priority(args, headers)?, lane: lane(args, headers)? };
        let has_own_lane = args.lane.is_some() && !headers.contains_key(LANE);
        Ok(Self {
            place,
            metadata: metadata(headers)?,
            paid: json(headers, PAID, "RateQueue-Paid must be one JSON array of budgets' names")?,
            leases: json(headers, LEASES, "RateQueue-Leases must be one JSON object of lease ids")?
                .filter(|_| !has_own_lane)
                .unwrap_or_default(),
            wait,
            tries_in_outage: args.wait.is_none(),
        })
    }
}

/// Returns true if the client has withheld headers that the proxy would obey.
pub fn are_withheld(args: &Args, headers: &HeaderMap) -> bool {
    !args.ignore_headers && headers.contains_key(WITHHELD)
}

fn priority(args: &Args, headers: &HeaderMap) -> Result<u8, Rejection> {
    match headers.get(PRIORITY).map(HeaderValue::as_bytes) {
        None => Ok(args.priority),
        Some([digit @ b'0'..=b'9']) => Ok(digit - b'0'),
        Some(_) => Err(Rejection::bad_request("RateQueue-Priority must be 0 (first) to 9 (last)")),
    }
}

fn json<T: DeserializeOwned>(
    headers: &HeaderMap,
    name: &str,
    error: &str,
) -> Result<Option<T>, Rejection> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else { return Ok(None) };
    let parsed = serde_json::from_slice(value.as_bytes()).ok().filter(|_| values.next().is_none());
    parsed.map(Some).ok_or_else(|| Rejection::bad_request(error))
}

/// Reads a lane's id, however much of it is percent-encoded. A comma means joined headers.
fn lane(args: &Args, headers: &HeaderMap) -> Result<Option<String>, Rejection> {
    let mut values = headers.get_all(LANE).iter().filter(|v| !v.is_empty());
    let Some(value) = values.next() else { return Ok(args.lane.clone()) };
    let text = value.to_str().ok().filter(|text| !text.contains(',') && values.next().is_none());
    let lane =
        text.and_then(|text| Some(name::part(&percent_decode_str(text).decode_utf8().ok()?)));
    lane.filter(|lane| name::is_lane(lane)).map(Some).ok_or_else(|| {
        Rejection::bad_request(
            "RateQueue-Lane must be one id, with commas and non-ASCII text percent-encoded, \
             of at most 128 characters when encoded",
        )
    })
}

/// Reads `KEY=VALUE` pairs. Commas separate them too, because `fetch` and gateways join repeated
/// headers. Both parts are percent-decoded, so a value selects the same budget as in a client.
fn metadata(headers: &HeaderMap) -> Result<BTreeMap<String, String>, Rejection> {
    let invalid = |why: &str| Rejection::bad_request(format!("RateQueue-Metadata {why}"));
    let syntax = || invalid("must be KEY=VALUE, with commas and non-ASCII text percent-encoded");
    let (mut metadata, mut bytes) = (BTreeMap::new(), 0);
    for header in headers.get_all(METADATA) {
        let pairs = header.to_str().map_err(|_| syntax())?.split(',').map(str::trim);
        for pair in pairs.filter(|pair| !pair.is_empty()) {
            let pair = pair.split_once('=').map(|(key, value)| (key.trim(), value.trim()));
            let (key, value) = pair.filter(|(key, _)| !key.is_empty()).ok_or_else(syntax)?;
            let decode = |text| percent_decode_str(text).decode_utf8().map_err(|_| syntax());
            let (key, value) = (decode(key)?, decode(value)?);
            if metadata.insert(key.to_string(), value.to_string()).is_some() {
                return Err(invalid(&format!("has the key {key:?} twice")));
            }
            bytes += key.len() + value.len();
            if metadata.len() > METADATA_PAIRS_MAX || bytes > METADATA_BYTES_MAX {
                let max = format!("{METADATA_PAIRS_MAX} pairs or {METADATA_BYTES_MAX} bytes");
                return Err(invalid(&format!("has more than {max}")));
            }
        }
    }
    Ok(metadata)
}
