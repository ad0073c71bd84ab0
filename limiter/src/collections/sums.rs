//! Sums of units over groups of leases.

use std::collections::BTreeMap;

use smallvec::SmallVec;

/// For each key with leases: their number, and their units by the id of a limit's counter.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Sums<K>(BTreeMap<K, Sum>);

#[derive(Debug, Default, PartialEq, Eq)]
struct Sum {
    leases: u64,
    /// The nonzero sums, in the order of their ids.
    units: SmallVec<[(u32, u128); 1]>,
}

impl<K> Default for Sums<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Sums<K> {
    pub fn add(&mut self, key: K, units: impl Iterator<Item = (u32, u64)>) {
        let sum = self.0.entry(key).or_default();
        sum.leases += 1;
        for (id, units) in units.filter(|(_, units)| *units > 0) {
            let at = sum.units.partition_point(|(own, _)| *own < id);
            match sum.units.get_mut(at) {
                Some((own, total)) if *own == id => *total += u128::from(units),
                Some(_) | None => sum.units.insert(at, (id, units.into())),
            }
        }
    }

    /// Undoes an [`Sums::add`].
    pub fn remove(&mut self, key: &K, units: impl Iterator<Item = (u32, u64)>) {
        let Some(sum) = self.0.get_mut(key).filter(|sum| sum.leases > 1) else {
            self.0.remove(key);
            return;
        };
        sum.leases -= 1;
        for (id, units) in units {
            if let Some((_, total)) = sum.units.iter_mut().find(|(own, _)| *own == id) {
                *total = total.saturating_sub(units.into());
            }
        }
        sum.units.retain(|(_, total)| *total > 0);
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }

    pub fn contains(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    pub fn get(&self, key: &K, id: u32) -> u128 {
        let found = self.0.get(key).and_then(|sum| sum.units.iter().find(|(own, _)| *own == id));
        found.map_or(0, |(_, total)| *total)
    }
}
