//! Creates a resource, replaces its spec and deletes it, keeping its leases and lanes in step.

use std::sync::Arc;

use crate::model::event::EventKind;
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::name::ResourceName;
use crate::model::outcome::Refusal;
use crate::model::spec::{Cost, ResourceSpec};
use crate::model::time::LogTime;
use crate::state::calendar::Periods;
use crate::state::resource::{Resource, ResourceRecord, Role};
use crate::state::respec::held_cost;
use crate::state::store::records::RecordKey;
use crate::state::templates::OwnFields;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

impl State {
    /// Creates a resource without limits. The caller sets its spec next.
    pub(crate) fn create_resource(
        &mut self,
        entry: &Entry,
        name: ResourceName,
        role: Role,
    ) -> Result<ResourceId, Refusal> {
        debug_assert!(self.find_resource(&name).is_none(), "a name belongs to one resource");
        if self.records.resources.count() >= self.resources_max() {
            return Err(Refusal::TooManyResources);
        }
        let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
        meta.resources_made += 1;
        let id = ResourceId(meta.resources_made);

        let record = ResourceRecord::without_limits(name, entry.index, role);
        self.indexes.add_resource(id, &record);
        let record = self.records.changes.create(id.key(), record);
        self.records.resources.insert(id, Resource::from(record));
        Ok(id)
    }

    /// Gives a resource that is not an instance a new spec, with the next version by default.
    pub(crate) fn replace_spec(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        spec: Arc<ResourceSpec>,
        version: Option<u64>,
    ) -> Result<(), InvariantViolation> {
        let before = self.records.resource(id)?.spec.clone();
        self.add_calendars(&spec);
        self.remove_calendars(&before);
        let periods = self.periods_of(&spec);
        self.convert(id, spec, entry.now, &periods)?;

        let record = self.records.edit_resource(id)?;
        record.version = version.unwrap_or(record.version + 1);
        record.effective_index = entry.index;
        let version = record.version;
        entry.emit(self.records.resource(id)?, EventKind::LimitsChanged { version });
        Ok(())
    }

    /// Carries the usage and the waiters of a resource over to a spec, as of the time `at`.
    pub(crate) fn convert(
        &mut self,
        id: ResourceId,
        spec: Arc<ResourceSpec>,
        at: LogTime,
        periods: &Periods,
    ) -> Result<(), InvariantViolation> {
        let level = self.level();
        let Some(resource) = self.records.resources.get_mut(id) else {
            return Err(InvariantViolation::new("the resource to change is missing"));
        };
        let before = resource.spec.clone();
        let has_new_dimensions = resource.has_waiting() && before.dimensions() != spec.dimensions();
        let Resource { record, live, .. } = resource;
        let held_cost = |cost: &Cost| held_cost(&live.held, &self.records.leases, cost, level);
        let record = self.records.changes.edit(id.key(), record);
        if record.respec(spec, at, level, &held_cost) {
            record.sweep = live.queue.head().map(|_| Box::new((0, LeaseSeq::FIRST)));
        }
        record.enter_periods(&record.missed_periods(periods));

        // The queue sums only the dimensions that are counted, so it is rebuilt: O(waiters).
        if has_new_dimensions {
            for seq in std::mem::take(&mut resource.live.queue).kept_from(0, LeaseSeq::FIRST) {
                let Some(lease) = self.records.leases.get_mut(seq) else { continue };
                // A new limit on `input_tokens` must also count the waiters that sent `input`.
                let load = resource.spec.spell(&lease.load);
                if level.aliases_dimensions() && load != lease.load && lease.pool().is_none() {
                    self.records.changes.edit(seq.key(), lease).load = load;
                }
                resource.push_waiter(seq, lease);
            }
        }
        self.recount_held_costs(id)?;
        self.respec_lanes(at, id, &before)
    }

    /// Changes the relation of a resource to templates.
    pub(crate) fn set_role(
        &mut self,
        id: ResourceId,
        role: Role,
    ) -> Result<(), InvariantViolation> {
        self.indexes.remove_role(id, self.records.resource(id)?);
        let record = self.records.edit_resource(id)?;
        record.edit_sharing(|sharing| sharing.role = role);
        self.indexes.add_role(id, record);
        Ok(())
    }

    /// Replaces the own fields of a resource, but not its spec.
    pub(crate) fn set_own(
        &mut self,
        id: ResourceId,
        own: Option<OwnFields>,
    ) -> Result<(), InvariantViolation> {
        let own =
            own.map(|own| OwnFields { definition: self.definitions.share(own.definition), ..own });
        let record = self.records.edit_resource(id)?;
        self.indexes.own.remove(id, record);
        record.edit_sharing(|sharing| sharing.own = own.map(Box::new));
        self.indexes.own.add(id, record);
        Ok(())
    }

    /// Frees the name of a resource. Advancing then ends its leases and removes it.
    pub(crate) fn mark_deleted(&mut self, id: ResourceId) -> Result<(), InvariantViolation> {
        let record = self.records.edit_resource(id)?;
        record.deleted = true;
        self.indexes.remove_resource(id, record);
        if record.instance().is_none() {
            let spec = record.spec.clone();
            self.remove_calendars(&spec);
        }
        Ok(())
    }
}
