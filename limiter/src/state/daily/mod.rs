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
    is_priced: bool,
    leases: u64,
    estimated: u64,
    used: u64,
    spend: u64,
    /// Pairs of a name and its units in postcard, which takes a fraction of the memory of a map.
    dimensions: Box<[u8]>,
}

impl UsageRecord {
    fn new(key: UsageKey, expiry: u32) -> Self {
        let (is_priced, leases, estimated, used, spend, dimensions) = Default::default();
        Self { key, expiry, is_priced, leases, estimated, used, spend, dimensions }
    }

    fn dimensions(&self) -> Dimensions<'_> {
        let (mut all, mut rest) = (Dimensions::new(), &*self.dimensions);
        while let Ok((pair, after)) = postcard::take_from_bytes(rest) {
            all.push(pair);
            rest = after;
        }
        all
    }

    fn add(&mut self, more: &Increment<'_>) {
        let add = |sum: &mut u64, units| *sum = sum.saturating_add(units).min(caps::LOAD_MAX);
        add(&mut self.leases, more.leases);
        add(&mut self.estimated, more.estimated);
        add(&mut self.used, more.used);
        add(&mut self.spend, more.spend.unwrap_or(0));
        self.is_priced |= more.spend.is_some();

        let mut all = self.dimensions();
        for &(name, units) in &more.dimensions {
            if let Some((_, sum)) = all.iter_mut().find(|(own, _)| *own == name) {
                add(sum, units);
            } else if all.len() < caps::DIMENSIONS_PER_LOAD_MAX {
                all.push((name, units));
            }
        }
        let bytes = Vec::with_capacity(self.dimensions.len());
        let bytes =
            all.into_iter().try_fold(bytes, |bytes, pair| postcard::to_extend(&pair, bytes));
        self.dimensions = bytes.unwrap_or_default().into();
    }

    fn sums(&self) -> Increment<'_> {
        let Self { leases, estimated, used, .. } = *self;
        let spend = self.is_priced.then_some(self.spend);
        Increment { leases, estimated, used, spend, dimensions: self.dimensions() }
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
