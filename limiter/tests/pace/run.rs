//! Runs workers against a provider through the state machine, in simulated time.

use std::collections::BTreeMap;
use std::ops::Range;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{
    Command, EventKind, Feedback, Keepalive, LeaseId, LogTime, ProviderQuota, Release,
    ResourceSpec, WorkOutcome,
};

use crate::group::{Group, LIMITS, name};
use crate::provider::{MINUTE, Provider, Response};

/// The retries of the providers' SDKs.
const RETRIES: u32 = 2;

#[derive(Debug, Clone)]
pub struct Workload {
    /// The times at which jobs arrive.
    pub jobs: Vec<f64>,
    /// The times at which workers start, each of which runs one job after another.
    pub workers: Vec<f64>,
    /// The mean time of a successful request.
    pub latency: f64,
    /// The mean tokens of a job at a time.
    pub tokens: fn(f64) -> f64,
}

impl Workload {
    pub fn saturating(workers: u32, latency: f64) -> Self {
        let workers = vec![0.0; workers as usize];
        Self { jobs: Vec::new(), workers, latency, tokens: |_| 500.0 }
    }

    pub fn of_jobs(jobs: Vec<f64>) -> Self {
        Self { jobs, ..Self::saturating(0, 2.0) }
    }
}

/// One request to the provider.
#[derive(Debug, Clone, Copy)]
pub struct Sent {
    pub at: f64,
    pub waited: f64,
    pub tokens: f64,
    pub is_ok: bool,
    /// True if its job has no retry left.
    pub is_last: bool,
}

pub struct History {
    pub sent: Vec<Sent>,
    provider: Provider,
}

impl History {
    pub fn within(&self, minutes: &Range<u32>) -> impl Iterator<Item = &Sent> {
        let seconds = f64::from(minutes.start) * MINUTE..f64::from(minutes.end) * MINUTE;
        self.sent.iter().filter(move |sent| seconds.contains(&sent.at))
    }

    /// The percentage that was used of the provider's quota that binds.
    pub fn share(&self, minutes: &Range<u32>) -> f64 {
        let [rpm, tpm] = self.provider.quotas_at(f64::from(minutes.start) * MINUTE);
        let accepted = || self.within(minutes).filter(|sent| sent.is_ok);
        let tokens: f64 = accepted().map(|sent| sent.tokens).sum();
        100.0 * (accepted().count() as f64 / rpm).max(tokens / tpm) / minutes.len() as f64
    }

    /// The percentage of requests that were rejected.
    pub fn rejected(&self, minutes: &Range<u32>) -> f64 {
        let rejected = self.within(minutes).filter(|sent| !sent.is_ok).count();
        100.0 * rejected as f64 / self.within(minutes).count().max(1) as f64
    }

    pub fn failed_jobs(&self) -> usize {
        self.sent.iter().filter(|sent| !sent.is_ok && sent.is_last).count()
    }

    /// The accepted requests in each of the first minutes, for a failure's message.
    pub fn series(&self) -> Vec<usize> {
        (0..20).map(|m| self.within(&(m..m + 1)).filter(|sent| sent.is_ok).count()).collect()
    }
}

#[derive(Debug, Clone, Copy)]
struct Job {
    tokens: f64,
    retries: u32,
    is_of_worker: bool,
}

enum Step {
    Acquire(Job),
    Release(LeaseId, Job, Response),
    Keepalive,
}

struct Run {
    group: Group,
    provider: Provider,
    workload: Workload,
    dice: SmallRng,
    /// By time in microseconds, and order of scheduling.
    steps: BTreeMap<(u64, u64), Step>,
    scheduled: u64,
    waiting: BTreeMap<LeaseId, Job>,
    sent: Vec<Sent>,
}

pub fn run(
    spec: &ResourceSpec,
    provider: Provider,
    workload: Workload,
    minutes: u32,
    seed: u64,
) -> History {
    let mut run = Run {
        group: Group::with(spec),
        provider,
        workload: workload.clone(),
        dice: SmallRng::seed_from_u64(seed),
        steps: BTreeMap::new(),
        scheduled: 0,
        waiting: BTreeMap::new(),
        sent: Vec::new(),
    };
    workload.jobs.iter().for_each(|at| run.start_job(*at, false));
    workload.workers.iter().for_each(|at| run.start_job(*at, true));
    run.schedule(0.0, Step::Keepalive);
    while run.group.seconds() < f64::from(minutes) * MINUTE {
        run.step();
    }
    run.group.check();
    History { sent: run.sent, provider: run.provider }
}

impl Run {
    fn schedule(&mut self, at: f64, step: Step) {
        self.scheduled += 1;
        self.steps.insert(((at * 1e6) as u64, self.scheduled), step);
    }

    fn start_job(&mut self, at: f64, is_of_worker: bool) {
        let tokens = ((self.workload.tokens)(at) * self.dice.random_range(0.2..1.8)).ceil();
        self.schedule(at, Step::Acquire(Job { tokens, retries: 0, is_of_worker }));
    }

    fn step(&mut self) {
        let next = LogTime(self.steps.first_key_value().unwrap().0.0);
        let tick = self.group.state.next_tick().filter(|tick| *tick < next);
        self.group.now = self.group.now.max(tick.unwrap_or(next));
        let step = if tick.is_some() { None } else { self.steps.pop_first().map(|(_, step)| step) };
        let (command, mut new) = match step {
            None => (Command::Tick, None),
            Some(Step::Acquire(job)) => (self.group.wait("", job.tokens as u64), Some(job)),
            Some(Step::Release(lease, job, response)) => (self.finish(lease, job, response), None),
            Some(Step::Keepalive) => {
                self.schedule(self.group.seconds() + 10.0, Step::Keepalive);
                let leases = self.waiting.keys().copied().collect();
                (Command::Keepalive(Keepalive { leases }), None)
            }
        };
        let applied = self.group.apply(command);
        assert!(applied.outcomes[0].is_ok(), "{:?}", applied.outcomes);
        for event in applied.events {
            if let EventKind::Queued { lease, .. } = event.kind {
                self.waiting.insert(lease, new.take().unwrap());
            } else if let EventKind::Granted { lease, waited_us, .. } = event.kind {
                let job = self.waiting.remove(&lease).or_else(|| new.take()).unwrap();
                self.send(lease, job, waited_us as f64 / 1e6);
            }
        }
    }

    fn send(&mut self, lease: LeaseId, job: Job, waited: f64) {
        let at = self.group.seconds();
        let response = self.provider.request(job.tokens, at, self.dice.random());
        let Response { is_ok, .. } = response;
        self.sent.push(Sent {
            at,
            waited,
            tokens: job.tokens,
            is_ok,
            is_last: job.retries == RETRIES,
        });
        let latency = if is_ok { self.workload.latency } else { 0.05 };
        let latency = latency * self.dice.random_range(0.5..1.5);
        self.schedule(at + latency, Step::Release(lease, job, response));
    }

    /// Schedules what follows a response, and returns the release that reports it.
    fn finish(&mut self, lease: LeaseId, job: Job, response: Response) -> Command {
        let now = self.group.seconds();
        if !response.is_ok && job.retries < RETRIES {
            let backoff = response.retry_after.unwrap_or(0.5 * f64::from(1 << job.retries));
            self.schedule(now + backoff, Step::Acquire(Job { retries: job.retries + 1, ..job }));
        } else if job.is_of_worker {
            self.start_job(now, true);
        }

        let mut feedback = Feedback {
            outcome: (!response.is_ok).then_some(WorkOutcome::Throttled),
            retry_after_ms: response.retry_after.map(|seconds| (seconds * 1e3) as u64),
            ..Feedback::default()
        };
        for (limit, (quota, remaining)) in LIMITS.iter().zip(response.headers.into_iter().flatten())
        {
            feedback.observed.insert(name(limit), remaining as u64);
            feedback
                .quotas
                .insert(name(limit), ProviderQuota { limit: Some(quota as u64), reset_ms: None });
        }
        let used = (!response.is_ok).then_some(ratequeue_limiter::Load::Scalar(0));
        Command::Release(Release { feedback, ..Release::new(lease, used) })
    }
}
