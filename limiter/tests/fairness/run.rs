//! Runs a scenario through the state machine in simulated time. Every tenant always has waiters.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{
    Acquire, Applied, Command, EventKind, Feedback, Keepalive, LaneName, LeaseId, Load, LogTime,
    NamePattern, Priority, ProviderQuota, PutResource, Recharge, Release, RequestId, ResourceName,
    State, WaitMs, WorkOutcome, caps,
};

use super::scenario::{LIMITS, Scenario, Shape, Tenant, WINDOW_S, name};

/// The number of warm-up windows, which are not measured. They cover the initial burst and the
/// first response headers.
pub const WARM_UP: f64 = 2.0;
/// The number of measured windows.
pub const WINDOWS: f64 = 10.0;
const NAMES: [&str; 2] = ["api:a", "api:b"];

/// A callback for every applied entry. It gets the index, the commands, the result and the new
/// state.
pub type Observer<'a> = &'a mut dyn FnMut(u64, &[Command], &Applied, &State);

enum Step {
    Release(LeaseId),
    /// Charges a lease again, as a client does when it sends its request long after the grant.
    Recharge(LeaseId),
    Keepalive,
}

struct Run<'a> {
    scenario: &'a Scenario,
    observer: Observer<'a>,
    state: State,
    now: LogTime,
    index: u64,
    requests: u64,
    dice: SmallRng,
    /// The pending steps, ordered by time in microseconds and then by order of scheduling.
    steps: BTreeMap<(u64, u64), Step>,
    scheduled: u64,
    /// The tenant of each waiting lease. `held` is the same for granted leases.
    waiting: BTreeMap<LeaseId, usize>,
    held: BTreeMap<LeaseId, usize>,
    /// The number of acquires that each tenant must still submit to refill its backlog.
    missing: Vec<usize>,
    /// Each tenant's total usage of each limit since the warm-up.
    used: Vec<[f64; 3]>,
}

/// Returns each tenant's reported usage of each limit, as a mean per window and resource.
pub fn run(scenario: &Scenario, level: u32, observer: Observer<'_>) -> Vec<[f64; 3]> {
    let shares = scenario.shares(scenario.quotas[scenario.binding] as f64, true);
    // Each backlog exceeds the grants of one window, because a limit may admit all of those at
    // once.
    let backlog = |(share, tenant): (&f64, &Tenant)| {
        (1.5 * share / tenant.usage[scenario.binding]) as usize * scenario.resources + 10
    };
    let mut run = Run {
        scenario,
        observer,
        state: State::at_level(level),
        now: LogTime(0),
        index: 0,
        requests: 0,
        dice: SmallRng::seed_from_u64(scenario.seed),
        steps: BTreeMap::new(),
        scheduled: 0,
        waiting: BTreeMap::new(),
        held: BTreeMap::new(),
        missing: vec![0; shares.len()],
        used: vec![[0.0; 3]; shares.len()],
    };
    run.create_resources();
    run.missing = shares.iter().zip(&scenario.tenants).map(backlog).collect();
    run.schedule(0.0, Step::Keepalive);
    while run.seconds() < (WARM_UP + WINDOWS) * WINDOW_S {
        run.step();
    }
    run.state.check().unwrap();
    run.used
        .iter()
        .map(|used| used.map(|units| units / WINDOWS / scenario.resources as f64))
        .collect()
}

fn resource(name: &str) -> ResourceName {
    ResourceName::new(name).unwrap()
}

impl Run<'_> {
    fn seconds(&self) -> f64 {
        self.now.0 as f64 / 1e6
    }

    fn next_request_id(&mut self) -> RequestId {
        self.requests += 1;
        RequestId::new(&format!("r{}", self.requests)).unwrap()
    }

    fn create_resources(&mut self) {
        let names = NAMES[..self.scenario.resources].iter().map(|name| (resource(name), None));
        let template = (resource("api").of_template(), NamePattern::new("api:*").ok());
        let puts: Vec<_> = if self.scenario.is_template { vec![template] } else { names.collect() };
        for (resource, pattern) in puts {
            let (request, spec) = (self.next_request_id(), self.scenario.spec());
            let put = PutResource { pattern, ..PutResource::new(request, resource, spec) };
            self.apply(vec![Command::PutResource(put)]);
        }
    }

    fn schedule(&mut self, in_s: f64, step: Step) {
        self.scheduled += 1;
        self.steps.insert((self.now.0 + (in_s * 1e6) as u64, self.scheduled), step);
    }

    /// Applies the next tick or scheduled step, together with the acquires that refill the
    /// backlogs.
    fn step(&mut self) {
        let next = LogTime(self.steps.first_key_value().unwrap().0.0);
        let tick = self.state.next_tick().filter(|tick| *tick < next);
        self.now = self.now.max(tick.unwrap_or(next));
        let step = if tick.is_some() { None } else { self.steps.pop_first().map(|(_, step)| step) };
        let mut commands = match step {
            None => vec![Command::Tick],
            Some(Step::Release(lease)) => vec![self.release(lease)],
            Some(Step::Recharge(lease)) => vec![Command::Recharge(Recharge { lease })],
            Some(Step::Keepalive) => {
                // A waiter is cancelled after 15 s without a keepalive.
                self.schedule(14.0, Step::Keepalive);
                let leases: Vec<_> = self.waiting.keys().copied().collect();
                let chunks = leases.chunks(caps::KEEPALIVE_LEASES_MAX);
                chunks
                    .map(|leases| Command::Keepalive(Keepalive { leases: leases.into() }))
                    .collect()
            }
        };
        // Interleave the tenants' acquires, so that no tenant has the queue to itself for long.
        while self.missing.iter().any(|missing| *missing > 0) {
            for tenant in 0..self.missing.len() {
                if self.missing[tenant] > 0 {
                    self.missing[tenant] -= 1;
                    commands.push(self.acquire(tenant));
                }
            }
        }
        self.apply(commands);
    }

    fn apply(&mut self, commands: Vec<Command>) {
        self.index += 1;
        let applied = self.state.apply(self.index, self.now, commands.clone());
        let rejection = applied.outcomes.iter().find_map(|outcome| outcome.as_ref().err());
        assert!(
            rejection.is_none() && applied.violations.is_empty(),
            "{rejection:?} in {:?}",
            self.scenario
        );
        (self.observer)(self.index, &commands, &applied, &self.state);

        for event in &applied.events {
            // The lane of tenant N is named `tN`.
            let tenant = || event.lane.as_ref().unwrap().as_str()[1..].parse::<usize>().unwrap();
            match event.kind {
                EventKind::Queued { lease, .. } => _ = self.waiting.insert(lease, tenant()),
                EventKind::Granted { lease, .. } => {
                    self.waiting.remove(&lease);
                    self.held.insert(lease, tenant());
                    self.missing[tenant()] += 1;
                    match self.scenario.has_late_grants && self.dice.random_bool(0.02) {
                        true => self.schedule(4.0, Step::Recharge(lease)),
                        false => self.schedule_release(lease),
                    }
                }
                EventKind::Recharged { lease } => self.schedule_release(lease),
                _ => {}
            }
        }
    }

    fn schedule_release(&mut self, lease: LeaseId) {
        let latency_s = self.scenario.tenants[self.held[&lease]].latency_s;
        let latency_s = latency_s * self.dice.random_range(0.5..1.5);
        self.schedule(latency_s, Step::Release(lease));
    }

    fn load(&self, [_, input, output]: [f64; 3]) -> Load {
        match self.scenario.has_dimensions {
            true => Load::Map(
                BTreeMap::from([(name("input"), input as u64), (name("output"), output as u64)])
                    .into(),
            ),
            false => Load::Scalar(input as u64),
        }
    }

    fn acquire(&mut self, tenant: usize) -> Command {
        let tenant = &self.scenario.tenants[tenant];
        let mut names = NAMES[..self.scenario.resources].iter().map(|name| resource(name));
        let first = names.next().unwrap();
        Command::Acquire(Acquire {
            load: self.load(tenant.usage.map(|units| units * tenant.estimate)),
            priority: Priority::new(tenant.priority.into()).unwrap(),
            wait_ms: WaitMs::new(caps::DURATION_MS_MAX).unwrap(),
            lane: LaneName::new(&tenant.name).ok(),
            alternatives: names.collect(),
            ..Acquire::new(self.next_request_id(), first)
        })
    }

    /// Builds the release of a lease with its usage and the provider's feedback, and counts that
    /// usage.
    fn release(&mut self, lease: LeaseId) -> Command {
        let (scenario, tenant) = (self.scenario, self.held.remove(&lease).unwrap());
        let mut usage = scenario.tenants[tenant].usage;
        // Vary the token usage, except in fixed scenarios (seed 0), whose usage must be exact.
        for units in usage.iter_mut().skip(1).filter(|_| scenario.seed > 0) {
            *units = (*units * self.dice.random_range(0.5..1.5)).round();
        }
        if self.seconds() >= WARM_UP * WINDOW_S {
            self.used[tenant].iter_mut().zip(usage).for_each(|(sum, units)| *sum += units);
        }

        let mut feedback = Feedback::default();
        if scenario.shape == Shape::OpenPreset || scenario.overstatement > 1 {
            for (limit, quota) in LIMITS.iter().zip(scenario.quotas).take(scenario.limit_count()) {
                feedback.observed.insert(name(limit), quota);
                feedback
                    .quotas
                    .insert(name(limit), ProviderQuota { limit: Some(quota), reset_ms: None });
            }
        }
        if scenario.has_pauses && self.dice.random_bool(0.001) {
            (feedback.outcome, feedback.retry_after_ms) = (Some(WorkOutcome::Throttled), Some(500));
        }
        Command::Release(Release { feedback, ..Release::new(lease, Some(self.load(usage))) })
    }
}
