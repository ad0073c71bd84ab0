//! The lanes of one resource that have a reserve, and what their reserves withhold from the others.

use std::collections::BTreeSet;
use std::collections::btree_set::Range;

use crate::limit::withheld::Withheld;
use crate::model::ids::LeaseSeq;
use crate::model::name::LaneName;
use crate::model::time::LogTime;

/// The first waiter of a lane with a reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReservedHead {
    /// One bit for each limit in which the lane has a reserve.
    pub limits: u32,
    /// The time at which the waiter fits the lane's reserves.
    pub at: LogTime,
    pub seq: LeaseSeq,
}

/// The reserves in one limit.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LimitReserves {
    /// The id of the limit's counter.
    pub id: u32,
    /// The sums of their quotas and of their capacities, as configured.
    pub quota: u64,
    pub capacity: u64,
    /// The limit's pace, to which all else has been scaled.
    pub pace: u64,
    /// True if the limit binds, so that lanes without a reserve in it keep to their proportion.
    pub is_contended: bool,
    /// One for each usage that they are withheld from.
    pub withheld: Vec<Withheld>,
}

/// Follows from the spec, the paces and the lanes, and is never stored.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Reserves {
    /// In name order.
    pub lanes: Vec<(LaneName, Option<ReservedHead>)>,
    /// One for each limit of the resource, in its order.
    pub limits: Vec<LimitReserves>,
    heads: BTreeSet<ReservedHead>,
}

impl Reserves {
    pub fn position(&self, lane: &LaneName) -> Option<usize> {
        self.lanes.binary_search_by(|(name, _)| name.cmp(lane)).ok()
    }

    pub fn of_limit(&self, id: u32) -> Option<&LimitReserves> {
        self.limits.iter().find(|limit| limit.id == id)
    }

    pub fn set_head(&mut self, lane: usize, head: Option<ReservedHead>) {
        if let Some((_, listed)) = self.lanes.get_mut(lane).filter(|(_, listed)| *listed != head) {
            std::mem::replace(listed, head).map(|old| self.heads.remove(&old));
            self.heads.extend(head);
        }
    }

    /// The heads of the lanes that reserve the same limits, earliest first, for each such set.
    pub fn heads(&self) -> impl Iterator<Item = Range<'_, ReservedHead>> {
        let start = |limits| ReservedHead { limits, at: LogTime(0), seq: LeaseSeq::FIRST };
        let firsts = std::iter::successors(self.heads.first(), move |first| {
            self.heads.range(start(first.limits + 1)..).next()
        });
        firsts.map(move |first| self.heads.range(*first..start(first.limits + 1)))
    }
}
