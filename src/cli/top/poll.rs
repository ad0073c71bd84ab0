//! Periodic polling of the nodes.

use std::time::{Duration, Instant};

use futures::stream::{self, BoxStream, Stream, StreamExt};
use ratequeue_api::client::{Client, ClientError};
use ratequeue_api::cluster::{ClusterView, NodeStanding};
use ratequeue_api::series::StatsSeries;
use ratequeue_api::watch::ResourceStats;
use ratequeue_api::{Lease, LeaseState, List, ResourceView};

const INTERVAL: Duration = Duration::from_secs(1);
const INVENTORY_INTERVAL: Duration = Duration::from_secs(5);
/// Requests take at most 1/n of the time, which bounds the load from many resources.
const DUTY_CYCLE: u32 = 5;
const INTERVAL_MAX: Duration = Duration::from_secs(15);
/// Maximum number of resources shown. A node keeps series for as many.
const RESOURCES_MAX: u64 = 1_000;
/// Maximum number of waiters, and of holders, shown.
const LEASES_MAX: u64 = 100;

/// The state of the cluster and its resources.
#[derive(Debug, Clone)]
pub struct Overview {
    pub cluster: ClusterView,
    pub series: StatsSeries,
}

impl Overview {
    /// Returns the regions whose resources are not included.
    pub fn omitted_regions(&self) -> Vec<&str> {
        let regions = self.cluster.regions.keys().map(String::as_str);
        regions.filter(|region| !self.series.index.contains_key(*region)).collect()
    }

    /// Returns a note about the omitted regions, if there are any.
    pub fn omission(&self) -> Option<String> {
        let regions = self.omitted_regions().join(", ");
        (!regions.is_empty())
            .then(|| format!("Not shown: resources in {regions}. Use --region NAME."))
    }
}

/// Data that changes rarely.
#[derive(Debug, Clone, Default)]
pub struct Inventory {
    pub nodes: Vec<NodeStanding>,
    pub resources: Vec<ResourceView>,
}

/// Everything shown about one resource.
#[derive(Debug, Clone)]
pub struct Detail {
    pub resource: ResourceView,
    pub stats: ResourceStats,
    pub waiting: List<Lease>,
    pub held: List<Lease>,
}

/// The result of a poll.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "there are a few polls a second")]
pub enum Update {
    Overview(Result<Overview, ClientError>),
    Inventory(Result<Inventory, ClientError>),
    /// The detail of the named resource, or `None` if it does not exist.
    Detail(String, Result<Option<Detail>, ClientError>),
}

/// The client and region to poll.
#[derive(Debug, Clone)]
pub struct Source {
    pub client: Client,
    pub region: Option<String>,
}

impl Source {
    pub async fn overview(&self) -> Result<Overview, ClientError> {
        let (cluster, series) = tokio::try_join!(
            self.client.cluster(),
            self.client.last_minute(self.region.as_deref(), RESOURCES_MAX)
        )?;
        Ok(Overview { cluster, series })
    }

    pub async fn inventory(&self) -> Result<Inventory, ClientError> {
        let (nodes, resources) =
            tokio::try_join!(self.client.nodes(), self.client.resources(RESOURCES_MAX, None))?;
        Ok(Inventory { nodes: nodes.items, resources: resources.items })
    }

    async fn detail(&self, name: &str) -> Result<Option<Detail>, ClientError> {
        let Some(resource) = self.client.resource(name).await? else { return Ok(None) };
        let leases = |state| self.client.leases(name, Some(state), LEASES_MAX, None);
        let (stats, waiting, held) = tokio::try_join!(
            self.client.stats(name),
            leases(LeaseState::Waiting),
            leases(LeaseState::Held)
        )?;
        Ok(Some(Detail { resource, stats, waiting, held }))
    }

    /// Polls the overview and the inventory.
    pub fn updates(&self) -> BoxStream<'static, Update> {
        let source = self.clone();
        let overviews = poll_every(INTERVAL, move || {
            let source = source.clone();
            async move { source.overview().await }
        });
        let source = self.clone();
        let inventory = poll_every(INVENTORY_INTERVAL, move || {
            let source = source.clone();
            async move { source.inventory().await }
        });
        stream::select(overviews.map(Update::Overview), inventory.map(Update::Inventory)).boxed()
    }

    /// Polls one resource.
    pub fn detail_updates(&self, name: &str) -> BoxStream<'static, Update> {
        let (source, name) = (self.clone(), name.to_owned());
        let polled = name.clone();
        let updates = poll_every(INTERVAL, move || {
            let (source, name) = (source.clone(), polled.clone());
            async move { source.detail(&name).await }
        });
        updates.map(move |update| Update::Detail(name.clone(), update)).boxed()
    }
}

/// Fetches at once, and then at intervals that grow when responses are slow. A failure is retried
/// soon.
fn poll_every<T, F>(
    pause: Duration,
    mut fetch: impl FnMut() -> F + Send,
) -> impl Stream<Item = Result<T, ClientError>> + Send
where
    F: Future<Output = Result<T, ClientError>> + Send,
{
    stream::unfold(Duration::ZERO, move |due| {
        let request = fetch();
        async move {
            tokio::time::sleep(due).await;
            let start = Instant::now();
            let update = request.await;
            let due = match &update {
                Ok(_) => pause.max((start.elapsed() * DUTY_CYCLE).min(INTERVAL_MAX)),
                Err(_) => INTERVAL,
            };
            Some((update, due))
        }
    })
}
