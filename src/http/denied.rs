//! How a caller is told that it may not do something.

use ratequeue_api::ErrorCode;

use super::convert;
use super::problem::Failure;
use crate::auth::keyring::NotAdmitted;
use crate::service::Denied;

/// One text for no key, a malformed, an unknown, an expired and a revoked one.
const UNAUTHENTICATED: &str = "The call carries no API key that counts. Send `Authorization: Bearer <API key>`; \
    `ratequeue key create` makes one.";
const TOO_MANY: &str = "As many calls with this API key are under way at this node as one key may have. Nothing happened: try \
    again in a moment, or at another node.";
const TOO_OFTEN: &str = "The API key of this call is used more often than its requests_per_s. Nothing happened: try again in a moment.";

impl From<Denied> for Failure {
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::Unauthenticated => Self::new(ErrorCode::Unauthenticated, UNAUTHENTICATED),
            Denied::Forbidden(action) => {
                let scope = convert::key_action(action).as_str();
                let detail = format!(
                    "The API key of this call does not allow this: it needs the scope `{scope}` on what is called."
                );
                Self::new(ErrorCode::Forbidden, detail)
            }
            Denied::NotAdmitted(NotAdmitted::TooMany) => Self::busy(TOO_MANY),
            Denied::NotAdmitted(NotAdmitted::TooOften(wait)) => {
                let wait_ms = u64::try_from(wait.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX);
                Self::busy(TOO_OFTEN).retry_after(wait_ms.max(1))
            }
            Denied::KeyToldBefore(id) => Self::new(
                ErrorCode::IdempotencyConflict,
                format!(
                    "This request was carried out, and the secret of key {id} was told to its first answer only. Revoke the \
                     key and make another, or rotate it, with a new Idempotency-Key."
                ),
            ),
        }
    }
}
