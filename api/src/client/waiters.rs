//! Decides which waiters long-poll, so that a backlog costs a node few requests.
//!
//! The server grants the waiters of one queue in order, so only the first [`HEADS`] of each need a
//! long poll. The others are *parked*. They all poll at the same moments, [`SHARED_INTERVAL`] apart,
//! and so share batch requests. When a head leaves, the next parked waiter takes over at once.
//!
//! For example, 2,000 waiters of one queue need 32 long polls every 5 s, and eight batches every 4 s.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::time::timeout_at;

/// The waiters of one queue that long-poll. At a round trip of 80 ms, they get 400 grants a second.
const HEADS: usize = 32;
/// The long polls of all queues, and the number beyond which each queue gets only one.
const LONG_POLLS_MAX: usize = 1_024;
const LONG_POLLS_MANY: usize = 256;
/// The [watching](PollKind::Watch) polls of all resources, and of one.
const WATCHES_MAX: usize = 32;
const WATCHES_PER_RESOURCE: usize = 4;
/// This is below the length of a long poll, so a position survives as many hung nodes.
const SHARED_INTERVAL: Duration = Duration::from_secs(4);

/// Waiters that the server grants in the order of their arrival.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Queue {
    pub resources: Vec<String>,
    pub priority: u64,
    pub lane: Option<String>,
}

/// A lease id, which sorts by age, and a number that tells acquires with the same key apart. A wrong
/// order would only delay a grant until the next shared poll.
type Rank = (String, u64);

/// The kind of a waiter's next poll.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PollKind {
    Long,
    /// A long poll that ends soon, so that a hung node is noticed soon.
    Watch,
    Shared,
}

/// The waiters of a client and its clones.
#[derive(Debug, Default)]
pub(super) struct Waiters(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    queues: HashMap<Queue, BTreeMap<Rank, Arc<Notify>>>,
    joined: u64,
    long_polls: usize,
    /// The resources of each watching poll.
    watches: Vec<Vec<String>>,
    next_shared_poll: Option<Instant>,
}

/// A queued acquire. Dropping it passes its long poll on.
#[derive(Debug)]
pub(super) struct Waiter {
    waiters: Arc<Waiters>,
    queue: Queue,
    rank: Rank,
    promoted: Arc<Notify>,
    poll_kind: PollKind,
}

impl Waiters {
    pub fn join(self: &Arc<Self>, queue: Queue, lease: &str) -> Waiter {
        let (mut state, promoted) = (self.lock(), Arc::<Notify>::default());
        state.joined += 1;
        let rank = (lease.to_owned(), state.joined);
        state.queues.entry(queue.clone()).or_default().insert(rank.clone(), Arc::clone(&promoted));
        Waiter { waiters: Arc::clone(self), queue, rank, promoted, poll_kind: PollKind::Shared }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn next_shared_poll(&self, now: Instant) -> Instant {
        let mut state = self.lock();
        state.next_shared_poll.take_if(|at| *at <= now);
        *state.next_shared_poll.get_or_insert(now + SHARED_INTERVAL)
    }
}

impl Waiter {
    /// Waits until the next poll is due, for at most `left`.
    pub async fn next_poll_kind(&mut self, may_watch: bool, left: Duration) -> PollKind {
        let now = Instant::now();
        let due = self.waiters.next_shared_poll(now).min(now + left);
        while self.claim(may_watch) == PollKind::Shared
            && timeout_at(due.into(), self.promoted.notified()).await.is_ok()
        {}
        self.poll_kind
    }

    fn claim(&mut self, may_watch: bool) -> PollKind {
        let mut state = self.waiters.lock();
        state.end_poll(self);
        let ranks = state.queues.get(&self.queue).into_iter().flat_map(BTreeMap::keys);
        let long_polls_max = match ranks.take(HEADS).position(|rank| *rank == self.rank) {
            Some(0) => LONG_POLLS_MAX,
            Some(_) => LONG_POLLS_MANY,
            None => 0,
        };
        let watches = state.watches.iter().filter(|it| **it == self.queue.resources);
        self.poll_kind = if state.long_polls >= long_polls_max {
            PollKind::Shared
        } else if may_watch
            && state.watches.len() < WATCHES_MAX
            && watches.count() < WATCHES_PER_RESOURCE
        {
            state.watches.push(self.queue.resources.clone());
            PollKind::Watch
        } else {
            PollKind::Long
        };
        state.long_polls += usize::from(self.poll_kind != PollKind::Shared);
        self.poll_kind
    }
}

impl State {
    fn end_poll(&mut self, waiter: &Waiter) {
        self.long_polls -= usize::from(waiter.poll_kind != PollKind::Shared);
        if waiter.poll_kind == PollKind::Watch
            && let Some(at) = self.watches.iter().position(|it| *it == waiter.queue.resources)
        {
            self.watches.swap_remove(at);
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut state = self.waiters.lock();
        state.end_poll(self);
        let Some(queue) = state.queues.get_mut(&self.queue) else { return };
        queue.remove(&self.rank);
        // Only these two have gained a claim.
        for promoted in [0, HEADS - 1].into_iter().filter_map(|nth| queue.values().nth(nth)) {
            promoted.notify_one();
        }
        if queue.is_empty() {
            state.queues.remove(&self.queue);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn join(waiters: &Arc<Waiters>, lane: usize, count: usize) -> Vec<Waiter> {
        let lane = Some(lane.to_string());
        let queue = Queue { resources: vec!["r".to_owned()], priority: 5, lane };
        (0..count).map(|nth| waiters.join(queue.clone(), &format!("g.{nth:05}"))).collect()
    }

    #[tokio::test]
    async fn the_heads_long_poll_and_the_next_waiter_takes_over_at_once() {
        let waiters = Arc::default();
        let mut queue = join(&waiters, 0, HEADS + 1);
        let kinds: Vec<_> = queue.iter_mut().map(|waiter| waiter.claim(true)).collect();
        let (watches, others) = kinds[..HEADS].split_at(WATCHES_PER_RESOURCE);
        assert!(watches.iter().all(|poll_kind| *poll_kind == PollKind::Watch));
        assert!(others.iter().all(|poll_kind| *poll_kind == PollKind::Long));

        let mut parked = queue.pop().unwrap();
        let mut poll_kind = Box::pin(parked.next_poll_kind(true, SHARED_INTERVAL));
        assert_eq!((&mut poll_kind).now_or_never(), None);
        queue.remove(0);
        assert_eq!(poll_kind.now_or_never(), Some(PollKind::Watch));
    }

    #[test]
    fn long_polls_are_bounded_and_backlogs_leave_some_for_other_queues() {
        let waiters = Arc::default();
        let mut all: Vec<_> = (0..20).flat_map(|lane| join(&waiters, lane, 100)).collect();
        all.extend((20..2_000).flat_map(|lane| join(&waiters, lane, 1)));
        let polls: Vec<_> = all.iter_mut().map(|it| it.claim(false) == PollKind::Long).collect();
        assert!(polls[2_000]);
        assert_eq!(polls.iter().filter(|is_long| **is_long).count(), LONG_POLLS_MAX);

        drop(all);
        let state = waiters.lock();
        assert_eq!((state.long_polls, state.queues.len()), (0, 0));
    }
}
