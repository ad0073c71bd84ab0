//! The response to an acquire.
//!
//! A grant is the most frequent response, so its body and headers are written straight into one buffer.
//! They need no escaping, because no name can contain a quote, a backslash or a control character.

use std::fmt::Write;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::{Bytes, BytesMut};
use ratequeue_api::{LeaseDetail, header as names};
use ratequeue_limiter::{Cost, Grant, LeaseView, LimitUsage, Phase};

use super::convert;
use super::convert::lanes::CEILING;
use super::response::{JSON, json_response};
use crate::service::Acquired;

/// Initial capacity of the buffer, enough for a lease with a few limits.
const USUAL_BYTES: usize = 512;
/// The headers of a grant, including those that every response gets.
const HEADERS: usize = 6;
/// The largest integer in a structured header field (RFC 9651).
const HEADER_INTEGER_MAX: u64 = 999_999_999_999_999;
const RATE_LIMIT_POLICY: HeaderName = HeaderName::from_static(names::RATE_LIMIT_POLICY);
const RATE_LIMIT: HeaderName = HeaderName::from_static(names::RATE_LIMIT);

/// Returns the status and the body for an acquire: 200 if it is held, 202 if it is waiting.
pub fn status_and_body(acquired: &Acquired, group: &str) -> (StatusCode, LeaseDetail) {
    let status = match acquired.lease.phase {
        Phase::Waiting(_) => StatusCode::ACCEPTED,
        Phase::Held(_) | Phase::Ended(_) => StatusCode::OK,
    };
    let mut lease = convert::lease(&acquired.lease, group, false);
    lease.warnings.clone_from(&acquired.warnings);
    (status, lease)
}

pub fn response(acquired: &Acquired, group: &str) -> Response {
    let Acquired { lease, limits, warnings } = acquired;
    let mut text = Text(BytesMut::with_capacity(USUAL_BYTES));
    let mut response = if let Phase::Held(grant) = &lease.phase
        && grant.bill.is_none()
        && lease.any_of.is_empty()
        && warnings.is_empty()
    {
        let body = plain_body(&mut text, group, lease, grant);
        debug_assert_eq!(
            serde_json::to_string(&status_and_body(acquired, group).1).ok().as_deref(),
            str::from_utf8(&body).ok()
        );
        let mut response = Response::new(Body::from(body));
        *response.headers_mut() = HeaderMap::with_capacity(HEADERS);
        response.headers_mut().insert(header::CONTENT_TYPE, JSON);
        response
    } else {
        general_response(acquired, group)
    };

    if let Some((limits, lane)) = limits {
        let policy = policy_header(&mut text, limits, &lane.ceilings);
        let remaining = remaining_header(&mut text, limits, &lane.ceilings);
        for (name, value) in [(RATE_LIMIT_POLICY, policy), (RATE_LIMIT, remaining)] {
            if let Ok(value) = HeaderValue::from_maybe_shared(value) {
                response.headers_mut().insert(name, value);
            }
        }
    }
    response
}

fn general_response(acquired: &Acquired, group: &str) -> Response {
    let (status, lease) = status_and_body(acquired, group);
    let mut response = (status, json_response(&lease)).into_response();
    if status == StatusCode::ACCEPTED {
        let location = HeaderValue::try_from(format!("/v1/leases/{}", lease.id));
        response.headers_mut().extend(location.ok().map(|location| (header::LOCATION, location)));
    }
    response
}

/// The JSON of [`status_and_body`] for a grant without a bill, a pool or a warning.
fn plain_body(text: &mut Text, group: &str, lease: &LeaseView, grant: &Grant) -> Bytes {
    text.push(r#"{"id":""#).push(group);
    // Writing to a buffer cannot fail.
    let _ = write!(text.0, ".{}", lease.id);
    text.push(r#"","resource":""#).push(lease.resource.as_str());
    text.push(r#"","state":"held","fencing_token":"#).number(grant.fencing_token);
    text.push(r#","charged":{"#);
    for (nth, (name, units)) in grant.charged.iter().enumerate() {
        text.push(if nth == 0 { "\"" } else { ",\"" }).push(name.as_str());
        text.push("\":").number(*units);
    }
    text.push(r#"},"expires_in_ms":"#).number(grant.expires_in_ms);
    text.push(r#","waited_ms":"#).number(grant.waited_ms);
    text.push(r#","log_index":"#).number(grant.log_index);
    if grant.has_age {
        text.push(r#","granted_ago_ms":"#).number(grant.granted_ago_ms);
    }
    if let Some(lane) = &lease.lane {
        text.push(r#","lane":""#).push(lane.as_str()).push("\"");
    }
    text.push(if lease.is_fast { r#","fast":true}"# } else { "}" }).take()
}

/// The IETF `RateLimit-Policy` header. Each ceiling of the lane is a separate policy.
fn policy_header(text: &mut Text, limits: &[LimitUsage], ceilings: &[LimitUsage]) -> Bytes {
    header_list(text, limits, ceilings, |text, limit| {
        text.push(";q=").number(limit.quota.min(HEADER_INTEGER_MAX));
        match limit.window_ms {
            Some(ms) => text.push(";w=").number(ms.div_ceil(1000)),
            None => text.push(r#";qu="concurrent-requests""#),
        };
        // The draft's `qu` takes only registered units, so others go into a vendor parameter.
        if limit.cost != Cost::One {
            text.push(";ratequeue-unit=\"").push(convert::cost_name(&limit.cost)).push("\"");
        }
    })
}

/// The IETF `RateLimit` header. A ceiling also bounds what remains of its limit.
fn remaining_header(text: &mut Text, limits: &[LimitUsage], ceilings: &[LimitUsage]) -> Bytes {
    header_list(text, limits, ceilings, |text, limit| {
        let is_lower = |it: &&LimitUsage| it.name == limit.name && it.remaining < limit.remaining;
        let lowest = ceilings.iter().find(is_lower).unwrap_or(limit);
        text.push(";r=").number(lowest.remaining.min(HEADER_INTEGER_MAX));
        if let Some(ms) = lowest.next_in_ms {
            text.push(";t=").number(ms.div_ceil(1000).min(HEADER_INTEGER_MAX));
        }
    })
}

/// Lists the names of the limits and the ceilings, each followed by its parameters.
fn header_list(
    text: &mut Text,
    limits: &[LimitUsage],
    ceilings: &[LimitUsage],
    parameters: impl Fn(&mut Text, &LimitUsage),
) -> Bytes {
    let all = limits.iter().map(|it| ("", it)).chain(ceilings.iter().map(|it| (CEILING, it)));
    for (nth, (kind, limit)) in all.enumerate() {
        text.push(if nth == 0 { "\"" } else { ", \"" }).push(kind).push(limit.name.as_str());
        parameters(text.push("\""), limit);
    }
    text.take()
}

/// A buffer whose finished parts share one allocation.
struct Text(BytesMut);

impl Text {
    #[inline]
    fn push(&mut self, text: &str) -> &mut Self {
        self.0.extend_from_slice(text.as_bytes());
        self
    }

    fn number(&mut self, number: u64) -> &mut Self {
        self.push(itoa::Buffer::new().format(number))
    }

    /// Returns the text since the last call.
    fn take(&mut self) -> Bytes {
        self.0.split().freeze()
    }
}
