//! Finds budgets that their resources cannot use, for `resource apply --dry-run` and `doctor`.
//!
//! A node warns only about the definition that it has just written. This check reads all
//! definitions, so it also sees a budget in another placement, or one that was changed later.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_api::caps::PAGE_ITEMS_MAX;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::{ErrorCode, ResourceConfig, ResourceDetail};
use ratequeue_limiter::{BudgetEntry, Ineligible, ResourceSpec};
use serde_json::{Value, json};

use crate::cli::template;
use crate::config::GLOBAL;
use crate::http::validate::{self, READ_ONLY};

/// Maximum number of pages that are read from the resource list.
const PAGES_MAX: usize = 20;
/// Maximum number of definitions that are checked for one entry with a placeholder.
const CANDIDATES_MAX: usize = 1_000;
/// Maximum number of reported budgets.
const WARNINGS_MAX: usize = 20;

/// The reason why the budgets cannot be checked.
#[derive(Debug, thiserror::Error)]
pub enum Unchecked {
    #[error(transparent)]
    Request(#[from] ClientError),
    #[error("region {0} is unreachable")]
    Unreachable(String),
    #[error("the resource list has more than {PAGES_MAX} pages")]
    TooMany,
}

impl Unchecked {
    /// Returns true if the API key lacks permission, so that a retry would not help.
    pub fn is_forbidden(&self) -> bool {
        matches!(self, Self::Request(error) if error.code() == Some(ErrorCode::Forbidden))
    }
}

/// Resources by name, and templates by `match`.
#[derive(Debug, Default)]
pub struct Definitions(BTreeMap<String, Definition>);

#[derive(Debug)]
struct Definition {
    /// The kind and the name, such as `template tenants`.
    label: String,
    placement: String,
    spec: ResourceSpec,
}

/// The reason why a resource cannot use a budget.
struct Obstacle<'a> {
    /// The key of the budget's definition, if it has one.
    budget: Option<&'a str>,
    text: String,
}

impl Definitions {
    /// Reads the definitions that the client's key may list.
    pub async fn fetch(client: &Client) -> Result<Self, Unchecked> {
        let mut all = Self::default();
        let (templates, mut unreachable) = template::all(client).await?;
        for template in &templates {
            all.insert_existing(&template.pattern, template);
        }
        let mut cursor = None;
        for _ in 0..PAGES_MAX {
            let page = client
                .resources_without_instances::<ResourceDetail>(PAGE_ITEMS_MAX, cursor.as_deref())
                .await?;
            for resource in &page.items {
                all.insert_existing(&resource.name, resource);
            }
            unreachable.extend(page.unreachable);
            if let Some(region) = unreachable.pop_first() {
                return Err(Unchecked::Unreachable(region));
            }
            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok(all);
            }
        }
        Err(Unchecked::TooMany)
    }

    fn insert_existing(&mut self, key: &str, detail: &ResourceDetail) {
        let Value::Object(mut fields) = json!(detail) else { return };
        fields.retain(|field, _| !READ_ONLY.contains(&field.as_str()));
        if let Ok(config) = serde_json::from_value(Value::Object(fields)) {
            self.insert(key, &detail.name, &detail.placement, &config);
        }
    }

    /// Adds a valid definition. `key` is the name of a resource, or the `match` of a template.
    pub fn insert(&mut self, key: &str, name: &str, placement: &str, config: &ResourceConfig) {
        let Some(spec) = validate::spec(config) else { return };
        let kind = if key.ends_with('*') { "template" } else { "resource" };
        let (label, placement) = (format!("{kind} {name}"), placement.to_owned());
        self.0.insert(key.to_owned(), Definition { label, placement, spec });
    }

    /// Adds `planned`, replacing the definitions with the same keys.
    pub fn apply(&mut self, planned: Self) {
        self.0.extend(planned.0);
    }

    /// Returns the prefixes to which a tenant's name may be appended: those of templates and budgets.
    pub fn prefixes(&self) -> BTreeSet<&str> {
        let entries = self.0.values().flat_map(|definition| definition.spec.budget_entries());
        let of_templates = self.0.keys().filter_map(|key| key.strip_suffix('*'));
        entries.filter_map(|(entry, _)| entry.prefix()).chain(of_templates).collect()
    }

    /// Returns the kind and the name of each definition that has settings for a lane.
    pub fn with_lane<'a>(&'a self, lane: &'a str) -> impl Iterator<Item = &'a str> {
        let found = self.0.values().filter(move |it| it.spec.lanes.contains_key(lane));
        found.map(|definition| definition.label.as_str())
    }

    /// Returns true if any definition names a budget.
    pub fn has_budgets(&self) -> bool {
        self.0.values().any(|definition| definition.spec.budget_entries().next().is_some())
    }

    /// Describes each unusable budget for which `is_wanted` accepts the key of the resource or of
    /// the budget.
    pub async fn unusable(
        &self,
        client: &Client,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<String>, Unchecked> {
        let mut warnings = Vec::new();
        let mut visible = BTreeMap::new();
        for (key, owner) in &self.0 {
            for (entry, is_shadow) in owner.spec.budget_entries() {
                let Some(Obstacle { budget, text }) = self.obstacle(owner, entry) else { continue };
                if !is_wanted(key) && !budget.is_some_and(&is_wanted) {
                    continue;
                }
                let name = entry.prefix().unwrap_or(entry.as_str());
                if budget.is_none() && !visible.contains_key(name) {
                    visible.insert(name, may_read(client, name).await?);
                }
                if budget.is_none() && visible.get(name) == Some(&false) {
                    continue;
                }
                if warnings.len() == WARNINGS_MAX {
                    warnings.push(format!("More than {WARNINGS_MAX} budgets are unusable."));
                    return Ok(warnings);
                }
                let effect = if is_shadow { "listed as over budget" } else { "rejected" };
                warnings.push(format!(
                    "Budget \"{entry}\" of the {} {text}. Requests that need it are {effect}.",
                    owner.label
                ));
            }
        }
        Ok(warnings)
    }

    fn obstacle(&self, owner: &Definition, entry: &BudgetEntry) -> Option<Obstacle<'_>> {
        let candidates = self.candidates(entry);
        if candidates.is_empty() {
            return Some(Obstacle { budget: None, text: "has no resource or template".to_owned() });
        }
        candidates.into_iter().find_map(|(key, budget)| {
            let why = if budget.placement != owner.placement && !budget.spec.regional_copies {
                let is_global = budget.placement == GLOBAL;
                let lacks = if is_global { ", and it does not have regional_copies" } else { "" };
                format!("its placement is {}, not {}{lacks}", budget.placement, owner.placement)
            } else if budget.label == owner.label {
                Ineligible::Itself.to_string()
            } else {
                budget.spec.ineligible_for(&owner.spec)?.to_string()
            };
            let text = format!("cannot use the {}, because {why}", budget.label);
            Some(Obstacle { budget: Some(key.as_str()), text })
        })
    }

    /// Returns the definitions that an entry can lead to.
    fn candidates(&self, entry: &BudgetEntry) -> Vec<(&String, &Definition)> {
        let name = entry.prefix().unwrap_or(entry.as_str());
        let mut prefixes = (0..=name.len()).rev().filter_map(|len| name.get(..len));
        let template = prefixes.find_map(|prefix| self.0.get_key_value(&format!("{prefix}*")));
        if entry.prefix().is_none() {
            return self.0.get_key_value(name).or(template).into_iter().collect();
        }
        let under = self.0.range(name.to_owned()..).take_while(|(key, _)| key.starts_with(name));
        // No value is empty, so the prefix itself is never the name.
        let under = under.filter(|(key, _)| key.as_str() != name).take(CANDIDATES_MAX);
        template.into_iter().chain(under).collect()
    }
}

/// Returns true if the client's key may read a name. Lists omit other names, so a budget that is
/// absent from them may still exist.
async fn may_read(client: &Client, name: &str) -> Result<bool, ClientError> {
    match client.resource_as::<Value>(name).await {
        Ok(_) => Ok(true),
        Err(ClientError::Problem(problem)) if problem.status < 500 => Ok(false),
        Err(why) => Err(why),
    }
}
