//! Requests about leases, statistics and daily usage.

use std::time::Duration;

use reqwest::Method;

use super::attempt::TimeShare;
use super::resources::resource_path;
use super::{Client, ClientError, param};
use crate::daily::{DailyUsage, UsageDeletion, UsageFilter, UsageList};
use crate::lease::{Lease, LeaseState};
use crate::path;
use crate::resource::List;
use crate::series::StatsSeries;
use crate::watch::ResourceStats;

/// The time for which a node works on one request that deletes usage, with its last step.
const DELETION_TIME: Duration = Duration::from_secs(3);

impl Client {
    /// Returns per-second statistics of the last minute, as one node saw them, for the `limit`
    /// resources with the longest queues. `region` is a region or `global`; without it, both groups
    /// of that node are included.
    pub async fn last_minute(
        &self,
        region: Option<&str>,
        limit: u64,
    ) -> Result<StatsSeries, ClientError> {
        self.get(&format!("/v1/stats?range=1m&limit={limit}{}", param("region", region))).await
    }

    /// Returns the current statistics of a resource, as one node sees them.
    pub async fn stats(&self, resource: &str) -> Result<ResourceStats, ClientError> {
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
        let UsageFilter { prefix, lane, from, to, period, placement } = filter;
        let filters = [
            ("prefix", prefix),
            ("lane", lane),
            ("from", from),
            ("to", to),
            ("period", period),
            ("placement", placement),
        ];
        let filters = filters.map(|(name, value)| param(name, value.as_deref())).concat();
        self.get(&format!("/v1/usage?limit={limit}{filters}{}", param("cursor", cursor))).await
    }

    /// Deletes the usage of a placement that passes a filter, or only counts it. Omitted dates
    /// exclude no day, and `period` is ignored. Repeat the call with each `next_cursor`.
    pub async fn delete_usage(
        &self,
        placement: &str,
        filter: &UsageFilter,
        dry_run: bool,
        cursor: Option<&str>,
    ) -> Result<UsageDeletion, ClientError> {
        let UsageFilter { prefix, lane, from, to, period: _, placement: _ } = filter;
        let filters = [("prefix", prefix), ("lane", lane), ("from", from), ("to", to)];
        let filters = filters.map(|(name, value)| param(name, value.as_deref())).concat();
        let (placement, cursor) = (param("placement", Some(placement)), param("cursor", cursor));
        let path = format!("/v1/usage?dry_run={dry_run}{placement}{filters}{cursor}");
        self.call_with::<(), _>(TimeShare::Half, DELETION_TIME, Method::DELETE, &path, None).await
    }

    /// Returns the statistics of the last hour for one global resource, as one node saw them.
    pub async fn global_hour(&self, resource: &str) -> Result<StatsSeries, ClientError> {
        self.series(resource, "global", "1h").await
    }

    /// Returns the time series of a resource over a range such as `24h`, as one node saw them.
    /// `placement` is its region or `global`.
    pub async fn series(
        &self,
        resource: &str,
        placement: &str,
        range: &str,
    ) -> Result<StatsSeries, ClientError> {
        let query = [("range", range), ("region", placement), ("resource", resource)];
        let query = query.map(|(name, value)| param(name, Some(value))).concat();
        self.get(&format!("/v1/stats?{}", query.trim_start_matches('&'))).await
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
        self.leases_matching(resource, state, None, limit, cursor).await
    }

    /// Like [`Client::leases`], restricted to one lane. A page that has a `next_cursor` may then
    /// be short or empty.
    pub async fn leases_matching(
        &self,
        resource: &str,
        state: Option<LeaseState>,
        lane: Option<&str>,
        limit: u64,
        cursor: Option<&str>,
    ) -> Result<List<Lease>, ClientError> {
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
        self.get(&format!("/v1/leases/{}", path::segment(id))).await
    }

    /// Returns only the id, the resource and the state of a lease. That may be another key's, if this
    /// one can acquire the same resource.
    pub async fn lease_state(&self, id: &str) -> Result<Lease, ClientError> {
        self.get(&format!("/v1/leases/{}?state_only=true", path::segment(id))).await
    }
}
