//! The global group's record of lost nodes and restored regions.
//!
//! Suppose that `eu` loses nodes 1 to 3 on day 20, and node 10 restores its backup of day 19:
//!
//! | Step | `lost` | `retired` | Usage reports warn of |
//! |---|---|---|---|
//! | The old nodes are removed | 1, 2, 3 | | A removed region, up to day 20 |
//! | Node 10 records the restore | | 1, 2, 3 | A restored region, on days 19 and 20 |
//!
//! A lost node must be silent before its region is restored. A retired node is rejected for good.
//!
//! A restore of the whole cluster has no lost nodes, and only adds to the list of restores.

use crate::caps;
use crate::model::daily::{UsageFilter, UsagePeriod};
use crate::model::outcome::Reply;
use crate::model::recovery::{LostNode, Recovery, RegionRestore};
use crate::state::State;
use crate::state::store::records::RecordKey;

impl State {
    pub(crate) fn record_lost_node(&mut self, node: LostNode) -> Reply {
        let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
        meta.recovery.lost.retain(|earlier| earlier.id != node.id);
        push(&mut meta.recovery.lost, node, caps::LOST_NODES_MAX);
        Reply::Noted
    }

    /// Retires the region's lost nodes, and replaces its removal with the restore. A repeat finds no
    /// lost node, and has no effect.
    pub(crate) fn record_restore(&mut self, mut restore: RegionRestore) -> Reply {
        if restore.is_of_cluster() && self.level().records_whole_restores() {
            return self.record_whole_restore(restore);
        }
        if self.lost_nodes(restore.region.as_str()).is_empty() {
            return Reply::Noted;
        }
        let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
        let Recovery { lost, retired, restores } = &mut meta.recovery;
        for node in lost.extract_if(.., |node| node.region == restore.region) {
            push(retired, node.id, caps::LOST_NODES_MAX);
        }

        // A backup from a survivor's directory can be taken after the removal.
        let removed = meta.removals.iter().rfind(|removal| removal.region == restore.region);
        restore.backup_day = restore.backup_day.min(removed.map_or(restore.day, |it| it.day));
        // The rows of an earlier region with the same name are still missing.
        meta.removals.retain(|it| it.region != restore.region || it.day < restore.backup_day);

        // Only the latest restore is still reported to its operator.
        for earlier in &mut *restores {
            (earlier.dropped.first, earlier.missing.first) = Default::default();
        }
        push(restores, restore, caps::REMOVALS_MAX);
        Reply::Noted
    }

    /// Every node of a restored cluster may submit the same record.
    fn record_whole_restore(&mut self, restore: RegionRestore) -> Reply {
        if !self.restores().contains(&restore) {
            let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
            push(&mut meta.recovery.restores, restore, caps::REMOVALS_MAX);
        }
        Reply::Noted
    }

    /// The nodes that a region has lost since its last restore.
    #[must_use]
    pub fn lost_nodes(&self, region: &str) -> Vec<LostNode> {
        let lost = self.records.meta.recovery.lost.iter();
        lost.filter(|node| node.region.as_str() == region).cloned().collect()
    }

    /// The old nodes of restored regions.
    #[must_use]
    pub fn retired_nodes(&self) -> &[u64] {
        &self.records.meta.recovery.retired
    }

    /// The restores, earliest first.
    #[must_use]
    pub fn restores(&self) -> &[RegionRestore] {
        &self.records.meta.recovery.restores
    }

    /// The restores that may have lost usage in the days of a query.
    #[must_use]
    pub fn restores_in(&self, period: UsagePeriod, filter: &UsageFilter) -> Vec<RegionRestore> {
        self.restores().iter().filter(|it| it.touches(period, filter)).cloned().collect()
    }
}

fn push<T>(list: &mut Vec<T>, item: T, max: usize) {
    if list.len() >= max {
        list.remove(0);
    }
    list.push(item);
}
