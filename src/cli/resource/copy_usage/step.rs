//! Copies the override, the pause and the usage of one name.

use std::collections::BTreeMap;
use std::time::Duration;

use ratequeue_api::client::Client;
use ratequeue_api::usage::Usage;
use ratequeue_api::{ErrorCode, Pause, ResourceDetail};
use ratequeue_limiter::ResourceName;

use crate::cli::failed;
use crate::cli::output::warn;
use crate::cli::resource::inventory::config_of;
use crate::cli::resource::{describe_pause, spend};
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
}

impl Pair {
    pub fn new(old: &str, new: String, listed: &ResourceDetail) -> Self {
        let slots = listed.limits.iter().filter(|(_, limit)| limit.kind == "concurrency");
        Self {
            old: old.to_owned(),
            new,
            has_settings: listed.template.is_none() || listed.paused.is_some(),
            slots: slots.map(|(name, _)| name.clone()).collect(),
        }
    }
}

/// The units that a limit of the new name counts, and the most that can be set.
#[derive(Debug, Clone, Copy)]
struct Gauge {
    used: u64,
    most: u64,
}

/// Copies a name, and describes the changes. A dry run only describes them.
pub async fn copy(client: &Client, pair: &Pair, dry_run: bool) -> Result<Vec<String>, Failed> {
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
            overridden = step.copy_override(&old, new.as_ref()).await;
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
    planned: Option<ResourceDetail>,
    changes: Vec<String>,
}

impl Step<'_> {
    async fn copy_override(
        &mut self,
        old: &ResourceDetail,
        new: Option<&ResourceDetail>,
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
        let refused = |why: String| Failed::new(Exit::Refused, why);
        let unknown = || refused("has settings that this version cannot copy".to_owned());
        let mut config = config_of(old).ok_or_else(unknown)?;
        // The usage of a name has the setting of its template, and the node chooses its placement.
        let has_copies = self.new_usage().await?.regional_copies;
        (config.placement, config.regional_copies) = (None, has_copies.then_some(true));
        validate::resource(name, &config).map_err(|problem| {
            let remedy = format!("Change the override, or create {name} yourself, and copy again");
            refused(format!("cannot become {name}: {} {remedy}", problem.detail))
        })?;

        if self.dry_run {
            self.planned = Some(old.clone());
        } else {
            self.client.put_resource_as::<ResourceDetail>(name, &config).await.map_err(failed)?;
        }
        self.changes.push("override".to_owned());
        Ok(())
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
        let gauges = self.gauges().await?;
        self.check_limits(&old, &gauges)?;

        let (raised, changes): (Vec<_>, Vec<_>) = raises(&old, &gauges).unzip();
        self.changes.extend(changes);
        if !self.dry_run && !raised.is_empty() {
            self.client.set_usage(&self.pair.new, None, raised).await.map_err(failed)?;
        }
        Ok(())
    }

    /// Fails if the new name lacks every limit that has usage, and warns if it lacks some.
    fn check_limits(&self, old: &Usage, new: &BTreeMap<String, Gauge>) -> Result<(), Failed> {
        let names = old.limits.keys().map(String::as_str);
        let missing: Vec<_> = names.filter(|name| !new.contains_key(*name)).collect();
        if missing.len() == old.limits.len() {
            let text = format!("{} has no limit named {}", self.pair.new, missing.join(" or "));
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
            Some(ResourceDetail { limits, .. }) => limits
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

async fn definition(client: &Client, name: &str) -> Result<Option<ResourceDetail>, Failed> {
    client.resource_as(name).await.map_err(failed)
}

/// Reads the usage of a name, unless it has neither a resource nor a template.
pub async fn usage(client: &Client, name: &str) -> Result<Option<Usage>, Failed> {
    match client.usage(name, None).await {
        Err(error) if error.code() == Some(ErrorCode::ResourceNotFound) => Ok(None),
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
