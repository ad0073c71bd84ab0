//! The resources and templates of a cluster, for checks that span several definitions.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_api::caps::PAGE_ITEMS_MAX;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::{Resource, ResourceView, TemplateView};
use ratequeue_limiter::{BudgetEntry, Definition, ResourceSpec};
use serde_json::{Value, json};

use crate::http::validate::{self, READ_ONLY};

/// Maximum number of pages that are read from the resource list.
const PAGES_MAX: usize = 200;
const TEMPLATES_PER_PAGE: u64 = 500;

/// The reason why the definitions cannot be checked.
#[derive(Debug, thiserror::Error)]
pub enum Unchecked {
    #[error(transparent)]
    Request(#[from] ClientError),
    #[error("region {0} is unreachable")]
    Unreachable(String),
    #[error("the resource list has more than {PAGES_MAX} pages")]
    TooMany,
    #[error("the templates could not be listed")]
    NoTemplates,
}

/// A valid resource or template.
#[derive(Debug, Clone)]
pub struct Defined {
    /// The name of a resource, or the [`template_key`] of a template.
    pub key: String,
    pub name: String,
    pub placement: String,
    pub spec: ResourceSpec,
    /// The paths of its own fields.
    pub own: Vec<String>,
    pub plan: Option<String>,
    /// The command has deleted it, and no template takes its place.
    pub is_deleted: bool,
}

impl Defined {
    pub fn existing(key: &str, view: &ResourceView) -> Option<Self> {
        Some(Self {
            key: key.to_owned(),
            name: view.name.clone(),
            placement: view.placement.clone(),
            spec: validate::spec(&config_of(view)?)?,
            own: view.own.clone(),
            plan: view.plan.clone(),
            is_deleted: false,
        })
    }

    pub fn is_template(&self) -> bool {
        self.key.contains('*')
    }

    /// Returns true for a template whose `match` covers the definition with this key.
    pub fn covers(&self, key: &str) -> bool {
        self.key.strip_suffix('*').is_some_and(|prefix| key.starts_with(prefix))
    }

    pub fn own_fields(&self) -> Definition {
        Definition::with_paths(&self.spec, &self.own.iter().cloned().collect())
    }

    /// Returns the own fields of each definition.
    pub fn layers(all: &[Self]) -> Vec<Definition> {
        all.iter().map(Self::own_fields).collect()
    }

    /// Returns the spec that the definition has under these templates, if it is valid.
    pub fn spec_under(&self, templates: &Definitions) -> Option<ResourceSpec> {
        let parents = Self::layers(&templates.parents(&self.key, self.plan.as_deref()));
        validate::inheriting(&self.own_fields(), &parents).ok()
    }

    /// The kind and the name, such as `template tenants`.
    pub fn label(&self) -> String {
        format!("{} {}", if self.is_template() { "template" } else { "resource" }, self.name)
    }
}

/// Returns the `match` of a template. A plan has none, and gets a key that no name or `match` has.
pub fn template_key(name: &str, pattern: Option<&str>) -> String {
    pattern.map_or_else(|| format!("*{name}"), str::to_owned)
}

fn is_plan(key: &str) -> bool {
    key.starts_with('*') && key != "*"
}

/// Returns the definition of a resource, unless it has a setting that this version does not know.
pub fn config_of(detail: &ResourceView) -> Option<Resource> {
    let Value::Object(mut fields) = json!(detail) else { return None };
    fields.retain(|field, _| !READ_ONLY.contains(&field.as_str()));
    serde_json::from_value(Value::Object(fields)).ok()
}

/// Definitions by key.
#[derive(Debug, Clone, Default)]
pub struct Definitions(BTreeMap<String, Defined>);

impl Extend<Defined> for Definitions {
    fn extend<I: IntoIterator<Item = Defined>>(&mut self, all: I) {
        self.0.extend(all.into_iter().map(|defined| (defined.key.clone(), defined)));
    }
}

impl Definitions {
    /// Reads the definitions that the client's key may list.
    pub async fn fetch(client: &Client) -> Result<Self, Unchecked> {
        let (all, mut unreachable) = Self::fetch_reachable(client).await?;
        unreachable.pop_first().map_or(Ok(all), |region| Err(Unchecked::Unreachable(region)))
    }

    /// Like [`Definitions::fetch`], but returns the unreachable regions instead of failing.
    pub async fn fetch_reachable(client: &Client) -> Result<(Self, BTreeSet<String>), Unchecked> {
        let (templates, mut unreachable) = templates(client).await?;
        let (mut all, mut cursor) = (Self::of_templates(&templates), None);
        for _ in 0..PAGES_MAX {
            let page =
                client.resources_without_instances(PAGE_ITEMS_MAX, cursor.as_deref()).await?;
            all.extend(page.items.iter().filter_map(|it| Defined::existing(&it.name, it)));
            unreachable.extend(page.unreachable);
            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok((all, unreachable));
            }
        }
        Err(Unchecked::TooMany)
    }

    pub fn of_templates(templates: &[TemplateView]) -> Self {
        let mut all = Self::default();
        let key = |it: &TemplateView| template_key(&it.name, it.pattern.as_deref());
        all.extend(templates.iter().filter_map(|it| Defined::existing(&key(it), it)));
        all
    }

    pub fn iter(&self) -> impl Iterator<Item = &Defined> {
        self.0.values()
    }

    pub fn get(&self, key: &str) -> Option<&Defined> {
        self.0.get(key)
    }

    pub fn remove(&mut self, key: &str) {
        self.0.remove(key);
    }

    /// Returns the template that applies in the absence of the definition with this key.
    pub fn above(&self, key: &str) -> Option<&Defined> {
        enclosing(key).find_map(|pattern| self.0.get(&pattern))
    }

    /// Returns the template with this name.
    pub fn named(&self, name: &str) -> Option<&Defined> {
        let plan = self.get(&template_key(name, None));
        plan.or_else(|| self.iter().find(|it| it.is_template() && it.name == name))
    }

    /// Returns the templates that a definition with this key and plan inherits from, the closest first.
    pub fn parents(&self, key: &str, plan: Option<&str>) -> Vec<Defined> {
        let around = |key| enclosing(key).filter_map(|pattern| self.0.get(&pattern));
        let plan = plan.and_then(|name| self.named(name));
        let of_plan = plan.into_iter().flat_map(|plan| [plan].into_iter().chain(around(&plan.key)));
        of_plan.chain(around(key)).cloned().collect()
    }

    /// Returns the definitions that a budget entry can lead to.
    pub fn candidates(&self, entry: &BudgetEntry) -> Vec<&Defined> {
        let Some(prefix) = entry.prefix() else {
            let name = entry.to_string();
            return self.get(&name).or(self.above(&name)).into_iter().collect();
        };
        let under = self.0.range(prefix.to_owned()..).map(|(_, defined)| defined);
        let under = under.take_while(|it| it.key.starts_with(prefix));
        // No value is empty, so the prefix itself is never the name.
        let under = under.filter(|it| it.key.trim_end_matches('*') != prefix && !is_plan(&it.key));
        self.above(prefix).into_iter().chain(under).collect()
    }

    /// Returns the prefixes to which a tenant's name may be appended: those of templates and budgets.
    pub fn prefixes(&self) -> BTreeSet<&str> {
        let entries = self.0.values().flat_map(|definition| definition.spec.budget_entries());
        let of_templates = self.0.keys().filter_map(|key| key.strip_suffix('*'));
        entries.filter_map(|(entry, _)| entry.prefix()).chain(of_templates).collect()
    }

    /// Returns the kind and the name of each definition that has settings for a lane.
    pub fn with_lane<'a>(&'a self, lane: &'a str) -> impl Iterator<Item = String> {
        let found = self.0.values().filter(move |it| it.spec.lanes.contains_key(lane));
        found.map(Defined::label)
    }
}

/// Returns every other `match` that would cover a name or a `match`, longest first.
pub fn enclosing(key: &str) -> impl Iterator<Item = String> {
    let name = key.trim_end_matches('*');
    let patterns = (0..=name.len()).rev().filter_map(|len| Some(format!("{}*", name.get(..len)?)));
    patterns.filter(move |pattern| pattern != key && !is_plan(key))
}

/// Reads all templates. Also returns the regions that were unreachable.
pub async fn templates(
    client: &Client,
) -> Result<(Vec<TemplateView>, BTreeSet<String>), ClientError> {
    let (mut templates, mut cursor, mut unreachable) = (Vec::new(), None, BTreeSet::new());
    loop {
        let page = client.templates(TEMPLATES_PER_PAGE, cursor.as_deref()).await?;
        templates.extend(page.items);
        unreachable.extend(page.unreachable);
        cursor = page.next_cursor;
        if cursor.is_none() {
            return Ok((templates, unreachable));
        }
    }
}
