//! Counts refunded and debited units by limit.

use ratequeue_limiter::{Corrections, LimitName, caps};

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Units {
    pub refunded: u64,
    pub debited: u64,
}

/// The corrections of one or more resources.
#[derive(Debug, Default, Clone)]
pub struct Corrected {
    /// Least recently corrected first, bounded by the number of limits per resource.
    by_limit: Vec<(LimitName, Units)>,
    /// The sum over all other limits.
    pub others: Units,
}

impl Units {
    fn add(&mut self, other: Self) {
        self.refunded = self.refunded.saturating_add(other.refunded);
        self.debited = self.debited.saturating_add(other.debited);
    }
}

impl Corrected {
    pub fn by_limit(&self) -> impl Iterator<Item = (&LimitName, Units)> {
        self.by_limit.iter().map(|(limit, units)| (limit, *units))
    }

    pub(super) fn add(&mut self, corrections: &Corrections) {
        each(corrections).for_each(|(limit, units)| self.add_units(limit, units));
    }

    /// Adds a correction to `others`.
    pub(super) fn add_to_others(&mut self, corrections: &Corrections) {
        each(corrections).for_each(|(_, units)| self.others.add(units));
    }

    /// Adds everything in `other` to `others`.
    pub(super) fn add_all_to_others(&mut self, other: &Self) {
        other.by_limit().for_each(|(_, units)| self.others.add(units));
        self.others.add(other.others);
    }

    /// Adds to a limit, evicting the least recently corrected one if necessary.
    fn add_units(&mut self, limit: &LimitName, units: Units) {
        let known = self.by_limit.iter().position(|(name, _)| name == limit);
        let mut entry = match known {
            Some(at) => self.by_limit.remove(at),
            None => (limit.clone(), Units::default()),
        };
        entry.1.add(units);

        if self.by_limit.len() >= caps::LIMITS_PER_RESOURCE_MAX {
            let (_, oldest) = self.by_limit.remove(0);
            self.others.add(oldest);
        }
        self.by_limit.push(entry);
    }
}

fn each(corrections: &Corrections) -> impl Iterator<Item = (&LimitName, Units)> {
    let refunded = corrections.refunded.iter();
    let refunded = refunded.map(|(limit, n)| (limit, Units { refunded: *n, debited: 0 }));
    let debited = corrections.debited.iter();
    refunded.chain(debited.map(|(limit, n)| (limit, Units { refunded: 0, debited: *n })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_limit_evicts_the_least_recently_corrected() {
        let name = |n: usize| LimitName::new(&format!("l{n}")).unwrap();
        let one = |n| Corrections { refunded: vec![(name(n), 2)], debited: vec![(name(n), 1)] };
        let mut corrected = Corrected::default();
        for n in 0..caps::LIMITS_PER_RESOURCE_MAX {
            corrected.add(&one(n));
        }
        corrected.add(&one(0));
        corrected.add(&one(99));

        let of = |n| corrected.by_limit().find(|(limit, _)| **limit == name(n));
        assert_eq!(of(0).map(|(_, units)| units), Some(Units { refunded: 4, debited: 2 }));
        assert_eq!(of(1), None);
        assert_eq!(corrected.others, Units { refunded: 2, debited: 1 });
        assert_eq!(corrected.by_limit().count(), caps::LIMITS_PER_RESOURCE_MAX);

        let mut sum = Corrected::default();
        sum.add_all_to_others(&corrected);
        assert_eq!(sum.others, Units { refunded: 36, debited: 18 });
    }
}
