//! The record of a lease: what was asked for, the stage that it is in, and who calls for it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::limit::Charge;
use crate::model::event::Corrections;
use crate::model::load::Load;
use crate::model::name::{LimitName, RequestId, ResourceName};
use crate::model::numbers::Metadata;
use crate::model::outcome::{LeaseState, Refusal};
use crate::model::time::LogTime;
use crate::state::forms::lease::{StoredEnd, StoredLease};

/// A lease in any stage. Its stored form is in `state/forms/`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "StoredLease")]
pub struct LeaseRecord {
    pub(crate) tag: u32,
    pub(crate) resource: u64,
    pub(crate) resource_name: ResourceName,
    pub(crate) request: RequestId,
    /// A hash of what was asked for.
    pub(crate) body: u64,
    pub(crate) load: Load,
    pub(crate) priority: u8,
    pub(crate) ttl_ms: u64,
    pub(crate) metadata: Metadata,
    pub(crate) arrived: LogTime,
    pub(crate) stage: LeaseStage,
    /// Who calls for it, while it waits and until it was claimed.
    pub(crate) caller: Caller,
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

/// Who calls for a lease. Before feature level 2, and once the lease has ended, nobody says.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Caller {
    /// The call that came last: the one that its end is about. 0 when none is known.
    pub call: u64,
    pub presence: Presence,
    /// Until when a lease that was granted while its caller was away must be claimed.
    pub claim_until: Option<LogTime>,
}

impl Caller {
    /// The caller of a lease that a call has just made.
    pub fn of_call(call: u64) -> Self {
        Self { call, ..Self::default() }
    }
}

/// Whether the caller of a waiting lease is there.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Presence {
    #[default]
    Attached,
    /// Its call has ended without an answer. It keeps its place, and has to claim what it is
    /// granted.
    Detached,
    /// The same, in a queue that does not wait for claims: it is passed over.
    PassedOver,
}

/// The stage that a lease is in. Only `lease/transitions.rs` changes it.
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

/// An ended lease. Most have neither a refusal nor corrections, and are remembered by the million.
/// Its stored form is in `state/forms/`.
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
    /// When time alone does something to it; `None` when it has ended.
    pub(crate) fn timer(&self) -> Option<LogTime> {
        match &self.stage {
            LeaseStage::Waiting { until, alive_until } => Some(*until.min(alive_until)),
            LeaseStage::Held(holding) => Some(
                self.caller.claim_until.map_or(holding.deadline, |at| at.min(holding.deadline)),
            ),
            LeaseStage::Ended(_) => None,
        }
    }

    /// True when time has done something to it that is still to be carried out.
    pub(crate) fn is_overdue(&self, now: LogTime) -> bool {
        self.timer().is_some_and(|at| at <= now)
    }

    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self.stage, LeaseStage::Waiting { .. })
    }

    pub(crate) fn is_held(&self) -> bool {
        matches!(self.stage, LeaseStage::Held(_))
    }

    pub(crate) fn is_deferred(&self) -> bool {
        self.progress.as_ref().is_some_and(|progress| progress.deferral.is_some())
    }

    /// Returns true if the lease was granted and no client has received it.
    pub(crate) fn is_unclaimed(&self) -> bool {
        self.caller.claim_until.is_some()
    }

    pub(crate) fn is_ended(&self) -> bool {
        matches!(self.stage, LeaseStage::Ended(_))
    }

    /// Bytes that it takes while it is remembered, about.
    pub(crate) fn remembered_bytes(&self) -> u64 {
        let text = self.resource_name.as_str().len() + self.request.as_str().len();
        caps::REMEMBERED_LEASE_BYTES + text as u64 + self.metadata_bytes()
    }

    pub(crate) fn metadata_bytes(&self) -> u64 {
        self.metadata.bytes() as u64
    }
}
