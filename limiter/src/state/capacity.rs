//! The tables that fill with time, and the space that is left in them.

use crate::caps;
use crate::model::api_key::ApiKey;
use crate::model::name::ResourceName;
use crate::state::State;

/// A bounded table of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Table {
    /// Resources of every role.
    Resources,
    /// The names of the cluster. Only the global group has any.
    Names,
    /// The templates of the group, or in the global group those of the cluster.
    Templates,
    /// Instances and copies.
    Instances,
    /// The lanes in use.
    Lanes,
    /// The lanes of the resource that has the most, if any has [`caps::LANES_CROWDED`].
    LanesOf(Option<ResourceName>),
    /// Pairs of a period and a time zone.
    Calendars,
    /// Waiting and held leases, and permits.
    Leases,
    /// Rows of daily usage.
    DailyRows,
    /// Rows of monthly usage.
    MonthlyRows,
    /// The API keys that a new one cannot evict.
    ApiKeys,
}

/// The occupancy of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Capacity {
    /// The table.
    pub table: Table,
    /// Its entries. A few kinds of entry are admitted beyond `max`.
    pub used: u64,
    /// Its bound.
    pub max: u64,
}

impl State {
    /// The occupancy of every table at the Unix time `now_ms`. O(API keys + crowded resources).
    #[must_use]
    pub fn capacities(&self, now_ms: u64) -> [Capacity; 11] {
        let (records, indexes) = (&self.records, &self.indexes);
        let crowded = indexes.crowded.iter().filter_map(|id| {
            let resource = records.resources.get(*id)?;
            Some((resource.live.lanes.as_ref()?.all.len(), &resource.name))
        });
        let (lanes, fullest) = crowded.max().unzip();
        let templates = indexes.templates.len().max(indexes.claimed_prefixes.len());
        let keys = self.all_api_keys().filter(|key| !key.is_evictable(now_ms)).count();
        let permits = usize::try_from(indexes.permits).unwrap_or_default();
        [
            (Table::Resources, records.resources.count(), self.resources_max()),
            (Table::Names, indexes.claimed.len(), caps::CLAIMS_MAX),
            (Table::Templates, templates, caps::TEMPLATES_MAX),
            (Table::Instances, self.instances_and_copies(), caps::INSTANCES_MAX),
            (Table::Lanes, records.lanes.len(), caps::LANES_MAX),
            (Table::LanesOf(fullest.cloned()), lanes.unwrap_or(0), caps::LANES_PER_RESOURCE_MAX),
            (Table::Calendars, self.periods().len(), caps::CALENDARS_MAX),
            (Table::Leases, self.leases_live() + permits, caps::LEASES_LIVE_MAX),
            (Table::DailyRows, self.usage_rows(), caps::USAGE_ROWS_MAX),
            (Table::MonthlyRows, self.monthly_rows(), caps::MONTHLY_ROWS_MAX),
            (Table::ApiKeys, keys, caps::API_KEYS_MAX),
        ]
        .map(|(table, used, max)| Capacity { table, used: used as u64, max: max as u64 })
    }

    /// All API keys, including expired and revoked ones.
    pub fn all_api_keys(&self) -> impl Iterator<Item = &ApiKey> {
        self.records.api_keys.values().map(|key| &**key)
    }

    /// Returns true unless the template of a name has no space for another instance.
    #[must_use]
    pub fn has_instance_space(&self, name: &ResourceName) -> bool {
        self.has_space_beside(|| {
            let pattern = self.template_for(name.as_str()).and_then(|template| template.pattern());
            pattern.and_then(|pattern| self.indexes.instances.get(pattern)).copied().unwrap_or(0)
        })
    }

    /// Returns true if a view may create another copy.
    #[must_use]
    pub fn has_copy_space(&self) -> bool {
        self.has_space_beside(|| self.indexes.copies.names.len() as u64)
    }

    fn has_space_beside(&self, siblings: impl FnOnce() -> u64) -> bool {
        let used = self.instances_and_copies();
        used < caps::INSTANCES_MAX
            || (used < caps::INSTANCES_MAX + self.spare_instances()
                && siblings() < caps::SMALL_TEMPLATE_INSTANCES as u64)
    }

    pub(crate) fn resources_max(&self) -> usize {
        caps::RESOURCES_MAX + self.spare_instances()
    }

    fn spare_instances(&self) -> usize {
        if self.level().has_spare_instances() { caps::INSTANCES_SPARE } else { 0 }
    }

    fn instances_and_copies(&self) -> usize {
        self.indexes.instances_len + self.indexes.copies.names.len()
    }
}
