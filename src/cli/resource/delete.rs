//! `ratequeue resource delete`.

use clap::Args;
use ratequeue_api::ResourceDetail;
use ratequeue_api::client::{Client, ClientError};

use super::impact::Impact;
use crate::cli::completions::resource_names;
use crate::cli::output::{Failures, print};
use crate::cli::{Server, failed, resource_name};
use crate::exit::{Exit, Failed};

/// Delete resources, rejecting their waiters and dropping their held leases
#[derive(Debug, Args)]
pub struct Delete {
    /// Resource names
    #[arg(required = true, value_parser = resource_name, add = resource_names())]
    names: Vec<String>,
    #[command(flatten)]
    server: Server,
}

impl Delete {
    pub async fn run(self) -> Result<Exit, Failed> {
        let client = self.server.client()?;
        let impact = Impact::with_templates(&client).await;
        let mut failures = Failures::default();
        for name in &self.names {
            match delete(&client, name, &impact).await {
                Ok(()) => print(&format!("{name}: deleted\n")),
                Err(error) => failures.say(name, &failed(error)),
            }
        }
        impact.report().await;
        failures.sum_up(self.names.len(), "deleted")
    }
}

async fn delete(client: &Client, name: &str, impact: &Impact) -> Result<(), ClientError> {
    let old: Option<ResourceDetail> = match client.resource_as(name).await {
        // The key may delete the resource without being allowed to read it.
        Err(ClientError::Problem(_)) => None,
        read => read?,
    };
    client.delete_resource(name).await?;
    old.iter().for_each(|old| impact.deleted(name, old));
    Ok(())
}
