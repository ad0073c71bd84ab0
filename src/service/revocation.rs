//! Cancels the waiters of an API key that is no longer valid.
//!
//! An open request notices that itself. A waiter between two polls has no request, so the node that
//! last reported it as waiting watches its key.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use ratequeue_limiter::caps::KEEPALIVE_LEASES_MAX;
use ratequeue_limiter::{Cancel, Command, KeyId, LeaseId, State};
use ratequeue_raft::{Group, SubmitError};
use tokio::time::{Instant, sleep};

use super::Service;
use crate::auth::Caller;

/// Interval between two checks of a watched key.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A key is watched for this long after a poll. By then the limiter has cancelled a waiter that was
/// not polled again.
const WATCH_FOR: Duration = Duration::from_secs(20);

/// The end of the watch for each key. Each entry has one task, so the number of keys bounds both.
pub type WatchedKeys = Mutex<HashMap<KeyId, Instant>>;

impl Service {
    /// Watches the key of a client that is about to receive a waiting lease.
    pub(super) fn watch_key(&self, caller: &Caller) {
        let Some(id) = caller.key().map(|key| key.id) else { return };
        if self.watched_keys.lock().insert(id, Instant::now() + WATCH_FOR).is_none() {
            tokio::spawn(self.clone().cancel_when_invalid(id));
        }
    }

    async fn cancel_when_invalid(self, id: KeyId) {
        loop {
            tokio::select! {
                () = sleep(CHECK_INTERVAL) => {}
                () = self.node.stopping() => return,
            }
            // After a failure, try again at the next check.
            let is_done = !self.is_key_valid(id) && self.cancel_waiters(id).await.is_ok();
            let mut watched = self.watched_keys.lock();
            if is_done || watched.get(&id).is_none_or(|until| *until <= Instant::now()) {
                watched.remove(&id);
                return;
            }
        }
    }

    async fn cancel_waiters(&self, id: KeyId) -> Result<(), SubmitError> {
        let Some(member) = self.node.member() else { return Ok(()) };
        let region = cancel_in(&member.region, id).await;
        cancel_in(&member.global, id).await.and(region)
    }
}

async fn cancel_in(group: &Group, id: KeyId) -> Result<(), SubmitError> {
    let is_own =
        |state: &State, lease: LeaseId| state.request(lease).and_then(Caller::owner) == Some(id);
    let mut from = Some(0);
    while let Some(start) = from {
        let (leases, next) = group.read(|state| {
            let (mut leases, next) = state.waiting_from(start, KEEPALIVE_LEASES_MAX);
            leases.retain(|lease| is_own(state, *lease));
            (leases, next)
        });
        if leases.is_empty() {
            tokio::task::yield_now().await;
        } else {
            group.submit(Command::Cancel(Cancel { leases })).await?;
        }
        from = next;
    }
    Ok(())
}
