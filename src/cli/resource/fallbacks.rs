//! Changes to the fallbacks in the names of budgets, such as from `tenant:{lane=default}` to
//! `tenant:{lane}`.

use std::collections::BTreeSet;

use ratequeue_api::{ResourcePatch, ResourceView};
use ratequeue_limiter::BudgetEntry;

use crate::exit::{Exit, Failed};

/// Returns true if two entries differ at most in their fallbacks.
pub fn is_same_budget(one: &BudgetEntry, other: &BudgetEntry) -> bool {
    one.without_fallbacks() == other.without_fallbacks()
}

/// Describes each fallback that a change removes from an enforced budget.
pub fn removed(old: &ResourceView, new: &ResourceView) -> BTreeSet<String> {
    let before: Vec<_> = parsed(&old.budgets).collect();
    let mut lines = BTreeSet::new();
    for entry in parsed(&new.budgets) {
        let same: Vec<_> = before.iter().filter(|it| is_same_budget(it, &entry)).collect();
        let was_optional = |field: &&str| {
            !same.is_empty() && same.iter().flat_map(|it| it.required()).all(|it| it != *field)
        };
        lines.extend(entry.required().filter(was_optional).map(|field| {
            format!("fallback removed from {entry}: a request that has no {field} is rejected")
        }));
    }
    lines
}

/// Makes each added budget replace the entry that differs from it only in its fallbacks. Otherwise the
/// list would have both, and a new fallback would have no effect. `follows` is true if the resource
/// follows a template or a plan.
pub fn replace(
    update: &mut ResourcePatch,
    resource: &ResourceView,
    follows: bool,
) -> Result<(), Failed> {
    let ResourcePatch { budgets, shadow_budgets, add_budgets, add_shadow_budgets, follow, .. } =
        update;
    for (field, current, whole, added) in [
        ("budgets", &resource.budgets, budgets, add_budgets),
        ("shadow_budgets", &resource.shadow_budgets, shadow_budgets, add_shadow_budgets),
    ] {
        let successor =
            |old: &BudgetEntry| parsed(added).find(|new| new != old && is_same_budget(old, new));
        let pairs: Vec<_> =
            parsed(current).filter_map(|old| Some((successor(&old)?, old))).collect();
        let is_own = |path: &str| resource.own.iter().any(|it| it == path);
        if !pairs.is_empty() && (!follows || is_own(field)) {
            let kept = parsed(current).map(|old| successor(&old).unwrap_or(old).to_string());
            let (mut list, mut seen) = (kept.collect::<Vec<_>>(), BTreeSet::new());
            list.append(added);
            list.retain(|text| seen.insert(text.clone()));
            *whole = Some(Some(list));
            continue;
        }
        // A whole list would stop following the template.
        for (new, old) in pairs {
            let path = format!("{field}.{old}");
            if is_own(&path) {
                follow.push(path);
            } else if new.to_string() != new.without_fallbacks() {
                // Only an entry without fallbacks takes effect beside the inherited one.
                let text = format!(
                    "{} inherits the budget {old}. Change it in the template or plan, or set the \
                     whole list, as in '{field}={new}'",
                    resource.name
                );
                return Err(Failed::new(Exit::Usage, text));
            }
        }
    }
    Ok(())
}

/// The server reports an invalid entry.
fn parsed(texts: &[String]) -> impl Iterator<Item = BudgetEntry> {
    texts.iter().filter_map(|text| BudgetEntry::new(text).ok())
}
