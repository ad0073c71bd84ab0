//! The stored form of a resource, which pairs each limit with its counter and shares nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};

use crate::limit::gate::Gate;
use crate::limit::{Counter, Limit, Usage};
use crate::model::budget_entry::BudgetEntry;
use crate::model::feedback::FeedbackSpec;
use crate::model::ids::LeaseSeq;
use crate::model::lane::LaneSpec;
use crate::model::level::{
    LEVEL_BUDGETS, LEVEL_COPIES, LEVEL_EDITS, LEVEL_FAST, LEVEL_FEEDBACK, LEVEL_PACE, LEVEL_SHARING,
};
use crate::model::name::{LaneKey, LimitName, ResourceName};
use crate::model::price::Prices;
use crate::model::spec::{Grants, LeaseSpec, LimitSpec, QueueSpec, ResourceSpec};
use crate::model::stored::stored;
use crate::state::feedback::pause::PauseState;
use crate::state::resource::{ResourceRecord, Sharing};

/// The version of a resource, which anchors the record's extensions.
struct Extended {
    version: u64,
    feedback: FeedbackSpec,
    pause: Option<Box<PauseState>>,
    lanes: BTreeMap<LaneKey, LaneSpec>,
    sharing: Option<Box<Sharing>>,
    grants: Grants,
    gates: Gates,
    budgets: Vec<BudgetEntry>,
    shadow_budgets: Vec<BudgetEntry>,
    prices: Prices,
    usage_days: u64,
    fail_fast: bool,
    regional_copies: bool,
    uncapped_waits: bool,
}
stored!(Extended: [] version [] {
    1: feedback since LEVEL_FEEDBACK,
    2: pause since LEVEL_FEEDBACK,
    3: lanes since LEVEL_SHARING,
    4: sharing since LEVEL_SHARING,
    5: grants since LEVEL_FAST,
    6: gates since LEVEL_PACE,
    7: budgets since LEVEL_BUDGETS,
    8: shadow_budgets since LEVEL_BUDGETS,
    9: prices since LEVEL_BUDGETS,
    10: usage_days since LEVEL_BUDGETS,
    11: fail_fast since LEVEL_BUDGETS,
    12: regional_copies since LEVEL_COPIES,
    13: uncapped_waits since LEVEL_EDITS,
});

/// The gates of a resource, by the id of their counter.
pub(crate) type Gates = Vec<(u32, Box<Gate>)>;

pub(crate) fn gates_of(counters: &[Counter]) -> Gates {
    counters.iter().filter_map(|counter| Some((counter.id, counter.gate.clone()?))).collect()
}

pub(crate) fn attach_gates(counters: &mut [Counter], gates: Gates) {
    for (id, gate) in gates {
        if let Some(counter) = counters.iter_mut().find(|counter| counter.id == id) {
            counter.gate = Some(gate);
        }
    }
}

/// The serialized form.
#[derive(Serialize)]
struct ResourceForm<'a> {
    name: &'a ResourceName,
    extended: Extended,
    effective_index: u64,
    limits: LimitForms<'a>,
    limits_made: u32,
    queue: &'a QueueSpec,
    lease: &'a LeaseSpec,
    sweep: &'a Option<Box<(u8, LeaseSeq)>>,
    deleted: bool,
}

/// The limits of a resource with their counters.
struct LimitForms<'a>(&'a ResourceRecord);

impl Serialize for LimitForms<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.limits().map(|Limit { name, spec, counter, .. }| {
            (name, counter.id, counter.epoch, spec, &counter.usage)
        }))
    }
}

impl Serialize for ResourceRecord {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let form = ResourceForm {
            name: &self.name,
            extended: Extended {
                version: self.version,
                feedback: self.spec.feedback,
                pause: self.pause.clone(),
                lanes: self.spec.lanes.clone(),
                sharing: self.sharing.clone(),
                grants: self.spec.grants,
                gates: gates_of(&self.counters),
                budgets: self.spec.budgets.clone(),
                shadow_budgets: self.spec.shadow_budgets.clone(),
                prices: self.spec.prices.clone(),
                usage_days: self.spec.usage_days,
                fail_fast: self.spec.fail_fast,
                regional_copies: self.spec.regional_copies,
                uncapped_waits: self.spec.uncapped_waits,
            },
            effective_index: self.effective_index,
            limits: LimitForms(self),
            limits_made: self.limits_made,
            queue: &self.spec.queue,
            lease: &self.spec.lease,
            sweep: &self.sweep,
            deleted: self.deleted,
        };
        form.serialize(serializer)
    }
}

/// The deserialized form.
#[derive(Deserialize)]
pub(crate) struct StoredResource {
    name: ResourceName,
    extended: Extended,
    effective_index: u64,
    limits: Vec<(LimitName, u32, u32, LimitSpec, Usage)>,
    limits_made: u32,
    queue: QueueSpec,
    lease: LeaseSpec,
    sweep: Option<Box<(u8, LeaseSeq)>>,
    deleted: bool,
}

impl TryFrom<StoredResource> for ResourceRecord {
    type Error = &'static str;

    fn try_from(stored: StoredResource) -> Result<Self, Self::Error> {
        // Counters are matched to limits by position.
        if !stored.limits.is_sorted_by(|one, next| one.0 < next.0) {
            return Err("the limits are not in the order of their names");
        }
        let (limits, mut counters): (_, Vec<_>) = stored
            .limits
            .into_iter()
            .map(|(name, id, epoch, spec, usage)| {
                ((name, spec), Counter { id, epoch, usage, gate: None })
            })
            .unzip();

        let Extended {
            version,
            feedback,
            pause,
            lanes,
            sharing,
            grants,
            gates,
            budgets,
            shadow_budgets,
            prices,
            usage_days,
            fail_fast,
            regional_copies,
            uncapped_waits,
        } = stored.extended;
        attach_gates(&mut counters, gates);
        Ok(Self {
            name: stored.name,
            version,
            pause,
            sharing,
            effective_index: stored.effective_index,
            spec: Arc::new(ResourceSpec {
                limits,
                queue: stored.queue,
                lease: stored.lease,
                feedback,
                lanes,
                grants,
                budgets,
                shadow_budgets,
                prices,
                usage_days,
                fail_fast,
                regional_copies,
                uncapped_waits,
            }),
            counters: counters.into(),
            limits_made: stored.limits_made,
            sweep: stored.sweep,
            deleted: stored.deleted,
        })
    }
}
