//! Connections that wait for a request, so that the one that has waited longest can make room for
//! another caller.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// A connection is not evicted before it has been idle for so long: the request for which it was
/// opened is on its way.
const IDLE_MIN: Duration = Duration::from_millis(50);

/// The connections that are idle, in the order in which they became so.
#[derive(Debug, Default)]
pub struct Idle {
    waiting: Mutex<Waiting>,
}

#[derive(Debug, Default)]
struct Waiting {
    last: u64,
    connections: BTreeMap<u64, Idling>,
}

#[derive(Debug)]
struct Idling {
    since: Instant,
    close: Arc<Notify>,
}

impl Idle {
    /// Asks the connection that has been idle for longest to close; gives whether there is one.
    /// Waits at most [`IDLE_MIN`].
    pub async fn evict(&self) -> bool {
        let oldest =
            self.waiting.lock().connections.first_key_value().map(|(_, oldest)| oldest.since);
        let Some(since) = oldest else { return false };
        sleep_until(since + IDLE_MIN).await;
        let mut waiting = self.waiting.lock();
        let evicted = waiting
            .connections
            .first_entry()
            .filter(|oldest| oldest.get().since.elapsed() >= IDLE_MIN);
        evicted.map(|oldest| oldest.remove().close.notify_one()).is_some()
    }
}

/// A connection among those that may be idle.
#[derive(Debug)]
pub struct Connection {
    idle: Arc<Idle>,
    close: Arc<Notify>,
    calls: Mutex<Calls>,
}

#[derive(Debug, Default)]
struct Calls {
    /// Those that are under way: over HTTP/2 there may be several.
    count: u32,
    /// The number of the connection among the idle ones, while it is one.
    number: u64,
}

impl Connection {
    /// A connection that waits for its first request.
    pub fn new(idle: &Arc<Idle>) -> Arc<Self> {
        let calls = Mutex::default();
        let connection = Self { idle: Arc::clone(idle), close: Arc::default(), calls };
        connection.wait(&mut connection.calls.lock());
        Arc::new(connection)
    }

    /// It has a request, for as long as the result exists.
    pub fn call(self: &Arc<Self>) -> Call {
        let mut calls = self.calls.lock();
        if calls.count == 0 {
            self.idle.waiting.lock().connections.remove(&calls.number);
        }
        calls.count += 1;
        Call { connection: Arc::clone(self), is_first: calls.count == 1 }
    }

    /// It waits for the next request.
    fn wait(&self, calls: &mut Calls) {
        let mut waiting = self.idle.waiting.lock();
        waiting.last += 1;
        calls.number = waiting.last;
        let idling = Idling { since: Instant::now(), close: Arc::clone(&self.close) };
        waiting.connections.insert(calls.number, idling);
    }

    /// Resolves when the connection has to make room.
    pub async fn evicted(&self) {
        self.close.notified().await;
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let number = self.calls.get_mut().number;
        self.idle.waiting.lock().connections.remove(&number);
    }
}

/// A call that is under way.
#[derive(Debug)]
pub struct Call {
    connection: Arc<Connection>,
    /// There was no other on the connection when it began.
    pub is_first: bool,
}

impl Drop for Call {
    fn drop(&mut self) {
        let mut calls = self.connection.calls.lock();
        calls.count -= 1;
        if calls.count == 0 {
            self.connection.wait(&mut calls);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn the_longest_idle_makes_room() {
        let idle = Arc::default();
        let [first, second, third] = std::array::from_fn(|_| Connection::new(&idle));
        let calls = [first.call(), first.call(), third.call()];
        assert_eq!(calls.each_ref().map(|call| call.is_first), [true, false, true]);
        let [one, other, of_third] = calls;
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
    async fn a_new_one_has_time_for_its_request() {
        let idle = Arc::default();
        let new = Connection::new(&idle);
        let mut evicting = Box::pin(idle.evict());
        assert_eq!(evicting.as_mut().now_or_never(), None, "it waits");
        let _call = new.call();
        assert!(!evicting.await);
    }
}
