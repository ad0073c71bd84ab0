//! The headers of an acquire that are no part of its body, and may differ between its attempts.

use std::time::Duration;

use axum::http::HeaderMap;
use axum::http::request::Parts;
use ratequeue_api::acquire::Cancel;
use ratequeue_api::header::{CANCEL, DEADLINE};
use tokio::time::Instant;

use super::problem::Failure;

/// A node answers this share of the deadline early, which covers its own delay and the network's.
const MARGIN_DIVISOR: u32 = 4;
const MARGIN_MAX: Duration = Duration::from_secs(1);

/// A request extension: the request's connection has waited for admission since this time.
#[derive(Debug, Clone, Copy)]
pub struct HasWaited(pub Instant);

/// How a client sends its acquires.
#[derive(Debug, Clone, Copy)]
pub struct Delivery {
    /// The time by which the response should be sent.
    pub answer_by: Option<Instant>,
    pub cancel: Option<Cancel>,
    /// The admission of the request's connection counts as the request's.
    pub has_waited: bool,
}

impl Delivery {
    /// # Errors
    /// A header is malformed.
    pub fn of(parts: &Parts) -> Result<Self, Failure> {
        Self::of_headers(&parts.headers, parts.extensions.get().copied())
    }

    /// # Errors
    /// A header is malformed.
    pub fn of_headers(headers: &HeaderMap, waited: Option<HasWaited>) -> Result<Self, Failure> {
        let answer_by = headers.get(DEADLINE).map(|value| {
            let ms = value.to_str().ok().and_then(|text| text.parse::<u32>().ok());
            let deadline = Duration::from_millis(ms.ok_or_else(bad_deadline)?.into());
            let arrived = waited.map_or_else(Instant::now, |HasWaited(since)| since);
            Ok::<_, Failure>(arrived + deadline - MARGIN_MAX.min(deadline / MARGIN_DIVISOR))
        });
        let cancel = headers.get(CANCEL).map(|value| {
            let known = Cancel::ALL.into_iter().find(|cancel| value == cancel.as_str());
            known.ok_or_else(|| Failure::bad_request("RateQueue-Cancel must be unused or shared."))
        });
        Ok(Self {
            answer_by: answer_by.transpose()?,
            cancel: cancel.transpose()?,
            has_waited: waited.is_some(),
        })
    }
}

fn bad_deadline() -> Failure {
    let max = u32::MAX;
    Failure::bad_request(format!("RateQueue-Deadline-Ms must be whole milliseconds, 0 to {max}."))
}
