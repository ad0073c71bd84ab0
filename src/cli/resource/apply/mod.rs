//! `ratequeue resource apply`.

mod drift;
mod entry;
mod followers;
mod order;
mod outcomes;
mod preview;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::Args;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use ratequeue_api::caps::PAGE_ITEMS_MAX;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::{ErrorCode, Problem, Resource, ResourceView};
use ratequeue_limiter::ResourceName;

use self::entry::Entry;
use self::followers::JointChange;
use self::order::Unapplied;
use self::outcomes::{Failure, Outcome, Report};
use self::preview::{Preview, Previewer};
use super::impact::Impact;
use super::regions::Regions;
use super::target::EditFlags;
use super::{diff, files, wait};
use crate::cli::messages::rejection;
use crate::cli::output::warn;
use crate::cli::{REQUEST_TIMEOUT, Server, failed};
use crate::exit::{Exit, Failed};

/// Maximum number of concurrent requests. The leader commits them in shared log entries.
const CONCURRENCY: usize = 128;
/// The number of lookups that one page of the resource list must save to be worth reading.
const LOOKUPS_PER_PAGE: usize = 200;

/// Create or replace resources and templates from files
///
/// Files are TOML, JSON or YAML, with a `[resources.NAME.limits.LIMIT]` table for each limit.
/// A `[templates.NAME]` table has the same fields and `match`. Durations may have a unit, as in
/// `window = "1m"`. The flags of `create` work as keys, as in `preset = "openai"`. The `--json`
/// output of `get` and `list` is accepted too.
///
/// A field that a file omits follows the template, or has its default. Only a name's plan is kept.
/// Budgets, templates and plans are written before the definitions that need them. If one definition
/// fails, or its region is unreachable, the others are still applied, except those that need it.
#[derive(Debug, Args)]
pub struct Apply {
    /// Files, directories of .toml, .json and .yaml files, or - for standard input
    #[arg(value_name = "FILE|DIR|-", required_unless_present = "file")]
    paths: Vec<PathBuf>,
    /// Same as the positional argument
    #[arg(short, long, value_name = "FILE|DIR|-")]
    file: Vec<PathBuf>,
    #[command(flatten)]
    flags: EditFlags,
    /// Like --dry-run, and exit with 1 if anything would change, or if a template of the files has an
    /// override that no file defines
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    server: Server,
}

impl Apply {
    pub async fn run(self) -> Result<Exit, Failed> {
        let paths: Vec<PathBuf> = self.paths.iter().chain(&self.file).cloned().collect();
        let mut definitions = files::read(&paths)?;
        // The quick failover of other commands would mistake a node that is busy with these
        // requests for a dead one.
        let client = if definitions.templates.len() + definitions.resources.len() > CONCURRENCY {
            self.server.access.client(self.server.url(), REQUEST_TIMEOUT)?
        } else {
            self.server.client()?
        };
        definitions.settle(&client).await?;
        let entries = Entry::all(definitions);
        let flags = EditFlags { dry_run: self.flags.dry_run || self.check, ..self.flags };
        let impact = Impact::with_templates(&client).await;
        let mut report = Report::new(entries.len(), flags.dry_run);
        let mut applier = Applier::new(&client, &entries, flags, &impact).await.map_err(failed)?;
        for round in order::rounds(&entries) {
            applier.round(&round, &mut report).await?;
        }
        report.progress.clear();

        if !flags.dry_run {
            impact.report().await;
            return report.finish().map(|_| Exit::Done);
        }
        let listed = entries.iter().map(|entry| entry.key.clone()).collect();
        let overrides = drift::report(&client, &impact, &listed).await;
        if let Err(why) = &overrides {
            warn(&format!("could not look for overrides: {why}"));
        }
        impact.report_with(listed).await;
        let difference = match (report.finish()?, overrides) {
            _ if !self.check => return Ok(Exit::Done),
            (0, Ok(0)) => return Ok(Exit::Done),
            (_, Err(_)) => "the check is incomplete".to_owned(),
            (changes, Ok(overrides)) => format!(
                "the cluster differs from the files. Definitions that would change: {changes}. Overrides that no file defines: {overrides}"
            ),
        };
        Err(Failed::new(Exit::Failed, difference))
    }
}

struct Applier<'a> {
    client: &'a Client,
    entries: &'a [Entry],
    flags: EditFlags,
    impact: &'a Impact,
    previewer: Previewer<'a>,
    regions: Regions,
    unapplied: Unapplied,
    /// The definitions that [`followers`] has pinned, as they were before, by key.
    pinned: Mutex<BTreeMap<String, ResourceView>>,
}

impl<'a> Applier<'a> {
    async fn new(
        client: &'a Client,
        entries: &'a [Entry],
        flags: EditFlags,
        impact: &'a Impact,
    ) -> Result<Self, ClientError> {
        let configs = entries.iter().map(|entry| &entry.config);
        Ok(Self {
            client,
            entries,
            flags,
            impact,
            previewer: Previewer::new(client, flags.options(), impact),
            regions: Regions::fetch(client, configs).await?,
            unapplied: Unapplied::default(),
            pinned: Mutex::default(),
        })
    }

    async fn round(&mut self, round: &[&Entry], report: &mut Report) -> Result<(), Failed> {
        // A dry run has no write that would reveal an outdated list.
        let new = if self.flags.dry_run { BTreeSet::new() } else { self.unlisted(round).await };
        let outcomes = stream::iter(round).map(async |&entry| {
            let applied = self.apply(entry, &entry.config, new.contains(entry.name.as_str()));
            (entry, self.attempt(&entry.config, applied).await)
        });
        for entry in report.print(outcomes.buffered(CONCURRENCY)).await? {
            // The `match` of a template that has failed may belong to another one.
            if self.impact.template(&entry.key).is_none_or(|it| it.name == entry.name) {
                self.unapplied.add(entry);
            }
        }
        Ok(())
    }

    /// Applies one definition, unless its region is known to be lost.
    async fn attempt(
        &self,
        config: &Resource,
        apply: impl Future<Output = Result<Outcome, ClientError>>,
    ) -> Result<Outcome, Failure> {
        self.regions.require(config).map_err(Failure::Definition)?;
        let error = match apply.await {
            Err(error @ (ClientError::Unavailable(_) | ClientError::Foreign(..))) => error,
            result => return result.map_err(Failure::Definition),
        };
        // A node that waits for a lost region looks like a dead node.
        if !self.regions.check(self.client).await && is_unreachable(&error) {
            return Err(Failure::Cluster(error));
        }
        Err(Failure::Definition(self.regions.require(config).err().unwrap_or(error)))
    }

    /// Returns the resources that the list lacks, which saves the lookups of each. The list may be
    /// outdated or filtered, so this is only a hint.
    async fn unlisted<'e>(&self, round: &[&'e Entry]) -> BTreeSet<&'e str> {
        let resources = round.iter().filter(|it| !it.is_template && !it.config.limits.is_empty());
        let resources =
            resources.filter(|it| it.config.own.as_ref().is_none_or(|it| !it.is_empty()));
        let mut names: BTreeSet<&str> = resources.map(|it| it.name.as_str()).collect();
        let (mut cursor, mut last) = (None, String::new());
        for _ in 0..names.len() / LOOKUPS_PER_PAGE {
            let page = self.client.resources(PAGE_ITEMS_MAX, cursor.as_deref()).await;
            // The lookups report any error.
            let Ok(page) = page else { break };
            for ResourceView { name, .. } in page.items {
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

    async fn apply(
        &self,
        entry: &Entry,
        config: &Resource,
        is_probably_new: bool,
    ) -> Result<Outcome, ClientError> {
        // A name such as `..` would address another route.
        ResourceName::new(&entry.name).map_err(bad_name)?;
        let config =
            &wait::extended(config, || self.impact.sets_wait(&entry.key, entry.plan(None)));
        if is_probably_new && self.unapplied.needed_by(entry, None).is_none() {
            let mut options = self.flags.options();
            options.create_only = true;
            match entry.put(self.client, config, options).await {
                Err(error) if error.code() == Some(ErrorCode::VersionConflict) => {}
                result => {
                    let (config, new) = (config.clone(), result?.base);
                    return Ok(
                        self.record(entry, Preview { config, old: None, new, changes: None })
                    );
                }
            }
        }

        let mut preview = match self.previewer.of(entry, config).await {
            Err(error @ ClientError::Problem(_)) => {
                return self.recover(entry, config, error).await;
            }
            preview => preview?,
        };
        self.regions.warn_if_elsewhere(&entry.label(), config, &preview.new.placement);
        let pinned = self.pinned.lock().remove(&entry.key);
        if pinned.is_none() && preview.changes.as_ref().is_some_and(Vec::is_empty) {
            return Ok(Outcome::Unchanged);
        }
        if let Some(needed) = self.unapplied.needed_by(entry, preview.old.as_ref()) {
            return Ok(Outcome::Skipped(needed));
        }
        if let Some(before) = pinned {
            preview.changes = Some(diff::between(&before, &preview.new));
            preview.old = Some(before);
        }
        self.write(entry, preview).await
    }

    /// Handles a rejection that another definition of the files may have caused.
    async fn recover(
        &self,
        entry: &Entry,
        config: &Resource,
        error: ClientError,
    ) -> Result<Outcome, ClientError> {
        if self.unapplied.needed_by(entry, None).is_some() {
            let current = entry.target().read(self.client).await?;
            if let Some(needed) = self.unapplied.needed_by(entry, current.as_deref()) {
                return Ok(Outcome::Skipped(needed));
            }
        }
        let joint =
            JointChange::find(self.client, self.impact, self.entries, (entry, config), &error);
        let Some(joint) = joint.await else { return Err(error) };
        if self.flags.dry_run {
            warn(&format!(
                "{} changes together with definitions that follow it, so a dry run cannot check the \
                 other names under it",
                entry.label()
            ));
            return self.write(entry, joint.template).await;
        }

        let pinned = joint.pin(self.client).await;
        let written = async { self.write(entry, pinned.map(|()| joint.template.clone())?).await };
        let outcome = written.await;
        if outcome.is_err() {
            joint.unpin(self.client).await;
            return outcome;
        }
        let mut pinned = self.pinned.lock();
        for (follower, stored) in joint.followers {
            pinned.entry(follower.key.clone()).or_insert(stored);
        }
        outcome
    }

    async fn write(&self, entry: &Entry, mut preview: Preview) -> Result<Outcome, ClientError> {
        if !self.flags.dry_run {
            preview.new = entry.put(self.client, &preview.config, self.flags.options()).await?.base;
            return Ok(self.record(entry, preview));
        }
        if entry.is_template {
            self.previewer.assume(entry);
        }
        // The server lacks the budgets that this run would create. The command checks them at its end.
        preview.new.warnings.retain(|text| !text.starts_with("Budget \""));
        preview.new.warnings.iter().for_each(|text| warn(text));
        Ok(self.record(entry, preview))
    }

    fn record(&self, entry: &Entry, Preview { config, old, new, changes }: Preview) -> Outcome {
        self.impact.written(&entry.key, old.as_ref(), &new);
        let created = || self.regions.created(entry.pattern.as_deref(), &config, &new.placement);
        changes.map_or_else(|| Outcome::Created(created()), Outcome::Changed)
    }
}

fn bad_name(why: impl std::fmt::Display) -> ClientError {
    rejection(Problem::new(ErrorCode::BadRequest, format!("{why}.")))
}

/// Returns true if no node responded to a request.
fn is_unreachable(error: &ClientError) -> bool {
    matches!(error, ClientError::Unavailable(_) if error.code().is_none())
        || matches!(error, ClientError::Foreign(..))
}
