//! `ratequeue resource`.

mod apply;
mod check;
mod create;
mod delete;
mod diff;
mod files;
mod get;
mod list;
mod pause;
mod presets;
mod set;

use clap::Subcommand;
use ratequeue_api::ResourceDetail;
use ratequeue_api::client::Client;
use ratequeue_api::detail::LimitDetail;

pub use self::list::all;
pub use self::pause::describe as describe_pause;
use super::output::{cell, print, printable};
use super::{duration, failed};
use crate::exit::{Exit, Failed};

#[derive(Debug, Subcommand)]
pub enum Resource {
    Create(Box<create::Create>),
    Set(set::Set),
    Apply(apply::Apply),
    Get(get::Get),
    List(list::List),
    Pause(pause::Pause),
    Resume(pause::Resume),
    Delete(delete::Delete),
}

impl Resource {
    pub async fn run(self) -> Result<Exit, Failed> {
        match self {
            Self::Create(create) => create.run().await,
            Self::Set(set) => set.run().await,
            Self::Apply(apply) => apply.run().await,
            Self::Get(get) => get.run().await,
            Self::List(list) => list.run().await,
            Self::Pause(pause) => pause.run().await,
            Self::Resume(resume) => resume.run().await,
            Self::Delete(delete) => delete.run().await,
        }
    }
}

/// Reads a resource that must exist.
async fn fetch(client: &Client, name: &str) -> Result<ResourceDetail, Failed> {
    client.resource_as(name).await.map_err(failed)?.ok_or_else(|| {
        let text = format!(
            "resource {name} not found. Run `ratequeue resource list` to see all resources."
        );
        Failed::new(Exit::Refused, text)
    })
}

fn print_changes(name: &str, action: &str, changes: &[String]) {
    let changes: String =
        changes.iter().map(|change| format!("  {}\n", printable(change))).collect();
    print(&format!("{}: {action}\n{changes}", printable(name)));
}

/// Column titles for [`limit_cells`].
const LIMIT_TITLES: [&str; 8] =
    ["LIMIT", "KIND", "ALGORITHM", "QUOTA", "WINDOW", "BURST", "COST", "TRUE-UP"];

fn limit_cells(name: &str, limit: &LimitDetail) -> [String; 8] {
    [
        name.to_owned(),
        limit.kind.clone(),
        cell(limit.algorithm.as_ref()),
        limit.quota.to_string(),
        cell(limit.window_ms.map(duration::show)),
        cell(limit.burst) + if limit.overdraft { "+overdraft" } else { "" },
        cell(limit.cost.as_ref()),
        cell(limit.true_up.as_ref()),
    ]
}
