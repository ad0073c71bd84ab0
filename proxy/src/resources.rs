//! Cached state per resource name.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ratequeue_api::caps::OPEN_QUOTA;
use ratequeue_api::client::{Client, Report};
use tokio::sync::Notify;

use crate::local::LocalLimiter;
use crate::provider::estimate::Estimates;
use crate::provider::feedback::Feedback;
use crate::provider::limits::{Definition, Limit, Limits};
use crate::provider::request::{Request, Tokens};

/// Clients choose the model and the lane, so the number of names needs a bound.
const RESOURCES_MAX: usize = 1_024;
const FRESH: Duration = Duration::from_secs(60);
/// Time for one read of the limits, and until a failed read is repeated.
const READ: Duration = Duration::from_secs(1);
/// Time for which a resource that could not be read delays no request.
const UNREADABLE: Duration = Duration::from_secs(60);

/// The result of reading a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Read {
    Found,
    Missing,
    Failed,
}

/// The part of a resource's queue in which a request waits.
#[derive(Debug, Clone)]
pub struct Place {
    pub priority: u8,
    pub lane: Option<String>,
}

impl Place {
    /// Returns the lane in which the server queues the request.
    pub fn lane_or_default(&self) -> &str {
        self.lane.as_deref().unwrap_or("default")
    }
}

/// The resources by name, each with the time of its last request.
#[derive(Debug, Default)]
pub struct Resources(Mutex<HashMap<String, (Arc<Resource>, Instant)>>);

impl Resources {
    pub fn get(&self, name: &str) -> Arc<Resource> {
        let (mut resources, now) = (self.0.lock(), Instant::now());
        if let Some((resource, used_at)) = resources.get_mut(name) {
            *used_at = now;
            return Arc::clone(resource);
        }
        if resources.len() >= RESOURCES_MAX {
            // Evicts an idle entry: one whose resource was never found, or else the least recently
            // used, so that many occasional tenants do not displace a busy one.
            let idle = resources.values().filter(|(each, _)| Arc::strong_count(each) == 1);
            let victim =
                idle.min_by_key(|(each, at)| (!each.definition.lock().limits.is_empty(), *at));
            if let Some(victim) = victim.map(|(each, _)| each.name.clone()) {
                resources.remove(&victim);
            }
        }
        let resource = Arc::new(Resource { name: name.to_owned(), ..Resource::default() });
        resources.insert(name.to_owned(), (Arc::clone(&resource), now));
        resource
    }
}

#[derive(Debug, Default)]
pub struct Resource {
    pub name: String,
    pub estimates: Mutex<Estimates>,
    /// True once the upstream has served a stream only without the request for its usage.
    pub rejects_stream_options: AtomicBool,
    pub local: Mutex<LocalLimiter>,
    /// Until then, the fallback applies without trying the cluster.
    pub down_until: Mutex<Option<Instant>>,
    /// Wakes the queued requests when an outage begins.
    pub outage: Notify,
    definition: Mutex<Arc<Definition>>,
    /// Held while requests wait for the first read. After a failure, has the time of the next.
    first_read: tokio::sync::Mutex<Option<Instant>>,
    fresh_until: Mutex<Option<Instant>>,
    /// Held during a read, so that concurrent requests share it. Has the start of the last read,
    /// and whether it succeeded.
    reading: tokio::sync::Mutex<Option<(Instant, bool)>>,
    /// The provider's own quotas as last reported, by the name of a limit.
    provider_limits: Mutex<BTreeMap<String, u64>>,
    warned: Mutex<Vec<&'static str>>,
}

impl Resource {
    /// Returns the last known definition.
    pub fn definition(&self) -> Arc<Definition> {
        Arc::clone(&self.definition.lock())
    }

    pub fn estimate(&self, request: &Request) -> Tokens {
        self.estimates.lock().estimate(request, &self.definition(), Instant::now())
    }

    /// Returns the estimate without a maximum that is reserved only because the resource is unknown.
    pub fn estimate_without_precaution(&self, request: &Request) -> Tokens {
        if !self.definition().limits.is_empty() {
            return self.estimate(request);
        }
        let assumed = Definition { is_assumed_uncapped: true, ..Definition::default() };
        self.estimates.lock().estimate(request, &assumed, Instant::now())
    }

    /// Converts feedback for the server, and keeps the provider's quotas for the local fallback.
    pub fn report(&self, feedback: &Feedback) -> Report {
        let (definition, mut known) = (self.definition(), self.provider_limits.lock());
        known.retain(|name, _| definition.limits.contains_key(name));
        let observations = feedback.observations(&definition.limits);
        known.extend(observations.filter_map(|(name, each)| Some((name.clone(), each.limit?))));
        drop(known);
        if feedback.lacks_usage {
            self.warn_once("a response has no usage", &"its load stays charged");
        }
        feedback.report(&definition.limits)
    }

    /// Returns the limits for the local fallback. An open quota limits nothing, so the provider's
    /// own quota replaces it, and the limit is left out while that is unknown.
    pub fn local_limits(&self) -> Limits {
        let (definition, known) = (self.definition(), self.provider_limits.lock());
        let resolve = |(name, limit): (&String, &Limit)| {
            let mut limit = limit.clone();
            if definition.feedback.adaptive && limit.quota >= OPEN_QUOTA {
                limit.quota = *known.get(name)?;
            }
            Some((name.clone(), limit))
        };
        definition.limits.iter().filter_map(resolve).collect()
    }

    pub fn is_fresh(&self) -> bool {
        self.fresh_until.lock().is_some_and(|until| Instant::now() < until)
    }

    pub fn expire(&self) {
        *self.fresh_until.lock() = None;
    }

    /// Reads the definition unless it is fresh.
    pub async fn refresh(&self, client: &Client) {
        let mut last = self.reading.lock().await;
        if !self.is_fresh() {
            *last = Some((Instant::now(), self.read(client).await == Read::Found));
        }
    }

    /// Reads the definition even if it is fresh. Returns false if it cannot be read.
    pub async fn reread(&self, client: &Client) -> bool {
        let asked = Instant::now();
        let mut last = self.reading.lock().await;
        match *last {
            Some((began, is_read)) if began > asked => is_read,
            Some(_) | None => {
                last.insert((Instant::now(), self.read(client).await == Read::Found)).1
            }
        }
    }

    /// Waits for the definition if it has never been read, because a request's load depends on it.
    /// Concurrent requests share the read.
    pub async fn warm_up(&self, client: &Client) {
        let mut next = self.first_read.lock().await;
        if !self.definition().limits.is_empty() || next.is_some_and(|at| Instant::now() < at) {
            return;
        }
        let pause = match self.read(client).await {
            Read::Found => return,
            Read::Missing => READ,
            Read::Failed => UNREADABLE,
        };
        // The read after the grant is still due.
        self.expire();
        *next = Some(Instant::now() + pause);
    }

    async fn read(&self, client: &Client) -> Read {
        let is_read = match tokio::time::timeout(READ, client.definition_as(&self.name)).await {
            Ok(Ok(Some(definition))) => {
                *self.definition.lock() = Arc::new(definition);
                true
            }
            Ok(Err(error)) => {
                self.warn_once("cannot read the limits", &error);
                false
            }
            // The resource may exist by the next grant, which should then read it.
            Ok(Ok(None)) => {
                self.expire();
                return Read::Missing;
            }
            Err(_) => false,
        };
        *self.fresh_until.lock() = Some(Instant::now() + if is_read { FRESH } else { READ });
        if is_read { Read::Found } else { Read::Failed }
    }

    /// Logs each kind of problem once per resource.
    pub fn warn_once(&self, problem: &'static str, cause: &dyn std::fmt::Display) {
        let mut warned = self.warned.lock();
        if !warned.contains(&problem) {
            warned.push(problem);
            tracing::warn!(resource = self.name, "{problem}: {cause}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::provider::Provider;

    #[test]
    fn only_an_unknown_resource_reserves_the_maximum_as_a_precaution() {
        let url = "https://api.openai.com/v1/chat/completions".parse().unwrap();
        let body = br#"{"max_tokens": 500}"#;
        let request = Request::inspect(Provider::named("openai"), true, &url, body);
        let outputs = |resource: &Resource| {
            [resource.estimate(&request), resource.estimate_without_precaution(&request)]
                .map(|load| load.output)
        };
        let resource = Resource::default();
        assert_eq!(outputs(&resource), [500, 200]);

        let small_cap = r#"{"limits": {"day": {"kind": "rate", "cost": "load", "quota": 9000, "period": "day"}}}"#;
        *resource.definition.lock() = Arc::new(serde_json::from_str(small_cap).unwrap());
        assert_eq!(outputs(&resource), [500, 500]);
    }

    #[test]
    fn many_tenants_do_not_displace_a_busy_one() {
        let resources = Resources::default();
        let busy: Vec<_> = (0..RESOURCES_MAX / 4).map(|n| format!("busy/{n}")).collect();
        let first: Vec<_> = busy.iter().map(|name| Arc::downgrade(&resources.get(name))).collect();
        for (tenant, name) in (0..2 * RESOURCES_MAX).zip(busy.iter().cycle()) {
            resources.get(&format!("rare/{tenant}"));
            resources.get(name);
        }
        assert_eq!(resources.0.lock().len(), RESOURCES_MAX);
        assert!(first.iter().all(|resource| resource.upgrade().is_some()));
    }
}
