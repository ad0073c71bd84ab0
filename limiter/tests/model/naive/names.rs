//! The name of a request's budget, from an entry with placeholders.

use std::collections::BTreeSet;
use std::sync::Mutex;

use super::Response;
use crate::steps::Acquire;

/// Expands the placeholders of an entry. Fails if one of them has no value, or an empty one.
pub fn expand(entry: &'static str, acquire: &Acquire) -> Result<&'static str, Response> {
    let mut parts = entry.split('{').peekable();
    let mut name = parts.next().unwrap().to_owned();
    while let Some(part) = parts.next() {
        let (placeholder, text) = part.split_once('}').unwrap();
        let (field, fallback) = match placeholder.rsplit_once('=') {
            Some((field, fallback)) => (field, Some(fallback)),
            None => (placeholder, None),
        };
        let given = if field == "lane" { acquire.given_lane() } else { acquire.user };
        let value = given.or(fallback).ok_or_else(|| Response::Missing(field.to_owned()))?;
        if value.is_empty() {
            return Err(Response::Malformed);
        }
        let separator = parts.peek().and(text.chars().next());
        for character in value.chars() {
            let code = u32::from(character);
            name += &match character {
                _ if separator.is_some_and(|it| [it, '%'].contains(&character)) => {
                    format!("%25{code:02X}")
                }
                '|' | '%' => format!("%{code:02X}"),
                _ => character.to_string(),
            };
        }
        name += text;
    }
    Ok(intern(name))
}

/// Returns an entry as a rejection shows it.
pub fn without_fallbacks(entry: &str) -> &'static str {
    let parts = entry.split('}').map(|part| part.split('=').next().unwrap());
    intern(parts.collect::<Vec<_>>().join("}"))
}

/// Makes a name static. The steps give only a few dozen distinct names.
fn intern(name: String) -> &'static str {
    static NAMES: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    let mut names = NAMES.lock().unwrap();
    let name = names.get(name.as_str()).copied().unwrap_or_else(|| name.leak());
    names.insert(name);
    name
}
