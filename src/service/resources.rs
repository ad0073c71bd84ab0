//! Reads, changes, deletes and lists resources.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use ratequeue_limiter::{
    Command, DeleteResource, NamePattern, Refusal, Reply, ResourceName, ResourceView,
};
use ratequeue_raft::{Applied, Group, SubmitError};

use super::error::{Cause, ServiceError};
use super::relay::REPLY_TIMEOUT;
use super::router::{RequestKind, Router, decided};
use super::{RequestContext, Routed, Service};
use crate::node::peer_calls::{PeerAnswer, PeerCall, RegionPage};
use crate::node::slow_reads::PIECE;
use crate::node::{Member, Node};

/// Longest time that a delete waits for its name to be freed in the catalog.
const FREE_NAME_WAIT: Duration = Duration::from_secs(1);

/// A query for one page of the resources of all regions.
#[derive(Debug, Clone)]
pub struct ResourceQuery {
    pub after: Option<ResourceName>,
    /// The page size.
    pub max: usize,
    /// If set, only names that match one of these patterns.
    pub readable: Option<Vec<NamePattern>>,
}

/// Resources of all regions, in name order.
#[derive(Debug)]
pub struct ResourcePage {
    /// Each resource with its placement.
    pub items: Vec<(ResourceView, String)>,
    /// Another page follows.
    pub more: bool,
    /// Regions that did not respond.
    pub unreachable: Vec<String>,
}

impl Service {
    /// Reads a resource linearizably.
    ///
    /// # Errors
    /// The resource does not exist.
    pub async fn get(
        &self,
        name: &ResourceName,
        context: &RequestContext,
    ) -> Result<Routed<ResourceView>, ServiceError> {
        let router = Router::new(&self.node, context, RequestKind::Read)?;
        let read = async |group: Group| {
            group.read_barrier().await?;
            let view = group.read_now(|state, now| state.resource_at(name, now));
            Ok((view.ok_or_else(|| ServiceError::resource_not_found(name))?, None))
        };
        router.by_resource(name, read).await
    }

    /// Patches, pauses or resumes a resource. `placement` is the one that the client expects.
    ///
    /// # Errors
    /// The resource does not exist, has another placement, or would become invalid.
    pub async fn change(
        &self,
        resource: &ResourceName,
        command: Command,
        placement: Option<&str>,
        context: &RequestContext,
    ) -> Result<Routed<Arc<ResourceView>>, ServiceError> {
        let router = Router::new(&self.node, context, RequestKind::Patch)?;
        let change = async |group: Group| {
            if let Some(wanted) = placement.filter(|wanted| *wanted != group.name()) {
                return Err(placement_conflict(&group, resource, wanted).await);
            }
            let applied = group.submit(command.clone()).await?;
            let (reply, index) = decided(applied).map_err(|refused| refused.about(resource))?;
            let Reply::Patched(view) = reply else { return Err(ServiceError::unexpected_reply()) };
            Ok((view, index))
        };
        router.change_resource(resource, change).await
    }

    /// Deletes a resource and frees its name. The operation completes even if the client
    /// disconnects.
    ///
    /// # Errors
    /// The resource does not exist or has another version.
    pub async fn delete(
        &self,
        delete: DeleteResource,
        context: &RequestContext,
    ) -> Result<Routed<()>, ServiceError> {
        let resource = &delete.resource;
        let router = Router::new(&self.node, context, RequestKind::Delete)?;
        let handle = async |group: Group| {
            let deleting = tokio::spawn(delete_at(Arc::clone(&self.node), group, delete.clone()));
            let applied = deleting.await.unwrap_or(Err(SubmitError::UnknownOutcome))?;
            let (reply, index) = decided(applied).map_err(|refused| refused.about(resource))?;
            let Reply::Deleted = reply else { return Err(ServiceError::unexpected_reply()) };
            Ok(((), index))
        };
        router.change_resource(resource, handle).await
    }

    /// Lists the resources of all regions. `render` builds the response on the thread that reads
    /// the page.
    ///
    /// # Errors
    /// Too many lists are queued.
    pub async fn list_resources<T: Send + 'static>(
        &self,
        query: ResourceQuery,
        render: impl FnOnce(ResourcePage) -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        let member = self.node.joined_member()?;
        let asked = member.regions.others().into_iter();
        let asked = asked.map(async |region| (page_at(member, &region, &query).await, region));
        let others = futures::future::join_all(asked).await;

        let groups = member.groups().map(Group::clone);
        Ok(self.node.lists.run(move || render(page(&groups, others, &query))).await?)
    }

    /// Lists the resources of this node's region.
    ///
    /// # Errors
    /// Too many lists are queued.
    pub async fn list_region(&self, query: ResourceQuery) -> Result<RegionPage, ServiceError> {
        let region = self.node.joined_member()?.region.clone();
        let read = move || {
            let mut items = resources_of(&region, &query);
            let more = items.len() > query.max;
            items.truncate(query.max);
            RegionPage { items, more }
        };
        Ok(self.node.lists.run(read).await?)
    }
}

/// Checks linearizably whether a resource exists in a local group.
///
/// # Errors
/// The group is unavailable.
pub async fn exists_in(group: &Group, resource: &ResourceName) -> Result<bool, SubmitError> {
    group.read_barrier().await?;
    Ok(group.read(|state| state.has_resource(resource)))
}

/// Builds the error for a patch that names a different placement.
async fn placement_conflict(group: &Group, resource: &ResourceName, wanted: &str) -> ServiceError {
    match exists_in(group, resource).await {
        Ok(true) => {
            let (here, wanted) = (group.name().to_owned(), wanted.to_owned());
            ServiceError::from(Cause::LivesElsewhere { here, wanted }).about(resource)
        }
        Ok(false) => ServiceError::resource_not_found(resource),
        Err(error) => error.into(),
    }
}

async fn delete_at(
    node: Arc<Node>,
    group: Group,
    delete: DeleteResource,
) -> Result<Applied, SubmitError> {
    let resource = delete.resource.clone();
    let applied = group.submit(Command::DeleteResource(delete)).await?;
    if matches!(applied.outcome, Ok(Reply::Deleted) | Err(Refusal::ResourceNotFound)) {
        let freeing = tokio::spawn(async move {
            if let Some(member) = node.member() {
                member.try_release_name(&resource).await;
            }
        });
        // The resource is already deleted. Its name is freed at once unless the global group is
        // unavailable.
        let _ = tokio::time::timeout(FREE_NAME_WAIT, freeing).await;
    }
    Ok(applied)
}

/// Merges the local resources with the pages of the other regions.
fn page(
    groups: &[Group],
    others: Vec<(Option<RegionPage>, String)>,
    query: &ResourceQuery,
) -> ResourcePage {
    let mut items: Vec<(ResourceView, String)> = Vec::new();
    let (mut more, mut unreachable) = (false, Vec::new());
    for group in groups {
        let views = resources_of(group, query);
        items.extend(views.into_iter().map(|view| (view, group.name().to_owned())));
    }
    for (page, region) in others {
        match page {
            Some(page) => {
                more |= page.more;
                items.extend(page.items.into_iter().map(|view| (view, region.clone())));
            }
            None => unreachable.push(region),
        }
    }

    items.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
    more |= items.len() > query.max;
    items.truncate(query.max);
    ResourcePage { items, more, unreachable }
}

/// Reads up to `max + 1` matching resources of a group in name order. They are read in chunks, so
/// the result is not a snapshot.
fn resources_of(group: &Group, query: &ResourceQuery) -> Vec<ResourceView> {
    let ResourceQuery { after, max, readable } = query;
    let is_readable = |view: &ResourceView| {
        let covers = |pattern: &NamePattern| pattern.covers(view.name.as_str());
        readable.as_ref().is_none_or(|patterns| patterns.iter().any(covers))
    };

    let mut items = Vec::new();
    let mut from = after.clone().map_or(Bound::Unbounded, Bound::Excluded);
    while items.len() <= *max {
        if let Some(patterns) = readable {
            let Some(next) = first_covered(from, patterns) else { break };
            from = next;
        }
        let len = PIECE.min(max + 1 - items.len());
        let chunk = group.read_now(|state, now| state.resources_at(from.as_ref(), len, now));
        let Some(last) = chunk.last() else { break };
        from = Bound::Excluded(last.name.clone());
        items.extend(chunk.into_iter().filter(is_readable));
    }
    items
}

/// Skips ahead to the first name that one of the patterns can match. Returns `None` if there is
/// none.
fn first_covered(
    from: Bound<ResourceName>,
    patterns: &[NamePattern],
) -> Option<Bound<ResourceName>> {
    let at = match &from {
        Bound::Included(name) | Bound::Excluded(name) => name.as_str(),
        Bound::Unbounded => "",
    };
    if patterns.iter().any(|pattern| at.starts_with(pattern.prefix())) {
        return Some(from);
    }
    let next = patterns.iter().map(NamePattern::prefix).filter(|prefix| *prefix > at).min()?;
    // A prefix such as `..` is not a valid name, but can start one.
    Some(ResourceName::new(next).map_or(from, Bound::Included))
}

/// Requests the page from another region.
async fn page_at(member: &Member, region: &str, query: &ResourceQuery) -> Option<RegionPage> {
    let max = u32::try_from(query.max).unwrap_or(u32::MAX);
    let (after, readable) = (query.after.clone(), query.readable.clone());
    let call = PeerCall::Resources { after, max, readable };
    match member.regions.call_region(region, &call, REPLY_TIMEOUT).await {
        Ok(PeerAnswer::Resources(page)) => Some(page),
        Ok(_) | Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn names_that_no_pattern_covers_are_passed_over() {
        let patterns = ["b*", "d-*-x", "f"].map(|text| NamePattern::new(text).unwrap());
        let name = |text: &str| ResourceName::new(text).unwrap();
        let next = |at: &str| first_covered(Bound::Excluded(name(at)), &patterns);

        assert_eq!(first_covered(Bound::Unbounded, &patterns), Some(Bound::Included(name("b"))));
        assert_eq!(next("a"), Some(Bound::Included(name("b"))));
        assert_eq!(next("b7"), Some(Bound::Excluded(name("b7"))));
        assert_eq!(next("c"), Some(Bound::Included(name("d-"))));
        assert_eq!(next("d-1"), Some(Bound::Excluded(name("d-1"))));
        assert_eq!(next("e"), Some(Bound::Included(name("f"))));
        assert_eq!(next("g"), None);
    }
}
