//! Finds the fullest and the paused instances of a template.
//!
//! An idle tenant appears in no statistics, so this takes a scan of every name under the template.
//! Scans have their own queue, so that a long one delays no list, and equal requests share one result
//! for ten seconds.
//!
//! Pages follow the ranking of one scan, because a tenant whose usage grows could pass the cursor
//! between two scans. If that scan cannot serve a page, the listing starts again in name order, which
//! needs no state. It then repeats entries, but misses none, and ends whichever nodes serve it.

mod scan;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ratequeue_limiter::{Action, ResourceName};
use ratequeue_raft::Group;

pub use self::scan::Examined;
use self::scan::{Instances, Lists, Scan};
use super::error::ServiceError;
use super::router::{Attempt, RequestKind, Router};
use super::{RequestContext, Service};
use crate::node::slow_reads::{NotRead, SlowReadQueue};

/// The time for which the result of a scan is reused.
const FRESH_FOR: Duration = Duration::from_secs(10);
/// Maximum number of results that are kept.
const RESULTS_MAX: usize = 64;

/// The start of a page other than the first.
#[derive(Debug, Clone)]
pub enum StatsCursor {
    /// An offset in both lists of a scan.
    Ranked { scan: u64, offset: usize },
    /// The last name of the previous page, in name order.
    After(ResourceName),
}

/// A request for one page.
#[derive(Debug)]
pub struct StatsQuery {
    pub min_utilization: f64,
    pub cursor: Option<StatsCursor>,
    /// Maximum number of entries in each list.
    pub max: usize,
}

/// One page, with the scan that has its counts.
#[derive(Debug)]
pub struct StatsPage {
    pub scan: Arc<Scan>,
    pub lists: Lists,
    pub next: Option<StatsCursor>,
}

/// The last result of a scan. It is locked while a scan runs.
type Slot = Arc<tokio::sync::Mutex<Option<Arc<Scan>>>>;

/// The group, the template, the log index of its definition, and the bits of the minimum utilization.
/// A change of the template therefore starts a new scan.
type Key = (String, ResourceName, u64, u64);

/// The queue of scans, and their recent results.
#[derive(Debug)]
pub struct Scans {
    queue: SlowReadQueue,
    results: Mutex<BTreeMap<Key, Slot>>,
}

impl Default for Scans {
    fn default() -> Self {
        Self { queue: SlowReadQueue::new(Duration::ZERO), results: Mutex::default() }
    }
}

impl Scans {
    /// `index` is the log index of the template's definition.
    async fn page(
        &self,
        instances: Instances,
        index: u64,
        query: &StatsQuery,
    ) -> Result<StatsPage, NotRead> {
        let (scan, max) = (self.recent(instances.clone(), index).await?, query.max);
        let (offset, after) = match query.cursor.clone() {
            None => (Some(0), None),
            Some(StatsCursor::Ranked { scan: id, offset }) => {
                ((id == scan.id).then_some(offset), None)
            }
            Some(StatsCursor::After(name)) => (None, Some(name)),
        };
        if let Some((lists, next)) = offset.and_then(|offset| scan.page(offset, max)) {
            let next = next.map(|offset| StatsCursor::Ranked { scan: scan.id, offset });
            return Ok(StatsPage { scan, lists, next });
        }
        let (lists, last) = self.queue.run(move || instances.by_name(after, max)).await?;
        Ok(StatsPage { scan, lists, next: last.map(StatsCursor::After) })
    }

    async fn recent(&self, instances: Instances, index: u64) -> Result<Arc<Scan>, NotRead> {
        let Instances { group, template, min_utilization, .. } = &instances;
        let key = (group.name().to_owned(), template.clone(), index, min_utilization.to_bits());
        let mut last = self.slot(key).lock_owned().await;
        if let Some(scan) = last.as_ref().filter(|scan| is_fresh(scan)) {
            return Ok(Arc::clone(scan));
        }
        // The scan stores its own result, which therefore survives a client that disconnects.
        self.queue.run(move || Arc::clone(last.insert(Arc::new(instances.scan())))).await
    }

    fn slot(&self, key: Key) -> Slot {
        let mut results = self.results.lock();
        results.retain(|_, slot| {
            Arc::strong_count(slot) > 1
                || slot.try_lock().is_ok_and(|last| last.as_deref().is_some_and(is_fresh))
        });
        if results.len() >= RESULTS_MAX && !results.contains_key(&key) {
            results.pop_first();
        }
        Arc::clone(results.entry(key).or_default())
    }
}

fn is_fresh(scan: &Scan) -> bool {
    scan.ended.elapsed() < FRESH_FOR
}

impl Service {
    /// Returns a page of a template's stats, from this node's replica or from the template's region.
    ///
    /// # Errors
    /// The template does not exist, the caller may not read all its names, or too many scans are
    /// queued.
    pub async fn template_stats(
        &self,
        name: &ResourceName,
        query: &StatsQuery,
        context: &RequestContext,
    ) -> Attempt<StatsPage> {
        let router = Router::new(&self.node, context, RequestKind::Read)?;
        let read = async |group: Group| {
            group.read_barrier().await?;
            let not_found = || ServiceError::resource_not_found(name);
            let view = group.read(|state| state.resource(name)).ok_or_else(not_found)?;
            let (pattern, min_utilization) = (view.reach(), query.min_utilization);
            context.caller.check_all(Action::Read, &pattern)?;
            let instances = Instances { group, template: view.name, pattern, min_utilization };
            Ok((self.scans.page(instances, view.effective_index, query).await?, None))
        };
        self.keep_resource_in_region(name, router.by_resource(name, read).await)
    }
}
