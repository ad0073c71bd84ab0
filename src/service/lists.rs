//! Lists the resources or templates of all regions in name order.
//!
//! Each group is read in chunks, so a page is not a snapshot.

use std::ops::Bound;

use futures::future::join_all;
use ratequeue_limiter::{NamePattern, ResourceName, ResourceView};
use ratequeue_raft::Group;

use super::error::ServiceError;
use super::relay::REPLY_TIMEOUT;
use super::{Service, template_view};
use crate::auth::includes;
use crate::node::Member;
pub use crate::node::peer_calls::{PageQuery, ResourceQuery};
use crate::node::peer_calls::{PeerAnswer, PeerCall, RegionPage, TemplateView};
use crate::node::slow_reads::PIECE;

/// Items of all regions, in name order.
#[derive(Debug)]
pub struct Page<T> {
    /// Each item with its placement.
    pub items: Vec<(T, String)>,
    /// Another page follows.
    pub more: bool,
    /// Regions that did not respond.
    pub unreachable: Vec<String>,
}

/// The page of a placement, or `None` if it did not respond.
pub(super) type Part<T> = (Option<RegionPage<T>>, String);

impl Service {
    /// Lists the resources of all regions. `render` builds the response on the thread that reads
    /// the page.
    ///
    /// # Errors
    /// Too many lists are queued.
    pub async fn list_resources<T: Send + 'static>(
        &self,
        query: ResourceQuery,
        render: impl FnOnce(Page<ResourceView>) -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        let member = self.node.joined_member()?;
        let call = PeerCall::Matching(query.clone());
        let page =
            |answer| if let PeerAnswer::Resources(page) = answer { Some(page) } else { None };
        let mut parts = ask_other_regions(member, &call, page).await;

        member.region.refresh().await;
        let groups = member.groups().map(Group::clone);
        let read = move || {
            let part = |group: Group| (Some(resources_of(&group, &query)), group.name().to_owned());
            parts.extend(groups.map(part));
            render(merge(parts, query.page.max, |view| &view.name))
        };
        Ok(self.node.lists.run(read).await?)
    }

    /// Like [`Service::list_resources`], for templates.
    ///
    /// # Errors
    /// Too many lists are queued.
    pub async fn list_templates<T: Send + 'static>(
        &self,
        query: PageQuery,
        render: impl FnOnce(Page<TemplateView>) -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        let member = self.node.joined_member()?;
        let page =
            |answer| if let PeerAnswer::Templates(page) = answer { Some(page) } else { None };
        let mut parts = ask_other_regions(member, &PeerCall::Templates(query.clone()), page).await;

        member.region.refresh().await;
        let groups = member.groups().map(Group::clone);
        let read = move || {
            let part = |group: Group| (Some(templates_of(&group, &query)), group.name().to_owned());
            parts.extend(groups.map(part));
            render(merge(parts, query.max, |template| &template.view.name))
        };
        Ok(self.node.lists.run(read).await?)
    }

    /// Lists the resources of this node's region.
    ///
    /// # Errors
    /// Too many lists are queued.
    pub async fn region_resources(&self, query: ResourceQuery) -> Result<RegionPage, ServiceError> {
        let region = self.node.joined_member()?.region.clone();
        region.refresh().await;
        Ok(self.node.lists.run(move || resources_of(&region, &query)).await?)
    }

    /// Lists the templates of this node's region.
    ///
    /// # Errors
    /// Too many lists are queued.
    pub async fn region_templates(
        &self,
        query: PageQuery,
    ) -> Result<RegionPage<TemplateView>, ServiceError> {
        let region = self.node.joined_member()?.region.clone();
        region.refresh().await;
        Ok(self.node.lists.run(move || templates_of(&region, &query)).await?)
    }
}

pub(super) async fn ask_other_regions<T>(
    member: &Member,
    call: &PeerCall,
    page: fn(PeerAnswer) -> Option<T>,
) -> Vec<(Option<T>, String)> {
    ask_regions(member, member.regions.others().into_iter().collect(), call, page).await
}

/// Like [`ask_other_regions`], for some of them.
pub(super) async fn ask_regions<T>(
    member: &Member,
    regions: Vec<String>,
    call: &PeerCall,
    page: fn(PeerAnswer) -> Option<T>,
) -> Vec<(Option<T>, String)> {
    let ask = async |region: String| {
        let answer = member.regions.call_region(&region, call, REPLY_TIMEOUT).await;
        (answer.ok().and_then(page), region)
    };
    join_all(regions.into_iter().map(ask)).await
}

fn merge<T>(parts: Vec<Part<T>>, max: usize, name: fn(&T) -> &ResourceName) -> Page<T> {
    let mut all = Page { items: Vec::new(), more: false, unreachable: Vec::new() };
    for (page, placement) in parts {
        match page {
            Some(page) => {
                all.more |= page.more;
                all.items.extend(page.items.into_iter().map(|item| (item, placement.clone())));
            }
            None => all.unreachable.push(placement),
        }
    }
    all.items.sort_by(|(a, _), (b, _)| name(a).cmp(name(b)));
    all.more |= all.items.len() > max;
    all.items.truncate(max);
    all
}

/// Builds a page from items that include one more than `max` if another page follows.
pub(super) fn cut<T>(mut items: Vec<T>, max: usize) -> RegionPage<T> {
    let more = items.len() > max;
    items.truncate(max);
    RegionPage { items, more }
}

fn resources_of(group: &Group, query: &ResourceQuery) -> RegionPage {
    let PageQuery { after, max, readable } = &query.page;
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
        let (chunk, last) = group.read_now(|state, now| {
            state.resources_matching(&query.filter, from.as_ref(), PIECE, now)
        });
        items.extend(chunk.into_iter().filter(is_readable));
        let Some(last) = last else { break };
        from = Bound::Excluded(last);
    }
    cut(items, *max)
}

fn templates_of(group: &Group, query: &PageQuery) -> RegionPage<TemplateView> {
    let is_readable = |view: &ResourceView| {
        let covers = |own| includes(own, &view.reach());
        query.readable.as_ref().is_none_or(|patterns| patterns.iter().any(covers))
    };

    let (mut items, mut after) = (Vec::new(), query.after.clone());
    while items.len() <= query.max {
        let chunk: Vec<_> = group.read(|state| {
            let views = state.templates(after.as_ref(), PIECE).into_iter();
            views.map(|view| template_view(state, view)).collect()
        });
        let Some(last) = chunk.last() else { break };
        after = Some(last.view.name.clone());
        items.extend(chunk.into_iter().filter(|template| is_readable(&template.view)));
    }
    cut(items, query.max)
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn skips_names_that_no_pattern_covers() {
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
