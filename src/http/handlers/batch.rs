//! Batched acquires and releases. Each item is validated, decided and reported independently, by
//! the same code as a single request.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use ratequeue_api::acquire::{AcquireItemOptions, PoolRequest};
use ratequeue_api::batch::{Batch, Outcome};
use ratequeue_api::caps::BATCH_ITEMS_MAX;
use ratequeue_api::feedback::ReleaseItemOptions;
use ratequeue_api::path::segment;
use ratequeue_api::{LeaseDetail, ReleasedDetail};
use ratequeue_limiter::caps::REQUEST_ID_LEN_MAX;
use ratequeue_limiter::{Quotas, RequestId, ResourceName};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::{acquire, leases};
use crate::auth::Traffic;
use crate::http::extract::{BufferedRequest, Json, LeasePath, unquote};
use crate::http::grant::status_and_body;
use crate::http::problem::Failure;
use crate::http::response::{self, NamedLeader, json_response};
use crate::http::text::Text;
use crate::http::{convert, rate_limit, relayed};
use crate::service::{AcquireItem, Attempt, Routed, Service};

/// The longest suffix that an item adds to the idempotency key of its batch.
const ITEM_SUFFIX_LEN: usize = "#255".len();

/// Acquire several leases
///
/// The request does not wait: an item that is not granted at once and has a `wait_ms` gets status
/// 202 with its queue position. The batch's Idempotency-Key has at most 124 characters.
#[utoipa::path(
    post, path = "/v1/acquire:batch", tag = "leases",
    request_body = Batch<AcquireItemOptions>,
    responses((status = 200, description = "The result of each item, in order", body = Batch<Outcome<LeaseDetail>>))
)]
pub async fn acquire(
    State(service): State<Service>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let batch = Arc::new(request);
    count_first_item(&service, &batch)?;
    let validate = |slot: &mut Slot, body| acquire_item(&service, &batch, slot, body);
    let (slots, items) = parse(&service, &batch, validate).await?;
    let results = service.acquire_all(items.into()).await;
    Ok(batch_response(&service, slots, results, |it, group| {
        (status_and_body(&it, group), it.quotas)
    }))
}

/// Counts a batch against its API key's rate, unless its first item polls a live lease.
fn count_first_item(service: &Service, batch: &BufferedRequest) -> Result<(), Failure> {
    #[derive(serde::Deserialize)]
    struct Keyed {
        key: Option<String>,
    }

    let caller = batch.caller();
    if caller.key().is_none_or(|key| key.requests_per_s.is_none()) {
        return Ok(());
    }
    let first = batch.json::<Batch<Keyed>>().ok().and_then(|batch| batch.items.into_iter().next());
    let key = first.and_then(|item| item.key).unwrap_or_else(|| format!("{}#0", batch.key()));
    let key = RequestId::new(unquote(&key));
    let traffic = key.map_or(Traffic::General, |key| service.acquire_traffic(&caller, &key));
    Ok(service.admit_rate(&caller, traffic)?)
}

fn acquire_item(
    service: &Service,
    batch: &Arc<BufferedRequest>,
    slot: &mut Slot,
    mut body: AcquireItemOptions,
) -> Result<AcquireItem, Failure> {
    let has_own_key = body.key.is_some();
    let key = RequestId::new(body.key.as_deref().map_or(&slot.key, unquote));
    let caller = batch.caller();
    let traffic =
        key.as_ref().map_or(Traffic::General, |key| service.acquire_traffic(&caller, key));
    let key_slot = if slot.is_admitted() { None } else { service.admit_as(&caller, traffic)? };
    if let Ok(key) = &key {
        slot.key = key.to_string();
    }
    let key = key.map_err(|bad| Failure::bad_request(format!("key: {bad}.")))?;
    let (resource, any_of) = (body.resource.take(), body.any_of.take());
    let body = body.into_options();

    let (members, context) = match (resource, any_of) {
        (Some(name), None) => {
            let resource = ResourceName::new(&name);
            let resource =
                resource.map_err(|bad| Failure::bad_request(format!("resource: {bad}.")))?;
            let path = move || format!("/v1/resources/{}/acquire", segment(&name));
            let context = batch.item_context(key.as_str(), has_own_key, path, body.clone());
            ((resource, Vec::new()), context)
        }
        (None, Some(any_of)) => {
            let members = acquire::pool(&any_of)?;
            let (path, single) = (|| "/v1/acquire".into(), PoolRequest::new(any_of, body.clone()));
            (members, batch.item_context(key.as_str(), has_own_key, path, single))
        }
        (Some(_), Some(_)) | (None, None) => {
            return Err(Failure::bad_request("An item needs either resource or any_of."));
        }
    };
    let item = acquire::item(context.caller.name_request(&key), members, body, context)?;
    Ok(AcquireItem { _key_slot: key_slot, ..item })
}

/// Release several leases
#[utoipa::path(
    post, path = "/v1/release:batch", tag = "leases",
    request_body = Batch<ReleaseItemOptions>,
    responses((status = 200, description = "The result of each item, in order", body = Batch<Outcome<ReleasedDetail>>))
)]
pub async fn release(
    State(service): State<Service>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let batch = Arc::new(request);
    let mut key_slots = Vec::new();
    let (slots, items) = parse(&service, &batch, |slot, item: ReleaseItemOptions| {
        let (id, body) = item.into_parts();
        let lease = LeasePath::of(&id)?;
        if !slot.is_admitted() {
            key_slots.push(service.admit_lease_update(&batch.caller(), &lease.group, lease.id)?);
        }
        let path = move || format!("/v1/leases/{}/release", segment(&id));
        let context = batch.item_context(&slot.key, false, path, body.clone());
        leases::release_item(lease, body, context)
    })
    .await?;

    let results = service.release(&items).await;
    let render =
        |released, group: &str| ((StatusCode::OK, convert::released(released, group)), None);
    Ok(batch_response(&service, slots, results, render))
}

/// An item's position in the response.
struct Slot {
    index: usize,
    /// The idempotency key that a problem reports.
    key: String,
    /// Set if the item was rejected before it reached the service.
    rejected: Option<Failure>,
}

impl Slot {
    /// The first item was counted against the API key's quotas together with the request.
    fn is_admitted(&self) -> bool {
        self.index == 0
    }
}

/// Parses a batch into a slot for every item, and the items that `validate` accepts.
async fn parse<B: DeserializeOwned, T>(
    service: &Service,
    batch: &BufferedRequest,
    mut validate: impl FnMut(&mut Slot, B) -> Result<T, Failure>,
) -> Result<(Vec<Slot>, Vec<T>), Failure> {
    let Batch { items }: Batch<Box<RawValue>> = batch.json()?;
    if items.len() > BATCH_ITEMS_MAX {
        let count = items.len();
        let detail = format!("The batch has {count} items; at most {BATCH_ITEMS_MAX} are allowed.");
        return Err(Failure::bad_request(detail));
    }
    let key_len_max = REQUEST_ID_LEN_MAX - ITEM_SUFFIX_LEN;
    if batch.key().len() > key_len_max {
        let detail =
            format!("The Idempotency-Key of a batch has at most {key_len_max} characters.");
        return Err(Failure::bad_request(detail));
    }

    let (mut slots, mut valid) = (Vec::new(), Vec::new());
    for (index, text) in items.iter().enumerate() {
        let mut slot = Slot { index, key: format!("{}#{index}", batch.key()), rejected: None };
        match Json::parse(text.get().as_bytes()).and_then(|Json(body)| validate(&mut slot, body)) {
            Ok(item) => valid.push(item),
            Err(failure) => slot.rejected = Some(failure),
        }
        slots.push(slot);
        service.turns().yield_between_slices(slots.len()).await;
    }
    Ok((slots, valid))
}

#[derive(Serialize)]
#[serde(untagged)]
enum ItemResponse<B> {
    Local {
        #[serde(flatten)]
        outcome: Outcome<B>,
        #[serde(skip_serializing_if = "Option::is_none")]
        ratelimit: Option<Arc<str>>,
    },
    /// Kept as JSON, because the other region may run a version with more fields.
    Relayed(Map<String, Value>),
}

/// Formats the field `ratelimit`, once for consecutive items that share their quotas.
#[derive(Default)]
struct RateLimitField(Option<(Arc<Quotas>, Arc<str>)>);

impl RateLimitField {
    fn of(&mut self, quotas: Arc<Quotas>) -> Arc<str> {
        self.0.take_if(|(last, _)| !Arc::ptr_eq(last, &quotas));
        let (_, text) = self.0.get_or_insert_with(|| {
            let header = rate_limit::remaining(&mut Text::new(), &quotas);
            (quotas, String::from_utf8_lossy(&header).into())
        });
        Arc::clone(text)
    }
}

/// Builds the response. `results` has one entry for each slot that was not rejected, and `render`
/// returns the status and body of a local result, and its remaining quota.
fn batch_response<T, B: Serialize>(
    service: &Service,
    slots: Vec<Slot>,
    results: Vec<Attempt<T>>,
    render: impl Fn(T, &str) -> ((StatusCode, B), Option<Arc<Quotas>>),
) -> Response {
    let mut results = results.into_iter().map(|result| result.map_err(Failure::from));
    let (mut leaders, mut field) = (Vec::new(), RateLimitField::default());
    let mut local = |outcome, quotas: Option<_>| ItemResponse::Local {
        outcome,
        ratelimit: quotas.map(|quotas| field.of(quotas)),
    };
    let items = slots.into_iter().map(|Slot { key, rejected, .. }| {
        let result = rejected.map(Err).or_else(|| results.next());
        let result = result.unwrap_or_else(|| Err(Failure::unknown_outcome()));
        leaders.push(leader(service, &result));
        let item = result.and_then(|routed| match routed {
            Routed::Local(decided) => {
                let ((status, answer), quotas) = render(decided.value, decided.group.name());
                Ok(local(Outcome::Done { status: status.as_u16(), answer }, quotas))
            }
            Routed::Relayed(reply) => relayed::batch_item(reply).map(ItemResponse::Relayed),
        });
        item.unwrap_or_else(|mut failure| {
            let quotas = failure.quotas.take();
            local(Outcome::Failed(failure.into_problem(key)), quotas)
        })
    });

    let mut response = json_response(&Batch { items: items.collect::<Vec<_>>() });
    // The response names a leader only if all items agree on it.
    leaders.dedup();
    let leader = leaders.pop().flatten().filter(|_| leaders.is_empty());
    response.extensions_mut().insert(NamedLeader(leader));
    response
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
