//! Cached state per resource name.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ratequeue_api::client::Client;
use serde::Deserialize;

use crate::local::LocalLimiter;
use crate::provider::feedback::Limits;
use crate::provider::request::OutputAverage;

/// The placeholder in a resource name.
pub const MODEL: &str = "{model}";
/// Clients choose the model, so the number of names needs a bound.
const RESOURCES_MAX: usize = 1_024;
const FRESH: Duration = Duration::from_secs(60);
/// Time for one read of the limits, and until a failed read is repeated.
const READ: Duration = Duration::from_secs(1);

pub fn is_valid_name(name: &str) -> bool {
    has_name_syntax(name, 256) && !matches!(name, "." | "..")
}

pub fn is_valid_lane(lane: &str) -> bool {
    has_name_syntax(lane, 128)
}

fn has_name_syntax(name: &str, length_max: usize) -> bool {
    (1..=length_max).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._:@/+=~-[]".contains(&byte))
}

#[derive(Debug, Default)]
pub struct Resources(Mutex<HashMap<String, Arc<Resource>>>);

impl Resources {
    pub fn get(&self, name: &str) -> Arc<Resource> {
        let mut resources = self.0.lock();
        if let Some(resource) = resources.get(name) {
            return Arc::clone(resource);
        }
        if resources.len() >= RESOURCES_MAX {
            // Evicts an idle entry, preferably one whose resource was never found.
            let idle = resources.values().filter(|each| Arc::strong_count(each) == 1);
            let victim = idle.min_by_key(|each| !each.definition().limits.is_empty());
            if let Some(victim) = victim.map(|each| each.name.clone()) {
                resources.remove(&victim);
            }
        }
        let resource = Arc::new(Resource { name: name.to_owned(), ..Resource::default() });
        resources.insert(name.to_owned(), Arc::clone(&resource));
        resource
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Definition {
    /// Empty until the resource has been read.
    pub limits: Limits,
    pub queue: Queue,
}

#[derive(Debug, Default, Deserialize)]
pub struct Queue {
    pub max_wait_ms: Option<u64>,
}

#[derive(Debug, Default)]
pub struct Resource {
    pub name: String,
    pub average: Mutex<OutputAverage>,
    pub local: Mutex<LocalLimiter>,
    /// Until then, the fallback applies without trying the cluster.
    pub down_until: Mutex<Option<Instant>>,
    definition: Mutex<Arc<Definition>>,
    fresh_until: Mutex<Option<Instant>>,
    /// Held during a read, so that concurrent requests share it.
    reading: tokio::sync::Mutex<()>,
    warned: Mutex<Vec<&'static str>>,
}

impl Resource {
    /// Returns the last known definition.
    pub fn definition(&self) -> Arc<Definition> {
        Arc::clone(&self.definition.lock())
    }

    pub fn is_fresh(&self) -> bool {
        self.fresh_until.lock().is_some_and(|until| Instant::now() < until)
    }

    pub fn expire(&self) {
        *self.fresh_until.lock() = None;
    }

    /// Reads the definition unless it is fresh.
    pub async fn refresh(&self, client: &Client) {
        let _reading = self.reading.lock().await;
        if self.is_fresh() {
            return;
        }
        let fresh = match tokio::time::timeout(READ, client.resource_as(&self.name)).await {
            Ok(Ok(Some(definition))) => {
                *self.definition.lock() = Arc::new(definition);
                FRESH
            }
            Ok(Err(error)) => {
                self.warn_once("cannot read the limits", &error);
                READ
            }
            Ok(Ok(None)) | Err(_) => READ,
        };
        *self.fresh_until.lock() = Some(Instant::now() + fresh);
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
