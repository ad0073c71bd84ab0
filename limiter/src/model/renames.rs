//! Decides which limit takes over the counter of which, when a spec changes.

use std::collections::BTreeMap;

use crate::caps;
use crate::model::level::Level;
use crate::model::name::LimitName;
use crate::model::price::SPEND;
use crate::model::spec::{LimitSpec, ResourceSpec};

impl LimitSpec {
    /// Returns true if the limit's cost is `spend`.
    #[must_use]
    pub fn counts_spend(&self) -> bool {
        self.cost.dimension().is_some_and(|name| name.as_str() == SPEND)
    }

    /// Returns true if usage under one limit is also usage under the other.
    pub(crate) fn counts_like(&self, other: &Self) -> bool {
        (&self.cost, self.rule.window_ms(), self.calendar())
            == (&other.cost, other.rule.window_ms(), other.calendar())
    }
}

impl ResourceSpec {
    /// The limits whose usage is *lasting*: rates on `spend`, and those with a window of a day or more
    /// whose quota is not open.
    pub fn lasting_limits(&self) -> impl Iterator<Item = (&LimitName, &LimitSpec)> {
        self.limits.iter().filter(|(_, limit)| {
            let is_open = self.feedback.adaptive && limit.rule.quota() >= caps::OPEN_QUOTA;
            let is_long = |window_ms| window_ms >= caps::LASTING_WINDOW_MS_MIN && !is_open;
            limit
                .rule
                .window_ms()
                .is_some_and(|window_ms| limit.counts_spend() || is_long(window_ms))
        })
    }

    /// The lasting limits that `after` has under another name, from their new name to their old one.
    /// If several are alike, they pair up in name order.
    #[must_use]
    pub fn renamed_in(&self, after: &Self) -> BTreeMap<LimitName, LimitName> {
        let mut renamed = BTreeMap::new();
        for (old, limit) in self.lasting_limits().filter(|(name, _)| !self.keeps(name, after)) {
            let is_free = |new| !self.keeps(new, after) && !renamed.contains_key(new);
            let heir = after.limits.iter().find(|(new, it)| it.counts_like(limit) && is_free(*new));
            renamed.extend(heir.map(|(new, _)| (new.clone(), old.clone())));
        }
        renamed
    }

    /// Like [`ResourceSpec::renamed_in`], under the rules of a level.
    pub(crate) fn renamed_at(&self, after: &Self, level: Level) -> BTreeMap<LimitName, LimitName> {
        if level.keeps_renamed_counters() { self.renamed_in(after) } else { BTreeMap::new() }
    }

    /// The limit of `after` that keeps the usage of the limit `name`, given [`ResourceSpec::renamed_at`].
    pub(crate) fn heir_in<'a>(
        &self,
        name: &LimitName,
        after: &'a Self,
        renamed: &BTreeMap<LimitName, LimitName>,
    ) -> Option<(&'a LimitName, &'a LimitSpec)> {
        let new = renamed.iter().find(|(_, old)| *old == name).map(|(new, _)| new);
        after.limits.get_key_value(new.or(Some(name).filter(|name| self.keeps(name, after)))?)
    }

    fn keeps(&self, name: &LimitName, after: &Self) -> bool {
        let both = self.limits.get(name).zip(after.limits.get(name));
        both.is_some_and(|(before, after)| before.counts_like(after))
    }
}

/// The limit whose counter `name` takes over, given the result of [`ResourceSpec::renamed_in`].
pub(crate) fn old_name<'a>(
    renamed: &'a BTreeMap<LimitName, LimitName>,
    name: &'a LimitName,
) -> Option<&'a LimitName> {
    renamed.get(name).or(Some(name).filter(|name| renamed.values().all(|old| old != *name)))
}
