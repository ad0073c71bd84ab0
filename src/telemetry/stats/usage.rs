//! Sums the usage and the spend of ended leases. Clients choose the names of lanes and dimensions,
//! so only the lanes with settings and the first dimensions of each are kept apart.

use std::collections::BTreeMap;

use ratequeue_limiter::{EndDetails, LaneName, LimitName, Load, ResourceSpec, caps};

use super::lanes::{GrantedIn, is_configured};

/// The usage of one or more lanes.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Used {
    pub total: u64,
    pub dimensions: BTreeMap<LimitName, u64>,
    /// The sum over the dimensions that `dimensions` omits.
    pub other_dimensions: u64,
    /// `None` until a lease has prices.
    pub spend: Option<u64>,
}

impl Used {
    pub(super) fn add_lease(&mut self, total: u64, details: Option<&EndDetails>) {
        let dimensions = details.and_then(|details| details.dimensions.as_ref());
        let spend = details.and_then(|details| details.spend);
        self.add_parts(total, spend, dimensions.into_iter().flat_map(Load::dimensions));
    }

    pub(super) fn add(&mut self, other: &Self) {
        let dimensions = other.dimensions.iter().map(|(name, units)| (name, *units));
        self.add_parts(other.total, other.spend, dimensions);
        self.other_dimensions = self.other_dimensions.saturating_add(other.other_dimensions);
    }

    fn add_parts<'a>(
        &mut self,
        total: u64,
        spend: Option<u64>,
        dimensions: impl Iterator<Item = (&'a LimitName, u64)>,
    ) {
        self.total = self.total.saturating_add(total);
        self.spend = self.spend.into_iter().chain(spend).reduce(u64::saturating_add);
        for (name, units) in dimensions {
            let sum = if self.dimensions.len() < caps::DIMENSIONS_PER_LOAD_MAX {
                self.dimensions.entry(name.clone()).or_default()
            } else {
                self.dimensions.get_mut(name).unwrap_or(&mut self.other_dimensions)
            };
            *sum = sum.saturating_add(units);
        }
    }
}

/// The usage of a resource by lane.
#[derive(Debug, Default, Clone)]
pub struct UsedByLane {
    /// Kept apart, so that counting it needs no definition.
    default: Used,
    named: BTreeMap<LaneName, Used>,
    /// The sum over the lanes that `named` omits.
    pub(super) others: Used,
}

impl UsedByLane {
    /// Returns the sums in which a lane counts.
    pub(super) fn of(&mut self, lane: GrantedIn<'_>) -> &mut Used {
        let GrantedIn::Named(name, spec) = lane else { return &mut self.default };
        if !is_configured(name, spec) {
            return &mut self.others;
        }
        if self.named.len() > caps::LANES_CONFIGURED_MAX {
            let unconfigured = self.named.iter().filter(|(name, _)| !is_configured(name, spec));
            unconfigured.for_each(|(_, used)| self.others.add(used));
            self.named.retain(|name, _| is_configured(name, spec));
        }
        self.named.entry(name.clone()).or_default()
    }

    /// Returns the usage of each lane that has settings, and the sum over all other lanes.
    pub fn configured(&self, spec: &ResourceSpec) -> (BTreeMap<LaneName, Used>, Used) {
        let names = spec.lanes.keys().filter_map(|key| key.lane());
        let mut configured: BTreeMap<_, _> = names.map(|name| (name, Used::default())).collect();
        let mut others = self.others.clone();
        for (name, used) in self.named.iter().chain([(&LaneName::DEFAULT, &self.default)]) {
            configured.get_mut(name).unwrap_or(&mut others).add(used);
        }
        (configured, others)
    }
}
