//! Who gets a connection, and who has to make room.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::idle::Idle;
use crate::node::descriptors::{self, Descriptors};

/// Connections that are given up for good when there are no descriptors left, for the log to have
/// them.
const SEATS_GIVEN_UP: usize = 8;
/// How long a new connection waits for the seat of one that was evicted.
const EVICTION_TIME: Duration = Duration::from_millis(100);
/// What a connection occupies until it ends.
#[derive(Debug)]
pub enum Place {
    /// One of the connections that there may be.
    Seat(#[expect(dead_code, reason = "held until the connection ends")] OwnedSemaphorePermit),
    /// One beyond them, for a moment.
    Surplus(#[expect(dead_code, reason = "held until the connection ends")] OwnedSemaphorePermit),
}

/// How many connections there may be.
#[derive(Debug)]
pub struct Seats {
    free: Arc<Semaphore>,
    surplus: Arc<Semaphore>,
    /// Calls beyond the first of each connection, over HTTP/2.
    pub more_calls: Arc<Semaphore>,
    pub idle: Arc<Idle>,
}

impl Seats {
    pub fn new(descriptors: Descriptors) -> Self {
        let semaphore =
            |permits: u32| Arc::new(Semaphore::new(usize::try_from(permits).unwrap_or(usize::MAX)));
        Self {
            free: semaphore(descriptors.connections),
            surplus: semaphore(descriptors::SURPLUS),
            more_calls: semaphore(descriptors.connections),
            idle: Arc::default(),
        }
    }

    /// A place for a connection that was accepted. It waits only while all surplus ones are taken,
    /// which end soon.
    pub async fn place(&self) -> Place {
        if let Ok(permit) = Arc::clone(&self.free).try_acquire_owned() {
            return Place::Seat(permit);
        }
        let seat = Arc::clone(&self.free).acquire_owned();
        if self.idle.evict().await
            && let Ok(Ok(permit)) = tokio::time::timeout(EVICTION_TIME, seat).await
        {
            return Place::Seat(permit);
        }

        let seat = Arc::clone(&self.free).acquire_owned();
        let surplus = Arc::clone(&self.surplus).acquire_owned();
        // Neither semaphore is ever closed.
        tokio::select! {
            biased;
            Ok(permit) = seat => Place::Seat(permit),
            Ok(permit) = surplus => Place::Surplus(permit),
            else => std::future::pending().await,
        }
    }

    /// Leaves some descriptors to the rest of the process: there are fewer than was thought.
    pub async fn give_up(&self) {
        for _ in 0..SEATS_GIVEN_UP {
            match Arc::clone(&self.free).try_acquire_owned() {
                Ok(permit) => permit.forget(),
                Err(_) => drop(self.idle.evict().await),
            }
        }
    }
}
