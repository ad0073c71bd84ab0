//! The script commands for API keys: `api_key create`, `rotate` and `revoke`. `mod.rs` has their
//! syntax.

use std::sync::Arc;

use goldenscript::ArgumentConsumer;
use ratequeue_limiter::{
    Action, ApiKey, ChangeKey, KeyChange, KeyId, KeyName, NamePattern, Scope, SecretDigest,
};

use super::{Result, next_number, number, request_id, take};

/// Parses a change to an API key, and returns it with its label.
pub fn change(args: &mut ArgumentConsumer<'_>, serial: u64) -> Result<(String, ChangeKey)> {
    let verb = args.next_pos().ok_or("missing create, rotate or revoke")?.value.clone();
    let id = KeyId(next_number(args)?);
    let request = request_id(args, serial)?;
    // A script gives a secret as one byte, which is repeated to fill the digest.
    let secret = SecretDigest([take(args, "secret").map(number).transpose()?.unwrap_or(0); 32]);

    let change = match verb.as_str() {
        "create" => {
            let scopes: Vec<_> = take(args, "scope").map(scope).transpose()?.into_iter().collect();
            let key = ApiKey {
                id,
                name: KeyName::new(&args.next_pos().ok_or("missing key name")?.value)?,
                scopes: scopes.into(),
                requests_per_s: None,
                secret,
                previous: Vec::new(),
                created_at_ms: 0,
                expires_at_ms: take(args, "expires").map(number).transpose()?,
            };
            let is_first = take(args, "first").is_some();
            KeyChange::Create { key: Arc::new(key), is_first }
        }
        "rotate" => {
            let previous_until_ms = number(take(args, "until").ok_or("missing argument: until")?)?;
            let now_ms = take(args, "now").map(number).transpose()?.unwrap_or(0);
            KeyChange::Rotate { id, secret, now_ms, previous_until_ms }
        }
        "revoke" => match take(args, "now").map(number).transpose()? {
            Some(now_ms) => KeyChange::RevokeAt { id, now_ms },
            None => KeyChange::Revoke(id),
        },
        _ => return Err(format!("unknown api_key command: {verb}").into()),
    };
    Ok((format!("{verb} key {}", id.0), ChangeKey { request, change }))
}

/// Parses a scope of the form `ACTION/PATTERN`.
fn scope(text: &str) -> Result<Scope> {
    let (action, pattern) = text.split_once('/').ok_or("a scope is ACTION/PATTERN")?;
    let action = match action {
        "acquire" => Action::Acquire,
        "read" => Action::Read,
        "resources" => Action::Resources,
        "cluster" => Action::Cluster,
        _ => return Err(format!("unknown action: {action}").into()),
    };
    Ok(Scope { action, resources: vec![NamePattern::new(pattern)?] })
}

/// Formats an API key: its identifying fields and its secrets.
pub fn format_key(key: &ApiKey) -> String {
    let scopes = key.scopes.iter().map(|scope| {
        let patterns: Vec<_> = scope.resources.iter().map(NamePattern::as_str).collect();
        format!(", may {:?} {}", scope.action, patterns.join(" "))
    });
    let previous = key
        .previous
        .iter()
        .map(|(secret, until_ms)| format!(", until {until_ms} also secret {}", secret.0[0]));
    let previous: String = previous.collect();
    let (id, name, secret) = (key.id.0, &key.name, key.secret.0[0]);
    format!("{id} {name:?}, secret {secret}{previous}{}", scopes.collect::<String>())
}
