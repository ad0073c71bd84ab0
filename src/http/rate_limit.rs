//! The IETF headers `RateLimit` and `RateLimit-Policy`.
//!
//! Their items need no escaping, because no name can contain a quote, a backslash or a control
//! character.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use ratequeue_api::header as names;
use ratequeue_limiter::{Cost, LimitUsage, Quotas};

use super::convert;
use super::convert::lanes::CEILING;
use super::text::Text;

/// The largest integer in a structured header field (RFC 9651).
const HEADER_INTEGER_MAX: u64 = 999_999_999_999_999;
const RATE_LIMIT_POLICY: HeaderName = HeaderName::from_static(names::RATE_LIMIT_POLICY);
const RATE_LIMIT: HeaderName = HeaderName::from_static(names::RATE_LIMIT);

/// Adds both headers.
pub fn insert(headers: &mut HeaderMap, text: &mut Text, quotas: &Quotas) {
    let (policy, remaining) = (policy(text, quotas), remaining(text, quotas));
    for (name, value) in [(RATE_LIMIT_POLICY, policy), (RATE_LIMIT, remaining)] {
        if let Ok(value) = HeaderValue::from_maybe_shared(value) {
            headers.insert(name, value);
        }
    }
}

/// The value of `RateLimit-Policy`.
pub fn policy(text: &mut Text, quotas: &Quotas) -> Bytes {
    list(text, quotas, |text, limit, _| {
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

/// The value of `RateLimit`. A ceiling also bounds what remains of its limit.
pub fn remaining(text: &mut Text, quotas: &Quotas) -> Bytes {
    list(text, quotas, |text, limit, ceiling| {
        let lowest = ceiling.filter(|it| it.remaining < limit.remaining).unwrap_or(limit);
        text.push(";r=").number(lowest.remaining.min(HEADER_INTEGER_MAX));
        if let Some(ms) = lowest.next_in_ms {
            text.push(";t=").number(ms.div_ceil(1000).min(HEADER_INTEGER_MAX));
        }
    })
}

/// Lists the limits, the ceilings and the budgets. `parameters` receives each with its ceiling.
fn list(
    text: &mut Text,
    Quotas { limits, ceilings, budgets }: &Quotas,
    parameters: impl Fn(&mut Text, &LimitUsage, Option<&LimitUsage>),
) -> Bytes {
    let mut item = |prefix: &[&str], limit: &LimitUsage, ceiling: Option<&LimitUsage>| {
        text.push(if text.0.is_empty() { "\"" } else { ", \"" });
        for part in prefix {
            text.push(part);
        }
        parameters(text.push(limit.name.as_str()).push("\""), limit, ceiling);
    };
    for limit in limits {
        item(&[], limit, ceilings.iter().find(|ceiling| ceiling.name == limit.name));
    }
    for ceiling in ceilings {
        item(&[CEILING], ceiling, None);
    }
    for (budget, limit) in budgets {
        item(&["budget:", budget.as_str(), ":"], limit, None);
    }
    text.take()
}
