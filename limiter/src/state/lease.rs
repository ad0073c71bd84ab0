//! The record of a lease.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::limit::Charge;
use crate::model::command::NO_CALL;
use crate::model::event::Corrections;
use crate::model::load::Load;
use crate::model::name::{LimitName, RequestId, ResourceName};
use crate::model::numbers::Metadata;
use crate::model::outcome::{LeaseState, Refusal};
use crate::model::time::LogTime;
use crate::state::stored::lease::{StoredEnd, StoredLease};

/// A lease in any stage. Its stored form is in `state/stored/`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "StoredLease")]
pub struct LeaseRecord {
    pub(crate) tag: u32,
    pub(crate) resource: u64,
    pub(crate) resource_name: ResourceName,
    pub(crate) request: RequestId,
    /// The hash of the request.
    pub(crate) body: u64,
    pub(crate) load: Load,
    pub(crate) priority: u8,
    pub(crate) ttl_ms: u64,
    pub(crate) metadata: Metadata,
    pub(crate) arrived: LogTime,
    pub(crate) stage: LeaseStage,
    /// The client, from the request until the lease is claimed.
    pub(crate) client: Client,
    /// Boxed because most leases have none.
    pub(crate) progress: Option<Box<Progress>>,
}

/// The reports and recharges of a lease since its grant. An expired lease keeps them for a late
/// release; any other end drops them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The recharges so far. An extend proves delivery, and sets this to the maximum.
    pub recharges: u64,
    pub recharged_at: Option<LogTime>,
    pub deferral: Option<Deferral>,
    pub usage: ReportedUsage,
    /// The last `throttled` report: the end of the pause after it, and its `retry_after_ms`.
    pub throttled: Option<(LogTime, Option<u64>)>,
    /// True once the lease has been released after its expiry.
    pub is_released: bool,
}

/// The state of a held lease that waits to be recharged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Deferral {
    /// The TTL that was left. It does not run while the lease is deferred.
    pub ttl_left_us: u64,
    /// The refunds by counter id.
    pub refunded: BTreeMap<u32, u64>,
}

/// The running totals of a lease.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReportedUsage {
    /// The highest scalar report.
    pub scalar: u64,
    /// The highest report of each dimension.
    pub dimensions: BTreeMap<LimitName, u64>,
    /// The usage already debited for, by counter id. It includes what the cap on debt dropped, so
    /// that a retry debits nothing.
    pub counted: BTreeMap<u32, u64>,
    /// The scalar usage according to the last report.
    pub total: Option<u64>,
}

/// The client of a lease. It has the default value below level 2 and after the lease has ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Client {
    /// The call number of the latest request, whose disconnect counts; 0 if none does.
    pub call: u64,
    pub presence: Presence,
    /// The deadline for claiming a lease that was granted while its client was away.
    pub claim_until: Option<LogTime>,
}

impl Client {
    /// The client of a new lease.
    pub fn of_call(call: u64) -> Self {
        Self { call, ..Self::default() }
    }
}

/// The connection state of a waiter's client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Presence {
    #[default]
    Attached,
    /// Disconnected. The waiter keeps its position, and must claim its grant.
    Detached,
    /// Disconnected, and skipped because the queue's `claim_ms` is 0.
    Skipped,
}

/// The stage of a lease. Only `lease/transitions.rs` changes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LeaseStage {
    Waiting { until: LogTime, alive_until: LogTime },
    Held(Holding),
    Ended(Ended),
}

/// A held lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holding {
    pub fencing_token: u64,
    pub granted: LogTime,
    pub deadline: LogTime,
    pub log_index: u64,
    pub charges: Box<[Charge]>,
}

/// An ended lease. Up to a million are retained, so the rare fields are boxed. Its stored form is
/// in `state/stored/`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "StoredEnd")]
pub(crate) struct Ended {
    pub state: LeaseState,
    pub at: LogTime,
    pub log_index: u64,
    pub refusal: Option<Box<Refusal>>,
    pub fencing_token: Option<u64>,
    pub corrections: Option<Box<Corrections>>,
}

impl LeaseRecord {
    /// The time of its next timeout; `None` once it has ended.
    pub(crate) fn timer(&self) -> Option<LogTime> {
        match &self.stage {
            LeaseStage::Waiting { until, alive_until } => Some(*until.min(alive_until)),
            LeaseStage::Held(holding) => Some(
                self.client.claim_until.map_or(holding.deadline, |at| at.min(holding.deadline)),
            ),
            LeaseStage::Ended(_) => None,
        }
    }

    /// Returns true if its timer has fired but it has not been ended yet.
    pub(crate) fn is_overdue(&self, now: LogTime) -> bool {
        self.timer().is_some_and(|at| at <= now)
    }

    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self.stage, LeaseStage::Waiting { .. })
    }

    pub(crate) fn is_held(&self) -> bool {
        matches!(self.stage, LeaseStage::Held(_))
    }

    pub(crate) fn recharges(&self) -> u64 {
        self.progress.as_ref().map_or(0, |progress| progress.recharges)
    }

    pub(crate) fn is_deferred(&self) -> bool {
        self.progress.as_ref().is_some_and(|progress| progress.deferral.is_some())
    }

    /// Returns true for a deferred lease that no earlier request can have delivered. Its client
    /// knows it only as a waiter.
    pub(crate) fn is_undelivered(&self) -> bool {
        self.is_deferred() && self.client.call != NO_CALL
    }

    /// Returns true if the lease was granted and no client has received it.
    pub(crate) fn is_unclaimed(&self) -> bool {
        self.client.claim_until.is_some()
    }

    pub(crate) fn is_ended(&self) -> bool {
        matches!(self.stage, LeaseStage::Ended(_))
    }

    /// The approximate size while it is retained.
    pub(crate) fn retained_bytes(&self) -> u64 {
        let text = self.resource_name.as_str().len() + self.request.as_str().len();
        caps::REMEMBERED_LEASE_BYTES + text as u64 + self.metadata_bytes()
    }

    pub(crate) fn metadata_bytes(&self) -> u64 {
        self.metadata.bytes() as u64
    }
}
