//! Lists the present state of the resources of all regions, filtered and sorted.
//!
//! Each placement computes its own first page from its current state, and the serving node merges
//! them. A placement that cannot prove that its state is current contributes only the names that the
//! catalog has reserved for it. A row therefore has current figures, or none.

mod query;
mod scan;

use std::sync::Arc;

use futures::future::join_all;
use ratequeue_api::overview::Overview;
use ratequeue_raft::{Group, SubmitError};

pub use self::query::{OverviewQuery, OverviewSort, OverviewState};
use super::error::ServiceError;
use super::router::{RequestKind, Router};
use super::{RequestContext, Service};
use crate::cluster::response_timeout;
use crate::node::peer_calls::Verdict;

impl Service {
    /// Returns one page of the overview.
    ///
    /// # Errors
    /// The region does not exist, or too many lists are queued.
    pub async fn overview(
        &self,
        query: OverviewQuery,
        context: &RequestContext,
    ) -> Result<Overview, ServiceError> {
        let (member, query) = (self.node.joined_member()?, Arc::new(query));
        if context.is_relayed {
            // After an error, the relaying node tries another node of this region.
            self.confirm_current(&member.region).await?;
            return self.overview_of(&member.region, &query).await;
        }
        let places = match &query.region {
            Some(region) => member.check_region(region).map(|()| vec![region.clone()])?,
            None => member.places(),
        };
        let part = async |place: String| {
            let known = match member.group_of(&place) {
                Some(group) if self.confirm_current(group).await.is_ok() => {
                    Some(self.overview_of(group, &query).await?)
                }
                Some(_) => None,
                None => self.relay_overview(&place, context).await,
            };
            if let Some(known) = known {
                return Ok(known);
            }
            let (catalog, query) = (member.global.clone(), Arc::clone(&query));
            let names = move || scan::names_only(&catalog, &place, &query);
            Ok::<_, ServiceError>(self.node.lists.run(names).await?)
        };
        let parts = join_all(places.into_iter().map(part)).await;
        Ok(merge(parts.into_iter().collect::<Result<_, _>>()?, query.max))
    }

    /// Waits briefly until this node has applied everything that a group has decided.
    async fn confirm_current(&self, group: &Group) -> Result<(), SubmitError> {
        // A barrier would wait for an election.
        group.leader().ok_or(SubmitError::NoQuorum)?;
        let barrier = tokio::time::timeout(response_timeout(&self.node), group.read_barrier());
        barrier.await.unwrap_or(Err(SubmitError::NoQuorum))
    }

    async fn overview_of(
        &self,
        group: &Group,
        query: &Arc<OverviewQuery>,
    ) -> Result<Overview, ServiceError> {
        let (node, group, query) = (Arc::clone(&self.node), group.clone(), Arc::clone(query));
        Ok(self.node.lists.run(move || scan::current(&group, &node.stats, &query)).await?)
    }

    async fn relay_overview(&self, region: &str, context: &RequestContext) -> Option<Overview> {
        let router = Router::new(&self.node, context, RequestKind::Read).ok()?;
        let relaying = tokio::time::timeout(response_timeout(&self.node), router.relay(region));
        let relayed = relaying.await.ok()?.ok().filter(|it| it.verdict == Verdict::Done)?;
        serde_json::from_slice(&relayed.reply.body).ok()
    }
}

fn merge(parts: Vec<Overview>, max: usize) -> Overview {
    let (mut all, mut more) = (Overview::default(), false);
    for part in parts {
        more |= part.next_cursor.is_some();
        all.matching += part.matching;
        all.items.extend(part.items);
        all.placements.extend(part.placements);
    }
    all.items.sort_unstable_by(|one, other| one.cursor.cmp(&other.cursor));
    more |= all.items.len() > max;
    all.items.truncate(max);
    all.next_cursor = all.items.last().filter(|_| more).map(|row| row.cursor.clone());
    all
}
