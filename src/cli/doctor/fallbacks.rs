//! Reports the budgets whose `default` instance is in use. The requests that it is charged for are
//! rejected once the budget's name loses its fallback, as when a file of an earlier release is applied.

use std::collections::BTreeMap;

use futures::{StreamExt, TryStreamExt, stream};
use ratequeue_api::ErrorCode;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_limiter::{BudgetEntry, LEVEL_EDITS};

use super::finding::Finding;
use crate::cli::resource::inventory::{Defined, Definitions};

/// Maximum number of concurrent reads.
const READS_MAX: usize = 16;
/// Maximum number of definitions that are named for one budget.
const OWNERS_MAX: usize = 3;

/// Returns a warning for each such budget.
pub async fn in_use(client: &Client, all: &Definitions) -> Result<Vec<Finding>, ClientError> {
    let mut owners = BTreeMap::<_, Vec<_>>::new();
    for owner in all.iter() {
        for entry in owner.spec.budgets.iter().filter(|it| is_old_form(it)) {
            owners.entry(entry.clone()).or_default().push(owner);
        }
    }
    let checks = stream::iter(&owners).map(|(entry, owners)| check(client, entry, owners));
    let found: Vec<_> = checks.buffered(READS_MAX).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

/// Returns true for an entry as earlier releases stored it: its only fallback is `default`.
fn is_old_form(entry: &BudgetEntry) -> bool {
    entry.level() < LEVEL_EDITS
}

async fn check(
    client: &Client,
    entry: &BudgetEntry,
    owners: &[&Defined],
) -> Result<Option<Finding>, ClientError> {
    let Some(name) = entry.fallback_name() else { return Ok(None) };
    match client.usage(&name, None).await {
        Ok(usage) if usage.limits.values().any(|limit| limit.used > 0) => {}
        Ok(_) => return Ok(None),
        // The instance has no definition, so no request can use it.
        Err(error) if error.code() == Some(ErrorCode::ResourceNotFound) => return Ok(None),
        // As in the lists, the key sees only its own names.
        Err(error) if error.code() == Some(ErrorCode::Forbidden) => return Ok(None),
        Err(error) => return Err(error),
    }

    let named: Vec<_> = owners.iter().take(OWNERS_MAX).map(|it| it.label()).collect();
    let others = owners.len() - named.len();
    let others = if others == 0 { String::new() } else { format!(" and {others} more") };
    let strict = BudgetEntry::new(&entry.without_fallbacks());
    let field: String = strict.iter().flat_map(BudgetEntry::required).collect();
    let found = format!(
        "{name} is in use: it pays for the requests that have no {field} on the {}{others}",
        named.join(", ")
    );
    let advice = format!(
        "applying {} rejects those requests. Give them a {field}, or write {entry} in your files",
        entry.without_fallbacks()
    );
    Ok(Some(Finding::warning("fallbacks", found, advice)))
}
