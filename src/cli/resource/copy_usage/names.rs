//! Finds the names to copy, and rejects a copy that would be incomplete before it changes anything.

use std::collections::BTreeSet;

use ratequeue_api::caps::PAGE_ITEMS_MAX;
use ratequeue_api::client::Client;
use ratequeue_api::key::KeyAction;
use ratequeue_api::{ErrorCode, ResourceView, TemplateView};
use ratequeue_limiter::NamePattern;

use super::step::{self, Pair};
use crate::cli::resource::{incomplete, inventory, not_found};
use crate::cli::{failed, resource_name};
use crate::exit::{Exit, Failed};

/// Parses a resource name, or the `match` of a template.
pub fn name_or_pattern(text: &str) -> Result<String, String> {
    if !text.contains('*') {
        return resource_name(text);
    }
    NamePattern::of_template(text).map(|_| text.to_owned()).map_err(|bad| bad.to_string())
}

/// The arguments of the command.
#[derive(Debug)]
pub enum Mapping<'a> {
    Names { old: &'a str, new: &'a str },
    Prefixes { old: &'a str, new: &'a str },
}

impl<'a> Mapping<'a> {
    pub fn new(old: &'a str, new: &'a str) -> Result<Self, Failed> {
        let why = match (old.strip_suffix('*'), new.strip_suffix('*')) {
            (None, None) if old == new => "are the same name",
            (None, None) => return Ok(Self::Names { old, new }),
            // A second run would copy the copies.
            (Some(old), Some(new)) if old.starts_with(new) || new.starts_with(old) => {
                "overlap. Choose a new prefix that matches none of the old names"
            }
            (Some(old), Some(new)) => return Ok(Self::Prefixes { old, new }),
            (Some(_), None) | (None, Some(_)) => "must be two names, or two patterns",
        };
        Err(Failed::new(Exit::Usage, format!("{old} and {new} {why}")))
    }

    /// Reads the old names, and pairs each with its new name.
    pub async fn pairs(&self, client: &Client) -> Result<Vec<Pair>, Failed> {
        match *self {
            Self::Names { old, new } => {
                if step::usage(client, old).await?.is_none() {
                    return Err(not_found(client, old).await);
                }
                step::usage(client, new).await?.ok_or_else(|| step::no_target(new))?;
                // An instance that is not in use does not exist, and has nothing to copy.
                let found = client.resource(old).await.map_err(failed)?;
                let idle = || ResourceView::default();
                Ok(vec![Pair::new(old, new.to_owned(), &found.unwrap_or_else(idle))])
            }
            Self::Prefixes { old, new } => {
                check_key(client, old, new).await?;
                let (templates, _) = inventory::templates(client).await.map_err(failed)?;
                let home =
                    templates.iter().find(|it| prefix_of(it).is_some_and(|it| old.starts_with(it)));
                let pairs = list(client, old, new, home).await?;
                if home.is_some() {
                    check_template(client, new).await?;
                }
                let has_nested = check_nested(&templates, old, new)?;
                if pairs.is_empty() && home.is_none() && !has_nested {
                    let text = format!("no resource or template matches {old}*");
                    return Err(Failed::new(Exit::Refused, text));
                }
                Ok(pairs)
            }
        }
    }
}

fn prefix_of(template: &TemplateView) -> Option<&str> {
    Some(template.pattern.as_ref()?.trim_end_matches('*'))
}

/// A list silently omits what the API key may not read, so the key must cover both patterns.
async fn check_key(client: &Client, old: &str, new: &str) -> Result<(), Failed> {
    let key = match client.own_key().await {
        // The node requires no key.
        Err(error) if error.code() == Some(ErrorCode::NotFound) => return Ok(()),
        key => key.map_err(failed)?,
    };
    let reading = key.scopes.iter().filter(|scope| scope.action == KeyAction::Read);
    let readable: Vec<_> =
        reading.flat_map(|it| &it.resources).filter_map(|it| NamePattern::new(it).ok()).collect();
    let mut patterns = [old, new].into_iter().map(|prefix| format!("{prefix}*"));
    let hidden = patterns.find(|pattern| !readable.iter().any(|it| it.covers(pattern)));
    hidden.map_or(Ok(()), |pattern| {
        let text = format!("the API key needs the action `read` on every name of {pattern}");
        Err(Failed::new(Exit::NotAllowed, text))
    })
}

/// Lists the names under the prefix `old`. Those under a template, `home`, all have its placement.
async fn list(
    client: &Client,
    old: &str,
    new: &str,
    home: Option<&TemplateView>,
) -> Result<Vec<Pair>, Failed> {
    let (mut pairs, mut cursor) = (Vec::new(), None);
    loop {
        let page = client
            .resources_matching(Some(old), None, PAGE_ITEMS_MAX, cursor.as_deref())
            .await
            .map_err(failed)?;
        let mut missing = BTreeSet::from_iter(page.unreachable);
        missing.retain(|region| home.is_none_or(|template| template.placement == *region));
        incomplete(missing).map_or(Ok(()), Err)?;
        pairs.extend(page.items.iter().filter_map(|it| {
            Some(Pair::new(&it.name, format!("{new}{}", it.name.strip_prefix(old)?), it))
        }));
        cursor = page.next_cursor;
        if cursor.is_none() {
            return Ok(pairs);
        }
    }
}

/// Checks that a template covers the prefix `new`. It reads the usage of a name there, because a list
/// may lack a template that is brand new, or wider than the API key.
async fn check_template(client: &Client, new: &str) -> Result<(), Failed> {
    step::usage(client, &format!("{new}~")).await?.map(drop).ok_or_else(|| {
        let text =
            format!("no template matches {new}*. Create it with `ratequeue template create`");
        Failed::new(Exit::Refused, text)
    })
}

/// Checks that each template with a longer prefix than `old` has a counterpart, and returns true if
/// there is one. The tenants of `tenant:pro:*` would otherwise get the cap of `cap:*`.
fn check_nested(templates: &[TemplateView], old: &str, new: &str) -> Result<bool, Failed> {
    let mut has_nested = false;
    for template in templates {
        let Some(pattern) = &template.pattern else { continue };
        let rest = pattern.strip_prefix(old).filter(|rest| *rest != "*");
        let Some(wanted) = rest.map(|rest| format!("{new}{rest}")) else { continue };
        if templates.iter().all(|it| it.pattern.as_ref() != Some(&wanted)) {
            let text = format!(
                "the template {} gives {pattern} its own limits. First create a template for {wanted}",
                template.name
            );
            return Err(Failed::new(Exit::Refused, text));
        }
        has_nested = true;
    }
    Ok(has_nested)
}
