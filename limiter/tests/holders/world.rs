//! The simulation's event loop: true time, the log and the schedule of actions.
//!
//! *True time* is the simulation's exact clock, and *log time* is the leader's clock. A *report* is
//! the command with which a holder opens and closes blocks and settles permits.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{
    BeginPeriod, BlockEvent, Command, EventKind, GrantPath, LEVEL_MAX, LeaseId, LogTime, Outcome,
    Reattach, RequestId, State, SyncBlocks,
};

use super::changes::{Change, Changes};
use super::clients::Grant;
use super::nodes::{BurstTiming, Node};
use super::setup::{MS, PERIOD_US, SECOND, Setup, pick};

const NODES: usize = 3;
/// Clients and faults stop at this time.
const END_US: u64 = 40 * SECOND;

/// A scheduled event. A `usize` is the index of a node, or for `UseLease` of a grant.
#[derive(Debug)]
pub enum Action {
    /// A client sends an acquire to a random node.
    Acquire,
    /// Clients send acquires to one node until its holder can grant no more.
    Burst(usize, BurstTiming),
    /// Clients acquire through the leader until a limit is exhausted.
    Saturate,
    /// A large acquire joins the queue.
    QueueLargeRequest,
    /// The client of a grant releases or extends it.
    UseLease(usize),
    /// A node claims a lease that was granted from the queue, to deliver it to the client.
    Claim(LeaseId),
    /// A node catches up with the log, and sends its holder's report.
    Report(usize),
    /// A node's report, with its serial number, reaches the leader.
    DeliverReport(usize, u64, SyncBlocks),
    Change(Change),
    /// The provider reports a different quota.
    ReportQuota,
    Restart(usize),
    Fault,
    BeginPeriod,
}

/// A committed log entry.
pub struct Entry {
    /// The true time of its commit.
    pub at: u64,
    /// The log time of its commit.
    pub stamp: LogTime,
    pub commands: Vec<Command>,
}

pub struct World {
    pub rng: StdRng,
    pub setup: Setup,
    /// True time, in microseconds.
    pub now: u64,
    /// The pending actions, by true time and then by order of scheduling.
    schedule: BTreeMap<(u64, u64), Action>,
    serial: u64,
    pub leader: State,
    pub log: Vec<Entry>,
    /// The end of the latest period without a leader. `lag_us` is the total length of all such
    /// periods, by which log time lags behind true time.
    pub leaderless_until: u64,
    lag_us: u64,
    pub nodes: Vec<Node>,
    pub changes: Changes,
    pub grants: Vec<Grant>,
    /// The indexes of the entries that lowered a pace.
    pub cuts: Vec<u64>,
    /// The waiting leases, with the time of their arrival.
    pub waiters: BTreeMap<LeaseId, u64>,
    /// The number of the calendar period.
    pub period: i64,
    /// The number of times that each situation occurred, for the coverage check.
    tally: BTreeMap<&'static str, u64>,
}

impl World {
    pub fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let setup = Setup::random(&mut rng);
        let nodes = (0..NODES).map(|nth| Node::new(nth, &setup, &mut rng)).collect();
        Self {
            rng,
            setup,
            now: 0,
            schedule: BTreeMap::new(),
            serial: 0,
            leader: State::at_level(LEVEL_MAX),
            log: Vec::new(),
            leaderless_until: 0,
            lag_us: 0,
            nodes,
            changes: Changes::default(),
            grants: Vec::new(),
            cuts: Vec::new(),
            waiters: BTreeMap::new(),
            period: 0,
            tally: BTreeMap::new(),
        }
    }

    /// Runs the simulation, and panics if a guarantee is violated. Returns how often each situation
    /// occurred.
    pub fn run(mut self) -> BTreeMap<&'static str, u64> {
        self.change(Change::Put, Vec::new());
        let reports = (0..NODES).map(Action::Report);
        for action in
            [Action::BeginPeriod, Action::Acquire, Action::Fault].into_iter().chain(reports)
        {
            self.schedule_at(0, action);
        }
        while let Some(((at, _), _)) = self.schedule.first_key_value() {
            let tick = self.leader.next_due().map(|due| self.true_time(due));
            if let Some(tick) = tick.filter(|tick| tick < at) {
                self.now = self.now.max(tick);
                self.commit(Vec::new());
            } else if let Some(((at, _), action)) = self.schedule.pop_first() {
                self.now = self.now.max(at);
                self.perform(action);
            }
        }
        self.run_until_idle();
        self.check_all_grants();
        self.tally
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Acquire => {
                self.acquire_randomly();
                let gap_us = self.rng.random_range(0..2 * self.setup.gap_us);
                self.repeat(gap_us, Action::Acquire);
            }
            Action::Burst(node, timing) => self.burst(node, timing),
            Action::Report(node) => {
                self.report(node);
                let gap_us = self.rng.random_range(5 * MS..60 * MS);
                self.repeat(gap_us, Action::Report(node));
            }
            Action::Restart(node) => self.restart(node),
            // The remaining actions need a leader, so they are postponed while there is none.
            _ if self.now < self.leaderless_until => {
                self.schedule_at(self.leaderless_until, action)
            }
            Action::Saturate => self.saturate(),
            Action::QueueLargeRequest => self.queue_large_request(),
            Action::UseLease(grant) => self.use_lease(grant),
            Action::Claim(lease) => {
                _ = self.commit(vec![Command::Reattach(Reattach { lease, call: 1 })])
            }
            Action::DeliverReport(node, number, sync) => self.deliver_report(node, number, sync),
            Action::Change(change) => self.change(change, Vec::new()),
            Action::ReportQuota => self.report_provider_quota(),
            Action::Fault => {
                self.inject_fault();
                let gap_us = self.rng.random_range(SECOND..7 * SECOND);
                self.repeat(gap_us, Action::Fault);
            }
            Action::BeginPeriod => {
                self.period += 1;
                self.begin_period();
                self.repeat(PERIOD_US, Action::BeginPeriod);
            }
        }
    }

    /// Injects a random fault or change, or marks a node for `target_block_expiry`.
    fn inject_fault(&mut self) {
        let node = self.rng.random_range(0..NODES);
        let length_us = pick(&mut self.rng, &[200 * MS, 2 * SECOND, 4 * SECOND]);
        match self.rng.random_range(0..12) {
            0 => self.nodes[node].partition(self.now, length_us),
            1 => self.restart(node),
            // The group loses its leader for `length_us`.
            2 => {
                (self.leaderless_until, self.lag_us) =
                    (self.now + length_us, self.lag_us + length_us)
            }
            3 => self.saturate(),
            4 => {
                let change = Change::random(&mut self.rng);
                self.change(change, Vec::new());
            }
            5..8 if self.setup.is_adaptive => self.report_provider_quota(),
            _ => self.nodes[node].is_targeted = true,
        }
    }

    /// Announces the current calendar period to the state machine.
    pub fn begin_period(&mut self) {
        let (number, remaining_ms) = (self.period, PERIOD_US / MS);
        let calendars = self.leader.periods().keys().cloned();
        let begin = |calendar| Command::BeginPeriod(BeginPeriod { calendar, number, remaining_ms });
        let commands = calendars.map(begin).collect();
        self.commit(commands);
    }

    pub fn schedule_at(&mut self, at: u64, action: Action) {
        let serial = self.next_serial();
        self.schedule.insert((at, serial), action);
    }

    /// Schedules an action again after `gap_us`, unless the run has reached `END_US`.
    fn repeat(&mut self, gap_us: u64, action: Action) {
        if self.now < END_US {
            self.schedule_at(self.now + gap_us, action);
        }
    }

    pub fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub fn next_request_id(&mut self) -> RequestId {
        RequestId::new(&self.next_serial().to_string()).unwrap()
    }

    /// Counts a situation for the coverage check.
    pub fn count_situation(&mut self, situation: &'static str) {
        *self.tally.entry(situation).or_default() += 1;
    }

    /// The leader's clock. It runs like true time, and stops while there is no leader.
    pub fn log_time(&self) -> LogTime {
        LogTime(self.now.max(self.leaderless_until) - self.lag_us)
    }

    /// The first true time at which a leader's clock has reached a log time.
    pub fn true_time(&self, at: LogTime) -> u64 {
        (at.0 + self.lag_us).max(self.leaderless_until)
    }

    /// Commits an entry, and processes its events.
    pub fn commit(&mut self, commands: Vec<Command>) -> Vec<Outcome> {
        assert!(self.now >= self.leaderless_until, "there is no leader");
        let stamp = self.log_time();
        self.log.push(Entry { at: self.now, stamp, commands: commands.clone() });
        let applied = self.leader.apply(self.log.len() as u64, stamp, commands);
        assert!(self.leader.next_due().is_none_or(|due| due > stamp), "work is still due");
        if self.log.len().is_multiple_of(256) {
            self.leader.check().unwrap();
        }

        for event in applied.events {
            match event.kind {
                EventKind::Queued { lease, .. } => _ = self.waiters.insert(lease, self.now),
                EventKind::Ended { lease, .. } => _ = self.waiters.remove(&lease),
                EventKind::Granted { lease, path: GrantPath::Committed, .. } => {
                    if self.waiters.remove(&lease).is_some() {
                        self.schedule_at(self.now, Action::Claim(lease));
                    }
                    self.receive_grant(&self.leader.lease(lease, stamp).unwrap(), None);
                }
                EventKind::Granted { path: GrantPath::Adopted, .. } => {
                    self.count_situation("adoption")
                }
                EventKind::Block(BlockEvent::WrittenOff { .. }) => {
                    self.count_situation("write-off")
                }
                EventKind::Block(BlockEvent::Ended { refunded, .. }) if !refunded.is_empty() => {
                    self.count_situation("refunded write-off");
                }
                EventKind::Block(BlockEvent::SettledLate { credited, .. }) => {
                    self.count_situation("settle after an adoption");
                    credited
                        .iter()
                        .for_each(|_| self.count_situation("usage credited to a settle"));
                }
                _ => {}
            }
        }
        applied.outcomes
    }

    /// Ticks with no clients until no block or lease is left. Then asserts that all replicas agree.
    fn run_until_idle(&mut self) {
        self.now = self.now.max(self.leaderless_until);
        for _ in 0..10_000 {
            let usage = self.leader.usage(&self.setup.resource, self.log_time());
            if self.leader.leases_live() == 0 && usage.is_none_or(|usage| usage.blocks == 0) {
                break;
            }
            self.now = self.true_time(self.leader.next_due().expect("a timer is missing"));
            self.commit(Vec::new());
        }
        self.leader.check().unwrap();
        assert_eq!((self.leader.leases_live(), self.leader.defects()), (0, 0));
        for node in &mut self.nodes {
            node.catch_up(&self.log, u64::MAX);
            assert_eq!(node.replica.digest(), self.leader.digest());
        }
    }
}
