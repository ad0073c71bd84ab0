//! Several calls in one. Each is decided by itself, as if it had come alone: a bad one is refused by
//! itself too.
//!
//! ```text
//!   Item ──> checked, admitted, decided ──> Decided ─┐
//!   Item ──> ...                            Decided ─┴─ all are there ──> told together
//! ```
//! Until then the caller may hang up, and what was granted is settled as for a call alone.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use futures::future::join_all;
use ratequeue_api::batch::{AcquireItem, Batch, Outcome, ReleaseItem};
use ratequeue_api::caps::BATCH_ITEMS_MAX;
use ratequeue_api::path::segment;
use ratequeue_api::{Lease, Problem, ReleaseRequest, Released};
use ratequeue_limiter::caps::REQUEST_ID_LEN_MAX;
use ratequeue_limiter::{
    Acquire, Action, Release, Released as LeaseReleased, RequestId, ResourceName,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use tokio::runtime::Handle;

use super::acquire;
use crate::auth::Permit;
use crate::http::convert;
use crate::http::extract::{BufferedRequest, Json, LeasePath, RequestKey};
use crate::http::problem::Failure;
use crate::http::relayed;
use crate::http::response;
use crate::http::response::{NamedLeader, json_response};
use crate::service::{Answered, Attempt, Incoming, PendingResponse, Service};

/// The longest that an item adds to the key of its batch.
const ITEM_KEY_LEN: usize = "#255".len();

/// Acquires at one or more resources. The call is not held open: what is not granted at once, and may
/// wait, has its place in the queue.
#[utoipa::path(
    post, path = "/v1/acquire:batch", tag = "leases",
    params(("Idempotency-Key" = Option<String>, Header, description = "1 to 124 visible ASCII characters")),
    request_body = Batch<AcquireItem>,
    responses(
        (status = 200, description = "What each acquire has come to, in their order", body = Batch<Outcome<Lease>>),
        (status = 400, description = "Malformed, or too many", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn acquire(
    State(service): State<Service>,
    call: BufferedRequest,
) -> Result<Response, Failure> {
    let (mut decided, items, calls, shares) =
        sorted(items(call)?, |item| acquire_of(&service, item));

    let together = service.acquire_together(&calls).await;
    let left = note(&mut decided, items.into_iter().zip(calls), together);
    let shares = Arc::new(shares);
    // They go on when the caller hangs up: a lease may be on its way here, and only who has its id
    // can give it back.
    let alone = left.into_iter().map(|(item, call)| {
        let (service, shares) = (service.clone(), Arc::clone(&shares));
        tokio::spawn(async move {
            let decided = acquire_alone(&service, item, call).await;
            drop(shares);
            decided
        })
    });
    for alone in join_all(alone).await {
        // Of one that has panicked nothing is known.
        decided.push(alone.map_err(|_| relayed::unknown())?);
    }

    let told = |acquired: PendingResponse, group: &str| {
        let acquired = acquired.tell();
        (acquire::status(&acquired), acquire::told(&acquired, group))
    };
    Ok(answer(&service, decided, told))
}

/// Gives leases back.
#[utoipa::path(
    post, path = "/v1/release:batch", tag = "leases",
    params(("Idempotency-Key" = Option<String>, Header, description = "1 to 124 visible ASCII characters")),
    request_body = Batch<ReleaseItem>,
    responses(
        (status = 200, description = "What each release has come to, in their order", body = Batch<Outcome<Released>>),
        (status = 400, description = "Malformed, or too many", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn release(
    State(service): State<Service>,
    call: BufferedRequest,
) -> Result<Response, Failure> {
    let (mut decided, items, calls, _shares) = sorted(items(call)?, |item| {
        let (body, share) = item.read(&service)?;
        Ok((release_of(&item.batch, &item.key, body)?, share))
    });

    let together = service.release_together(&calls).await;
    let left = note(&mut decided, items.into_iter().zip(calls), together);
    let alone = left.into_iter().map(|(item, call)| release_alone(&service, item, call));
    decided.extend(join_all(alone).await);

    let told = |released, group: &str| (StatusCode::OK, convert::released(&released, group));
    Ok(answer(&service, decided, told))
}

/// One call of a batch, as it came.
struct Item {
    batch: Arc<BufferedRequest>,
    /// Its place among them. The first one is admitted with the batch.
    place: usize,
    /// The key that it has when it brings none.
    key: String,
    text: Box<RawValue>,
}

impl Item {
    /// What it asks for, and its share of what its API key may do at a time.
    fn read<T: DeserializeOwned>(&self, service: &Service) -> Result<(T, Option<Permit>), Failure> {
        let Json(body) = Json::parse(self.text.get().as_bytes())?;
        let share = if self.place == 0 { None } else { service.admit(&self.batch.caller())? };
        Ok((body, share))
    }
}

/// The calls of a batch.
fn items(batch: BufferedRequest) -> Result<Vec<Item>, Failure> {
    let Batch { items }: Batch<Box<RawValue>> = batch.json()?;
    if items.len() > BATCH_ITEMS_MAX {
        let detail = format!(
            "There are {} items: at most {BATCH_ITEMS_MAX} may come together.",
            items.len()
        );
        return Err(Failure::bad_request(detail));
    }
    let key_len_max = REQUEST_ID_LEN_MAX - ITEM_KEY_LEN;
    if batch.key().len() > key_len_max {
        let detail =
            format!("Idempotency-Key: that of a batch has at most {key_len_max} characters.");
        return Err(Failure::bad_request(detail));
    }

    let batch = Arc::new(batch);
    let item = |(n, text)| {
        let key = format!("{}#{n}", batch.key());
        Item { batch: Arc::clone(&batch), place: n, key, text }
    };
    Ok(items.into_iter().enumerate().map(item).collect())
}

/// Sorts items into those that have failed already, and those that ask for something, with what that
/// is and their shares of what their API key may do at a time.
fn sorted<T, C>(
    mut items: Vec<Item>,
    read: impl Fn(&mut Item) -> Result<(C, Option<Permit>), Failure>,
) -> (Vec<Decided<T>>, Vec<Item>, Vec<C>, Vec<Permit>) {
    let (mut failed, mut calls, mut shares) = (Vec::new(), Vec::new(), Vec::new());
    items.retain_mut(|item| match read(item) {
        Ok((call, share)) => {
            calls.push(call);
            shares.extend(share);
            true
        }
        Err(failure) => {
            failed.push(Decided::of(item, Err(failure)));
            false
        }
    });
    (failed, items, calls, shares)
}

/// Adds what the calls have come to together; gives those that have to be made by themselves.
fn note<T, C>(
    decided: &mut Vec<Decided<T>>,
    calls: impl Iterator<Item = (Item, C)>,
    together: Vec<Option<Attempt<T>>>,
) -> Vec<(Item, C)> {
    let mut left = Vec::new();
    for ((item, call), answer) in calls.zip(together) {
        match answer {
            Some(answer) => decided.push(Decided::of(&item, answer.map_err(Failure::from))),
            None => left.push((item, call)),
        }
    }
    left
}

fn acquire_of(
    service: &Service,
    item: &mut Item,
) -> Result<((Acquire, Incoming), Option<Permit>), Failure> {
    let (body, share): (AcquireItem, _) = item.read(service)?;
    let is_own = body.key.is_some();
    let request = RequestId::new(body.key.as_ref().unwrap_or(&item.key));
    // Problems name the key that was given, unless that is none.
    if let Ok(key) = &request {
        item.key = key.to_string();
    }
    let resource = ResourceName::new(&body.resource);
    let resource = resource.map_err(|bad| Failure::bad_request(format!("resource: {bad}.")))?;
    let request = request.map_err(|bad| Failure::bad_request(format!("key: {bad}.")))?;
    let body = body.into_request();

    let alone = {
        let (resource, body) = (resource.clone(), body.clone());
        move || {
            let path = format!("/v1/resources/{}/acquire", segment(resource.as_str()));
            (path, serde_json::to_vec(&body).unwrap_or_default())
        }
    };
    let call = item.batch.item(request.as_str(), is_own, alone);
    call.caller.check(Action::Acquire, &resource)?;
    let acquire = acquire::asked(call.caller.name_request(&request), resource, body)?;
    Ok(((acquire, call), share))
}

/// Has an acquire decided that cannot be decided with the others, mostly in another region.
async fn acquire_alone(
    service: &Service,
    item: Item,
    (acquire, call): (Acquire, Incoming),
) -> Decided<PendingResponse> {
    let answer = service.acquire(&acquire, Duration::ZERO, &call).await;
    let lease = match &answer {
        Ok(Answered::Elsewhere(reply)) if !call.can_return => relayed::granted(reply),
        Ok(_) | Err(_) => None,
    };
    let granted = lease.map(|lease| Granted {
        service: service.clone(),
        batch: Arc::clone(&item.batch),
        lease: Some(lease),
    });
    Decided { granted, ..Decided::of(&item, answer.map_err(Failure::from)) }
}

/// A release, the group that its lease names, and its call.
type ReleaseCall = (String, Release, Incoming);

fn release_of(
    batch: &Arc<BufferedRequest>,
    key: &str,
    item: ReleaseItem,
) -> Result<ReleaseCall, Failure> {
    let ReleaseItem { id, used } = item;
    let lease = LeasePath::of(&id)?;
    let body = ReleaseRequest { used };
    let alone = {
        let body = body.clone();
        move || {
            let path = format!("/v1/leases/{}/release", segment(&id));
            (path, serde_json::to_vec(&body).unwrap_or_default())
        }
    };
    let release = Release { lease: lease.id, used: body.used.map(convert::load).transpose()? };
    Ok((lease.group, release, batch.item(key, false, alone)))
}

async fn release_alone(
    service: &Service,
    item: Item,
    (group, release, call): ReleaseCall,
) -> Decided<LeaseReleased> {
    let answer = service.release(&group, &release, &call).await;
    Decided::of(&item, answer.map_err(Failure::from))
}

/// A lease of another region, held or waiting, of which its caller has not been told yet, and for
/// which he cannot come back: it is released when he hangs up.
struct Granted {
    service: Service,
    batch: Arc<BufferedRequest>,
    /// `None` once he is told.
    lease: Option<String>,
}

impl Drop for Granted {
    fn drop(&mut self) {
        // Without a runtime the process is ending.
        let (Some(id), Ok(runtime)) = (self.lease.take(), Handle::try_current()) else { return };
        let (service, batch) = (self.service.clone(), Arc::clone(&self.batch));
        runtime.spawn(async move {
            let (key, item) = (RequestKey::random_text(), ReleaseItem { id, used: None });
            let released = async {
                let (group, release, call) = release_of(&batch, &key, item)?;
                service.release(&group, &release, &call).await.map_err(Failure::from)
            };
            if let Err(failure) = released.await {
                tracing::debug!(
                    code = failure.code().as_str(),
                    "a lease whose caller hung up was not released"
                );
            }
        });
    }
}

/// What a call has come to, until all others have come to something too.
struct Decided<T> {
    place: usize,
    key: String,
    at: Instant,
    answer: Result<Answered<T>, Failure>,
    granted: Option<Granted>,
}

/// What a caller is told of one of his calls.
#[derive(Serialize)]
#[serde(untagged)]
enum Told<A> {
    Here(Outcome<A>),
    /// As another region has answered it: it may know more than this node.
    Elsewhere(Map<String, Value>),
}

impl<T> Decided<T> {
    fn of(item: &Item, answer: Result<Answered<T>, Failure>) -> Self {
        let (place, key) = (item.place, item.key.clone());
        Self { place, key, at: Instant::now(), answer, granted: None }
    }

    fn tell<A>(self, show: impl Fn(T, &str) -> (StatusCode, A)) -> Told<A> {
        let Self { place: _, key, at, answer, granted } = self;
        if let Some(mut granted) = granted {
            granted.lease = None;
        }
        let told = answer.and_then(|answer| match answer {
            Answered::Here(decided) => {
                let (status, answer) = show(decided.value, decided.group.name());
                Ok(Told::Here(Outcome::Done { status: status.as_u16(), answer }))
            }
            Answered::Elsewhere(reply) => relayed::fields(reply, at.elapsed()).map(Told::Elsewhere),
        });
        told.unwrap_or_else(|failure| Told::Here(Outcome::Failed(failure.into_problem(key))))
    }
}

/// The answer to a batch of which all calls have come to something. `show` makes the status and the
/// answer to one of what a group of this node has decided.
fn answer<T, A: Serialize>(
    service: &Service,
    mut decided: Vec<Decided<T>>,
    show: impl Fn(T, &str) -> (StatusCode, A),
) -> Response {
    let leader = leader(service, &decided);
    decided.sort_by_key(|decided| decided.place);
    let told = decided.into_iter().map(|decided| decided.tell(&show));

    let mut response = json_response(&Batch { items: told.collect::<Vec<_>>() });
    response.extensions_mut().insert(NamedLeader(leader));
    response
}

/// The leader that the answers to all of these calls name, if it is the same.
fn leader<T>(service: &Service, decided: &[Decided<T>]) -> Option<String> {
    let mut leaders = decided.iter().map(|decided| match &decided.answer {
        Ok(Answered::Here(here)) => service.leader_url(Some(&here.group)),
        Ok(Answered::Elsewhere(reply)) => relayed::leader(reply),
        Err(failure) => response::leader(service, failure.code().status(), failure.group.as_ref()),
    });
    let first = leaders.next()?;
    if leaders.all(|next| next == first) { first } else { None }
}
