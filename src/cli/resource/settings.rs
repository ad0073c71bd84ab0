//! The `KEY=VALUE` arguments of `resource set` and `template set`.

use std::time::Duration;

use clap::Args;
use ratequeue_api::config::{Algorithm, Grants, LimitPatch};
use ratequeue_api::view::LimitView;
use ratequeue_api::{Limit, ResourcePatch, ResourceView};
use ratequeue_input::number;
use ratequeue_limiter::SPEND;
use serde_json::{Map, Value, json};

use super::definition::{GrantMode, insert};
use super::limit_flags::{LimitFlags, check_not_capped};
use super::spend::{self, parse_budget, parse_price, parse_spend};
use super::suspect_values;
use super::{fallbacks, own, presets, view};
use crate::cli::completions::template_names;
use crate::cli::duration;
use crate::cli::names::{name_of, resource_name};
use crate::document::amounts;
use crate::document::relaxed::{self, Mismatch, Rules};
use crate::exit::{Exit, Failed};

/// Top-level fields of a resource. Any other first part of a key is the name of a limit.
const SECTIONS: [&str; 6] = ["limits", "queue", "lease", "feedback", "lanes", "placement"];
/// Top-level fields that are set as a whole. `grants.FIELD` refers to a limit.
const WHOLE: [&str; 4] = ["grants", "usage_days", "prices", "regional_copies"];
/// Top-level lists, whose items are separated by commas.
const LISTS: [&str; 2] = ["budgets", "shadow_budgets"];
/// Keys of a file that are written differently here.
const FILE_KEYS: [(&str, &str); 8] = [
    ("rate", "--rate"),
    ("load_rate", "--load-rate"),
    ("calendar", "--calendar"),
    ("max_wait", "--max-wait"),
    ("fail_fast", "queue.fail_fast"),
    ("budget", "--budget"),
    ("shadow_budget", "--shadow-budget"),
    ("spend", "--spend"),
];

/// The changes to make.
#[derive(Debug, Args)]
pub struct Settings {
    /// Settings to change
    ///
    /// KEY is LIMIT.FIELD, queue.FIELD, lease.FIELD, feedback.FIELD or lanes.LANE.FIELD. Write
    /// limits.LIMIT.FIELD if a limit has one of those names. Fields that end in _ms also accept
    /// durations such as 5m. The value `null` restores a default, or removes a limit or a lane.
    ///
    /// KEY may also be plan, usage_days, regional_copies, prices.KEY, budgets or shadow_budgets. The
    /// last two replace the whole list, and separate its items by commas. Money with a decimal point is
    /// currency, such as 2.50. Digits alone and 5M are millionths here, unlike in --price and --spend.
    #[arg(required_unless_present_any = ["limit_flags", "max_wait", "grants", "price", "spend", "budget", "shadow_budget", "regional_copies", "plan", "follow", "create_only"], value_parser = parse_setting, value_name = "KEY=VALUE")]
    settings: Vec<Setting>,
    #[command(flatten)]
    limits: LimitFlags,
    /// Maximum time that a request may wait in the queue; the same as queue.max_wait=TIME
    #[arg(long, value_parser = duration::parse, value_name = "TIME")]
    max_wait: Option<Duration>,
    /// How leases are granted; the same as grants=MODE
    #[arg(long, value_enum, value_name = "MODE")]
    grants: Option<GrantMode>,
    /// Prices to add or change, per million units and in whole currency, such as input=2.50
    #[arg(long, value_delimiter = ',', value_parser = parse_price, value_name = "KEY=AMOUNT,...")]
    price: Vec<(String, u64)>,
    /// Maximum spend in whole currency, such as 100/month; adds or changes the limit
    /// `spend_per_month` (repeatable)
    #[arg(long, value_parser = parse_spend, value_name = "AMOUNT/PERIOD")]
    spend: Vec<(String, Limit)>,
    /// Resource to charge together with each grant, such as 'tenant:{lane}'; adds to the list of
    /// budgets, or changes the fallbacks of an entry, as in 'tenant:{lane=default}' (repeatable)
    #[arg(long, value_parser = parse_budget, value_name = "NAME")]
    budget: Vec<String>,
    /// Like --budget, but never rejects a request; adds to the list of shadow budgets (repeatable)
    #[arg(long, value_parser = parse_budget, value_name = "NAME")]
    shadow_budget: Vec<String>,
    /// Let the resources of every region use this global budget; the same as regional_copies=true
    #[arg(long)]
    regional_copies: bool,
    /// Template to follow as a plan. The resource keeps its usage and its own fields; plan=null leaves
    /// the plan
    #[arg(long, value_parser = resource_name, add = template_names(), value_name = "NAME")]
    plan: Option<String>,
    /// Own field that is to follow the template or plan again, such as budgets or limits.rpm, or * for
    /// all (repeatable)
    #[arg(long, value_name = "PATH")]
    follow: Vec<String>,
    /// Flags of `create` that have only the form KEY=VALUE here
    #[arg(long = "lane", aliases = ["usage-days", "fail-fast", "adaptive"], num_args = 0..=1, default_missing_value = "", action = clap::ArgAction::Append, hide = true)]
    create_only: Vec<String>,
}

#[derive(Debug, Clone)]
struct Setting {
    path: Vec<String>,
    value: Value,
}

#[derive(Debug, thiserror::Error)]
enum InvalidSetting {
    #[error("expected KEY=VALUE, such as tpm.quota=120000")]
    Syntax,
    #[error("a limit has several fields: name one, such as {0}.quota")]
    NoField(String),
    #[error("name the limit too, as in rate.{0}. `get` lists the limits")]
    NoLimit(String),
    #[error("write {0}. To change a limit with that name, name a field, such as {1}.quota")]
    FileKey(&'static str, String),
    #[error(
        "expected lanes.LANE.FIELD, where FIELD is weight, max_waiting, max.LIMIT or reserve.LIMIT"
    )]
    NoLaneField,
}

fn parse_setting(text: &str) -> Result<Setting, InvalidSetting> {
    if let Some((key, items)) = text.split_once('=').filter(|(key, _)| LISTS.contains(&key.trim()))
    {
        let value = match items.trim() {
            "" => return Err(InvalidSetting::Syntax),
            items => serde_json::from_str::<Option<Vec<String>>>(items)
                .map_or_else(|_| items.split(',').map(str::trim).collect(), Value::from),
        };
        return Ok(Setting { path: vec![key.trim().to_owned()], value });
    }
    // The name of a lane may contain `=`.
    let (key, text) = text.rsplit_once('=').ok_or(InvalidSetting::Syntax)?;
    let (key, text) = (key.trim(), text.trim());
    let mut path: Vec<String> = match key.strip_prefix("lanes.") {
        Some(rest) => lane_path(rest),
        None if key.split('.').count() > 3 => return Err(InvalidSetting::Syntax),
        None => key.split('.').map(str::to_owned).collect(),
    };
    if text.is_empty() || path.iter().any(String::is_empty) {
        return Err(InvalidSetting::Syntax);
    }
    // `prices.quota` refers to a limit with that name.
    if key == "plan" || key.strip_prefix("prices.").is_some_and(|field| !is_limit_field(field)) {
        return Ok(Setting {
            path,
            value: (text != "null").then_some(text.trim_matches('"')).into(),
        });
    }
    if !WHOLE.contains(&key)
        && path.first().is_some_and(|first| !SECTIONS.contains(&first.as_str()))
    {
        path.insert(0, "limits".to_owned());
    }

    let value = match (number::parse(text), serde_json::from_str(text)) {
        // A decimal point matters for money.
        (Ok(n), _) if !text.contains('.') => n.into(),
        (_, Ok(value @ (Value::Null | Value::Bool(_) | Value::String(_)))) => value,
        _ => text.into(),
    };
    match path.as_slice() {
        [section, _] if section == "limits" && !value.is_null() => {
            Err(match FILE_KEYS.iter().find(|(own, _)| *own == key) {
                Some((_, instead)) => InvalidSetting::FileKey(instead, key.to_owned()),
                None if is_limit_field(key) => InvalidSetting::NoLimit(key.to_owned()),
                None => InvalidSetting::NoField(key.to_owned()),
            })
        }
        [section, _] if section == "lanes" && !value.is_null() => Err(InvalidSetting::NoLaneField),
        _ => Ok(Setting { path, value }),
    }
}

/// Spells a path as the API does. As in a key, `limits.` may be omitted.
fn full_path(path: &str) -> String {
    let first = path.split('.').next().unwrap_or_default();
    let mut fields = SECTIONS.iter().chain(&WHOLE).chain(&LISTS);
    if path == "*" || fields.any(|it| *it == first) {
        path.to_owned()
    } else {
        format!("limits.{path}")
    }
}

fn is_limit_field(field: &str) -> bool {
    relaxed::convert::<LimitPatch>(&json!({field: null}), Rules::SETTINGS).is_ok()
}

/// Splits `LANE.FIELD` from the right, because the name of a lane may contain dots.
fn lane_path(key: &str) -> Vec<String> {
    let parts: Vec<&str> = key.split('.').collect();
    let field_parts = match parts.as_slice() {
        [_, .., "max" | "reserve", _] => 2,
        [_, .., "weight" | "max_waiting" | "max" | "reserve"] => 1,
        _ => 0,
    };
    let (lane, field) = parts.split_at(parts.len() - field_parts);
    let field = field.iter().map(|part| (*part).to_owned());
    ["lanes".to_owned(), name_of(&lane.join("."))].into_iter().chain(field).collect()
}

impl Settings {
    /// Builds the merge patch.
    pub fn update(&self) -> Result<ResourcePatch, Failed> {
        let mut update: ResourcePatch =
            amounts::convert(&self.written()?, Rules::SETTINGS).map_err(usage_error)?;
        spend::spell_small(&mut update, |path| {
            self.spend.iter().any(|(name, _)| path == format!("limits.{name}.quota"))
        });
        update.follow = self.follow.iter().map(|path| full_path(path)).collect();
        let lists =
            [(&update.budgets, &self.budget), (&update.shadow_budgets, &self.shadow_budget)];
        for (field, (replaced, added)) in LISTS.into_iter().zip(lists) {
            if replaced.is_some() && !added.is_empty() {
                return Err(Failed::new(Exit::Usage, format!("{field} is set more than once")));
            }
        }
        update.add_budgets.clone_from(&self.budget);
        update.add_shadow_budgets.clone_from(&self.shadow_budget);
        Ok(update)
    }

    /// Lets a preset's burst follow the template together with its quota.
    pub fn follow_bursts(update: &mut ResourcePatch, resource: &ResourceView) {
        let adaptive = view::is_adaptive(resource);
        for (name, limit) in &resource.limits {
            let is_presets =
                presets::rescaled_burst(name, limit, limit.quota, adaptive, adaptive).is_some();
            if is_presets && update.follow.contains(&format!("limits.{name}.quota")) {
                // The server stores the shape of the bucket together with a burst.
                let fields = ["burst", "algorithm", "overdraft"];
                update.follow.extend(fields.map(|field| format!("limits.{name}.{field}")));
            }
        }
    }

    /// Returns the merge patch with its values as the user wrote them.
    fn written(&self) -> Result<Value, Failed> {
        if !self.create_only.is_empty() {
            let text = "instead of --lane, --usage-days, --fail-fast and --adaptive, `set` takes \
                lanes.LANE.FIELD=N, usage_days=N, queue.fail_fast=true and feedback.adaptive=true";
            return Err(Failed::new(Exit::Usage, text));
        }
        let mut patch = Map::new();
        patch.extend(self.grants.map(|mode| ("grants".to_owned(), json!(Grants::from(mode)))));
        patch.extend(self.regional_copies.then(|| ("regional_copies".to_owned(), json!(true))));
        patch.extend(self.plan.as_ref().map(|plan| ("plan".to_owned(), json!(plan))));
        let under = |section: &str, key: &String, value| Setting {
            path: vec![section.to_owned(), key.clone()],
            value,
        };
        let prices = self.price.iter().map(|(key, price)| under("prices", key, json!(price)));
        let caps = self.spend.iter().map(|(name, limit)| under("limits", name, json!(limit)));
        let wait = self.max_wait.map(|it| (vec!["queue", "max_wait_ms"], json!(duration::ms(it))));
        let others = self.limits.values().chain(wait).map(|(path, value)| Setting {
            path: path.into_iter().map(str::to_owned).collect(),
            value,
        });
        let flags: Vec<Setting> = prices.chain(caps).chain(others).collect();
        for Setting { path, value } in flags.iter().chain(&self.settings) {
            insert(&mut patch, path, value).ok_or_else(|| {
                Failed::new(Exit::Usage, format!("{} is set more than once", path.join(".")))
            })?;
        }
        Ok(patch.into())
    }

    fn check_money(&self, resource: &ResourceView) -> Result<(), Failed> {
        let stored = json!(resource);
        let costs: Vec<_> = resource.limits.values().filter_map(|it| it.cost.as_deref()).collect();
        let preset_costs = presets::resembles(resource).then_some(costs.as_slice());
        let mut suspects = spend::check(&self.written()?, &stored).map_err(usage_error)?;
        // A price that the resource has already is known to be in use.
        for price in self.price.chunks(1) {
            let is_new = price.iter().all(|(key, _)| !resource.prices.contains_key(key));
            suspects.extend(spend::suspect_prices(price, preset_costs.filter(|_| is_new)));
        }
        suspect_values::check(&suspects, &stored)
    }

    /// Checks the patch against the current definition, and completes it.
    pub fn complete(
        &self,
        update: &mut ResourcePatch,
        resource: &ResourceView,
    ) -> Result<(), Failed> {
        self.limits.complete(update, resource)?;
        self.check_money(resource)?;
        for (name, limit) in &self.spend {
            check_not_capped(name, limit, update, resource)?;
            inherit_time_zone(name, update, resource);
        }
        let follows = own::inherits(resource) || resource.template.is_some();
        fallbacks::replace(update, resource, follows)?;
        // Adding a budget that applies already must not make an instance an override.
        update.add_budgets.retain(|it| !resource.budgets.contains(it));
        update.add_shadow_budgets.retain(|it| !resource.shadow_budgets.contains(it));
        prefer_limits(update, resource);
        // A resource does not record its preset, but presets are adaptive.
        let is_new = self.spend.iter().any(|(name, _)| !resource.limits.contains_key(name));
        if (!self.spend.is_empty() && has_budgets(update, resource))
            || (is_new && view::is_adaptive(resource))
        {
            return Err(Failed::new(Exit::Usage, spend::NEEDS_BUDGET));
        }
        complete(update, resource)?;
        let caps = self.spend.iter().map(|(name, _)| name.as_str());
        for name in self.limits.limits().map(|(name, _)| name).chain(caps) {
            if let Some((Some(change), limit)) =
                update.limits.get_mut(name).zip(resource.limits.get(name))
            {
                omit_implied(change, limit);
            }
        }
        Ok(())
    }
}

/// Omits the fields that a flag such as `--rate 200/1m` only implies, if the limit has them already.
/// They then go on following the template.
fn omit_implied(change: &mut LimitPatch, limit: &LimitView) {
    change.kind.take_if(|kind| json!(kind) == json!(limit.kind));
    change.cost.take_if(|cost| *cost == limit.cost);
    // A burst needs its algorithm.
    if change.burst.is_none() {
        change.algorithm.take_if(|algorithm| json!(algorithm) == json!(limit.algorithm));
    }
}

fn usage_error(why: Mismatch) -> Failed {
    Failed::new(Exit::Usage, why.to_string())
}

/// Gives a new limit from `--spend` the time zone of the other caps.
fn inherit_time_zone(name: &str, update: &mut ResourcePatch, resource: &ResourceView) {
    let is_cap = |(other, limit): &(&String, &LimitView)| {
        *other != name && limit.cost.as_deref() == Some(SPEND)
    };
    let zone = resource.limits.iter().filter(is_cap).find_map(|(other, limit)| {
        let new = update.limits.get(other).and_then(|change| change.as_ref()?.time_zone.clone());
        new.unwrap_or_else(|| limit.time_zone.clone())
    });
    let Some(Some(change)) = update.limits.get_mut(name) else { return };
    if !resource.limits.contains_key(name) && change.time_zone.is_none() {
        change.time_zone = zone.map(Some);
    }
}

/// Returns true if the resource names any budget after the update.
fn has_budgets(update: &ResourcePatch, resource: &ResourceView) -> bool {
    [(&update.budgets, &resource.budgets), (&update.shadow_budgets, &resource.shadow_budgets)]
        .into_iter()
        .filter_map(|(new, old)| new.as_ref().map_or(Some(old), Option::as_ref))
        .chain([&update.add_budgets, &update.add_shadow_budgets])
        .any(|list| !list.is_empty())
}

/// Makes `prices=null` remove a limit of that name, as it did before the setting existed.
fn prefer_limits(update: &mut ResourcePatch, resource: &ResourceView) {
    macro_rules! redirect {
        ($($field:ident),*) => {$(
            let name = stringify!($field);
            if update.$field == Some(None) && resource.limits.contains_key(name) {
                update.$field = None;
                update.limits.insert(name.to_owned(), None);
            }
        )*};
    }
    redirect!(prices, budgets, shadow_budgets, usage_days, regional_copies, plan);
}

/// Rejects misspelled names, and fills in the fields that follow from the changes.
fn complete(update: &mut ResourcePatch, resource: &ResourceView) -> Result<(), Failed> {
    for (name, change) in &mut update.limits {
        match (resource.limits.get(name), change) {
            (Some(limit), Some(change)) => switch_window(change, limit),
            (Some(_), None) => {}
            (None, Some(change)) if change.kind.is_some() => {}
            (None, _) => {
                let names: Vec<&str> = resource.limits.keys().map(String::as_str).collect();
                let text = format!(
                    "{} has no limit named {name:?}: its limits are {}. To add a limit, also set its kind.",
                    resource.name,
                    names.join(", ")
                );
                return Err(Failed::new(Exit::Refused, text));
            }
        }
    }
    rescale_bursts(update, resource);

    let mut lanes = update.lanes.iter().flatten().flatten();
    match lanes.find(|(name, change)| change.is_none() && !resource.lanes.contains_key(*name)) {
        Some((name, _)) => {
            let text = format!("{} has no settings for a lane named {name:?}", resource.name);
            Err(Failed::new(Exit::Refused, text))
        }
        None => Ok(()),
    }
}

/// Keeps a preset's bursts in proportion to new quotas. It also switches them with
/// `feedback.adaptive`, because the large bursts of an adaptive preset are safe only under a pace.
fn rescale_bursts(update: &mut ResourcePatch, resource: &ResourceView) {
    let was_adaptive = view::is_adaptive(resource);
    let set = update.feedback.and_then(|patch| patch.map_or(Some(None), |patch| patch.adaptive));
    let adaptive = set.map_or(was_adaptive, Option::unwrap_or_default);

    for (name, limit) in &resource.limits {
        let change = update.limits.get(name).cloned();
        let Some(mut change) = change.unwrap_or(Some(LimitPatch::default())) else { continue };
        let keeps_shape = change.burst.is_none()
            && change.window_ms.is_none()
            && change.algorithm.is_none()
            && change.kind.is_none();
        let quota = change.quota.flatten().unwrap_or(limit.quota);
        let burst = presets::rescaled_burst(name, limit, quota, was_adaptive, adaptive);
        // An own quota must not get the burst of the template's next quota.
        if keeps_shape && burst.is_some() && (burst != limit.burst || change.quota.is_some()) {
            change.burst = Some(burst);
            update.limits.insert(name.clone(), Some(change));
        }
    }
}

/// Resets the fields that no longer apply when a limit changes between a window and a period.
fn switch_window(change: &mut LimitPatch, limit: &LimitView) {
    if limit.period.is_none() && change.period.flatten().is_some() {
        change.algorithm.get_or_insert(Some(Algorithm::FixedWindow));
        change.window_ms.get_or_insert(None);
        change.burst.get_or_insert(None);
        change.overdraft.get_or_insert(None);
    } else if limit.period.is_some() && change.window_ms.flatten().is_some() {
        change.algorithm.get_or_insert(None);
        change.period.get_or_insert(None);
        change.time_zone.get_or_insert(None);
    }
}
