//! Daily usage: one row of sums for each UTC day, resource and lane.
//!
//! A lease counts once, when it is released or expires. One that reserves 4,000 and reports 400 adds
//! 400 to the row of that day. A row names its resource, so it outlives it.
//!
//! The day is the current period of [`crate::Calendar::UTC_DAYS`]. In the moment between the first
//! use of that calendar and the leader's first report, usage goes to *undated* rows, which timed
//! work then moves to the reported day.
//!
//! # Invariants
//!
//! - Rows affect no decision.
//! - A row expires by log time, which never jumps: `usage_days` after the end of its day.

pub(crate) mod table;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::caps;
use crate::collections::id_schedule::IdSchedule;
use crate::model::daily::{UsageKey, UsageRow};
use crate::model::ids::RowId;

/// The day of usage that was counted before the leader reported one.
pub(crate) const UNDATED: i32 = i32::MIN;

/// Units by dimension.
type Dimensions<'a> = SmallVec<[(&'a str, u64); 4]>;

/// An addition to a row.
#[derive(Debug)]
pub(crate) struct Increment<'a> {
    pub leases: u64,
    pub estimated: u64,
    pub used: u64,
    pub spend: Option<u64>,
    pub dimensions: Dimensions<'a>,
}

/// A row of daily usage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageRecord {
    key: UsageKey,
    /// The interval of [`caps::USAGE_EXPIRY_US`] at whose start it expires.
    expiry: u32,
    /// The sums in postcard: the four totals, then each dimension's name and units. That takes a
    /// fraction of the memory of numbers and a map.
    sums: Box<[u8]>,
}

impl UsageRecord {
    fn new(key: UsageKey, expiry: u32) -> Self {
        Self { key, expiry, sums: Box::default() }
    }

    fn sums(&self) -> Increment<'_> {
        let ((leases, estimated, used, spend), mut rest) =
            postcard::take_from_bytes(&self.sums).unwrap_or_default();
        let mut dimensions = Dimensions::new();
        while let Ok((pair, after)) = postcard::take_from_bytes(rest) {
            dimensions.push(pair);
            rest = after;
        }
        Increment { leases, estimated, used, spend, dimensions }
    }

    fn add(&mut self, more: &Increment<'_>) {
        let add = |sum: u64, units| sum.saturating_add(units).min(caps::LOAD_MAX);
        let Increment { leases, estimated, used, spend, mut dimensions } = self.sums();
        let spend = spend.into_iter().chain(more.spend).reduce(add);
        let totals =
            (add(leases, more.leases), add(estimated, more.estimated), add(used, more.used), spend);
        for &(name, units) in &more.dimensions {
            if let Some((_, sum)) = dimensions.iter_mut().find(|(own, _)| *own == name) {
                *sum = add(*sum, units);
            } else if dimensions.len() < caps::DIMENSIONS_PER_LOAD_MAX {
                dimensions.push((name, units));
            }
        }

        let bytes =
            postcard::to_extend(&totals, Vec::with_capacity(self.sums.len())).and_then(|bytes| {
                dimensions
                    .into_iter()
                    .try_fold(bytes, |bytes, pair| postcard::to_extend(&pair, bytes))
            });
        self.sums = bytes.unwrap_or_default().into();
    }

    fn view(&self) -> UsageRow {
        let Increment { leases, estimated, used, spend, dimensions } = self.sums();
        let dimensions = dimensions.into_iter().map(|(name, n)| (name.to_owned(), n)).collect();
        UsageRow { key: self.key.clone(), leases, used, dimensions, spend, estimated }
    }
}

/// The indexes of the rows.
#[derive(Debug, Default)]
pub(crate) struct UsageIndex {
    keys: BTreeMap<UsageKey, RowId>,
    expiries: IdSchedule<RowId>,
    undated: BTreeSet<RowId>,
}

impl UsageIndex {
    pub fn insert(&mut self, id: RowId, row: &UsageRecord) {
        self.keys.insert(row.key.clone(), id);
        self.expiries.insert(row.expiry.into(), id);
        self.undated.extend((row.key.day == UNDATED).then_some(id));
    }

    fn remove(&mut self, id: RowId, row: &UsageRecord) {
        self.keys.remove(&row.key);
        self.expiries.remove(row.expiry.into(), id);
        self.undated.remove(&id);
    }
}
