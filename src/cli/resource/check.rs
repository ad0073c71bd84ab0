//! Predicts whether the cluster would accept a definition, for `resource apply --dry-run`.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use ratequeue_api::caps::PAGE_ITEMS_MAX;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::cluster::ClusterView;
use ratequeue_api::template::TemplateDetail;
use ratequeue_api::{ErrorCode, Problem, ResourceConfig, ResourceDetail, TemplateConfig};
use ratequeue_limiter::{LEVEL_BUDGETS, LEVEL_FIRST};

use super::inventory;
use crate::cli::messages::rejection;
use crate::config::GLOBAL;
use crate::http::validate;

/// The properties of a cluster that decide which definitions are valid.
#[derive(Debug)]
pub struct Checker {
    client: Client,
    placements: Vec<String>,
    /// The region of the node, which is the default placement.
    region: String,
    level: u32,
    /// The existing templates and those that would be created, by prefix.
    templates: Mutex<BTreeMap<String, Placed>>,
}

#[derive(Debug, Clone)]
struct Placed {
    name: String,
    placement: String,
}

impl From<ResourceDetail> for Placed {
    fn from(ResourceDetail { name, placement, .. }: ResourceDetail) -> Self {
        Self { name, placement }
    }
}

/// Returns the prefix of a template's `match`.
pub fn prefix(pattern: &str) -> &str {
    pattern.trim_end_matches('*')
}

impl Checker {
    pub async fn fetch(client: &Client) -> Result<Self, ClientError> {
        let ClusterView { regions, groups, .. } = client.cluster().await?;
        let level = groups.values().map(|group| group.feature_level).min().unwrap_or_default();
        let templates = match inventory::templates(client).await {
            // The server has no templates, or the key may not list them.
            Err(ClientError::Problem(_)) => Vec::new(),
            listed => listed?.0,
        };
        let templates =
            templates.into_iter().map(|view| (prefix(&view.pattern).to_owned(), view.base.into()));
        Ok(Self {
            client: client.clone(),
            placements: regions.into_keys().chain([GLOBAL.to_owned()]).collect(),
            region: groups.into_keys().find(|name| name != GLOBAL).unwrap_or_default(),
            level: level.max(LEVEL_FIRST),
            templates: Mutex::new(templates.collect()),
        })
    }

    /// Checks a resource that would replace `current`, and returns its placement.
    pub fn resource(
        &self,
        name: &str,
        config: &ResourceConfig,
        current: Option<&ResourceDetail>,
    ) -> Result<String, ClientError> {
        let mut config = config.clone();
        // Servers of the first feature level do not reserve this name.
        if self.level == LEVEL_FIRST
            && let Some(limit) = config.limits.remove("queue")
        {
            config.limits.insert("queue_".to_owned(), limit);
        }
        self.supports(validate::resource(name, &config).map_err(ClientError::Problem)?)?;
        let placement = self.placement(name, config.placement.as_deref(), current)?;
        validate::placed(&config, &placement).map_err(ClientError::Problem)?;
        Ok(placement)
    }

    /// Checks a template that would replace `current`, and returns its placement. Later checks assume
    /// that it was applied.
    pub async fn template(
        &self,
        name: &str,
        config: &TemplateConfig,
        current: Option<&TemplateDetail>,
    ) -> Result<String, ClientError> {
        self.supports(validate::template(name, config).map_err(ClientError::Problem)?)?;
        let conflict =
            |detail: String| rejection(Problem::named(Problem::TEMPLATE_CONFLICT, detail));
        let prefix = prefix(&config.pattern);
        if let Some(current) = current.filter(|current| current.pattern != config.pattern) {
            return Err(conflict(format!("match is {} and cannot change.", current.pattern)));
        }
        if let Some(other) = self.templates.lock().get(prefix).filter(|other| other.name != name) {
            return Err(conflict(format!(
                "match {prefix}* belongs to the template {}.",
                other.name
            )));
        }
        let placement =
            self.placement(prefix, config.placement.as_deref(), current.map(|view| &view.base))?;
        validate::placed(&config.clone().into_parts().1, &placement)
            .map_err(ClientError::Problem)?;
        if current.is_none() {
            if let Some(other) =
                self.under(prefix).await?.iter().find(|it| it.placement != placement)
            {
                return Err(overlaps(other));
            }
            self.templates.lock().insert(
                prefix.to_owned(),
                Placed { name: name.to_owned(), placement: placement.clone() },
            );
        }
        Ok(placement)
    }

    pub fn supports_budgets(&self) -> bool {
        self.level >= LEVEL_BUDGETS
    }

    /// Returns the templates, and the first page of resources, whose names start with `prefix`.
    async fn under(&self, prefix: &str) -> Result<Vec<Placed>, ClientError> {
        let filter = Some(prefix).filter(|prefix| !prefix.is_empty());
        let page =
            self.client.resources_matching::<ResourceDetail>(filter, None, PAGE_ITEMS_MAX, None);
        let mut found: Vec<Placed> = page.await?.items.into_iter().map(Placed::from).collect();
        let templates = self.templates.lock();
        let nested = templates.range(prefix.to_owned()..);
        found.extend(
            nested.take_while(|(key, _)| key.starts_with(prefix)).map(|(_, it)| it.clone()),
        );
        Ok(found)
    }

    /// Returns the placement that a name or prefix would get.
    fn placement(
        &self,
        name: &str,
        wanted: Option<&str>,
        current: Option<&ResourceDetail>,
    ) -> Result<String, ClientError> {
        let templates = self.templates.lock();
        let enclosing = (0..=name.len()).find_map(|len| templates.get(name.get(..len)?));
        let fixed = current.map(|view| &view.placement).or(enclosing.map(|it| &it.placement));
        let Some(wanted) = wanted else { return Ok(fixed.unwrap_or(&self.region).clone()) };

        if !self.placements.iter().any(|known| known == wanted) {
            let detail =
                format!("placement is {wanted:?}: must be one of {}.", self.placements.join(", "));
            return Err(rejection(Problem::new(ErrorCode::InvalidResource, detail)));
        }
        match (current, enclosing) {
            (Some(ResourceDetail { placement, .. }), _) if placement != wanted => {
                let detail = format!("The placement is {placement} and cannot change to {wanted}.");
                Err(rejection(Problem::new(ErrorCode::PlacementConflict, detail)))
            }
            (None, Some(template)) if template.placement != wanted => Err(overlaps(template)),
            _ => Ok(wanted.to_owned()),
        }
    }

    fn supports(&self, needed: u32) -> Result<(), ClientError> {
        if needed <= self.level {
            return Ok(());
        }
        let detail = format!(
            "The definition needs feature level {needed}, and the cluster is at level {}. Upgrade all nodes first.",
            self.level
        );
        Err(rejection(Problem::new(ErrorCode::InvalidResource, detail)))
    }
}

fn overlaps(Placed { name, placement }: &Placed) -> ClientError {
    let detail = format!("The name overlaps {name}, whose placement is {placement}.");
    rejection(Problem::new(ErrorCode::PlacementConflict, detail))
}
