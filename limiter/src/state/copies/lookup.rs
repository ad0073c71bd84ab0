//! Finds copies by name, and checks their index.

use crate::model::ids::ResourceId;
use crate::state::State;
use crate::state::check::{Broken, ensure};
use crate::state::copies::CopyIndex;

impl State {
    /// The copy of a name, whether or not its budget still exists.
    pub(crate) fn find_copy(&self, name: &str) -> Option<ResourceId> {
        self.indexes.copies.names.get(name).copied()
    }

    /// The copy of a name, unless its budget is gone or this group has taken the name.
    pub(crate) fn usable_copy(&self, name: &str) -> Option<ResourceId> {
        let id = self.find_copy(name)?;
        (!self.records.resources.get(id)?.copy()?.is_gone && !self.defines(name)).then_some(id)
    }

    /// Every copy is indexed, and every amount is in the open report or waits for one.
    pub(crate) fn check_copies(&self) -> Result<(), Broken> {
        let mut index = CopyIndex::default();
        for (id, resource) in self.records.resources.iter() {
            let Some(copy) = resource.copy() else { continue };
            let name = &resource.name;
            ensure(index.names.insert(name.clone(), id).is_none(), || {
                format!("{name}: has two copies")
            })?;
            index.list(id, copy);
            let is_sent = copy.tallies.iter().any(|tally| tally.sent != 0);
            let holds = copy.tallies.len() == resource.counters.len()
                && (copy.in_report.is_some() || !is_sent)
                && (copy.changed.is_some() || !resource.has_unreported());
            ensure(holds, || format!("{name}: its copy would lose an amount"))?;
        }
        let is_open = self.records.meta.reports.opened.is_some();
        ensure(index == self.indexes.copies && (is_open || index.in_report.is_empty()), || {
            "the index of copies is wrong".to_owned()
        })
    }
}
