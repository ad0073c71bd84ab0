//! Sends the 0.2.0 definition of a preset to a cluster that has no adaptive resources or daily
//! usage.

use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::{ErrorCode, Problem, Resource};

use super::presets::{self, Older};
use crate::cli::output::warn;

/// The feature level of 0.2.0, the last one without adaptive resources.
const LEVEL_OF_0_2: u32 = 4;
const NEEDED: &str = "RateQueue 0.3.0 at feature level 5";

/// Decides which form of a definition to send.
#[derive(Debug, Clone, Copy)]
pub struct Fallback {
    /// The cluster is known to be at [`LEVEL_OF_0_2`].
    is_needed: bool,
}

impl Fallback {
    /// Reads the feature level if one of the definitions is a preset. A rejection reveals
    /// the level too, but only after the client has retried it for the whole request timeout.
    pub async fn prepare<'a>(
        client: &Client,
        configs: impl IntoIterator<Item = &'a Resource>,
    ) -> Result<Self, ClientError> {
        if configs.into_iter().all(|config| older(config).is_none()) {
            return Ok(Self { is_needed: false });
        }
        let level = match client.cluster().await {
            // The key may not read the cluster.
            Err(ClientError::Problem(_)) => None,
            view => view?.groups.values().map(|group| group.feature_level).max(),
        };
        Ok(Self { is_needed: level == Some(LEVEL_OF_0_2) })
    }

    /// Calls `send` with `config`, or with its older form if the cluster does not support it.
    pub async fn send<T>(
        self,
        name: &str,
        config: &Resource,
        send: impl AsyncFn(&Resource) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let Some(older) = older(config) else { return send(config).await };
        if !self.is_needed {
            match send(config).await {
                Err(error) if is_too_new(&error) => {}
                result => return result,
            }
        }

        let Older::Definition(older) = older else {
            let detail = format!(
                "A preset without quotas needs {NEEDED}. Give the provider's quotas, such as --rpm, or upgrade all nodes first."
            );
            let problem = Problem::new(ErrorCode::InvalidResource, detail);
            return Err(ClientError::Problem(Box::new(problem)));
        };
        let sent = send(&older).await?;
        let losses = [
            (older.feedback.adaptive != config.feedback.adaptive).then_some("is not adaptive"),
            (older.usage_days != config.usage_days).then_some("keeps no daily usage"),
        ];
        let losses = losses.into_iter().flatten().collect::<Vec<_>>().join(" and ");
        warn(&format!(
            "{name} {losses}, which needs {NEEDED}. Using the preset's definition of 0.2.0."
        ));
        Ok(sent)
    }
}

fn older(config: &Resource) -> Option<Older> {
    presets::older(config).or_else(|| presets::older_unpaced(config))
}

fn is_too_new(error: &ClientError) -> bool {
    let is_unknown_field = matches!(error, ClientError::Problem(problem)
        if problem.status == 400
            && ["adaptive", "usage_days"].iter().any(|field| problem.detail.contains(field)));
    is_unknown_field || error.code() == Some(ErrorCode::FeatureNotEnabled)
}
