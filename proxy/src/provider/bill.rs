//! The tokens that a provider bills, in dimensions that do not overlap.
//!
//! For a prompt of 1,000 tokens with 800 from the cache, OpenAI reports an input of 1,000 and
//! Anthropic one of 200. Both become 200 `input` and 800 `cache_read`.

use std::collections::BTreeMap;

use hyper::HeaderMap;
use serde::Deserialize;
use serde_json::Value;

use super::json::{COUNT_MAX, contains, parse_count, select};
use super::usage::{Alternatives, read, read_with_parts};
use super::{DATA, header};

#[derive(Debug, Deserialize)]
pub(super) struct BillingPaths {
    pub roots: Vec<String>,
    input: Alternatives,
    cache_read: Alternatives,
    cache_write: Alternatives,
    cache_write_1h: Alternatives,
    pub unpriced: Vec<Unpriced>,
    pub unpriced_load: UnpricedLoad,
    pub background_key: String,
    includes_cache: Vec<String>,
    /// Header names by dimension.
    headers: BTreeMap<String, String>,
}

/// A part of a response that prices cannot express, such as a search.
#[derive(Debug, Deserialize)]
pub(super) struct Unpriced {
    part: String,
    pub paths: Vec<String>,
    /// Without these texts, any positive count matches.
    contains: Option<Vec<String>>,
}

impl Unpriced {
    fn matches(&self, root: &Value) -> bool {
        let mut values = self.paths.iter().flat_map(|path| select(root, path));
        match &self.contains {
            Some(texts) => contains(root, &self.paths, texts),
            None => values.any(|value| value.as_u64() > Some(0)),
        }
    }
}

#[derive(Debug, Deserialize)]
pub(super) struct UnpricedLoad {
    pub methods: Vec<String>,
}

/// The counts that a response has reported so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Bill {
    input: Option<u64>,
    cache_read: Option<u64>,
    cache_write: Option<u64>,
    /// The part of `cache_write` that is kept for an hour.
    cache_write_1h: Option<u64>,
    output: Option<u64>,
    /// The first part of the response that prices cannot express.
    pub unpriced: Option<&'static str>,
}

impl Bill {
    pub const FREE: Self = Self {
        input: Some(0),
        cache_read: None,
        cache_write: None,
        cache_write_1h: None,
        output: None,
        unpriced: None,
    };

    pub(super) fn in_headers(headers: &HeaderMap) -> Self {
        let [input, cache_read, cache_write, output] =
            ["input", "cache_read", "cache_write", "output"].map(|dimension| {
                parse_count(header(headers, DATA.billing.headers.get(dimension)?))
            });
        Self { input, cache_read, cache_write, output, ..Self::default() }
    }

    /// Replaces the counts that a body or an event reports.
    pub(super) fn update(&mut self, event: &Value, generates: bool) {
        let find = |roots: &[String]| {
            let objects = roots.iter().flat_map(|root| select(event, root));
            let mut bills = objects.map(|object| (object, Self::read(object, generates)));
            let (object, bill) = bills.find(|(_, bill)| *bill != Self::default())?;
            let rule =
                DATA.billing.unpriced.iter().find(|it| it.matches(event) || it.matches(object));
            Some(Self { unpriced: rule.map(|rule| rule.part.as_str()), ..bill })
        };
        let input_only = || Some(Self { output: None, ..find(&DATA.usage.input_only_roots)? });
        let found = find(&DATA.billing.roots).or_else(|| find(&DATA.usage.roots));
        let Some(new) = found.or_else(input_only) else { return };
        *self = Self {
            input: new.input.or(self.input),
            cache_read: new.cache_read.or(self.cache_read),
            cache_write: new.cache_write.or(self.cache_write),
            cache_write_1h: new.cache_write_1h.or(self.cache_write_1h),
            output: new.output.or(self.output),
            unpriced: self.unpriced.or(new.unpriced),
        };
    }

    fn read(object: &Value, generates: bool) -> Self {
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
        let cache_write_1h = read_with_parts(object, &paths.cache_write_1h);
        Self { input, cache_read, cache_write, cache_write_1h, output, unpriced: None }
    }

    /// Adds the tokens of text that a stream has not reported.
    pub(super) fn with_text(self, tokens: u64) -> Self {
        Self { output: Some(self.output.unwrap_or(0) + tokens), ..self }
    }

    /// Completes the bill of a response whose usage never passes the proxy.
    pub(super) fn assuming(self, input: u64, output: u64) -> Self {
        Self { input: self.input.or(Some(input)), output: self.output.max(Some(output)), ..self }
    }

    /// Returns `billed` for the release, or `None` if the input is unknown.
    pub fn dimensions(self) -> Option<BTreeMap<String, u64>> {
        let Self { input, cache_read, cache_write, cache_write_1h, output, .. } = self;
        let long = cache_write_1h.min(cache_write);
        let short = cache_write.map(|all| all - long.unwrap_or(0));
        let mut units = BTreeMap::from([("input".to_owned(), input?)]);
        // The server rejects a larger sum.
        let mut left = COUNT_MAX.saturating_sub(input?);
        for (name, n) in [
            ("cache_read", cache_read),
            ("cache_write", short),
            ("cache_write_1h", long),
            ("output", output),
        ] {
            let n = n.unwrap_or(0).min(left);
            left -= n;
            units.extend((n > 0).then(|| (name.to_owned(), n)));
        }
        Some(units)
    }
}
