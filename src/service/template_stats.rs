//! Finds the fullest and the paused instances of a template.
//!
//! An idle tenant appears in no statistics, so this takes a scan of every name under the template.
//! A scan locks the state for a few names at a time. Scans have their own queue, so that a long one
//! delays no list, and all requests for a template share one result for ten seconds.

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ratequeue_api::Pause;
use ratequeue_api::caps::PAGE_ITEMS_MAX;
use ratequeue_limiter::{
    Action, LimitUsage, LogTime, NamePattern, ResourceFilter, ResourceName, ResourceView, State,
};
use ratequeue_raft::Group;

use super::error::ServiceError;
use super::router::{Attempt, RequestKind, Router};
use super::{RequestContext, Service, wire_pause};
use crate::node::slow_reads::{NotRead, PIECE, SlowReadQueue};
use crate::telemetry::metrics::Fullness;

/// The time for which the result of a scan is reused.
const FRESH_FOR: Duration = Duration::from_secs(10);
/// Maximum number of results that are kept.
const RESULTS_MAX: usize = 64;
/// Number of names under one lock of the state. Each is read twice.
const CHUNK: usize = PIECE / 2;

/// An instance or an override, with its fullest limit.
#[derive(Debug, Clone)]
pub struct Examined {
    pub name: ResourceName,
    pub is_override: bool,
    pub is_adaptive: bool,
    pub limit: LimitUsage,
    pub paused: Option<Pause>,
    fullness: Fullness,
}

/// The result of a scan. Each list has at most one page.
#[derive(Debug)]
pub struct Scan {
    pub scanned: u64,
    pub nearly_exhausted: u64,
    pub paused_count: u64,
    pub fullest: Vec<Examined>,
    pub paused: Vec<Examined>,
    pub ended: Instant,
}

/// The last result for a template. It is locked while a scan runs.
type Slot = Arc<tokio::sync::Mutex<Option<Arc<Scan>>>>;

/// The queue of scans, and their recent results.
#[derive(Debug)]
pub struct Scans {
    queue: SlowReadQueue,
    /// By group, template and the log index of its definition, so that a change starts a new scan.
    results: Mutex<BTreeMap<(String, ResourceName, u64), Slot>>,
}

impl Default for Scans {
    fn default() -> Self {
        Self { queue: SlowReadQueue::new(Duration::ZERO), results: Mutex::default() }
    }
}

impl Scans {
    async fn of(
        &self,
        group: Group,
        template: &ResourceView,
        pattern: NamePattern,
    ) -> Result<Arc<Scan>, NotRead> {
        let mut last = self.slot(&group, template).lock_owned().await;
        if let Some(scan) = last.as_ref().filter(|scan| scan.is_fresh()) {
            return Ok(Arc::clone(scan));
        }
        // The scan stores its own result, which therefore survives a client that disconnects.
        let name = template.name.clone();
        self.queue
            .run(move || Arc::clone(last.insert(Arc::new(scan(&group, &name, &pattern)))))
            .await
    }

    fn slot(&self, group: &Group, template: &ResourceView) -> Slot {
        let key = (group.name().to_owned(), template.name.clone(), template.effective_index);
        let mut results = self.results.lock();
        results.retain(|_, slot| {
            let has_fresh =
                |last: &Option<Arc<Scan>>| last.as_ref().is_some_and(|it| it.is_fresh());
            Arc::strong_count(slot) > 1 || slot.try_lock().is_ok_and(|last| has_fresh(&last))
        });
        if results.len() >= RESULTS_MAX && !results.contains_key(&key) {
            results.pop_first();
        }
        Arc::clone(results.entry(key).or_default())
    }
}

impl Scan {
    fn is_fresh(&self) -> bool {
        self.ended.elapsed() < FRESH_FOR
    }
}

impl Service {
    /// Returns a recent scan of a template, from this node's replica or from the template's region.
    ///
    /// # Errors
    /// The template does not exist, the caller may not read all its names, or too many scans are
    /// queued.
    pub async fn template_stats(
        &self,
        name: &ResourceName,
        context: &RequestContext,
    ) -> Attempt<Arc<Scan>> {
        let router = Router::new(&self.node, context, RequestKind::Read)?;
        let read = async |group: Group| {
            group.read_barrier().await?;
            let not_found = || ServiceError::resource_not_found(name);
            let template = group.read(|state| state.resource(name)).ok_or_else(not_found)?;
            let pattern = template.reach();
            context.caller.check_all(Action::Read, &pattern)?;
            Ok((self.scans.of(group, &template, pattern).await?, None))
        };
        let attempt = router.by_resource(name, read).await;
        self.keep_resource_in_region(name, super::relay::unless_unknown_route(attempt))
    }
}

fn scan(group: &Group, template: &ResourceName, pattern: &NamePattern) -> Scan {
    let filter = ResourceFilter { prefix: pattern.prefix().to_owned(), ..Default::default() };
    let (mut fullest, mut paused) = (First::new(by_fullness), First::new(by_pause));
    let (mut scanned, mut nearly_exhausted, mut paused_count) = (0, 0, 0);
    let mut from = Some(Bound::Unbounded);
    while let Some(start) = from {
        let (chunk, last) = group.read_now(|state, now| {
            let (views, last) = state.resources_matching(&filter, start.as_ref(), CHUNK, now);
            let own = views.into_iter().filter(|view| belongs_to(template, view, state));
            (own.filter_map(|view| examine(view, state, now)).collect::<Vec<_>>(), last)
        });
        for one in chunk {
            scanned += 1;
            nearly_exhausted += u64::from(one.fullness.is_nearly_exhausted());
            if one.paused.is_some() {
                paused_count += 1;
                paused.add(one.clone());
            }
            if one.limit.used > 0 {
                fullest.add(one);
            }
        }
        from = last.map(Bound::Excluded);
    }
    let (fullest, paused) = (fullest.into_sorted(), paused.into_sorted());
    Scan { scanned, nearly_exhausted, paused_count, fullest, paused, ended: Instant::now() }
}

/// Returns true for an instance of the template, for an override that would become one, and for a
/// resource that has it as its plan.
fn belongs_to(template: &ResourceName, view: &ResourceView, state: &State) -> bool {
    match &view.template {
        _ if view.plan() == Some(template) => true,
        Some(own) => own == template,
        None => state.template_of(&view.name).is_some_and(|above| above.name == *template),
    }
}

fn examine(view: ResourceView, state: &State, now: LogTime) -> Option<Examined> {
    let usage = state.usage(&view.name, now)?;
    let limits = usage.limits.into_iter().map(|limit| (Fullness::of(&limit), limit));
    let (fullness, limit) = limits.max_by_key(|(fullness, _)| *fullness)?;
    let (is_override, is_adaptive) = (view.template.is_none(), view.spec.feedback.adaptive);
    let paused = usage.paused.as_ref().map(wire_pause);
    Some(Examined { name: view.name, is_override, is_adaptive, limit, paused, fullness })
}

fn by_fullness(one: &Examined, other: &Examined) -> Ordering {
    (Reverse(one.fullness), &one.name).cmp(&(Reverse(other.fullness), &other.name))
}

/// Puts manual pauses first, because those of a provider end by themselves.
fn by_pause(one: &Examined, other: &Examined) -> Ordering {
    let is_manual = |it: &Examined| it.paused.as_ref().is_some_and(|pause| pause.cause == "manual");
    (!is_manual(one), &one.name).cmp(&(!is_manual(other), &other.name))
}

/// Keeps the first page of items in some order, in bounded memory.
struct First {
    items: Vec<Examined>,
    order: fn(&Examined, &Examined) -> Ordering,
    max: usize,
}

impl First {
    fn new(order: fn(&Examined, &Examined) -> Ordering) -> Self {
        Self { items: Vec::new(), order, max: usize::try_from(PAGE_ITEMS_MAX).unwrap_or_default() }
    }

    fn add(&mut self, item: Examined) {
        self.items.push(item);
        if self.items.len() > 2 * self.max {
            self.items.select_nth_unstable_by(self.max, self.order);
            self.items.truncate(self.max);
        }
    }

    fn into_sorted(mut self) -> Vec<Examined> {
        self.items.sort_unstable_by(self.order);
        self.items.truncate(self.max);
        self.items
    }
}
