//! `ratequeue resource`.

mod apply;
mod budgets;
mod copy_usage;
pub mod create;
mod definition;
mod delete;
mod diff;
mod directory;
pub mod fallbacks;
mod files;
mod get;
pub mod impact;
mod instance;
pub mod inventory;
mod limit_flags;
mod list;
mod narrowed;
pub mod own;
pub mod pace;
mod pause;
mod presets;
pub mod regions;
pub mod set;
mod settings;
mod shorthand;
mod source;
pub mod spend;
mod suspect_values;
pub mod target;
pub mod usage;
pub mod view;
mod wait;
pub mod worldwide;

use clap::Subcommand;
use ratequeue_api::ResourceView;
use ratequeue_api::client::Client;
use ratequeue_api::watch::ResourceStats;

pub use self::list::{Filter, each, each_without_instances, incomplete, template_not_found};
pub use self::pause::describe as describe_pause;
use super::failed;
use super::output::{pairs, print, printable};
use crate::exit::{Exit, Failed};

#[derive(Debug, Subcommand)]
pub enum Resource {
    Create(Box<create::Create>),
    Set(Box<set::Set>),
    Apply(apply::Apply),
    Get(get::Get),
    List(list::List),
    Pause(pause::Pause),
    Resume(pause::Resume),
    Usage(usage::Usage),
    SetUsage(usage::SetUsage),
    CopyUsage(copy_usage::CopyUsage),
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
            Self::Usage(usage) => usage.run().await,
            Self::SetUsage(set) => set.run().await,
            Self::CopyUsage(copy) => copy.run().await,
            Self::Delete(delete) => delete.run().await,
        }
    }
}

/// Reads a resource that must exist.
async fn fetch(client: &Client, name: &str) -> Result<ResourceView, Failed> {
    match client.resource(name).await.map_err(failed)? {
        Some(resource) => Ok(resource),
        None => Err(not_found(client, name).await),
    }
}

pub(super) async fn not_found(client: &Client, name: &str) -> Failed {
    let advice = match client.template(name).await {
        Ok(Some(template)) => format!(
            "It is {}: use `ratequeue template get {name}`, `template set` or `template stats`",
            template
                .pattern
                .map_or_else(|| "a plan".to_owned(), |it| format!("the template for {it}"))
        ),
        Ok(None) | Err(_) => "Run `ratequeue resource list` to see all resources".to_owned(),
    };
    Failed::new(Exit::Refused, format!("resource {name} not found. {advice}."))
}

fn print_changes(name: &str, action: &str, changes: &[String]) {
    let changes: String =
        changes.iter().map(|change| format!("  {}\n", printable(change))).collect();
    print(&format!("{}: {action}\n{changes}", printable(name)));
}

/// Describes the blocks of fast grants, if there are any: `2 blocks reserve rpm=10,tpm=900`.
pub fn describe_blocks(stats: &ResourceStats) -> Option<String> {
    let reserved = stats.limits.iter().map(|(name, usage)| (name, &usage.reserved));
    let blocks = match stats.blocks {
        0 => return None,
        1 => "1 block reserves".to_owned(),
        n => format!("{n} blocks reserve"),
    };
    Some(format!("{blocks} {}", pairs(reserved)))
}
