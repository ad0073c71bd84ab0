//! Error codes, and the problem body that carries them (RFC 9457).

use std::collections::BTreeMap;

use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};
use utoipa::ToSchema;

macro_rules! error_codes {
    ($($(#[$doc:meta])* $variant:ident => $code:tt, $status:literal, $retryable:literal, $no_effect:literal, $title:literal;)*) => {
        /// The machine-readable cause of an error.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
        #[non_exhaustive]
        pub enum ErrorCode {
            $($(#[$doc])* #[serde(rename = $code)] $variant,)*
            /// A code of a newer server. See `Problem::code_name` and the HTTP status.
            #[serde(other, skip_serializing)]
            Unknown,
        }

        impl ErrorCode {
            /// Every listed code.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Returns the code as it appears in a body.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $code,)* Self::Unknown => "unknown" }
            }

            /// The HTTP status.
            #[must_use]
            pub fn status(self) -> u16 {
                match self { $(Self::$variant => $status,)* Self::Unknown => 500 }
            }

            /// Returns true if the same request, with the same idempotency key, may succeed later
            /// or at another node.
            #[must_use]
            pub fn retryable(self) -> bool {
                match self { $(Self::$variant => $retryable,)* Self::Unknown => true }
            }

            /// Returns true if the request certainly had no effect.
            #[must_use]
            pub fn no_effect(self) -> bool {
                match self { $(Self::$variant => $no_effect,)* Self::Unknown => false }
            }

            /// A short summary that is the same for every occurrence.
            #[must_use]
            pub fn title(self) -> &'static str {
                match self { $(Self::$variant => $title,)* Self::Unknown => "Unknown error" }
            }

            /// Parses a code.
            #[must_use]
            pub fn parse(text: &str) -> Option<Self> {
                match text { $($code => Some(Self::$variant),)* _ => None }
            }
        }
    };
}

error_codes! {
    // variant => code, status, retryable, no effect, title;
    /// A header, parameter, field or body is malformed.
    BadRequest => "bad-request", 400, false, true, "Malformed request";
    /// The API key is missing or invalid.
    Unauthenticated => "unauthenticated", 401, false, true, "Missing or invalid API key";
    /// The API key lacks the required scope.
    Forbidden => "forbidden", 403, false, true, "Not allowed for this API key";
    /// No resource has this name.
    ResourceNotFound => "resource-not-found", 404, false, true, "Resource not found";
    /// The lease does not exist or was evicted.
    LeaseNotFound => "lease-not-found", 404, false, true, "Lease not found";
    /// No such path.
    NotFound => "not-found", 404, false, true, "Not found";
    /// The path exists, but not with this method.
    MethodNotAllowed => "method-not-allowed", 405, false, true, "Method not allowed";
    /// The resource has a different placement, which cannot be changed.
    PlacementConflict => "placement-conflict", 409, false, true, "Placement conflict";
    /// The lease is waiting or has ended.
    LeaseNotHeld => "lease-not-held", 409, false, true, "Lease not held";
    /// The lease has expired.
    LeaseExpired => "lease-expired", 410, false, true, "Lease expired";
    /// The lease of this idempotency key has ended.
    LeaseEnded => "lease-ended", 410, false, true, "Lease ended";
    /// The resource was deleted while the lease waited.
    ResourceDeleted => "resource-deleted", 410, false, true, "Resource deleted";
    /// `If-Match` or `If-None-Match` does not hold.
    VersionConflict => "version-conflict", 412, false, true, "Version conflict";
    /// The body is over 64 KiB.
    BodyTooLarge => "body-too-large", 413, false, true, "Body too large";
    /// The body is not JSON.
    UnsupportedMediaType => "unsupported-media-type", 415, false, true, "Unsupported media type";
    /// The request headers exceed 16 KiB or 64 fields.
    HeadTooLarge => "head-too-large", 431, false, true, "Request headers too large";
    /// The load is more than a limit can ever admit.
    LoadExceedsCapacity => "load-exceeds-capacity", 422, false, true, "Load exceeds capacity";
    /// The idempotency key was used with another body.
    IdempotencyConflict => "idempotency-conflict", 422, false, true, "Idempotency conflict";
    /// The resource definition is invalid.
    InvalidResource => "invalid-resource", 422, false, true, "Invalid resource";
    /// A limit is exhausted and `wait_ms` is 0.
    LimitExceeded => "limit-exceeded", 429, true, true, "Limit exceeded";
    /// The queue has `max_waiting` leases.
    QueueFull => "queue-full", 429, true, true, "Queue full";
    /// The lease was not granted within `wait_ms`. A retry needs a new idempotency key.
    WaitTimeout => "wait-timeout", 429, false, true, "Wait timed out";
    /// A bound on leases, resources, requests or connections was reached.
    TooManyRequests => "too-many-requests", 429, true, true, "Too many requests";
    /// The group has no leader with a quorum. The request had no effect; retry at any node.
    NoQuorum => "no-quorum", 503, true, true, "No quorum";
    /// The request may or may not have taken effect. Retry with the same idempotency key.
    UnknownOutcome => "unknown-outcome", 503, true, false, "Unknown outcome";
    /// The node is stopping. A waiter keeps its position; retry with the same idempotency key.
    ShuttingDown => "shutting-down", 503, true, false, "Node stopping";
    /// The request needs a feature level that some member of the group does not support yet.
    FeatureNotEnabled => "feature-not-enabled", 503, true, true, "Feature not enabled";
    /// The disk is nearly full: nothing new is granted.
    StorageFull => "storage-full", 507, true, true, "Storage full";
    /// The resource or one of its budgets is paused for longer than the request may wait.
    Paused => "paused", 429, true, true, "Resource paused";
    /// No template has this name.
    TemplateNotFound => "template-not-found", 404, false, true, "Template not found";
    /// The template cannot be deleted, because its instances have leases.
    TemplateInUse => "template-in-use", 409, false, true, "Template in use";
    /// The `match` of a template is taken, or differs from its current one.
    TemplateConflict => "template-conflict", 409, false, true, "Template conflict";
    /// The resources of a pool have different placements.
    PlacementMismatch => "placement-mismatch", 422, false, true, "Placement mismatch";
    /// A change would discard usage or a pause, and does not have `discard_usage=true`.
    UsageWouldBeLost => "usage-would-be-lost", 409, false, true, "Usage would be lost";
    /// A release has `if_waiting`, and the lease is held or has ended.
    LeaseNotWaiting => "lease-not-waiting", 409, false, true, "Lease not waiting";
    /// The resource has a manual pause other than the one in `if_pause`.
    PauseConflict => "pause-conflict", 409, false, true, "Pause conflict";
}

/// Begins an entry of [`Problem::violated`] that names an earmarked limit.
pub const EARMARK: &str = "earmark:";

/// The body of an error: `application/problem+json`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Problem {
    /// `/problems/` and the code.
    #[serde(rename = "type")]
    pub kind: String,
    /// A short summary that is the same for every occurrence.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// The cause, for programs.
    pub code: ErrorCode,
    /// The cause and the remedy, for people.
    pub detail: String,
    /// The resource that the error concerns.
    pub resource: Option<String>,
    /// The idempotency key of the request, given by the client or generated by the server.
    pub request_id: Option<String>,
    /// The exhausted limits, or `queue` if only earlier waiters block it. The ceiling of a
    /// lane appears as `lane:` followed by the name of the limit, a pause as `pause:` followed by its
    /// cause, a deferred lease that goes first as `queue:deferred`, and a budget's limit whose rest is
    /// earmarked as `earmark:` followed by its name.
    pub violated: Option<Vec<String>>,
    /// The estimated delay before a retry can succeed, in milliseconds.
    pub retry_after_ms: Option<u64>,
    /// The state of the lease.
    #[serde(default, deserialize_with = "crate::lenient::optional")]
    pub state: Option<crate::LeaseState>,
    /// The budget that caused the error. `violated` and `retry_after_ms` then describe the budget.
    pub budget: Option<String>,
    /// The id of the lease, if an acquire fails because its lease has expired.
    pub lease: Option<String>,
    /// A 429 in a batch: the `RateLimit` header that the item would have had alone.
    pub ratelimit: Option<String>,
    /// The field at fault, where it is known: `load` if the limits or prices need other dimensions,
    /// `lane`, `metadata.KEY` or `prices` if a budget needs that,
    /// `billed` or `observed` in a report, or the path of a field in a definition.
    pub field: Option<String>,
    /// With `load-exceeds-capacity`: the limit that can never grant the load.
    pub limit: Option<String>,
    /// With `load-exceeds-capacity`: the cost of the load under that limit.
    pub cost: Option<u64>,
    /// With `load-exceeds-capacity`: the largest cost that the limit can grant.
    pub capacity: Option<u64>,
    /// With `placement-mismatch`: the placement of each resource of the pool that is known to exist.
    pub placements: Option<BTreeMap<String, String>>,
    /// The first resource or template that a change would make invalid, or whose usage it would discard.
    pub affected: Option<String>,
}

impl Problem {
    /// Returns the code as it is on the wire, including one that reads as [`ErrorCode::Unknown`].
    #[must_use]
    pub fn code_name(&self) -> &str {
        if self.code == ErrorCode::Unknown {
            self.kind.rsplit('/').next().unwrap_or_default()
        } else {
            self.code.as_str()
        }
    }

    /// Builds a problem with a detail for this occurrence.
    #[must_use]
    pub fn new(code: ErrorCode, detail: impl Into<String>) -> Self {
        Self {
            kind: format!("/problems/{}", code.as_str()),
            title: code.title().to_owned(),
            status: code.status(),
            code,
            detail: detail.into(),
            resource: None,
            request_id: None,
            violated: None,
            retry_after_ms: None,
            state: None,
            budget: None,
            lease: None,
            ratelimit: None,
            field: None,
            limit: None,
            cost: None,
            capacity: None,
            placements: None,
            affected: None,
        }
    }

    /// Returns true if only the earmarks of other leases block an acquire, so that it may be granted as
    /// soon as one of them ends. A retry needs a new idempotency key.
    #[must_use]
    pub fn is_earmarked(&self) -> bool {
        self.violated.iter().flatten().any(|cause| cause.starts_with(EARMARK))
    }

    /// Returns true if the request certainly had no effect. For an unknown code, that holds for any
    /// 4xx status.
    #[must_use]
    pub fn no_effect(&self) -> bool {
        if self.code == ErrorCode::Unknown { self.status < 500 } else { self.code.no_effect() }
    }
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({}): {}", self.title, self.code_name(), self.detail)
    }
}

// Not derived, so that an unknown code keeps its name.
impl Serialize for Problem {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self {
            kind,
            title,
            status,
            code: _,
            detail,
            resource,
            request_id,
            violated,
            retry_after_ms,
            state,
            budget,
            lease,
            ratelimit,
            field,
            limit,
            cost,
            capacity,
            placements,
            affected,
        } = self;
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("type", kind)?;
        map.serialize_entry("title", title)?;
        map.serialize_entry("status", status)?;
        map.serialize_entry("code", self.code_name())?;
        map.serialize_entry("detail", detail)?;
        macro_rules! optional {
            ($($field:ident),*) => {$(
                if let Some(value) = $field {
                    map.serialize_entry(stringify!($field), value)?;
                }
            )*};
        }
        optional!(resource, request_id, violated, retry_after_ms, state, budget, lease, ratelimit);
        optional!(field, limit, cost, capacity, placements, affected);
        map.end()
    }
}

impl std::error::Error for Problem {}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn error_codes_are_distinct_and_round_trip() {
        for code in ErrorCode::ALL {
            assert_eq!(ErrorCode::parse(code.as_str()), Some(*code));
            let json = serde_json::to_value(code).ok();
            assert_eq!(json, Some(serde_json::Value::from(code.as_str())));
            assert!((400..600).contains(&code.status()));
        }
    }

    #[test]
    fn an_unknown_code_is_classified_by_its_status() {
        for (status, no_effect) in [(429, true), (403, true), (500, false), (503, false)] {
            let body = serde_json::json!({
                "type": "/problems/made-up", "title": "Made up", "status": status, "code": "made-up", "detail": "d"
            });
            let problem: Problem = serde_json::from_value(body).unwrap();
            assert_eq!(
                (problem.code, problem.no_effect()),
                (ErrorCode::Unknown, no_effect),
                "{status}"
            );
            assert_eq!(problem.to_string(), "Made up (made-up): d");
            assert_eq!(serde_json::to_value(&problem).unwrap()["code"], "made-up");
        }
    }

    #[test]
    fn every_field_of_a_problem_round_trips() {
        let body = serde_json::json!({
            "type": "/problems/paused", "title": "Resource paused", "status": 429, "code": "paused",
            "detail": "d", "resource": "r", "request_id": "k", "violated": ["monthly"],
            "retry_after_ms": 1, "state": "expired", "budget": "tenant:acme", "lease": "g.1",
            "ratelimit": "l",
        });
        let problem: Problem = serde_json::from_value(body.clone()).unwrap();
        assert_eq!(problem.code, ErrorCode::Paused);
        assert_eq!(problem.violated, Some(vec!["monthly".to_owned()]));
        assert_eq!(problem.budget.as_deref(), Some("tenant:acme"));
        assert_eq!(problem.lease.as_deref(), Some("g.1"));
        assert_eq!(serde_json::json!(problem), body);
    }

    #[test]
    fn only_unknown_outcome_and_shutting_down_may_have_had_an_effect() {
        let doubtful: Vec<_> = ErrorCode::ALL.iter().filter(|code| !code.no_effect()).collect();
        assert_eq!(doubtful, [&ErrorCode::UnknownOutcome, &ErrorCode::ShuttingDown]);
    }
}
