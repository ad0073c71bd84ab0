//! Counts the grants that this node has relayed from other regions.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::metrics::table::OTHER;
use super::stats::LISTED_MAX;

/// The relayed grants by resource, or by template `match`, and by the region that owns it.
#[derive(Debug, Default)]
pub struct RelayedGrants(Mutex<BTreeMap<(String, String), u64>>);

impl RelayedGrants {
    /// Counts a grant. Resources beyond the first [`LISTED_MAX`] are summed.
    pub fn record(&self, resource: String, region: String) {
        let (mut counts, mut key) = (self.0.lock(), (resource, region));
        if counts.len() >= LISTED_MAX && !counts.contains_key(&key) {
            OTHER.clone_into(&mut key.0);
        }
        *counts.entry(key).or_default() += 1;
    }

    /// Returns the counts by resource and region.
    pub fn counts(&self) -> BTreeMap<(String, String), u64> {
        self.0.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_beyond_the_limit_are_summed() {
        let relayed = RelayedGrants::default();
        for number in (0..LISTED_MAX + 5).chain([0]) {
            relayed.record(format!("r{number}"), "eu".to_owned());
        }
        let counts = relayed.counts();
        let of = |name: &str| counts.get(&(name.to_owned(), "eu".to_owned())).copied();
        assert_eq!((counts.len(), of("r0"), of(OTHER)), (LISTED_MAX + 1, Some(2), Some(5)));
    }
}
