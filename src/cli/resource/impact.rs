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
use ratequeue_api::{ErrorCode, ResourceConfig, ResourceDetail};
use ratequeue_limiter::{BudgetEntry, ResourceSpec, SPEND};
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::inventory::{self, Defined, Definitions, Unchecked};
use super::narrowed;
use crate::cli::output::warn;
use crate::config::GLOBAL;
use crate::http::validate;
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
    /// The `match` of each template that has gained `regional_copies`.
    gained_copies: Vec<String>,
    narrowed: Vec<String>,
    /// The warnings of the nodes, which the client has printed, by key.
    reported: BTreeMap<String, Vec<String>>,
    /// A budget with copies has changed, without a response that could name unreachable regions.
    has_unreported_copies: bool,
}

impl Impact {
    /// Starts without the templates, which only creating and deleting need.
    pub fn new(client: &Client) -> Self {
        Self {
            client: client.clone(),
            templates: Mutex::default(),
            reads_all: OnceCell::new(),
            changes: Mutex::default(),
        }
    }

    /// Starts with the templates, if the server has any and the key may list them.
    pub async fn with_templates(client: &Client) -> Self {
        let listed = timeout(READ_TIMEOUT, inventory::templates(client)).await;
        let listed = listed.ok().and_then(Result::ok);
        let templates = listed.map(|(templates, _)| Definitions::of_templates(&templates));
        Self { templates: Mutex::new(templates), ..Self::new(client) }
    }

    /// Returns true if the templates have been listed.
    pub fn has_templates(&self) -> bool {
        self.templates.lock().is_some()
    }

    /// Returns the template with this `match`.
    pub fn template(&self, key: &str) -> Option<Defined> {
        self.templates.lock().as_ref()?.get(key).cloned()
    }

    /// Returns the template that applies in the absence of the definition with this key.
    pub fn template_above(&self, key: &str) -> Option<Defined> {
        self.templates.lock().as_ref()?.above(key).cloned()
    }

    /// Gives an override that omits `regional_copies` the setting of its template, if its limits allow
    /// that. An override that is stored without the setting does not gain it.
    pub async fn inherit(
        &self,
        name: &str,
        config: &ResourceConfig,
        current: Option<&ResourceDetail>,
    ) -> ResourceConfig {
        let mut copied = config.clone();
        copied.regional_copies = Some(true);
        let is_stored_without =
            current.is_some_and(|it| it.template.is_none() && !it.regional_copies);
        if config.regional_copies.is_some()
            || is_stored_without
            || validate::spec(&copied).is_none()
        {
            return config.clone();
        }
        let inherits = match (self.template_above(name), current) {
            (Some(template), _) => template.spec.regional_copies,
            (None, _) if self.sees_all_templates().await => false,
            (None, Some(current)) => current.regional_copies,
            // The usage of a name has the setting of its template.
            (None, None) => self.client.usage(name, None).await.is_ok_and(|it| it.regional_copies),
        };
        if inherits { copied } else { config.clone() }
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
        self.has_templates() && *self.reads_all.get_or_init(reads_all).await
    }

    /// Records a node's response to a write. `key` is a resource's name or a template's `match`.
    pub fn written(&self, key: &str, old: Option<&ResourceDetail>, new: &ResourceDetail) {
        self.replaced(old, Defined::existing(key, new), Some(&new.warnings));
    }

    /// Records a definition, with the node's warnings about it. A dry run has none.
    pub fn replaced(
        &self,
        old: Option<&ResourceDetail>,
        new: Option<Defined>,
        reported: Option<&[String]>,
    ) {
        let Some(new) = new else { return };
        let template = self.template_above(&new.key);
        let lacks_copies = !new.spec.regional_copies
            && template.as_ref().is_some_and(|it| it.spec.regional_copies);
        let before = old.and_then(|old| Defined::existing(&new.key, old)).or(template);
        if let Some(templates) = self.templates.lock().as_mut().filter(|_| new.is_template()) {
            templates.extend([new.clone()]);
        }

        let mut changes = self.changes.lock();
        if new.is_template()
            && new.spec.regional_copies
            && !old.is_some_and(|it| it.regional_copies)
        {
            changes.gained_copies.push(new.key.clone());
        }
        // No request can have succeeded for a name without an earlier definition.
        if let Some(Defined { spec: before, .. }) = before {
            changes.has_unreported_copies |=
                reported.is_none() && (before.regional_copies || new.spec.regional_copies);
            changes.narrowed.extend(narrowed::loads(&before, &new));
            if lacks_copies || concerns_budgets(&before, &new.spec) {
                changes.suspect.push((new.key.clone(), before));
            }
        }
        let reported = reported.filter(|warnings| !warnings.is_empty());
        changes.reported.extend(reported.map(|warnings| (new.key.clone(), warnings.to_vec())));
        changes.written.push(new);
    }

    /// Records a deletion.
    pub fn deleted(&self, key: &str, old: &ResourceDetail) {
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
        if wanted.is_empty() && changes.gained_copies.is_empty() {
            return;
        }
        match changes.check_budgets(&client, &wanted).await {
            Ok(()) => {}
            // The server has no budgets, or the key may not list them.
            Err(Unchecked::Request(ClientError::Problem(_))) if !expects_check => {}
            Err(why) => warn(&format!("could not check the budgets: {why}")),
        }
    }
}

impl Changes {
    async fn check_budgets(
        self,
        client: &Client,
        wanted: &BTreeSet<String>,
    ) -> Result<(), Unchecked> {
        let (mut all, unreachable) = Definitions::fetch_reachable(client).await?;
        // Another region's resources can use only a budget with copies.
        let had_copies = self.suspect.iter().any(|(_, before)| before.regional_copies);
        let matters = |region: &String| {
            had_copies || region == GLOBAL || self.written.iter().any(|it| it.placement == *region)
        };
        let unchecked = unreachable.into_iter().find(matters);
        all.extend(self.written);
        self.returned.iter().for_each(|key| all.remove(key));

        let changed = self.suspect.iter().filter_map(|(key, before)| Some((before, all.get(key)?)));
        warn_bounded(changed.flat_map(|(before, after)| narrowed::budgets(before, after, &all)));
        warn_bounded(self.gained_copies.iter().filter_map(|key| all.lacking_copies(key)));
        let is_reported = |owner: &Defined, entry: &BudgetEntry| {
            let mut warnings = self.reported.get(&owner.key).into_iter().flatten();
            warnings.any(|text| text.starts_with(&format!("Budget \"{entry}\" of ")))
        };
        let unusable = all.unusable(client, |key| wanted.contains(key), is_reported).await?;
        unusable.iter().for_each(|text| warn(text));
        unchecked.map_or(Ok(()), |region| Err(Unchecked::Unreachable(region)))
    }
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
