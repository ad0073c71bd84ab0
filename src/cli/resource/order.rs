//! The order in which `resource apply` writes definitions.
//!
//! A resource rejects every acquire while one of its budgets is missing, so budgets come first, and a
//! definition is skipped if one that it depends on has failed.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_api::{ResourceConfig, ResourceDetail, TemplateConfig};

use super::check::prefix;
use super::inventory::enclosing;

/// Definitions that are written before those of the next stage.
#[derive(Debug)]
pub struct Stage {
    pub templates: BTreeMap<String, TemplateConfig>,
    pub resources: BTreeMap<String, ResourceConfig>,
}

/// Splits definitions into the budgets, with every template that overlaps one, and the rest.
pub fn stages(
    templates: BTreeMap<String, TemplateConfig>,
    resources: BTreeMap<String, ResourceConfig>,
) -> [Stage; 2] {
    let of_templates = templates.values().flat_map(|it| [&it.budgets, &it.shadow_budgets]);
    let of_resources = resources.values().flat_map(|it| [&it.budgets, &it.shadow_budgets]);
    let mut budgets = Budgets::default();
    for entry in of_templates.chain(of_resources).flatten() {
        match entry.split_once('{') {
            Some((prefix, _)) => budgets.prefixes.insert(prefix.to_owned()),
            None => budgets.names.insert(entry.clone()),
        };
    }

    let (first_templates, templates) =
        templates.into_iter().partition(|(_, it)| budgets.overlap(prefix(&it.pattern)));
    let (first_resources, resources) =
        resources.into_iter().partition(|(name, _)| budgets.contain(name));
    [
        Stage { templates: first_templates, resources: first_resources },
        Stage { templates, resources },
    ]
}

/// The names that a set of budget entries can expand to.
#[derive(Default)]
struct Budgets {
    names: BTreeSet<String>,
    prefixes: BTreeSet<String>,
}

impl Budgets {
    fn contain(&self, name: &str) -> bool {
        let mut starts = (1..=name.len()).filter_map(|len| name.get(..len));
        self.names.contains(name) || starts.any(|start| self.prefixes.contains(start))
    }

    /// Returns true if one of the names starts with `prefix`.
    fn overlap(&self, prefix: &str) -> bool {
        let has_longer = |set: &BTreeSet<String>| {
            set.range(prefix.to_owned()..).next().is_some_and(|next| next.starts_with(prefix))
        };
        self.contain(prefix) || has_longer(&self.names) || has_longer(&self.prefixes)
    }
}

/// Groups templates so that each comes after those that enclose it. The templates of one round do
/// not overlap, so their order does not matter.
pub fn rounds(
    templates: &BTreeMap<String, TemplateConfig>,
) -> Vec<BTreeMap<&String, &TemplateConfig>> {
    let mut sorted: Vec<_> = templates.iter().collect();
    sorted.sort_by(|(_, a), (_, b)| prefix(&a.pattern).cmp(prefix(&b.pattern)));
    let (mut rounds, mut enclosing) = (BTreeMap::<usize, BTreeMap<_, _>>::new(), Vec::new());
    for (name, template) in sorted {
        let prefix = prefix(&template.pattern);
        enclosing.retain(|outer: &&str| prefix.starts_with(outer));
        rounds.entry(enclosing.len()).or_default().insert(name, template);
        enclosing.push(prefix);
    }
    rounds.into_values().collect()
}

/// The resource names and template patterns that could not be applied.
#[derive(Debug, Default)]
pub struct Unapplied(pub BTreeSet<String>);

impl Unapplied {
    /// Returns one that a change needs as an enforced budget. A budget that is in use still works as
    /// it is, unless the change drops the prices, so one tenant's typo does not block the models.
    pub fn budget_of(
        &self,
        config: &ResourceConfig,
        current: Option<&ResourceDetail>,
    ) -> Option<&String> {
        let current = current.filter(|it| it.prices.is_empty() || !config.prices.is_empty());
        let mut needed = config
            .budgets
            .iter()
            .filter(|entry| current.is_none_or(|it| !it.budgets.contains(entry)));
        needed.find_map(|entry| match entry.split_once('{') {
            Some((prefix, _)) => self.above(prefix).or_else(|| {
                let next = self.0.range(prefix.to_owned()..).find(|key| *key != prefix);
                next.filter(|key| key.starts_with(prefix))
            }),
            None => self.0.get(entry).or_else(|| self.above(entry)),
        })
    }

    /// Returns a pattern that encloses a name or another pattern.
    pub fn above(&self, key: &str) -> Option<&String> {
        self.0.first().and_then(|_| enclosing(key).find_map(|pattern| self.0.get(&pattern)))
    }
}
