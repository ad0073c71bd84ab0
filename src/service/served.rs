//! Keeps clients away from a cluster that is still below [`LEVEL_SERVED_MIN`].
//!
//! That happens after an upgrade with a full stop, until every member has connected. The cluster
//! elects, replicates and changes its members meanwhile, so that a lost node can be removed.

use std::time::Duration;

use ratequeue_limiter::LEVEL_SERVED_MIN;
use tokio::time::{Instant, sleep};

use super::Service;
use super::error::{Cause, ServiceError};

/// Time for the global group and then the region to raise their levels, once all members have connected.
const RISE_WAIT: Duration = Duration::from_secs(5);
const RISE_POLL: Duration = Duration::from_millis(50);

impl Service {
    /// Returns false if [`Service::await_served_level`] is needed. A region never exceeds the level of
    /// the global group, so its level speaks for both.
    pub fn has_served_level(&self) -> bool {
        self.node.member().is_none_or(|member| member.region.level() >= LEVEL_SERVED_MIN)
    }

    /// Waits for a replica that is catching up, or for a rise that is under way.
    ///
    /// # Errors
    /// The region is unavailable, or a member prevents the rise.
    pub async fn await_served_level(&self) -> Result<(), ServiceError> {
        let (member, deadline) = (self.node.joined_member()?, Instant::now() + RISE_WAIT);
        // A replica that has just joined or lost its state shows the first level.
        member.region.read_barrier().await?;
        while !self.has_served_level() {
            let missing = member.global.member_below(LEVEL_SERVED_MIN);
            let missing = missing.filter(|_| member.global.level() < LEVEL_SERVED_MIN);
            if missing.is_some() || Instant::now() >= deadline {
                return Err(Cause::UpgradeUnfinished { missing }.into());
            }
            sleep(RISE_POLL).await;
        }
        Ok(())
    }
}
