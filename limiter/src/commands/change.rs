//! Logic shared by the commands that change a resource: idempotency, preconditions and carrying
//! usage over to a new spec.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::caps;
use crate::collections::paged::Paged;
use crate::lease::access::Legacy;
use crate::limit::{Counter, HeldCost};
use crate::model::command::Condition;
use crate::model::event::EventKind;
use crate::model::feedback::FeedbackSpec;
use crate::model::level::Level;
use crate::model::name::{LimitName, RequestId, ResourceName};
use crate::model::outcome::{Outcome, Refusal, Reply};
use crate::model::spec::{Cost, LeaseSpec, LimitSpec, QueueSpec, ResourceSpec};
use crate::model::time::LogTime;
use crate::state::changes::Tracked;
use crate::state::indexes::Retained;
use crate::state::lease::LeaseRecord;
use crate::state::records::{RecordKey, RememberedRequest};
use crate::state::resource::{Resource, ResourceRecord};
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

impl State {
    /// Runs a change at most once per request id. A retry gets the first response; a refused
    /// change is not retained.
    pub(crate) fn once(
        &mut self,
        entry: &mut Entry,
        request: RequestId,
        body: u64,
        change: impl FnOnce(&mut Self, &mut Entry) -> Outcome,
    ) -> Outcome {
        match self.find_retry(&request)? {
            None => change(self, entry).map(|reply| self.remember(entry, request, body, reply)),
            Some(Retained::Change(id)) => match self.records.remembered.get(id) {
                Some(remembered) if remembered.body == body => Ok(remembered.reply.clone()),
                Some(_) | None => Err(Refusal::IdempotencyConflict),
            },
            Some(Retained::Lease(_)) => Err(Refusal::IdempotencyConflict),
        }
    }

    fn remember(&mut self, entry: &Entry, request: RequestId, body: u64, reply: Reply) -> Reply {
        let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
        meta.requests_remembered += 1;
        let id = meta.requests_remembered;

        let request_hash = self.indexes.requests.hash(request.as_str());
        self.indexes.requests.insert(request_hash, Retained::Change(id).number());
        self.indexes.retained_bytes += caps::REMEMBERED_CHANGE_BYTES;
        let remembered = RememberedRequest {
            request,
            body,
            at: entry.now,
            reply: reply.clone(),
            renewed: false,
        };
        self.records
            .remembered
            .insert(id, self.records.changes.create(RecordKey::RememberedRequest(id), remembered));
        reply
    }

    pub(crate) fn check_condition(
        &self,
        found: Option<u64>,
        condition: Condition,
    ) -> Result<(), Refusal> {
        let version =
            found.and_then(|id| self.records.resources.get(id)).map(|resource| resource.version);
        let holds = match condition {
            Condition::Any => true,
            Condition::Absent => version.is_none(),
            Condition::Present => version.is_some(),
            Condition::Version(wanted) => version == Some(wanted),
        };
        if holds { Ok(()) } else { Err(Refusal::VersionConflict { version }) }
    }

    /// Creates a resource without limits. The caller sets its spec next.
    pub(crate) fn create_resource(
        &mut self,
        entry: &Entry,
        name: ResourceName,
    ) -> Result<u64, Refusal> {
        debug_assert!(self.find_resource(&name).is_none(), "a name belongs to one resource");
        if self.records.resources.len() >= caps::RESOURCES_MAX {
            return Err(Refusal::TooManyResources);
        }
        let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
        meta.resources_made += 1;
        let id = meta.resources_made;

        let nothing = ResourceSpec {
            limits: BTreeMap::new(),
            queue: QueueSpec::default(),
            lease: LeaseSpec::default(),
            feedback: FeedbackSpec::default(),
        };
        let record = ResourceRecord {
            name: name.clone(),
            version: 0,
            effective_index: entry.index,
            spec: Arc::new(nothing),
            counters: Box::default(),
            limits_made: 0,
            sweep: None,
            deleted: false,
            pause: None,
        };
        self.indexes.name_index.insert(self.indexes.name_index.hash(name.as_str()), id);
        self.indexes.names.insert(name, id);
        let record = self.records.changes.create(RecordKey::Resource(id), record);
        self.records.resources.insert(id, Resource::from(record));
        Ok(id)
    }

    /// Replaces the spec of a resource. Usage carries over, waiters that can no longer fit are
    /// rejected, and those that now fit are granted.
    pub(crate) fn change_resource(
        &mut self,
        entry: &mut Entry,
        id: u64,
        spec: ResourceSpec,
    ) -> Result<(), Refusal> {
        self.with_resource(entry, id, Legacy::Skips, |state, entry| {
            entry.settle_on_exit = true;
            Ok(state.replace_spec(entry, id, spec)?)
        })
    }

    fn replace_spec(
        &mut self,
        entry: &mut Entry,
        id: u64,
        spec: ResourceSpec,
    ) -> Result<(), InvariantViolation> {
        let level = self.level();
        let spec = self.specs.share(Arc::new(spec));
        let Some(resource) = self.records.resources.get_mut(id) else {
            return Err(InvariantViolation::new("the resource to change is missing"));
        };
        let has_new_dimensions =
            resource.has_waiting() && resource.spec.dimensions() != spec.dimensions();
        let Resource { record, live, .. } = resource;
        let held_cost = |cost: &Cost| held_cost(&live.held, &self.records.leases, cost, level);
        let record = self.records.changes.edit(RecordKey::Resource(id), record);
        let is_tightened = respec(record, spec, entry.now, level, &held_cost);
        record.version += 1;
        record.effective_index = entry.index;
        if is_tightened {
            record.sweep = live.queue.head().map(|_| Box::new((0, 0)));
        }
        let version = record.version;
        entry.emit(resource, EventKind::LimitsChanged { version });

        // The queue sums only the dimensions that are counted, so it is rebuilt: O(waiters).
        if has_new_dimensions {
            for seq in std::mem::take(&mut resource.live.queue).kept_from(0, 0) {
                let Some(lease) = self.records.leases.get_mut(seq) else { continue };
                // A new limit on `input_tokens` must also count the waiters that sent `input`.
                let load = lease.load.aliased(|name| resource.spec.counts(name));
                if level.aliases_dimensions() && load != lease.load {
                    self.records.changes.edit(RecordKey::Lease(seq), lease).load = load;
                }
                resource.push_waiter(seq, lease);
            }
        }
        Ok(())
    }
}

/// Converts the counters to a new spec. Returns true if a load may have become impossible.
fn respec(
    record: &mut ResourceRecord,
    spec: Arc<ResourceSpec>,
    now: LogTime,
    level: Level,
    held_cost: &impl Fn(&Cost) -> HeldCost,
) -> bool {
    let mut is_tightened = false;
    let before = std::mem::replace(&mut record.spec, spec);
    let counters = std::mem::take(&mut record.counters);
    let mut known: BTreeMap<_, _> = before
        .limits
        .iter()
        .zip(counters)
        .map(|((name, before), counter)| (name, (before, counter)))
        .collect();

    let mut counter_of = |(name, spec): (&LimitName, &LimitSpec)| {
        // Usage counted under one cost means nothing under another.
        let carried = known.remove(name).filter(|(before, _)| {
            before.cost == spec.cost || !spec.rule.is_rate() || !level.bounds_carry_over()
        });
        let Some((before, mut counter)) = carried else {
            is_tightened = true;
            record.limits_made += 1;
            return Counter::new(record.limits_made, spec, now, held_cost);
        };
        is_tightened |= spec.max_cost() < before.max_cost() || spec.cost != before.cost;
        counter.respec(before, spec, now, held_cost);
        if level.bounds_carry_over() {
            counter.cap_backlog(spec.rule);
        }
        counter
    };
    record.counters = record.spec.limits.iter().map(&mut counter_of).collect();
    is_tightened
}

/// Sums the cost of the held leases. O(held), so it is used only when limits change.
fn held_cost(
    held: &BTreeSet<u64>,
    leases: &Paged<Tracked<LeaseRecord>>,
    cost: &Cost,
    level: Level,
) -> HeldCost {
    let costs = held.iter().filter_map(|seq| leases.get(*seq)).map(|lease| lease.load.cost(cost));
    let sum: u128 = costs.map(u128::from).sum();
    HeldCost(if level.bounds_carry_over() { sum } else { sum.min(u64::MAX.into()) })
}
