//! Who may call a server: flags, and the API keys that it makes by itself.

use std::net::IpAddr;

use clap::builder::BoolishValueParser;
use clap::{Args, ValueEnum};
use ratequeue_api::Secret;

use crate::cli::output::print;
use crate::server::run::Running;

/// Who may call.
#[derive(Debug, Args)]
pub struct Callers {
    /// Whether callers need an API key: on or off. On, unless it listens on a loopback address only
    #[arg(
        long, env = "RATEQUEUE_AUTH", value_enum, value_name = "WHETHER",
        num_args = 0..=1, require_equals = true, default_missing_value = "on"
    )]
    auth: Option<Auth>,
    /// Shows /metrics to callers without an API key too
    #[arg(long, env = "RATEQUEUE_OPEN_METRICS", value_parser = BoolishValueParser::new())]
    pub open_metrics: bool,
    /// Makes another API key that allows everything, and prints it: for who has lost the last one
    #[arg(long)]
    new_admin_key: bool,
}

/// Whether callers need an API key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Auth {
    On,
    Off,
}

impl Callers {
    /// Whether they need a key where the server listens at this address.
    pub fn need_keys(&self, ip: IpAddr) -> bool {
        self.auth.map_or_else(|| !ip.to_canonical().is_loopback(), |auth| auth == Auth::On)
    }

    /// Prints the API keys that a node makes for who runs it, each this once: the first one of a node
    /// that is alone, and another that is asked for, once the cluster decides.
    pub fn tell_keys(&self, node: &mut Running) {
        if let Some(key) = node.first_key.take() {
            print(&administrator_key(&key));
        }
        if !self.new_admin_key {
            return;
        }
        let making = node.another_key();
        tokio::spawn(async move {
            match making.await {
                Ok(key) => print(&administrator_key(&key)),
                Err(error) => eprintln!("ratequeue: no API key can be made: {error}"),
            }
        });
    }
}

/// An API key that allows everything, as it is told.
pub fn administrator_key(key: &Secret) -> String {
    format!(
        "The API key of the administrator, shown this once:\n\n  export RATEQUEUE_API_KEY={}\n\n\
         Commands take it from there; curl needs -H \"Authorization: Bearer $RATEQUEUE_API_KEY\". `ratequeue key create` makes \
         others, which allow less.\n",
        key.expose()
    )
}
