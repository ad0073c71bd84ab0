//! Tracks idle connections, so that the one idle longest can be evicted for a new client.
//!
//! A request updates only its connection, and takes no shared lock. The list may therefore be out of
//! date, and an eviction corrects the entries that it meets.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// The minimum idle time before eviction, so that a new connection can send its first request.
const IDLE_MIN: Duration = Duration::from_millis(50);

/// The connections that may be idle.
#[derive(Debug, Default)]
pub struct Idle {
    /// By [`Activity::listed_at`] and id. Lock it after a connection's activity.
    list: Mutex<BTreeMap<(Instant, u64), Weak<Connection>>>,
    next_id: AtomicU64,
}

impl Idle {
    /// Asks the connection that has been idle longest to close, and returns false if there is none.
    /// Waits at most [`IDLE_MIN`].
    pub async fn evict(&self) -> bool {
        let Some(since) = self.with_oldest(|_, activity| activity.idle_since) else { return false };
        sleep_until(since + IDLE_MIN).await;
        let evicted = self.with_oldest(|connection, activity| {
            let is_due = activity.idle_since.elapsed() >= IDLE_MIN;
            if is_due {
                connection.list_at(activity, None);
                connection.close.notify_one();
            }
            is_due
        });
        evicted == Some(true)
    }

    /// Runs `act` on the connection that has been idle longest.
    fn with_oldest<T>(&self, act: impl FnOnce(&Connection, &mut Activity) -> T) -> Option<T> {
        let began = Instant::now();
        loop {
            let connection = self.list.lock().values().find_map(Weak::upgrade)?;
            let mut activity = connection.activity.lock();
            let idle_since = (activity.count == 0).then_some(activity.idle_since);
            // Requests keep arriving, so an entry that is newer than this search counts as correct.
            if idle_since.is_some_and(|since| activity.listed_at >= Some(since.min(began))) {
                return Some(act(&connection, &mut activity));
            }
            connection.list_at(&mut activity, idle_since);
        }
    }
}

/// The idle state of one connection.
#[derive(Debug)]
pub struct Connection {
    idle: Arc<Idle>,
    id: u64,
    itself: Weak<Self>,
    close: Notify,
    activity: Mutex<Activity>,
}

#[derive(Debug)]
struct Activity {
    /// Requests in flight. HTTP/2 allows several.
    count: u32,
    /// The end of the last request.
    idle_since: Instant,
    /// The time of the connection's entry in the list, which is never after `idle_since`.
    listed_at: Option<Instant>,
}

impl Connection {
    /// Registers a new connection, which is idle until its first request.
    pub fn new(idle: &Arc<Idle>) -> Arc<Self> {
        let now = Instant::now();
        let connection = Arc::new_cyclic(|itself| Self {
            idle: Arc::clone(idle),
            id: idle.next_id.fetch_add(1, Ordering::Relaxed),
            itself: Weak::clone(itself),
            close: Notify::new(),
            activity: Mutex::new(Activity { count: 0, idle_since: now, listed_at: None }),
        });
        connection.list_at(&mut connection.activity.lock(), Some(now));
        connection
    }

    /// Marks the connection busy until the guard is dropped.
    pub fn begin_request(self: &Arc<Self>) -> InFlight {
        let mut activity = self.activity.lock();
        activity.count += 1;
        InFlight { connection: Arc::clone(self), is_first: activity.count == 1 }
    }

    /// Moves the connection's entry to another time, or removes it.
    fn list_at(&self, activity: &mut Activity, at: Option<Instant>) {
        let mut list = self.idle.list.lock();
        if let Some(before) = std::mem::replace(&mut activity.listed_at, at) {
            list.remove(&(before, self.id));
        }
        list.extend(at.map(|at| ((at, self.id), Weak::clone(&self.itself))));
    }

    /// Resolves when the connection is evicted.
    pub async fn evicted(&self) {
        self.close.notified().await;
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.list_at(&mut self.activity.lock(), None);
    }
}

/// A guard for a request in flight.
#[derive(Debug)]
pub struct InFlight {
    connection: Arc<Connection>,
    /// No other request was in flight on the connection when this one began.
    pub is_first: bool,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut activity = self.connection.activity.lock();
        let now = Instant::now();
        activity.count -= 1;
        activity.idle_since = now;
        if activity.count == 0 && activity.listed_at.is_none() {
            self.connection.list_at(&mut activity, Some(now));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn evicts_the_connection_that_has_been_idle_longest() {
        let idle = Arc::default();
        let [first, second, third] = std::array::from_fn(|_| Connection::new(&idle));
        let activity = [first.begin_request(), first.begin_request(), third.begin_request()];
        assert_eq!(activity.each_ref().map(|call| call.is_first), [true, false, true]);
        let [one, other, of_third] = activity;
        drop((one, of_third));
        drop(other);
        drop(second);
        assert!(idle.evict().await);
        let evicted =
            [&first, &third].map(|connection| connection.evicted().now_or_never().is_some());
        assert_eq!(evicted, [false, true]);
        assert!(idle.evict().await);
        assert!(!idle.evict().await, "none is left");
    }

    #[tokio::test]
    async fn a_new_connection_is_not_evicted_before_its_first_request() {
        let idle = Arc::default();
        let new = Connection::new(&idle);
        let mut evicting = Box::pin(idle.evict());
        assert_eq!(evicting.as_mut().now_or_never(), None, "it waits");
        let call = new.begin_request();
        assert!(!evicting.await);
        drop(call);
        assert!(idle.evict().await, "it is idle again");
    }
}
