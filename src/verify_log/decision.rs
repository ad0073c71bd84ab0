//! The decisions of a log, as `ratequeue log dump` prints them.

use std::collections::{BTreeMap, HashMap};

use ratequeue_limiter::{
    BlockEvent, BudgetEvent, Command, Cost, Event, EventKind, GrantPath, LeaseId, LimitName, Load,
    NamePattern, Release, ResourceName, Rule, State, Units,
};
use ratequeue_raft::Replayed;
use serde::{Serialize, Serializer};

/// The releases of one entry.
type Usage<'a> = HashMap<LeaseId, &'a Release>;

/// The usage that a release reported for the limits of its resource.
#[derive(Debug, Clone)]
pub struct FinalUsage(Option<Box<Release>>);

impl FinalUsage {
    /// The report that corrects a limit with this rule, if any.
    #[must_use]
    pub fn under(&self, rule: Rule) -> Option<&Load> {
        let Release { used, counted, counted_window_ms, .. } = self.0.as_deref()?;
        let is_covered = counted_window_ms.is_none_or(|ms| rule.window_ms() <= Some(ms));
        counted.as_ref().filter(|_| is_covered).or(used.as_ref())
    }
}

/// A decision.
#[derive(Debug, Clone, Serialize)]
pub struct Decision {
    /// The entry that decided it.
    pub index: u64,
    /// The term of the entry.
    pub term: u64,
    /// True if the node knew that the entry was committed.
    pub committed: bool,
    /// Log time, in microseconds.
    pub time_us: u64,
    /// The resource.
    #[serde(serialize_with = "text")]
    pub resource: ResourceName,
    /// The lane of the request, unless it is the default one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lane: Option<String>,
    /// The `match` of the template, if the resource is an instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub template: Option<NamePattern>,
    /// The details.
    #[serde(flatten)]
    pub kind: DecisionKind,
}

/// The kind of a decision, with its details.
#[derive(Debug, Clone, Serialize)]
#[serde(tag = "decision", rename_all = "snake_case")]
pub enum DecisionKind {
    /// A lease joined the queue.
    Queued {
        /// The lease.
        #[serde(skip)]
        id: LeaseId,
        /// The lease id as the API shows it.
        lease: String,
        /// The idempotency key of the acquire.
        request: Option<String>,
    },
    /// A lease was granted.
    Granted {
        /// The lease.
        #[serde(skip)]
        id: LeaseId,
        /// The lease id as the API shows it.
        lease: String,
        /// The idempotency key of the acquire.
        request: Option<String>,
        /// The load; unknown if the resource was deleted in the same entry.
        #[serde(serialize_with = "optional_load")]
        load: Option<Load>,
        /// Its fencing token.
        fencing_token: u64,
        /// Time in the queue, in microseconds.
        waited_us: u64,
        /// For a permit of a block: `fast`, `fast_duplicate` or `adopted`.
        #[serde(skip_serializing_if = "is_committed", serialize_with = "path_as_text")]
        path: GrantPath,
    },
    /// A lease ended.
    Ended {
        /// The lease.
        #[serde(skip)]
        id: LeaseId,
        /// The lease id as the API shows it.
        lease: String,
        /// The end state, such as `released` or `expired`.
        state: &'static str,
        /// The refunds by limit.
        refunded: BTreeMap<String, u64>,
        /// The debits by limit.
        debited: BTreeMap<String, u64>,
        /// The usage that its release reported for the limits of its resource.
        #[serde(skip)]
        used: FinalUsage,
        /// The spend of a released or expired lease with prices.
        #[serde(skip_serializing_if = "Option::is_none")]
        spend: Option<u64>,
        /// The budget that rejected it, if any.
        #[serde(skip_serializing_if = "Option::is_none")]
        budget: Option<String>,
    },
    /// An acquire was refused, and left no lease.
    Refused {
        /// Its scalar load.
        load: u64,
        /// The budget that rejected it, if any.
        #[serde(skip_serializing_if = "Option::is_none")]
        budget: Option<String>,
    },
    /// The limits were changed.
    LimitsChanged {
        /// The new version.
        version: u64,
    },
    /// The resource was deleted.
    Deleted,
    /// A lease was debited other than at its end.
    Debited(Correction),
    /// More of a released lease's unused units were refunded to buckets with overdraft.
    Refunded(Correction),
    /// Limits were debited to match what the provider has left.
    Observed(Correction),
    /// The rate charges of a late grant were refunded. The lease keeps its slots.
    Deferred(Correction),
    /// A deferred lease was charged its full cost under every rate limit.
    Recharged {
        /// The lease.
        #[serde(skip)]
        id: LeaseId,
        /// The lease id as the API shows it.
        lease: String,
    },
    /// A holder reported that its work failed or was throttled.
    Reported {
        /// The lease.
        #[serde(skip)]
        id: LeaseId,
        /// The lease id as the API shows it.
        lease: String,
        /// `failed` or `throttled`.
        outcome: &'static str,
        /// The delay that the provider asked for.
        retry_after_ms: Option<u64>,
    },
    /// A pause began or changed.
    Paused {
        /// The time left, rounded up; `None` until a resume.
        remaining_ms: Option<u64>,
        /// `manual` or `throttled`.
        cause: &'static str,
    },
    /// A load or a usage report was a map that no limit counts.
    UsageWarning,
    /// A pause ended.
    Resumed,
    /// A pool's lease left this queue without ending here.
    Withdrawn {
        /// The lease id as the API shows it.
        lease: String,
    },
    /// The pace of a limit changed.
    Paced {
        /// The limit.
        limit: String,
        /// The new pace; `None` if it is the quota.
        pace: Option<u64>,
        /// The reason why it is below the quota.
        cause: Option<&'static str>,
    },
    /// An administrator set the usage of a limit, or of a lane's ceiling in it.
    UsageSet {
        /// The limit.
        limit: String,
        /// The new usage.
        used: u64,
    },
    /// A block of fast grants changed.
    #[serde(untagged)]
    Block(BlockDecision),
    /// A budget was charged or corrected, or a request was over one.
    #[serde(untagged)]
    Budget(BudgetDecision),
}

/// An effect on a budget.
#[derive(Debug, Clone, Serialize)]
#[serde(tag = "decision", rename_all = "snake_case")]
pub enum BudgetDecision {
    /// The resource was charged as a budget of a lease.
    BudgetCharged {
        /// The lease.
        #[serde(skip)]
        id: LeaseId,
        /// The lease id as the API shows it.
        lease: String,
        /// The units by limit.
        units: BTreeMap<String, u64>,
        /// True for a shadow budget that would have rejected the lease.
        over: bool,
    },
    /// Such a charge was corrected.
    BudgetCorrected {
        /// The lease.
        #[serde(skip)]
        id: LeaseId,
        /// The lease id as the API shows it.
        lease: String,
        /// The refunds by limit.
        refunded: BTreeMap<String, u64>,
        /// The debits by limit.
        debited: BTreeMap<String, u64>,
    },
    /// A budget of the resource rejected a request, or would have rejected a grant.
    OverBudget {
        /// The budget as it is configured.
        entry: String,
        /// True for a shadow budget.
        shadow: bool,
    },
    /// A regional copy followed its global budget, or a global budget received a region's report.
    BudgetSynced {
        /// The usage afterwards, by limit.
        used: BTreeMap<String, u64>,
    },
}

/// A step in the life of a block, which the lease number of its first permit identifies.
#[derive(Debug, Clone, Serialize)]
#[serde(tag = "decision", rename_all = "snake_case")]
pub enum BlockDecision {
    /// A node reserved capacity. The optional fields are unknown if the resource was deleted in the
    /// same entry.
    BlockOpened {
        /// The block.
        block: u64,
        /// The amounts by cost. That of `one` is the number of permits.
        #[serde(serialize_with = "units_by_cost")]
        units: Units,
        /// The node that holds it.
        node: Option<u64>,
        /// The fencing token of its first permit.
        first_token: Option<u64>,
        /// The longest TTL of a permit.
        ttl_ms: Option<u64>,
    },
    /// An adopted permit was settled, and charged under every rate limit.
    SettledLate {
        /// The lease.
        #[serde(skip)]
        id: LeaseId,
        /// The lease id as the API shows it.
        lease: String,
        /// The load.
        #[serde(serialize_with = "load_as_in_api")]
        load: Load,
        /// The units by limit that were not charged, because its release had debited them.
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        credited: BTreeMap<String, u64>,
    },
    /// The block was not closed in time, so the rest of it was charged.
    BlockWrittenOff {
        /// The block.
        block: u64,
        /// The debits by limit.
        units: BTreeMap<String, u64>,
    },
    /// The block was closed or has run out.
    BlockEnded {
        /// The block.
        block: u64,
        /// The units of its write-off that a late close has refunded, by limit.
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        refunded: BTreeMap<String, u64>,
    },
}

/// A refund or a debit on behalf of a lease.
#[derive(Debug, Clone, Serialize)]
pub struct Correction {
    /// The lease.
    #[serde(skip)]
    pub id: LeaseId,
    /// The lease id as the API shows it.
    pub lease: String,
    /// The units by limit.
    pub units: BTreeMap<String, u64>,
}

impl Decision {
    /// The decisions of an entry, in order. `state` is the state after it.
    pub fn all(group: &str, replayed: &Replayed, state: &State) -> Vec<Self> {
        // The first release of a lease ends it. Its retries have the same outcome.
        let mut usage = Usage::new();
        for (command, outcome) in replayed.commands.iter().zip(&replayed.applied.outcomes) {
            if let (Command::Release(release), Ok(_)) = (command, outcome) {
                usage.entry(release.lease).or_insert(release);
            }
        }

        let of = |event: &Event| Self {
            index: replayed.id.index,
            term: replayed.id.term,
            committed: replayed.is_committed,
            time_us: state.now().0,
            resource: event.resource.clone(),
            lane: event.lane.as_ref().map(ToString::to_string),
            template: event.pattern.clone(),
            kind: DecisionKind::of(group, event, &usage, state),
        };
        replayed.applied.events.iter().map(of).collect()
    }
}

impl DecisionKind {
    fn of(group: &str, event: &Event, usage: &Usage<'_>, state: &State) -> Self {
        let shown = |id: LeaseId| format!("{group}.{id}");
        let request = |id: LeaseId| state.request(id).map(|key| key.as_str().to_owned());
        let correction = |id: &LeaseId, units: &[(LimitName, u64)]| Correction {
            id: *id,
            lease: shown(*id),
            units: amounts(units),
        };

        match &event.kind {
            EventKind::Queued { lease, .. } => {
                Self::Queued { id: *lease, lease: shown(*lease), request: request(*lease) }
            }
            EventKind::Granted { lease, fencing_token, waited_us, path, .. } => Self::Granted {
                id: *lease,
                lease: shown(*lease),
                request: request(*lease),
                load: state.lease(*lease, state.now()).map(|view| view.load),
                fencing_token: *fencing_token,
                waited_us: *waited_us,
                path: *path,
            },
            EventKind::Ended { lease, state: end, corrections, details, .. } => {
                let corrections = corrections.as_deref();
                Self::Ended {
                    id: *lease,
                    lease: shown(*lease),
                    state: end.as_str(),
                    refunded: corrections.map(|c| amounts(&c.refunded)).unwrap_or_default(),
                    debited: corrections.map(|c| amounts(&c.debited)).unwrap_or_default(),
                    used: FinalUsage(usage.get(lease).map(|&release| release.clone().into())),
                    spend: details.as_ref().and_then(|details| details.spend),
                    budget: details.as_ref().and_then(|details| details.budget.clone()),
                }
            }
            EventKind::Refused { load, budget, .. } => {
                Self::Refused { load: *load, budget: budget.clone() }
            }
            EventKind::LimitsChanged { version } => Self::LimitsChanged { version: *version },
            EventKind::Deleted => Self::Deleted,
            EventKind::Debited { lease, debited } => Self::Debited(correction(lease, debited)),
            EventKind::Observed { lease, debited } => Self::Observed(correction(lease, debited)),
            EventKind::Deferred { lease, refunded } => Self::Deferred(correction(lease, refunded)),
            EventKind::Refunded { lease, refunded } => Self::Refunded(correction(lease, refunded)),
            EventKind::Recharged { lease } => Self::Recharged { id: *lease, lease: shown(*lease) },
            EventKind::Reported { lease, outcome, retry_after_ms } => Self::Reported {
                id: *lease,
                lease: shown(*lease),
                outcome: outcome.as_str(),
                retry_after_ms: *retry_after_ms,
            },
            EventKind::Paused(pause) => {
                Self::Paused { remaining_ms: pause.remaining_ms, cause: pause.cause.as_str() }
            }
            EventKind::UsageWarning => Self::UsageWarning,
            EventKind::Resumed => Self::Resumed,
            EventKind::UsageSet { limit, used } => {
                Self::UsageSet { limit: limit.to_string(), used: *used }
            }
            EventKind::Paced { limit, pace, cause } => {
                let cause = cause.map(|cause| cause.as_str());
                Self::Paced { limit: limit.to_string(), pace: *pace, cause }
            }
            EventKind::Withdrawn { lease } => Self::Withdrawn { lease: shown(*lease) },
            EventKind::Budget(effect) => Self::Budget(BudgetDecision::of(group, effect)),
            EventKind::Block(step) => {
                Self::Block(BlockDecision::of(group, &event.resource, step, state))
            }
        }
    }
}

impl BudgetDecision {
    fn of(group: &str, effect: &BudgetEvent) -> Self {
        match effect {
            BudgetEvent::Charged { lease, charged, is_over } => Self::BudgetCharged {
                id: *lease,
                lease: format!("{group}.{lease}"),
                units: amounts(charged),
                over: *is_over,
            },
            BudgetEvent::Corrected { lease, corrections } => Self::BudgetCorrected {
                id: *lease,
                lease: format!("{group}.{lease}"),
                refunded: amounts(&corrections.refunded),
                debited: amounts(&corrections.debited),
            },
            BudgetEvent::Over { entry, is_shadow } => {
                Self::OverBudget { entry: entry.to_string(), shadow: *is_shadow }
            }
            BudgetEvent::Synced { used, .. } => Self::BudgetSynced { used: amounts(used) },
        }
    }
}

impl BlockDecision {
    fn of(group: &str, resource: &ResourceName, step: &BlockEvent, state: &State) -> Self {
        match step {
            BlockEvent::Opened { block, units } => {
                let blocks = state.blocks_of(resource);
                let view = blocks.iter().find(|view| view.id == *block);
                Self::BlockOpened {
                    block: *block,
                    units: units.clone(),
                    node: view.map(|view| view.node),
                    first_token: view.map(|view| view.first_token),
                    ttl_ms: view.map(|view| view.ttl_ms),
                }
            }
            BlockEvent::SettledLate { lease, load, credited } => Self::SettledLate {
                id: *lease,
                lease: format!("{group}.{lease}"),
                load: load.clone(),
                credited: amounts(credited),
            },
            BlockEvent::WrittenOff { block, debited } => {
                Self::BlockWrittenOff { block: *block, units: amounts(debited) }
            }
            BlockEvent::Ended { block, refunded } => {
                Self::BlockEnded { block: *block, refunded: amounts(refunded) }
            }
        }
    }
}

fn amounts(amounts: &[(LimitName, u64)]) -> BTreeMap<String, u64> {
    amounts.iter().map(|(limit, amount)| (limit.to_string(), *amount)).collect()
}

/// The name of a cost in the API.
#[must_use]
pub fn cost_name(cost: &Cost) -> &str {
    match cost {
        Cost::One => "one",
        Cost::Load => "load",
        Cost::Dimension(name) => name.as_str(),
    }
}

/// The name of a grant's path in a dump.
#[must_use]
pub fn path_name(path: GrantPath) -> &'static str {
    match path {
        GrantPath::Committed => "committed",
        GrantPath::Fast => "fast",
        GrantPath::FastDuplicate => "fast_duplicate",
        GrantPath::Adopted => "adopted",
    }
}

fn is_committed(path: &GrantPath) -> bool {
    !path.is_fast()
}

fn path_as_text<S: Serializer>(path: &GrantPath, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(path_name(*path))
}

fn units_by_cost<S: Serializer>(units: &Units, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(units.iter().map(|(cost, amount)| (cost_name(cost), amount)))
}

fn text<S: Serializer>(value: &impl ToString, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&value.to_string())
}

fn optional_load<S: Serializer>(load: &Option<Load>, serializer: S) -> Result<S::Ok, S::Error> {
    match load {
        None => serializer.serialize_none(),
        Some(load) => load_as_in_api(load, serializer),
    }
}

/// A number, or an object with a number for each dimension, as in the API.
fn load_as_in_api<S: Serializer>(load: &Load, serializer: S) -> Result<S::Ok, S::Error> {
    match load {
        Load::Scalar(units) => serializer.serialize_u64(*units),
        Load::Map(map) => {
            serializer.collect_map(map.iter().map(|(name, units)| (name.as_str(), units)))
        }
    }
}
