//! Batched acquires and releases. Each item is validated, decided and reported independently, by
//! the same code as a single request.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use ratequeue_api::acquire::{AcquireItem as WireAcquireItem, PoolRequest};
use ratequeue_api::batch::{Batch, Outcome};
use ratequeue_api::caps::BATCH_ITEMS_MAX;
use ratequeue_api::feedback::ReleaseItem;
use ratequeue_api::path::segment;
use ratequeue_api::{Lease, Released};
use ratequeue_limiter::caps::REQUEST_ID_LEN_MAX;
use ratequeue_limiter::{RequestId, ResourceName};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::{acquire, leases};
use crate::auth::Traffic;
use crate::http::batch_response::BatchResponse;
use crate::http::convert;
use crate::http::delivery::Delivery;
use crate::http::extract::{BufferedRequest, Json, LeasePath, unquote};
use crate::http::grant::status_and_body;
use crate::http::problem::Failure;
use crate::service::{AcquireItem, Acquired, Attempt, Service};

/// The longest suffix that an item adds to the idempotency key of its batch.
const ITEM_SUFFIX_LEN: usize = "#255".len();

/// Acquire several leases
///
/// The request does not wait: an item that is not granted at once and has a `wait_ms` gets status
/// 202 with its queue position. The batch's Idempotency-Key has at most 124 characters.
#[utoipa::path(
    post, path = "/v1/acquire:batch", operation_id = "acquireBatch", tag = "leases",
    request_body = Batch<WireAcquireItem>,
    responses((status = 200, description = "The result of each item, in order", body = Batch<Outcome<Lease>>))
)]
pub async fn acquire(
    State(service): State<Service>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let batch = Arc::new(request);
    count_first_item(&service, &batch)?;
    let delivery = Delivery::of(&batch.parts)?;
    let validate = |slot: &mut Slot, body| acquire_item(&service, &batch, delivery, slot, body);
    let (mut response, indexes, items) = parse(&service, &batch, validate)?;
    let respond = |at, result: Attempt<Acquired>| {
        let Some(index) = indexes.get(at) else { return };
        let render = |it: Acquired, group: &str| (status_and_body(&it, group), it.quotas);
        response.set(*index, result.map_err(Failure::from), render);
    };
    service.acquire_all(items.into(), respond).await?;
    Ok(response.finish())
}

/// Counts a batch against its API key's rate, unless its first item polls a live lease.
fn count_first_item(service: &Service, batch: &BufferedRequest) -> Result<(), Failure> {
    #[derive(Default, serde::Deserialize)]
    struct First {
        key: Option<String>,
        resource: Option<String>,
        #[serde(default)]
        any_of: Vec<String>,
    }

    if batch.caller().key().is_none_or(|key| key.requests_per_s.is_none()) {
        return Ok(());
    }
    let first = batch.json::<Batch<First>>().ok().and_then(|batch| batch.items.into_iter().next());
    let First { key, resource, any_of } = first.unwrap_or_default();
    let key = key.unwrap_or_else(|| format!("{}#0", batch.key()));
    acquire::admit_rate(service, batch, &key, resource.as_ref().or(any_of.first()))
}

fn acquire_item(
    service: &Service,
    batch: &Arc<BufferedRequest>,
    delivery: Delivery,
    slot: &mut Slot,
    mut body: WireAcquireItem,
) -> Result<AcquireItem, Failure> {
    let has_own_key = body.key.is_some();
    let key = RequestId::new(body.key.as_deref().map_or(&slot.key, unquote));
    let caller = batch.caller();
    let traffic =
        key.as_ref().map_or(Traffic::General, |key| service.acquire_traffic(&caller, key));
    let first = body.resource.as_ref().or(body.any_of.iter().flatten().next());
    let unless_stalled = |error| service.unless_stalled(first.map_or("", |it| it), error);
    let admitted = if slot.is_admitted() { Ok(None) } else { service.admit_as(&caller, traffic) };
    let key_slot = admitted.map_err(unless_stalled)?;
    if let Ok(key) = &key {
        slot.key = key.to_string();
    }
    let key = key.map_err(|bad| Failure::bad_request(format!("key: {bad}.")))?;
    let (resource, any_of) = (body.resource.take(), body.any_of.take());
    let body = body.into_request();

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
    let item = acquire::item(context.caller.name_request(&key), members, body, context, delivery)?;
    Ok(AcquireItem { _key_slot: key_slot, ..item })
}

/// Release several leases
#[utoipa::path(
    post, path = "/v1/release:batch", operation_id = "releaseBatch", tag = "leases",
    request_body = Batch<ReleaseItem>,
    responses((status = 200, description = "The result of each item, in order", body = Batch<Outcome<Released>>))
)]
pub async fn release(
    State(service): State<Service>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let batch = Arc::new(request);
    let mut key_slots = Vec::new();
    let validate = |slot: &mut Slot, item: ReleaseItem| {
        let (id, body) = item.into_parts();
        let lease = LeasePath::of(&id)?;
        if !slot.is_admitted() {
            key_slots.push(service.admit_lease_update(&batch.caller(), &lease.group, lease.id)?);
        }
        let path = move || format!("/v1/leases/{}/release", segment(&id));
        let context = batch.item_context(&slot.key, false, path, body.clone());
        leases::release_item(lease, body, context)
    };
    let (mut response, indexes, items) = parse(&service, &batch, validate)?;

    let render =
        |released, group: &str| ((StatusCode::OK, convert::released(released, group)), None);
    for (index, result) in indexes.into_iter().zip(service.release(&items).await) {
        response.set(index, result.map_err(Failure::from), render);
    }
    Ok(response.finish())
}

/// An item's position in the batch.
struct Slot {
    index: usize,
    /// The idempotency key that a problem reports.
    key: String,
}

impl Slot {
    /// The first item was counted against the API key's quotas together with the request.
    fn is_admitted(&self) -> bool {
        self.index == 0
    }
}

/// Parses a batch. Returns its response so far, and the items that `validate` accepts with their
/// positions.
fn parse<'a, B: DeserializeOwned, T>(
    service: &'a Service,
    batch: &BufferedRequest,
    mut validate: impl FnMut(&mut Slot, B) -> Result<T, Failure>,
) -> Result<(BatchResponse<'a>, Vec<usize>, Vec<T>), Failure> {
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

    let (mut response, mut indexes, mut valid) = (BatchResponse::new(service), vec![], vec![]);
    for (index, text) in items.iter().enumerate() {
        let mut slot = Slot { index, key: format!("{}#{index}", batch.key()) };
        let item = Json::parse(text.get().as_bytes()).and_then(|Json(it)| validate(&mut slot, it));
        response.push(slot.key);
        match item {
            Ok(item) => {
                indexes.push(index);
                valid.push(item);
            }
            Err(failure) => response.fail(index, failure),
        }
    }
    Ok((response, indexes, valid))
}
