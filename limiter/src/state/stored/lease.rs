//! The stored form of a lease. A lease with a known client is stored as a fourth stage.

use serde::{Deserialize, Serialize, Serializer};

use crate::model::billing::BillTerms;
use crate::model::event::Corrections;
use crate::model::ids::ResourceId;
use crate::model::level::{LEVEL_BUDGETS, LEVEL_EDITS, LEVEL_FAST, LEVEL_FEEDBACK, LEVEL_SHARING};
use crate::model::load::Load;
use crate::model::name::{LimitName, RequestId, ResourceName};
use crate::model::numbers::Metadata;
use crate::model::outcome::{LeaseState, Refusal};
use crate::model::stored::stored;
use crate::model::time::LogTime;
use crate::state::bill::Bill;
use crate::state::lease::{
    Client, Ended, Holding, LeaseRecord, LeaseStage, OutageRole, Progress, Share,
};

/// The resource id of a lease, which anchors the record's extensions.
struct Extended {
    resource: ResourceId,
    progress: Option<Box<Progress>>,
    share: Option<Box<Share>>,
    is_fast: bool,
    bill: Option<Box<Bill>>,
    terms: Option<Box<BillTerms>>,
    outage: OutageRole,
}
stored!(Extended: [] resource [] {
    1: progress since LEVEL_FEEDBACK,
    2: share since LEVEL_SHARING,
    3: is_fast since LEVEL_FAST,
    4: bill since LEVEL_BUDGETS,
    5: terms since LEVEL_EDITS,
    6: outage since LEVEL_EDITS,
});

/// The serialized form.
#[derive(Serialize)]
struct LeaseForm<'a> {
    tag: u32,
    extended: Extended,
    resource_name: &'a ResourceName,
    request: &'a RequestId,
    body: u64,
    load: &'a Load,
    priority: u8,
    ttl_ms: u64,
    metadata: &'a Metadata,
    arrived: LogTime,
    stage: StageForm<'a>,
}

/// The stage of a lease, and its client if known.
struct StageForm<'a>(&'a LeaseStage, &'a Client);

impl Serialize for StageForm<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(stage, client) = self;
        if **client == Client::default() {
            return stage.serialize(serializer);
        }
        // This is `StoredStage::Called`.
        serializer.serialize_newtype_variant("LeaseStage", 3, "Called", &(stage, client))
    }
}

impl Serialize for LeaseRecord {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let form = LeaseForm {
            tag: self.tag,
            extended: Extended {
                resource: self.resource,
                progress: self.progress.clone(),
                share: self.share.clone(),
                is_fast: self.is_fast,
                bill: self.bill.clone(),
                terms: self.terms.clone(),
                outage: self.outage,
            },
            resource_name: &self.resource_name,
            request: &self.request,
            body: self.body,
            load: &self.load,
            priority: self.priority,
            ttl_ms: self.ttl_ms,
            metadata: &self.metadata,
            arrived: self.arrived,
            stage: StageForm(&self.stage, &self.client),
        };
        form.serialize(serializer)
    }
}

/// The deserialized form.
#[derive(Deserialize)]
pub(crate) struct StoredLease {
    tag: u32,
    extended: Extended,
    resource_name: ResourceName,
    request: RequestId,
    body: u64,
    load: Load,
    priority: u8,
    ttl_ms: u64,
    metadata: Metadata,
    arrived: LogTime,
    stage: StoredStage,
}

/// The deserialized form of [`StageForm`].
#[derive(Deserialize)]
enum StoredStage {
    Waiting { until: LogTime, alive_until: LogTime },
    Held(Holding),
    Ended(Ended),
    Called(LeaseStage, Client),
}

impl Serialize for Ended {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { state, at, log_index, refusal, fencing_token, corrections } = self;
        let corrections = corrections.as_deref();
        let refunded = corrections.map_or(&[][..], |corrections| &corrections.refunded);
        let debited = corrections.map_or(&[][..], |corrections| &corrections.debited);
        (state, at, log_index, refusal, fencing_token, refunded, debited).serialize(serializer)
    }
}

/// The deserialized form of an end.
#[derive(Deserialize)]
pub(crate) struct StoredEnd(
    LeaseState,
    LogTime,
    u64,
    Option<Box<Refusal>>,
    Option<u64>,
    Vec<(LimitName, u64)>,
    Vec<(LimitName, u64)>,
);

impl From<StoredEnd> for Ended {
    fn from(stored: StoredEnd) -> Self {
        let StoredEnd(state, at, log_index, refusal, fencing_token, refunded, debited) = stored;
        let corrections = Corrections { refunded, debited }.boxed();
        Self { state, at, log_index, refusal, fencing_token, corrections }
    }
}

impl From<StoredLease> for LeaseRecord {
    fn from(stored: StoredLease) -> Self {
        let (stage, client) = match stored.stage {
            StoredStage::Waiting { until, alive_until } => {
                (LeaseStage::Waiting { until, alive_until }, Client::default())
            }
            StoredStage::Held(holding) => (LeaseStage::Held(holding), Client::default()),
            StoredStage::Ended(ended) => (LeaseStage::Ended(ended), Client::default()),
            StoredStage::Called(stage, client) => (stage, client),
        };

        Self {
            tag: stored.tag,
            resource: stored.extended.resource,
            progress: stored.extended.progress,
            share: stored.extended.share,
            is_fast: stored.extended.is_fast,
            bill: stored.extended.bill,
            terms: stored.extended.terms,
            outage: stored.extended.outage,
            resource_name: stored.resource_name,
            request: stored.request,
            body: stored.body,
            load: stored.load,
            priority: stored.priority,
            ttl_ms: stored.ttl_ms,
            metadata: stored.metadata,
            arrived: stored.arrived,
            stage,
            client,
        }
    }
}
