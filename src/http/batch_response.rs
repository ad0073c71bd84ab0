//! Builds the response to a batch from results that arrive in any order.

use std::ops::Range;
use std::sync::Arc;

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use ratequeue_api::batch::Outcome;
use ratequeue_limiter::Quotas;
use serde::Serialize;

use super::problem::Failure;
use super::response::{self, JSON, NamedLeader};
use super::text::Text;
use super::{rate_limit, relayed};
use crate::service::{Routed, Service};

/// The status and body of a local result, and its remaining quota.
pub type Rendered<B> = ((StatusCode, B), Option<Arc<Quotas>>);

/// A response whose items are serialized as soon as their results are known.
pub struct BatchResponse<'a> {
    service: &'a Service,
    /// The JSON of the items, in the order of their results.
    text: Vec<u8>,
    items: Vec<Item>,
    /// The leaders that the results name, without consecutive repeats.
    leaders: Vec<Option<String>>,
    field: RateLimitField,
}

enum Item {
    /// Has the idempotency key that a problem reports.
    Open(String),
    /// Has its place in the text.
    Done(Range<usize>),
}

#[derive(Serialize)]
struct LocalItem<B> {
    #[serde(flatten)]
    outcome: Outcome<B>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ratelimit: Option<Arc<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ratelimit_policy: Option<Arc<str>>,
}

impl<'a> BatchResponse<'a> {
    pub fn new(service: &'a Service) -> Self {
        let field = RateLimitField::default();
        Self { service, text: Vec::new(), items: Vec::new(), leaders: Vec::new(), field }
    }

    /// Adds an item without a result.
    pub fn push(&mut self, key: String) {
        self.items.push(Item::Open(key));
    }

    pub fn fail(&mut self, index: usize, failure: Failure) {
        self.set(index, Err(failure), |(), _| ((StatusCode::OK, ()), None));
    }

    /// Sets the result of an item, unless it has one.
    pub fn set<T, B: Serialize>(
        &mut self,
        index: usize,
        result: Result<Routed<T>, Failure>,
        render: impl FnOnce(T, &str) -> Rendered<B>,
    ) {
        let Self { service, text, items, leaders, field } = self;
        let Some(item) = items.get_mut(index) else { return };
        let Item::Open(key) = item else { return };
        let leader = leader(service, &result);
        if leaders.last() != Some(&leader) {
            leaders.push(leader);
        }

        let mut local = |text: &mut Vec<u8>, outcome, quotas: Option<_>| {
            let (ratelimit, policy) = quotas.map(|it| field.of(it)).unzip();
            let ratelimit_policy =
                policy.filter(|_| matches!(outcome, Outcome::Done { .. })).flatten();
            append(text, &LocalItem { outcome, ratelimit, ratelimit_policy })
        };
        let span = result.and_then(|routed| match routed {
            Routed::Local(decided) => {
                let ((status, answer), quotas) = render(decided.value, decided.group.name());
                Ok(local(text, Outcome::Done { status: status.as_u16(), answer }, quotas))
            }
            // Kept as JSON, because the other region may run a version with more fields.
            Routed::Relayed(reply) => Ok(append(text, &relayed::batch_item(reply)?)),
        });
        *item = Item::Done(span.unwrap_or_else(|mut failure| {
            let quotas = failure.quotas.take();
            local(text, Outcome::Failed(failure.into_problem(std::mem::take(key))), quotas)
        }));
    }

    /// Completes the response. An item without a result has an unknown outcome.
    pub fn finish(mut self) -> Response {
        let mut body = Vec::with_capacity(self.text.len() + self.items.len() + 16);
        body.extend_from_slice(br#"{"items":["#);
        for index in 0..self.items.len() {
            if let Some(Item::Open(_)) = self.items.get(index) {
                self.fail(index, Failure::unknown_outcome());
            }
            if let Some(Item::Done(span)) = self.items.get(index) {
                body.extend((index > 0).then_some(b','));
                body.extend_from_slice(self.text.get(span.clone()).unwrap_or_default());
            }
        }
        body.extend_from_slice(b"]}");

        let mut response = ([(header::CONTENT_TYPE, JSON)], body).into_response();
        // The response names a leader only if all items agree on it.
        let leader = self.leaders.pop().flatten().filter(|_| self.leaders.is_empty());
        response.extensions_mut().insert(NamedLeader(leader));
        response
    }
}

fn append(text: &mut Vec<u8>, item: &impl Serialize) -> Range<usize> {
    let start = text.len();
    // Wire types consist of strings and numbers, so serialization cannot fail.
    let _ = serde_json::to_writer(&mut *text, item);
    start..text.len()
}

/// The remaining quota, and with budgets their policy.
type QuotaTexts = (Arc<str>, Option<Arc<str>>);

/// Formats the quotas, once for consecutive items that share them.
#[derive(Default)]
struct RateLimitField(Option<(Arc<Quotas>, QuotaTexts)>);

impl RateLimitField {
    fn of(&mut self, quotas: Arc<Quotas>) -> QuotaTexts {
        self.0.take_if(|(last, _)| !Arc::ptr_eq(last, &quotas));
        let (_, texts) = self.0.get_or_insert_with(|| {
            let text = |format: fn(&mut Text, &Quotas) -> Bytes| {
                Arc::from(String::from_utf8_lossy(&format(&mut Text::new(), &quotas)))
            };
            let policy = (!quotas.budgets.is_empty()).then(|| text(rate_limit::policy));
            let texts = (text(rate_limit::remaining), policy);
            (quotas, texts)
        });
        texts.clone()
    }
}

fn leader<T>(service: &Service, result: &Result<Routed<T>, Failure>) -> Option<String> {
    match result {
        Ok(Routed::Local(decided)) => {
            service.leader_url(Some(decided.contact.as_ref().unwrap_or(&decided.group)))
        }
        Ok(Routed::Relayed(reply)) => relayed::leader(reply),
        Err(failure) => response::leader(service, failure.status(), failure.group.as_ref()),
    }
}
