//! Reads, releases, extends and lists leases.

use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use ratequeue_limiter::{
    Action, Blocked, Command, Extend, LaneName, LeaseId, LeaseView, Load, Phase, Release, Released,
    Reply, ResourceName,
};
use ratequeue_raft::Group;
use tokio::time::Instant;

use super::acquire::REFRESHES_MAX;
use super::batch::Submission;
use super::disconnect::DisconnectGuard;
use super::error::ServiceError;
use super::fast::Permit;
use super::router::{Attempt, RequestKind, Router, decided};
use super::unnamed::UnnamedDimensions;
use super::wait::LongPoll;
use super::{RequestContext, Routed, Service, warnings};
use crate::auth::{Caller, Denied};
use crate::node::slow_reads::PIECE;

/// Interval between two reads of another client's lease during a long poll.
const OBSERVE_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum number of leases that are examined for one page of a lane's leases.
const EXAMINED_MAX: usize = 10_000;

/// One release of a request.
#[derive(Debug)]
pub struct ReleaseItem {
    /// The group that the lease id names.
    pub group: String,
    pub release: Release,
    pub context: RequestContext,
}

/// The result of a release or extend.
#[derive(Debug)]
pub struct Updated<T> {
    pub value: T,
    pub warnings: Vec<String>,
}

/// The state of the leases to list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListState {
    /// In queue order.
    Waiting,
    /// In order of arrival.
    Held,
}

/// The position after which a page begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseCursor {
    Held(Option<u64>),
    Waiting(Option<(u8, u64)>),
}

/// Query for one page of a resource's leases.
#[derive(Debug, Clone)]
pub struct LeaseQuery {
    pub resource: ResourceName,
    /// If set, only leases in this state.
    pub state: Option<ListState>,
    /// If set, only leases in this lane.
    pub lane: Option<LaneName>,
    pub from: LeaseCursor,
    /// The page size.
    pub max: usize,
}

/// A lease in a list.
#[derive(Debug)]
pub struct ListedLease {
    pub view: LeaseView,
    /// Milliseconds since it was queued or granted.
    pub stage_ms: u64,
    /// The queue skips this waiter while its client is disconnected.
    pub is_skipped: bool,
    /// The causes of the wait of a queued or deferred lease.
    pub blockers: Option<Blocked>,
}

/// A page of leases, held ones first.
#[derive(Debug)]
pub struct LeasePage {
    pub leases: Vec<ListedLease>,
    /// The start of the next page, if any.
    pub next: Option<LeaseCursor>,
}

impl LeaseCursor {
    fn after(last: &LeaseView) -> Self {
        match last.phase {
            Phase::Waiting(_) => Self::Waiting(Some((last.priority, last.id.seq))),
            Phase::Held(_) | Phase::Ended(_) => Self::Held(Some(last.id.seq)),
        }
    }
}

impl Service {
    /// Reads a lease. While it is waiting, waits up to `hold` for that to change. Another key's
    /// lease needs `action` on its resource.
    ///
    /// # Errors
    /// The lease does not exist or was evicted, or its group is unavailable.
    pub async fn get_lease(
        &self,
        group: &str,
        lease: LeaseId,
        hold: Duration,
        action: Action,
        context: &RequestContext,
    ) -> Attempt<LeaseView> {
        let router = Router::new(&self.node, context, RequestKind::Read)?;
        let (caller, until) = (&context.caller, Instant::now() + hold);
        let read_once = async |group: &Group| {
            if !authorize(group, lease, caller, action).await? {
                return Ok((self.observe(group, lease, caller, until).await?, None));
            }
            let mut guard = if hold.is_zero() {
                DisconnectGuard::passive(group)
            } else {
                // The client has the id, so it can always come back.
                DisconnectGuard::new(group, true)
            };
            let min_time_left = Duration::from_millis(1);
            let may_deliver = !hold.is_zero();
            let poll = LongPoll { service: self, caller, until, min_time_left, may_deliver };
            let view = poll_own(poll, &mut guard, lease).await;
            Ok((self.finish(guard, caller, view)?, None))
        };
        let permit = Permit { lease, owner: caller.key_id() };
        let read = async |group: Group| {
            permit.run(&self.node, &group, (caller, action), || read_once(&group)).await
        };

        for _ in 0..REFRESHES_MAX {
            match router.by_lease(group, lease, &read).await {
                Ok(Routed::Relayed(reply)) if !hold.is_zero() && reply.is_late(&self.node) => {}
                result => return self.keep_lease_in_region(lease, result),
            }
        }
        router.by_lease(group, lease, &read).await
    }

    /// Polls another client's lease, without keeping it alive or claiming it for a client that has left.
    async fn observe(
        &self,
        group: &Group,
        lease: LeaseId,
        caller: &Caller,
        until: Instant,
    ) -> Result<LeaseView, ServiceError> {
        loop {
            let read = group.read_lease(lease).await?;
            let view = read.view.ok_or_else(ServiceError::lease_not_found)?;
            if !self.is_valid(caller) {
                return Err(Denied::Unauthenticated.into());
            }
            // A client that may release the lease may also use it, so the grant must not be refunded.
            if !read.claimed && caller.check(Action::Resources, &view.resource).is_ok() {
                group.read_barrier().await?;
                if group.read(|state| state.awaits_poll(lease)) {
                    return Ok(DisconnectGuard::passive(group).reattach(view).await?.0);
                }
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() || !matches!(view.phase, Phase::Waiting(_)) {
                return Ok(view);
            }
            tokio::time::sleep(left.min(OBSERVE_INTERVAL)).await;
        }
    }

    /// Releases or cancels the lease of each item, and returns the results in the same order. A
    /// single request is a batch of one item.
    pub async fn release(&self, items: &[ReleaseItem]) -> Vec<Attempt<Updated<Released>>> {
        let is_batch = items.len() > 1;
        let mut started: Vec<_> = items
            .iter()
            .map(|item| is_batch.then(|| self.prepare_release(item)).flatten())
            .collect();
        Submission::start_all(started.iter_mut().flatten());

        let releasing =
            items.iter().zip(started).map(|(item, started)| self.release_one(item, started));
        join_all(releasing).await
    }

    /// Prepares an item for batched submission, if this node can authorize it without waiting.
    fn prepare_release(&self, item: &ReleaseItem) -> Option<Submission> {
        let ReleaseItem { group, release, context } = item;
        let group = self.node.joined_member().ok()?.group_of(group)?;
        authorize_locally(group, release.lease, &context.caller, Action::Resources)?.ok()?;
        let permit = Permit { lease: release.lease, owner: context.caller.key_id() };
        let submission = || submit_release(group, release);
        (!permit.is_unsettled(group)).then(submission)
    }

    async fn release_one(
        &self,
        ReleaseItem { group, release, context }: &ReleaseItem,
        started: Option<Submission>,
    ) -> Attempt<Updated<Released>> {
        let router = Router::new(&self.node, context, RequestKind::LeaseUpdate)?;
        let started = Mutex::new(started);
        let release_once = async |group: &Group| {
            let started = started.lock().take();
            let submission = match started {
                Some(started) => started,
                None => {
                    authorize(group, release.lease, &context.caller, Action::Resources).await?;
                    submit_release(group, release)
                }
            };
            let report = match &release.counted {
                Some(counted) => ("counted", Some(counted)),
                None => ("used", release.used.as_ref()),
            };
            let (reply, warnings, index) =
                update(submission, release.lease, report, &self.unnamed).await?;
            let Reply::Released(value) = reply else {
                return Err(ServiceError::unexpected_reply());
            };
            Ok((Updated { value, warnings }, index))
        };
        let permit = Permit { lease: release.lease, owner: context.caller.key_id() };
        let access = (&context.caller, Action::Resources);
        let handle = async |group: Group| {
            permit.run(&self.node, &group, access, || release_once(&group)).await
        };
        self.keep_lease_in_region(permit.lease, router.by_lease(group, permit.lease, handle).await)
    }

    /// Extends a held lease, and applies the usage and feedback that come with it.
    ///
    /// # Errors
    /// The lease is not held, or its group is unavailable.
    pub async fn extend(
        &self,
        group: &str,
        extend: &Extend,
        context: &RequestContext,
    ) -> Attempt<Updated<LeaseView>> {
        let router = Router::new(&self.node, context, RequestKind::LeaseUpdate)?;
        let extend_once = async |group: &Group| {
            authorize(group, extend.lease, &context.caller, Action::Resources).await?;
            let submission = Submission::new(group, Command::Extend(extend.clone()));
            let (reply, mut warnings, index) =
                update(submission, extend.lease, ("used", extend.used.as_ref()), &self.unnamed)
                    .await?;
            let Reply::Extended(value) = reply else {
                return Err(ServiceError::unexpected_reply());
            };
            let view = extend.ttl_ms.and_then(|_| group.read(|it| it.resource(&value.resource)));
            warnings.extend(view.and_then(|view| warnings::capped_ttl(&view.spec, extend.ttl_ms)));
            Ok((Updated { value, warnings }, index))
        };
        let permit = Permit { lease: extend.lease, owner: context.caller.key_id() };
        let access = (&context.caller, Action::Resources);
        let handle = async |group: Group| {
            permit.run(&self.node, &group, access, || extend_once(&group)).await
        };
        self.keep_lease_in_region(permit.lease, router.by_lease(group, permit.lease, handle).await)
    }

    /// Lists the holders and then the waiters of a resource. `render` builds the response on the
    /// thread that reads the page.
    ///
    /// # Errors
    /// The resource does not exist, or too many lists are queued.
    pub async fn list_leases<T, S>(
        &self,
        query: &LeaseQuery,
        context: &RequestContext,
        render: S,
    ) -> Attempt<T>
    where
        T: Send + 'static,
        S: Fn(LeasePage, &str) -> T + Clone + Send + 'static,
    {
        let router = Router::new(&self.node, context, RequestKind::Read)?;
        let read = async |group: Group| {
            self.node.refresh(&group, &query.resource).await;
            let (wanted, render) = (query.clone(), render.clone());
            let read = move || page(&group, &wanted).map(|page| render(page, group.name()));
            let rendered = self.node.lists.run(read).await?;
            Ok((rendered.ok_or_else(|| ServiceError::resource_not_found(&query.resource))?, None))
        };
        self.keep_resource_in_region(
            &query.resource,
            router.by_resource(&query.resource, read).await,
        )
    }
}

fn submit_release(group: &Group, release: &Release) -> Submission {
    Submission::new(group, Command::Release(release.clone()))
}

/// Waits for the decision on a release or extend. Returns its reply, warnings and log index.
/// `used` is the report that corrects the limits, and `field` its name in the request.
async fn update(
    submission: Submission,
    lease: LeaseId,
    (field, used): (&str, Option<&Load>),
    unnamed: &UnnamedDimensions,
) -> Result<(Reply, Vec<String>, Option<u64>), ServiceError> {
    let group = submission.group.clone();
    let (reply, index) = decided(submission.decide().await?)?;

    let uncounted = used.filter(|used| matches!(used, Load::Map(_))).and_then(|used| {
        let resource = group.read(|state| state.resource(&state.lease_request(lease)?.1))?;
        unnamed.record_usage(&resource, used);
        warnings::uncounted(&resource, field, used)
    });
    let unpriced = warnings::unpriced(&reply, used.is_some());
    Ok((reply, uncounted.into_iter().chain(unpriced).collect(), index))
}

/// Checks that the client owns the lease or has `action` on its resource. Returns true for the
/// owner.
///
/// # Errors
/// `LeaseNotFound` if the lease does not exist or the client has no access to it; or the group is
/// unavailable.
async fn authorize(
    group: &Group,
    lease: LeaseId,
    caller: &Caller,
    action: Action,
) -> Result<bool, ServiceError> {
    if let Some(result) = authorize_locally(group, lease, caller, action) {
        return result;
    }
    group.read_barrier().await?;
    let result = authorize_locally(group, lease, caller, action);
    result.unwrap_or_else(|| Err(ServiceError::lease_not_found()))
}

/// As [`authorize`], from the local replica. Returns `None` if it does not have the lease.
fn authorize_locally(
    group: &Group,
    lease: LeaseId,
    caller: &Caller,
    action: Action,
) -> Option<Result<bool, ServiceError>> {
    if caller.is_unrestricted() {
        return Some(Ok(true));
    }
    let (request, resource) = group.read(|state| state.lease_request(lease))?;
    let is_owner = caller.owns(&request, &resource);
    let has_access = is_owner || caller.check(action, &resource).is_ok();
    Some(if has_access { Ok(is_owner) } else { Err(ServiceError::lease_not_found()) })
}

/// Polls a lease for its owner, which keeps a waiter alive and claims a grant.
async fn poll_own(
    mut poll: LongPoll<'_>,
    guard: &mut DisconnectGuard,
    lease: LeaseId,
) -> Result<LeaseView, ServiceError> {
    let read = guard.group.read_lease(lease).await?;
    let must_claim = guard.must_claim(&read);
    let view = read.view.ok_or_else(ServiceError::lease_not_found)?;
    poll.may_deliver |= !read.claimed;

    let (view, index) = if must_claim || matches!(view.phase, Phase::Waiting(_)) {
        match guard.reattach(view.clone()).await {
            // A full disk cannot record the claim, but a grant that is already claimed is valid.
            Err(error) if must_claim && read.claimed && error.is_storage_full() => (view, 0),
            result => result?,
        }
    } else {
        (view, 0)
    };
    poll.run(guard, view, index).await
}

/// Reads a page of a resource's leases in chunks. Returns `None` if the resource does not exist.
fn page(group: &Group, query: &LeaseQuery) -> Option<LeasePage> {
    let LeaseQuery { resource, state: only, lane, from, max } = query;
    let is_listed = |lease: &ListedLease| {
        let own = lease.view.lane.as_ref();
        lane.as_ref().is_none_or(|lane| own.map_or(lane.is_default(), |own| own == lane))
    };
    let mut leases: Vec<ListedLease> = Vec::new();
    let (mut at, mut examined) = (*from, 0);
    // An extra lease shows that another page follows.
    while leases.len() <= *max {
        if examined >= EXAMINED_MAX {
            return Some(LeasePage { leases, next: Some(at) });
        }
        let len = if lane.is_some() { PIECE } else { PIECE.min(max + 1 - leases.len()) };
        let chunk: Vec<ListedLease> = group.read_now(|state, now| {
            let views = match at {
                LeaseCursor::Held(after) => state.held(resource, after, len, now),
                LeaseCursor::Waiting(after) => state.waiting(resource, after, len, now),
            };
            let listed = views?.into_iter().map(|view| ListedLease {
                stage_ms: state.stage_ms(view.id, now).unwrap_or_default(),
                is_skipped: state.is_skipped(view.id),
                blockers: state.blockers(resource, view.id, now),
                view,
            });
            Some(listed.collect())
        })?;
        at = match (chunk.last(), at) {
            (Some(last), _) => LeaseCursor::after(&last.view),
            (None, LeaseCursor::Held(_)) if only.is_none() => LeaseCursor::Waiting(None),
            (None, LeaseCursor::Held(_) | LeaseCursor::Waiting(_)) => break,
        };
        examined += chunk.len();
        leases.extend(chunk.into_iter().filter(is_listed));
    }

    let more = leases.len() > *max;
    leases.truncate(*max);
    let next = leases.last().filter(|_| more).map(|last| LeaseCursor::after(&last.view));
    Some(LeasePage { leases, next })
}
