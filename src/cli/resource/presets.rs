//! Provider presets, shared with the SDKs and the dashboard.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use ratequeue_api::ResourceConfig;
use ratequeue_api::detail::LimitDetail;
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
    #[error("unknown preset {0:?}")]
    Unknown(String),
    #[error("the {preset} preset needs at least one of {flags}")]
    NoQuota { preset: String, flags: String },
    #[error("the {preset} preset does not take --{limit}: it takes {flags}")]
    Limit { preset: String, limit: String, flags: String },
    #[error(transparent)]
    Quota(#[from] serde_json::Error),
}

/// Builds a resource from a preset and quotas by limit name.
pub fn build(name: &str, quotas: &BTreeMap<&str, u64>) -> Result<ResourceConfig, InvalidPreset> {
    let preset = PRESETS.get(name).ok_or_else(|| InvalidPreset::Unknown(name.to_owned()))?;
    let flags: Vec<String> = preset.limits.keys().map(|limit| format!("--{limit}")).collect();
    let (name, flags) = (name.to_owned(), flags.join(", "));
    if quotas.is_empty() {
        return Err(InvalidPreset::NoQuota { preset: name, flags });
    }

    let mut limits = Map::new();
    for (&limit, &quota) in quotas {
        let Some(shape) = preset.limits.get(limit) else {
            return Err(InvalidPreset::Limit { preset: name, limit: limit.to_owned(), flags });
        };
        let mut fields = shape.other.clone();
        let (window_ms, burst) = (shape.window_ms, shape.burst(quota));
        let numbers = [("quota", Some(quota)), ("window_ms", window_ms), ("burst", burst)];
        fields.extend(
            numbers.into_iter().filter_map(|(field, n)| Some((field.to_owned(), json!(n?)))),
        );
        limits.insert(limit.to_owned(), fields.into());
    }
    let mut resource = preset.settings.clone();
    resource.insert("limits".to_owned(), limits.into());
    Ok(serde_json::from_value(resource.into())?)
}

/// Returns the burst for a new quota, if the limit still has the burst that a preset gave it.
pub fn rescaled_burst(name: &str, limit: &LimitDetail, quota: u64) -> Option<u64> {
    let mut shapes = PRESETS.values().filter_map(|preset| preset.limits.get(name));
    let shape = shapes.find(|shape| {
        limit.window_ms == shape.window_ms && limit.burst == shape.burst(limit.quota)
    })?;
    shape.burst(quota)
}

impl Shape {
    fn burst(&self, quota: u64) -> Option<u64> {
        let burst =
            u128::from(quota) * u128::from(self.burst_ms?) / u128::from(self.window_ms?.max(1));
        Some(u64::try_from(burst).unwrap_or(u64::MAX).max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_the_shared_cases() {
        let file: Value = serde_json::from_str(SOURCE).unwrap();
        assert_eq!(PRESETS.len(), file["presets"].as_object().unwrap().len());
        for case in file["cases"].as_array().unwrap() {
            let quotas = BTreeMap::deserialize(&case["quotas"]).unwrap();
            let built = build(case["preset"].as_str().unwrap(), &quotas);
            assert_eq!(json!(built.ok()), case["resource"], "{case}");
        }
    }
}
