//! The requests that wait for leases on this node, for wakeups and keepalives.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ratequeue_limiter::{Event, EventKind, LeaseId};
use tokio::sync::Notify;

use crate::caps;
use crate::sync::{AtomicBool, AtomicUsize, Mutex};

/// The requests attached on this node.
#[derive(Debug, Default)]
pub(crate) struct Attachments {
    /// Bounded by the server's limit on waiting requests.
    waiting: Mutex<HashMap<LeaseId, Vec<Arc<Notify>>>>,
    /// Number of leases in `waiting`, so that apply need not lock when there are none.
    leases: AtomicUsize,
    /// Leases whose last request ended after the previous keepalive. They get one more, so that a
    /// client has the full timeout to poll again. The oldest are dropped at the limit.
    departed: Mutex<VecDeque<LeaseId>>,
    /// Signals the first attached lease.
    some: Notify,
    stopping: AtomicBool,
}

impl Attachments {
    /// Registers a request, and returns its wakeup signal.
    pub fn add(&self, lease: LeaseId) -> Arc<Notify> {
        let notify = Arc::new(Notify::new());
        let mut waiting = self.waiting.lock();
        waiting.entry(lease).or_default().push(Arc::clone(&notify));
        let leases = waiting.len();
        self.leases.store(leases, Ordering::SeqCst);
        if leases == 1 {
            self.some.notify_one();
        }
        notify
    }

    /// Unregisters a request.
    pub fn remove(&self, lease: LeaseId, notify: &Arc<Notify>) {
        let mut waiting = self.waiting.lock();
        if let Some(calls) = waiting.get_mut(&lease) {
            calls.retain(|call| !Arc::ptr_eq(call, notify));
            if calls.is_empty() {
                waiting.remove(&lease);
                let mut departed = self.departed.lock();
                if departed.len() >= caps::DEPARTED_MAX {
                    departed.pop_front();
                }
                departed.push_back(lease);
            }
        }
        self.leases.store(waiting.len(), Ordering::SeqCst);
    }

    /// Wakes the requests whose leases these events affect. Call it after changing the state.
    pub fn wake(&self, events: &[Event]) {
        if events.is_empty() || self.leases.load(Ordering::SeqCst) == 0 {
            return;
        }
        let waiting = self.waiting.lock();
        for event in events {
            let (EventKind::Granted { lease, .. }
            | EventKind::Ended { lease, .. }
            | EventKind::Recharged { lease }
            | EventKind::Debited { lease, .. }) = &event.kind
            else {
                continue;
            };
            for call in waiting.get(lease).into_iter().flatten() {
                call.notify_one();
            }
        }
    }

    /// Wakes all requests.
    pub fn wake_all(&self) {
        self.waiting.lock().values().flatten().for_each(|call| call.notify_one());
    }

    /// Ends all current and future waits.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        self.wake_all();
    }

    /// Returns true after [`Attachments::stop`].
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    /// Returns the sorted leases that need a keepalive: those with a request attached now or since
    /// the previous call.
    pub fn take_alive(&self, is_detached: impl Fn(LeaseId) -> bool) -> Vec<LeaseId> {
        let mut leases: Vec<LeaseId> = self.waiting.lock().keys().copied().collect();
        let departed = std::mem::take(&mut *self.departed.lock());
        // Detaching a lease counts as its last keepalive.
        leases.extend(departed.into_iter().filter(|lease| !is_detached(*lease)));
        leases.sort_unstable();
        leases.dedup();
        leases
    }

    /// Waits until some lease needs a keepalive.
    pub async fn any(&self) {
        while self.leases.load(Ordering::SeqCst) == 0 && self.departed.lock().is_empty() {
            self.some.notified().await;
        }
    }
}
