//! `ratequeue resource copy-usage`.
//!
//! [`names`] decides which names are copied, and [`step`] copies one of them. Every step only raises
//! the new name to the state of the old one, so an interrupted run is completed by the next.

mod names;
mod step;

use std::io::{IsTerminal, stdout};

use clap::Args;
use futures::{StreamExt, stream};

use self::names::{Mapping, name_or_pattern};
use super::print_changes;
use crate::cli::completions::resource_names;
use crate::cli::output::{Failures, print};
use crate::cli::progress::Progress;
use crate::cli::{REQUEST_TIMEOUT, Server, resource_name};
use crate::exit::{Exit, Failed};

/// Maximum number of names in progress. The leader commits their changes in shared log entries.
const CONCURRENCY: usize = 64;

const EXAMPLES: &str = "\
Examples:
  ratequeue resource copy-usage partner partner-us
  ratequeue resource copy-usage 'tenant:*' 'cap:*' --dry-run
  ratequeue resource copy-usage 'tenant:*' 'cap:*' --plan pro=pro-global";

/// Copy usage, plans, overrides and pauses to other names
///
/// Use it to move a resource, or all instances of a template, to another placement. Create the new
/// resource or template first. A name's plan and own fields are copied, except `regional_copies`,
/// unless the new name has its own definition. Each rate limit then gets the usage of
/// the old limit with its name, unless it has more already. Only spend is copied beyond the quota.
/// Nothing is added, so you can run the command again. The usage of lanes is not copied.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct CopyUsage {
    /// Resource name, or a prefix followed by *
    #[arg(value_parser = name_or_pattern, add = resource_names())]
    old: String,
    /// Resource name, or the prefix that replaces that of OLD, followed by *
    #[arg(value_parser = name_or_pattern, add = resource_names())]
    new: String,
    /// Give the members of a plan another plan, because a plan serves only its own placement
    /// (repeatable)
    #[arg(long, value_parser = parse_plans, value_name = "OLD=NEW")]
    plan: Vec<(String, String)>,
    /// Show the changes without making them
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    server: Server,
}

fn parse_plans(text: &str) -> Result<(String, String), String> {
    let (old, new) = text.split_once('=').ok_or("expected OLD=NEW, such as pro=pro-global")?;
    Ok((resource_name(old)?, resource_name(new)?))
}

impl CopyUsage {
    pub async fn run(self) -> Result<Exit, Failed> {
        let mapping = Mapping::new(&self.old, &self.new)?;
        // The quick failover of other commands would mistake a node that is busy with these
        // requests for a dead one.
        let client = self.server.access.client(self.server.url(), REQUEST_TIMEOUT)?;
        let pairs = mapping.pairs(&client).await?;

        let copy = async |pair| (pair, step::copy(&client, pair, &self.plan, self.dry_run).await);
        let mut results = stream::iter(&pairs).map(copy).buffered(CONCURRENCY);
        let (would, action) =
            if self.dry_run { ("would be ", "checked") } else { ("", "processed") };
        let (mut progress, mut failures) =
            (Progress::new(action, pairs.len()), Failures::default());
        let (mut copied, mut unchanged, shares_terminal) = (0, 0, stdout().is_terminal());
        while let Some((pair, result)) = results.next().await {
            match result {
                Ok(changes) if changes.is_empty() => unchanged += 1,
                Ok(changes) => {
                    if shares_terminal {
                        progress.clear();
                    }
                    print_changes(&pair.new, &format!("{would}copied from {}", pair.old), &changes);
                    copied += 1;
                }
                // The other names would fail alike.
                Err(Failed { exit: exit @ (Exit::Unavailable | Exit::NotAllowed), text }) => {
                    let (done, all) = (copied + unchanged, pairs.len());
                    let rest = format!("{done} of {all} names are done. Run the command again");
                    return Err(Failed::new(exit, format!("{}: {text}; {rest}", pair.old)));
                }
                Err(failed) => {
                    progress.clear();
                    failures.say(&pair.old, &failed);
                }
            }
            progress.advance();
        }
        progress.clear();
        print(&format!("{copied} {would}copied, {unchanged} unchanged\n"));
        failures.sum_up(pairs.len(), "copied")
    }
}
