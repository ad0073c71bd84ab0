//! The flags that define a resource or a template in `create`, and their equivalents in a file.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{ArgGroup, Args, ValueEnum};
use ratequeue_api::caps::USAGE_DAYS_MAX;
use ratequeue_api::config::{Algorithm, Grants};
use ratequeue_api::lane::LaneConfig;
use ratequeue_api::resource::Kind;
use ratequeue_api::{Limit, Resource};
use ratequeue_input::{money, number};
use ratequeue_limiter::caps::LOAD_MAX;
use serde_json::{Map, Value, json};

use super::presets::{self, PRESETS};
use super::spend::{self, NEEDS_BUDGET, parse_budget, parse_price, parse_spend};
use super::suspect_values::{self, SuspectValue};
use crate::cli::completions::template_names;
use crate::cli::duration::{self, show};
use crate::cli::names::{name_of, resource_name};
use crate::document::amounts;
use crate::document::relaxed::{self, Mismatch, Rules};
use crate::exit::{Exit, Failed};

const MILLION: u64 = 1_000_000;
/// The error for a time zone that applies to no limit.
pub(super) const NEEDS_CALENDAR: &str =
    "--time-zone needs a calendar limit, such as --calendar 1000/day";

/// Limits and settings.
#[derive(Debug, Default, Args)]
#[command(group(ArgGroup::new("limits").required(true).multiple(true)))]
pub struct Definition {
    /// Provider preset; without a quota such as --rpm, it learns them from the provider
    #[arg(long, group = "limits", value_parser = preset_names())]
    preset: Option<String>,
    /// Requests per minute
    #[arg(long, requires = "preset", value_parser = quota, value_name = "N")]
    rpm: Option<u64>,
    /// Tokens per minute
    #[arg(long, requires = "preset", value_parser = quota, value_name = "N")]
    tpm: Option<u64>,
    /// Input tokens per minute
    #[arg(long, requires = "preset", value_parser = quota, value_name = "N")]
    itpm: Option<u64>,
    /// Output tokens per minute
    #[arg(long, requires = "preset", value_parser = quota, value_name = "N")]
    otpm: Option<u64>,
    /// Requests per day
    #[arg(long, requires = "preset", value_parser = quota, value_name = "N")]
    rpd: Option<u64>,
    /// Tokens per day
    #[arg(long, requires = "preset", value_parser = quota, value_name = "N")]
    tpd: Option<u64>,
    /// Maximum requests in any window, such as 100/1m, whatever their load; adds a limit named
    /// `rate`. For a second window, add --calendar, or list `limits` in a file
    #[arg(long, group = "limits", value_parser = parse_rate, value_name = "N/TIME")]
    rate: Option<Limit>,
    /// Maximum total load in any window, such as 90k/1m; adds a limit named `load_rate`
    #[arg(long, group = "limits", value_parser = parse_load_rate, value_name = "N/TIME")]
    load_rate: Option<Limit>,
    /// Make --rate a token bucket, which refills steadily and holds up to N requests. Without --rate,
    /// it applies to --load-rate
    #[arg(long, value_parser = quota, value_name = "N")]
    burst: Option<u64>,
    /// Maximum requests per calendar period, such as 1000/day; adds a limit named `per_day`
    /// (repeatable)
    #[arg(long, group = "limits", value_parser = parse_calendar, value_name = "N/PERIOD")]
    calendar: Vec<(String, Limit)>,
    /// Maximum spend of a budget per calendar period, in whole currency, such as 100/month; adds a
    /// limit named `spend_per_month` (repeatable)
    #[arg(long, group = "limits", value_parser = parse_spend, value_name = "AMOUNT/PERIOD")]
    spend: Vec<(String, Limit)>,
    /// IANA time zone in which calendar periods start [default: UTC, or that of the preset]
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// Template to follow as a plan, for the settings that you do not give
    #[arg(long, group = "limits", value_parser = resource_name, add = template_names(), value_name = "NAME")]
    plan: Option<String>,
    /// Maximum leases held at once; adds a limit named `concurrency`
    #[arg(long, group = "limits", value_parser = quota, value_name = "N")]
    concurrency: Option<u64>,
    /// Settings of a lane, such as batch,weight=2,max.tpm=45000 (repeatable)
    ///
    /// KEY is weight, max_waiting, max.LIMIT or reserve.LIMIT. A NAME that ends in `*`, such as
    /// `pro:*` or `*`, applies to each lane with that prefix that has no closer settings.
    #[arg(long, value_parser = parse_lane, value_name = "NAME,KEY=N,...")]
    lane: Vec<(String, Value)>,
    /// Resource to charge together with each grant, such as 'tenant:{lane}' (repeatable)
    ///
    /// After a prefix, NAME may have {lane} and {metadata.KEY}. A request that lacks such a value is
    /// rejected, unless the name has a fallback, as in {lane=default}. A request that does not fit a
    /// budget is rejected without waiting for it.
    #[arg(long, value_parser = parse_budget, value_name = "NAME")]
    budget: Vec<String>,
    /// Like --budget, but never rejects a request (repeatable)
    #[arg(long, value_parser = parse_budget, value_name = "NAME")]
    shadow_budget: Vec<String>,
    /// Prices per million units, in whole currency, such as input=2.50,output=10,cache_read=1.25
    ///
    /// KEY is a dimension, `one` for each acquire, or `load` for a load without dimensions. Prices
    /// with input and output need cache_read too.
    #[arg(long, value_delimiter = ',', value_parser = parse_price, value_name = "KEY=AMOUNT,...")]
    price: Vec<(String, u64)>,
    /// Days to keep daily usage for `ratequeue usage`, up to 400 [default: 35 with a preset,
    /// prices or budgets, otherwise 0]
    #[arg(long, value_parser = clap::value_parser!(u64).range(..=USAGE_DAYS_MAX), value_name = "N")]
    usage_days: Option<u64>,
    /// Pace rate limits by the provider's headers and 429s, never above their quotas [default: on
    /// for a preset]
    #[arg(long)]
    adaptive: bool,
    /// Maximum time that a request may wait in the queue [default: its own timeout, or 10m
    /// without one]
    #[arg(long, value_parser = duration::parse, value_name = "TIME")]
    max_wait: Option<Duration>,
    /// Reject a request at once if it cannot be granted within its wait, even with an empty queue
    #[arg(long)]
    fail_fast: bool,
    /// Region that serves the resource, or `global`. Required in a cluster of several regions,
    /// except under a template or with a plan
    #[arg(long, value_name = "REGION")]
    placement: Option<String>,
    /// Let the resources of every region use this global budget, each through a copy in its region
    #[arg(long)]
    regional_copies: bool,
    /// How leases are granted [default: committed]
    #[arg(long, value_enum, value_name = "MODE")]
    grants: Option<GrantMode>,
}

/// The values of `--grants`.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum GrantMode {
    /// Replicate every grant before its response
    Committed,
    /// Grant from a node's memory; weakens order, fencing tokens and idempotency
    Fast,
}

impl From<GrantMode> for Grants {
    fn from(mode: GrantMode) -> Self {
        match mode {
            GrantMode::Committed => Self::Committed,
            GrantMode::Fast => Self::Fast,
        }
    }
}

pub(super) fn preset_names() -> PossibleValuesParser {
    let values = PRESETS
        .iter()
        .map(|(name, preset)| PossibleValue::new(name.as_str()).help(preset.description.as_str()));
    PossibleValuesParser::new(values)
}

#[derive(Debug, thiserror::Error)]
#[error("expected an integer in 1..={LOAD_MAX}, such as 90000, 90,000 or 90k")]
pub(super) struct InvalidQuota;

pub(super) fn quota(text: &str) -> Result<u64, InvalidQuota> {
    number::amount(text).ok().filter(|quota| (1..=LOAD_MAX).contains(quota)).ok_or(InvalidQuota)
}

#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidRate {
    #[error("expected a number of requests and a window of 1ms to 31d, such as 100/1m or 5/s")]
    Syntax,
    #[error("the number of requests must be an integer. For the same rate, write 1/{}", show(*.0))]
    Fraction(u64),
}

pub(super) fn parse_rate(text: &str) -> Result<Limit, InvalidRate> {
    let (count, window) = text.split_once('/').ok_or(InvalidRate::Syntax)?;
    let window = window.trim();
    let one = if window.starts_with(char::is_alphabetic) { "1" } else { "" };
    let window = duration::parse(&format!("{one}{window}")).ok().filter(|time| !time.is_zero());
    let window_ms = duration::ms(window.ok_or(InvalidRate::Syntax)?);
    let quota = quota(count).map_err(|_| match money::parse(count) {
        Ok(millionths) if millionths % MILLION > 0 && millionths / MILLION < window_ms / 10 => {
            InvalidRate::Fraction(window_ms.saturating_mul(MILLION).div_ceil(millionths))
        }
        Ok(_) | Err(_) => InvalidRate::Syntax,
    })?;

    let mut limit = Limit::new(Kind::Rate, quota);
    limit.window_ms = Some(window_ms);
    limit.cost = Some("one".to_owned());
    Ok(limit)
}

pub(super) fn parse_load_rate(text: &str) -> Result<Limit, &'static str> {
    let mut limit = parse_rate(text)
        .map_err(|_| "expected a load and a window of 1ms to 31d, such as 90k/1m or 500/s")?;
    limit.cost = Some("load".to_owned());
    Ok(limit)
}

#[derive(Debug, thiserror::Error)]
#[error("expected a number of requests per minute, hour, day, week or month, such as 1000/day")]
pub(super) struct InvalidCalendar;

pub(super) fn parse_calendar(text: &str) -> Result<(String, Limit), InvalidCalendar> {
    let (quota, period) = text.split_once('/').ok_or(InvalidCalendar)?;
    let period = period.trim().to_ascii_lowercase();

    let mut limit = Limit::new(Kind::Rate, self::quota(quota).map_err(|_| InvalidCalendar)?);
    limit.algorithm = Some(Algorithm::FixedWindow);
    limit.period =
        Some(serde_json::from_value(period.as_str().into()).map_err(|_| InvalidCalendar)?);
    limit.cost = Some("one".to_owned());
    Ok((format!("per_{period}"), limit))
}

#[derive(Debug, thiserror::Error)]
enum InvalidLane {
    #[error(
        "expected a name and settings with integer values, such as batch,weight=2,max.tpm=45000"
    )]
    Syntax,
    #[error("{0} is given twice")]
    Twice(String),
}

fn parse_lane(text: &str) -> Result<(String, Value), InvalidLane> {
    let (name, settings) = text.split_once(',').ok_or(InvalidLane::Syntax)?;
    let mut fields = Map::new();
    for setting in settings.split(',') {
        let (key, value) = setting.split_once('=').ok_or(InvalidLane::Syntax)?;
        if number::amount(value).is_err() && money::parse(value).is_err() {
            return Err(InvalidLane::Syntax);
        }
        let path: Vec<String> = key.trim().splitn(2, '.').map(str::to_owned).collect();
        insert(&mut fields, &path, &value.into())
            .ok_or_else(|| InvalidLane::Twice(key.to_owned()))?;
    }
    Ok((name_of(name.trim()), fields.into()))
}

/// Adds a value to a merge patch. Returns `None` if the path, or a part of it, is already set.
pub(super) fn insert(patch: &mut Map<String, Value>, path: &[String], value: &Value) -> Option<()> {
    match path.split_first()? {
        (key, []) => patch.insert(key.clone(), value.clone()).is_none().then_some(()),
        (key, rest) => {
            let inner = patch.entry(key).or_insert_with(|| Map::new().into());
            insert(inner.as_object_mut()?, rest, value)
        }
    }
}

fn add_all<T: Clone>(
    all: &mut BTreeMap<String, T>,
    items: &[(String, T)],
    kind: &str,
) -> Result<(), Failed> {
    for (name, item) in items {
        if all.insert(name.clone(), item.clone()).is_some() {
            return Err(Failed::new(Exit::Usage, format!("the {kind} {name} is given twice")));
        }
    }
    Ok(())
}

impl Definition {
    /// Sets the flag that a key of a file stands for. Returns false if there is none, as for the
    /// flags that are fields of a definition anyway.
    pub(super) fn set(&mut self, key: &str, text: &str) -> Result<bool, Box<dyn Error>> {
        match key {
            "preset" => self.preset = Some(text.to_owned()),
            "rpm" => self.rpm = Some(quota(text)?),
            "tpm" => self.tpm = Some(quota(text)?),
            "itpm" => self.itpm = Some(quota(text)?),
            "otpm" => self.otpm = Some(quota(text)?),
            "rpd" => self.rpd = Some(quota(text)?),
            "tpd" => self.tpd = Some(quota(text)?),
            "rate" => self.rate = Some(parse_rate(text)?),
            "burst" => self.burst = Some(quota(text)?),
            "load_rate" => self.load_rate = Some(parse_load_rate(text)?),
            "calendar" => self.calendar.push(parse_calendar(text)?),
            "spend" => self.spend.push(parse_spend(text)?),
            "budget" => self.budget.push(parse_budget(text)?),
            "shadow_budget" => self.shadow_budget.push(parse_budget(text)?),
            "price" => {
                for price in text.split(',') {
                    self.price.push(parse_price(price)?);
                }
            }
            "fail_fast" => self.fail_fast = text.parse()?,
            "time_zone" => self.time_zone = Some(text.to_owned()),
            "concurrency" => self.concurrency = Some(quota(text)?),
            "adaptive" => self.adaptive = text.parse()?,
            "max_wait" => self.max_wait = Some(duration::parse(text)?),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Builds a new definition.
    pub fn config(&self) -> Result<Resource, Failed> {
        let mut config = self.build()?;
        let mut suspects = self.suspect_prices(&[]);
        let usage_error = |why: Mismatch| Failed::new(Exit::Usage, why.to_string());
        for (name, settings) in &self.lane {
            let written = json!({"lanes": {name: settings}});
            suspects.extend(spend::check(&written, &json!(config)).map_err(usage_error)?);
            let (plain, currency) =
                amounts::in_millionths(&written, Rules::FILE).map_err(usage_error)?;
            let settings = amounts::at(&plain, &["lanes", name]).unwrap_or(settings);
            let lane: LaneConfig = relaxed::convert(settings, Rules::FILE)
                .map_err(|why| usage_error(why.under(name).under("lanes")))?;
            add_all(config.lanes.get_or_insert_default(), &[(name.clone(), lane)], "lane")?;
            config.currency.extend(currency);
        }
        suspect_values::check(&suspects, &Value::Null)?;
        Ok(config)
    }

    /// Finds the suspect prices among the flags. `costs` are those of the definition's limits.
    pub(super) fn suspect_prices(&self, costs: &[&str]) -> Vec<SuspectValue> {
        spend::suspect_prices(&self.price, self.preset.as_ref().map(|_| costs))
    }

    pub(super) fn has_spend(&self) -> bool {
        !self.spend.is_empty()
    }

    pub(super) fn build(&self) -> Result<Resource, Failed> {
        let has_budgets = !self.budget.is_empty() || !self.shadow_budget.is_empty();
        if self.has_spend() && (self.preset.is_some() || has_budgets) {
            return Err(Failed::new(Exit::Usage, NEEDS_BUDGET));
        }
        let Self { rpm, tpm, itpm, otpm, rpd, tpd, .. } = *self;
        let quotas = [
            ("rpm", rpm),
            ("tpm", tpm),
            ("itpm", itpm),
            ("otpm", otpm),
            ("rpd", rpd),
            ("tpd", tpd),
        ];
        let quotas: BTreeMap<_, _> =
            quotas.into_iter().filter_map(|(name, n)| Some((name, n?))).collect();
        if let (None, Some(quota)) = (&self.preset, quotas.keys().next()) {
            return Err(Failed::new(Exit::Usage, format!("{quota} needs a preset")));
        }
        let preset = self.preset.as_ref().map(|preset| presets::build(preset, &quotas));
        let preset = preset.transpose().map_err(|why| Failed::new(Exit::Usage, why.to_string()))?;

        let mut config = preset.unwrap_or_default();
        let concurrency = self.concurrency.map(|n| Limit::new(Kind::Concurrency, n));
        let (mut rate, mut load_rate) = (self.rate.clone(), self.load_rate.clone());
        if self.burst.is_some() {
            let rate = rate.as_mut().or(load_rate.as_mut()).ok_or_else(|| {
                Failed::new(Exit::Usage, "burst needs a rate: add --rate or --load-rate")
            })?;
            (rate.algorithm, rate.burst) = (Some(Algorithm::TokenBucket), self.burst);
        }
        for (name, limit) in
            [("rate", rate), ("load_rate", load_rate), ("concurrency", concurrency)]
        {
            config.limits.extend(limit.map(|limit| (name.to_owned(), limit)));
        }
        add_all(&mut config.limits, &self.calendar, "limit")?;
        add_all(&mut config.limits, &self.spend, "limit")?;
        if !self.price.is_empty() {
            add_all(config.prices.get_or_insert_default(), &self.price, "price")?;
        }
        if self.time_zone.is_some() {
            let limits = config.limits.values_mut();
            let mut calendars = limits.filter(|limit| limit.period.is_some()).peekable();
            if calendars.peek().is_none() {
                return Err(Failed::new(Exit::Usage, NEEDS_CALENDAR));
            }
            calendars.for_each(|limit| limit.time_zone.clone_from(&self.time_zone));
        }
        config.feedback.adaptive = self.adaptive.then_some(true).or(config.feedback.adaptive);
        config.placement.clone_from(&self.placement);
        config.grants = self.grants.map(Grants::from);
        config.queue.max_wait_ms = self.max_wait.map(duration::ms).or(config.queue.max_wait_ms);
        config.queue.fail_fast = self.fail_fast.then_some(true);
        config.regional_copies = self.regional_copies.then_some(true);
        config.budgets = Some(self.budget.clone()).filter(|it| !it.is_empty());
        config.shadow_budgets = Some(self.shadow_budget.clone()).filter(|it| !it.is_empty());
        config.usage_days = self.usage_days.or(config.usage_days);
        config.plan.clone_from(&self.plan);
        spend::spell_small(&mut config, |path| path.starts_with("limits."));
        Ok(config)
    }
}
