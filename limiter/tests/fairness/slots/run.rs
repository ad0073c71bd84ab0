//! Runs workers against a new resource with a concurrency limit. Each worker acquires, holds and
//! releases a slot in a loop.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{
    Acquire, Command, EventKind, Keepalive, LEVEL_MAX, LaneName, LeaseId, LogTime, PutResource,
    Release, RequestId, ResourceName, State, WaitMs, caps,
};

use super::workload::Workload;

/// The times of one lease, in seconds.
#[derive(Debug, Clone, Copy)]
pub struct Hold {
    pub tenant: usize,
    pub granted: f64,
    pub released: f64,
}

/// A scheduled action. The `usize` is the index of a tenant.
enum Step {
    Put,
    Acquire(usize),
    Release(usize, LeaseId),
    Keepalive,
    Upgrade,
}

pub struct Run<'a> {
    workload: &'a Workload,
    pub state: State,
    /// The leases granted so far, in grant order.
    pub holds: Vec<Hold>,
    dice: SmallRng,
    /// The pending steps, ordered by time and then by the order in which they were scheduled.
    steps: BTreeMap<(LogTime, u64), Step>,
    scheduled: u64,
    index: u64,
    waiting: Vec<LeaseId>,
}

impl<'a> Run<'a> {
    pub fn new(workload: &'a Workload, level: u32) -> Self {
        let mut run = Self {
            workload,
            state: State::at_level(level),
            holds: Vec::new(),
            dice: SmallRng::seed_from_u64(workload.seed),
            steps: BTreeMap::new(),
            scheduled: 0,
            index: 0,
            waiting: Vec::new(),
        };
        run.schedule(0.0, Step::Put);
        // A waiter is cancelled after 15 s without a keepalive.
        run.schedule(14.0, Step::Keepalive);
        for (nth, tenant) in workload.tenants.iter().enumerate() {
            (0..tenant.workers).for_each(|_| run.schedule(tenant.start_s, Step::Acquire(nth)));
        }
        run
    }

    /// Schedules an upgrade to the highest feature level.
    pub fn upgraded_at(mut self, at_s: f64) -> Self {
        self.schedule(at_s, Step::Upgrade);
        self
    }

    /// Runs the scheduled steps until the time reaches `end_s`.
    pub fn until(mut self, end_s: f64) -> Self {
        while self.seconds() < end_s {
            let ((at, _), step) = self.steps.pop_first().unwrap();
            let command = self.command(step, at.0 as f64 / 1e6);
            self.apply(at, command);
        }
        self.state.check().unwrap();
        self
    }

    /// The time for which a tenant has held slots during an interval.
    pub fn slot_time(&self, tenant: usize, from_s: f64, to_s: f64) -> f64 {
        let holds = self.holds.iter().filter(|hold| hold.tenant == tenant);
        holds.map(|hold| (hold.released.min(to_s) - hold.granted.max(from_s)).max(0.0)).sum()
    }

    fn seconds(&self) -> f64 {
        self.state.now().0 as f64 / 1e6
    }

    fn schedule(&mut self, at_s: f64, step: Step) {
        self.scheduled += 1;
        self.steps.insert((LogTime((at_s * 1e6) as u64), self.scheduled), step);
    }

    fn command(&mut self, step: Step, at_s: f64) -> Command {
        let request = RequestId::new(&format!("r{}", self.index)).unwrap();
        let (resource, workload) = (ResourceName::new("api").unwrap(), self.workload);
        match step {
            Step::Put => Command::PutResource(PutResource::new(request, resource, workload.spec())),
            Step::Acquire(tenant) => Command::Acquire(Acquire {
                load: workload.tenants[tenant].load.clone(),
                wait_ms: WaitMs::new(caps::DURATION_MS_MAX).unwrap(),
                lane: LaneName::new(&format!("t{tenant}")).ok(),
                ..Acquire::new(request, resource)
            }),
            Step::Release(tenant, lease) => {
                self.schedule(at_s, Step::Acquire(tenant));
                let used =
                    self.dice.random_bool(0.5).then(|| workload.tenants[tenant].load.clone());
                Command::Release(Release::new(lease, used))
            }
            Step::Keepalive => {
                self.schedule(at_s + 14.0, Step::Keepalive);
                Command::Keepalive(Keepalive { leases: self.waiting[..].into() })
            }
            Step::Upgrade => Command::RaiseLevel(LEVEL_MAX),
        }
    }

    fn apply(&mut self, at: LogTime, command: Command) {
        self.index += 1;
        let applied = self.state.apply(self.index, at, vec![command]);
        assert!(applied.outcomes[0].is_ok() && applied.violations.is_empty(), "{applied:?}");
        for event in &applied.events {
            match event.kind {
                EventKind::Queued { lease, .. } => self.waiting.push(lease),
                EventKind::Granted { lease, .. } => {
                    self.waiting.retain(|other| *other != lease);
                    // The lane of tenant N is named `tN`.
                    self.start_hold(
                        event.lane.as_ref().unwrap().as_str()[1..].parse().unwrap(),
                        lease,
                    );
                }
                _ => {}
            }
        }
    }

    /// Records a grant, and schedules its release after a random hold time.
    fn start_hold(&mut self, tenant: usize, lease: LeaseId) {
        let Workload { spread, warm_up_s, .. } = *self.workload;
        let factor = self.dice.random_range(1.0 - spread..=1.0 + spread);
        let granted = self.seconds();
        let released = granted.max(warm_up_s) + self.workload.tenants[tenant].hold_s * factor;
        self.holds.push(Hold { tenant, granted, released });
        self.schedule(released, Step::Release(tenant, lease));
    }
}
