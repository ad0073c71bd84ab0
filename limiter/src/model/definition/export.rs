//! Puts back a definition that was read, and perhaps edited.
//!
//! A read shows inherited values too. The edited values must take effect. The others must keep following
//! the template, which may have changed since. A [`Fingerprint`] of the read distinguishes the two.

use serde::{Deserialize, Serialize};

use super::layer::{Layer, child};
use super::{Definition, Paths, is_cache_price};
use crate::model::hash::hash_of;
use crate::model::name::PriceKey;
use crate::model::spec::{InvalidResource, ResourceSpec};

/// For each part of a spec: a hash of its path, and then one of its value, of `HASH_BITS` each.
pub type Fingerprint = Vec<u64>;

/// The result of a read, which a put sends back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Export {
    /// The effective definition in the request.
    pub spec: ResourceSpec,
    /// The fingerprint of the definition at the time of the read; empty if it is unknown.
    pub seen: Fingerprint,
    /// True if another name was read, which may have had another template.
    pub is_copy: bool,
}

const HASH_BITS: u32 = 24;
/// These settings share one hash in a fingerprint, because none of them is a cap or a price.
const SETTINGS: [&str; 4] = ["queue", "lease", "feedback", "grants"];

fn short(hash: u64) -> u64 {
    hash >> (u64::BITS - HASH_BITS)
}

fn part_hash((path, value): &(String, u64)) -> u64 {
    (short(hash_of(path)) << HASH_BITS) | short(*value)
}

impl ResourceSpec {
    /// Summarizes the parts of the spec, in the same way on every node.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        self.parts().iter().map(part_hash).collect()
    }

    /// The path and the hash of each limit, quota, price and lane, and of the other fields.
    fn parts(&self) -> Vec<(String, u64)> {
        let Self { queue, lease, feedback, grants, fail_fast, uncapped_waits, .. } = self;
        let fields = [
            (SETTINGS[0], hash_of(&(queue, lease, feedback, grants, fail_fast, uncapped_waits))),
            ("budgets", hash_of(&self.budgets)),
            ("shadow_budgets", hash_of(&self.shadow_budgets)),
            ("usage_days", hash_of(&self.usage_days)),
            ("regional_copies", hash_of(&self.regional_copies)),
        ];
        let limits = self.limits.iter().map(|(key, it)| (child("limits", key), hash_of(it)));
        let quotas = self
            .limits
            .iter()
            .map(|(key, it)| (child(&child("limits", key), "quota"), hash_of(&it.rule.quota())));
        let prices = self.prices.iter().map(|(key, it)| (child("prices", key), hash_of(it)));
        let lanes = self.lanes.iter().map(|(key, it)| (child("lanes", key), hash_of(it)));
        let fields = fields.into_iter().map(|(path, hash)| (path.to_owned(), hash));
        fields.chain(limits).chain(quotas).chain(prices).chain(lanes).collect()
    }
}

impl Definition {
    /// Adds the parts of `spec` that differ from the read with the fingerprint `seen`. Without a fingerprint,
    /// or with nothing to inherit from, it adds all of `spec`. It does the same for a copy under another name,
    /// which also inherits the limits, prices and budgets that only its template has.
    ///
    /// # Errors
    /// The input price is edited, but an inherited price for cached tokens is not.
    pub fn put_back(
        &self,
        Export { spec, seen, is_copy }: &Export,
        inherited: Option<&Self>,
    ) -> Result<Self, InvalidResource> {
        let parts = spec.parts();
        if inherited.is_some() && !is_copy && parts.iter().map(part_hash).eq(seen.iter().copied()) {
            return Ok(self.clone());
        }
        let same = parts.iter().filter(|part| seen.contains(&part_hash(part)));
        let mut untouched: Paths = same.map(|(path, _)| path.clone()).collect();
        if inherited.is_some() && !untouched.contains("prices.input") {
            self.check_cache_prices(spec, &untouched)?;
        }
        // Such a default changes with the template, or with the first price.
        let is_unset = |path: &String| match path.as_str() {
            "budgets" => spec.budgets.is_empty(),
            "shadow_budgets" => spec.shadow_budgets.is_empty(),
            other => other == "usage_days" && spec.usage_days == 0,
        };
        untouched.retain(|path| is_unset(path) || (inherited.is_some() && !is_copy));
        if let Some(inherited) = inherited.filter(|_| !seen.is_empty()) {
            // The request lacks the parts that the template has gained since the read. That is no removal.
            let is_gained = |path: &String| {
                parts.iter().all(|(other, _)| other != path)
                    && seen.iter().all(|it| it >> HASH_BITS != short(hash_of(path)))
            };
            let paths = inherited.approximate().parts().into_iter().map(|(path, _)| path);
            untouched.extend(paths.filter(is_gained));
        }
        if untouched.contains(SETTINGS[0]) {
            untouched.extend(SETTINGS.map(str::to_owned));
        }
        // A name that owns its input price inherits no price for cached tokens.
        if self.sets_input_price() || !untouched.contains("prices.input") {
            untouched.retain(|path| !path.strip_prefix("prices.").is_some_and(is_cache_price));
        }

        let nothing = Self::default();
        let inherited = inherited.unwrap_or(&nothing);
        let mut edits = self.pinned_to(spec, inherited);
        edits.reopen("", &untouched, inherited);
        let mut own = edits.over(self);
        own.forget_removals(inherited);
        Ok(own)
    }

    fn check_cache_prices(
        &self,
        spec: &ResourceSpec,
        untouched: &Paths,
    ) -> Result<(), InvalidResource> {
        let is_outdated = |key: &&PriceKey| {
            is_cache_price(key.as_str())
                && self.prices.get(key).is_none()
                && untouched.contains(&child("prices", key))
        };
        let has_input = spec.prices.keys().any(|key| key.as_str() == "input");
        spec.prices.keys().find(is_outdated).filter(|_| has_input).map_or(Ok(()), |key| {
            let why = "still has the template's value, which belongs to another input price. Change it too";
            Err(InvalidResource::new(child("prices", key), why))
        })
    }
}
