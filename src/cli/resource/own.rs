//! A name's own fields, as the paths in `own`.

use std::collections::BTreeSet;

use ratequeue_api::ResourceView;
use ratequeue_api::client::Client;

use super::diff;
use crate::cli::output::warn;

/// Returns true if a template or a plan supplies the fields that a definition lacks.
pub fn inherits(resource: &ResourceView) -> bool {
    resource.follows.is_some() || resource.plan.is_some()
}

/// Returns true if `field` is `path`, or lies under it.
pub fn covers(path: &str, field: &str) -> bool {
    field.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Warns if own fields keep a resource from having the values of its plan.
pub async fn warn_if_plan_is_hidden(client: &Client, resource: &ResourceView) {
    let Some(plan) = resource.plan.as_ref().filter(|_| !resource.own.is_empty()) else { return };
    let Ok(Some(plan)) = client.template(plan).await else { return };
    let path_of = |own: &'_ [String], field: &str| own.iter().find(|it| covers(it, field)).cloned();
    let fields = diff::fields_between(&plan, resource);
    let of_plan = fields.iter().filter(|field| path_of(&plan.own, field).is_some());
    let hiding: BTreeSet<_> = of_plan.filter_map(|field| path_of(&resource.own, field)).collect();
    if hiding.is_empty() {
        return;
    }
    // The fields of a limit belong together.
    let whole = |path: &String| match path.strip_prefix("limits.").and_then(|it| it.split_once('.'))
    {
        Some((limit, _)) => format!(" --follow limits.{limit}"),
        None => format!(" --follow {path}"),
    };
    let flags: String = hiding.iter().map(whole).collect::<BTreeSet<_>>().into_iter().collect();
    let (name, fields) = (&resource.name, Vec::from_iter(hiding).join(", "));
    warn(&format!(
        "{name} keeps its own {fields}, instead of those of the plan {}. To drop them, run \
         `ratequeue resource set {name}{flags}`",
        plan.name
    ));
}
