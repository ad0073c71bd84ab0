//! The requests that wait for admission. This type is given its clock, and never blocks.
//!
//! A request costs one or more tokens. The flows receive tokens in rotation, one at a time, and a
//! request starts when its flow has collected enough. A flow is a *retry loop* if most of its
//! acquires are being rejected. It is then skipped while its undecided acquires fill its window.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::cost::Cost;
use super::flow::Flow;
use super::rotation::Rotation;

/// The progress of a request when it takes its ticket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// It is still in the socket of a new connection.
    Unread,
    Read,
    /// It has been read after its connection was admitted, so it has one token.
    Admitted,
}

/// Identifies a request in its flow. Requests that have been read sort last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival {
    is_read: bool,
    number: u64,
}

/// A flow is a retry loop once it has this many more rejections than grants. The count stops at twice that.
const REJECTIONS_MIN: u32 = 32;
/// The time for which a flow's rejections are retained.
const REJECTION_RETENTION: Duration = Duration::from_secs(1);
/// The time between two calls of [`Queue::sweep`].
pub const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The most waiting requests of a light flow. Random arrivals below the capacity rarely queue more.
const LIGHT_MAX: usize = 16;
/// This many doublings make any window larger than the proposer's queue.
const DOUBLINGS_MAX: u32 = 10;
/// No further flow is checked for a retry loop while this many are known.
const FLOWS_MAX: usize = 4_096;

/// The requests of one flow.
#[derive(Debug, Default)]
struct FlowState {
    waiters: BTreeMap<Arrival, Waiter>,
    /// The tokens collected for the next request.
    tokens: u32,
    /// The work of the requests that have started, and are not decided yet.
    undecided: u32,
    /// The flow is in the rotation.
    is_listed: bool,
    /// A request has left without being admitted since the flow last had no waiters. The oldest requests are then
    /// near their deadlines too, and their responses would come too late. Requests that have been read
    /// go before unread ones, so that the reading is not wasted.
    is_newest_first: bool,
    retry_loop: Option<RetryLoop>,
    /// The window is doubled this many times, because commits are slower than it assumes.
    doublings: u32,
    /// A request has started since the last call of [`Queue::widen`].
    has_moved: bool,
    /// The requests that have started between the last two sweeps, and since then.
    started: [u32; 2],
    /// The number of sweeps since this state was created. After two, it has measured a full interval.
    sweeps: u8,
}

#[derive(Debug)]
struct Waiter {
    cost: Cost,
    start: oneshot::Sender<()>,
}

#[derive(Debug, Clone, Copy)]
struct RetryLoop {
    /// Rejections less grants.
    surplus: u32,
    /// The window applies whatever the decisions are.
    is_forced: bool,
    /// The most undecided work.
    window: u32,
    until: Instant,
}

/// The decisions on the acquires of one request.
#[derive(Debug, Clone, Copy, Default)]
pub struct Decisions {
    pub accepted: u32,
    pub rejected: u32,
    /// Set for mostly rejections under a backlog: the undecided work to which the flow is held.
    pub window: Option<u32>,
}

impl FlowState {
    fn next(&self) -> Option<(Arrival, Cost)> {
        let next = if self.is_newest_first {
            self.waiters.last_key_value()
        } else {
            let read = self.waiters.range(Arrival { is_read: true, number: 0 }..).next();
            read.into_iter().chain(self.waiters.first_key_value()).min_by_key(|(it, _)| it.number)
        };
        next.map(|(arrival, waiter)| (*arrival, waiter.cost))
    }

    /// Returns the most undecided work, if the flow is a retry loop.
    fn window(&self) -> Option<u64> {
        let retry_loop = self.retry_loop.filter(|it| it.is_forced || it.surplus >= REJECTIONS_MIN);
        retry_loop.map(|it| u64::from(it.window) << self.doublings)
    }

    fn fits_window(&self, cost: Cost) -> bool {
        self.undecided == 0
            || self.window().is_none_or(|window| u64::from(self.undecided + cost.work) <= window)
    }

    fn ready(&self) -> Option<(Arrival, Cost)> {
        self.next().filter(|(_, cost)| self.fits_window(*cost))
    }

    fn is_unused(&self) -> bool {
        self.waiters.is_empty() && self.undecided == 0 && self.retry_loop.is_none()
    }
}

/// The result of [`Queue::enter`].
#[derive(Debug)]
pub struct Entry {
    /// Identifies the request in [`Queue::leave`].
    pub arrival: Arrival,
    /// Signals the start of a request that has to wait.
    pub start: Option<oneshot::Receiver<()>>,
}

#[derive(Debug, Default)]
pub struct Queue {
    /// The tokens that are left in this round, or `None` while they are unlimited.
    pub tokens: Option<u32>,
    flows: HashMap<Flow, FlowState>,
    rotation: Rotation<Flow>,
    /// The flows that their windows have held back since the last call of [`Self::widen`].
    held: BTreeSet<Flow>,
    /// The requests of unused flows that may still start in this round without a token.
    pub credit: u32,
    /// The average length of the recent rounds.
    pub usual_round: Duration,
    arrivals: u64,
    waiting: usize,
}

impl Queue {
    /// Returns false while no request would have to wait.
    pub fn is_engaged(&self) -> bool {
        self.tokens.is_some() || !self.flows.is_empty()
    }

    /// Returns true if the requests of this flow must enter the queue.
    pub fn applies_to(&self, flow: &Flow) -> bool {
        self.tokens.is_some() || self.flows.contains_key(flow)
    }

    pub fn is_retry_loop(&self, flow: &Flow) -> bool {
        self.flows.get(flow).is_some_and(|state| state.window().is_some())
    }

    /// Returns true if the requests of a flow are many, or are not being admitted in time.
    pub fn is_heavy(&self, flow: &Flow) -> bool {
        self.flows
            .get(flow)
            .is_some_and(|state| state.is_newest_first || state.waiters.len() > LIGHT_MAX)
    }

    /// Returns the time that the waiting requests of a flow need at its recent rate, once that is known.
    pub fn backlog(&self, flow: &Flow) -> Duration {
        let measured = self.flows.get(flow).filter(|state| state.sweeps >= 2);
        let Some(FlowState { waiters, started: [earlier, recent], .. }) = measured else {
            return Duration::ZERO;
        };
        SWEEP_INTERVAL * u32::try_from(waiters.len()).unwrap_or(u32::MAX)
            / *earlier.max(recent).max(&1)
    }

    pub fn has_waiters(&self) -> bool {
        self.waiting > 0
    }

    /// Returns true if a request waits only for tokens.
    pub fn lacks_tokens(&self) -> bool {
        !self.rotation.is_empty()
    }

    /// Adds a request, which must [leave](Self::leave) again.
    pub fn enter(&mut self, flow: &Flow, cost: Cost, stage: Stage) -> Entry {
        self.arrivals += 1;
        let arrival = Arrival { is_read: stage != Stage::Unread, number: self.arrivals };
        let (state, has_token) =
            (self.flows.entry(flow.clone()).or_default(), stage == Stage::Admitted);
        // A lone request need not wait for its flow's place in the rotation.
        let borrows = !has_token && self.credit > 0 && state.is_unused();
        if cost.tokens == 1 && (has_token || borrows) && state.fits_window(cost) {
            self.credit -= u32::from(borrows);
            state.undecided += cost.work;
            return Entry { arrival, start: None };
        }
        let (sender, mut start) = oneshot::channel();
        state.waiters.insert(arrival, Waiter { cost, start: sender });
        self.waiting += 1;
        self.list(flow);
        self.dispatch();
        Entry { arrival, start: start.try_recv().is_err().then_some(start) }
    }

    /// Removes a request that has been decided, or that no longer waits.
    pub fn leave(&mut self, flow: &Flow, arrival: Arrival, work: u32) {
        let Some(state) = self.flows.get_mut(flow) else { return };
        if state.waiters.remove(&arrival).is_some() {
            self.waiting -= 1;
            state.is_newest_first = !state.waiters.is_empty();
        } else {
            state.undecided = state.undecided.saturating_sub(work);
        }
        self.list(flow);
        self.dispatch();
    }

    /// Counts a request's decisions. Only rejections under a backlog begin a flow's count.
    pub fn count(&mut self, flow: &Flow, decisions: Decisions, now: Instant) {
        let Decisions { accepted, rejected, window } = decisions;
        if let Some(window) = window {
            self.set_window(flow, window, now);
        }
        if let Some(retry_loop) =
            self.flows.get_mut(flow).and_then(|state| state.retry_loop.as_mut())
        {
            let surplus = (retry_loop.surplus + rejected).saturating_sub(accepted);
            retry_loop.surplus = surplus.min(2 * REJECTIONS_MIN);
        }
    }

    /// Limits a flow to a window, whatever its decisions are.
    pub fn hold(&mut self, flow: &Flow, window: u32, now: Instant) {
        if let Some(retry_loop) = self.set_window(flow, window, now) {
            retry_loop.is_forced = true;
        }
    }

    /// Sets the window that a flow gets as a retry loop, unless too many flows are known.
    fn set_window(&mut self, flow: &Flow, window: u32, now: Instant) -> Option<&mut RetryLoop> {
        if self.flows.len() >= FLOWS_MAX {
            return None;
        }
        let retry_loop = &mut self.flows.entry(flow.clone()).or_default().retry_loop;
        let (surplus, is_forced) = retry_loop.map_or((0, false), |it| (it.surplus, it.is_forced));
        Some(retry_loop.insert(RetryLoop {
            surplus,
            is_forced,
            window,
            until: now + REJECTION_RETENTION,
        }))
    }

    /// Starts the requests for which there are tokens.
    pub fn dispatch(&mut self) {
        while self.tokens != Some(0)
            && let Some(flow) = self.rotation.pop()
        {
            let Some(state) = self.flows.get_mut(&flow) else { continue };
            state.is_listed = false;
            if let Some((arrival, cost)) = state.ready() {
                self.tokens = self.tokens.map(|tokens| tokens - 1);
                state.tokens += 1;
                if state.tokens >= cost.tokens
                    && let Some(waiter) = state.waiters.remove(&arrival)
                {
                    state.tokens -= cost.tokens;
                    state.undecided += cost.work;
                    state.has_moved = true;
                    state.started[1] += 1;
                    state.is_newest_first &= !state.waiters.is_empty();
                    self.waiting -= 1;
                    // A request that was dropped meanwhile is about to leave.
                    let _ = waiter.start.send(());
                }
            }
            self.list(&flow);
        }
    }

    /// Adds a flow to the rotation if it can use a token, or evicts it if it is unused.
    fn list(&mut self, flow: &Flow) {
        let Some(state) = self.flows.get_mut(flow).filter(|state| !state.is_listed) else {
            return;
        };
        if state.ready().is_some() {
            state.is_listed = true;
            self.rotation.push(&flow.path(self.flows.hasher()), flow.clone());
        } else if state.is_unused() {
            self.flows.remove(flow);
        } else if !state.waiters.is_empty() {
            self.held.insert(flow.clone());
        }
    }

    /// Doubles the window of each held flow that has started no request since the last call, if the request
    /// threads were idle throughout. Such a flow waits for a slow disk or link, and not for this node's CPU.
    pub fn widen(&mut self, was_idle: bool) {
        for flow in std::mem::take(&mut self.held) {
            let Some(state) = self.flows.get_mut(&flow) else { continue };
            if !std::mem::take(&mut state.has_moved) && was_idle && state.ready().is_none() {
                state.doublings = (state.doublings + 1).min(DOUBLINGS_MAX);
            }
            self.list(&flow);
        }
    }

    /// Narrows the windows again, and evicts old rejections and the flows whose clients have all given up.
    pub fn sweep(&mut self, now: Instant) {
        self.flows.retain(|_, state| {
            state.retry_loop.take_if(|it| now >= it.until && state.waiters.is_empty());
            state.doublings = state.doublings.saturating_sub(1);
            (state.started, state.sweeps) = ([state.started[1], 0], state.sweeps.saturating_add(1));
            !state.is_unused()
        });
        self.rotation.retain(&|flow| self.flows.contains_key(flow));
    }

    /// Returns the flow with the most waiting work, and the number of its requests.
    pub fn heaviest(&self) -> Option<(Flow, usize)> {
        let cost = |state: &FlowState| {
            state.waiters.values().map(|it| u64::from(it.cost.work)).sum::<u64>()
        };
        let (flow, state) = self.flows.iter().max_by_key(|(flow, state)| (cost(state), *flow))?;
        (!state.waiters.is_empty()).then(|| (flow.clone(), state.waiters.len()))
    }
}
