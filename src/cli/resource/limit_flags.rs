//! The flags of `create` that change limits in `resource set` and `template set`.

use std::collections::BTreeMap;

use clap::{ArgGroup, Args};
use ratequeue_api::resource::Kind;
use ratequeue_api::{Limit, ResourcePatch, ResourceView};
use ratequeue_limiter::SPEND;
use serde_json::{Value, json};

use super::definition::{
    NEEDS_CALENDAR, parse_calendar, parse_load_rate, parse_rate, preset_names, quota,
};
use super::presets::{self, Plain};
use super::{spend, view, wait};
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
    rate: Option<Limit>,
    /// Make the limit `rate` a token bucket that holds up to N requests. Without that limit, it
    /// applies to `load_rate`
    #[arg(long, value_parser = quota, value_name = "N")]
    burst: Option<u64>,
    /// Maximum total load in any window, such as 90k/1m; adds or changes the limit `load_rate`
    #[arg(long, value_parser = parse_load_rate, value_name = "N/TIME")]
    load_rate: Option<Limit>,
    /// Maximum requests per calendar period, such as 1000/day; adds or changes the limit `per_day`
    /// (repeatable)
    #[arg(long, value_parser = parse_calendar, value_name = "N/PERIOD")]
    calendar: Vec<(String, Limit)>,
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
    pub fn limits(&self) -> impl Iterator<Item = (&str, Limit)> {
        let slots = self.concurrency.map(|n| Limit::new(Kind::Concurrency, n));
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
        update: &mut ResourcePatch,
        resource: &ResourceView,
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
            return Err(usage_error(format!(
                "the limit rate counts {cost}, and --rate would make it count requests. To keep that, \
                 set rate.quota and rate.window. To count requests, set rate.cost=one first"
            )));
        }
        wait::extend_patch(update, resource);
        for (name, limit) in self.limits() {
            check_not_capped(name, &limit, update, resource)?;
        }
        let zone = resource.limits.values().find_map(|limit| limit.time_zone.clone());
        for (name, limit) in self.limits().filter(|(name, _)| !resource.limits.contains_key(*name))
        {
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
    fn move_burst(&self, update: &mut ResourcePatch, resource: &ResourceView) {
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
        resource: &ResourceView,
    ) -> Result<Option<Limit>, Failed> {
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
            && let Some(Plain::Definition(plain)) = presets::plain(&config)
        {
            config = *plain;
        }
        Ok(config.limits.remove(name))
    }
}

fn usage_error(why: impl std::fmt::Display) -> Failed {
    Failed::new(Exit::Usage, why.to_string())
}

/// Fails if the quota of a flag could not be reached, because the flag misses the limit that it was
/// meant to change.
pub fn check_not_capped(
    name: &str,
    new: &Limit,
    update: &ResourcePatch,
    resource: &ResourceView,
) -> Result<(), Failed> {
    let is_lowered = resource.limits.get(name).is_some_and(|old| old.quota >= new.quota);
    let has_burst = matches!(update.limits.get(name), Some(Some(it)) if it.burst.is_some());
    let cap = resource.limits.iter().find(|(other, old)| {
        !update.limits.contains_key(*other)
            && old.window_ms == new.window_ms
            && json!(old.period) == json!(new.period)
            && old.cost.as_deref() == new.cost.as_deref().or(Some("one"))
            && old.quota < new.quota
    });
    let Some((other, old)) = cap.filter(|_| !is_lowered && !has_burst) else { return Ok(()) };
    Err(usage_error(format!(
        "the flag sets the limit {name}, but {other} would still allow only {}. Set \
         {other}.quota={} instead, or remove that limit with {other}=null",
        spend::units(old.quota, old.cost.as_deref() == Some(SPEND)),
        new.quota
    )))
}

fn set_time_zone(
    zone: &str,
    update: &mut ResourcePatch,
    resource: &ResourceView,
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
    if has_calendar { Ok(()) } else { Err(usage_error(NEEDS_CALENDAR)) }
}
