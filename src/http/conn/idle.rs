//! Tracks idle connections, so that the one idle longest can be evicted for a new client.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// The minimum idle time before eviction, so that a new connection can send its first request.
const IDLE_MIN: Duration = Duration::from_millis(50);

/// The idle connections, oldest first.
#[derive(Debug, Default)]
pub struct Idle {
    list: Mutex<IdleList>,
}

#[derive(Debug, Default)]
struct IdleList {
    last: u64,
    connections: BTreeMap<u64, IdleEntry>,
}

#[derive(Debug)]
struct IdleEntry {
    since: Instant,
    close: Arc<Notify>,
}

impl Idle {
    /// Asks the connection that has been idle longest to close, and returns false if there is none.
    /// Waits at most [`IDLE_MIN`].
    pub async fn evict(&self) -> bool {
        let oldest = self.list.lock().connections.first_key_value().map(|(_, oldest)| oldest.since);
        let Some(since) = oldest else { return false };
        sleep_until(since + IDLE_MIN).await;
        let mut list = self.list.lock();
        let evicted = list
            .connections
            .first_entry()
            .filter(|oldest| oldest.get().since.elapsed() >= IDLE_MIN);
        evicted.map(|oldest| oldest.remove().close.notify_one()).is_some()
    }
}

/// The idle state of one connection.
#[derive(Debug)]
pub struct Connection {
    idle: Arc<Idle>,
    close: Arc<Notify>,
    activity: Mutex<Activity>,
}

#[derive(Debug, Default)]
struct Activity {
    /// Session in flight. HTTP/2 allows several.
    count: u32,
    /// The connection's key in the idle list, while it is idle.
    number: u64,
}

impl Connection {
    /// Registers a new connection, which is idle until its first request.
    pub fn new(idle: &Arc<Idle>) -> Arc<Self> {
        let activity = Mutex::default();
        let connection = Self { idle: Arc::clone(idle), close: Arc::default(), activity };
        connection.mark_idle(&mut connection.activity.lock());
        Arc::new(connection)
    }

    /// Marks the connection busy until the guard is dropped.
    pub fn begin_request(self: &Arc<Self>) -> InFlight {
        let mut activity = self.activity.lock();
        if activity.count == 0 {
            self.idle.list.lock().connections.remove(&activity.number);
        }
        activity.count += 1;
        InFlight { connection: Arc::clone(self), is_first: activity.count == 1 }
    }

    /// Adds the connection to the idle list.
    fn mark_idle(&self, activity: &mut Activity) {
        let mut list = self.idle.list.lock();
        list.last += 1;
        activity.number = list.last;
        let entry = IdleEntry { since: Instant::now(), close: Arc::clone(&self.close) };
        list.connections.insert(activity.number, entry);
    }

    /// Resolves when the connection is evicted.
    pub async fn evicted(&self) {
        self.close.notified().await;
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let number = self.activity.get_mut().number;
        self.idle.list.lock().connections.remove(&number);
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
        activity.count -= 1;
        if activity.count == 0 {
            self.connection.mark_idle(&mut activity);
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
        let _call = new.begin_request();
        assert!(!evicting.await);
    }
}
