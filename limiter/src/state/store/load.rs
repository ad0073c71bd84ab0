//! Rebuilds a state from its records.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::collections::shared::Shared;
use crate::model::definition::Definition;
use crate::model::spec::ResourceSpec;
use crate::state::State;
use crate::state::store::indexes::Indexes;
use crate::state::store::records::{ChangeReply, Record, RecordChanges, RecordKey, Records};
use crate::state::violation::Inconsistent;

/// Rebuilds a state from records that may arrive in any order.
#[derive(Debug)]
pub struct Loader {
    records: Records,
    specs: Shared<ResourceSpec>,
    definitions: Shared<Definition>,
    seed: u64,
}

impl Default for Loader {
    fn default() -> Self {
        Self::seeded(0)
    }
}

impl Loader {
    /// Creates a loader with a hash seed (see [`State::seeded`]).
    #[must_use]
    pub fn seeded(seed: u64) -> Self {
        let records = Records::unloaded(RecordChanges::default());
        Self { records, specs: Shared::default(), definitions: Shared::default(), seed }
    }

    /// Adds one record.
    ///
    /// # Errors
    /// [`Inconsistent`] if its kind does not match its key, or the key is a duplicate.
    pub fn record(&mut self, key: RecordKey, mut record: Record) -> Result<(), Inconsistent> {
        if let Some(spec) = spec_in(&mut record) {
            *spec = self.specs.share(spec.clone());
        }
        if let Record::Resource(resource) = &mut record
            && let Some(own) = resource.sharing.as_mut().and_then(|sharing| sharing.own.as_mut())
        {
            own.definition = self.definitions.share(own.definition.clone());
        }
        let twice = self.records.load(key, record)?;
        if twice { Err(Inconsistent(format!("duplicate record for {key:?}"))) } else { Ok(()) }
    }

    /// The digest of the records so far.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.records.changes.digest()
    }

    /// Builds the derived state.
    ///
    /// # Errors
    /// [`Inconsistent`] if a record refers to a missing one.
    pub fn finish(self) -> Result<State, Inconsistent> {
        let Self { mut records, specs, definitions, seed } = self;
        if records.meta.is_absent() {
            return Err(Inconsistent("the meta record is missing".to_owned()));
        }

        let indexes = Indexes::of(&mut records, seed)?;
        let mut state = State { records, indexes, specs, definitions, defects: 0 };
        state.link_lanes()?;
        for id in state.records.blocks.keys().copied().collect::<Vec<_>>() {
            state.list_block(id);
        }
        state.reschedule_all();
        Ok(state)
    }
}

/// The spec in a resource record, or in the retained response to a change.
fn spec_in(record: &mut Record) -> Option<&mut Arc<ResourceSpec>> {
    if let Record::Resource(resource) = record {
        return Some(&mut resource.spec);
    }
    let Record::RememberedRequest(change) = record else { return None };
    let (ChangeReply::Put { resource, .. } | ChangeReply::Patched(resource)) = &mut change.reply
    else {
        return None;
    };
    Arc::get_mut(resource).map(|resource| &mut resource.spec)
}

impl State {
    /// Rebuilds the derived state of the lanes.
    fn link_lanes(&mut self) -> Result<(), Inconsistent> {
        let lanes: Vec<_> =
            self.records.lanes.iter().map(|(id, lane)| (id, lane.resource)).collect();
        for (id, resource) in &lanes {
            let missing = || Inconsistent(format!("the resource of lane {id} is missing"));
            let live = &mut self.records.resources.get_mut(*resource).ok_or_else(missing)?.live;
            let order = live.lanes.get_or_insert_default();
            order.all.insert(*id);
            self.indexes.crowded.extend(order.is_crowded().then_some(*resource));
            let lane = self.records.lanes.get(*id).ok_or_else(missing)?;
            self.indexes.lanes.insert(self.lane_hash(*resource, &lane.name), id.0);
        }
        if lanes.is_empty() {
            return Ok(());
        }

        let live = self.records.leases.iter().filter(|(_, lease)| !lease.is_ended());
        for (seq, lease) in live {
            for resource in lease.places() {
                let id = self.lane_id(resource, lease.lane());
                if let Some(lane) = id.and_then(|id| self.records.lanes.get_mut(id)) {
                    lane.add(seq, lease);
                }
            }
        }
        lanes.iter().for_each(|(id, _)| _ = self.relist_lane(*id));
        let resources: BTreeSet<_> = lanes.into_iter().map(|(_, resource)| resource).collect();
        resources.into_iter().for_each(|id| _ = self.index_reserves(id));
        Ok(())
    }

    /// Rebuilds a state from its records, in any order.
    ///
    /// # Errors
    /// [`Inconsistent`] if a record does not match its key, is a duplicate, or refers to a missing
    /// one.
    pub fn from_records(
        records: impl IntoIterator<Item = (RecordKey, Record)>,
    ) -> Result<Self, Inconsistent> {
        let mut loader = Loader::default();
        for (key, record) in records {
            loader.record(key, record)?;
        }
        loader.finish()
    }
}
