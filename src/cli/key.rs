//! `ratequeue key`: manage API keys.

use std::str::FromStr;

use clap::{Args, Subcommand};
use ratequeue_api::key::{
    CreateKeyRequest, KeyAction, KeyScope, KeyView, NewKey, RotateKeyRequest,
};

use super::output::{Failures, cell, json, print, table};
use super::{Server, duration, failed};
use crate::auth::keyring::unix_ms;
use crate::auth::secret;
use crate::exit::{Exit, Failed};

/// The page size for listing keys.
const PAGE_ITEMS: u64 = 500;

/// Manage API keys
#[derive(Debug, Subcommand)]
pub enum Key {
    Create(Create),
    List(List),
    Show(Show),
    Rotate(Rotate),
    Revoke(Revoke),
}

/// Create an API key and print it once
///
/// Scopes: `acquire` acquires leases and extends or releases its own; `read` views resources,
/// statistics and events; `resources` changes resources and expires any lease; `cluster` changes the
/// cluster and its keys.
#[derive(Debug, Args)]
#[command(
    after_help = "Example: ratequeue key create workers --scope 'acquire:openai-*' --scope read"
)]
pub struct Create {
    /// A descriptive name
    name: String,
    /// Scope to grant: ACTION, or ACTION:PATTERN,... to limit it to matching resources (repeatable)
    #[arg(long, value_name = "SCOPE", required_unless_present = "admin")]
    scope: Vec<Scope>,
    /// Grant every scope
    #[arg(long, conflicts_with = "scope")]
    admin: bool,
    /// Lifetime, such as 90d [default: no expiry]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_lifetime)]
    expires: Option<u64>,
    /// Limit the key to this many requests per second on each node
    #[arg(long, value_name = "N")]
    requests_per_s: Option<u64>,
    /// Print the key and its settings as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// List API keys, without their secrets
#[derive(Debug, Args)]
pub struct List {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// Show the key given by --api-key or RATEQUEUE_API_KEY
#[derive(Debug, Args)]
pub struct Show {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// Replace the secret of an API key and print the new key once
///
/// The key keeps its expiry, so an expired key cannot be rotated.
#[derive(Debug, Args)]
pub struct Rotate {
    /// Key id, or the whole key
    id: String,
    /// How long the old secret stays valid; 0 invalidates it immediately
    #[arg(long, default_value = "1h", value_name = "TIME", value_parser = duration::parse)]
    overlap: std::time::Duration,
    /// Print the key and its settings as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// Revoke API keys
#[derive(Debug, Args)]
pub struct Revoke {
    /// Key ids, or whole keys
    #[arg(required = true, value_name = "ID")]
    ids: Vec<String>,
    #[command(flatten)]
    server: Server,
}

/// A scope in its command-line form.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Scope(KeyScope);

/// The text is not a scope.
#[derive(Debug, thiserror::Error)]
#[error(
    "expected acquire, read, resources or cluster, optionally followed by resource patterns, as in acquire:openai-*,azure"
)]
struct BadScope;

impl FromStr for Scope {
    type Err = BadScope;

    fn from_str(text: &str) -> Result<Self, BadScope> {
        let (name, patterns) = text.split_once(':').map_or((text, None), |(n, p)| (n, Some(p)));
        let action = KeyAction::ALL.into_iter().find(|action| action.as_str() == name);
        let scope = KeyScope::on_all(action.ok_or(BadScope)?);
        let Some(patterns) = patterns else { return Ok(Self(scope)) };

        let resources: Vec<_> = patterns.split(',').map(str::to_owned).collect();
        if resources.iter().any(String::is_empty) {
            return Err(BadScope);
        }
        Ok(Self(KeyScope { resources, ..scope }))
    }
}

impl Key {
    pub async fn run(self) -> Result<Exit, Failed> {
        match self {
            Self::Create(create) => create.run().await,
            Self::List(list) => list.run().await,
            Self::Show(show) => show.run().await,
            Self::Rotate(rotate) => rotate.run().await,
            Self::Revoke(revoke) => revoke.run().await,
        }
    }
}

impl Create {
    async fn run(self) -> Result<Exit, Failed> {
        let scopes = if self.admin {
            KeyAction::ALL.map(KeyScope::on_all).to_vec()
        } else {
            self.scope.into_iter().map(|Scope(scope)| scope).collect()
        };
        let request = CreateKeyRequest {
            name: self.name,
            scopes,
            expires_in_ms: self.expires,
            requests_per_s: self.requests_per_s,
        };
        let created = self.server.client()?.create_key(&request).await.map_err(failed)?;
        print_key(&created, self.json);
        Ok(Exit::Done)
    }
}

/// Prints only the key on standard output, so that scripts can capture it.
fn print_key(created: &NewKey, as_json: bool) {
    if as_json {
        return print(&json(created));
    }
    print(&format!("{}\n", created.key.expose()));
    let KeyView { id, name, scopes, .. } = &created.view;
    eprintln!(
        "ratequeue: key {id} ({name}) has the scopes {}. It is shown only once",
        format_scopes(scopes)
    );
}

impl List {
    async fn run(self) -> Result<Exit, Failed> {
        let client = self.server.client()?;
        let (mut keys, mut cursor) = (Vec::new(), None);
        loop {
            let page = client.keys(PAGE_ITEMS, cursor.as_deref()).await.map_err(failed)?;
            keys.extend(page.items);
            cursor = page.next_cursor;
            if cursor.is_none() {
                break;
            }
        }
        print(&if self.json { json(&keys) } else { rows(&keys) });
        Ok(Exit::Done)
    }
}

impl Show {
    async fn run(self) -> Result<Exit, Failed> {
        let key = self.server.client()?.own_key().await.map_err(failed)?;
        print(&if self.json { json(&key) } else { rows(&[key]) });
        Ok(Exit::Done)
    }
}

impl Rotate {
    async fn run(self) -> Result<Exit, Failed> {
        let request = RotateKeyRequest { overlap_ms: duration::ms(self.overlap) };
        let rotated =
            self.server.client()?.rotate_key(key_id(&self.id), &request).await.map_err(failed)?;
        print_key(&rotated, self.json);
        match rotated.view.expires_at_ms {
            Some(at_ms) => eprintln!(
                "ratequeue: it still expires on {} UTC, in {}. A rotation does not extend a key",
                duration::date(at_ms),
                duration::rough(at_ms.saturating_sub(unix_ms()))
            ),
            None if self.json => {}
            None => eprintln!("ratequeue: it does not expire"),
        }
        Ok(Exit::Done)
    }
}

impl Revoke {
    async fn run(self) -> Result<Exit, Failed> {
        let (client, mut failures) = (self.server.client()?, Failures::default());
        for id in self.ids.iter().map(|text| key_id(text)) {
            match client.revoke_key(id).await {
                Ok(()) => print(&format!("{id} revoked\n")),
                Err(error) => failures.say(id, &failed(error)),
            }
        }
        failures.sum_up(self.ids.len(), "revoked")
    }
}

/// Extracts the id from a whole or truncated key, so that the secret is neither sent nor printed.
fn key_id(text: &str) -> &str {
    let text = text.trim();
    text.strip_prefix(secret::PREFIX).and_then(|rest| rest.split('_').next()).unwrap_or(text)
}

fn rows(keys: &[KeyView]) -> String {
    let rows: Vec<_> = keys
        .iter()
        .map(|key| {
            let expires = key.expires_at_ms.map(duration::date);
            let per_s = key.requests_per_s;
            let created = duration::date(key.created_at_ms);
            vec![
                key.id.clone(),
                key.name.clone(),
                format_scopes(&key.scopes),
                created,
                cell(expires),
                cell(per_s),
            ]
        })
        .collect();
    table(&["ID", "NAME", "SCOPES", "CREATED", "EXPIRES", "REQUESTS/S"], &rows)
}

/// Formats scopes in their command-line form.
fn format_scopes(scopes: &[KeyScope]) -> String {
    let scopes = scopes.iter().map(|scope| {
        let action = scope.action.as_str();
        let is_on_all = scope.resources == ["*"];
        if is_on_all {
            action.to_owned()
        } else {
            format!("{action}:{}", scope.resources.join(","))
        }
    });
    scopes.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn scopes_round_trip() {
        for text in ["read", "acquire:openai-*,azure", "cluster"] {
            let Scope(scope) = text.parse().unwrap();
            assert_eq!(format_scopes(&[scope]), text);
        }
        for bad in ["", "write", "read:", "read:a,,b", "Read"] {
            assert!(bad.parse::<Scope>().is_err(), "{bad}");
        }
    }
}
