//! Runs the jobs of a scenario against its provider, through a resource or with no limiter.

use std::fmt;
use std::time::{Instant, UNIX_EPOCH};

use ratequeue_limiter::{LeaseId, Priority};
use reqwest::Url;
use serde_json::json;

use super::harness::agenda::{Agenda, Grant, Next};
use super::harness::dice::Dice;
use super::harness::group::{Group, level, preset};
use super::provider::{MINUTE, Provider, RPM, Response};
use super::resource::{definition, release, to_core_load};
use crate::provider::attempt::{Attempt, End};
use crate::provider::estimate::Estimates;
use crate::provider::limits::Definition;
use crate::provider::request::Request;

/// The length of a run in seconds.
pub const END: f64 = 7.0 * MINUTE;
/// The number of times that the providers' SDKs retry a request.
const RETRIES: u32 = 2;

/// The pattern in which jobs arrive.
#[derive(Debug, Clone, Copy)]
pub enum Shape {
    /// Workers that run one job after another.
    Workers,
    /// Independent arrivals.
    Steady,
    /// Groups of simultaneous jobs, this many seconds apart.
    Bursts(f64),
}

#[derive(Debug)]
pub struct Scenario {
    pub provider: Provider,
    /// False for a preset without quotas.
    pub has_quotas: bool,
    /// The number of proxy processes. Each has its own token estimates, and sends a job at time 0.
    pub processes: usize,
    /// The mean tokens of a prompt.
    pub prompt: f64,
    /// The largest fraction by which a prompt differs from the mean.
    pub spread: f64,
    pub max_tokens: f64,
    /// The mean time of a successful request.
    pub latency: f64,
    pub shape: Shape,
    pub jobs_per_minute: f64,
    /// The time at which the workload of `shape` and `jobs_per_minute` begins.
    pub from: f64,
    pub seed: u64,
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:.2?}")
    }
}

/// One request to the provider.
pub struct SentRequest {
    pub at: f64,
    pub is_ok: bool,
    pub charge: f64,
    job_started_at: f64,
}

pub struct History {
    pub sent: Vec<SentRequest>,
    /// The start of each job that used up its retries, or was still in the queue at the end.
    unfinished: Vec<f64>,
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

    /// The wait of each job that began at `from` or later: the time until the provider accepted it,
    /// or until the end of the run if the job is unfinished.
    pub fn waits(&self, from: f64) -> impl Iterator<Item = f64> {
        let accepted =
            self.sent.iter().filter(|sent| sent.is_ok).map(|sent| (sent.job_started_at, sent.at));
        let jobs = accepted.chain(self.unfinished.iter().map(|at| (*at, END)));
        jobs.filter(move |(start, _)| *start >= from).map(|(start, end)| end - start)
    }
}

#[derive(Clone, Copy)]
struct Job {
    at: f64,
    prompt: f64,
    process: usize,
    retries: u32,
    is_from_worker: bool,
}

/// The lease of a request, and the proxy's state for that attempt.
type Leased = (LeaseId, Attempt);

enum Step {
    Acquire(Job),
    Finish(Job, Box<(Option<Leased>, Response)>),
}

struct Run<'a> {
    scenario: &'a Scenario,
    provider: Provider,
    request: Request,
    /// `None` without a limiter.
    definition: Option<Definition>,
    estimates: Vec<Estimates>,
    dice: Dice,
    agenda: Agenda<Step, (Job, Attempt)>,
    jobs_started: usize,
    history: History,
}

/// Runs the scenario through the limiter.
pub fn limited(scenario: &Scenario) -> History {
    run(scenario, true)
}

/// Runs the scenario without a limiter, as a control.
pub fn unlimited(scenario: &Scenario) -> History {
    run(scenario, false)
}

/// The request of every job, apart from its prompt.
fn request(scenario: &Scenario) -> Request {
    let (profile, url) = if scenario.provider.is_azure {
        ("azure", "https://example.openai.azure.com/openai/deployments/m/chat/completions")
    } else {
        ("openai", "https://api.openai.com/v1/chat/completions")
    };
    let body = json!({"model": "m", "messages": [], "max_tokens": scenario.max_tokens as u64});
    let (profile, url) = (crate::provider::Provider::named(profile), Url::parse(url).unwrap());
    Request::inspect(profile, true, &url, body.to_string().as_bytes())
}

fn run(scenario: &Scenario, is_limited: bool) -> History {
    let quotas =
        if scenario.has_quotas { [RPM, scenario.provider.tpm] } else { [f64::INFINITY; 2] };
    let mut run = Run {
        scenario,
        provider: scenario.provider.clone(),
        request: request(scenario),
        definition: is_limited.then(|| definition(quotas)),
        estimates: (0..scenario.processes).map(|_| Estimates::default()).collect(),
        dice: Dice::new(scenario.seed),
        agenda: Agenda::new(Group::with(&preset(quotas), level())),
        jobs_started: 0,
        history: History { sent: Vec::new(), unfinished: Vec::new() },
    };
    run.schedule_jobs();
    while run.agenda.seconds() < END {
        run.step();
    }
    run.agenda.group.check();
    run.history.unfinished.extend(run.agenda.waiting.values().map(|(job, _)| job.at));
    run.history
}

impl Run<'_> {
    fn schedule_jobs(&mut self) {
        let Scenario { processes, from, jobs_per_minute, latency, shape, .. } = *self.scenario;
        (0..processes).for_each(|_| self.start_job(0.0, false));
        let jobs_in = |seconds: f64| (jobs_per_minute * seconds / MINUTE).ceil() as usize;
        let starts: Vec<_> = match shape {
            Shape::Workers => vec![from; jobs_in(latency)],
            Shape::Steady => self.dice.arrivals(jobs_per_minute, from..END),
            Shape::Bursts(every) => {
                let starts = (0..).map(|nth| from + every * f64::from(nth));
                starts.take_while(|at| *at < END).flat_map(|at| vec![at; jobs_in(every)]).collect()
            }
        };
        starts.into_iter().for_each(|at| self.start_job(at, matches!(shape, Shape::Workers)));
    }

    fn start_job(&mut self, at: f64, is_from_worker: bool) {
        let Scenario { prompt, spread, processes, .. } = *self.scenario;
        let prompt = (prompt * (1.0 + self.dice.uniform(-spread..spread))).ceil();
        let process = self.jobs_started % processes;
        self.jobs_started += 1;
        self.agenda
            .schedule(at, Step::Acquire(Job { at, prompt, process, retries: 0, is_from_worker }));
    }

    fn step(&mut self) {
        match self.agenda.advance() {
            Next::Grants(grants) => self.send_granted(grants),
            Next::Step(Step::Acquire(job)) => self.acquire(job),
            Next::Step(Step::Finish(job, exchange)) => self.finish(job, exchange.0, &exchange.1),
        }
    }

    fn acquire(&mut self, job: Job) {
        let Some(definition) = &self.definition else { return self.send(job, None) };
        let mut request = self.request.clone();
        request.prompt.as_mut().unwrap().measured = job.prompt as u64;
        let load = self.estimates[job.process].estimate(&request, definition, Instant::now());
        let acquire = self.agenda.group.waiting_acquire(
            "",
            Priority::DEFAULT,
            to_core_load(request.load(load)),
        );
        let grants = self.agenda.apply(acquire, Some((job, Attempt::new(request, load))));
        self.send_granted(grants);
    }

    fn send_granted(&mut self, grants: Vec<Grant<(Job, Attempt)>>) {
        for Grant { lease, job: (job, attempt), .. } in grants {
            self.send(job, Some((lease, attempt)));
        }
    }

    fn send(&mut self, job: Job, leased: Option<Leased>) {
        let at = self.agenda.seconds();
        let response = self.provider.request(job.prompt, self.scenario.max_tokens, at);
        let is_ok = response.retry_after.is_none();
        self.history.sent.push(SentRequest {
            at,
            is_ok,
            charge: response.charge,
            job_started_at: job.at,
        });
        // A rejection takes about 50 ms.
        let latency = if is_ok { self.scenario.latency } else { 0.05 };
        let latency = latency * self.dice.uniform(0.5..1.5);
        self.agenda.schedule(at + latency, Step::Finish(job, Box::new((leased, response))));
    }

    /// Handles a response: schedules a retry or the worker's next job. With a limiter, also passes
    /// the response through the proxy's code, and releases the lease with the resulting feedback.
    fn finish(&mut self, job: Job, leased: Option<Leased>, response: &Response) {
        let now = self.agenda.seconds();
        match response.retry_after {
            Some(delay) if job.retries < RETRIES => {
                self.agenda
                    .schedule(now + delay, Step::Acquire(Job { retries: job.retries + 1, ..job }));
            }
            rejection => {
                if rejection.is_some() {
                    self.history.unfinished.push(job.at);
                }
                if job.is_from_worker {
                    self.start_job(now, true);
                }
            }
        }
        let (Some((lease, mut attempt)), Some(definition)) = (leased, &self.definition) else {
            return;
        };
        let usage = json!({"prompt_tokens": job.prompt as u64, "completion_tokens": 150});
        let (status, body) = match response.retry_after {
            None => (200, json!({"choices": [], "usage": usage})),
            Some(_) => (429, json!({"error": {"code": "rate_limit_exceeded", "type": "tokens"}})),
        };
        let estimates = &mut self.estimates[job.process];
        attempt.receive(status, &response.headers, "api", estimates, UNIX_EPOCH);
        attempt.push(body.to_string().as_bytes());
        let feedback = attempt.finish(End::Eof, estimates, definition);
        let grants = self.agenda.apply(release(lease, &feedback, definition), None);
        self.send_granted(grants);
    }
}
