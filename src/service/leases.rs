//! A lease after its acquire: look, release, extend; and the lists of who waits and who holds.

use std::time::{Duration, Instant};

use ratequeue_limiter::{
    Action, Command, Extend, LeaseId, LeaseView, Phase, Release, Released, Reply, ResourceName,
};
use ratequeue_raft::Group;

use super::acquire::{in_time, wait};
use super::disconnect::DisconnectGuard;
use super::error::ServiceError;
use super::router::{CallKind, Router, decided};
use super::{Answered, Incoming, Service};
use crate::auth::Caller;
use crate::node::Node;
use crate::node::slow_reads::PIECE;

/// Pause between two looks at a lease of somebody else.
const WATCH_PAUSE: Duration = Duration::from_millis(250);

/// Which leases a list shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListState {
    /// Those in the queue, in its order.
    Waiting,
    /// Those that are held, in the order of their acquires.
    Held,
}

/// Where a page of leases begins: after this lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseCursor {
    Held(Option<u64>),
    Waiting(Option<(u8, u64)>),
}

/// Query for one page of a resource's leases.
#[derive(Debug, Clone)]
pub struct LeaseQuery {
    pub resource: ResourceName,
    /// Only those in this state.
    pub state: Option<ListState>,
    pub from: LeaseCursor,
    /// Leases on the page.
    pub max: usize,
}

/// A lease in a list.
#[derive(Debug)]
pub struct ListedLease {
    pub view: LeaseView,
    /// How long it has been in the queue, or held, in milliseconds.
    pub stage_ms: u64,
}

/// Leases of a resource, the held ones first.
#[derive(Debug)]
pub struct LeasePage {
    pub leases: Vec<ListedLease>,
    /// Where the next page begins, if there is one.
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
    /// A lease in whatever state it is, as soon as it is no longer waiting, or after `hold`.
    ///
    /// # Errors
    /// When there is none, or it is forgotten.
    pub async fn look(
        &self,
        group: &str,
        lease: LeaseId,
        hold: Duration,
        call: &Incoming,
    ) -> Result<Answered<LeaseView>, ServiceError> {
        let node = &*self.node;
        let router = Router::new(node, call, CallKind::Read)?;
        let look = async |group: Group| {
            if !check_caller(&group, lease, call, Action::Read).await? {
                return Ok((watch(&group, lease, hold).await?, None));
            }
            // Whoever has the id can come back.
            let glances = hold.is_zero();
            let mut unanswered = if glances {
                DisconnectGuard::glance(&group)
            } else {
                DisconnectGuard::new(&group, true)
            };
            let view = look_unanswered(node, &group, lease, &mut unanswered, hold).await;
            let view = match view {
                Ok(view) => in_time(&mut unanswered, view, Duration::from_millis(1)).await,
                Err(error) => Err(error),
            };
            self.settle(unanswered, view.is_ok(), call)?;
            Ok((view?, None))
        };
        router.by_lease(group, lease, look).await
    }

    /// Gives a held lease back, or a place in the queue up.
    ///
    /// # Errors
    /// When there is none, or it has ended otherwise.
    pub async fn release(
        &self,
        group: &str,
        release: &Release,
        call: &Incoming,
    ) -> Result<Answered<Released>, ServiceError> {
        let router = Router::new(&self.node, call, CallKind::Change)?;
        let lease = release.lease;
        let handle = async |group: Group| {
            check_caller(&group, lease, call, Action::Resources).await?;
            let (reply, index) = decided(group.submit(Command::Release(release.clone())).await?)?;
            let Reply::Released(released) = reply else {
                return Err(ServiceError::contradiction());
            };
            Ok((released, index))
        };
        router.by_lease(group, lease, handle).await
    }

    /// Gives a held lease a new deadline.
    ///
    /// # Errors
    /// When it is not held.
    pub async fn extend(
        &self,
        group: &str,
        extend: &Extend,
        call: &Incoming,
    ) -> Result<Answered<LeaseView>, ServiceError> {
        let router = Router::new(&self.node, call, CallKind::Change)?;
        let lease = extend.lease;
        let handle = async |group: Group| {
            check_caller(&group, lease, call, Action::Resources).await?;
            let (reply, index) = decided(group.submit(Command::Extend(extend.clone())).await?)?;
            let Reply::Extended(view) = reply else { return Err(ServiceError::contradiction()) };
            Ok((view, index))
        };
        router.by_lease(group, lease, handle).await
    }

    /// Who holds a resource, and who waits for it, in order. `show` makes the answer of the page,
    /// where the page is read.
    ///
    /// # Errors
    /// When there is no such resource, or too many lists wait.
    pub async fn list_leases<T, S>(
        &self,
        query: &LeaseQuery,
        call: &Incoming,
        show: S,
    ) -> Result<Answered<T>, ServiceError>
    where
        T: Send + 'static,
        S: Fn(LeasePage, &str) -> T + Clone + Send + 'static,
    {
        let router = Router::new(&self.node, call, CallKind::Read)?;
        let read = async |group: Group| {
            let (wanted, show) = (query.clone(), show.clone());
            let read = move || page(&group, &wanted).map(|page| show(page, group.name()));
            let shown = self.node.lists.run(read).await?;
            Ok((shown.ok_or_else(|| ServiceError::resource_not_found(&query.resource))?, None))
        };
        router.by_resource(&query.resource, read).await
    }
}

/// Checks that a caller may do this to a lease, and says whether the lease is its own. One that it
/// may not touch is not there for it.
///
/// # Errors
/// When there is no such lease for it, or the group cannot be asked.
async fn check_caller(
    group: &Group,
    lease: LeaseId,
    call: &Incoming,
    action: Action,
) -> Result<bool, ServiceError> {
    if let Some(known) = check_known(group, lease, &call.caller, action) {
        return known;
    }
    group.read_barrier().await?;
    let known = check_known(group, lease, &call.caller, action);
    known.unwrap_or_else(|| Err(ServiceError::lease_not_found()))
}

/// As [`check_caller`], by what this node has applied; `None` when it does not know the lease.
pub(super) fn check_known(
    group: &Group,
    lease: LeaseId,
    caller: &Caller,
    action: Action,
) -> Option<Result<bool, ServiceError>> {
    if caller.is_unrestricted() {
        return Some(Ok(true));
    }
    let (request, resource) = group.read(|state| state.lease_request(lease))?;
    let is_own = caller.owns(&request, &resource);
    let may_touch = is_own || caller.check(action, &resource).is_ok();
    Some(if may_touch { Ok(is_own) } else { Err(ServiceError::lease_not_found()) })
}

/// A lease of somebody else, as soon as it is no longer waiting, or after `hold`. It is not told to
/// the one whose it is: so it is neither claimed nor kept alive.
async fn watch(group: &Group, lease: LeaseId, hold: Duration) -> Result<LeaseView, ServiceError> {
    let until = Instant::now() + hold;
    loop {
        let looked = group.look(lease).await?;
        let view = looked.view.ok_or_else(ServiceError::lease_not_found)?;
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() || !matches!(view.phase, Phase::Waiting(_)) {
            return Ok(view);
        }
        tokio::time::sleep(left.min(WATCH_PAUSE)).await;
    }
}

async fn look_unanswered(
    node: &Node,
    group: &Group,
    lease: LeaseId,
    unanswered: &mut DisconnectGuard,
    hold: Duration,
) -> Result<LeaseView, ServiceError> {
    let looked = group.look(lease).await?;
    let has_to_claim = unanswered.has_to_claim(&looked);
    let now = looked.view.ok_or_else(ServiceError::lease_not_found)?;

    match now.phase {
        Phase::Waiting(_) => {
            let (attended, index) = unanswered.attend(lease).await?;
            match attended {
                Some(view) if !matches!(view.phase, Phase::Waiting(_)) => Ok(view),
                view => wait(node, group, unanswered, view.unwrap_or(now), index, hold).await,
            }
        }
        Phase::Held(_) if has_to_claim => match unanswered.attend(lease).await {
            Ok((attended, _)) => Ok(attended.unwrap_or(now)),
            // A full disk takes no claim. What is claimed already can be told all the same.
            Err(error) if looked.claimed && error.is_storage_full() => Ok(now),
            Err(error) => Err(error),
        },
        Phase::Held(_) | Phase::Ended(_) => Ok(now),
    }
}

/// A page of the leases of a resource, read in pieces; `None` when there is no such resource.
fn page(group: &Group, query: &LeaseQuery) -> Option<LeasePage> {
    let LeaseQuery { resource, state: only, from, max } = query;
    let mut leases: Vec<ListedLease> = Vec::new();
    let mut at = *from;
    // One more than the page has says whether there is another page.
    while leases.len() <= *max {
        let room = PIECE.min(max + 1 - leases.len());
        let piece: Vec<ListedLease> = group.read_now(|state, now| {
            let views = match at {
                LeaseCursor::Held(after) => state.held(resource, after, room, now),
                LeaseCursor::Waiting(after) => state.waiting(resource, after, room, now),
            };
            let listed = views?.into_iter().map(|view| ListedLease {
                stage_ms: state.stage_ms(view.id, now).unwrap_or_default(),
                view,
            });
            Some(listed.collect())
        })?;
        at = match (piece.last(), at) {
            (Some(last), _) => LeaseCursor::after(&last.view),
            (None, LeaseCursor::Held(_)) if only.is_none() => LeaseCursor::Waiting(None),
            (None, LeaseCursor::Held(_) | LeaseCursor::Waiting(_)) => break,
        };
        leases.extend(piece);
    }

    let more = leases.len() > *max;
    leases.truncate(*max);
    let next = leases.last().filter(|_| more).map(|last| LeaseCursor::after(&last.view));
    Some(LeasePage { leases, next })
}
