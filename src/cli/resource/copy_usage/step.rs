//! Copies the override, the pause and the usage of one name.

use std::collections::BTreeMap;
use std::time::Duration;

use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::usage::{Usage, UsageUpdate};
use ratequeue_api::{ErrorCode, Pause, Resource, ResourcePatch, ResourceView};
use ratequeue_limiter::caps::LOAD_MAX;
use ratequeue_limiter::{Definition, ResourceName, ResourceSpec};

use crate::cli::failed;
use crate::cli::output::warn;
use crate::cli::resource::inventory::config_of;
use crate::cli::resource::target::EditFlags;
use crate::cli::resource::{describe_pause, own, spend};
use crate::exit::{Exit, Failed};
use crate::http::validate;

/// Usage that resets within this time is not copied, because it could arrive in the next window.
const RESET_MARGIN_MS: u64 = 5_000;
/// A pause that ends at most this much earlier than the old one counts as its copy.
const PAUSE_MARGIN_MS: u64 = 2_000;

/// An old name and its new name.
#[derive(Debug)]
pub struct Pair {
    pub old: String,
    pub new: String,
    /// The old name has its own definition, or a pause. Most have neither, which saves two reads.
    has_settings: bool,
    /// Its concurrency limits, whose usage belongs to its leases.
    slots: Vec<String>,
    /// Its definition, unless that has settings that this version does not know.
    spec: Option<ResourceSpec>,
}

impl Pair {
    pub fn new(old: &str, new: String, listed: &ResourceView) -> Self {
        let slots = listed.limits.iter().filter(|(_, limit)| limit.kind == "concurrency");
        Self {
            old: old.to_owned(),
            new,
            has_settings: listed.template.is_none() || listed.paused.is_some(),
            slots: slots.map(|(name, _)| name.clone()).collect(),
            spec: spec_of(listed),
        }
    }
}

fn spec_of(view: &ResourceView) -> Option<ResourceSpec> {
    validate::spec(&config_of(view)?)
}

/// The units that a limit of the new name counts, and the most that can be set.
#[derive(Debug, Clone, Copy)]
struct Gauge {
    used: u64,
    most: u64,
}

/// Copies a name, and describes the changes. A dry run only describes them. `plans` has the old and
/// the new name of each plan that is replaced.
pub async fn copy(
    client: &Client,
    pair: &Pair,
    plans: &[(String, String)],
    dry_run: bool,
) -> Result<Vec<String>, Failed> {
    ResourceName::new(&pair.new)
        .map_err(|bad| Failed::new(Exit::Refused, format!("cannot become {}: {bad}", pair.new)))?;
    let mut step = Step { client, pair, dry_run, planned: None, changes: Vec::new() };
    // A tenant whose override fails must still not start without its pause and its spend.
    let mut overridden = Ok(());
    if pair.has_settings
        && let Some(old) = definition(client, &pair.old).await?
    {
        let new = definition(client, &pair.new).await?;
        if old.template.is_none() {
            let replaced = plans.iter().find(|(plan, _)| old.plan.as_ref() == Some(plan));
            let plan = replaced.map(|(_, plan)| plan).or(old.plan.as_ref());
            overridden = step.copy_override(&old, new.as_ref(), plan).await;
        }
        if let Some(pause) = &old.paused {
            step.copy_pause(pause, new.and_then(|new| new.paused)).await?;
        }
    }
    overridden.and(step.copy_usage().await)?;
    Ok(step.changes)
}

struct Step<'a> {
    client: &'a Client,
    pair: &'a Pair,
    dry_run: bool,
    /// In a dry run: the override that the new name would have by now.
    planned: Option<ResourceView>,
    changes: Vec<String>,
}

impl Step<'_> {
    async fn copy_override(
        &mut self,
        old: &ResourceView,
        new: Option<&ResourceView>,
        plan: Option<&String>,
    ) -> Result<(), Failed> {
        let name = &self.pair.new;
        if let Some(own) = new.filter(|new| new.template.is_none()) {
            if own.limits != old.limits {
                warn(&format!(
                    "{name} keeps its own limits, which differ from those of {}",
                    old.name
                ));
            }
            return Ok(());
        }
        let config = self.own_fields(old, plan).await?;
        let options = EditFlags { dry_run: self.dry_run, discard_usage: false }.options();
        let copied = self.client.put_resource_with(name, &config, options).await.map_err(failed)?;
        self.changes.extend(plan.map(|plan| format!("plan {plan}")));
        self.changes
            .extend((plan.is_none() || !copied.own.is_empty()).then(|| "override".to_owned()));
        self.planned = self.dry_run.then_some(copied);
        Ok(())
    }

    /// Returns the definition that has the own fields of `old`, over the template and the plan of the
    /// new name.
    async fn own_fields(
        &self,
        old: &ResourceView,
        plan: Option<&String>,
    ) -> Result<Resource, Failed> {
        let name = &self.pair.new;
        let refused = |why: &str, remedy: &str| {
            Failed::new(
                Exit::Refused,
                format!("cannot become {name}: {why} {remedy}, and copy again"),
            )
        };
        let by_hand = format!("Change the override, or create {name} yourself");
        let unknown = || refused("it has settings that this version does not know.", &by_hand);

        let mut patch = ResourcePatch::default();
        patch.plan = plan.cloned().map(Some);
        let options = EditFlags { dry_run: true, discard_usage: true }.options();
        let inherited = match self.client.patch_resource_with(name, &patch, options).await {
            Err(ClientError::Problem(it)) if it.code == ErrorCode::InvalidResource => {
                return Err(refused(
                    &it.detail,
                    "Name a plan of its placement with --plan OLD=NEW",
                ));
            }
            inherited => inherited.map_err(failed)?,
        };
        let inherited = spec_of(&inherited).ok_or_else(unknown)?;

        let mut config = config_of(old).ok_or_else(unknown)?;
        config.own.iter_mut().for_each(|own| own.retain(|path| path != "regional_copies"));
        let copy = validate::resolved(&config, &[Definition::from(&inherited)]);
        let copy = copy.map_err(|problem| refused(&problem.detail, &by_hand))?;
        let mut config = config_of(&copy).ok_or_else(unknown)?;
        (config.placement, config.plan) = (None, plan.cloned());
        // An override may predate the rule that requires this price. Its bills stay the same.
        if copy.own.iter().any(|path| own::covers("prices", path))
            && let Some(prices) = config.prices.as_mut().filter(|it| it.contains_key("output"))
            && let Some(input) = prices.get("input").copied()
        {
            prices.entry("cache_read".to_owned()).or_insert(input);
        }
        spend::spell_small(&mut config, |_| true);
        Ok(config)
    }

    async fn copy_pause(&mut self, old: &Pause, new: Option<Pause>) -> Result<(), Failed> {
        let length = |pause: &Pause| pause.remaining_ms.unwrap_or(u64::MAX);
        if new.is_some_and(|new| length(&new).saturating_add(PAUSE_MARGIN_MS) >= length(old)) {
            return Ok(());
        }
        if !self.dry_run {
            let duration = old.remaining_ms.map(|ms| Duration::from_millis(ms.max(1)));
            let paused = self.client.pause(&self.pair.new, duration, old.reason.as_deref()).await;
            paused.map_err(failed)?;
        }
        self.changes.push(format!("paused {}", describe_pause(old)));
        Ok(())
    }

    async fn copy_usage(&mut self) -> Result<(), Failed> {
        // The old usage is read first. If both names are charged between the reads, a new usage that
        // was right then looks higher, and stays as it is.
        let Some(mut old) = usage(self.client, &self.pair.old).await? else { return Ok(()) };
        old.limits.retain(|name, limit| limit.used > 0 && !self.pair.slots.contains(name));
        if old.limits.is_empty() {
            return Ok(());
        }
        let mut gauges = self.gauges().await?;
        let limits = self.pair.spec.iter().flat_map(|spec| &spec.limits);
        let caps = limits.filter(|(_, it)| it.counts_spend());
        let renamed = self.renamed(&old, &gauges).await?;
        self.check_limits(&old, |name| renamed.contains_key(name) || gauges.contains_key(name))?;
        // Spend counts in full, also beyond its quota.
        for name in caps.map(|(name, _)| name.to_string()) {
            let name = renamed.get(&name).unwrap_or(&name).clone();
            gauges.entry(name).and_modify(|gauge| gauge.most = LOAD_MAX);
        }
        let new_name = |name: String| renamed.get(&name).cloned().unwrap_or(name);
        old.limits = old.limits.into_iter().map(|(name, it)| (new_name(name), it)).collect();
        old.resets_in_ms =
            old.resets_in_ms.into_iter().map(|(name, it)| (new_name(name), it)).collect();

        let (raised, changes): (Vec<_>, Vec<_>) = raises(&old, &gauges).unzip();
        self.changes.extend(changes);
        if !self.dry_run && !raised.is_empty() {
            let mut update = UsageUpdate::default();
            update.used.extend(raised);
            spend::spell_small(&mut update, |path| {
                let limit = path.strip_prefix("used.").and_then(|name| old.limits.get(name));
                limit.is_some_and(|limit| limit.counts_spend)
            });
            self.client.update_usage(&self.pair.new, &update).await.map_err(failed)?;
        }
        Ok(())
    }

    /// Maps each lasting limit to the one that counts the same under another name in the new resource.
    async fn renamed(
        &self,
        old: &Usage,
        gauges: &BTreeMap<String, Gauge>,
    ) -> Result<BTreeMap<String, String>, Failed> {
        let has_other_names = |before: &&ResourceSpec| {
            gauges.keys().any(|new| before.limits.keys().all(|name| name.as_str() != new))
        };
        let Some(before) = self.pair.spec.as_ref().filter(has_other_names) else {
            return Ok(BTreeMap::new());
        };
        // An instance that does not exist yet cannot be read.
        let options = EditFlags { dry_run: true, discard_usage: true }.options();
        let after = match &self.planned {
            Some(planned) => spec_of(planned),
            None => {
                let (name, nothing) = (&self.pair.new, ResourcePatch::default());
                spec_of(
                    &self
                        .client
                        .patch_resource_with(name, &nothing, options)
                        .await
                        .map_err(failed)?,
                )
            }
        };
        let renamed = after.iter().flat_map(|after| before.renamed_in(after));
        let renamed = renamed.map(|(new, old)| (old.to_string(), new.to_string()));
        Ok(renamed.filter(|(_, to)| !old.limits.contains_key(to)).collect())
    }

    /// Fails if the new name lacks a limit for lasting usage, or for all usage. Warns if it lacks another.
    fn check_limits(&self, old: &Usage, has_limit: impl Fn(&str) -> bool) -> Result<(), Failed> {
        let names = old.limits.keys().map(String::as_str);
        let missing: Vec<_> = names.filter(|name| !has_limit(name)).collect();
        let mut lasting = self.pair.spec.iter().flat_map(ResourceSpec::lasting_limits);
        if missing.len() == old.limits.len()
            || lasting.any(|(name, _)| missing.contains(&name.as_str()))
        {
            let (name, missing) = (&self.pair.new, missing.join(" or "));
            let text = format!(
                "{name} has no limit named {missing}, and none of the same cost and period"
            );
            return Err(Failed::new(Exit::Refused, text));
        }
        for name in missing {
            warn(&format!("the usage of {name} is not copied to names that lack this limit"));
        }
        Ok(())
    }

    /// The limits of the new name.
    async fn gauges(&self) -> Result<BTreeMap<String, Gauge>, Failed> {
        let current = self.new_usage().await?.limits;
        let used = |name: &String| current.get(name).map_or(0, |limit| limit.used);
        let gauge = |name: &String, most| (name.clone(), Gauge { used: used(name), most });
        Ok(match &self.planned {
            Some(ResourceView { limits, .. }) => limits
                .iter()
                .map(|(name, it)| gauge(name, it.quota.max(it.burst.unwrap_or(0))))
                .collect(),
            None => {
                current.iter().map(|(name, it)| gauge(name, it.quota.max(it.capacity))).collect()
            }
        })
    }

    async fn new_usage(&self) -> Result<Usage, Failed> {
        usage(self.client, &self.pair.new).await?.ok_or_else(|| no_target(&self.pair.new))
    }
}

/// Returns the usage to set for each limit that has too little, with a description of the change.
fn raises<'a>(
    old: &'a Usage,
    gauges: &'a BTreeMap<String, Gauge>,
) -> impl Iterator<Item = ((String, u64), String)> {
    old.limits.iter().filter_map(|(name, limit)| {
        let is_ending = old.resets_in_ms.get(name).is_some_and(|ms| *ms < RESET_MARGIN_MS);
        let new = gauges.get(name).filter(|_| !is_ending)?;
        let wanted = Some(limit.used.min(new.most)).filter(|wanted| *wanted > new.used)?;
        let show = |units| spend::units(units, limit.counts_spend);
        let mut change = format!("{name}: {} -> {}", show(new.used), show(wanted));
        if limit.used > wanted {
            change += &format!(" (the quota, instead of {})", show(limit.used));
        }
        Some(((name.clone(), wanted), change))
    })
}

async fn definition(client: &Client, name: &str) -> Result<Option<ResourceView>, Failed> {
    client.resource(name).await.map_err(failed)
}

/// Reads the usage of a name, unless it has neither a resource nor a template.
pub async fn usage(client: &Client, name: &str) -> Result<Option<Usage>, Failed> {
    match client.usage(name, None).await {
        Err(error) if error.code() == Some(ErrorCode::ResourceNotFound) => Ok(None),
        Ok(usage) if usage.stale => {
            let text =
                format!("the usage of {name} is stale, because the global group is unreachable");
            Err(Failed::new(Exit::Unavailable, text))
        }
        read => read.map(Some).map_err(failed),
    }
}

pub fn no_target(name: &str) -> Failed {
    Failed::new(Exit::Refused, format!("{name} has no resource or template. Create one first"))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn usage_that_is_about_to_reset_is_not_carried_into_the_next_window() {
        let limit = json!({"quota": 9, "used": 5, "remaining": 4, "utilization": 0.5});
        let old = json!({
            "limits": {"day": limit, "minute": limit},
            "resets_in_ms": {"day": RESET_MARGIN_MS, "minute": RESET_MARGIN_MS - 1},
        });
        let old: Usage = from_value(old).unwrap();
        let gauges =
            old.limits.keys().map(|name| (name.clone(), Gauge { used: 0, most: 9 })).collect();
        let raised: Vec<_> = raises(&old, &gauges).map(|(raised, _)| raised).collect();
        assert_eq!(raised, [("day".to_owned(), 5)]);
    }
}
