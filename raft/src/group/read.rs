//! Linearizable reads of a lease, served by the leader.

use std::time::Instant;

use ratequeue_limiter::{LeaseId, LeaseView, NO_CALL, Phase};
use serde::{Deserialize, Serialize};

use crate::error::SubmitError;
use crate::group::forward::{Answer, Question};
use crate::group::handle::Group;
use crate::node::NodeId;
use crate::propose::space::DiskPressure;
use crate::time_left;

/// A lease as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRead {
    /// `None` if the lease does not exist or was evicted. Its times count from now.
    pub view: Option<LeaseView>,
    /// The number of the last request that attached to the lease, if known.
    pub call: u64,
    /// False while the lease is held but unclaimed.
    pub claimed: bool,
}

impl Group {
    /// Reads a lease from the leader, regardless of what this node has applied.
    ///
    /// # Errors
    /// As [`Group::read_barrier`].
    pub async fn look(&self, lease: LeaseId) -> Result<LeaseRead, SubmitError> {
        let mut patience = self.patience();
        loop {
            let result = match self.leader() {
                Some(leader) if leader != self.node() => self.look_at(leader, lease).await,
                Some(_) | None => self.look_here(lease).await,
            };
            match result {
                Ok(looked) => return Ok(looked),
                // A lost read has no effect.
                Err(SubmitError::UnknownOutcome) => {
                    patience.after(SubmitError::NotLeader { leader: None })?
                }
                Err(error) => patience.after(error)?,
            }
            self.pause().await;
        }
    }

    /// Reads a lease on the leader.
    pub(super) async fn look_here(&self, lease: LeaseId) -> Result<LeaseRead, SubmitError> {
        self.lease_read_barrier().await?;
        let read = self.looked(lease);
        // The client would wait forever for an expiry that cannot be written.
        let phase = read.view.as_ref().map(|view| &view.phase);
        if matches!(phase, Some(Phase::Held(grant)) if grant.expires_in_ms == 0)
            && self.disk().is_some_and(|disk| disk.room == DiskPressure::Gone)
        {
            return Err(SubmitError::StorageFull);
        }
        Ok(read)
    }

    async fn look_at(&self, leader: NodeId, lease: LeaseId) -> Result<LeaseRead, SubmitError> {
        let question = Question::Look(lease);
        if self.level() < question.level() {
            // An older leader does not know this request.
            let index = self.read_index_of(leader).await?;
            self.wait_applied(index).await?;
            return Ok(self.looked(lease));
        }

        let asked = Instant::now();
        match self.ask(leader, &question).await? {
            Answer::LeaseRead(result) => match *result {
                Err(SubmitError::ShuttingDown) => Err(SubmitError::NotLeader { leader: None }),
                Err(error) => Err(error),
                Ok(mut looked) => {
                    looked
                        .view
                        .iter_mut()
                        .for_each(|view| time_left::take_off_view(view, asked.elapsed()));
                    Ok(looked)
                }
            },
            Answer::Submitted(_)
            | Answer::ReadIndex(_)
            | Answer::DiskPressure(_)
            | Answer::SubmittedAll(_) => Err(SubmitError::UnknownOutcome),
        }
    }

    fn looked(&self, lease: LeaseId) -> LeaseRead {
        self.read_now(|state, now| {
            let (call, claimed) = state.caller(lease).unwrap_or((NO_CALL, true));
            LeaseRead { view: state.lease(lease, now), call, claimed }
        })
    }
}
