//! The authentication flags of a server, and the administrator keys that it creates.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::builder::BoolishValueParser;
use clap::{Args, ValueEnum};
use ratequeue_api::Secret;
use ratequeue_link::ListenAddress;

use super::key_file::KeyFile;
use super::run::{Founder, Running};
use crate::auth::secret;
use crate::exit::{Exit, Failed};
use crate::node::{Auth, WebOptions};
use crate::telemetry::stderr;

/// Authentication flags.
#[derive(Debug, Args)]
#[command(next_help_heading = "Authentication")]
pub struct AuthArgs {
    /// Require API keys [default: on, except on a loopback address without --public-origin,
    /// --trusted-proxy or --admin-key-file, if the cluster has no key at the start]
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
    /// Create and print another administrator key, to recover from a lost one. It is saved as
    /// admin-key in the data directory. Has no effect while that file has a valid key
    #[arg(long)]
    new_admin_key: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Mode {
    On,
    Off,
}

/// The party that bootstraps a cluster, and so gets its first key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bootstrapper {
    /// A client, with `cluster init`. A single node needs none.
    Client,
    /// This node, which has `--form` and the lowest id.
    ThisNode,
    /// The node with the lowest id, because this one has `--form`.
    OtherNode,
}

impl AuthArgs {
    /// Decides when a node at this address requires keys, and warns if it is exposed without.
    pub fn mode(&self, http: &ListenAddress, web: &WebOptions) -> Auth {
        let is_proxied = !web.public_origins.is_empty() || !web.trusted_proxies.is_empty();
        let is_public = is_proxied || !http.is_loopback();
        if self.auth == Some(Mode::Off) && is_public {
            tracing::warn!(
                "{http} is open: --auth=off requires no API keys, so any client that reaches it \
                 has full access. Restrict access with a firewall or a private network"
            );
        }
        match self.auth {
            Some(Mode::On) => Auth::On,
            Some(Mode::Off) => Auth::Off,
            None if is_public || self.admin_key_file.is_some() => Auth::On,
            None => Auth::IfKeysExist,
        }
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

    /// Gives the operator the keys that this node creates: the first key of its cluster, unless
    /// another party bootstraps it, and the key of `--new-admin-key`.
    pub fn deliver_keys(&self, node: &mut Running, data: &Path, bootstrapper: Bootstrapper) {
        let (founder, file) = (node.founder(), KeyFile::in_directory(data));
        match node.first_key.take() {
            Some(key) if bootstrapper == Bootstrapper::ThisNode => file.save(&key),
            Some(key) => print(&key),
            None => {}
        }
        let creates_first = match bootstrapper {
            Bootstrapper::Client => founder.started_formed(),
            Bootstrapper::ThisNode => true,
            Bootstrapper::OtherNode => false,
        };
        let (is_asked, is_locked_out) = (self.new_admin_key, founder.lacks_administrator());
        tokio::spawn(async move {
            if creates_first && let Some(key) = founder.first_key().await {
                file.save(&key);
            }
            if is_asked || is_locked_out {
                replace_lost_key(&founder, &file, is_asked).await;
            }
        });
    }
}

/// Creates another administrator key. A `--new-admin-key` that is left in a service's settings creates only one key.
async fn replace_lost_key(founder: &Founder, file: &KeyFile, prints: bool) {
    match founder.another_key(file.read()).await {
        Ok(Some(key)) => {
            file.save(&key);
            if prints {
                print(&key);
            }
        }
        Ok(None) => tracing::info!(
            path = %file.path().display(),
            "--new-admin-key: this file has a valid administrator key, so no other is created"
        ),
        Err(error) => stderr::print(&format!("ratequeue: cannot create an API key: {error}")),
    }
}

fn print(key: &Secret) {
    // A closed stdout is no reason to stop serving.
    drop(io::stdout().write_all(administrator_key(key).as_bytes()));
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
