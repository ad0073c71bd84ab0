//! Counts grants by lane. Clients choose lane names, so every map here is bounded.

use std::collections::BTreeMap;

use ratequeue_limiter::{LaneName, ResourceSpec, caps};

/// Maximum number of lanes without settings that are counted in one second of a resource.
const RECENT_LANES_MAX: usize = 1_024;

/// A number of grants and their total load.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Grants {
    pub count: u64,
    pub load: u64,
}

impl Grants {
    pub fn add(&mut self, other: Self) {
        self.count += other.count;
        self.load = self.load.saturating_add(other.load);
    }
}

/// The lane of a grant.
#[derive(Debug, Clone, Copy)]
pub(super) enum GrantedIn<'a> {
    Default,
    /// A named lane, and the definition of its resource if that still exists.
    Named(&'a LaneName, Option<&'a ResourceSpec>),
}

/// The grants of a resource by lane.
#[derive(Debug, Default, Clone)]
pub struct ByLane {
    /// Kept apart, so that a resource without lanes needs no map.
    default: Grants,
    named: BTreeMap<LaneName, Grants>,
    /// The sum over the lanes that `named` omits.
    others: Grants,
}

pub(super) fn is_configured(lane: &LaneName, spec: Option<&ResourceSpec>) -> bool {
    spec.is_some_and(|spec| spec.lanes.contains_key(lane.as_str()))
}

impl ByLane {
    /// Counts a grant in one second of activity, where most lanes are kept apart.
    pub(super) fn add_recent(&mut self, lane: GrantedIn<'_>, load: u64) {
        self.add(lane, load, self.named.len() < RECENT_LANES_MAX);
    }

    /// Counts a grant for the metrics, where only the lanes with settings are kept apart.
    pub(super) fn add_exported(&mut self, lane: GrantedIn<'_>, load: u64) {
        if self.named.len() > caps::LANES_CONFIGURED_MAX
            && let GrantedIn::Named(_, spec) = lane
        {
            for (name, grants) in std::mem::take(&mut self.named) {
                if is_configured(&name, spec) {
                    self.named.insert(name, grants);
                } else {
                    self.others.add(grants);
                }
            }
        }
        self.add(lane, load, false);
    }

    fn add(&mut self, lane: GrantedIn<'_>, load: u64, admits_any: bool) {
        let grants = match lane {
            GrantedIn::Default => &mut self.default,
            GrantedIn::Named(name, spec) if admits_any || is_configured(name, spec) => {
                self.named.entry(name.clone()).or_default()
            }
            GrantedIn::Named(name, _) => self.named.get_mut(name).unwrap_or(&mut self.others),
        };
        grants.add(Grants { count: 1, load });
    }

    /// Returns the lanes that are kept apart and have grants.
    pub fn lanes(&self) -> impl Iterator<Item = (LaneName, Grants)> {
        let named = self.named.iter().map(|(name, grants)| (name.clone(), *grants));
        named.chain((self.default.count > 0).then_some((LaneName::DEFAULT, self.default)))
    }

    /// Returns the grants of each lane that has settings, and the sum over all other lanes.
    pub fn configured(&self, spec: &ResourceSpec) -> (BTreeMap<LaneName, Grants>, Grants) {
        let names = spec.lanes.keys().filter_map(|key| key.lane());
        let mut configured: BTreeMap<_, _> = names.map(|name| (name, Grants::default())).collect();
        let mut others = self.others;
        for (name, grants) in self.lanes() {
            configured.get_mut(&name).unwrap_or(&mut others).add(grants);
        }
        (configured, others)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_of_new_lanes_takes_bounded_memory() {
        let (mut recent, mut exported) = (ByLane::default(), ByLane::default());
        for n in 0..RECENT_LANES_MAX + 5 {
            let name = LaneName::new(&format!("lane{n}")).unwrap();
            recent.add_recent(GrantedIn::Named(&name, None), 2);
            exported.add_exported(GrantedIn::Named(&name, None), 2);
        }
        assert_eq!(recent.named.len(), RECENT_LANES_MAX);
        assert_eq!(recent.others, Grants { count: 5, load: 10 });
        assert!(exported.named.is_empty());
    }
}
