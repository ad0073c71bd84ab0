//! Lets a template change together with the definitions that follow it.
//!
//! Suppose that a file renames a limit in a template, and in an override that sets the quota of that
//! limit. Neither change is valid without the other. So the override is first *pinned*: all its current
//! settings become its own, which changes no decision. The template can then change, and the override
//! gets its new definition in its turn.

use futures::{StreamExt, stream};
use ratequeue_api::client::{Client, ClientError, EditOptions};
use ratequeue_api::{Resource, ResourceView};
use ratequeue_limiter::Definition;

use super::CONCURRENCY;
use super::entry::Entry;
use super::preview::{Preview, following, resolved};
use crate::cli::output::warn;
use crate::cli::resource::diff;
use crate::cli::resource::impact::Impact;
use crate::cli::resource::inventory::{Defined, config_of};
use crate::http::validate;

/// A template's change, and the followers that the files change too, with their stored definitions.
#[derive(Debug)]
pub struct JointChange<'a> {
    pub template: Preview,
    pub followers: Vec<(&'a Entry, ResourceView)>,
}

impl<'a> JointChange<'a> {
    /// Returns the change if `error` rejects a template because of such a follower.
    pub async fn find(
        client: &Client,
        impact: &Impact,
        entries: &'a [Entry],
        (entry, config): (&Entry, &Resource),
        error: &ClientError,
    ) -> Option<Self> {
        let ClientError::Problem(problem) = error else { return None };
        let is_named = |other: &Entry| {
            other.key != entry.key && problem.affected.as_ref() == Some(&other.name)
        };
        if !entry.is_template || !entries.iter().any(is_named) {
            return None;
        }

        let old = entry.target().read(client).await.ok()?.map(|it| it.base);
        let parents = impact.parents(&entry.key, None);
        let mut new = resolved(entry, config, old.as_ref(), &parents).ok()?;
        if new.placement.is_empty() {
            // A new template has the placement of the names that it matches.
            let named = entries.iter().find(|it| is_named(it))?;
            new.placement = named.target().read(client).await.ok()??.base.placement;
        }
        let mut templates = impact.templates()?;
        templates.extend(Defined::existing(&entry.key, &new));

        let changed = async |other: &'a Entry| {
            let current = other.target().read(client).await.ok()??.base;
            let follows =
                |plan| templates.parents(&other.key, plan).iter().any(|it| it.key == entry.key);
            let parents = templates.parents(&other.key, other.plan(Some(&current)));
            let wanted = resolved(other, &other.config, Some(&current), &parents).ok()?;
            let unedited =
                following(&current, &templates.parents(&other.key, current.plan.as_deref()));
            let is_changed = unedited.is_none_or(|it| !diff::between(&it, &wanted).is_empty());
            (follows(current.plan.as_deref()) && is_changed).then_some((other, current))
        };
        let found = stream::iter(entries).map(changed).buffered(CONCURRENCY).collect::<Vec<_>>();
        let followers: Vec<_> = found.await.into_iter().flatten().collect();
        let changes = old.as_ref().map(|old| diff::between(old, &new));
        let template = Preview { config: config.clone(), old, new, changes };
        followers.iter().any(|(other, _)| is_named(other)).then_some(Self { template, followers })
    }

    /// Pins the followers, unless someone has changed one meanwhile.
    pub async fn pin(&self, client: &Client) -> Result<(), ClientError> {
        let pins = stream::iter(&self.followers).map(async |(entry, stored)| {
            let Some(mut config) = config_of(stored) else { return Ok(()) };
            config.own = validate::spec(&config).map(|spec| Definition::from(&spec).paths());
            let mut options = EditOptions::default();
            options.version = Some(stored.version).filter(|_| stored.template.is_none());
            entry.put(client, &config, options).await.map(drop)
        });
        // Every request must have ended before `unpin` starts.
        pins.buffered(CONCURRENCY).collect::<Vec<_>>().await.into_iter().collect()
    }

    /// Gives the followers their stored definitions back.
    pub async fn unpin(&self, client: &Client) {
        let puts = stream::iter(&self.followers).map(async |(entry, stored)| {
            let Some(config) = config_of(stored) else { return };
            if let Err(error) = entry.put(client, &config, EditOptions::default()).await {
                warn(&format!(
                    "{} follows no template until it is applied: {error}",
                    entry.label()
                ));
            }
        });
        puts.buffered(CONCURRENCY).count().await;
    }
}
