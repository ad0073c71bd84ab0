//! Leadership transfers (Raft dissertation, section 3.10).
//!
//! openraft stops leading at once, and its target refuses to take over unless it has synced the whole
//! log within the shortest election timeout. A transfer to a slow disk would thus become an ordinary
//! election. The leader therefore calls openraft only in the last of three steps:
//!
//! 1. It keeps serving while the target catches up, and measures how long that takes.
//! 2. Unless the target has proved quick, it holds back new entries until the target has them all.
//! 3. It steps down. The voters [delay their campaigns](crate::consensus::campaign) for the target.
//!
//! If one of the first two steps times out, or the target falls silent, the leader keeps leading in the same term.

use std::time::Duration;

use openraft::metrics::RaftMetrics;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep, timeout};

use crate::caps;
use crate::error::SubmitError;
use crate::format::types::Types;
use crate::group::handle::Group;
use crate::group::members::ChangeError;
use crate::node::NodeId;
use crate::replica::role::Role;

/// The syncs in a row that a transfer may take.
const SYNCS: u32 = 6;

impl Group {
    /// Transfers leadership to `to`, or to the most up-to-date reachable voter, and returns the new
    /// leader. Leader only. A transfer to the leader itself has no effect.
    ///
    /// # Errors
    /// [`ChangeError::Refused`] without an eligible voter, [`ChangeError::NotTaken`] if the target
    /// does not catch up or is not elected.
    pub async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<NodeId, ChangeError> {
        let mut roles = self.roles();
        let leading = roles.borrow().leading;
        if leading.is_none() {
            return Err(self.not_leader());
        }
        // openraft would stop leading, and wait for another voter to win an election.
        if to == Some(self.node()) {
            return Ok(self.node());
        }

        let (to, began) = (self.await_target(to).await?, Instant::now());
        let not_taken = || ChangeError::NotTaken { to, within: began.elapsed() };
        let catching_up = timeout(self.transfer_timeout(Duration::ZERO), self.catch_up(to));
        let held = catching_up.await.map_err(|_elapsed| not_taken())??;
        let took = began.elapsed();
        if held.is_some() {
            self.inner.campaigns.record_transfer(took, Instant::now());
        }
        let stopped = |_| ChangeError::Submit(SubmitError::ShuttingDown);
        self.raft().trigger().transfer_leader(to).await.map_err(stopped)?;
        // openraft now refers the commands that were held back to the target.
        drop(held);

        let elected =
            roles.wait_for(|role: &Role| role.leader.is_some() && role.leading != leading);
        let elected = timeout(self.transfer_timeout(took), elected).await;
        let is_taken = matches!(elected, Ok(Ok(role)) if role.leader == Some(to));
        is_taken.then_some(to).ok_or_else(not_taken)
    }

    /// Like [`Group::transfer_target`], but a new leader first gives the target one election timeout
    /// to respond. Until then, it cannot tell that voter from one that is down.
    async fn await_target(&self, to: Option<NodeId>) -> Result<NodeId, ChangeError> {
        loop {
            let target = self.transfer_target(to);
            if target.is_ok() || self.inner.replica.roles.age() >= self.timing().election_max {
                return target;
            }
            sleep(self.timing().heartbeat / 10).await;
            if !self.is_leader() {
                return Err(self.not_leader());
            }
        }
    }

    /// Validates the requested target, or chooses one.
    fn transfer_target(&self, to: Option<NodeId>) -> Result<NodeId, ChangeError> {
        let status = self.status();
        let responding = self.responded_within(self.timing().election_max);
        let target = match to {
            Some(to) if !status.voters.contains_key(&to) => {
                Err(format!("node {to} does not vote in group {}", self.name()))
            }
            Some(to) if !responding.contains(&to) => {
                Err(format!("node {to} is unreachable, or its disk hangs"))
            }
            Some(to) => Ok(to),
            None => (status.voters.keys().copied())
                .filter(|node| *node != self.node() && responding.contains(node))
                .max_by_key(|node| status.progress.get(node).map(|progress| progress.matched))
                .ok_or_else(|| "no other voter is reachable".to_owned()),
        };
        target.map_err(ChangeError::Refused)
    }

    /// Returns the timeout of the catch-up or of the election. `target_sync` is the duration of the
    /// target's syncs, as far as it is known. A leader whose own disk hangs waits the longest.
    fn transfer_timeout(&self, target_sync: Duration) -> Duration {
        let syncs = self.fsyncs().expected().max(target_sync) * SYNCS;
        caps::TRANSFER_TIMEOUT + self.timing().round_trip * 3 + syncs.min(caps::CAMPAIGN_DELAY_MAX)
    }

    /// Waits until `to` can take over. Nothing is proposed until the returned permits are dropped.
    /// Returns none if the target is quick enough to sync further entries during the transfer.
    async fn catch_up(&self, to: NodeId) -> Result<Option<SemaphorePermit<'_>>, ChangeError> {
        let began = Instant::now();
        let is_quick = || began.elapsed() < self.timing().election_min / 2;
        let first = self.replicate_log(to).await?;
        // Only an entry that was appended after the start shows the target's whole delay.
        if is_quick() && self.replicate_log(to).await? > first && is_quick() {
            return Ok(None);
        }

        let all = u32::try_from(self.timing().entries_in_flight()).unwrap_or(u32::MAX);
        let held = self.inner.in_flight.acquire_many(all).await;
        let held = held.map_err(|_closed| ChangeError::Submit(SubmitError::ShuttingDown))?;
        // A slow disk delays the target's heartbeats too, but by no more than the time so far.
        let silence = self.timing().election_max + began.elapsed();
        tokio::select! {
            replicated = self.replicate_log(to) => replicated.map(|_| Some(held)),
            () = self.falls_silent(to, silence) => Err(ChangeError::NotTaken { to, within: began.elapsed() }),
        }
    }

    /// Resolves when `to` has not responded to a heartbeat for `silence`.
    async fn falls_silent(&self, to: NodeId, silence: Duration) {
        while self.responded_within(silence).contains(&to) {
            sleep(self.timing().heartbeat).await;
        }
    }

    /// Waits until `to` has synced the entry that is now the last, and returns its index.
    async fn replicate_log(&self, to: NodeId) -> Result<Option<u64>, ChangeError> {
        let last = self.status().last_log_index;
        let is_done = |metrics: &RaftMetrics<Types>| {
            let progress = metrics.replication.as_ref().and_then(|members| members.get(&to));
            let matched = progress.and_then(|id| Some(id.as_ref()?.index));
            matched >= last || !metrics.state.is_leader()
        };
        let metrics = self.raft().wait(None).metrics(is_done, "the target catches up").await;
        let metrics = metrics.map_err(|_stopped| ChangeError::Submit(SubmitError::ShuttingDown))?;
        if !metrics.state.is_leader() {
            return Err(self.not_leader());
        }
        Ok(last)
    }

    fn not_leader(&self) -> ChangeError {
        ChangeError::Submit(SubmitError::NotLeader { leader: self.status().leader })
    }
}
