//! Predicts whether the cluster would accept a definition, for `resource apply --dry-run`.

use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::cluster::ClusterView;
use ratequeue_api::{ErrorCode, Problem, ResourceConfig};
use ratequeue_limiter::LEVEL_FIRST;

use crate::config::GLOBAL;
use crate::http::validate;

/// The properties of a cluster that decide which definitions are valid.
#[derive(Debug)]
pub struct Checker {
    placements: Vec<String>,
    level: u32,
}

impl Checker {
    pub async fn fetch(client: &Client) -> Result<Self, ClientError> {
        let ClusterView { regions, groups, .. } = client.cluster().await?;
        let level = groups.values().map(|group| group.feature_level).min().unwrap_or_default();
        let placements = regions.into_keys().chain([GLOBAL.to_owned()]).collect();
        Ok(Self { placements, level: level.max(LEVEL_FIRST) })
    }

    /// Checks a resource. `placed` is the placement of the resource that it would replace.
    pub fn resource(
        &self,
        name: &str,
        config: &ResourceConfig,
        placed: Option<&str>,
    ) -> Result<(), ClientError> {
        let mut config = config.clone();
        if self.level == LEVEL_FIRST {
            rename_reserved(&mut config);
        }
        let level = validate::resource(name, &config).map_err(ClientError::Problem)?;
        self.placement(config.placement.as_deref(), placed)?;
        self.supports(level)
    }

    fn placement(&self, wanted: Option<&str>, placed: Option<&str>) -> Result<(), ClientError> {
        match (wanted, placed) {
            (Some(wanted), _) if !self.placements.iter().any(|known| known == wanted) => {
                let known = self.placements.join(", ");
                let detail = format!("placement is {wanted:?}: must be one of {known}.");
                Err(problem(ErrorCode::InvalidResource, detail))
            }
            (Some(wanted), Some(placed)) if wanted != placed => {
                let detail =
                    format!("The placement is {placed} and cannot be changed to {wanted}.");
                Err(problem(ErrorCode::PlacementConflict, detail))
            }
            _ => Ok(()),
        }
    }

    fn supports(&self, needed: u32) -> Result<(), ClientError> {
        if needed <= self.level {
            return Ok(());
        }
        let detail = format!(
            "The definition needs feature level {needed}, and the cluster is at level {}. Upgrade all nodes first.",
            self.level
        );
        Err(problem(ErrorCode::InvalidResource, detail))
    }
}

/// Replaces the name `queue`, which servers of the first feature level do not reserve.
fn rename_reserved(config: &mut ResourceConfig) {
    const STAND_IN: &str = "queue_";
    if let Some(limit) = config.limits.remove("queue") {
        config.limits.insert(STAND_IN.to_owned(), limit);
    }
    let costs = config.limits.values_mut().filter_map(|limit| limit.cost.as_mut());
    costs.filter(|cost| *cost == "queue").for_each(|cost| STAND_IN.clone_into(cost));
}

fn problem(code: ErrorCode, detail: String) -> ClientError {
    ClientError::Problem(Box::new(Problem::new(code, detail)))
}
