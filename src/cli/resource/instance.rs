//! Keeps a command from creating an instance by accident. Pausing `tenant:Acme` would otherwise
//! succeed, and leave `tenant:acme` running.

use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use ratequeue_api::client::{Client, ClientError};
use tokio::time::{sleep, timeout};

use crate::cli::failed;
use crate::exit::{Exit, Failed};

/// Time to wait for the regions' reports of a worldwide budget. They are sent twice a second.
const REPORT_WAIT: Duration = Duration::from_secs(3);
const REPORT_POLL: Duration = Duration::from_millis(200);
/// Time limit for finding a name that differs in case.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of spellings that this search follows at once.
const SPELLINGS_MAX: usize = 32;

/// The permission to create an instance.
#[derive(Debug, Clone, Copy, Args)]
pub struct MayCreate {
    /// Create the instance of a template if it does not exist, as for a new or idle tenant
    #[arg(long)]
    create: bool,
}

impl MayCreate {
    /// Fails if changing this name would create an instance without permission.
    pub async fn check(self, client: &Client, name: &str) -> Result<(), Failed> {
        if self.create {
            return Ok(());
        }
        let has_copies = match missing_instance(client, name).await {
            // The name has no template, or the key may not read it. The change gets its own verdict.
            Ok(None) | Err(ClientError::Problem(_)) => return Ok(()),
            Ok(Some(has_copies)) => has_copies,
            Err(error) => return Err(failed(error)),
        };
        if has_copies && timeout(REPORT_WAIT, appears(client, name)).await.is_ok() {
            return Ok(());
        }

        let similar = timeout(SEARCH_TIMEOUT, in_other_case(client, name)).await.ok().flatten();
        let similar = similar.map(|it| format!(" Did you mean {it}?")).unwrap_or_default();
        let late = if has_copies { late_region(client).await } else { None };
        let late = late.map(|it| format!(", or region {it} has not reported its usage yet"));
        let text = format!(
            "{name} does not exist.{similar} It may only be idle, because an instance without usage \
             is evicted{}. If the name is right, add --create.",
            late.unwrap_or_default()
        );
        Err(Failed::new(Exit::Refused, text))
    }
}

/// For a missing instance, returns whether its template has regional copies.
async fn missing_instance(client: &Client, name: &str) -> Result<Option<bool>, ClientError> {
    if client.resource(name).await?.is_some() {
        return Ok(None);
    }
    Ok(Some(client.usage(name, None).await?.regional_copies))
}

async fn appears(client: &Client, name: &str) {
    while !matches!(client.resource(name).await, Ok(Some(_))) {
        sleep(REPORT_POLL).await;
    }
}

async fn late_region(client: &Client) -> Option<String> {
    let mut reports = client.reports().await.ok()?.items.into_iter();
    reports
        .find(|it| it.age_ms.is_none_or(|ms| u128::from(ms) > REPORT_WAIT.as_millis() / 2))
        .map(|it| it.region)
}

/// Finds a name that differs only in case. It extends prefixes letter by letter, so its work depends
/// on the length of the name, and not on the number of tenants.
async fn in_other_case(client: &Client, name: &str) -> Option<String> {
    let mut prefixes = vec![String::new()];
    for (at, next) in name.char_indices() {
        let is_escaped = name.get(at.saturating_sub(2)..at).is_some_and(|it| it.contains('%'));
        if is_escaped || !next.is_ascii_alphabetic() {
            prefixes.iter_mut().for_each(|prefix| prefix.push(next));
            continue;
        }
        let cases = [next.to_ascii_lowercase(), next.to_ascii_uppercase()];
        let longer = prefixes.iter().flat_map(|prefix| cases.map(|it| format!("{prefix}{it}")));
        let in_use = longer.map(async |prefix| {
            let page = client.resources_matching(Some(&prefix), None, 1, None).await.ok()?;
            (!page.items.is_empty()).then_some(prefix)
        });
        prefixes = join_all(in_use).await.into_iter().flatten().take(SPELLINGS_MAX).collect();
    }
    let found = join_all(prefixes.iter().map(|it| client.resource(it))).await;
    found.into_iter().find_map(|it| Some(it.ok()??.name))
}
