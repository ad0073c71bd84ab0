//! Provider presets, shared with the SDKs and the dashboard. `sdk/conformance/presets.md`
//! specifies their expansion and their plain form.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use ratequeue_api::ResourceView;
use ratequeue_api::view::LimitView;
use ratequeue_api::{Limit, Resource};
use ratequeue_limiter::caps::OPEN_QUOTA;
use serde::Deserialize;
use serde_json::{Map, Value, json};

#[derive(Debug, Default, Deserialize)]
struct File {
    presets: BTreeMap<String, Preset>,
}

#[derive(Debug, Deserialize)]
pub struct Preset {
    pub description: String,
    limits: BTreeMap<String, Shape>,
    settings: Map<String, Value>,
    plain: Differences,
}

/// The values in which the plain form differs, apart from not being adaptive.
#[derive(Debug, Deserialize)]
struct Differences {
    burst_ms: BTreeMap<String, u64>,
    headroom_percent: u64,
}

/// The form of a preset that is safe without a pace.
#[derive(Debug)]
pub enum Plain {
    Definition(Box<Resource>),
    /// The preset has no quotas, and so no such form.
    NeedsPace,
}

/// A limit without its quota.
#[derive(Debug, Deserialize)]
struct Shape {
    /// Absent in a calendar limit.
    window_ms: Option<u64>,
    /// The burst of a token bucket is the quota of this much time.
    burst_ms: Option<u64>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

const SOURCE: &str = include_str!("../../../sdk/conformance/presets.json");

/// The presets by name. A unit test checks that the embedded file parses.
pub static PRESETS: LazyLock<BTreeMap<String, Preset>> =
    LazyLock::new(|| serde_json::from_str::<File>(SOURCE).unwrap_or_default().presets);

#[derive(Debug, thiserror::Error)]
pub enum InvalidPreset {
    #[error("unknown preset {0:?}: expected one of {names}", names = names())]
    Unknown(String),
    #[error("the {preset} preset does not take --{limit}: it takes {flags}")]
    Limit { preset: String, limit: String, flags: String },
    #[error(transparent)]
    Quota(#[from] serde_json::Error),
}

fn names() -> String {
    PRESETS.keys().map(String::as_str).collect::<Vec<_>>().join(", ")
}

/// Builds a resource from a preset and quotas by limit name. Without any, every limit is open.
pub fn build(name: &str, quotas: &BTreeMap<&str, u64>) -> Result<Resource, InvalidPreset> {
    let preset = PRESETS.get(name).ok_or_else(|| InvalidPreset::Unknown(name.to_owned()))?;
    let open = preset.limits.keys().map(|limit| (limit.as_str(), OPEN_QUOTA)).collect();

    let mut limits = Map::new();
    for (&limit, &quota) in if quotas.is_empty() { &open } else { quotas } {
        let Some(shape) = preset.limits.get(limit) else {
            let flags: Vec<_> = preset.limits.keys().map(|limit| format!("--{limit}")).collect();
            let (preset, limit) = (name.to_owned(), limit.to_owned());
            return Err(InvalidPreset::Limit { preset, limit, flags: flags.join(", ") });
        };
        limits.insert(limit.to_owned(), shape.expand(quota).into());
    }
    let mut resource = preset.settings.clone();
    resource.insert("limits".to_owned(), limits.into());
    Ok(serde_json::from_value(resource.into())?)
}

/// Returns true if a resource looks like a preset, which it does not record.
pub fn resembles(resource: &ResourceView) -> bool {
    let is_presets = |name| PRESETS.values().any(|preset| preset.limits.contains_key(name));
    super::view::is_adaptive(resource) && resource.limits.keys().any(is_presets)
}

/// Returns the plain form of a definition, or `None` if it is not an adaptive preset.
pub fn plain(config: &Resource) -> Option<Plain> {
    if config.feedback.adaptive != Some(true) {
        return None;
    }
    let (preset, matching) = PRESETS
        .values()
        .map(|preset| (preset, preset.matching(config)))
        .filter(|(_, matching)| !matching.is_empty())
        .max_by_key(|(preset, matching)| (matching.len(), preset.plain.headroom_percent))?;
    if matching.iter().all(|(_, limit)| limit.quota >= OPEN_QUOTA) {
        return Some(Plain::NeedsPace);
    }

    let mut plain = config.clone();
    plain.feedback.adaptive = None;
    plain.usage_days.take_if(|days| preset.usage_days() == Some(*days));
    for (name, limit) in matching {
        let burst = preset.burst(name, limit.quota, false).or(limit.burst);
        plain.limits.entry(name.clone()).and_modify(|limit| limit.burst = burst);
    }
    let headroom = preset.settings.get("feedback")?.get("headroom_percent")?.as_u64();
    if plain.feedback.headroom_percent == headroom {
        plain.feedback.headroom_percent = Some(preset.plain.headroom_percent);
    }
    Some(Plain::Definition(Box::new(plain)))
}

/// Returns the burst for a new quota or a new `feedback.adaptive`, if the limit still has the burst
/// that a preset gave it. `adaptive` is that setting before and after the change.
pub fn rescaled_burst(
    name: &str,
    limit: &LimitView,
    quota: u64,
    was_adaptive: bool,
    adaptive: bool,
) -> Option<u64> {
    PRESETS.values().find_map(|preset| {
        preset.limits.get(name).filter(|shape| shape.window_ms == limit.window_ms)?;
        let has_burst = |adaptive| limit.burst == preset.burst(name, limit.quota, adaptive);
        if was_adaptive && has_burst(true) {
            preset.burst(name, quota, adaptive)
        } else if has_burst(false) {
            preset.burst(name, quota, adaptive && !was_adaptive)
        } else {
            None
        }
    })
}

impl Preset {
    fn usage_days(&self) -> Option<u64> {
        self.settings.get("usage_days")?.as_u64()
    }

    /// Returns the burst of a token bucket in the adaptive definition, or in the plain one.
    fn burst(&self, limit: &str, quota: u64, adaptive: bool) -> Option<u64> {
        let shape = self.limits.get(limit)?;
        let plain = self.plain.burst_ms.get(limit).copied();
        shape.burst(quota, if adaptive { shape.burst_ms } else { plain })
    }

    /// Returns the limits of a definition that have the fields that this preset gives them.
    fn matching<'a>(&self, config: &'a Resource) -> Vec<(&'a String, &'a Limit)> {
        let matches = |(name, limit): &(&String, &Limit)| {
            self.limits.get(*name).is_some_and(|shape| {
                let actual = json!(limit);
                let expected = shape.expand(limit.quota);
                expected.iter().all(|(field, value)| actual.get(field) == Some(value))
            })
        };
        config.limits.iter().filter(matches).collect()
    }
}

impl Shape {
    fn expand(&self, quota: u64) -> Map<String, Value> {
        let burst = self.burst(quota, self.burst_ms);
        let numbers = [("quota", Some(quota)), ("window_ms", self.window_ms), ("burst", burst)];
        let numbers =
            numbers.into_iter().filter_map(|(field, n)| Some((field.to_owned(), json!(n?))));
        self.other.clone().into_iter().chain(numbers).collect()
    }

    fn burst(&self, quota: u64, burst_ms: Option<u64>) -> Option<u64> {
        let burst = u128::from(quota) * u128::from(burst_ms?) / u128::from(self.window_ms?.max(1));
        Some(u64::try_from(burst).unwrap_or(u64::MAX).max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CASES: &str = include_str!("../../../sdk/conformance/preset_cases.json");

    #[test]
    fn matches_the_shared_cases() {
        let file: Value = serde_json::from_str(SOURCE).unwrap();
        assert_eq!(file["open_quota"], OPEN_QUOTA);
        assert_eq!(PRESETS.len(), file["presets"].as_object().unwrap().len());
        let file: Value = serde_json::from_str(CASES).unwrap();
        for case in file["cases"].as_array().unwrap() {
            let quotas = BTreeMap::deserialize(&case["quotas"]).unwrap();
            let built = build(case["preset"].as_str().unwrap(), &quotas);
            assert_eq!(json!(built.ok()), case["resource"], "{case}");
        }
    }

    #[test]
    fn matches_the_shared_plain_cases() {
        let file: Value = serde_json::from_str(CASES).unwrap();
        for case in file["plain_cases"].as_array().unwrap() {
            let config = Resource::deserialize(&case["resource"]).unwrap();
            let form = plain(&config).map(|plain| match plain {
                Plain::Definition(config) => json!(config),
                Plain::NeedsPace => json!("needs_pace"),
            });
            assert_eq!(json!(form), case["plain"], "{}", case["name"]);
        }
    }
}
