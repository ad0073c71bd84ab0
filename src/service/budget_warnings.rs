//! Warnings about the budgets of a definition. None is an error, so files apply in any order.

use std::ops::Bound;

use ratequeue_limiter::{
    BudgetEntry, Ineligible, LogTime, ResourceFilter, ResourceName, ResourceSpec, ResourceView,
    SPEND, State,
};
use ratequeue_raft::Group;

use super::{Decided, Routed, Service};
use crate::node::slow_reads::PIECE;

/// Warns if a definition limits spend, but has a setting that a budget must not have.
pub fn ineligible_cap(view: &ResourceView) -> Option<String> {
    let (name, why) = (view.name.template_name(), view.spec.ineligible()?);
    view.spec.counts(SPEND).then(|| {
        format!(
            "{name} limits spend, but cannot be a budget, because {why}. Requests that need it as \
             one are rejected."
        )
    })
}

/// Warns about each missing or ineligible budget in the result of a put or patch.
pub async fn unusable<T>(
    service: &Service,
    changed: &Routed<T>,
    view: fn(&T) -> &ResourceView,
) -> Vec<String> {
    let Routed::Local(Decided { value, group, index, .. }) = changed else { return Vec::new() };
    let resource = view(value);
    // A follower may not have applied a budget that was created just before.
    if resource.spec.budget_entries().next().is_none()
        || group.wait_applied(index.unwrap_or_default()).await.is_err()
    {
        return Vec::new();
    }
    let warning = |(entry, is_shadow)| {
        let read = |group: &Group| group.read_now(|state, now| candidates(state, entry, now));
        let (mut budgets, mut uncopied) = (read(group), None);
        if let Some(member) = service.node.member().filter(|_| budgets.is_empty()) {
            budgets = read(&member.global);
            uncopied = budgets.iter().find(|budget| !budget.spec.regional_copies);
        }
        let effect = if is_shadow { "are listed as over budget" } else { "are rejected" };
        let missing = format!("has no resource or template in the placement {}", group.name());
        let problem = match uncopied.map(described) {
            Some(it) => format!("{missing}, and the global {it} does not have regional_copies"),
            None if budgets.is_empty() => missing,
            None => budgets.iter().find_map(|budget| ineligible(budget, resource))?,
        };
        let name = resource.name.template_name();
        Some(format!("Budget \"{entry}\" of {name} {problem}. Requests that need it {effect}."))
    };
    resource.spec.budget_entries().filter_map(warning).collect()
}

/// Returns the definitions that an entry can lead to: for a prefix, the template that matches all
/// of its names, and the first resources.
fn candidates(state: &State, entry: &BudgetEntry, now: LogTime) -> Vec<ResourceView> {
    let name = ResourceName::new(entry.prefix().unwrap_or(&entry.to_string())).ok();
    let template = name.as_ref().and_then(|name| state.template_of(name));
    let Some(prefix) = entry.prefix() else {
        return name.and_then(|name| state.resource(&name)).or(template).into_iter().collect();
    };
    let filter = ResourceFilter { prefix: prefix.to_owned(), template: None, no_instances: true };
    let (resources, _) = state.resources_matching(&filter, Bound::Unbounded, PIECE, now);
    // No value is empty, so the prefix itself is never the name.
    template.into_iter().chain(resources).filter(|view| view.name.as_str() != prefix).collect()
}

/// The reason why a definition cannot use a budget, if any.
///
/// A template needs no prices. Its overrides give them, and its other names are meant to be rejected.
pub fn obstacle(
    budget: &ResourceSpec,
    owner: &ResourceSpec,
    is_template: bool,
) -> Option<Ineligible> {
    if is_template { budget.ineligible() } else { budget.ineligible_for(owner) }
}

fn ineligible(budget: &ResourceView, resource: &ResourceView) -> Option<String> {
    let itself = (budget.name == resource.name).then_some(Ineligible::Itself);
    let why =
        itself.or_else(|| obstacle(&budget.spec, &resource.spec, resource.name.is_template()))?;
    Some(format!("cannot use the {}, because {why}", described(budget)))
}

fn described(budget: &ResourceView) -> String {
    let kind = if budget.name.is_template() { "template" } else { "resource" };
    format!("{kind} {}", budget.name.template_name())
}
