//! Conversions between the driver's JSON and the client's values.

use std::io::Write;
use std::time::Duration;

use ratequeue_api::ErrorCode;
use ratequeue_api::client::ClientError;
use serde_json::{Value, json};

pub fn emit(message: &Value) {
    writeln!(std::io::stdout().lock(), "{message}").unwrap();
}

pub fn millis(value: &Value) -> Option<Duration> {
    value.as_u64().map(Duration::from_millis)
}

/// Returns the fields of an error. Its `kind` is the class that the packages have for it.
pub fn error_fields(error: &ClientError, may_wait: bool) -> Value {
    let (kind, mut fields) = match error {
        ClientError::Problem(problem) => {
            let mut fields = json!(problem);
            fields["code"] = json!(problem.code_name());
            (kind_of(problem.code, may_wait), fields)
        }
        ClientError::Unavailable(cause) => {
            let code = error.code().map(ErrorCode::as_str);
            ("Unavailable", json!({"no_effect": cause.no_effect, "code": code}))
        }
        ClientError::Foreign(..) => ("RateQueueError", json!({})),
        ClientError::WaitOver(_) => ("WaitTimeout", json!({})),
        ClientError::Configuration(_) => ("ConfigurationError", json!({})),
    };
    (fields["kind"], fields["message"]) = (json!(kind), json!(error.to_string()));
    fields
}

fn kind_of(code: ErrorCode, may_wait: bool) -> &'static str {
    use ErrorCode::*;
    match code {
        TooManyRequests if may_wait => "WaitTimeout",
        TooManyRequests | LimitExceeded => "Rejected",
        WaitTimeout => "WaitTimeout",
        QueueFull => "QueueFull",
        LoadExceedsCapacity => "LoadTooLarge",
        LeaseEnded | LeaseExpired => "LeaseLost",
        Unauthenticated | Forbidden => "AuthError",
        ResourceNotFound => "NotFound",
        BadRequest => "ConfigurationError",
        _ => "RateQueueError",
    }
}
