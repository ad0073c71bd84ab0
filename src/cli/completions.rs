//! `ratequeue completions`.
//!
//! The printed script makes the shell run `ratequeue` with [`VARIABLE`] set, which prints the
//! candidates: commands, flags, values, and the names of resources and templates.

use clap::{Args, ValueEnum};
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate};
use clap_complete::env::Shells;
use ratequeue_api::ResourceView;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_input::env;

use super::{FAILOVER_TIMEOUT, block_on, failed, output};
use crate::cli::connection::Access;
use crate::exit::{Exit, Failed};

/// The variable that the script sets to the shell's name.
pub const VARIABLE: &str = "RATEQUEUE_COMPLETE";
/// Maximum number of names offered.
const NAMES_MAX: u64 = 1_000;

/// Generate a shell completion script
///
/// For example, add `source <(ratequeue completions bash)` to ~/.bashrc.
#[derive(Debug, Args)]
pub struct Completions {
    /// Shell to generate the script for
    #[arg(value_enum)]
    shell: Shell,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Shell {
    Bash,
    Elvish,
    Fish,
    Powershell,
    Zsh,
}

impl Completions {
    pub fn run(self) -> Result<Exit, Failed> {
        // The script of clap_complete does not quote names, and splits them at `:` and `@`.
        if self.shell == Shell::Bash {
            output::print(include_str!("completions.bash"));
            return Ok(Exit::Done);
        }
        let name = self
            .shell
            .to_possible_value()
            .map(|value| value.get_name().to_owned())
            .unwrap_or_default();
        let shells = Shells::builtins();
        let shell = shells
            .completer(&name)
            .ok_or_else(|| Failed::new(Exit::Usage, format!("unsupported shell {name}")))?;

        let mut script = Vec::new();
        let written =
            shell.write_registration(VARIABLE, "ratequeue", "ratequeue", "ratequeue", &mut script);
        written.map_err(|error| Failed::new(Exit::Failed, error.to_string()))?;
        output::print(&String::from_utf8_lossy(&script));
        Ok(Exit::Done)
    }
}

/// Completes resource names.
pub fn resource_names() -> ArgValueCompleter {
    names(async |client, typed| {
        let prefix = Some(typed).filter(|typed| !typed.is_empty());
        let page = client.resources_matching(prefix, None, NAMES_MAX, None).await;
        Ok(page?.items.into_iter().map(|view: ResourceView| view.name).collect())
    })
}

/// Completes template names.
pub fn template_names() -> ArgValueCompleter {
    names(async |client, _| {
        let page = client.templates(NAMES_MAX, None).await?;
        Ok(page.items.into_iter().map(|view| view.base.name).collect())
    })
}

/// Completes names from the nodes of `RATEQUEUE_URL`, or offers nothing if none responds.
fn names(
    list: impl AsyncFn(&Client, &str) -> Result<Vec<String>, ClientError> + Send + Sync + 'static,
) -> ArgValueCompleter {
    ArgValueCompleter::new(move |typed: &std::ffi::OsStr| {
        let (typed, mut names) = (typed.to_string_lossy(), Vec::new());
        // An error leaves the list empty.
        let _ = block_on(async {
            let access = Access::of_environment();
            let url = env::var("RATEQUEUE_URL").unwrap_or_else(|| access.default_url().to_owned());
            names = list(&access.client(&url, FAILOVER_TIMEOUT)?, &typed).await.map_err(failed)?;
            Ok(Exit::Done)
        });
        let fitting = names.into_iter().filter(|name| name.starts_with(&*typed));
        fitting.map(CompletionCandidate::new).collect()
    })
}
