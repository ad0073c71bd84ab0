//! Warns if a command makes acquires fail for a reason other than a limit.
//!
//! A command records each definition that it writes or deletes, and a dry run records the same. For
//! example, giving `tenant:acme` a concurrency limit disqualifies it as a budget. Its group cannot know
//! which resources of other regions name it, so the command reads all definitions to find them. It
//! does that once, at its end, and only after a change that can matter: a new quota needs no read.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::key::{KeyAction, KeyScope};
use ratequeue_api::{ErrorCode, ResourceView};
use ratequeue_limiter::{BudgetEntry, ResourceSpec, SPEND};
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::inventory::{self, Defined, Definitions, Unchecked};
use super::{narrowed, own};
use crate::cli::output::warn;
use crate::config::GLOBAL;
use crate::service::copies::unaware_region;

/// Time limit for a read that a change can do without. Lists wait for other regions.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of warnings from [`narrowed`].
const WARNINGS_MAX: usize = 20;

/// The changes of one command.
#[derive(Debug)]
pub struct Impact {
    client: Client,
    /// The templates, with the changes so far. `None` if they have not been read.
    templates: Mutex<Option<Definitions>>,
    /// The templates before the changes.
    initial: Definitions,
    /// True if the API key may read every name.
    reads_all: OnceCell<bool>,
    changes: Mutex<Changes>,
}

#[derive(Debug, Default)]
struct Changes {
    /// A list may not show these yet.
    written: Vec<Defined>,
    /// The keys that have returned to a template.
    returned: Vec<String>,
    /// The keys whose change may concern a budget, each with the spec that applied before.
    suspect: Vec<(String, ResourceSpec)>,
    /// The templates whose change may concern the budgets or prices of their followers, by key, as they
    /// were before.
    followed: BTreeMap<String, Option<Defined>>,
    narrowed: Vec<String>,
    /// The warnings of the nodes, which the client has printed, by key.
    reported: BTreeMap<String, Vec<String>>,
    /// A budget with copies was deleted, and such a response cannot name unreachable regions.
    has_unreported_copies: bool,
}

impl Impact {
    /// Starts without the templates, which only creating and deleting need.
    pub fn new(client: &Client) -> Self {
        Self {
            client: client.clone(),
            templates: Mutex::default(),
            initial: Definitions::default(),
            reads_all: OnceCell::new(),
            changes: Mutex::default(),
        }
    }

    /// Starts with the templates, if the server has any and the key may list them.
    pub async fn with_templates(client: &Client) -> Self {
        let listed = timeout(READ_TIMEOUT, inventory::templates(client)).await;
        let listed = listed.ok().and_then(Result::ok);
        let templates = listed.map(|(templates, _)| Definitions::of_templates(&templates));
        let initial = templates.clone().unwrap_or_default();
        Self { templates: Mutex::new(templates), initial, ..Self::new(client) }
    }

    /// Returns the templates, if they have been listed.
    pub fn templates(&self) -> Option<Definitions> {
        self.templates.lock().clone()
    }

    /// Returns the template with this key.
    pub fn template(&self, key: &str) -> Option<Defined> {
        self.templates.lock().as_ref()?.get(key).cloned()
    }

    /// Returns [`Definitions::parents`] among the templates.
    pub fn parents(&self, key: &str, plan: Option<&str>) -> Vec<Defined> {
        self.templates.lock().as_ref().map(|all| all.parents(key, plan)).unwrap_or_default()
    }

    /// Returns true if a definition with this key and plan would inherit a `max_wait`.
    pub fn sets_wait(&self, key: &str, plan: Option<&str>) -> bool {
        self.parents(key, plan).iter().any(|it| !it.spec.uncapped_waits)
    }

    /// Returns false if the list has failed, or may have been filtered for the API key.
    pub async fn sees_all_templates(&self) -> bool {
        let is_full =
            |it: &KeyScope| it.action == KeyAction::Read && it.resources.iter().any(|it| it == "*");
        let reads_all = async || match self.client.own_key().await {
            Ok(key) => key.scopes.iter().any(is_full),
            // The node requires no key.
            Err(error) => error.code() == Some(ErrorCode::NotFound),
        };
        let is_listed = self.templates.lock().is_some();
        is_listed && *self.reads_all.get_or_init(reads_all).await
    }

    /// Records a node's response to a write, or to its dry run.
    pub fn written(&self, key: &str, old: Option<&ResourceView>, view: &ResourceView) {
        let Some(new) = Defined::existing(key, view) else { return };
        let old = old.and_then(|old| Defined::existing(key, old));
        let before = old.as_ref().or_else(|| self.initial.above(key));
        if let Some(templates) = self.templates.lock().as_mut().filter(|_| new.is_template()) {
            templates.extend([new.clone()]);
        }

        let mut changes = self.changes.lock();
        // No request can have succeeded for a name without an earlier definition.
        if let Some(Defined { spec: before, .. }) = before {
            changes.narrowed.extend(narrowed::loads(before, &new));
            if concerns_budgets(before, &new.spec) {
                changes.suspect.push((new.key.clone(), before.clone()));
            }
        }
        if new.is_template() && concerns_followers(before.map(|it| &it.spec), &new.spec) {
            changes.followed.insert(new.key.clone(), old);
        }
        if !view.warnings.is_empty() {
            changes.reported.insert(new.key.clone(), view.warnings.clone());
        }
        changes.written.push(new);
    }

    /// Records a deletion.
    pub fn deleted(&self, key: &str, old: &ResourceView) {
        let mut changes = self.changes.lock();
        changes.has_unreported_copies |= old.regional_copies;
        // The next request creates an instance again.
        let old = Defined::existing(key, old).filter(|_| old.template.is_none());
        let mut templates = self.templates.lock();
        let (Some(old), Some(templates)) = (old, templates.as_mut()) else { return };
        templates.remove(key);
        if let Some(heir) = templates.above(key) {
            let after = Defined { spec: heir.spec.clone(), ..old.clone() };
            changes.narrowed.extend(narrowed::loads(&old.spec, &after));
            if concerns_budgets(&old.spec, &heir.spec) {
                changes.suspect.push((heir.key.clone(), old.spec));
            }
            changes.returned.push(old.key);
        } else {
            if old.spec.ineligible().is_none() {
                changes.suspect.push((old.key.clone(), old.spec.clone()));
            }
            changes.written.push(Defined { is_deleted: true, ..old });
        }
    }

    /// Prints the warnings about the recorded changes.
    pub async fn report(self) {
        if timeout(READ_TIMEOUT, self.report_with(BTreeSet::new())).await.is_err() {
            warn("could not check the budgets in time: run `ratequeue doctor`");
        }
    }

    /// Also checks the definitions with the keys `wanted`, and has no time limit.
    pub async fn report_with(self, mut wanted: BTreeSet<String>) {
        let (client, mut changes) = (self.client, self.changes.into_inner());
        warn_bounded(changes.narrowed.drain(..));
        if changes.has_unreported_copies
            && let Ok(cluster) = client.cluster().await
        {
            let lost = cluster.regions.iter().filter(|(_, region)| !region.reachable);
            lost.for_each(|(name, _)| warn(&unaware_region(name)));
        }
        let has_budgets =
            |it: &Defined| wanted.contains(&it.key) && it.spec.budget_entries().next().is_some();
        let expects_check = changes.written.iter().any(has_budgets);
        wanted.extend(changes.suspect.iter().map(|(key, _)| key.clone()));
        if wanted.is_empty() && changes.followed.is_empty() {
            return;
        }
        match changes.check_budgets(&client, wanted).await {
            Ok(()) => {}
            // The server has no budgets, or the key may not list them.
            Err(Unchecked::Request(ClientError::Problem(_))) if !expects_check => {}
            Err(why) => warn(&format!("could not check the budgets: {why}")),
        }
    }
}

impl Changes {
    async fn check_budgets(
        mut self,
        client: &Client,
        mut wanted: BTreeSet<String>,
    ) -> Result<(), Unchecked> {
        let (mut all, unreachable) = Definitions::fetch_reachable(client).await?;
        // Another region's resources can use only a budget with copies.
        let had_copies = self.suspect.iter().any(|(_, before)| before.regional_copies);
        let matters = |region: &String| {
            had_copies || region == GLOBAL || self.written.iter().any(|it| it.placement == *region)
        };
        let unchecked = unreachable.into_iter().find(matters);
        let written = self.written.iter().map(|it| it.key.clone()).collect();
        all.extend(std::mem::take(&mut self.written));
        self.returned.iter().for_each(|key| all.remove(key));
        let followers = self.followers(&all, &written);
        // The warnings about an existing template also cover those who share its prices.
        let has_new = self.followed.values().any(Option::is_none);
        let has_prices = |it: &Defined| it.own.iter().any(|path| own::covers("prices", path));
        let unwarned = followers.iter().filter(|(_, after)| has_new || has_prices(after));
        warn_bounded(unwarned.flat_map(|(before, after)| narrowed::loads(before, after)));
        for (before, after) in followers {
            if concerns_budgets(&before, &after.spec) {
                wanted.insert(after.key.clone());
                self.suspect.push((after.key.clone(), before));
            }
            all.extend([after]);
        }

        let changed = self.suspect.iter().filter_map(|(key, before)| Some((before, all.get(key)?)));
        warn_bounded(changed.flat_map(|(before, after)| narrowed::budgets(before, after, &all)));
        let is_reported = |owner: &Defined, entry: &BudgetEntry| {
            let mut warnings = self.reported.get(&owner.key).into_iter().flatten();
            warnings.any(|text| text.starts_with(&format!("Budget \"{entry}\" of ")))
        };
        let unusable = all.unusable(client, |key| wanted.contains(key), is_reported).await?;
        unusable.iter().for_each(|text| warn(text));
        unchecked.map_or(Ok(()), |region| Err(Unchecked::Unreachable(region)))
    }

    /// Returns the definitions that have changed only through a template, each with its earlier spec.
    /// It omits those without own fields, because the warnings about their template cover them.
    fn followers(
        &self,
        all: &Definitions,
        written: &BTreeSet<String>,
    ) -> Vec<(ResourceSpec, Defined)> {
        if self.followed.is_empty() {
            return Vec::new();
        }
        let mut after = Definitions::default();
        after.extend(all.iter().filter(|it| it.is_template() && !it.is_deleted).cloned());
        let mut before = after.clone();
        for (key, old) in &self.followed {
            before.remove(key);
            before.extend(old.clone());
        }
        let others = all.iter().filter(|it| !it.own.is_empty() && !written.contains(&it.key));
        let changed = others.filter_map(|it| {
            let (old, spec) = (it.spec_under(&before)?, it.spec_under(&after)?);
            (old != spec).then(|| (old, Defined { spec, ..it.clone() }))
        });
        changed.collect()
    }
}

/// Returns true if a template's change may make the requests of a follower fail.
fn concerns_followers(before: Option<&ResourceSpec>, after: &ResourceSpec) -> bool {
    let Some(before) = before else {
        return after.ineligible().is_some() || !after.prices.is_empty();
    };
    concerns_budgets(before, after) || before.prices.keys().ne(after.prices.keys())
}

/// Returns true if a change may disqualify a definition as a budget, or disqualify one of its budgets.
fn concerns_budgets(before: &ResourceSpec, after: &ResourceSpec) -> bool {
    let as_budget = |it: &ResourceSpec| (it.ineligible(), it.regional_copies, it.counts(SPEND));
    let needs_other_budgets = before.budget_entries().ne(after.budget_entries())
        || before.prices.is_empty() != after.prices.is_empty();
    (before.ineligible().is_none() && as_budget(before) != as_budget(after))
        || (after.budget_entries().next().is_some() && needs_other_budgets)
}

fn warn_bounded(mut warnings: impl Iterator<Item = String>) {
    warnings.by_ref().take(WARNINGS_MAX).for_each(|text| warn(&text));
    if warnings.next().is_some() {
        warn(&format!("More than {WARNINGS_MAX} changes reject requests that were accepted."));
    }
}
