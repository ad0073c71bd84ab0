//! Finds budgets that their resources cannot use, for `doctor` and the commands that make changes.
//!
//! A node warns only about the definition that it has just written. This check reads all
//! definitions, so it also sees a budget in another placement, or one that was changed later.

use std::collections::BTreeMap;

use ratequeue_api::client::{Client, ClientError};
use ratequeue_limiter::{BudgetEntry, Ineligible};
use serde_json::Value;

use super::inventory::{Defined, Definitions};
use crate::config::GLOBAL;
use crate::service::budget_warnings;

/// Maximum number of reported budgets.
const WARNINGS_MAX: usize = 20;

impl Definitions {
    /// Describes each unusable budget for which `is_wanted` accepts the key of the resource or of
    /// the budget. It skips the entries that `is_reported` accepts.
    pub async fn unusable(
        &self,
        client: &Client,
        is_wanted: impl Fn(&str) -> bool,
        is_reported: impl Fn(&Defined, &BudgetEntry) -> bool,
    ) -> Result<Vec<String>, ClientError> {
        let (mut warnings, mut visible, mut found) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
        for owner in self.iter().filter(|owner| !owner.is_deleted) {
            let entries = owner.spec.budget_entries().filter(|(it, _)| !is_reported(owner, it));
            for (entry, is_shadow) in entries {
                // Thousands of resources may share an entry that leads to thousands of overrides.
                let wants_all = is_wanted(&owner.key);
                let lacks_prices = owner.spec.prices.is_empty() && !owner.is_template();
                let alike = (entry, &owner.placement, lacks_prices, wants_all);
                let (is_missing, unusable) = &*found.entry(alike).or_insert_with(|| {
                    let mut all = self.candidates(entry);
                    let is_missing = wants_all && all.is_empty();
                    all.retain(|it| {
                        (wants_all || is_wanted(&it.key)) && obstacle(owner, it).is_some()
                    });
                    (is_missing, all)
                });
                let text = entry.to_string();
                let name = entry.prefix().unwrap_or(&text);
                if *is_missing && !visible.contains_key(name) {
                    visible.insert(name.to_owned(), may_read(client, name).await?);
                }
                let missing = (*is_missing && visible.get(name) == Some(&true))
                    .then(|| "has no resource or template".to_owned());
                let effect = if is_shadow { "listed as over budget" } else { "rejected" };
                for text in unusable.iter().filter_map(|it| obstacle(owner, it)).chain(missing) {
                    if warnings.len() == WARNINGS_MAX {
                        warnings.push(format!("More than {WARNINGS_MAX} budgets are unusable."));
                        return Ok(warnings);
                    }
                    warnings.push(format!(
                        "Budget \"{entry}\" of the {} {text}. Requests that need it are {effect}.",
                        owner.label()
                    ));
                }
            }
        }
        Ok(warnings)
    }
}

/// The reason why a resource cannot use a budget, if any.
fn obstacle(owner: &Defined, budget: &Defined) -> Option<String> {
    let why = if budget.is_deleted {
        "it was deleted".to_owned()
    } else if budget.placement != owner.placement && !budget.spec.regional_copies {
        let is_global = budget.placement == GLOBAL;
        let lacks = if is_global { ", and it does not have regional_copies" } else { "" };
        format!("its placement is {}, not {}{lacks}", budget.placement, owner.placement)
    } else if budget.key == owner.key {
        Ineligible::Itself.to_string()
    } else {
        budget_warnings::obstacle(&budget.spec, &owner.spec, owner.is_template())?.to_string()
    };
    Some(format!("cannot use the {}, because {why}", budget.label()))
}

/// Returns true if the client's key may read a name. Lists omit other names, so a budget that is
/// absent from them may still exist.
async fn may_read(client: &Client, name: &str) -> Result<bool, ClientError> {
    match client.definition_as::<Value>(name).await {
        Ok(_) => Ok(true),
        Err(ClientError::Problem(problem)) if problem.status < 500 => Ok(false),
        Err(why) => Err(why),
    }
}
