//! The connection limit.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::idle::Idle;
use crate::node::descriptors::{self, Descriptors};

/// The number of permits that are dropped for good when the process runs out of descriptors, to
/// leave some for the log.
const SHRINK_STEP: usize = 8;
/// How long a new connection waits for the permit of an evicted one.
const EVICTION_TIMEOUT: Duration = Duration::from_millis(100);

/// The permit that a connection holds until it ends.
#[derive(Debug)]
pub enum ConnectionPermit {
    /// Within the limit.
    Regular(#[expect(dead_code, reason = "held until the connection ends")] OwnedSemaphorePermit),
    /// Beyond the limit, for a short time.
    Surplus(#[expect(dead_code, reason = "held until the connection ends")] OwnedSemaphorePermit),
}

/// Limits the number of connections and of HTTP/2 requests.
#[derive(Debug)]
pub struct ConnectionLimiter {
    free: Arc<Semaphore>,
    surplus: Arc<Semaphore>,
    /// Permits for HTTP/2 requests beyond the first of each connection.
    pub extra_requests: Arc<Semaphore>,
    pub idle: Arc<Idle>,
}

impl ConnectionLimiter {
    pub fn new(descriptors: Descriptors) -> Self {
        let semaphore =
            |permits: u32| Arc::new(Semaphore::new(usize::try_from(permits).unwrap_or(usize::MAX)));
        Self {
            free: semaphore(descriptors.connections),
            surplus: semaphore(descriptors::SURPLUS),
            extra_requests: semaphore(descriptors.connections),
            idle: Arc::default(),
        }
    }

    /// Returns a permit for an accepted connection. Waits only while all surplus permits are taken,
    /// which are released soon.
    pub async fn permit(&self) -> ConnectionPermit {
        if let Ok(permit) = Arc::clone(&self.free).try_acquire_owned() {
            return ConnectionPermit::Regular(permit);
        }
        let regular = Arc::clone(&self.free).acquire_owned();
        if self.idle.evict().await
            && let Ok(Ok(permit)) = tokio::time::timeout(EVICTION_TIMEOUT, regular).await
        {
            return ConnectionPermit::Regular(permit);
        }

        let regular = Arc::clone(&self.free).acquire_owned();
        let surplus = Arc::clone(&self.surplus).acquire_owned();
        // Neither semaphore is ever closed.
        tokio::select! {
            biased;
            Ok(permit) = regular => ConnectionPermit::Regular(permit),
            Ok(permit) = surplus => ConnectionPermit::Surplus(permit),
            else => std::future::pending().await,
        }
    }

    /// Lowers the limit, because the process has fewer descriptors than expected.
    pub async fn shrink(&self) {
        for _ in 0..SHRINK_STEP {
            match Arc::clone(&self.free).try_acquire_owned() {
                Ok(permit) => permit.forget(),
                Err(_) => drop(self.idle.evict().await),
            }
        }
    }
}
