//! `ratequeue resource apply`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal, stdout};
use std::path::PathBuf;

use clap::Args;
use futures::{Stream, StreamExt, stream};
use ratequeue_api::caps::PAGE_ITEMS_MAX;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::{ErrorCode, Problem, Queue, ResourceConfig, ResourceDetail, TemplateConfig};
use ratequeue_limiter::{FeedbackSpec, ResourceName};
use serde::Deserialize;

use super::check::Checker;
use super::fallback::Fallback;
use super::order::{self, Stage};
use super::regions::Regions;
use super::{diff, files, print_changes, wait};
use crate::cli::messages::rejection;
use crate::cli::output::{Failures, warn};
use crate::cli::progress::Progress;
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
/// them. If one definition fails, or its region is unreachable, the others are still applied.
#[derive(Debug, Args)]
pub struct Apply {
    /// Files, directories of .toml, .json and .yaml files, or - for standard input
    #[arg(value_name = "FILE|DIR|-", required_unless_present = "file")]
    paths: Vec<PathBuf>,
    /// Same as the positional argument
    #[arg(short, long, value_name = "FILE|DIR|-")]
    file: Vec<PathBuf>,
    /// Validate the files and show the changes without making them
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    server: Server,
}

/// The effect of one definition.
#[derive(Debug)]
enum Outcome {
    Unchanged,
    Created(Vec<String>),
    Changed(Vec<String>),
}

/// The reason why a definition was not applied.
enum Failure {
    Definition(ClientError),
    /// No node responds, so that trying further definitions is pointless.
    Cluster(ClientError),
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
        let checker =
            if self.dry_run { Some(Checker::fetch(&client).await.map_err(failed)?) } else { None };
        let of_templates: Vec<_> = templates.values().map(|it| it.clone().into_parts().1).collect();
        let configs = || resources.values().chain(&of_templates);
        let fallback = Fallback::prepare(&client, configs()).await.map_err(failed)?;
        let regions = Regions::fetch(&client, configs()).await.map_err(failed)?;
        let applier = Applier { client, checker, regions };
        let mut report = Report::new(total, self.dry_run);
        let patterns = templates.values().map(|template| &template.pattern);
        let listed = resources.keys().chain(patterns).cloned().collect();

        for stage in order::stages(templates, resources) {
            applier.stage(&stage, fallback, &mut report).await?;
        }
        if let Some(checker) = applier.checker {
            report.progress.clear();
            for warning in checker.unusable_budgets(&listed).await {
                warn(&warning);
            }
        }
        report.finish()
    }
}

/// The only fields that are needed from a listed or written resource.
#[derive(Deserialize)]
struct Named {
    name: String,
    placement: String,
}

struct Applier {
    client: Client,
    /// Replaces the writes in a dry run.
    checker: Option<Checker>,
    regions: Regions,
}

impl Applier {
    async fn stage(
        &self,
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
                (label, outcome)
            });
            report.print(outcomes.buffered(CONCURRENCY)).await?;
        }

        // A dry run has no write that would reveal an outdated list.
        let new = if report.dry_run { BTreeSet::new() } else { self.unlisted(resources).await };
        let outcomes = stream::iter(resources).map(async |(name, wanted)| {
            let is_new = new.contains(name.as_str());
            let apply = async |config: &ResourceConfig| self.resource(name, config, is_new).await;
            (name.clone(), self.attempt(wanted, fallback.send(name, wanted, apply)).await)
        });
        report.print(outcomes.buffered(CONCURRENCY)).await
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
        let body = without_newer_defaults(wanted);
        let created = |placement: &str| {
            wait::advise(name, wanted);
            Outcome::Created(self.regions.created(wanted, placement))
        };
        if is_probably_new {
            match self.client.create_resource::<Named>(name, &wait::extended(&body, None)).await {
                Err(error) if error.code() == Some(ErrorCode::VersionConflict) => {}
                result => return result.map(|new| created(&new.placement)),
            }
        }

        let current: Option<ResourceDetail> = self.client.resource_as(name).await?;
        let body = wait::extended(&body, current.as_ref());
        let changes = current.as_ref().map(|current| {
            self.regions.warn_if_elsewhere(name, wanted, &current.placement);
            diff::planned(current, &body)
        });
        if changes.as_ref().is_some_and(Vec::is_empty) {
            return Ok(Outcome::Unchanged);
        }
        let placement = match &self.checker {
            Some(checker) => checker.resource(name, &body, current.as_ref())?,
            None => self.client.put_resource_as::<Named>(name, &body).await?.placement,
        };
        Ok(changes.map_or_else(|| created(&placement), Outcome::Changed))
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
        let body =
            wait::extended(&without_newer_defaults(&config), current.as_ref().map(|it| &it.base));
        let body = &TemplateConfig::new(pattern, body);
        let changes = current.as_ref().map(|current| {
            let (label, placement) = (format!("template {name}"), &current.base.placement);
            self.regions.warn_if_elsewhere(&label, &config, placement);
            diff::planned_template(current, body)
        });
        if changes.as_ref().is_some_and(Vec::is_empty) {
            return Ok(Outcome::Unchanged);
        }
        let placement = match &self.checker {
            Some(checker) => checker.template(name, body, current.as_ref()).await?,
            None => self.client.put_template(name, body).await?.base.placement,
        };
        let created = || Outcome::Created(self.regions.created_template(wanted, &placement));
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

/// Prints outcomes in order, with progress and a summary of the failures.
struct Report {
    total: usize,
    left: usize,
    dry_run: bool,
    progress: Progress,
    /// Standard output would overwrite the progress line.
    shares_terminal: bool,
    failures: Failures,
}

impl Report {
    fn new(total: usize, dry_run: bool) -> Self {
        let progress = Progress::new(if dry_run { "checked" } else { "processed" }, total);
        Self {
            total,
            left: total,
            dry_run,
            progress,
            shares_terminal: stdout().is_terminal(),
            failures: Failures::default(),
        }
    }

    /// Prints each outcome. Stops at the first one for which no node responded.
    async fn print(
        &mut self,
        outcomes: impl Stream<Item = (String, Result<Outcome, Failure>)>,
    ) -> Result<(), Failed> {
        let mut outcomes = std::pin::pin!(outcomes);
        let would = if self.dry_run { "would be " } else { "" };
        while let Some((name, outcome)) = outcomes.next().await {
            if self.shares_terminal || outcome.is_err() {
                self.progress.clear();
            }
            match outcome {
                Ok(Outcome::Unchanged) => print_changes(&name, "unchanged", &[]),
                Ok(Outcome::Created(fields)) => {
                    print_changes(&name, &format!("{would}created"), &fields);
                }
                Ok(Outcome::Changed(changes)) => {
                    print_changes(&name, &format!("{would}changed"), &changes);
                }
                Err(Failure::Cluster(error)) => return Err(self.aborted(error)),
                Err(Failure::Definition(error)) => self.failures.say(&name, &failed(error)),
            }
            self.left -= 1;
            self.progress.advance();
        }
        Ok(())
    }

    fn aborted(&self, error: ClientError) -> Failed {
        let (Failed { exit, text }, Self { left, total, .. }) = (failed(error), self);
        // Concurrent requests may have succeeded without being reported.
        Failed::new(exit, format!("{text}; up to {left} of {total} resources were not applied"))
    }

    fn finish(self) -> Result<Exit, Failed> {
        self.failures.sum_up(self.total, "applied")
    }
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
