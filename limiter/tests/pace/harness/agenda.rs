//! The event loop of a simulation: its pending steps, and the jobs that wait for a lease.

use std::collections::BTreeMap;

use ratequeue_limiter::{Command, EventKind, Keepalive, LeaseId, LogTime, caps};

use super::group::Group;

const KEEPALIVE_EVERY_US: u64 = 10_000_000;

/// A lease that was granted, and the job that asked for it.
pub struct Grant<Job> {
    pub lease: LeaseId,
    pub job: Job,
    /// The time that the job spent in the queue, in seconds.
    pub waited: f64,
}

/// The result of [`Agenda::advance`].
pub enum Next<Step, Job> {
    /// A scheduled step that is now due. The caller must perform it.
    Step(Step),
    /// The grants that followed from a tick of the state machine, or from a keepalive.
    Grants(Vec<Grant<Job>>),
}

/// An event loop around a state machine. It also sends the keepalives of the waiting leases.
pub struct Agenda<Step, Job> {
    pub group: Group,
    /// The job of each lease that is in the queue.
    pub waiting: BTreeMap<LeaseId, Job>,
    /// Ordered by time in microseconds, and then by order of scheduling. `None` is a keepalive.
    steps: BTreeMap<(u64, u64), Option<Step>>,
    steps_scheduled: u64,
}

impl<Step, Job> Agenda<Step, Job> {
    pub fn new(group: Group) -> Self {
        // The first keepalive. Each one schedules the next, so `steps` is never empty.
        let steps = [((0, 0), None)].into();
        Self { group, waiting: BTreeMap::new(), steps, steps_scheduled: 0 }
    }

    /// The current simulated time.
    pub fn seconds(&self) -> f64 {
        self.group.seconds()
    }

    pub fn schedule(&mut self, seconds: f64, step: Step) {
        self.insert((seconds * 1e6) as u64, Some(step));
    }

    fn insert(&mut self, at: u64, step: Option<Step>) {
        self.steps_scheduled += 1;
        self.steps.insert((at, self.steps_scheduled), step);
    }

    /// Advances the time to the next step, tick or keepalive.
    pub fn advance(&mut self) -> Next<Step, Job> {
        let next = LogTime(self.steps.first_key_value().unwrap().0.0);
        let tick = self.group.state.next_tick().filter(|tick| *tick < next);
        self.group.now = self.group.now.max(tick.unwrap_or(next));
        if tick.is_some() {
            return Next::Grants(self.apply(Command::Tick, None));
        }
        match self.steps.pop_first().unwrap().1 {
            Some(step) => Next::Step(step),
            None => Next::Grants(self.keep_alive()),
        }
    }

    fn keep_alive(&mut self) -> Vec<Grant<Job>> {
        self.insert(self.group.now.0 + KEEPALIVE_EVERY_US, None);
        let leases: Vec<_> = self.waiting.keys().copied().collect();
        let chunks = leases.chunks(caps::KEEPALIVE_LEASES_MAX);
        let commands = chunks.map(|leases| Command::Keepalive(Keepalive { leases: leases.into() }));
        commands.flat_map(|command| self.apply(command, None)).collect()
    }

    /// Applies a command, and returns the grants that follow. `new_job` is the job of an acquire.
    pub fn apply(&mut self, command: Command, mut new_job: Option<Job>) -> Vec<Grant<Job>> {
        let applied = self.group.apply(command);
        assert!(applied.outcomes[0].is_ok(), "{:?}", applied.outcomes);
        let mut grants = Vec::new();
        for event in applied.events {
            if let EventKind::Queued { lease, .. } = event.kind {
                self.waiting.insert(lease, new_job.take().unwrap());
            } else if let EventKind::Granted { lease, waited_us, .. } = event.kind {
                let job = self.waiting.remove(&lease).or_else(|| new_job.take()).unwrap();
                grants.push(Grant { lease, job, waited: waited_us as f64 / 1e6 });
            }
        }
        grants
    }
}
