//! The response to an acquire.
//!
//! A grant is the most frequent response, so its body and headers are written straight into one buffer.
//! They need no escaping, because no name can contain a quote, a backslash or a control character.

use std::fmt::Write;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use ratequeue_api::Lease;
use ratequeue_limiter::{Grant, LeaseView, Phase};

use super::response::{JSON, json_response};
use super::text::Text;
use super::{convert, rate_limit};
use crate::service::Acquired;

/// The headers of a grant, including those that every response gets.
const HEADERS: usize = 6;

/// Returns the status and the body for an acquire: 200 if it is held, 202 if it is waiting.
pub fn status_and_body(acquired: &Acquired, group: &str) -> (StatusCode, Lease) {
    let status = match acquired.lease.phase {
        Phase::Waiting(_) => StatusCode::ACCEPTED,
        Phase::Held(_) | Phase::Ended(_) => StatusCode::OK,
    };
    let mut lease = convert::lease(&acquired.lease, group, false);
    lease.warnings.clone_from(&acquired.warnings);
    (status, lease)
}

pub fn response(acquired: &Acquired, group: &str) -> Response {
    let Acquired { lease, quotas, warnings } = acquired;
    let mut text = Text::new();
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

    if let Some(quotas) = quotas {
        rate_limit::insert(response.headers_mut(), &mut text, quotas);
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
