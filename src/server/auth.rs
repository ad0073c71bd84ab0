//! The authentication flags of a server, and the administrator keys that it creates.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::builder::BoolishValueParser;
use clap::{Args, ValueEnum};
use ratequeue_api::Secret;
use ratequeue_link::ListenAddress;

use super::run::Running;
use crate::auth::secret;
use crate::exit::{Exit, Failed};
use crate::telemetry::stderr;

/// Authentication flags.
#[derive(Debug, Args)]
#[command(next_help_heading = "Authentication")]
pub struct AuthArgs {
    /// Require API keys [default: on, or off if --http is a loopback address]
    #[arg(
        long, env = "RATEQUEUE_AUTH", value_enum, value_name = "MODE",
        num_args = 0..=1, require_equals = true, default_missing_value = "on"
    )]
    auth: Option<Mode>,
    /// Serve /metrics without an API key
    #[arg(long, env = "RATEQUEUE_OPEN_METRICS", value_parser = BoolishValueParser::new())]
    pub open_metrics: bool,
    /// Read the first administrator key from a file instead of generating it. Has no effect once
    /// the cluster has keys
    #[arg(long, env = "RATEQUEUE_ADMIN_KEY_FILE", hide_env_values = true, value_name = "FILE")]
    admin_key_file: Option<PathBuf>,
    /// Create and print another administrator key, to recover from a lost one
    #[arg(long)]
    new_admin_key: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Mode {
    On,
    Off,
}

impl AuthArgs {
    /// Decides whether a node at this address requires keys, and warns if it is exposed without.
    pub fn requires_keys(&self, http: &ListenAddress) -> bool {
        if self.auth == Some(Mode::Off) && !http.is_loopback() {
            tracing::warn!(
                "{http} is open: --auth=off requires no API keys, so any client that reaches it \
                 has full access. Restrict access with a firewall or a private network"
            );
        }
        self.auth.map_or(!http.is_loopback(), |mode| mode == Mode::On)
    }

    /// Reads and validates `--admin-key-file`. No error contains any of its content.
    pub fn admin_key(&self) -> Result<Option<Secret>, Failed> {
        let Some(path) = &self.admin_key_file else { return Ok(None) };
        let invalid = |why: &str| {
            // The flag may have been given the key itself.
            let text = format!("--admin-key-file {}: {why}", path.display());
            Failed::new(Exit::Usage, secret::redact(&text))
        };
        let text =
            ratequeue_input::file::read_key(path).map_err(|why| invalid(&why.to_string()))?;
        if secret::parse(&text).is_none() {
            return Err(invalid(
                "expected rq_, 16 hex digits, _ and 64 hex digits. Generate a key with: \
                 echo \"rq_$(openssl rand -hex 8)_$(openssl rand -hex 32)\"",
            ));
        }
        Ok(Some(Secret::new(text)))
    }

    /// Prints the first key of a single-node cluster, and the key of `--new-admin-key` as soon as
    /// the cluster has created it.
    pub fn print_keys(&self, node: &mut Running) {
        let print = |key: &Secret| drop(io::stdout().write_all(administrator_key(key).as_bytes()));
        if let Some(key) = node.first_key.take() {
            print(&key);
        }
        if self.new_admin_key {
            let creating = node.another_key();
            tokio::spawn(async move {
                match creating.await {
                    Ok(key) => print(&key),
                    Err(error) => {
                        stderr::print(&format!("ratequeue: cannot create an API key: {error}"));
                    }
                }
            });
        }
    }
}

/// Formats the message that shows a new administrator key.
pub fn administrator_key(key: &Secret) -> String {
    format!(
        "Administrator API key (shown only once):\n\n  export RATEQUEUE_API_KEY={}\n\n\
         The CLI reads this variable; curl needs -H \"Authorization: Bearer $RATEQUEUE_API_KEY\".\n\
         Create keys with fewer scopes with `ratequeue key create`.\n",
        key.expose()
    )
}
