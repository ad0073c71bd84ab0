//! The indexes of definitions that follow templates.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ids::ResourceId;
use crate::model::name::ResourceName;
use crate::state::resource::ResourceRecord;

/// The indexes of the records with own fields.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct OwnIndex {
    pub followers: BTreeMap<ResourceName, ResourceId>,
    /// Followers and templates, by the number of their last edit.
    pub edited: BTreeSet<(u64, ResourceId)>,
    /// The number of followers of each plan that has any.
    pub members: BTreeMap<ResourceName, u64>,
    /// The number of templates without a `match`.
    pub plans: usize,
}

impl OwnIndex {
    pub fn add(&mut self, id: ResourceId, record: &ResourceRecord) {
        let Some(own) = record.own() else { return };
        self.edited.insert((own.edited, id));
        self.plans += usize::from(record.is_plan());
        if !record.name.is_template() {
            self.followers.insert(record.name.clone(), id);
        }
        if let Some(plan) = &own.plan {
            *self.members.entry(plan.clone()).or_default() += 1;
        }
    }

    pub fn remove(&mut self, id: ResourceId, record: &ResourceRecord) {
        let Some(own) = record.own() else { return };
        self.edited.remove(&(own.edited, id));
        self.plans = self.plans.saturating_sub(record.is_plan().into());
        self.followers.remove(&record.name);
        let Some(plan) = &own.plan else { return };
        match self.members.get_mut(plan) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => _ = self.members.remove(plan),
        }
    }
}
