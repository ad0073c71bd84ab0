//! `ratequeue resource apply`.

use std::path::PathBuf;

use clap::Args;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::{ResourceConfig, ResourceDetail};

use super::{diff, files, print_changes};
use crate::cli::output::Failures;
use crate::cli::{Server, failed};
use crate::exit::{Exit, Failed};

/// Create or replace resources from files
///
/// Files are TOML or JSON, with a `[resources.NAME.limits.LIMIT]` table for each limit. The output
/// of `resource get --json` and `resource list --json` is accepted too. If one resource fails, the
/// others are still applied.
#[derive(Debug, Args)]
pub struct Apply {
    /// Files, directories of .toml and .json files, or - for standard input
    #[arg(value_name = "FILE|DIR|-", required_unless_present = "file")]
    paths: Vec<PathBuf>,
    /// Same as the positional argument
    #[arg(short, long, value_name = "FILE|DIR|-")]
    file: Vec<PathBuf>,
    /// Show the changes without making them
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    server: Server,
}

impl Apply {
    pub async fn run(self) -> Result<Exit, Failed> {
        let paths: Vec<PathBuf> = self.paths.iter().chain(&self.file).cloned().collect();
        let resources = files::read(&paths)?;
        let client = self.server.client()?;

        let mut failures = Failures::default();
        for (nth, (name, wanted)) in resources.iter().enumerate() {
            match self.apply(&client, name, wanted).await {
                Ok(()) => {}
                Err(error) if is_unreachable(&error) => {
                    let left = resources.len() - nth;
                    let Failed { exit, text } = failed(error);
                    return Err(Failed::new(
                        exit,
                        format!("{text}; {left} of {} resources were not applied", resources.len()),
                    ));
                }
                Err(error) => failures.say(name, &failed(error)),
            }
        }
        failures.sum_up(resources.len(), "applied")
    }

    async fn apply(
        &self,
        client: &Client,
        name: &str,
        wanted: &ResourceConfig,
    ) -> Result<(), ClientError> {
        let (action, changes) = match client.resource_as(name).await? {
            Some(current) => match diff::planned(&current, wanted) {
                changes if changes.is_empty() => {
                    print_changes(name, "unchanged", &[]);
                    return Ok(());
                }
                changes => ("changed", changes),
            },
            None => ("created", diff::created(wanted)),
        };
        if self.dry_run {
            print_changes(name, &format!("would be {action}"), &changes);
        } else {
            client.put_resource_as::<ResourceDetail>(name, wanted).await?;
            print_changes(name, action, &changes);
        }
        Ok(())
    }
}

/// Returns true if no node responded, so that trying further resources is pointless.
fn is_unreachable(error: &ClientError) -> bool {
    matches!(error, ClientError::Unavailable(_) if error.code().is_none())
        || matches!(error, ClientError::Foreign(..))
}
