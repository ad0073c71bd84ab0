//! Problem responses for denied requests.

use ratequeue_api::ErrorCode;

use super::convert;
use super::problem::Failure;
use crate::auth::{Denied, NotAdmitted};

impl From<Denied> for Failure {
    fn from(denied: Denied) -> Self {
        match denied {
            // One message for every cause, so that it reveals nothing about the key.
            Denied::Unauthenticated => Self::new(
                ErrorCode::Unauthenticated,
                "Missing or invalid API key. Send `Authorization: Bearer <API key>`; create a key \
                 with `ratequeue key create`.",
            ),
            Denied::Forbidden(action) => {
                let scope = convert::key_action(action).as_str();
                let detail = format!("The API key needs the scope `{scope}` for this request.");
                Self::new(ErrorCode::Forbidden, detail)
            }
            Denied::NotAdmitted(NotAdmitted::Requests) => Self::busy(
                "The API key has too many requests in flight on this node. The request had no \
                 effect; retry shortly or use another node.",
            ),
            Denied::NotAdmitted(NotAdmitted::Streams(max)) => Self::busy(format!(
                "The API key has {max} event streams open on this node, the limit for one key. \
                 Close some or use another node."
            )),
            Denied::NotAdmitted(NotAdmitted::Rate(wait)) => {
                let wait_ms = u64::try_from(wait.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX);
                let detail = "The API key exceeded its requests_per_s. The request had no effect; \
                              retry after retry_after_ms.";
                Self::busy(detail).retry_after(wait_ms.max(1))
            }
            Denied::SecretAlreadyReturned(id) => Self::new(
                ErrorCode::IdempotencyConflict,
                format!(
                    "This request already succeeded, and only its first response contained the \
                     secret of key {id}. Rotate or replace the key, using a new Idempotency-Key."
                ),
            ),
        }
    }
}
