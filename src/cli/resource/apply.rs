//! `ratequeue resource apply`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::Args;
use futures::{StreamExt, stream};
use ratequeue_api::caps::PAGE_ITEMS_MAX;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::{ErrorCode, Problem, Queue, ResourceConfig, ResourceDetail, TemplateConfig};
use ratequeue_limiter::{FeedbackSpec, ResourceName};
use serde::Deserialize;

use super::check::Checker;
use super::fallback::Fallback;
use super::impact::Impact;
use super::inventory::Defined;
use super::order::{self, Stage, Unapplied};
use super::outcomes::{Failure, Outcome, Report};
use super::regions::Regions;
use super::{diff, drift, files, wait};
use crate::cli::messages::rejection;
use crate::cli::output::warn;
use crate::cli::{REQUEST_TIMEOUT, Server, failed};
use crate::exit::{Exit, Failed};
use crate::http::preset_burst;

/// Maximum number of concurrent requests. The leader commits them in shared log entries.
const CONCURRENCY: usize = 128;
/// The number of lookups that one page of the resource list must save to be worth reading.
const LOOKUPS_PER_PAGE: usize = 200;

/// Create or replace resources and templates from files
///
/// Files are TOML, JSON or YAML, with a `[resources.NAME.limits.LIMIT]` table for each limit.
/// A `[templates.NAME]` table has the same fields and `match`. Durations may have a unit, as in
/// `window = "1m"`. The flags of `create` work as keys, as in `preset = "openai"`. The `--json`
/// output of `get` and `list` is accepted too. Budgets are written before the definitions that name
/// them. If one definition fails, or its region is unreachable, the others are still applied, except
/// those that would gain it as a budget, or take their placement from it.
#[derive(Debug, Args)]
pub struct Apply {
    /// Files, directories of .toml, .json and .yaml files, or - for standard input
    #[arg(value_name = "FILE|DIR|-", required_unless_present = "file")]
    paths: Vec<PathBuf>,
    /// Same as the positional argument
    #[arg(short, long, value_name = "FILE|DIR|-")]
    file: Vec<PathBuf>,
    /// Validate the files and show the changes without making them. Also name the overrides of their
    /// templates that no file defines
    #[arg(long)]
    dry_run: bool,
    /// Like --dry-run, and exit with 1 if anything would change, or if such an override exists
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    server: Server,
}

impl Apply {
    pub async fn run(self) -> Result<Exit, Failed> {
        let paths: Vec<PathBuf> = self.paths.iter().chain(&self.file).cloned().collect();
        let files::Definitions { resources, templates, .. } = files::read(&paths)?;
        let total = templates.len() + resources.len();
        // The quick failover of other commands would mistake a node that is busy with these
        // requests for a dead one.
        let client = if total > CONCURRENCY {
            self.server.access.client(self.server.url(), REQUEST_TIMEOUT)?
        } else {
            self.server.client()?
        };
        let dry_run = self.dry_run || self.check;
        let checker =
            if dry_run { Some(Checker::fetch(&client).await.map_err(failed)?) } else { None };
        let of_templates: Vec<_> = templates.values().map(|it| it.clone().into_parts().1).collect();
        let configs = || resources.values().chain(&of_templates);
        let fallback = Fallback::prepare(&client, configs()).await.map_err(failed)?;
        let regions = Regions::fetch(&client, configs()).await.map_err(failed)?;
        let impact = Impact::with_templates(&client).await;
        let mut applier =
            Applier { client, checker, regions, impact, unapplied: Unapplied::default() };
        let mut report = Report::new(total, dry_run);
        let patterns = templates.values().map(|template| &template.pattern);
        let listed = resources.keys().chain(patterns).cloned().collect();

        for stage in order::stages(templates, resources) {
            applier.stage(&stage, fallback, &mut report).await?;
        }
        report.progress.clear();
        let overrides = if dry_run {
            drift::report(&applier.client, &applier.impact, &listed).await
        } else {
            Ok(0)
        };
        let overrides = overrides.map_err(|why| format!("could not look for overrides: {why}"));
        if let Err(text) = &overrides {
            warn(text);
        }
        if applier.checker.is_some_and(|checker| checker.supports_budgets()) {
            applier.impact.report_with(listed).await;
        } else {
            applier.impact.report().await;
        }
        let changes = report.finish()?;
        let difference = match (changes, overrides) {
            _ if !self.check => return Ok(Exit::Done),
            (0, Ok(0)) => return Ok(Exit::Done),
            (_, Err(_)) => "the check is incomplete".to_owned(),
            (_, Ok(overrides)) => format!(
                "the cluster differs from the files. Definitions that would change: {changes}. Overrides that no file defines: {overrides}"
            ),
        };
        Err(Failed::new(Exit::Failed, difference))
    }
}

/// The only fields that are needed from a listed or written resource.
#[derive(Deserialize)]
struct Named {
    name: String,
    placement: String,
    #[serde(default)]
    warnings: Vec<String>,
}

struct Applier {
    client: Client,
    /// Replaces the writes in a dry run.
    checker: Option<Checker>,
    regions: Regions,
    impact: Impact,
    unapplied: Unapplied,
}

impl Applier {
    async fn stage(
        &mut self,
        Stage { templates, resources }: &Stage,
        fallback: Fallback,
        report: &mut Report,
    ) -> Result<(), Failed> {
        // Templates come first, because they decide the placement of the names that they match.
        for round in order::rounds(templates) {
            let outcomes = stream::iter(round).map(async |(name, wanted)| {
                let label = format!("template {name}");
                let (pattern, config) = wanted.clone().into_parts();
                let apply = async |config: &ResourceConfig| {
                    self.template(name, &TemplateConfig::new(&pattern, config.clone())).await
                };
                let outcome = self.attempt(&config, fallback.send(&label, &config, apply)).await;
                (label, pattern, outcome)
            });
            let unapplied = report.print(outcomes.buffered(CONCURRENCY)).await?;
            self.unapplied.0.extend(unapplied);
        }

        // A dry run has no write that would reveal an outdated list.
        let new =
            if self.checker.is_some() { BTreeSet::new() } else { self.unlisted(resources).await };
        let outcomes = stream::iter(resources).map(async |(name, wanted)| {
            let is_new = new.contains(name.as_str());
            let apply = async |config: &ResourceConfig| self.resource(name, config, is_new).await;
            (
                name.clone(),
                name.clone(),
                self.attempt(wanted, fallback.send(name, wanted, apply)).await,
            )
        });
        let unapplied = report.print(outcomes.buffered(CONCURRENCY)).await?;
        self.unapplied.0.extend(unapplied);
        Ok(())
    }

    /// Skips a definition whose budget has failed. It also skips a new one that was to take its
    /// placement from a failed template, because a placement cannot be corrected.
    fn skipped(
        &self,
        key: &str,
        config: &ResourceConfig,
        current: Option<&ResourceDetail>,
    ) -> Option<Outcome> {
        if let Some(budget) = self.unapplied.budget_of(config, current) {
            return Some(Outcome::Skipped(format!("its budget {budget}")));
        }
        let pattern = self.unapplied.above(key)?;
        (current.is_none()
            && config.placement.is_none()
            && self.impact.template_above(key).is_none())
        .then(|| Outcome::Skipped(format!("its template {pattern}")))
    }

    /// Applies one definition, unless its region is known to be lost.
    async fn attempt(
        &self,
        config: &ResourceConfig,
        apply: impl Future<Output = Result<Outcome, ClientError>>,
    ) -> Result<Outcome, Failure> {
        self.regions.require(config).map_err(Failure::Definition)?;
        let error = match apply.await {
            Err(error @ (ClientError::Unavailable(_) | ClientError::Foreign(..))) => error,
            result => return result.map_err(Failure::Definition),
        };
        // A node that waits for a lost region looks like a dead node.
        if !self.regions.check(&self.client).await && is_unreachable(&error) {
            return Err(Failure::Cluster(error));
        }
        Err(Failure::Definition(self.regions.require(config).err().unwrap_or(error)))
    }

    /// Returns the names that the resource list lacks, which saves a lookup for each. The list may
    /// be outdated or filtered, so this is only a hint.
    async fn unlisted<'a>(
        &self,
        wanted: &'a BTreeMap<String, ResourceConfig>,
    ) -> BTreeSet<&'a str> {
        let mut names: BTreeSet<&str> = wanted.keys().map(String::as_str).collect();
        let (mut cursor, mut last) = (None, String::new());
        for _ in 0..wanted.len() / LOOKUPS_PER_PAGE {
            let page = self.client.resources_as::<Named>(PAGE_ITEMS_MAX, cursor.as_deref()).await;
            // The lookups report any error.
            let Ok(page) = page else { break };
            for Named { name, .. } in page.items {
                names.remove(name.as_str());
                last = name;
            }
            cursor = page.next_cursor;
            if cursor.is_none() {
                return names;
            }
        }
        names.retain(|name| *name < last.as_str());
        names
    }

    async fn resource(
        &self,
        name: &str,
        wanted: &ResourceConfig,
        is_probably_new: bool,
    ) -> Result<Outcome, ClientError> {
        // A name such as `..` would address another route.
        ResourceName::new(name).map_err(bad_name)?;
        let complete = async |current: Option<&ResourceDetail>| {
            wait::extended(&self.impact.inherit(name, wanted, current).await, current)
        };
        let created = |config: &ResourceConfig, placement: &str| {
            wait::advise(name, wanted);
            Outcome::Created(self.regions.created(config, placement))
        };
        if is_probably_new && self.skipped(name, wanted, None).is_none() {
            let config = complete(None).await;
            let body = without_newer_defaults(&config);
            match self.client.create_resource::<Named>(name, &body).await {
                Err(error) if error.code() == Some(ErrorCode::VersionConflict) => {}
                result => {
                    let Named { placement, warnings, .. } = result?;
                    let new = Defined::new(name, name, &placement, &body);
                    self.impact.replaced(None, new, Some(&warnings));
                    return Ok(created(&config, &placement));
                }
            }
        }

        let current: Option<ResourceDetail> = self.client.resource_as(name).await?;
        let config = complete(current.as_ref()).await;
        let body = without_newer_defaults(&config);
        let mut changes = current.as_ref().map(|current| {
            self.regions.warn_if_elsewhere(name, wanted, &current.placement);
            diff::planned(current, &body)
        });
        if changes.as_ref().is_some_and(Vec::is_empty) {
            return Ok(Outcome::Unchanged);
        }
        if let Some(skipped) = self.skipped(name, wanted, current.as_ref()) {
            return Ok(skipped);
        }
        let (placement, warnings) = match &self.checker {
            Some(checker) => (checker.resource(name, &body, current.as_ref())?, None),
            None => {
                let new: Named = self.client.put_resource_as(name, &body).await?;
                (new.placement, Some(new.warnings))
            }
        };
        let new = Defined::new(name, name, &placement, &body);
        self.impact.replaced(current.as_ref(), new, warnings.as_deref());
        // The difference from an instance does not show what the override has kept.
        let is_inherited = wanted.regional_copies.is_none()
            && body.regional_copies.is_some()
            && current.is_some_and(|it| it.template.is_some() && it.regional_copies);
        if let Some(changes) = changes.as_mut().filter(|_| is_inherited) {
            changes.push("regional_copies: true".to_owned());
        }
        Ok(changes.map_or_else(|| created(&config, &placement), Outcome::Changed))
    }

    async fn template(&self, name: &str, wanted: &TemplateConfig) -> Result<Outcome, ClientError> {
        ResourceName::new(name).map_err(bad_name)?;
        let (pattern, config) = wanted.clone().into_parts();
        let current = self.client.template(name).await.map_err(|error| {
            if error.code() != Some(ErrorCode::NotFound) {
                return error;
            }
            let detail = "This server has no templates: it needs version 0.2.";
            rejection(Problem::new(ErrorCode::NotFound, detail))
        })?;
        let old = current.as_ref().map(|it| &it.base);
        let complete = wait::extended(&config, old);
        let body = &TemplateConfig::new(&pattern, without_newer_defaults(&complete));
        let changes = current.as_ref().map(|current| {
            let (label, placement) = (format!("template {name}"), &current.base.placement);
            self.regions.warn_if_elsewhere(&label, &config, placement);
            diff::planned_template(current, body)
        });
        if changes.as_ref().is_some_and(Vec::is_empty) {
            return Ok(Outcome::Unchanged);
        }
        if let Some(skipped) = self.skipped(&pattern, &config, old) {
            return Ok(skipped);
        }
        let (placement, warnings) = match &self.checker {
            Some(checker) => (checker.template(name, body, current.as_ref()).await?, None),
            None => {
                let new = self.client.put_template(name, body).await?.base;
                (new.placement, Some(new.warnings))
            }
        };
        let new = Defined::new(&pattern, name, &placement, &complete);
        self.impact.replaced(old, new, warnings.as_deref());
        let created = || {
            wait::advise(&pattern, &config);
            let template = TemplateConfig::new(&pattern, complete);
            Outcome::Created(self.regions.created_template(&template, &placement))
        };
        Ok(changes.map_or_else(created, Outcome::Changed))
    }
}

fn bad_name(why: impl std::fmt::Display) -> ClientError {
    rejection(Problem::new(ErrorCode::BadRequest, format!("{why}.")))
}

/// Omits the settings that older servers reject, where they have their default value. The output
/// of `resource get --json` spells them out. Also resolves `preset_burst`, as a newer server would.
fn without_newer_defaults(config: &ResourceConfig) -> ResourceConfig {
    let (mut config, feedback) = (config.clone(), FeedbackSpec::default());
    config.queue.claim_ms.take_if(|ms| *ms == Queue::default().claim_ms);
    config.feedback.max_pause_ms.take_if(|ms| *ms == feedback.max_pause_ms);
    config.feedback.headroom_percent.take_if(|percent| *percent == feedback.headroom_percent);
    config.feedback.adaptive.take_if(|adaptive| !*adaptive);
    config.queue.fail_fast.take_if(|fail_fast| !*fail_fast);
    config.usage_days.take_if(|days| *days == 0);
    config.regional_copies.take_if(|has_copies| !*has_copies);
    for limit in config.limits.values_mut() {
        *limit = preset_burst::resolve(limit, config.feedback.adaptive == Some(true));
        limit.overdraft.take_if(|overdraft| !*overdraft);
    }
    config
}

/// Returns true if no node responded to a request.
fn is_unreachable(error: &ClientError) -> bool {
    matches!(error, ClientError::Unavailable(_) if error.code().is_none())
        || matches!(error, ClientError::Foreign(..))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_printed_resource_is_sent_without_the_fields_that_old_servers_reject() {
        let slots = json!({"kind": "concurrency", "quota": 1});
        let printed = json!({
            "limits": {"slots": {"kind": "concurrency", "quota": 1, "overdraft": false}},
            "queue": {"max_waiting": 10_000, "claim_ms": 5_000, "fail_fast": false},
            "budgets": [], "shadow_budgets": [], "prices": {}, "usage_days": 0,
            "feedback": {"max_pause_ms": 60_000, "headroom_percent": 0, "adaptive": false},
        });
        let sent = json!(without_newer_defaults(&from_value(printed).unwrap()));
        assert_eq!(sent, json!({"limits": {"slots": slots}, "queue": {"max_waiting": 10_000}}));

        let chosen = json!({"limits": {"slots": slots}, "queue": {"claim_ms": 0}});
        assert_eq!(json!(without_newer_defaults(&from_value(chosen.clone()).unwrap())), chosen);
    }
}
