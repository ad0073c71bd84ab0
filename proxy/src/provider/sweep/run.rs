//! Runs the jobs of a scenario against its provider, through a resource or with no limiter.

use std::collections::BTreeMap;
use std::time::{Instant, UNIX_EPOCH};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{Command, EventKind, Keepalive, LeaseId, LogTime, caps};
use reqwest::Url;
use serde_json::json;

use super::provider::{MINUTE, Provider, RPM, Response};
use super::resource::Resource;
use crate::provider::attempt::{Attempt, End};
use crate::provider::estimate::Estimates;
use crate::provider::request::Request;

pub const END: f64 = 7.0 * MINUTE;
/// The retries of the providers' SDKs.
const RETRIES: u32 = 2;

#[derive(Debug, Clone, Copy)]
pub enum Shape {
    /// Workers that run one job after another.
    Workers,
    /// Independent arrivals.
    Steady,
    /// The jobs of this many seconds arrive at once.
    Bursts(f64),
}

#[derive(Debug)]
pub struct Scenario {
    pub provider: Provider,
    /// False for a preset without quotas.
    pub has_quotas: bool,
    /// Each process has its own estimates, and sends a first job at the start.
    pub processes: usize,
    /// The mean tokens of a prompt, and the share by which each may differ from that.
    pub prompt: f64,
    pub spread: f64,
    pub maximum: f64,
    /// The mean time of a successful request.
    pub latency: f64,
    pub shape: Shape,
    pub jobs_per_minute: f64,
    /// The time at which those jobs begin.
    pub from: f64,
    pub seed: u64,
}

/// One request to the provider.
pub struct Sent {
    pub at: f64,
    pub is_ok: bool,
    pub charge: f64,
    job_at: f64,
}

pub struct History {
    pub sent: Vec<Sent>,
    /// The start of each job that was still in the queue at the end.
    queued: Vec<f64>,
}

impl History {
    /// The most tokens that the requests of any minute asked for.
    pub fn busiest_minute(&self) -> f64 {
        let minutes = self.sent.iter().enumerate().map(|(nth, first)| {
            let minute = self.sent[nth..].iter().take_while(|sent| sent.at < first.at + MINUTE);
            minute.map(|sent| sent.charge).sum()
        });
        minutes.fold(0.0, f64::max)
    }

    /// The time until the provider accepted each job that began at `from` or later, or the run ended.
    pub fn waits(&self, from: f64) -> impl Iterator<Item = f64> {
        let accepted =
            self.sent.iter().filter(|sent| sent.is_ok).map(|sent| (sent.job_at, sent.at));
        let jobs = accepted.chain(self.queued.iter().map(|at| (*at, END)));
        jobs.filter(move |(began, _)| *began >= from).map(|(began, ended)| ended - began)
    }
}

#[derive(Clone, Copy)]
struct Job {
    at: f64,
    prompt: f64,
    process: usize,
    retries: u32,
    is_of_worker: bool,
}

/// A request with a lease.
type Leased = (LeaseId, Attempt);

enum Step {
    Acquire(Job),
    Finish(Job, Box<(Option<Leased>, Response)>),
    Keepalive,
}

struct Run<'a> {
    scenario: &'a Scenario,
    provider: Provider,
    request: Request,
    resource: Option<Resource>,
    estimates: Vec<Estimates>,
    rng: SmallRng,
    now: LogTime,
    /// By time in microseconds, and order of scheduling.
    steps: BTreeMap<(u64, u64), Step>,
    scheduled: u64,
    started: usize,
    waiting: BTreeMap<LeaseId, (Job, Attempt)>,
    sent: Vec<Sent>,
}

pub fn limited(scenario: &Scenario) -> History {
    let quotas = scenario.has_quotas.then_some([RPM, scenario.provider.tpm]);
    run(scenario, Some(Resource::new(quotas)))
}

pub fn unlimited(scenario: &Scenario) -> History {
    run(scenario, None)
}

/// The request of every job, apart from its prompt.
fn request(scenario: &Scenario) -> Request {
    let (profile, url) = if scenario.provider.is_azure {
        ("azure", "https://example.openai.azure.com/openai/deployments/m/chat/completions")
    } else {
        ("openai", "https://api.openai.com/v1/chat/completions")
    };
    let body = json!({"model": "m", "messages": [], "max_tokens": scenario.maximum as u64});
    let (profile, url) = (crate::provider::Provider::named(profile), Url::parse(url).unwrap());
    Request::inspect(profile, true, &url, body.to_string().as_bytes())
}

fn run(scenario: &Scenario, resource: Option<Resource>) -> History {
    let mut run = Run {
        scenario,
        provider: scenario.provider.clone(),
        request: request(scenario),
        resource,
        estimates: (0..scenario.processes).map(|_| Estimates::default()).collect(),
        rng: SmallRng::seed_from_u64(scenario.seed),
        now: LogTime(0),
        steps: BTreeMap::new(),
        scheduled: 0,
        started: 0,
        waiting: BTreeMap::new(),
        sent: Vec::new(),
    };
    run.plan();
    while run.seconds() < END {
        run.step();
    }
    History { sent: run.sent, queued: run.waiting.values().map(|(job, _)| job.at).collect() }
}

impl Run<'_> {
    fn seconds(&self) -> f64 {
        self.now.0 as f64 / 1e6
    }

    fn schedule(&mut self, at: f64, step: Step) {
        self.scheduled += 1;
        self.steps.insert(((at * 1e6) as u64, self.scheduled), step);
    }

    fn plan(&mut self) {
        let Scenario { processes, from, jobs_per_minute, latency, shape, .. } = *self.scenario;
        (0..processes).for_each(|_| self.start_job(0.0, false));
        let jobs_in = |seconds: f64| (jobs_per_minute * seconds / MINUTE).ceil() as usize;
        let starts: Vec<_> = match shape {
            Shape::Workers => vec![from; jobs_in(latency)],
            Shape::Steady => {
                (0..jobs_in(END - from)).map(|_| self.rng.random_range(from..END)).collect()
            }
            Shape::Bursts(every) => {
                let starts = (0..).map(|nth| from + every * f64::from(nth));
                starts.take_while(|at| *at < END).flat_map(|at| vec![at; jobs_in(every)]).collect()
            }
        };
        starts.into_iter().for_each(|at| self.start_job(at, matches!(shape, Shape::Workers)));
        self.schedule(0.0, Step::Keepalive);
    }

    fn start_job(&mut self, at: f64, is_of_worker: bool) {
        let Scenario { prompt, spread, processes, .. } = *self.scenario;
        let prompt = (prompt * (1.0 + self.rng.random_range(-spread..spread))).ceil();
        let process = self.started % processes;
        self.started += 1;
        self.schedule(at, Step::Acquire(Job { at, prompt, process, retries: 0, is_of_worker }));
    }

    fn step(&mut self) {
        let next = LogTime(self.steps.first_key_value().unwrap().0.0);
        let tick = self.resource.as_ref().and_then(|resource| resource.state.next_tick());
        let tick = tick.filter(|tick| *tick < next);
        self.now = self.now.max(tick.unwrap_or(next));
        let step = if tick.is_some() { None } else { self.steps.pop_first().map(|(_, step)| step) };
        match step {
            None => self.apply(Command::Tick, None),
            Some(Step::Acquire(job)) => self.acquire(job),
            Some(Step::Finish(job, exchange)) => self.finish(job, exchange.0, &exchange.1),
            Some(Step::Keepalive) => {
                self.schedule(self.seconds() + 10.0, Step::Keepalive);
                let leases: Vec<_> = self.waiting.keys().copied().collect();
                for leases in leases.chunks(caps::KEEPALIVE_LEASES_MAX) {
                    self.apply(Command::Keepalive(Keepalive { leases: leases.into() }), None);
                }
            }
        }
    }

    fn acquire(&mut self, job: Job) {
        let Some(resource) = &self.resource else { return self.send(job, None) };
        let mut request = self.request.clone();
        request.prompt.as_mut().unwrap().measured = job.prompt as u64;
        let estimates = &mut self.estimates[job.process];
        let load = estimates.estimate(&request, &resource.definition, Instant::now());
        self.apply(resource.acquire(request.load(load)), Some((job, Attempt::new(request, load))));
    }

    /// Applies a command, and sends the requests that it grants. `new` is the job of an acquire.
    fn apply(&mut self, command: Command, mut new: Option<(Job, Attempt)>) {
        for event in self.resource.as_mut().unwrap().apply(command, self.now) {
            if let EventKind::Queued { lease, .. } = event {
                self.waiting.insert(lease, new.take().unwrap());
            } else if let EventKind::Granted { lease, .. } = event {
                let (job, attempt) = self.waiting.remove(&lease).or_else(|| new.take()).unwrap();
                self.send(job, Some((lease, attempt)));
            }
        }
    }

    fn send(&mut self, job: Job, leased: Option<Leased>) {
        let at = self.seconds();
        let response = self.provider.request(job.prompt, self.scenario.maximum, at);
        let is_ok = response.retry_after.is_none();
        self.sent.push(Sent { at, is_ok, charge: response.charge, job_at: job.at });
        let latency = if is_ok { self.scenario.latency } else { 0.05 };
        let latency = latency * self.rng.random_range(0.5..1.5);
        self.schedule(at + latency, Step::Finish(job, Box::new((leased, response))));
    }

    fn finish(&mut self, job: Job, leased: Option<Leased>, response: &Response) {
        let now = self.seconds();
        match response.retry_after.filter(|_| job.retries < RETRIES) {
            Some(delay) => {
                self.schedule(now + delay, Step::Acquire(Job { retries: job.retries + 1, ..job }));
            }
            None if job.is_of_worker => self.start_job(now, true),
            None => {}
        }
        let (Some((lease, mut attempt)), Some(resource)) = (leased, &self.resource) else { return };
        let usage = json!({"prompt_tokens": job.prompt as u64, "completion_tokens": 150});
        let (status, body) = match response.retry_after {
            None => (200, json!({"choices": [], "usage": usage})),
            Some(_) => (429, json!({"error": {"code": "rate_limit_exceeded", "type": "tokens"}})),
        };
        let estimates = &mut self.estimates[job.process];
        attempt.receive(status, &response.headers, "api", estimates, UNIX_EPOCH);
        attempt.push(body.to_string().as_bytes());
        let feedback = attempt.finish(End::Eof, estimates, &resource.definition);
        self.apply(resource.release(lease, &feedback), None);
    }
}
