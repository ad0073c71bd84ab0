//! Runs workers against a provider in simulated time, through the state machine or with no limiter.

use std::ops::Range;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{
    Command, Feedback, LeaseId, Load, Priority, ProviderQuota, Release, ResourceSpec, WorkOutcome,
};

use super::harness::agenda::{Agenda, Grant, Next};
use super::harness::group::{Group, LIMITS, level, limit_name, preset};
use super::harness::seeds;
use super::provider::{MINUTE, Provider, Response};

/// The number of times that the providers' SDKs retry a request.
const RETRIES: u32 = 2;

#[derive(Debug, Clone)]
pub struct Workload {
    /// The times at which jobs arrive.
    pub jobs: Vec<f64>,
    /// The start time of each worker. A worker runs one job after another.
    pub workers: Vec<f64>,
    /// The mean latency of a successful request.
    pub latency: f64,
    /// The mean tokens of a job, as a function of its start time.
    pub tokens: fn(f64) -> f64,
    /// The lanes to which jobs are assigned, round-robin.
    pub lanes: &'static [&'static str],
    /// Additional jobs, each with its own size, lane and priority.
    pub extra_jobs: Vec<Arrival>,
}

/// The arrival time and the parameters of one job.
#[derive(Debug, Clone, Copy)]
pub struct Arrival {
    pub at: f64,
    pub tokens: f64,
    pub lane: &'static str,
    pub priority: Priority,
}

impl Workload {
    /// Workers that all start at time 0, and run jobs of 500 tokens on average back to back.
    pub fn saturating(workers: u32, latency: f64) -> Self {
        let workers = vec![0.0; workers as usize];
        Self {
            jobs: Vec::new(),
            workers,
            latency,
            tokens: |_| 500.0,
            lanes: &[""],
            extra_jobs: Vec::new(),
        }
    }

    /// Jobs that arrive at these times, and take 2 s on average.
    pub fn of_jobs(jobs: Vec<f64>) -> Self {
        Self { jobs, ..Self::saturating(0, 2.0) }
    }
}

/// One request to the provider.
#[derive(Debug, Clone, Copy)]
pub struct SentRequest {
    pub at: f64,
    /// The time in the limiter's queue.
    pub waited: f64,
    pub job: Arrival,
    pub is_ok: bool,
    /// True if its job has no retry left.
    pub is_last_attempt: bool,
}

/// The record of a finished run. All times are in seconds.
pub struct History {
    pub sent: Vec<SentRequest>,
    /// The jobs that were still in the queue at the end.
    queued: Vec<Arrival>,
    end: f64,
    provider: Provider,
    /// The intervals that responses asked to pause for, with `Retry-After`. They do not overlap.
    pauses: Vec<Range<f64>>,
}

impl History {
    /// The requests that were sent during `minutes`.
    pub fn within(&self, minutes: &Range<u32>) -> impl Iterator<Item = &SentRequest> {
        let seconds = f64::from(minutes.start) * MINUTE..f64::from(minutes.end) * MINUTE;
        self.sent.iter().filter(move |sent| seconds.contains(&sent.at))
    }

    /// The percentage of the provider's binding quota that was used.
    pub fn used_percent(&self, minutes: &Range<u32>) -> f64 {
        let [rpm, tpm] = self.provider.quotas_at(f64::from(minutes.start) * MINUTE);
        let accepted = || self.within(minutes).filter(|sent| sent.is_ok);
        let tokens: f64 = accepted().map(|sent| sent.job.tokens).sum();
        100.0 * (accepted().count() as f64 / rpm).max(tokens / tpm) / minutes.len() as f64
    }

    /// The percentage of requests that were rejected.
    pub fn rejected_percent(&self, minutes: &Range<u32>) -> f64 {
        let rejected = self.within(minutes).filter(|sent| !sent.is_ok).count();
        100.0 * rejected as f64 / self.within(minutes).count().max(1) as f64
    }

    pub fn completed_jobs(&self, minutes: &Range<u32>) -> f64 {
        self.within(minutes).filter(|sent| sent.is_ok).count() as f64
    }

    /// A quantile of the time from the start of a job until the provider accepts it, or the run
    /// ends. Includes only the jobs for which `include` returns true.
    pub fn wait_quantile(&self, quantile: f64, include: impl Fn(&Arrival) -> bool) -> f64 {
        let accepted = self.sent.iter().filter(|sent| sent.is_ok).map(|sent| (&sent.job, sent.at));
        let jobs = accepted.chain(self.queued.iter().map(|job| (job, self.end)));
        let waits = jobs.filter(|(job, _)| include(job)).map(|(job, until)| until - job.at);
        seeds::quantile(waits, quantile)
    }

    /// A quantile of the time that requests spent in the queue outside the provider's pauses.
    pub fn wait_beyond_pauses(&self, quantile: f64) -> f64 {
        let sent = self.sent.iter().map(|sent| sent.at - sent.waited..sent.at);
        let waits = sent.chain(self.queued.iter().map(|job| job.at..self.end)).map(|wait| {
            let overlap =
                |pause: &Range<f64>| pause.end.min(wait.end) - pause.start.max(wait.start);
            wait.end - wait.start - self.pauses.iter().map(|it| overlap(it).max(0.0)).sum::<f64>()
        });
        seeds::quantile(waits, quantile)
    }

    /// The peak demand in any minute, including retries, as a fraction of the provider's quota.
    pub fn busiest_minute(&self) -> f64 {
        let [rpm, tpm] = self.provider.quotas;
        let (mut oldest, mut tokens, mut peak) = (0, 0.0, 0.0_f64);
        for (nth, sent) in self.sent.iter().enumerate() {
            tokens += sent.job.tokens;
            while self.sent[oldest].at + MINUTE <= sent.at {
                tokens -= self.sent[oldest].job.tokens;
                oldest += 1;
            }
            peak = peak.max((nth + 1 - oldest) as f64 / rpm).max(tokens / tpm);
        }
        peak
    }

    /// The number of jobs that were still rejected on their last retry.
    pub fn failed_jobs(&self) -> usize {
        self.sent.iter().filter(|sent| !sent.is_ok && sent.is_last_attempt).count()
    }

    /// The number of accepted requests in each of the first 20 minutes, for failure messages.
    pub fn accepted_per_minute(&self) -> Vec<usize> {
        (0..20).map(|m| self.within(&(m..m + 1)).filter(|sent| sent.is_ok).count()).collect()
    }
}

#[derive(Debug, Clone, Copy)]
struct Job {
    arrival: Arrival,
    retries: u32,
    is_from_worker: bool,
}

enum Step {
    Acquire(Job),
    /// The response arrives. There is no lease to release in a run without a limiter.
    Release(Option<LeaseId>, Job, Response),
}

/// The rate limiter between the workers and the provider.
#[derive(Clone, Copy)]
pub enum Limiter<'a> {
    /// No limiter. The SDK still retries.
    None,
    /// No limiter, but a client that pauses all its requests for each `Retry-After`.
    RetryAfterOnly,
    /// A resource at a feature level.
    Resource(&'a ResourceSpec, u32),
}

struct Run {
    agenda: Agenda<Step, Job>,
    is_limited: bool,
    obeys_pauses: bool,
    pauses: Vec<Range<f64>>,
    provider: Provider,
    workload: Workload,
    dice: SmallRng,
    jobs_started: usize,
    sent: Vec<SentRequest>,
}

/// Runs a workload through a resource with this definition.
pub fn run(
    spec: &ResourceSpec,
    provider: Provider,
    workload: Workload,
    minutes: u32,
    seed: u64,
) -> History {
    run_with(Some(spec), provider, workload, minutes, seed)
}

/// Runs a workload. Without a spec there is no limiter, and only the SDK's retries remain.
pub fn run_with(
    spec: Option<&ResourceSpec>,
    provider: Provider,
    workload: Workload,
    minutes: u32,
    seed: u64,
) -> History {
    let limiter = spec.map_or(Limiter::None, |spec| Limiter::Resource(spec, level()));
    run_through(limiter, provider, workload, minutes, seed)
}

pub fn run_through(
    limiter: Limiter<'_>,
    provider: Provider,
    workload: Workload,
    minutes: u32,
    seed: u64,
) -> History {
    let mut run = Run {
        agenda: Agenda::new(match limiter {
            Limiter::Resource(spec, level) => Group::with(spec, level),
            Limiter::None | Limiter::RetryAfterOnly => {
                Group::with(&preset([f64::INFINITY; 2]), level())
            }
        }),
        is_limited: matches!(limiter, Limiter::Resource(..)),
        obeys_pauses: matches!(limiter, Limiter::RetryAfterOnly),
        pauses: Vec::new(),
        provider,
        workload: workload.clone(),
        dice: SmallRng::seed_from_u64(seed),
        jobs_started: 0,
        sent: Vec::new(),
    };
    // A workload that should outlast an outage has timeouts.
    run.agenda.group.tries_in_outage = run.provider.outage.is_empty();
    workload.jobs.iter().for_each(|at| run.start_job(*at, false));
    workload.workers.iter().for_each(|at| run.start_job(*at, true));
    for &arrival in &workload.extra_jobs {
        run.agenda.schedule(
            arrival.at,
            Step::Acquire(Job { arrival, retries: 0, is_from_worker: false }),
        );
    }
    while run.agenda.seconds() < f64::from(minutes) * MINUTE {
        run.step();
    }
    run.agenda.group.check();
    let queued = run.agenda.waiting.values().map(|job| job.arrival).collect();
    let end = run.agenda.seconds();
    History { sent: run.sent, queued, end, provider: run.provider, pauses: run.pauses }
}

impl Run {
    fn start_job(&mut self, at: f64, is_from_worker: bool) {
        let tokens = ((self.workload.tokens)(at) * self.dice.random_range(0.2..1.8)).ceil();
        let lane = self.workload.lanes[self.jobs_started % self.workload.lanes.len()];
        self.jobs_started += 1;
        let arrival = Arrival { at, tokens, lane, priority: Priority::DEFAULT };
        self.agenda.schedule(at, Step::Acquire(Job { arrival, retries: 0, is_from_worker }));
    }

    fn step(&mut self) {
        let grants = match self.agenda.advance() {
            Next::Grants(grants) => grants,
            Next::Step(Step::Acquire(job)) if self.is_limited => {
                let Arrival { lane, priority, tokens, .. } = job.arrival;
                let acquire =
                    self.agenda.group.waiting_acquire(lane, priority, Load::Scalar(tokens as u64));
                self.agenda.apply(acquire, Some(job))
            }
            Next::Step(Step::Acquire(job)) => return self.send_without_lease(job),
            Next::Step(Step::Release(lease, job, response)) => {
                self.finish(job, response);
                let Some(lease) = lease else { return };
                self.agenda.apply(release(lease, response), None)
            }
        };
        for Grant { lease, job, waited } in grants {
            self.send(Some(lease), job, waited);
        }
    }

    /// Sends a job at once, or after the current pause if the client obeys `Retry-After`.
    fn send_without_lease(&mut self, job: Job) {
        let pause = self.pauses.last().filter(|_| self.obeys_pauses);
        // The margin of 10 microseconds covers the rounding of scheduled times.
        match pause.map(|it| it.end + 1e-5).filter(|end| self.agenda.seconds() + 1e-5 < *end) {
            Some(end) => self.agenda.schedule(end, Step::Acquire(job)),
            None => self.send(None, job, 0.0),
        }
    }

    fn send(&mut self, lease: Option<LeaseId>, job: Job, waited: f64) {
        let at = self.agenda.seconds();
        let response = self.provider.request(job.arrival.tokens, at, self.dice.random());
        let Response { is_ok, .. } = response;
        self.sent.push(SentRequest {
            at,
            waited,
            job: job.arrival,
            is_ok,
            is_last_attempt: job.retries == RETRIES,
        });
        // A rejection takes about 50 ms.
        let latency = if is_ok { self.workload.latency } else { 0.05 };
        let latency = latency * self.dice.random_range(0.5..1.5);
        self.agenda.schedule(at + latency, Step::Release(lease, job, response));
    }

    /// Handles a response: records its `Retry-After`, and schedules a retry or the worker's next
    /// job.
    fn finish(&mut self, job: Job, response: Response) {
        let now = self.agenda.seconds();
        match (response.retry_after, self.pauses.last_mut()) {
            (Some(delay), Some(last)) if now <= last.end => last.end = last.end.max(now + delay),
            (Some(delay), _) => self.pauses.push(now..now + delay),
            (None, _) => {}
        }
        if !response.is_ok && job.retries < RETRIES {
            let backoff = response.retry_after.unwrap_or(0.5 * f64::from(1 << job.retries));
            self.agenda
                .schedule(now + backoff, Step::Acquire(Job { retries: job.retries + 1, ..job }));
        } else if job.is_from_worker {
            self.start_job(now, true);
        }
    }
}

/// Builds the release that reports a response to the limiter, as the client libraries do.
fn release(lease: LeaseId, response: Response) -> Command {
    let mut feedback = Feedback {
        outcome: Some(if response.is_ok { WorkOutcome::Ok } else { WorkOutcome::Throttled }),
        overloaded: response.is_overloaded,
        retry_after_ms: response.retry_after.map(|seconds| (seconds * 1e3) as u64),
        ..Feedback::default()
    };
    for (limit, headers) in LIMITS.iter().zip(response.headers.into_iter().flatten()) {
        let Some(headers) = headers else { continue };
        let reset_ms = headers.reset.map(|seconds| (seconds.clamp(1.0, MINUTE) * 1e3) as u64);
        let quota = ProviderQuota { limit: Some(headers.limit as u64), reset_ms };
        feedback.observed.insert(limit_name(limit), headers.remaining as u64);
        feedback.quotas.insert(limit_name(limit), quota);
    }
    // A rejected request used no tokens, so its load is refunded.
    let used = (!response.is_ok).then_some(Load::Scalar(0));
    Command::Release(Release { feedback, ..Release::new(lease, used) })
}
