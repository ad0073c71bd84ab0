//! Reading leases, statistics and daily usage.

use serde::de::DeserializeOwned;

use super::resources::resource_path;
use super::{Client, ClientError, param};
use crate::daily::{DailyUsage, UsageFilter, UsageList};
use crate::lease::{Lease, LeaseState};
use crate::path;
use crate::resource::List;

impl Client {
    /// Returns per-second statistics of the last minute, as one node saw them, for the `limit`
    /// resources with the longest queues. `region` is a region or `global`; without it, both groups
    /// of that node are included.
    /// `T` is typically [`crate::detail::SeriesDetail`].
    pub async fn last_minute_as<T: DeserializeOwned>(
        &self,
        region: Option<&str>,
        limit: u64,
    ) -> Result<T, ClientError> {
        self.get(&format!("/v1/stats?range=1m&limit={limit}{}", param("region", region))).await
    }

    /// Returns the current statistics of a resource, as one node sees them.
    /// `T` is typically [`crate::detail::StatsDetail`].
    pub async fn stats_as<T: DeserializeOwned>(&self, resource: &str) -> Result<T, ClientError> {
        self.get(&resource_path(resource, "/stats")).await
    }

    /// Returns one page of usage, ordered by resource, lane and day. Daily rows need `usage_days`,
    /// and monthly rows need prices. A page that has a `next_cursor` may be short or empty.
    pub async fn daily_usage(
        &self,
        filter: &UsageFilter,
        limit: u64,
        cursor: Option<&str>,
    ) -> Result<List<DailyUsage>, ClientError> {
        let UsageList { items, next_cursor, unreachable, .. } =
            self.usage_page(filter, limit, cursor).await?;
        Ok(List { items, next_cursor, unreachable })
    }

    /// Like [`Client::daily_usage`], with the page's warnings about missing usage.
    pub async fn usage_page(
        &self,
        filter: &UsageFilter,
        limit: u64,
        cursor: Option<&str>,
    ) -> Result<UsageList, ClientError> {
        let UsageFilter { prefix, lane, from, to, period } = filter;
        let filters =
            [("prefix", prefix), ("lane", lane), ("from", from), ("to", to), ("period", period)];
        let filters = filters.map(|(name, value)| param(name, value.as_deref())).concat();
        self.get(&format!("/v1/usage?limit={limit}{filters}{}", param("cursor", cursor))).await
    }

    /// Returns one page of a resource's leases: held leases first, then the queue. `state` filters
    /// by `Held` or `Waiting`.
    pub async fn leases(
        &self,
        resource: &str,
        state: Option<LeaseState>,
        limit: u64,
        cursor: Option<&str>,
    ) -> Result<List<Lease>, ClientError> {
        self.leases_as(resource, state, limit, cursor).await
    }

    /// Like [`Client::leases`], with each lease parsed as `T`.
    pub async fn leases_as<T: DeserializeOwned>(
        &self,
        resource: &str,
        state: Option<LeaseState>,
        limit: u64,
        cursor: Option<&str>,
    ) -> Result<List<T>, ClientError> {
        self.leases_matching(resource, state, None, limit, cursor).await
    }

    /// Like [`Client::leases_as`], restricted to one lane. A page that has a `next_cursor` may then
    /// be short or empty.
    pub async fn leases_matching<T: DeserializeOwned>(
        &self,
        resource: &str,
        state: Option<LeaseState>,
        lane: Option<&str>,
        limit: u64,
        cursor: Option<&str>,
    ) -> Result<List<T>, ClientError> {
        let state = match state {
            Some(LeaseState::Held) => "&state=held",
            Some(LeaseState::Waiting) => "&state=waiting",
            Some(_) | None => "",
        };
        let (lane, cursor) = (param("lane", lane), param("cursor", cursor));
        let query = format!("/leases?limit={limit}{state}{lane}{cursor}");
        self.get(&resource_path(resource, &query)).await
    }

    /// Returns a lease in any state. The server counts this as a keepalive from its client.
    pub async fn lease(&self, id: &str) -> Result<Lease, ClientError> {
        self.lease_as(id).await
    }

    /// Like [`Client::lease`], parsed as `T`.
    pub async fn lease_as<T: DeserializeOwned>(&self, id: &str) -> Result<T, ClientError> {
        self.get(&format!("/v1/leases/{}", path::segment(id))).await
    }
}
