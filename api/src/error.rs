//! Error codes, and the problem body that carries them (RFC 9457).

use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

macro_rules! error_codes {
    ($($(#[$doc:meta])* $variant:ident => $code:tt, $status:literal, $retryable:literal, $no_effect:literal, $title:literal;)*) => {
        /// The machine-readable cause of an error.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
        pub enum ErrorCode {
            $($(#[$doc])* #[serde(rename = $code)] $variant,)*
            /// A code that this enum does not list. See `Problem::code_name` and the HTTP status.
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
}

/// Marks the entry of [`Problem::violated`] that names a budget. On the wire it is the field
/// `budget`, which the frozen struct cannot gain.
const BUDGET_PREFIX: &str = "budget:";
/// The same for the field `lease`. No error has both.
const LEASE_PREFIX: &str = "lease:";

/// The body of an error: `application/problem+json`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "WireProblem")]
pub struct Problem {
    /// `/problems/` and the code.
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
    /// cause, and a deferred lease that goes first as `queue:deferred`. If a [budget](Self::budget)
    /// caused the error, the last entry is `budget:` followed by its name. An expired
    /// [lease](Self::lease) appears as `lease:` followed by its id.
    pub violated: Option<Vec<String>>,
    /// The estimated delay before a retry can succeed, in milliseconds.
    pub retry_after_ms: Option<u64>,
    /// The state of the lease.
    pub state: Option<crate::LeaseState>,
}

/// The body of an error: `application/problem+json`.
#[derive(Deserialize, ToSchema)]
#[schema(as = Problem)]
struct WireProblem {
    /// `/problems/` and the code.
    #[serde(rename = "type")]
    kind: String,
    /// A short summary that is the same for every occurrence.
    title: String,
    /// The HTTP status.
    status: u16,
    /// The cause, for programs.
    code: ErrorCode,
    /// The cause and the remedy, for people.
    detail: String,
    /// The resource that the error concerns.
    #[serde(default)]
    resource: Option<String>,
    /// The idempotency key of the request, given by the client or generated by the server.
    #[serde(default)]
    request_id: Option<String>,
    /// The exhausted limits, or `queue` if only earlier waiters block it. The ceiling of a
    /// lane appears as `lane:` followed by the name of the limit, a pause as `pause:` followed by its
    /// cause, and a deferred lease that goes first as `queue:deferred`.
    #[serde(default)]
    violated: Option<Vec<String>>,
    /// The estimated delay before a retry can succeed, in milliseconds.
    #[serde(default)]
    retry_after_ms: Option<u64>,
    /// The state of the lease.
    #[serde(default, deserialize_with = "crate::lenient::optional")]
    state: Option<crate::LeaseState>,
    /// The budget that caused the error. `violated` and `retry_after_ms` then describe the budget.
    #[serde(default)]
    budget: Option<String>,
    /// The id of the lease, if an acquire fails because its lease has expired.
    #[serde(default)]
    lease: Option<String>,
    /// A 429 in a batch: the `RateLimit` header that the item would have had alone.
    #[serde(default, rename = "ratelimit")]
    _ratelimit: Option<String>,
}

impl From<WireProblem> for Problem {
    fn from(wire: WireProblem) -> Self {
        let mut problem = Self {
            kind: wire.kind,
            title: wire.title,
            status: wire.status,
            code: wire.code,
            detail: wire.detail,
            resource: wire.resource,
            request_id: wire.request_id,
            violated: wire.violated,
            retry_after_ms: wire.retry_after_ms,
            state: wire.state,
        };
        if let Some(budget) = wire.budget {
            problem.set_budget(&budget);
        } else if let Some(lease) = wire.lease {
            problem.set_lease(&lease);
        }
        problem
    }
}

impl PartialSchema for Problem {
    fn schema() -> RefOr<Schema> {
        WireProblem::schema()
    }
}

impl ToSchema for Problem {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        WireProblem::schemas(schemas);
    }
}

impl Problem {
    /// The code of the 429 that a paused resource returns. [`ErrorCode`] cannot gain a variant, so
    /// compare it with [`Problem::code_name`].
    pub const PAUSED: &str = "paused";
    /// The code of the 404 for a template that does not exist.
    pub const TEMPLATE_NOT_FOUND: &str = "template-not-found";
    /// The code of the 409 for deleting a template whose instances have leases.
    pub const TEMPLATE_IN_USE: &str = "template-in-use";
    /// The code of the 409 for a `match` that is taken, or that differs from the current one.
    pub const TEMPLATE_CONFLICT: &str = "template-conflict";
    /// The code of the 422 for a pool whose resources have different placements.
    pub const PLACEMENT_MISMATCH: &str = "placement-mismatch";

    /// The codes that [`ErrorCode`] does not list, each with its status and title.
    pub const NEWER_CODES: &[(&str, u16, &str)] = &[
        (Self::PAUSED, 429, "Resource paused"),
        (Self::TEMPLATE_NOT_FOUND, 404, "Template not found"),
        (Self::TEMPLATE_IN_USE, 409, "Template in use"),
        (Self::TEMPLATE_CONFLICT, 409, "Template conflict"),
        (Self::PLACEMENT_MISMATCH, 422, "Placement mismatch"),
    ];

    /// Builds a problem with one of [`Problem::NEWER_CODES`].
    #[must_use]
    pub fn named(code: &str, detail: impl Into<String>) -> Self {
        let mut problem = Self::new(ErrorCode::Unknown, detail);
        problem.kind = format!("/problems/{code}");
        if let Some((_, status, title)) = Self::NEWER_CODES.iter().find(|known| known.0 == code) {
            (problem.status, problem.title) = (*status, (*title).to_owned());
        }
        problem
    }

    /// Returns the code as it is on the wire, including one that reads as [`ErrorCode::Unknown`].
    #[must_use]
    pub fn code_name(&self) -> &str {
        if self.code == ErrorCode::Unknown {
            self.kind.rsplit('/').next().unwrap_or_default()
        } else {
            self.code.as_str()
        }
    }

    /// Returns the name of the budget that caused the error, if any.
    #[must_use]
    pub fn budget(&self) -> Option<&str> {
        self.violated.as_ref()?.last()?.strip_prefix(BUDGET_PREFIX)
    }

    /// Names the budget that caused the error. Set `violated` first.
    pub fn set_budget(&mut self, budget: &str) {
        let violated = self.violated.get_or_insert_default();
        violated.retain(|entry| !entry.starts_with(BUDGET_PREFIX));
        violated.push(format!("{BUDGET_PREFIX}{budget}"));
    }

    /// Returns the id of the lease, if an acquire failed because its lease has expired.
    #[must_use]
    pub fn lease(&self) -> Option<&str> {
        self.violated.as_ref()?.last()?.strip_prefix(LEASE_PREFIX)
    }

    /// Names the expired lease of an acquire.
    pub fn set_lease(&mut self, id: &str) {
        self.violated = Some(vec![format!("{LEASE_PREFIX}{id}")]);
    }

    /// Returns `violated` as it is on the wire.
    fn wire_violated(&self) -> Option<&[String]> {
        match self.violated.as_deref()? {
            [rest @ .., _] if self.budget().is_some() => Some(rest).filter(|it| !it.is_empty()),
            [_] if self.lease().is_some() => None,
            all => Some(all),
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
        }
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

// Not derived, because `code` is written from `code_name`.
impl Serialize for Problem {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("type", &self.kind)?;
        map.serialize_entry("title", &self.title)?;
        map.serialize_entry("status", &self.status)?;
        map.serialize_entry("code", self.code_name())?;
        map.serialize_entry("detail", &self.detail)?;
        let Self { resource, request_id, retry_after_ms, state, .. } = self;
        let (violated, budget, lease) = (self.wire_violated(), self.budget(), self.lease());
        macro_rules! optional {
            ($($field:ident),*) => {$(
                if let Some(value) = $field {
                    map.serialize_entry(stringify!($field), value)?;
                }
            )*};
        }
        optional!(resource, request_id, violated, retry_after_ms, state, budget, lease);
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
    fn a_budget_is_a_field_of_its_own_on_the_wire() {
        for violated in [None, Some(vec!["monthly".to_owned()])] {
            let plain = Problem { violated, ..Problem::new(ErrorCode::LimitExceeded, "d") };
            assert_eq!(plain.budget(), None);
            let mut body = serde_json::json!(plain);
            body["budget"] = "tenant:acme".into();
            let problem: Problem = serde_json::from_value(body.clone()).unwrap();
            assert_eq!(problem.budget(), Some("tenant:acme"));
            assert_eq!(serde_json::json!(problem), body);
        }
    }

    #[test]
    fn only_unknown_outcome_and_shutting_down_may_have_had_an_effect() {
        let doubtful: Vec<_> = ErrorCode::ALL.iter().filter(|code| !code.no_effect()).collect();
        assert_eq!(doubtful, [&ErrorCode::UnknownOutcome, &ErrorCode::ShuttingDown]);
    }
}
