//! Finds out what applying a definition would change, by a dry run on the server.
//!
//! The server knows only the templates that it has. In `apply --dry-run`, a definition may follow one
//! that the same run would write. Such a definition is resolved here against the new template, and the
//! server checks the result with every field spelled out.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use ratequeue_api::client::{Client, ClientError, EditOptions};
use ratequeue_api::{ErrorCode, Problem, Resource, ResourceView};
use ratequeue_limiter::SPEND;

use super::entry::Entry;
use crate::cli::messages::rejection;
use crate::cli::resource::impact::Impact;
use crate::cli::resource::inventory::{Defined, config_of};
use crate::cli::resource::{diff, own, spend};
use crate::http::validate;

/// The effect of applying a definition.
#[derive(Debug, Clone)]
pub struct Preview {
    /// The body to put.
    pub config: Resource,
    pub old: Option<ResourceView>,
    pub new: ResourceView,
    /// The differences, or `None` if the definition is new.
    pub changes: Option<Vec<String>>,
}

#[derive(Debug)]
pub struct Previewer<'a> {
    /// Prints no warnings, because they would also concern unchanged definitions.
    client: Client,
    options: EditOptions,
    impact: &'a Impact,
    /// The keys of the templates that a dry run would have written by now.
    pending: Mutex<BTreeSet<String>>,
}

impl<'a> Previewer<'a> {
    pub fn new(client: &Client, mut options: EditOptions, impact: &'a Impact) -> Self {
        options.dry_run = true;
        let client = client.clone().with_warning_handler(|_| {});
        Self { client, options, impact, pending: Mutex::default() }
    }

    /// Makes later previews assume that this template has been written.
    pub fn assume(&self, template: &Entry) {
        self.pending.lock().insert(template.key.clone());
    }

    pub async fn of(&self, entry: &Entry, config: &Resource) -> Result<Preview, ClientError> {
        let response = match self.dry_run(entry, config).await {
            // Only a stored definition has taken effect.
            Ok(new) if new.effective_index > 0 && self.pending.lock().is_empty() => {
                let (config, changes) = (config.clone(), Some(Vec::new()));
                return Ok(Preview { config, old: None, new, changes });
            }
            response @ (Ok(_) | Err(ClientError::Problem(_))) => response,
            Err(error) => return Err(error),
        };
        let current = entry.target().read(&self.client).await?.map(|it| it.base);
        let preview = self.compare(entry, config, current.as_ref(), response).await;
        if preview.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::InvalidResource)) {
            for config in current.iter().flat_map(|current| opting_out(config, current)) {
                let response = self.dry_run(entry, &config).await;
                if let Ok(it) = self.compare(entry, &config, current.as_ref(), response).await {
                    return Ok(it);
                }
            }
        }
        preview
    }

    async fn dry_run(&self, entry: &Entry, config: &Resource) -> Result<ResourceView, ClientError> {
        Ok(entry.put(&self.client, config, self.options).await?.base)
    }

    /// Builds the preview from the `response` to a dry run, or replaces one that cannot be right.
    async fn compare(
        &self,
        entry: &Entry,
        config: &Resource,
        current: Option<&ResourceView>,
        response: Result<ResourceView, ClientError>,
    ) -> Result<Preview, ClientError> {
        let parents = self.impact.parents(&entry.key, entry.plan(current));
        let is_pending = |key: &String| self.pending.lock().contains(key);
        if is_pending(&entry.key) {
            let detail = format!("match {} belongs to another template of the files.", entry.key);
            return Err(rejection(Problem::new(ErrorCode::TemplateConflict, detail)));
        }
        let follows_pending = parents.iter().any(|it| is_pending(&it.key));
        if !follows_pending && !is_forbidden(&response) {
            return Ok(preview(entry, config, current, current, response?));
        }

        // A key that may only read can still detect drift.
        let mut new = resolved(entry, config, current, &parents)?;
        if follows_pending {
            let response = self.dry_run(entry, &spelled_out(config, &new, &parents)).await;
            if !is_forbidden(&response) {
                new.warnings = response?.warnings;
            }
        }
        let followed = current.and_then(|current| following(current, &parents));
        Ok(preview(entry, config, current, followed.as_ref().or(current), new))
    }
}

fn is_forbidden<T>(response: &Result<T, ClientError>) -> bool {
    response.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::Forbidden))
}

/// `before` is the `current` definition after the earlier changes of the same run.
fn preview(
    entry: &Entry,
    config: &Resource,
    current: Option<&ResourceView>,
    before: Option<&ResourceView>,
    new: ResourceView,
) -> Preview {
    // The export of an instance defines nothing.
    let stays_instance = !entry.is_template
        && current.is_none_or(|it| it.template.is_some())
        && new.own.is_empty()
        && new.plan.is_none()
        && before.is_none_or(|before| diff::fields_between(before, &new).is_empty());
    let changes = before.map(|before| diff::between(before, &new));
    let changes = if stays_instance { Some(Vec::new()) } else { changes };
    Preview { config: config.clone(), old: current.cloned(), new, changes }
}

/// Returns the variants of a definition that keep a stored "none" for a field that it cannot inherit.
/// For example, an override with a sliding window cannot have the `regional_copies` of its template.
fn opting_out(config: &Resource, current: &ResourceView) -> Vec<Resource> {
    let is_own = |field: &str| current.own.iter().any(|path| path == field);
    let mut variants = vec![config.clone()];
    if config.regional_copies.is_none() && !current.regional_copies && is_own("regional_copies") {
        let mut variant = config.clone();
        variant.regional_copies = Some(false);
        variants.push(variant);
    }
    if config.lanes.is_none() && current.lanes.is_empty() && is_own("lanes") {
        for mut variant in variants.clone() {
            variant.lanes = Some(Default::default());
            variants.push(variant);
        }
    }
    // A budget cannot have the prices or the budgets of the models that its template covers.
    if current.limits.values().any(|limit| limit.cost.as_deref() == Some(SPEND)) {
        for mut variant in variants.clone() {
            variant.prices.get_or_insert_with(|| current.prices.clone());
            variant.budgets.get_or_insert_with(|| current.budgets.clone());
            variant.shadow_budgets.get_or_insert_with(|| current.shadow_budgets.clone());
            variants.push(variant);
        }
    }
    variants.split_off(1)
}

/// Resolves a definition of the files against its `parents`, the closest first.
pub fn resolved(
    entry: &Entry,
    config: &Resource,
    current: Option<&ResourceView>,
    parents: &[Defined],
) -> Result<ResourceView, ClientError> {
    let mut view =
        validate::resolved(config, &Defined::layers(parents)).map_err(ClientError::Problem)?;
    let placement = (config.placement.as_ref().or(current.map(|it| &it.placement)))
        .or(parents.last().map(|it| &it.placement));
    view.placement = placement.cloned().unwrap_or_default();
    if let Some(other) = parents.iter().find(|it| it.placement != view.placement) {
        let detail = format!("The {} has the placement {}.", other.label(), other.placement);
        return Err(rejection(Problem::new(ErrorCode::PlacementConflict, detail)));
    }
    view.name.clone_from(&entry.name);
    view.plan = entry.plan(current).map(str::to_owned);
    let above = parents.iter().find(|it| it.covers(&entry.key));
    view.follows = above.map(|it| it.name.clone()).or_else(|| current?.follows.clone());
    Ok(view)
}

/// Returns a stored definition as it would be under these `parents`, unless it would be invalid.
pub fn following(current: &ResourceView, parents: &[Defined]) -> Option<ResourceView> {
    let mut view = validate::resolved(&config_of(current)?, &Defined::layers(parents)).ok()?;
    view.placement.clone_from(&current.placement);
    (view.plan, view.template) = (current.plan.clone(), current.template.clone());
    view.own.clone_from(&current.own);
    view.uncapped_waits &= current.uncapped_waits;
    Some(view)
}

/// Returns a body that has the settings of `view` under any template.
fn spelled_out(config: &Resource, view: &ResourceView, parents: &[Defined]) -> Resource {
    let mut body = config_of(view).unwrap_or_else(|| config.clone());
    (body.own, body.checksum) = (None, None);
    // The server reports a plan that does not exist.
    body.plan.take_if(|plan| parents.iter().any(|it| it.name == *plan));
    body.currency.clone_from(&config.currency);
    spend::spell_small(&mut body, |path| !view.own.iter().any(|own| own::covers(own, path)));
    body
}
