//! The proxy's own errors, in the provider's format.

use std::error::Error;

use hyper::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use hyper::{HeaderMap, Response, StatusCode};
use ratequeue_api::client::ClientError;
use ratequeue_api::error::ErrorCode;

use crate::provider::{ERROR_HEADER, Provider, final_retry_after_max_ms};
use crate::template::Template;

const UNAVAILABLE: &str = "unavailable";
const LANE: &str = "lane";
const LOAD: &str = "load";

#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub struct Rejection {
    pub status: StatusCode,
    pub code: &'static str,
    pub message: String,
    pub retry_after_ms: Option<u64>,
    /// The budget at fault. `code` then says nothing about the resource.
    pub budget: Option<Box<str>>,
    /// The cost of a load that is too large, and the capacity of its limit.
    pub excess: Option<(u64, u64)>,
    /// The field at fault, such as `load` or `lane`.
    pub field: Option<Box<str>>,
    /// True if only the earmarks of other leases block the budget.
    pub is_earmarked: bool,
    /// The value of `x-should-retry`, which the OpenAI and Anthropic SDKs obey.
    pub should_retry: bool,
}

impl Rejection {
    pub fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        Self {
            status,
            code,
            message: message.into(),
            retry_after_ms: None,
            budget: None,
            excess: None,
            field: None,
            is_earmarked: false,
            should_retry: false,
        }
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad-request", message)
    }

    /// Rejects a request whose lane the resource's name needs.
    pub fn lacks_lane(template: &Template) -> Self {
        let message = format!(
            "{template}: the request has no lane. For work without a tenant, write {{lane=default}}."
        );
        Self { field: Some(LANE.into()), ..Self::bad_request(message) }
    }

    /// Asks a client to resend its request with the headers that it has withheld.
    pub fn asks_for_tenant() -> Self {
        let message = "the request has the header Tenant-Withheld. Send it again without that.";
        Self { field: Some(LANE.into()), ..Self::bad_request(message) }
    }

    /// Rejects a load of 1 for a limit on tokens, as a node does for a limit on a dimension.
    pub fn counts_tokens(resource: &str, limit: &str) -> Self {
        let message = format!(
            "{resource}: the limit {limit} counts tokens. If it is meant to count this request as 1, \
             pass --provider http."
        );
        Self { field: Some(LOAD.into()), ..Self::bad_request(message) }
    }

    /// Adds the remedy to the rejection of a load of 1, for a request that has no other profile.
    pub fn lacking_provider(mut self) -> Self {
        self.message += " The proxy does not recognize this URL, so it cannot count the request's \
                         tokens. Name the API's format with --provider.";
        self
    }

    pub fn unavailable(message: String) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, UNAVAILABLE, message)
    }

    /// Marks a failure that an SDK would also retry without the proxy.
    pub fn retryable(self) -> Self {
        Self { should_retry: true, ..self }
    }

    pub fn is_unavailable(&self) -> bool {
        self.code == UNAVAILABLE
    }

    /// Returns true if the resource itself can never grant the load.
    pub fn is_too_large(&self) -> bool {
        self.budget.is_none() && self.exceeds_capacity()
    }

    /// Returns true if the resource or one of its budgets can never grant the load.
    pub fn exceeds_capacity(&self) -> bool {
        self.code == ErrorCode::LoadExceedsCapacity.as_str()
    }

    /// Returns true if a budget has no space for the load, so that a smaller one may fit.
    pub fn exceeds_budget(&self) -> bool {
        let is_exhausted = self.code == ErrorCode::LimitExceeded.as_str() && !self.is_earmarked;
        self.budget.is_some() && (is_exhausted || self.exceeds_capacity())
    }

    /// Returns true if the limits or prices need other dimensions than the load has.
    pub fn needs_dimensions(&self) -> bool {
        self.field.as_deref() == Some(LOAD)
    }

    /// Returns true if a budget of money needs a price that covers the request.
    pub fn needs_price(&self) -> bool {
        self.field.as_deref() == Some("prices")
    }

    /// Returns the part of its tenant that the request lacks: `lane` or `metadata.KEY`.
    fn missing(&self) -> Option<&str> {
        let is_key = |field: &str| self.budget.is_some() && field.starts_with("metadata.");
        self.field.as_deref().filter(|field| *field == LANE || is_key(field))
    }

    pub fn response(&self, provider: &Provider) -> Response<String> {
        let advice = match self.missing() {
            Some(LANE) => {
                " Name the lane in the header RateQueue-Lane, or with the proxy's --lane."
            }
            Some(_) => " Name the value in the header RateQueue-Metadata.",
            None => "",
        };
        let message = format!("RateQueue: {}{advice} ({})", self.message, self.code);
        let mut body = provider.error_body(self.status.as_u16(), self.code, &message);
        // Some SDKs show a program the body of an error, but not its headers.
        if let (Some(members), Some(budget)) = (body.as_object_mut(), self.budget.as_deref()) {
            members.insert("budget".to_owned(), budget.into());
        }
        let mut response = Response::new(body.to_string());
        *response.status_mut() = self.status;
        let should_retry = if self.should_retry { "true" } else { "false" };
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        headers.insert("x-should-retry", HeaderValue::from_static(should_retry));
        headers.insert(ERROR_HEADER, HeaderValue::from_static(self.code));
        if let Some(ms) = self.retry_after_ms {
            self.add_delay(headers, ms);
        }
        if let Some(budget) = self.budget.as_ref().and_then(|name| name.parse().ok()) {
            headers.insert("ratequeue-budget", budget);
        }
        if let Some(field) = self.missing().and_then(|field| field.parse().ok()) {
            headers.insert("ratequeue-missing", field);
        }
        response
    }

    /// States a delay. An SDK that retries regardless must not sleep until a monthly budget is renewed.
    fn add_delay(&self, headers: &mut HeaderMap, ms: u64) {
        let seconds = ms.div_ceil(1_000);
        headers.insert("ratequeue-retry-after", seconds.into());
        if self.should_retry || ms <= final_retry_after_max_ms() {
            headers.insert(RETRY_AFTER, seconds.into());
            headers.insert("retry-after-ms", ms.into());
        }
    }
}

impl From<ClientError> for Rejection {
    fn from(error: ClientError) -> Self {
        let message = error.to_string();
        let problem = match error {
            ClientError::Problem(problem) => problem,
            ClientError::Unavailable(_) => return Self::unavailable(message),
            ClientError::WaitOver(_) => {
                return Self::new(StatusCode::TOO_MANY_REQUESTS, "wait-timeout", message);
            }
            ClientError::Foreign(..) | ClientError::Configuration(_) => {
                return Self::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", message);
            }
        };
        let (budget, is_earmarked) =
            (problem.budget.as_deref().map(Box::from), problem.is_earmarked());
        let status = match problem.status {
            429 => StatusCode::TOO_MANY_REQUESTS,
            400 | 422 => StatusCode::BAD_REQUEST,
            // One tenant's missing budget must not make a gateway retry, or avoid this deployment.
            404 if budget.is_some() => StatusCode::BAD_REQUEST,
            // RateQueue's own 401 or 404 must not be mistaken for the provider's.
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let code = problem.code.as_str();
        let resource = problem.resource.map(|name| format!("{name}: ")).unwrap_or_default();
        let rejection = Self::new(status, code, format!("{resource}{}", problem.detail));
        Self {
            retry_after_ms: problem.retry_after_ms,
            budget,
            excess: problem.cost.zip(problem.capacity),
            field: problem.field.map(Box::from),
            is_earmarked,
            ..rejection
        }
    }
}

/// Returns the first error of a type among an error and its sources.
pub fn find_cause<'a, T: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a T> {
    std::iter::successors(Some(error), |&error| error.source()).find_map(|it| it.downcast_ref())
}
