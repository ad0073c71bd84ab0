//! Reads all definitions, and reports unusable budgets, fallbacks in use and outdated overrides.

use ratequeue_limiter::LEVEL_SERVED_MIN;

use super::finding::Finding;
use super::{fallbacks, overrides};
use crate::cli::REQUEST_TIMEOUT;
use crate::cli::cluster::NodeReport;
use crate::cli::connection::Access;
use crate::cli::resource::inventory::Definitions;

/// Returns a warning for each of them.
pub async fn findings(polled: &[NodeReport], access: &Access) -> Vec<Finding> {
    let serves = |node: &&NodeReport| {
        let group = node.own_group();
        group.is_some_and(|group| group.leader.is_some() && group.feature_level >= LEVEL_SERVED_MIN)
    };
    let Some(node) = polled.iter().find(serves) else { return Vec::new() };
    check(&node.node.http, access).await.unwrap_or_else(|why| {
        let advice = "retry when all regions are up, with a key that has the `read` scope";
        vec![Finding::warning("skipped", format!("could not check budgets: {why}"), advice)]
    })
}

async fn check(url: &str, access: &Access) -> Result<Vec<Finding>, String> {
    let client = access.client(url, REQUEST_TIMEOUT).map_err(|failed| failed.text)?;
    let definitions = Definitions::fetch(&client).await.map_err(|why| why.to_string())?;
    let advice = "create or correct the budget: in the same placement as the resource, or global with \
         regional_copies";
    let unusable = definitions
        .unusable(&client, |_| true, |_, _| false)
        .await
        .map_err(|why| why.to_string())?;
    let unusable = unusable.into_iter().map(|text| Finding::warning("budgets", text, advice));
    let in_use = fallbacks::in_use(&client, &definitions).await.map_err(|why| why.to_string())?;
    Ok(unusable.chain(in_use).chain(overrides::lacking(&definitions)).collect())
}
