//! Tells the user of a cluster with several regions where a definition lives.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::cluster::ClusterView;
use ratequeue_api::{ErrorCode, Problem, Resource, TemplateConfig};

use super::diff;
use crate::cli::messages::rejection;
use crate::cli::output::warn;
use crate::config::GLOBAL;

/// The cluster's regions, as the contacted node sees them.
#[derive(Debug, Default)]
pub struct Regions {
    /// The node's region, if the cluster has others too.
    own: Option<String>,
    /// The regions that were unreachable when a request failed.
    lost: Mutex<BTreeSet<String>>,
}

impl Regions {
    /// Asks a node for its region, unless each of the definitions names its placement.
    pub async fn fetch<'a>(
        client: &Client,
        configs: impl IntoIterator<Item = &'a Resource>,
    ) -> Result<Self, ClientError> {
        if configs.into_iter().all(|config| config.placement.is_some()) {
            return Ok(Self::default());
        }
        let ClusterView { regions, groups, .. } = match client.cluster().await {
            // The request for the definition reports the error better.
            Err(ClientError::Problem(_)) => return Ok(Self::default()),
            view => view?,
        };
        let own = groups.into_keys().find(|group| group != GLOBAL).filter(|_| regions.len() > 1);
        Ok(Self { own, ..Self::default() })
    }

    /// The node's region, if the cluster has others too.
    pub fn own(&self) -> Option<&str> {
        self.own.as_deref()
    }

    /// Lists the fields of a new resource or template, with the placement that it has got.
    pub fn created(
        &self,
        pattern: Option<&str>,
        config: &Resource,
        placement: &str,
    ) -> Vec<String> {
        let mut config = config.clone();
        if self.own.is_some() {
            config.placement = Some(placement.to_owned());
        }
        diff::created(&TemplateConfig::new(pattern.map(str::to_owned), config))
    }

    /// Warns about a definition without a placement that exists in another region.
    pub fn warn_if_elsewhere(&self, name: &str, config: &Resource, placement: &str) {
        if let Some(own) = self.own.as_deref()
            && config.placement.is_none()
            && ![own, GLOBAL].contains(&placement)
        {
            warn(&format!(
                "{name} lives in region {placement}, so workers in {own} wait for that region and \
                 depend on it. Give each region its own name and `placement`, or set `placement` \
                 to confirm this"
            ));
        }
    }

    /// Notes the regions that are unreachable now. Returns false if no node responds.
    pub async fn check(&self, client: &Client) -> bool {
        let Ok(view) = client.cluster().await else { return false };
        let lost = view.regions.into_iter().filter(|(_, region)| !region.reachable);
        *self.lost.lock() = lost.map(|(name, _)| name).collect();
        true
    }

    /// Fails for a definition whose region was unreachable at the last check.
    pub fn require(&self, config: &Resource) -> Result<(), ClientError> {
        let lost = config.placement.as_ref().filter(|region| self.lost.lock().contains(*region));
        lost.map_or(Ok(()), |region| {
            let detail =
                format!("Region {region} is unreachable. Apply the file again once it is back.");
            Err(rejection(Problem::new(ErrorCode::NoQuorum, detail)))
        })
    }
}
