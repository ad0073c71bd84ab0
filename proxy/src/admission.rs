//! Acquiring a lease, and the fallback during an outage.
//!
//! The client tells an outage from an overload. Only an outage makes it return `Unavailable`.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use hyper::StatusCode;
use ratequeue_api::AcquireRequest;
use ratequeue_api::client::Held;
use ratequeue_api::lease::{LeaseState, Load};

use crate::args::OnUnavailable;
use crate::local::{self, Decision, Grant};
use crate::options::Options;
use crate::provider::request::{Request, Tokens};
use crate::provider::route::TokenLimits;
use crate::provider::{earmark, maximum};
use crate::rejection::Rejection;
use crate::resources::Resource;
use crate::state::Proxy;

/// Time for which all attempts of an acquire must fail before the cluster counts as unavailable,
/// without and with a fallback.
const DENY_AFTER: Duration = Duration::from_secs(20);
const FALLBACK_AFTER: Duration = Duration::from_secs(3);
/// Once the fallback applies, it does so immediately for this long.
const DOWN: Duration = Duration::from_secs(5);
/// Acquires that are repeated with a smaller estimate.
const CAPPED_RETRIES_MAX: usize = 3;
/// Time for the read of a client's lease.
const LEASE_READ: Duration = Duration::from_secs(3);

/// The permission to send one request.
#[derive(Debug)]
pub enum Permit {
    Lease(Box<Held>),
    /// Granted by the fallback: by the local limiter, or without any limit.
    Degraded(Option<Grant>),
}

/// The tokens with which a request is admitted.
#[derive(Debug, Clone, Copy)]
pub struct Loads {
    pub estimate: Tokens,
    /// The load of its lease, if that reserves more output.
    pub reserved: Option<Tokens>,
}

/// Returns true if the client holds the lease that the proxy would take. A second one would count
/// twice, and could wait for the first one's slot.
///
/// Only a read shows that the lease is of this cluster, because another may have the same names.
pub async fn is_leased_by_client(proxy: &Proxy, resource: &str, options: &Options) -> bool {
    let Some(id) = options.leases.get(resource) else { return false };
    if all_down_until(proxy).is_some() {
        return false;
    }
    let read = Box::pin(tokio::time::timeout(LEASE_READ, proxy.client.lease_state(id)));
    let Ok(Ok(lease)) = read.await else { return false };
    lease.state == LeaseState::Held && lease.resource == resource
}

/// Admits a request. Returns `None` if it needs no permit, because its resource stands for a model
/// whose quotas do not count it.
pub async fn admit(
    proxy: &Proxy,
    resource: &Arc<Resource>,
    request: &Request,
    options: &Options,
) -> Result<Option<(Permit, Loads)>, Rejection> {
    let may_skip =
        request.is_limited_separately && request.model.is_some() && proxy.args.resource.has_model();
    if may_skip {
        warm_up(proxy, resource).await;
    }
    if !(may_skip && resource.definition().has_only_provider_quotas()) {
        return admit_maximum(proxy, resource, request, options).await.map(Some);
    }
    // A budget may have been added since.
    refresh_in_background(proxy, resource);
    Ok(None)
}

/// Admits a load of 1, unless the resource has one of `token_limits`. A node would accept that load.
pub async fn admit_unless_tokens_count(
    proxy: &Proxy,
    resource: &Arc<Resource>,
    request: &Request,
    options: &Options,
    token_limits: TokenLimits,
) -> Result<(Permit, Loads), Rejection> {
    let check = || match token_limits.find(&resource.definition().limits) {
        Some(limit) => Err(Rejection::counts_tokens(&resource.name, limit)),
        None => Ok(()),
    };
    warm_up(proxy, resource).await;
    let needs_read = match check() {
        // An old copy is enough to switch to another profile, but not to fail.
        Err(error) if token_limits == TokenLimits::All || resource.is_fresh() => return Err(error),
        Err(_) => true,
        Ok(()) => resource.definition().limits.is_empty(),
    };
    let (permit, loads) = admit_maximum(proxy, resource, request, options).await?;

    let Permit::Lease(held) = permit else { return check().map(|()| (permit, loads)) };
    if !needs_read {
        refresh_in_background(proxy, resource);
        return Ok((Permit::Lease(held), loads));
    }
    resource.refresh(&proxy.client).await;
    let Err(error) = check() else { return Ok((Permit::Lease(held), loads)) };
    if let Err(cause) = held.abandon().await {
        resource.warn_once("cannot release a lease", &cause);
    }
    Err(error)
}

fn refresh_in_background(proxy: &Proxy, resource: &Arc<Resource>) {
    if !resource.is_fresh() {
        let (client, resource) = (proxy.client.clone(), Arc::clone(resource));
        tokio::spawn(async move { resource.refresh(&client).await });
    }
}

/// Admits a request, and reserves the maximum output if the resource needs that, unless a lane or a
/// budget could never grant so much.
async fn admit_maximum(
    proxy: &Proxy,
    resource: &Resource,
    request: &Request,
    options: &Options,
) -> Result<(Permit, Loads), Rejection> {
    let maximum = maximum::of(request);
    if maximum > resource.estimate(request).output {
        warm_up(proxy, resource).await;
    }

    let (began, estimate) = (Instant::now(), resource.estimate(request));
    let reserved = maximum::reserve(estimate, maximum, &resource.definition());
    if reserved != estimate {
        let loads = Loads { estimate, reserved: Some(reserved) };
        match admit_load(proxy, resource, request, loads, options, began).await {
            Err(error) if error.exceeds_capacity() => {}
            result => return result.map(|permit| (permit, loads)),
        }
    }
    admit_estimate(proxy, resource, request, options, began).await
}

/// Admits a request with its estimate. An estimate that the resource can never grant is lowered, so
/// that the provider decides whether the request is too large. So is one that exceeds a budget only
/// by a precaution.
async fn admit_estimate(
    proxy: &Proxy,
    resource: &Resource,
    request: &Request,
    options: &Options,
    began: Instant,
) -> Result<(Permit, Loads), Rejection> {
    let (mut estimate, mut retries) = (resource.estimate(request), 0);
    loop {
        let loads = Loads { estimate, reserved: None };
        let rejection = match admit_load(proxy, resource, request, loads, options, began).await {
            Ok(permit) => return Ok((permit, loads)),
            Err(rejection) => rejection,
        };
        if retries == CAPPED_RETRIES_MAX {
            return Err(rejection);
        }
        let capped = if rejection.exceeds_budget() {
            resource.estimate_without_precaution(request)
        } else if rejection.is_too_large() {
            if !resource.reread(&proxy.client).await
                && let Some(excess) = rejection.excess
            {
                resource.estimates.lock().note_rejection(excess, estimate, Instant::now());
            }
            resource.estimate(request)
        } else {
            return Err(rejection);
        };
        if capped.input >= estimate.input && capped.output >= estimate.output {
            return Err(rejection);
        }
        (estimate, retries) = (capped, retries + 1);
    }
}

async fn admit_load(
    proxy: &Proxy,
    resource: &Resource,
    request: &Request,
    Loads { estimate, reserved }: Loads,
    options: &Options,
    began: Instant,
) -> Result<Permit, Rejection> {
    let choice = proxy.args.on_unavailable;
    loop {
        if all_down_until(proxy).is_some() {
            // The first node that responds ends the outage for the other resources.
            proxy.client.check_nodes();
        }
        let can_grant = || can_grant_locally(choice, resource, &request.load(estimate));
        let down_until = if let Some(until) = down_until(proxy, resource, can_grant) {
            until
        } else {
            let wait = options.wait.saturating_sub(began.elapsed());
            let load = reserved.unwrap_or(estimate);
            let body = acquire_body(resource, request, load, options, wait);
            let Some(result) = acquire(proxy, resource, body).await else { continue };
            match result {
                Err(error) if error.is_unavailable() && choice != OnUnavailable::Deny => {
                    mark_down(proxy, resource, &error)
                }
                Err(mut error) if error.needs_price() && request.priced_by() == Some(&[]) => {
                    error.message +=
                        " A background response needs a maximum: set max_output_tokens.";
                    return Err(error);
                }
                result => return result.map(|held| Permit::Lease(held.into())),
            }
        };

        let OnUnavailable::Local(share) = choice else { return Ok(Permit::Degraded(None)) };
        let max_wait = resource.definition().max_wait_ms().map(Duration::from_millis);
        let deadline = began + options.wait.min(max_wait.unwrap_or(Duration::MAX));
        let load = request.load(estimate);
        if let Some(grant) = wait_locally(resource, share, &load, deadline, down_until).await? {
            return Ok(Permit::Degraded(Some(grant)));
        }
    }
}

fn acquire_body(
    resource: &Resource,
    request: &Request,
    load: Tokens,
    Options { place, metadata, paid, tries_in_outage, .. }: &Options,
    wait: Duration,
) -> AcquireRequest {
    let mut body = AcquireRequest::default();
    body.load = request.load(load);
    (body.wait_ms, body.priority) = (millis(wait), place.priority.into());
    body.metadata.clone_from(metadata);
    body.lane.clone_from(&place.lane);
    body.earmark = earmark::of(request, load, &resource.estimates.lock(), place.lane_or_default());
    body.priced_by = request.priced_by().map(<[String]>::to_vec);
    body.paid.clone_from(paid);
    body.try_in_outage = *tries_in_outage;
    body
}

/// Waits for a definition that has never been read, unless no node could return it.
async fn warm_up(proxy: &Proxy, resource: &Resource) {
    if resource.definition().limits.is_empty() && all_down_until(proxy).is_none() {
        Box::pin(resource.warm_up(&proxy.client)).await;
    }
}

/// Returns the end of the current outage of all resources: an acquire has failed, and so have the
/// health checks of all nodes.
fn all_down_until(proxy: &Proxy) -> Option<Instant> {
    proxy.down_until.lock().filter(|until| Instant::now() < *until && proxy.client.is_unreachable())
}

/// Returns the end of the outage that applies to a request. If the fallback would only reject it, an
/// outage of all resources does not apply, because a node may return in time.
fn down_until(proxy: &Proxy, resource: &Resource, can_grant: impl Fn() -> bool) -> Option<Instant> {
    all_down_until(proxy)
        .filter(|_| can_grant())
        .or_else(|| resource.down_until.lock().filter(|until| Instant::now() < *until))
}

fn can_grant_locally(choice: OnUnavailable, resource: &Resource, load: &Load) -> bool {
    let OnUnavailable::Local(share) = choice else { return true };
    let limits = resource.local_limits();
    !limits.is_empty() && limits.values().all(|limit| local::fits(limit, share, load))
}

fn mark_down(proxy: &Proxy, resource: &Resource, error: &Rejection) -> Instant {
    let (now, all_resources) = (Instant::now(), proxy.client.is_unreachable());
    let of_any = proxy.down_until.lock().replace(now + DOWN);
    let of_resource = resource.down_until.lock().replace(now + DOWN);
    let previous = if all_resources { of_any } else { of_resource };
    if previous.is_none_or(|until| until <= now) {
        let (resource, cause) = (&resource.name, &error.message);
        tracing::warn!(
            resource,
            all_resources,
            "the cluster is unavailable, using the fallback: {cause}"
        );
    }
    resource.outage.notify_waiters();
    now + DOWN
}

/// Acquires from the cluster. If the future is dropped, the queue position is given up.
///
/// Returns `None` if another request meets an outage while this one is queued. Most waiters poll too
/// rarely to notice an outage soon.
async fn acquire(
    proxy: &Proxy,
    resource: &Resource,
    request: AcquireRequest,
) -> Option<Result<Held, Rejection>> {
    let is_deny = proxy.args.on_unavailable == OnUnavailable::Deny;
    let window = if is_deny { DENY_AFTER } else { FALLBACK_AFTER };
    let request = proxy.acquirer.request(&resource.name).options(request).outage_after(window);
    let (mut acquisition, is_queued) = (request.start(), AtomicBool::new(false));
    let outage = async {
        loop {
            resource.outage.notified().await;
            if is_queued.load(Relaxed) {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        held = acquisition.hold(|_| is_queued.store(true, Relaxed)) => Some(held.map_err(Into::into)),
        () = outage => None,
    }
}

/// Waits for the local limits. Returns `None` when it is time to try the cluster again.
async fn wait_locally(
    resource: &Resource,
    share: f64,
    load: &Load,
    deadline: Instant,
    down_until: Instant,
) -> Result<Option<Grant>, Rejection> {
    let explain = |why| format!("{}: the cluster is unavailable, and {why}", resource.name);
    let limits = resource.local_limits();
    if limits.is_empty() {
        return Err(Rejection::unavailable(explain("no limits are known for the local fallback")));
    }
    loop {
        let now = Instant::now();
        let decision = resource.local.lock().acquire(&limits, share, load, now);
        match decision {
            Decision::Granted(grant) => return Ok(Some(grant)),
            Decision::Never => {
                return Err(Rejection::unavailable(explain("the load exceeds the local share")));
            }
            Decision::Wait(wait) if now >= deadline => {
                let message = explain("the local share is exhausted");
                let error = Rejection::new(StatusCode::TOO_MANY_REQUESTS, "wait-timeout", message);
                return Err(Rejection { retry_after_ms: Some(millis(wait)), ..error });
            }
            Decision::Wait(_) if now >= down_until => return Ok(None),
            Decision::Wait(wait) => {
                tokio::time::sleep_until((now + wait).min(deadline).min(down_until).into()).await;
            }
        }
    }
}

/// Rounds up, so that the time spent before the first attempt does not shorten `--wait`.
fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX)
}
