//! Sends the 0.2.0 definition of a preset to a cluster that has no adaptive resources.

use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::{ErrorCode, Problem, ResourceConfig};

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
    /// Reads the feature level if one of the definitions is an adaptive preset. A rejection reveals
    /// the level too, but only after the client has retried it for the whole request timeout.
    pub async fn prepare<'a>(
        client: &Client,
        configs: impl IntoIterator<Item = &'a ResourceConfig>,
    ) -> Result<Self, ClientError> {
        if configs.into_iter().all(|config| presets::older(config).is_none()) {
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
        config: &ResourceConfig,
        send: impl AsyncFn(&ResourceConfig) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let Some(older) = presets::older(config) else { return send(config).await };
        if !self.is_needed {
            match send(config).await {
                Err(error) if lacks_adaptive(&error) => {}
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
        warn(&format!(
            "{name} is not adaptive, which needs {NEEDED}. Using the preset's definition of 0.2.0."
        ));
        Ok(sent)
    }
}

fn lacks_adaptive(error: &ClientError) -> bool {
    let is_unknown_field = matches!(error, ClientError::Problem(problem)
        if problem.status == 400 && problem.detail.contains("adaptive"));
    is_unknown_field || error.code() == Some(ErrorCode::FeatureNotEnabled)
}
