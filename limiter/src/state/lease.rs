//! The record of a lease.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::caps;
use crate::limit::Charge;
use crate::limit::gate::Origin;
use crate::model::billing::BillTerms;
use crate::model::command::NO_CALL;
use crate::model::event::Corrections;
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::lease_id::LeaseId;
use crate::model::level::{LEVEL_EDITS, LEVEL_ENDINGS, LEVEL_FAIRNESS};
use crate::model::load::Load;
use crate::model::name::{DEFAULT_LANE, LaneName, LimitName, RequestId, ResourceName};
use crate::model::numbers::Metadata;
use crate::model::outcome::{LeaseState, Refusal};
use crate::model::payer::Payer;
use crate::model::spec::ResourceSpec;
use crate::model::stored::stored;
use crate::model::time::LogTime;
use crate::state::admission::Request;
use crate::state::bill::{Bill, Expiry};
use crate::state::lanes::standing::{Measure, UsageRatio};
use crate::state::stored::lease::{StoredEnd, StoredLease};

/// A lease in any stage. Its stored form is in `state/stored/`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "StoredLease")]
pub struct LeaseRecord {
    pub(crate) tag: u32,
    pub(crate) resource: ResourceId,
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
    /// `None` unless the lease has to do with lanes or a pool.
    pub(crate) share: Option<Box<Share>>,
    /// True if it was granted from a block.
    pub(crate) is_fast: bool,
    /// `None` unless the lease has to do with budgets, prices or daily usage.
    pub(crate) bill: Option<Box<Bill>>,
    /// The terms of the acquire, while the lease waits.
    pub(crate) terms: Option<Box<BillTerms>>,
    pub(crate) outage: OutageRole,
}

/// The behavior of a lease in an outage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum OutageRole {
    /// It waits for the end, or was granted in the ordinary way.
    #[default]
    Waits,
    /// It has `try_in_outage`, and has not been granted yet.
    Tries,
    /// It has bypassed the queue.
    Bypassed,
}

/// The lane and the pool of a lease.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Share {
    /// `None` for the default lane.
    pub lane: Option<LaneName>,
    /// The charges to the lane's ceilings.
    pub ceilings: Box<[Charge]>,
    /// The charges to the lane's reserves.
    pub reserves: Box<[Charge]>,
    /// True if its grant delayed no other lane's turn: it had no rival or, at level 4, was out of turn.
    pub earns_no_credit: bool,
    /// `Some` while a pool's lease waits.
    pub pool: Option<Box<Pool>>,
    /// The prediction for which its lane has paid; `None` for a report of the whole load.
    pub paid: Option<(Measure, UsageRatio)>,
    /// The resources of its pool whose queues a waiter does not bypass, because another was healthier.
    pub avoided: Vec<ResourceName>,
}
stored!(Share: [] lane [ceilings, reserves, earns_no_credit, pool] {
    1: paid since LEVEL_FAIRNESS,
    2: avoided since LEVEL_EDITS,
});

/// The state of a lease that was requested from a pool, and waits.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pool {
    /// The resources in whose queues it waits, besides the one that its record names.
    pub others: Vec<ResourceId>,
    /// The requested TTL, to which the winner applies its default and its maximum.
    pub ttl_ms: Option<u64>,
}

/// The reports and recharges of a lease since its grant. An expired lease keeps them for a late
/// release; any other end drops them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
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
    pub is_extended: bool,
}
stored!(Progress: [] recharges [recharged_at, deferral, usage, throttled, is_released] {
    1: is_extended since LEVEL_ENDINGS
});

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
    /// The deadline for claiming a lease that was granted while its client may have been away.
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
    /// The id that clients know, given the number of the record.
    pub(crate) fn id(&self, seq: LeaseSeq) -> LeaseId {
        LeaseId { seq: seq.0, tag: self.tag }
    }

    /// The lane; `None` for the default one.
    pub(crate) fn named_lane(&self) -> Option<&LaneName> {
        self.share.as_ref()?.lane.as_ref()
    }

    pub(crate) fn lane(&self) -> &LaneName {
        self.named_lane().unwrap_or(&DEFAULT_LANE)
    }

    /// The parts of a waiting lease that select its budgets.
    pub(crate) fn payer(&self) -> Payer<'_> {
        Payer::new(self.named_lane(), &self.metadata, self.terms.as_deref())
    }

    pub(crate) fn pool(&self) -> Option<&Pool> {
        self.share.as_ref()?.pool.as_deref()
    }

    /// The further resources in whose queues a pool's lease waits.
    pub(crate) fn others(&self) -> &[ResourceId] {
        self.pool().map_or(&[], |pool| &pool.others)
    }

    /// The resources in which a live lease is listed.
    pub(crate) fn places(&self) -> SmallVec<[ResourceId; 2]> {
        std::iter::once(self.resource).chain(self.others().iter().copied()).collect()
    }

    /// Edits [`Share`], which is stored only while it differs from its default.
    pub(crate) fn edit_share(&mut self, change: impl FnOnce(&mut Share)) {
        change(self.share.get_or_insert_default());
        self.share.take_if(|share| **share == Share::default());
    }

    /// The load as a resource spells it. The resources of a pool may differ in that.
    pub(crate) fn load_in(&self, spec: &ResourceSpec) -> Cow<'_, Load> {
        match self.pool() {
            Some(_) => Cow::Owned(spec.spell(&self.load)),
            None => Cow::Borrowed(&self.load),
        }
    }

    /// The lease as a request with this load.
    pub(crate) fn request_with<'a>(&'a self, seq: LeaseSeq, load: &'a Load) -> Request<'a> {
        let tries_in_outage = self.outage != OutageRole::Waits;
        Request { load, priority: self.priority, lane: self.lane(), seq, tries_in_outage }
    }

    /// Returns true if a waiter may bypass the queue of one of its resources.
    pub(crate) fn tries_in(&self, resource: &ResourceName) -> bool {
        self.outage == OutageRole::Tries
            && self.share.as_ref().is_none_or(|share| !share.avoided.contains(resource))
    }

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

    /// The origin of the charges of a held lease.
    pub(crate) fn origin(&self) -> Origin {
        let progress = self.progress.as_deref();
        let granted = match &self.stage {
            LeaseStage::Held(holding) => holding.granted,
            LeaseStage::Waiting { .. } | LeaseStage::Ended(_) => self.arrived,
        };
        Origin {
            at: progress.and_then(|progress| progress.recharged_at).unwrap_or(granted),
            is_rejected: progress.is_some_and(|progress| progress.throttled.is_some()),
        }
    }

    pub(crate) fn spend(&self) -> Option<u64> {
        self.bill.as_ref()?.own_spend()
    }

    pub(crate) fn expiry(&self) -> Option<&Expiry> {
        self.bill.as_ref()?.expiry.as_deref()
    }

    /// Returns true if the lease is kept only for a late report.
    pub(crate) fn is_archived(&self) -> bool {
        self.expiry().is_some_and(|expiry| expiry.is_archived)
    }

    pub(crate) fn is_released_late(&self) -> bool {
        self.progress.as_ref().is_some_and(|progress| progress.is_released)
    }

    /// Returns true if its holder has extended it. Below level 6, only a report left a trace.
    pub(crate) fn is_extended(&self) -> bool {
        self.progress.as_ref().is_some_and(|it| it.is_extended) || self.has_totals()
    }

    /// Returns true if the holder has reported any usage.
    pub(crate) fn has_totals(&self) -> bool {
        self.progress.as_ref().is_some_and(|it| it.usage.total.is_some())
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

    /// Returns true for an unclaimed grant whose client is not known to have left.
    pub(crate) fn awaits_poll(&self) -> bool {
        let LeaseStage::Held(holding) = &self.stage else { return false };
        self.client.claim_until == Some(holding.deadline)
    }

    pub(crate) fn is_ended(&self) -> bool {
        matches!(self.stage, LeaseStage::Ended(_))
    }

    /// The approximate size while it is retained.
    pub(crate) fn retained_bytes(&self) -> u64 {
        let text = self.resource_name.as_str().len() + self.request.as_str().len();
        let text = text + self.named_lane().map_or(0, |lane| lane.as_str().len());
        let bill = if self.bill.is_some() { caps::REMEMBERED_BILL_BYTES } else { 0 };
        caps::REMEMBERED_LEASE_BYTES + bill + text as u64 + self.metadata_bytes()
    }

    pub(crate) fn metadata_bytes(&self) -> u64 {
        self.metadata.bytes() as u64
    }
}
