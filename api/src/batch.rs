//! Bodies of `POST /v1/acquire:batch` and `POST /v1/release:batch`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Problem;

/// Up to 256 independent requests, or their results in the same order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Batch<T> {
    /// The requests or results.
    pub items: Vec<T>,
}

/// The response to a batch. Unlike [`Batch`], it tolerates unknown fields.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct BatchResponse<T> {
    /// One result for each request, in the same order.
    pub items: Vec<T>,
}

/// The result of a batch item: the status and body of the equivalent single request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
#[allow(clippy::large_enum_variant, reason = "a lease is as large as a problem")]
pub enum Outcome<T> {
    /// The item failed with a `status` of 400 or higher.
    Failed(Problem),
    /// The item succeeded.
    Done {
        /// The HTTP status.
        #[schema(minimum = 200, maximum = 299)]
        status: u16,
        /// The response body.
        #[serde(flatten)]
        answer: T,
    },
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::acquire::AcquireItem;
    use crate::{AcquireRequest, ErrorCode, LeaseState, Released};

    #[test]
    fn a_batch_item_is_validated_like_a_single_request() {
        let read = |json: &str| serde_json::from_str::<AcquireItem>(json);
        let item = read(r#"{"resource":"r"}"#).unwrap();
        let alone = AcquireRequest { hold_ms: 0, ..AcquireRequest::default() };
        assert_eq!(item.into_request(), alone);
        for (json, part) in [
            (r#"{"resource":"r","hold_ms":1}"#, "unknown field `hold_ms`"),
            (r#"{"resource":"r","wait_ms":-1}"#, "0 to 2678400000"),
            (r#"{"resource":"r","load":-1}"#, "0 to 9007199254740992"),
            (r#"{"resource":"r","ttl_ms":0}"#, "1 to 2678400000"),
        ] {
            let error = read(json).unwrap_err().to_string();
            assert!(error.contains(part), "{json}: {error}");
        }
    }

    #[test]
    fn an_outcome_flattens_the_response_beside_its_status() {
        let released = Released::new("a.1".to_owned(), LeaseState::Released);
        for outcome in [
            Outcome::Done { status: 200, answer: released },
            Outcome::Failed(Problem::new(ErrorCode::LeaseNotFound, "gone")),
        ] {
            let json = serde_json::to_value(&outcome).unwrap();
            assert!(
                json["status"].is_u64() && (json.get("id").is_some() || json.get("code").is_some())
            );
            assert_eq!(serde_json::from_value::<Outcome<Released>>(json).unwrap(), outcome);
        }
    }
}
