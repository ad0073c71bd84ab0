//! A row of usage, and the arithmetic of its sums.

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::caps;
use crate::model::daily::{RowKind, UsageKey, UsageRow};
use crate::model::level::LEVEL_MONTHS;
use crate::model::stored::stored;

/// The day of usage that was counted before the leader reported one.
pub(crate) const UNDATED: i32 = i32::MIN;
/// The name under which the estimated spend is stored among the dimensions.
const ESTIMATED_SPEND: &str = "";
/// The names that begin the billed dimensions and the missing prices, each of which follows the last.
const BILLED: &str = "$";
const UNPRICED: &str = "?";

type Units<'a> = SmallVec<[(&'a str, u64); 4]>;

/// An addition to a row.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Increment<'a> {
    pub leases: u64,
    pub estimated: u64,
    pub used: u64,
    pub spend: Option<u64>,
    /// The part of `spend` that is an estimate.
    pub estimated_spend: u64,
    /// Units by dimension.
    pub dimensions: Units<'a>,
    /// The units that were reported for the bill, by the key of their price.
    pub billed: Units<'a>,
    /// The dimensions whose own price was missing.
    pub unpriced: SmallVec<[&'a str; 1]>,
}

/// The rows that a lease was counted in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Posting {
    pub(super) day: i32,
    pub(super) daily: Option<Target>,
    pub(super) monthly: Option<Target>,
}

/// The row of a period that took some usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Target {
    Own,
    Overflow,
}

/// The decoded sums of a row.
#[derive(Debug)]
pub(super) struct Sums<'a> {
    pub total: Increment<'a>,
    /// False if any spend is from before level 6, which did not record its estimated part.
    pub knows_estimate: bool,
}

/// A row of daily or monthly usage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsageRecord {
    pub(super) key: UsageKey,
    /// The interval of [`caps::USAGE_EXPIRY_US`] at whose start it expires.
    pub(super) expiry: u32,
    /// The sums in postcard: the four totals, then each dimension's name and units. That takes a
    /// fraction of the memory of numbers and a map.
    sums: Box<[u8]>,
    pub(super) kind: RowKind,
}
stored!(UsageRecord: [key] expiry [sums] { 1: kind since LEVEL_MONTHS });

impl<'a> Increment<'a> {
    fn add(&mut self, more: &Increment<'a>) {
        let add = |sum: u64, units| sum.saturating_add(units).min(caps::LOAD_MAX);
        self.leases = add(self.leases, more.leases);
        self.estimated = add(self.estimated, more.estimated);
        self.used = add(self.used, more.used);
        self.spend = self.spend.into_iter().chain(more.spend).reduce(add);
        self.estimated_spend = add(self.estimated_spend, more.estimated_spend);
        for (sums, more, max) in [
            (&mut self.dimensions, &more.dimensions, caps::DIMENSIONS_PER_LOAD_MAX),
            (&mut self.billed, &more.billed, caps::BILLED_DIMENSIONS_MAX),
        ] {
            for &(name, units) in more {
                if let Some((_, sum)) = sums.iter_mut().find(|(own, _)| *own == name) {
                    *sum = add(*sum, units);
                } else if sums.len() < max {
                    sums.push((name, units));
                }
            }
        }
        for name in &more.unpriced {
            if !self.unpriced.contains(name) && self.unpriced.len() < caps::BILLED_DIMENSIONS_MAX {
                self.unpriced.push(name);
            }
        }
    }

    /// Subtracts what an expiry has added, and drops the dimensions that this empties.
    fn subtract(&mut self, less: &Increment<'_>) {
        self.leases = self.leases.saturating_sub(less.leases);
        self.estimated = self.estimated.saturating_sub(less.estimated);
        self.used = self.used.saturating_sub(less.used);
        self.spend = self.spend.map(|spend| spend.saturating_sub(less.spend.unwrap_or(0)));
        self.estimated_spend = self.estimated_spend.saturating_sub(less.estimated_spend);
        self.dimensions.retain(|(name, sum)| {
            less.dimensions.iter().find(|(other, _)| other == name).is_none_or(|(_, units)| {
                *sum = sum.saturating_sub(*units);
                *sum > 0
            })
        });
    }

    /// A copy with a shorter lifetime, which `SmallVec` does not allow implicitly.
    fn reborrow(&self) -> Increment<'_> {
        let Self { leases, estimated, used, spend, estimated_spend, .. } = *self;
        let dimensions = SmallVec::from_slice(self.dimensions.as_slice());
        let billed = SmallVec::from_slice(self.billed.as_slice());
        let unpriced = SmallVec::from_slice(self.unpriced.as_slice());
        Increment { leases, estimated, used, spend, estimated_spend, dimensions, billed, unpriced }
    }
}

impl Sums<'_> {
    fn encode(self, capacity: usize) -> Box<[u8]> {
        let Increment { leases, estimated, used, spend, estimated_spend, .. } = self.total;
        let Increment { dimensions, billed, unpriced, .. } = self.total;
        let billed = billed.first().map(|_| (BILLED, 0)).into_iter().chain(billed);
        let unpriced = unpriced.first().map(|_| UNPRICED).into_iter().chain(unpriced);
        let estimate = spend.filter(|_| self.knows_estimate);
        let estimate = estimate.map(|spend| (ESTIMATED_SPEND, estimated_spend.min(spend)));
        let totals = (leases, estimated, used, spend);
        let bytes = postcard::to_extend(&totals, Vec::with_capacity(capacity)).and_then(|bytes| {
            let pairs = dimensions.into_iter().chain(estimate).chain(billed);
            let mut pairs = pairs.chain(unpriced.map(|name| (name, 0)));
            pairs.try_fold(bytes, |bytes, pair| postcard::to_extend(&pair, bytes))
        });
        bytes.unwrap_or_default().into()
    }
}

impl UsageRecord {
    pub(super) fn new(key: UsageKey, kind: RowKind, expiry: u32) -> Self {
        Self { key, expiry, sums: Box::default(), kind }
    }

    pub(super) fn sums(&self) -> Sums<'_> {
        let ((leases, estimated, used, spend), mut rest) =
            postcard::take_from_bytes(&self.sums).unwrap_or_default();
        let mut total = Increment { leases, estimated, used, spend, ..Increment::default() };
        let (mut knows_estimate, mut section) = (total.spend.is_none(), "");
        while let Ok((pair, after)) = postcard::take_from_bytes(rest) {
            match pair {
                (ESTIMATED_SPEND, units) => (total.estimated_spend, knows_estimate) = (units, true),
                (name @ (BILLED | UNPRICED), _) => section = name,
                pair if section == BILLED => total.billed.push(pair),
                (name, _) if section == UNPRICED => total.unpriced.push(name),
                pair => total.dimensions.push(pair),
            }
            rest = after;
        }
        Sums { total, knows_estimate }
    }

    pub(super) fn add(&mut self, more: &Increment<'_>, knows_estimate: bool) {
        let mut sums = self.sums();
        sums.total.add(&more.reborrow());
        sums.knows_estimate &= knows_estimate;
        self.sums = sums.encode(self.sums.len());
    }

    pub(super) fn subtract(&mut self, less: &Increment<'_>) {
        let mut sums = self.sums();
        sums.total.subtract(less);
        self.sums = sums.encode(self.sums.len());
    }

    /// Returns true if the row has no lease and no usage.
    pub(super) fn is_empty(&self) -> bool {
        let Increment { leases, used, spend, dimensions, .. } = self.sums().total;
        [leases, used, spend.unwrap_or(0)] == [0; 3] && dimensions.iter().all(|(_, sum)| *sum == 0)
    }

    /// Returns true if the row has spend that no month includes.
    pub(super) fn awaits_roll_up(&self) -> bool {
        self.kind == RowKind::Day && self.sums().total.spend.is_some()
    }

    pub(super) fn view(&self) -> UsageRow {
        let Sums { total, knows_estimate } = self.sums();
        let Increment { leases, estimated, used, spend, estimated_spend, .. } = total;
        let [dimensions, billed] = [total.dimensions, total.billed]
            .map(|units| units.into_iter().map(|(name, n)| (name.to_owned(), n)).collect());
        let unpriced = total.unpriced.into_iter().map(str::to_owned).collect();
        let estimated_spend = (spend.is_some() && knows_estimate).then_some(estimated_spend);
        let (key, kind) = (self.key.clone(), self.kind);
        UsageRow {
            key,
            leases,
            used,
            dimensions,
            spend,
            estimated,
            estimated_spend,
            kind,
            billed,
            unpriced,
        }
    }
}
