//! The effects of fast grants on requests other than the acquire that gets one.
//!
//! A permit is a lease only once its holder has settled it, and holders may keep granting for a
//! moment after a change. Requests wait for both.

use std::time::Duration;

use ratequeue_limiter::{Action, Adopt, Command, Grants, KeyId, LeaseId, ResourceName, State};
use ratequeue_raft::{Group, SubmitError};
use tokio::time::timeout;

use super::router::{Attempt, Handled};
use super::{Routed, Service};
use crate::auth::Caller;
use crate::node::Node;
use crate::node::holders::{BLOCK_VALID, Holders};

/// The time that a request waits for the settle of its permit before it adopts the permit.
const SETTLE_WAIT: Duration = Duration::from_millis(500);

/// A lease id as its client presents it.
#[derive(Debug, Clone, Copy)]
pub struct Permit {
    pub lease: LeaseId,
    pub owner: Option<KeyId>,
}

impl Permit {
    /// Returns true if this node knows the id as that of a permit that is not a lease yet.
    pub fn is_unsettled(self, group: &Group) -> bool {
        group.read(|state| state.is_unsettled(self.lease, self.owner))
    }

    /// Waits for the settle, and returns false if it takes longer than `limit`.
    pub async fn wait_settled(self, group: &Group, limit: Duration) -> bool {
        let settled = group.wait_until(|state, _| !state.is_unsettled(self.lease, self.owner));
        timeout(limit, settled).await.is_ok()
    }

    /// Makes sure that an unsettled permit becomes a lease, even if its holder is gone.
    ///
    /// # Errors
    /// The group is unavailable.
    pub async fn make_lease(self, group: &Group) -> Result<(), SubmitError> {
        if !self.wait_settled(group, SETTLE_WAIT).await {
            let Self { lease, owner } = self;
            let applied = group.submit(Command::Adopt(Adopt { lease, owner })).await?;
            group.wait_applied(applied.index).await?;
        }
        Ok(())
    }

    /// Runs a request for this lease, which may have been granted from a block. `access` is the
    /// client, and the permission that it needs for a lease that is not its own.
    ///
    /// # Errors
    /// `request` has failed, or the group is unavailable.
    pub async fn run<T, F>(
        self,
        node: &Node,
        group: &Group,
        access: (&Caller, Action),
        request: impl Fn() -> F,
    ) -> Handled<T>
    where
        F: Future<Output = Handled<T>>,
    {
        // The rare steps are boxed to keep the common future small.
        if self.is_unsettled(group) {
            node.member().iter().flat_map(|member| &member.holders).for_each(Holders::expedite);
            Box::pin(self.make_lease(group)).await?;
        }
        match request().await {
            Err(error) if error.is_lease_not_found() => {
                let is_permit = Box::pin(self.catch_up(group, access)).await?;
                if is_permit { Box::pin(request()).await } else { Err(error) }
            }
            result => result,
        }
    }

    /// Looks for the permit in an up-to-date replica, and returns true if it is a lease now.
    async fn catch_up(
        self,
        group: &Group,
        (caller, action): (&Caller, Action),
    ) -> Result<bool, SubmitError> {
        group.read_barrier().await?;
        self.make_lease(group).await?;
        // The id proves nothing for another API key, which therefore only waits for the settle.
        let resource = group.read(|state| state.pending_permit(self.lease).cloned());
        if resource.is_some_and(|resource| caller.check(action, &resource).is_ok()) {
            let settled = group.wait_until(|state, _| state.pending_permit(self.lease).is_none());
            let _ = timeout(SETTLE_WAIT, settled).await;
        }
        Ok(group.read_now(|state, now| state.lease(self.lease, now).is_some_and(|it| it.is_fast)))
    }
}

/// Delays the response to a change until no holder grants by the earlier definition.
///
/// No block that was open at the change is valid for longer than [`BLOCK_VALID`] from now, so that
/// bounds the wait even if this node's replica lags.
pub async fn await_holders(group: &Group, name: &ResourceName, index: Option<u64>) {
    let is_bound = |state: &State, applied| {
        applied >= index && !state.awaits_holders(name, index.unwrap_or(u64::MAX), state.now())
    };
    let _ = timeout(BLOCK_VALID, group.wait_until(is_bound)).await;
}

impl Service {
    /// Makes the response about a fast global resource name the leader of this node's region, so
    /// that the clients of a region share one holder. `resource` looks up the resource's name.
    pub(super) fn keep_in_region<T>(
        &self,
        mut attempt: Attempt<T>,
        resource: impl FnOnce(&State) -> Option<ResourceName>,
    ) -> Attempt<T> {
        let contact = match &mut attempt {
            Ok(Routed::Local(decided)) => Some((Some(&decided.group), &mut decided.contact)),
            Ok(Routed::Relayed(_)) => None,
            Err(error) => Some((None, &mut error.group)),
        };
        if let (Some((group, contact)), Some(member)) = (contact, self.node.member())
            && group.or(contact.as_ref()).is_some_and(|group| group.name() == member.global.name())
            && member.global.read(|state| state.grants(&resource(state)?)) == Some(Grants::Fast)
        {
            *contact = Some(member.region.clone());
        }
        attempt
    }

    /// As [`Service::keep_in_region`], for a read or a change. Clients follow the leader of these
    /// responses for their acquires too.
    pub(super) fn keep_resource_in_region<T>(
        &self,
        name: &ResourceName,
        attempt: Attempt<T>,
    ) -> Attempt<T> {
        self.keep_in_region(attempt, |_| Some(name.clone()))
    }

    /// As [`Service::keep_in_region`], for the resource of a lease.
    pub(super) fn keep_lease_in_region<T>(
        &self,
        lease: LeaseId,
        attempt: Attempt<T>,
    ) -> Attempt<T> {
        self.keep_in_region(attempt, |state| Some(state.lease_request(lease)?.1))
    }
}
