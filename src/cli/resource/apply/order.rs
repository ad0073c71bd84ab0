//! The order in which `resource apply` writes definitions.
//!
//! A resource rejects every acquire while one of its budgets is missing, so budgets come first. A
//! template or plan comes before the definitions that follow it. A definition is skipped if one that it
//! depends on has failed.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_api::{Resource, ResourceView};

use super::entry::Entry;
use crate::cli::resource::inventory::{enclosing, template_key};

/// Splits definitions into rounds, whose members do not depend on each other. The budgets and their
/// templates come first, and then the rest.
pub fn rounds(entries: &[Entry]) -> Vec<Vec<&Entry>> {
    let mut early = Names::default();
    for budget in entries.iter().flat_map(|it| budgets_of(&it.config)) {
        match budget.split_once('{') {
            Some((prefix, _)) => early.prefixes.insert(prefix),
            None => early.names.insert(budget),
        };
    }
    let is_budget = |it: &&Entry| !it.is_template && early.contain(&it.name);
    let plans: BTreeSet<_> =
        entries.iter().filter(is_budget).filter_map(|it| it.plan(None)).collect();
    let is_plan_of_budget = |it: &Entry| it.is_template && plans.contains(it.name.as_str());
    early
        .prefixes
        .extend(entries.iter().filter(|it| is_plan_of_budget(it)).filter_map(Entry::prefix));

    let (budgets, rest): (Vec<_>, Vec<_>) = entries.iter().partition(|it| match it.prefix() {
        Some(prefix) => early.overlap(prefix),
        // The members of a plan may be budgets that no file mentions.
        None if it.is_template => is_plan_of_budget(it) || budgets_of(&it.config).next().is_none(),
        None => early.contain(&it.name),
    });
    [budgets, rest].into_iter().flat_map(templates_first).collect()
}

fn budgets_of(config: &Resource) -> impl Iterator<Item = &str> {
    config.budgets.iter().chain(&config.shadow_budgets).flatten().map(String::as_str)
}

/// Some names, and all names with some prefixes.
#[derive(Default)]
struct Names<'a> {
    names: BTreeSet<&'a str>,
    prefixes: BTreeSet<&'a str>,
}

impl Names<'_> {
    fn contain(&self, name: &str) -> bool {
        let mut starts = (1..=name.len()).filter_map(|len| name.get(..len));
        self.names.contains(name) || starts.any(|start| self.prefixes.contains(start))
    }

    /// Returns true if one of the names starts with `prefix`.
    fn overlap(&self, prefix: &str) -> bool {
        let has_longer = |set: &BTreeSet<&str>| {
            set.range::<&str, _>(prefix..).next().is_some_and(|next| next.starts_with(prefix))
        };
        self.contain(prefix) || has_longer(&self.names) || has_longer(&self.prefixes)
    }
}

/// Puts each template in a round after those that enclose it, and the resources in the last round.
fn templates_first(entries: Vec<&Entry>) -> Vec<Vec<&Entry>> {
    let (mut templates, resources): (Vec<_>, Vec<_>) =
        entries.into_iter().partition(|it| it.is_template);
    templates.sort_by_key(|it| it.prefix());
    let (mut rounds, mut enclosing) = (BTreeMap::<usize, Vec<_>>::new(), Vec::new());
    for template in templates {
        let prefix = template.prefix();
        enclosing.retain(|outer: &&str| prefix.is_some_and(|it| it.starts_with(outer)));
        rounds.entry(enclosing.len()).or_default().push(template);
        enclosing.extend(prefix);
    }
    rounds.values_mut().for_each(|round| round.sort_by_key(|it| &it.name));
    rounds.into_values().chain([resources]).collect()
}

/// The keys of the definitions that could not be applied.
#[derive(Debug, Default)]
pub struct Unapplied(BTreeSet<String>);

impl Unapplied {
    pub fn add(&mut self, entry: &Entry) {
        self.0.insert(entry.key.clone());
        // Any template can be a plan.
        self.0.extend(entry.is_template.then(|| template_key(&entry.name, None)));
    }

    /// Describes one that a change depends on. A definition may rely on its template for a cap, and a
    /// placement cannot be corrected.
    pub fn needed_by(&self, entry: &Entry, current: Option<&ResourceView>) -> Option<String> {
        self.0.first()?;
        let plan = entry.plan(current).filter(|plan| self.0.contains(&template_key(plan, None)));
        (self.budget_of(&entry.config, current).map(|budget| format!("its budget {budget}")))
            .or_else(|| Some(format!("its template {}", self.above(&entry.key)?)))
            .or_else(|| Some(format!("its plan {}", plan?)))
    }

    /// Returns one that a change needs as an enforced budget. A budget that is in use still works as
    /// it is, unless the change drops the prices, so one tenant's typo does not block the models.
    fn budget_of(&self, config: &Resource, current: Option<&ResourceView>) -> Option<&String> {
        let has_prices = config.prices.as_ref().is_some_and(|it| !it.is_empty());
        let current = current.filter(|it| it.prices.is_empty() || has_prices);
        let budgets = config.budgets.iter().flatten();
        let mut needed =
            budgets.filter(|entry| current.is_none_or(|it| !it.budgets.contains(entry)));
        needed.find_map(|entry| match entry.split_once('{') {
            Some((prefix, _)) => self.above(prefix).or_else(|| {
                let next = self.0.range(prefix.to_owned()..).find(|key| *key != prefix);
                next.filter(|key| key.starts_with(prefix))
            }),
            None => self.0.get(entry).or_else(|| self.above(entry)),
        })
    }

    /// Returns a pattern that encloses a name or another pattern.
    fn above(&self, key: &str) -> Option<&String> {
        enclosing(key).find_map(|pattern| self.0.get(&pattern))
    }
}
