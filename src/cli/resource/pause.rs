//! `ratequeue resource pause` and `resume`.

use std::time::Duration;

use clap::Args;
use ratequeue_api::ResourceView;
use ratequeue_api::client::ClientError;

use super::instance::MayCreate;
use crate::cli::completions::resource_names;
use crate::cli::output::{json, print, printable};
use crate::cli::{Server, duration, failed, resource_name};
use crate::exit::{Exit, Failed};

/// Stop granting leases on a resource
///
/// Requests that may wait join the queue in order, and the others are rejected. Held leases are not
/// affected.
#[derive(Debug, Args)]
pub struct Pause {
    /// Resume automatically after this time [default: stay paused until `resource resume`]
    #[arg(long = "for", value_parser = duration::parse, value_name = "TIME")]
    duration: Option<Duration>,
    /// Reason to show in stats, events and the dashboard
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    target: Target,
}

/// Resume granting leases on a paused resource
///
/// Also resets the pace of an adaptive resource, and clears the debits from a provider's headers.
#[derive(Debug, Args)]
pub struct Resume {
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
struct Target {
    /// Resource name
    #[arg(value_parser = resource_name, add = resource_names())]
    name: String,
    #[command(flatten)]
    may_create: MayCreate,
    /// Print the resource as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

impl Pause {
    pub async fn run(self) -> Result<Exit, Failed> {
        let Self { duration, reason, target } = self;
        let client = target.server.client()?;
        target.may_create.check(&client, &target.name).await?;
        target.print(client.pause(&target.name, duration, reason.as_deref()).await)
    }
}

impl Resume {
    pub async fn run(self) -> Result<Exit, Failed> {
        let client = self.target.server.client()?;
        self.target.may_create.check(&client, &self.target.name).await?;
        self.target.print(client.resume(&self.target.name).await)
    }
}

impl Target {
    fn print(&self, result: Result<ResourceView, ClientError>) -> Result<Exit, Failed> {
        let resource = result.map_err(failed)?;
        if self.json {
            print(&json(&resource));
        } else {
            let state = resource.paused.as_ref().map(|pause| format!("paused {}", describe(pause)));
            print(&format!("{}: {}\n", self.name, state.as_deref().unwrap_or("resumed")));
        }
        Ok(Exit::Done)
    }
}

/// Describes a pause: `for 12s (provider returned 429)`, `until resumed (manual: maintenance)`.
pub fn describe(pause: &ratequeue_api::Pause) -> String {
    let end = pause.remaining_ms.map(|ms| format!("for {}", duration::about(ms)));
    let cause = if pause.cause == "throttled" { "provider returned 429" } else { &pause.cause };
    let reason = pause.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    printable(&format!("{} ({cause}{reason})", end.as_deref().unwrap_or("until resumed")))
}
