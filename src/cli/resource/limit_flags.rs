//! The flags of `create` that change limits in `resource set` and `template set`.

use std::collections::BTreeMap;

use clap::{ArgGroup, Args};
use ratequeue_api::resource::Kind;
use ratequeue_api::{LimitConfig, ResourceDetail, ResourceUpdate};
use serde_json::{Value, json};

use super::definition::{parse_calendar, parse_load_rate, parse_rate, preset_names, quota};
use super::presets::{self, Older};
use super::{view, wait};
use crate::cli::output::warn;
use crate::exit::{Exit, Failed};

/// Changes to limits.
#[derive(Debug, Args)]
#[group(id = "limit_flags")]
#[command(group(ArgGroup::new("quotas").multiple(true)))]
pub struct LimitFlags {
    /// Requests per minute of a preset
    #[arg(long, group = "quotas", value_parser = quota, value_name = "N")]
    rpm: Option<u64>,
    /// Tokens per minute of a preset
    #[arg(long, group = "quotas", value_parser = quota, value_name = "N")]
    tpm: Option<u64>,
    /// Input tokens per minute of a preset
    #[arg(long, group = "quotas", value_parser = quota, value_name = "N")]
    itpm: Option<u64>,
    /// Output tokens per minute of a preset
    #[arg(long, group = "quotas", value_parser = quota, value_name = "N")]
    otpm: Option<u64>,
    /// Requests per day of a preset
    #[arg(long, group = "quotas", value_parser = quota, value_name = "N")]
    rpd: Option<u64>,
    /// Tokens per day of a preset
    #[arg(long, group = "quotas", value_parser = quota, value_name = "N")]
    tpd: Option<u64>,
    /// Preset that defines a quota such as --tpm, if the resource does not have that limit yet
    #[arg(long, requires = "quotas", value_parser = preset_names(), hide_possible_values = true)]
    preset: Option<String>,
    /// Maximum requests in any window, such as 100/1m; adds or changes the limit `rate`
    #[arg(long, value_parser = parse_rate, value_name = "N/TIME")]
    rate: Option<LimitConfig>,
    /// Make the limit `rate` a token bucket that holds up to N requests. Without that limit, it
    /// applies to `load_rate`
    #[arg(long, value_parser = quota, value_name = "N")]
    burst: Option<u64>,
    /// Maximum total load in any window, such as 90k/1m; adds or changes the limit `load_rate`
    #[arg(long, value_parser = parse_load_rate, value_name = "N/TIME")]
    load_rate: Option<LimitConfig>,
    /// Maximum requests per calendar period, such as 1000/day; adds or changes the limit `per_day`
    /// (repeatable)
    #[arg(long, value_parser = parse_calendar, value_name = "N/PERIOD")]
    calendar: Vec<(String, LimitConfig)>,
    /// IANA time zone in which the periods of all calendar limits start
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// Maximum leases held at once; adds or changes the limit `concurrency`
    #[arg(long, value_parser = quota, value_name = "N")]
    concurrency: Option<u64>,
}

impl LimitFlags {
    fn quotas(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let Self { rpm, tpm, itpm, otpm, rpd, tpd, .. } = *self;
        let names = ["rpm", "tpm", "itpm", "otpm", "rpd", "tpd"].into_iter();
        names.zip([rpm, tpm, itpm, otpm, rpd, tpd]).filter_map(|(name, n)| Some((name, n?)))
    }

    /// The limits that a flag defines completely.
    fn limits(&self) -> impl Iterator<Item = (&str, LimitConfig)> {
        let slots = self.concurrency.map(|n| LimitConfig::new(Kind::Concurrency, n));
        let named = [
            ("rate", self.rate.clone()),
            ("load_rate", self.load_rate.clone()),
            ("concurrency", slots),
        ];
        let calendars = self.calendar.iter().map(|(name, limit)| (name.as_str(), limit.clone()));
        named.into_iter().filter_map(|(name, limit)| Some((name, limit?))).chain(calendars)
    }

    /// Returns the values to set, each with its path in the merge patch.
    pub fn values(&self) -> impl Iterator<Item = (Vec<&str>, Value)> {
        let limits = self.limits().map(|(name, limit)| (vec!["limits", name], json!(limit)));
        let quotas = self.quotas().map(|(name, n)| (vec!["limits", name, "quota"], json!(n)));
        let bucket =
            self.burst.map(|n| [("algorithm", json!("token_bucket")), ("burst", json!(n))]);
        let bucket = bucket.into_iter().flatten();
        limits.chain(quotas).chain(bucket.map(|(field, it)| (vec!["limits", "rate", field], it)))
    }

    /// Adds the parts of the patch that depend on the current definition.
    pub fn complete(
        &self,
        update: &mut ResourceUpdate,
        resource: &ResourceDetail,
    ) -> Result<(), Failed> {
        for (name, quota) in self.quotas().filter(|(name, _)| !resource.limits.contains_key(*name))
        {
            let Some(change) = update.limits.get_mut(name) else { continue };
            let mut fields = json!(self.of_preset(name, quota, resource)?);
            if let (Some(fields), Value::Object(own)) = (fields.as_object_mut(), json!(change)) {
                fields.extend(own);
            }
            *change = serde_json::from_value(fields).map_err(usage_error)?;
        }
        self.move_burst(update, resource);
        if self.rate.is_some()
            && let Some(cost) = resource.limits.get("rate").and_then(|it| it.cost.as_deref())
            && cost != "one"
        {
            warn(&format!(
                "the limit rate counted {cost}, and --rate makes it count requests. To undo that, set rate.cost={cost}"
            ));
        }
        let new_windows = wait::LIMITS.into_iter().filter_map(|name| {
            let (old, change) = (resource.limits.get(name), update.limits.get(name)?.as_ref()?);
            let is_bucket = old.is_some_and(|it| it.burst.is_some()) || change.burst.is_some();
            change
                .window_ms?
                .filter(|ms| !is_bucket && old.and_then(|it| it.window_ms) != Some(*ms))
        });
        if let Some(window_ms) = new_windows.max().filter(|_| update.queue.is_none()) {
            wait::advise_change(resource, window_ms);
        }
        let zone = resource.limits.values().find_map(|limit| limit.time_zone.clone());
        for (name, limit) in self.limits().filter(|(name, _)| !resource.limits.contains_key(*name))
        {
            warn_if_duplicate(name, &limit, update, resource);
            if let Some(Some(change)) = update.limits.get_mut(name)
                && limit.period.is_some()
                && self.time_zone.is_none()
            {
                change.time_zone.get_or_insert(zone.clone());
            }
        }
        self.time_zone.as_ref().map_or(Ok(()), |zone| set_time_zone(zone, update, resource))
    }

    /// Applies `--burst` to `load_rate`, if there is no `rate`.
    fn move_burst(&self, update: &mut ResourceUpdate, resource: &ResourceDetail) {
        let has = |name: &str| {
            let change = update.limits.get(name).and_then(Option::as_ref);
            resource.limits.contains_key(name) || change.is_some_and(|it| it.kind.is_some())
        };
        if self.burst.is_some()
            && !has("rate")
            && has("load_rate")
            && let Some(Some(bucket)) = update.limits.remove("rate")
            && let Some(change) =
                update.limits.entry("load_rate".to_owned()).or_insert(Some(Default::default()))
        {
            (change.algorithm, change.burst) = (bucket.algorithm, bucket.burst);
        }
    }

    /// Builds a preset's limit. A resource does not record its preset, and their limits differ.
    fn of_preset(
        &self,
        name: &str,
        quota: u64,
        resource: &ResourceDetail,
    ) -> Result<Option<LimitConfig>, Failed> {
        let preset = self.preset.as_ref().ok_or_else(|| {
            let text = format!(
                "{} has no limit named {name}. To add it, name the provider too, as in --preset openai",
                resource.name
            );
            Failed::new(Exit::Refused, text)
        })?;
        let mut config =
            presets::build(preset, &BTreeMap::from([(name, quota)])).map_err(usage_error)?;
        // A preset's large bursts are safe only under a pace.
        if !view::is_adaptive(resource)
            && let Some(Older::Definition(plain)) = presets::older(&config)
        {
            config = *plain;
        }
        Ok(config.limits.remove(name))
    }
}

fn usage_error(why: impl std::fmt::Display) -> Failed {
    Failed::new(Exit::Usage, why.to_string())
}

/// Warns if a flag adds a limit beside one that it was probably meant to change.
fn warn_if_duplicate(
    name: &str,
    new: &LimitConfig,
    update: &ResourceUpdate,
    resource: &ResourceDetail,
) {
    for (other, old) in resource.limits.iter().filter(|(it, _)| !update.limits.contains_key(*it)) {
        if old.window_ms == new.window_ms
            && json!(old.period) == json!(new.period)
            && old.cost.as_deref() == new.cost.as_deref().or(Some("one"))
        {
            warn(&format!(
                "the limit {name} is new, and {other} still allows {}. To change that one, set {other}.quota",
                old.quota
            ));
        }
    }
}

fn set_time_zone(
    zone: &str,
    update: &mut ResourceUpdate,
    resource: &ResourceDetail,
) -> Result<(), Failed> {
    let had_period =
        |name: &String| resource.limits.get(name).is_some_and(|it| it.period.is_some());
    for name in resource.limits.keys().filter(|name| had_period(name)) {
        update.limits.entry(name.clone()).or_insert_with(|| Some(Default::default()));
    }
    let mut has_calendar = false;
    for (name, change) in
        update.limits.iter_mut().filter_map(|(name, it)| Some((name, it.as_mut()?)))
    {
        let keeps_period = had_period(name) && change.window_ms.flatten().is_none();
        if change.period.map_or(keeps_period, |period| period.is_some()) {
            change.time_zone.get_or_insert(Some(zone.to_owned()));
            has_calendar = true;
        }
    }
    let text = "--time-zone needs a calendar limit, such as --calendar 1000/day";
    if has_calendar { Ok(()) } else { Err(usage_error(text)) }
}
