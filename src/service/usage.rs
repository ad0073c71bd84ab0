//! Reads and sets the usage of a resource's limits and of its lanes.

use std::sync::Arc;

use ratequeue_limiter::{
    Command, LaneLimits, LaneName, LimitUsage, ResourceName, ResourceSpec, SetUsage,
};
use ratequeue_raft::Group;

use super::error::{Cause, ServiceError};
use super::router::{Attempt, RequestKind, Router};
use super::{Decided, RequestContext, Routed, Service};
use crate::node::Member;

/// The usage of a resource's limits, and of the lane that was asked for.
#[derive(Debug)]
pub struct UsageReport {
    pub limits: Vec<LimitUsage>,
    pub spec: Arc<ResourceSpec>,
    pub lane: Option<LaneLimits>,
    /// True if it comes from this region's copy of a global budget.
    pub is_stale: bool,
}

impl Service {
    /// Reads the usage linearizably. A lane or an instance that is not in use has none.
    /// Without the global group, a budget with regional copies is read from this region's copy.
    ///
    /// # Errors
    /// The resource does not exist, and no template matches its name.
    pub async fn usage(
        &self,
        name: &ResourceName,
        lane: Option<&LaneName>,
        context: &RequestContext,
    ) -> Attempt<UsageReport> {
        let router = Router::new(&self.node, context, RequestKind::Read)?;
        let read = async |group: Group| {
            self.node.flush_permits(&group, name).await;
            group.read_barrier().await?;
            self.node.stats.refresh(&group);
            let mut report = read_usage(&group, name, lane)?;
            self.node.stats.complete(group.name(), name, &mut report.limits);
            Ok((report, None))
        };
        let attempt = router.by_resource(name, read).await;
        if attempt.as_ref().is_err_and(|error| matches!(*error.cause, Cause::Unavailable(_)))
            && let Some(member) = self.node.member()
            && let Some(report) = Box::pin(read_copy(member, name, lane)).await
        {
            return Ok(Routed::Local(Decided::new(report, &member.region, None)));
        }
        self.keep_resource_in_region(name, attempt)
    }

    /// Sets the usage, and reads the result.
    ///
    /// # Errors
    /// The resource does not exist, or has no such rate limit or ceiling.
    pub async fn set_usage(
        &self,
        set: &SetUsage,
        context: &RequestContext,
    ) -> Attempt<UsageReport> {
        let (name, command) = (&set.resource, Command::SetUsage(set.clone()));
        let Decided { group, index, contact, .. } =
            match self.change(name, command, context).await? {
                Routed::Local(decided) => decided,
                Routed::Relayed(reply) => return Ok(Routed::Relayed(reply)),
            };
        let applied = group.wait_applied(index.unwrap_or_default()).await;
        applied.map_err(|error| ServiceError::from(error).after_effect())?;

        self.node.stats.refresh(&group);
        let mut value = read_usage(&group, name, set.lane.as_ref())?;
        for limit in &mut value.limits {
            // The statistics may still have the window from before the command.
            if set.lane.is_some() || !set.used.contains_key(&limit.name) {
                self.node.stats.complete(group.name(), name, std::slice::from_mut(limit));
            }
        }
        Ok(Routed::Local(Decided { value, group, index, contact }))
    }
}

/// Returns the usage of a global budget that this region enforces, if it enforces any.
async fn read_copy(
    member: &Member,
    name: &ResourceName,
    lane: Option<&LaneName>,
) -> Option<UsageReport> {
    let has_copies = member.keeps_copies(&member.region) && member.view_of(name).spec.is_some();
    has_copies.then_some(())?;
    // A node that has lost its region too fails, so that the client tries another node.
    member.region.read_barrier().await.ok()?;
    let view = member.view_of(name);
    let (spec, limits) = member.region.read_now(|state, now| state.copy_after(&view, now))?;
    // A copy counts no lanes.
    let is_complete = lane.is_none() || spec.lanes.is_empty();
    let lane = lane.map(|_| LaneLimits::default());
    is_complete.then_some(UsageReport { limits, spec, lane, is_stale: true })
}

pub(super) fn read_usage(
    group: &Group,
    name: &ResourceName,
    lane: Option<&LaneName>,
) -> Result<UsageReport, ServiceError> {
    let report = group.read_now(|state, now| {
        let spec = state.resource(name).or_else(|| state.template_of(name))?.spec;
        let (limits, parts) =
            state.limits_and_lane(name, lane.unwrap_or(&LaneName::DEFAULT), now)?;
        Some(UsageReport { limits, spec, lane: lane.map(|_| parts), is_stale: false })
    });
    report.ok_or_else(|| ServiceError::resource_not_found(name))
}
