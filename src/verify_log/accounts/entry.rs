//! The entry that is being verified, and the definitions that were in force during it.

use std::collections::HashMap;
use std::sync::Arc;

use ratequeue_limiter::{
    BudgetEvent, CurrentPeriod, Event, EventKind, LEVEL_EDITS, LEVEL_ENDINGS, LEVEL_FEES,
    LimitSpec, Prices, ResourceName, ResourceSpec, ResourceUsage, ResourceView, State,
};

use super::prices::with_free_load;

/// The log indexes of the changes that can have affected a name. Equal versions mean that no
/// operator has changed, deleted or set the usage of it in between.
pub type Version = [u64; 3];

/// The log indexes of the latest changes by operators, and by other regions.
#[derive(Debug, Default)]
pub struct Changes {
    changed: HashMap<ResourceName, u64>,
    deleted: HashMap<ResourceName, u64>,
    /// The instances of a deleted template follow it without an event.
    template_deleted: u64,
}

impl Changes {
    pub fn record(&mut self, index: u64, Event { resource, kind, .. }: &Event) {
        if *kind == EventKind::Deleted && resource.is_template() {
            self.template_deleted = index;
        } else if *kind == EventKind::Deleted {
            self.deleted.insert(resource.clone(), index);
            self.changed.insert(resource.clone(), index);
        } else if let EventKind::LimitsChanged { .. }
        | EventKind::UsageSet { .. }
        | EventKind::Budget(BudgetEvent::Synced { .. }) = kind
        {
            self.changed.insert(resource.clone(), index);
        }
    }
}

/// A log entry.
#[derive(Clone, Copy)]
pub struct Entry<'a> {
    pub index: u64,
    /// The state after it.
    pub state: &'a State,
    /// The changes up to its end.
    pub changes: &'a Changes,
    /// True if it may have reset a calendar, or moved the end of a period.
    pub reports_period: bool,
    /// The feature level before it.
    pub level_before: u32,
}

impl Entry<'_> {
    fn view(&self, name: &ResourceName) -> Option<ResourceView> {
        let own = self.state.resource(name).or_else(|| self.state.template_of(name));
        own.or_else(|| Some(self.state.copy_of(name)?.0))
    }

    /// The usage of a resource or of a regional copy after the entry, if it exists.
    pub fn usage(&self, name: &ResourceName) -> Option<ResourceUsage> {
        self.state.usage(name, self.state.now()).or_else(|| Some(self.state.copy_of(name)?.1))
    }

    /// Returns true if a resource or a regional copy has the name after the entry.
    pub fn exists(&self, name: &ResourceName) -> bool {
        self.state.has_resource(name) || self.state.copy_of(name).is_some()
    }

    /// Returns true if leases can be unused or estimated, and a late report sets the bill.
    pub fn knows_endings(&self) -> bool {
        self.state.feature_level() >= LEVEL_ENDINGS
    }

    /// Returns true if a bill has a measured and an estimated part, and rows keep its items.
    pub fn itemizes(&self) -> bool {
        self.state.feature_level() >= LEVEL_EDITS
    }

    /// The prices of a resource, with the one that is implied at this feature level.
    pub fn prices(&self, spec: &ResourceSpec) -> Prices {
        let knows_fees = self.state.feature_level() >= LEVEL_FEES;
        if knows_fees { with_free_load(&spec.prices) } else { spec.prices.clone() }
    }

    pub fn version(&self, name: &ResourceName) -> Version {
        let view = self.view(name);
        let is_ordinary = self.state.has_resource(name) && !self.state.is_instance(name);
        [
            view.map_or(0, |view| view.effective_index),
            self.changes.changed.get(name).copied().unwrap_or(0),
            if is_ordinary { 0 } else { self.changes.template_deleted },
        ]
    }

    /// Returns true if the name had one definition, or none, throughout the entry.
    pub fn is_stable(&self, name: &ResourceName) -> bool {
        !self.version(name).contains(&self.index)
    }

    /// The definition of a resource after the entry, or that of its template.
    pub fn last_spec(&self, name: &ResourceName) -> Option<Arc<ResourceSpec>> {
        self.view(name).map(|view| view.spec)
    }

    /// The definition that was in force throughout the entry, if any.
    pub fn spec(&self, name: &ResourceName) -> Option<Arc<ResourceSpec>> {
        self.last_spec(name).filter(|_| self.is_stable(name))
    }

    /// Returns true if a resource was deleted between an earlier entry and this one.
    pub fn was_deleted_after(&self, name: &ResourceName, index: u64) -> bool {
        self.changes.deleted.get(name).is_some_and(|at| index < *at && *at < self.index)
    }

    /// The period of a calendar limit after the entry.
    pub fn period(&self, limit: &LimitSpec) -> Option<&CurrentPeriod> {
        self.state.periods().get(&limit.calendar()?)
    }
}
