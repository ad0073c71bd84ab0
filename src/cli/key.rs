//! `ratequeue key`: API keys, who may do what.

use std::str::FromStr;

use clap::{Args, Subcommand};
use ratequeue_api::key::{
    CreateKeyRequest, KeyAction, KeyScope, KeyView, NewKey, RotateKeyRequest,
};

use super::output::{Failures, cell, json, print, table};
use super::{Server, duration, failed};
use crate::exit::{Exit, Failed};

/// Items on the pages that a list is read in.
const PAGE_ITEMS: u64 = 500;

/// API keys: create, list, show, rotate, revoke
#[derive(Debug, Subcommand)]
pub enum Key {
    Create(Create),
    List(List),
    Show(Show),
    Rotate(Rotate),
    Revoke(Revoke),
}

/// Makes an API key and prints it, this once
///
/// Scopes: `acquire` acquires, and releases and extends what it acquired; `read` sees resources and
/// what happens; `resources` changes resources and ends the leases of others; `cluster` changes the
/// cluster and its keys.
#[derive(Debug, Args)]
#[command(
    after_help = "Example: ratequeue key create workers --scope 'acquire:openai-*' --scope read"
)]
pub struct Create {
    /// What people call it
    name: String,
    /// What it allows: ACTION, or ACTION:PATTERN,PATTERN for resources of these names. May be given
    /// again
    #[arg(long, value_name = "SCOPE", required_unless_present = "admin")]
    scope: Vec<Scope>,
    /// Allows everything
    #[arg(long, conflicts_with = "scope")]
    admin: bool,
    /// How long it lives, as 90d; for ever when absent
    #[arg(long, value_name = "TIME", value_parser = duration::parse_lifetime)]
    expires: Option<u64>,
    /// Calls a second that each node takes with it
    #[arg(long, value_name = "N")]
    requests_per_s: Option<u64>,
    /// As JSON, with all that is known of it
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// Lists the API keys, without their secrets
#[derive(Debug, Args)]
pub struct List {
    /// As JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// Shows what the API key allows that is given with --api-key or RATEQUEUE_API_KEY
#[derive(Debug, Args)]
pub struct Show {
    /// As JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// Gives an API key a new secret and prints it, this once; the old one counts for a while longer
#[derive(Debug, Args)]
pub struct Rotate {
    /// Its id
    id: String,
    /// How long the present secret counts beside the new one; 0 ends it at once
    #[arg(long, default_value = "1h", value_name = "TIME", value_parser = duration::parse)]
    overlap: std::time::Duration,
    /// As JSON, with all that is known of it
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// Ends API keys
#[derive(Debug, Args)]
pub struct Revoke {
    /// Their ids
    #[arg(required = true, value_name = "ID")]
    ids: Vec<String>,
    #[command(flatten)]
    server: Server,
}

/// A scope as people write it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Scope(KeyScope);

/// The text is no scope.
#[derive(Debug, thiserror::Error)]
#[error(
    "give acquire, read, resources or cluster, and after a colon names of resources: acquire:openai-*,azure"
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
        let made = self.server.client()?.create_key(&request).await.map_err(failed)?;
        tell(&made, self.json);
        Ok(Exit::Done)
    }
}

/// Prints the key alone on standard output, so that a script can take it.
fn tell(made: &NewKey, as_json: bool) {
    if as_json {
        return print(&json(made));
    }
    print(&format!("{}\n", made.key.expose()));
    let KeyView { id, name, scopes, .. } = &made.view;
    eprintln!("ratequeue: key {id} ({name}) allows {}. It is shown this once", shown(scopes));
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
        let rotated = self.server.client()?.rotate_key(&self.id, &request).await.map_err(failed)?;
        tell(&rotated, self.json);
        Ok(Exit::Done)
    }
}

impl Revoke {
    async fn run(self) -> Result<Exit, Failed> {
        let (client, mut failures) = (self.server.client()?, Failures::default());
        for id in &self.ids {
            match client.revoke_key(id).await {
                Ok(()) => print(&format!("{id} revoked\n")),
                Err(error) => failures.say(id, &failed(error)),
            }
        }
        failures.sum_up(self.ids.len(), "revoked")
    }
}

fn rows(keys: &[KeyView]) -> String {
    let rows: Vec<_> = keys
        .iter()
        .map(|key| {
            let ends = key.expires_at_ms.map(duration::date);
            let per_s = key.requests_per_s;
            let made = duration::date(key.created_at_ms);
            vec![
                key.id.clone(),
                key.name.clone(),
                shown(&key.scopes),
                made,
                cell(ends),
                cell(per_s),
            ]
        })
        .collect();
    table(&["ID", "NAME", "SCOPES", "CREATED", "EXPIRES", "REQUESTS/S"], &rows)
}

/// Scopes as [`Scope`] reads them.
fn shown(scopes: &[KeyScope]) -> String {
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
    fn scopes_are_read_as_they_are_shown() {
        for text in ["read", "acquire:openai-*,azure", "cluster"] {
            let Scope(scope) = text.parse().unwrap();
            assert_eq!(shown(&[scope]), text);
        }
        for bad in ["", "write", "read:", "read:a,,b", "Read"] {
            assert!(bad.parse::<Scope>().is_err(), "{bad}");
        }
    }
}
