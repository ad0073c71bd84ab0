//! Routes each request to the group that owns its resource, on this node or in another region.
//!
//! The local copy of the catalog may lag. If a resource is unknown, or is not found at its expected
//! placement, the router reads the catalog linearizably and tries again. The first attempt had no
//! effect in that case.

use std::time::Duration;

use ratequeue_api::header;
use ratequeue_limiter::{Acquire, LeaseId, Reply, ResourceName};
use ratequeue_raft::{Applied, Group};
use tokio::time::Instant;

use super::error::{Cause, ServiceError};
use super::relay::{self, RelayError, RelayReply};
use super::{Decided, RequestContext, Routed};
use crate::config::GLOBAL;
use crate::node::peer_calls::Verdict;
use crate::node::{Member, Node};

/// Longest wait for the global group to confirm that a pool has several placements.
const MISMATCH_CHECK_MAX: Duration = Duration::from_secs(1);

/// The kind of a request, as far as it affects routing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    Read,
    Acquire,
    /// A release or an extend.
    LeaseUpdate,
    Put,
    Patch,
    Delete,
}

impl RequestKind {
    fn is_read(self) -> bool {
        self == Self::Read
    }

    /// Returns true if the request can be a long poll.
    fn may_wait(self) -> bool {
        self == Self::Acquire || self.is_read()
    }
}

/// The result of a request at one placement.
pub type Attempt<T> = Result<Routed<T>, ServiceError>;

/// A handler's value and the log index of its decision.
pub type Handled<T> = Result<(T, Option<u64>), ServiceError>;

/// Unwraps the reply to a command.
///
/// # Errors
/// The limiter rejected the command.
pub fn decided(applied: Applied) -> Handled<Reply> {
    let Applied { outcome, index } = applied;
    let reply = outcome.map_err(|refusal| ServiceError::from(refusal).at(index))?;
    Ok((reply, Some(index)))
}

/// Routes one request.
pub struct Router<'a> {
    node: &'a Node,
    member: &'a Member,
    context: &'a RequestContext,
    kind: RequestKind,
}

impl<'a> Router<'a> {
    /// # Errors
    /// This node has not joined a cluster.
    pub fn new(
        node: &'a Node,
        context: &'a RequestContext,
        kind: RequestKind,
    ) -> Result<Self, ServiceError> {
        Ok(Self { node, member: node.joined_member()?, context, kind })
    }

    /// Runs `handle` in the local group that owns a resource, or relays the request to its region.
    ///
    /// # Errors
    /// The resource cannot be located or reached, or `handle` fails.
    pub async fn by_resource<T, H, F>(
        &self,
        name: &ResourceName,
        handle: H,
    ) -> Result<Routed<T>, ServiceError>
    where
        H: Fn(Group) -> F,
        F: Future<Output = Handled<T>>,
    {
        let about = |error: ServiceError| error.about(name);
        if let Some(home) = self.member.locate(name) {
            let attempt = self.at(&home.placement, &handle).await.map_err(about)?;
            if !is_absent(&attempt) {
                return attempt;
            }
        }

        let Some(home) =
            self.member.locate_linearizable(name).await.map_err(|error| about(error.into()))?
        else {
            let attempt = self.unlocated(name, &handle).await.map_err(about).flatten();
            return attempt.map_err(|error| self.note_template(name, error));
        };
        let attempt = self.at(&home.placement, &handle).await.map_err(about)?;
        if attempt.as_ref().is_err_and(ServiceError::is_wrong_region) && !self.context.is_relayed {
            return Err(about(Cause::Moving.into()));
        }
        attempt
    }

    /// As [`Router::by_resource`], for the resources of an acquire. A pool goes to the placement of
    /// those that exist, so that a waiter still finds its lease after one of them is deleted.
    ///
    /// # Errors
    /// Also if the resources have different placements.
    pub async fn by_acquire<T, H, F>(&self, acquire: &Acquire, handle: H) -> Attempt<T>
    where
        H: Fn(Group) -> F,
        F: Future<Output = Handled<T>>,
    {
        if acquire.alternatives.is_empty() {
            return self.by_resource(&acquire.resource, handle).await;
        }
        let known = placement_of(self.member, acquire);
        if let Ok(Some(placement)) = &known {
            let attempt = self.at(placement, &handle).await?;
            if !is_absent(&attempt) {
                return attempt;
            }
        }

        let barrier = self.member.global.read_barrier();
        if known.is_ok() {
            barrier.await?;
        } else {
            // A client splits its pool after a mismatch, and needs that most while a region is lost.
            // So the local catalog decides if the global group does not respond.
            let _ = tokio::time::timeout(MISMATCH_CHECK_MAX, barrier).await;
        }
        let Some(placement) = placement_of(self.member, acquire)? else {
            return self.unlocated(&acquire.resource, &handle).await?;
        };
        let attempt = self.at(&placement, &handle).await?;
        if attempt.as_ref().is_err_and(ServiceError::is_wrong_region) && !self.context.is_relayed {
            return Err(Cause::Moving.into());
        }
        attempt
    }

    /// As [`Router::by_resource`], for a change of a resource. A retry must not affect a new
    /// resource of the same name, so the recent placements of the name are asked first.
    ///
    /// # Errors
    /// Also if one of those placements is unreachable.
    pub async fn change_resource<T, H, F>(
        &self,
        name: &ResourceName,
        handle: H,
    ) -> Result<Routed<T>, ServiceError>
    where
        H: Fn(Group) -> F,
        F: Future<Output = Handled<T>>,
    {
        // The relaying node asks the placements in order, including the global group.
        if self.context.is_relayed {
            return self.at(self.own(), &handle).await?;
        }

        let home = self.member.locate(name).map(|home| home.placement);
        // A deleted resource stays deleted even if a placement is unreachable: see `unlocated`.
        let is_gone = self.kind == RequestKind::Delete && home.is_none();
        if self.context.can_retry && !is_gone {
            let mut places = self.member.past_placements(name);
            places.retain(|place| home.as_deref() != Some(place.as_str()));
            for place in places {
                let attempt = self.at(place.as_str(), &handle).await?;
                if !is_absent(&attempt) {
                    return attempt;
                }
            }
        }
        self.by_resource(name, handle).await
    }

    /// Runs `handle` in the group that a lease id names, or relays the request.
    ///
    /// # Errors
    /// The group does not exist or is unreachable, or `handle` fails.
    pub async fn by_lease<T, H, F>(
        &self,
        group: &str,
        lease: LeaseId,
        handle: H,
    ) -> Result<Routed<T>, ServiceError>
    where
        H: Fn(Group) -> F,
        F: Future<Output = Handled<T>>,
    {
        let explained = |group: Group| {
            let handled = handle(group.clone());
            async move { handled.await.map_err(|error| explain_restore(&group, lease, error)) }
        };
        self.by_group(group, explained).await
    }

    /// Runs `handle` in a group, or relays the request.
    ///
    /// # Errors
    /// As [`Router::by_lease`].
    pub async fn by_group<T, H, F>(&self, group: &str, handle: H) -> Result<Routed<T>, ServiceError>
    where
        H: Fn(Group) -> F,
        F: Future<Output = Handled<T>>,
    {
        if let Some(group) = self.member.group_of(group) {
            // Boxed, as in `at`.
            return local(group, Box::pin(handle(group.clone())).await);
        }
        if self.context.is_relayed {
            return Err(ServiceError::lease_not_found());
        }

        let regions = &self.member.regions;
        if !regions.has(group) {
            // The region may have just been added.
            self.member.global.read_barrier().await?;
            if !regions.has(group) {
                return Err(ServiceError::lease_not_found());
            }
        }
        let relayed = self.relay_unless_stopping(group).await?;
        relayed.map(Routed::Relayed).map_err(|error| not_relayed(group, error))
    }

    /// Relays the request to another region.
    ///
    /// # Errors
    /// [`RelayError`] tells whether it may have taken effect.
    pub async fn relay(&self, region: &str) -> Result<RelayReply, RelayError> {
        let (regions, mut call) = (&self.member.regions, (self.context.to_bytes)());
        if let Some(answer_by) = self.context.answer_by {
            let left = (answer_by - Instant::now()).saturating_sub(regions.round_trip_to(region));
            call.headers.push((header::DEADLINE.to_owned(), left.as_millis().to_string().into()));
        }
        let relayed =
            relay::relay(regions, region, call, self.context.answer_by.map(Instant::into_std))
                .await;
        if relayed.as_ref().is_ok_and(|it| !matches!(it.verdict, Verdict::Unavailable { .. }))
            && !self.kind.is_read()
        {
            self.node.stalls.record_progress(region, Instant::now().into_std());
        }
        // A lost read has no effect.
        relayed.map_err(|error| match error {
            RelayError::Unknown if self.kind.is_read() => RelayError::Unreachable,
            RelayError::Unknown | RelayError::Unreachable | RelayError::WrongRegion => error,
        })
    }

    /// Relays the request. A long poll is abandoned when this node stops.
    async fn relay_unless_stopping(
        &self,
        region: &str,
    ) -> Result<Result<RelayReply, RelayError>, ServiceError> {
        tokio::select! {
            // Boxed, as in `at`.
            relayed = Box::pin(self.relay(region)) => Ok(relayed),
            () = self.node.stopping(), if self.kind.may_wait() => Err(Cause::ShuttingDown.into()),
        }
    }

    async fn at<T, H, F>(&self, placement: &str, handle: &H) -> Result<Attempt<T>, ServiceError>
    where
        H: Fn(Group) -> F,
        F: Future<Output = Handled<T>>,
    {
        if let Some(group) = self.member.group_of(placement) {
            // Boxed to keep the enclosing futures small.
            return Ok(local(group, Box::pin(handle(group.clone())).await));
        }
        if self.context.is_relayed {
            return Ok(Err(Cause::WrongRegion.into()));
        }
        match self.relay_unless_stopping(placement).await? {
            Ok(reply) => Ok(Ok(Routed::Relayed(reply))),
            Err(RelayError::WrongRegion) => Ok(Err(Cause::WrongRegion.into())),
            Err(error) => Err(not_relayed(placement, error)),
        }
    }

    /// Notes that a missing resource has the name of a template, if the caller may know that.
    fn note_template(&self, name: &ResourceName, mut error: ServiceError) -> ServiceError {
        let template = name.of_template();
        error.names_template = error.is_not_found()
            && !name.is_template()
            && self.context.caller.may_read(&template)
            && self.member.locate(&template).is_some();
        error
    }

    fn own(&self) -> &str {
        self.member.region.name()
    }

    /// Handles a name that is not in the catalog. A write with an idempotency key still goes to
    /// this region's group, which may have retained its result from when the resource existed. A
    /// delete may be retained at any placement. A request without its own key cannot be a retry, so
    /// it needs no log entry.
    async fn unlocated<T, H, F>(
        &self,
        name: &ResourceName,
        handle: &H,
    ) -> Result<Attempt<T>, ServiceError>
    where
        H: Fn(Group) -> F,
        F: Future<Output = Handled<T>>,
    {
        if self.kind.is_read() || !self.context.can_retry {
            return Err(ServiceError::resource_not_found(name));
        }
        let attempt = self.at(self.own(), handle).await?;
        if self.kind != RequestKind::Delete || !is_not_found(&attempt) {
            return Ok(attempt);
        }

        for placement in [GLOBAL.to_owned()].into_iter().chain(self.member.regions.others()) {
            // An unreachable placement may have retained the result, but the resource is gone
            // either way, so "not found" is correct.
            match self.at(&placement, handle).await {
                Ok(other) if is_decided(&other) => return Ok(other),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(attempt)
    }
}

/// Returns the placement of an acquire's resources from local state, ignoring unknown ones.
///
/// # Errors
/// The resources have different placements.
pub fn placement_of(member: &Member, acquire: &Acquire) -> Result<Option<String>, ServiceError> {
    let locate = |name| member.locate(name).map(|home| home.placement);
    let found = acquire.members().find_map(locate);
    let Some(placement) = found else { return Ok(None) };
    // A removed region may be about to be restored. A mismatch lets the client use the other members.
    let placed = || {
        let members = acquire.members();
        members
            .filter_map(|name| Some((name, locate(name).or_else(|| member.lost_placement(name))?)))
    };
    if acquire.alternatives.is_empty() || placed().all(|(_, other)| other == placement) {
        return Ok(Some(placement));
    }
    Err(Cause::PlacementMismatch(placed().map(|(name, at)| (name.clone(), at)).collect()).into())
}

/// Wraps the result of a local handler.
pub fn local<T>(group: &Group, handled: Handled<T>) -> Attempt<T> {
    match handled {
        Ok((value, index)) => Ok(Routed::Local(Decided::new(value, group, index))),
        Err(error) => Err(error.by(group)),
    }
}

/// Returns true if the resource is not at this placement.
fn is_absent<T>(attempt: &Attempt<T>) -> bool {
    attempt.as_ref().is_err_and(ServiceError::is_wrong_region) || is_not_found(attempt)
}

fn is_not_found<T>(attempt: &Attempt<T>) -> bool {
    match attempt {
        Ok(Routed::Local(_)) => false,
        Ok(Routed::Relayed(reply)) => reply.verdict == Verdict::NotFound,
        Err(error) => error.is_not_found(),
    }
}

/// Returns true if the owner of the resource made a final decision.
fn is_decided<T>(attempt: &Attempt<T>) -> bool {
    match attempt {
        Ok(Routed::Local(_)) => true,
        Ok(Routed::Relayed(reply)) => matches!(reply.verdict, Verdict::Done | Verdict::Refused),
        Err(error) => !is_absent(attempt) && error.is_refusal(),
    }
}

pub fn not_relayed(region: &str, error: RelayError) -> ServiceError {
    let cause = match error {
        RelayError::Unreachable => Cause::RegionUnreachable(region.to_owned()),
        RelayError::Unknown => Cause::RegionLost(region.to_owned()),
        RelayError::WrongRegion => Cause::Moving,
    };
    cause.into()
}

/// Explains a missing lease that predates a restore from a backup.
fn explain_restore(group: &Group, lease: LeaseId, error: ServiceError) -> ServiceError {
    if error.is_lease_not_found() && group.read(|state| state.is_of_earlier_epoch(lease)) {
        return Cause::LeaseBeforeRestore.into();
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_kind_decides_whether_it_reads_and_may_wait() {
        let of = |kind: RequestKind| (kind.is_read(), kind.may_wait());
        assert_eq!(of(RequestKind::Read), (true, true));
        assert_eq!(of(RequestKind::Acquire), (false, true));
        for kind in
            [RequestKind::LeaseUpdate, RequestKind::Put, RequestKind::Patch, RequestKind::Delete]
        {
            assert_eq!(of(kind), (false, false));
        }
    }
}
