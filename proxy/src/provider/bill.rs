//! The units that a provider bills, in dimensions that do not overlap.
//!
//! For a prompt of 1,000 tokens with 800 from the cache, OpenAI reports an input of 1,000 and
//! Anthropic one of 200. Both become 200 `input` and 800 `cache_read`.

use std::collections::BTreeMap;

use hyper::HeaderMap;
use ratequeue_api::caps::DIMENSIONS_PER_LOAD_MAX;
use serde::Deserialize;
use serde_json::Value;

use super::counters::{Dimension, Qualifier};
use super::json::{COUNT_MAX, parse_count, select, strings};
use super::usage::{Alternatives, read, read_with_parts};
use super::work::{self, SecondsRules, Work};
use super::{DATA, header};

pub(super) const INPUT: &str = "input";
pub(super) const OUTPUT: &str = "output";
const COUNTS: [&str; 4] = [INPUT, "cache_read", "cache_write", OUTPUT];

/// Amounts by the name of their dimension, without qualifiers.
pub(super) type Units = BTreeMap<&'static str, u64>;

#[derive(Debug, Deserialize)]
pub(super) struct BillingPaths {
    roots: Vec<String>,
    input: Alternatives,
    cache_read: Alternatives,
    cache_write: Alternatives,
    dimensions: Vec<Dimension>,
    qualifiers: Vec<Qualifier>,
    pub work: Vec<Work>,
    pub unknown_model: String,
    pub characters: String,
    pub seconds: SecondsRules,
    pub unpriced_load: UnpricedLoad,
    pub background_key: String,
    includes_cache: Vec<String>,
    /// Header names by dimension.
    headers: BTreeMap<String, String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct UnpricedLoad {
    pub methods: Vec<String>,
}

/// The billed units that a response has reported so far.
#[derive(Debug, Default)]
pub(super) struct Bill {
    /// The known ones of [`COUNTS`].
    pub counts: Units,
    /// The length of the audio.
    pub seconds: Option<u64>,
    /// The largest amount of each further dimension.
    amounts: Units,
    /// The names of the qualifiers, by the position of their rule.
    qualifiers: BTreeMap<usize, &'static str>,
}

/// A complete bill, as a release carries it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Items {
    pub billed: BTreeMap<String, u64>,
    /// The part of `billed` that the provider has not reported.
    pub guessed: BTreeMap<String, u64>,
}

impl Bill {
    /// Returns the paths that [`Bill::update`] reads, besides the roots of the usage.
    pub fn paths() -> impl Iterator<Item = &'static String> {
        let BillingPaths { roots, dimensions, qualifiers, seconds, .. } = &DATA.billing;
        let qualifiers = qualifiers.iter().flat_map(|rule| &rule.paths);
        let dimensions = dimensions.iter().flat_map(Dimension::paths);
        roots.iter().chain(dimensions).chain(qualifiers).chain(&seconds.paths)
    }

    pub fn in_headers(headers: &HeaderMap) -> Self {
        let count = |name| parse_count(header(headers, DATA.billing.headers.get(name)?));
        let counts = COUNTS.into_iter().filter_map(|name| Some((name, count(name)?))).collect();
        let mut bill = Self { counts, ..Self::default() };
        bill.qualify(|rule| rule.headers.iter().find_map(|it| rule.name_in(header(headers, it))));
        bill
    }

    /// Reads an event of a stream, or with `is_body` a body that is no stream.
    pub fn update(&mut self, event: &Value, generates: bool, is_body: bool) {
        let find = |roots: &[String]| {
            let objects = roots.iter().flat_map(|root| select(event, root));
            let mut found = objects.map(|object| (object, counts_in(object, generates)));
            found.find(|(_, counts)| !counts.is_empty())
        };
        let input_only = || {
            let (object, mut counts) = find(&DATA.usage.input_only_roots)?;
            counts.remove(OUTPUT);
            Some((object, counts))
        };
        let found = find(&DATA.billing.roots).or_else(|| find(&DATA.usage.roots));
        match found.or_else(input_only) {
            Some((object, counts)) => {
                self.counts.extend(counts);
                self.read_details([event, object]);
            }
            None if is_body => self.read_details([event, event.get("usage").unwrap_or(event)]),
            None => {}
        }
        if is_body {
            self.seconds = work::seconds_in(event);
        }
    }

    fn read_details(&mut self, roots: [&Value; 2]) {
        for dimension in &DATA.billing.dimensions {
            let largest = self.amounts.entry(&dimension.name).or_default();
            *largest = roots.iter().map(|root| dimension.amount(root)).fold(*largest, u64::max);
        }
        for root in roots {
            self.qualify(|rule| {
                let mut texts = rule.paths.iter().flat_map(|path| strings(root, path));
                texts.find_map(|text| rule.name_in(text))
            });
        }
    }

    /// Looks for the qualifiers that are still unknown.
    fn qualify(&mut self, find: impl Fn(&'static Qualifier) -> Option<&'static str>) {
        for (position, rule) in DATA.billing.qualifiers.iter().enumerate() {
            if let Some(name) = find(rule) {
                self.qualifiers.entry(position).or_insert(name);
            }
        }
    }

    /// Completes the bill with the known units of `work`, and with the `guessed` ones. Returns `None`
    /// if a release cannot carry it.
    pub fn items(&self, work: Units, guessed: &Units) -> Option<Items> {
        let mut all = self.counts.clone();
        all.extend(work);
        for Dimension { name, from, less, .. } in &DATA.billing.dimensions {
            let included = less.as_deref().and_then(|less| all.get(less)).unwrap_or(&0);
            let mut amount =
                self.amounts.get(name.as_str()).unwrap_or(&0).saturating_sub(*included);
            if let Some(from) = from {
                let rest = all.entry(from).or_default();
                amount = amount.min(*rest);
                *rest -= amount;
            }
            all.insert(name, amount);
        }
        for (name, units) in guessed {
            let sum = all.entry(name).or_default();
            *sum = sum.saturating_add(*units);
        }

        let mut billed = self.qualified(&all);
        billed.entry(INPUT.to_owned()).or_default();
        let total = billed.values().copied().fold(0, u64::saturating_add);
        (billed.len() <= DIMENSIONS_PER_LOAD_MAX && total <= COUNT_MAX)
            .then(|| Items { billed, guessed: self.qualified(guessed) })
    }

    /// Leaves out the zeros, and puts the qualifiers before each dimension of tokens.
    fn qualified(&self, units: &Units) -> BTreeMap<String, u64> {
        let prefix: String = self.qualifiers.values().flat_map(|name| [*name, "_"]).collect();
        let with_prefix = |(name, units): (&&str, &u64)| {
            let mut parts = DATA.billing.dimensions.iter().filter(|it| it.from.is_some());
            let is_token = COUNTS.contains(name) || parts.any(|part| part.name == *name);
            ([if is_token { prefix.as_str() } else { "" }, name].concat(), *units)
        };
        units.iter().filter(|(_, units)| **units > 0).map(with_prefix).collect()
    }
}

/// Returns the known counts of a usage object.
fn counts_in(object: &Value, generates: bool) -> Units {
    let paths = &DATA.billing;
    let [mut input, mut cache_read, mut cache_write, mut output] =
        [&paths.input, &paths.cache_read, &paths.cache_write, &DATA.usage.output]
            .map(|alternatives| read_with_parts(object, alternatives));
    let total = read(object, &DATA.usage.total);
    if (input, output) == (None, None) && !generates {
        input = total;
    }
    if let Some(input) = &mut input {
        if paths.includes_cache.iter().any(|path| !select(object, path).is_empty()) {
            for cached in cache_read.iter_mut().chain(&mut cache_write) {
                *cached = (*cached).min(*input);
                *input -= *cached;
            }
        }
        // Some providers count reasoning or audio only in the total.
        let prompt = *input + cache_read.unwrap_or(0) + cache_write.unwrap_or(0);
        output = output.max(total.and_then(|total| total.checked_sub(prompt)));
    }
    let counts = COUNTS.into_iter().zip([input, cache_read, cache_write, output]);
    counts.filter_map(|(name, count)| Some((name, count?))).collect()
}
