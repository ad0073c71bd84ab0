//! `ratequeue acquire`: runs a command while holding a lease.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use ratequeue_api::client::{Acquisition, Client, ClientError, Held, Report};
use ratequeue_api::{AcquireRequest, Lease, Load, Released};
use ratequeue_input::number;
use tokio::process::Command;

use super::completions::resource_names;
use super::exec::{self, FailurePipe};
use super::job::Job;
use super::messages::failed_fast;
use super::names::lane_id;
use super::output::warn;
use super::{Server, duration, failed, resource_name};
use crate::exit::{self, Exit, Failed};
use crate::server::signals::{Ending, Signals};
use crate::service::warnings::TTL_CAPPED;

/// A TTL that is this much shorter than requested was capped, not just partly used.
const SHORTENED_BY_MS: u64 = 5_000;

/// Run a command while holding a lease
///
/// The lease is renewed while the command runs and released when it exits. The command gets
/// RATEQUEUE_LEASE_ID, RATEQUEUE_FENCING_TOKEN and RATEQUEUE_RESOURCE in its environment.
/// RATEQUEUE_FAST is 1 for a fast grant, whose token is unsafe for fencing, and 0 otherwise.
/// RATEQUEUE_SPEND is the spend charged, in millionths, or empty if the resource has no prices.
///
/// Several resources form a pool: the first one that can grant the lease is charged, and
/// RATEQUEUE_RESOURCE names it.
///
/// If the lease is lost, the command gets SIGTERM, and SIGKILL after --grace. SIGTERM and SIGHUP are
/// forwarded to the command. Before it starts, they and Ctrl-C cancel the request.
///
/// On Linux, these signals also reach all processes that the command has started, and the lease is
/// released when the last one has exited. If ratequeue itself is killed there, only the command gets
/// SIGKILL.
#[derive(Debug, Args)]
#[command(after_help = exit::acquire_help())]
pub struct Acquire {
    /// Resource name, or up to 16 with the same placement, in order of preference
    #[arg(required = true, value_delimiter = ',', value_parser = resource_name, add = resource_names(), value_name = "RESOURCE")]
    resources: Vec<String>,
    /// Lane to queue in, such as a tenant or a kind of traffic; any text, which is percent-encoded
    /// where necessary. Without it, the request queues in the lane `default`, but a budget with {lane}
    /// in its name rejects it
    #[arg(long, value_parser = lane_id, value_name = "NAME")]
    lane: Option<String>,
    /// Text to attach to the lease, which may select a budget, such as user=ann (repeatable)
    #[arg(long, value_parser = parse_metadata, value_name = "KEY=VALUE")]
    metadata: Vec<(String, String)>,
    /// Load to acquire: a number, or dimensions such as input=1200,output=800
    #[arg(long, default_value = "1", value_parser = parse_load, value_name = "N")]
    load: Load,
    /// Maximum time to wait in the queue, such as 250ms, 5s, 2m or 1h
    #[arg(long, default_value = "0", value_parser = duration::parse, value_name = "TIME")]
    wait: Duration,
    /// Queue priority, from 0 (first) to 9 (last)
    #[arg(long, default_value = "5", value_parser = clap::value_parser!(u64).range(0..=9))]
    priority: u64,
    /// Lease TTL [default: the resource's default]
    #[arg(long, value_parser = duration::parse, value_name = "TIME")]
    ttl: Option<Duration>,
    /// Action when the lease is lost and another client may get its slot
    #[arg(long, value_enum, default_value_t = OnLost::Stop, value_name = "ACTION")]
    on_lost: OnLost,
    /// Time between SIGTERM and SIGKILL when the lease is lost
    #[arg(long, default_value = "10s", value_parser = duration::parse, value_name = "TIME")]
    grace: Duration,
    /// Print only errors
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    server: Server,
    /// Command to run, with its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OnLost {
    /// Stop the command
    Stop,
    /// Let the command keep running
    Run,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidLoad {
    #[error("expected an integer, or dimensions such as input=1200,output=800")]
    Syntax,
    #[error("the dimension {0:?} is given twice")]
    Twice(String),
}

pub fn parse_load(text: &str) -> Result<Load, InvalidLoad> {
    if let Ok(n) = number::amount(text) {
        return Ok(Load::One(n));
    }
    let mut dimensions = BTreeMap::new();
    for part in text.split(',') {
        let (name, n) = part.split_once('=').ok_or(InvalidLoad::Syntax)?;
        let (name, n) = (name.trim(), number::amount(n).map_err(|_| InvalidLoad::Syntax)?);
        if dimensions.insert(name.to_owned(), n).is_some() {
            return Err(InvalidLoad::Twice(name.to_owned()));
        }
    }
    Ok(Load::Map(dimensions))
}

fn parse_metadata(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').filter(|(key, _)| !key.trim().is_empty());
    let (key, value) = pair.ok_or("expected KEY=VALUE, such as user=ann")?;
    Ok((key.trim().to_owned(), value.to_owned()))
}

impl Acquire {
    pub async fn run(self) -> Result<Exit, Failed> {
        // Install handlers first, so that a signal cannot leave a waiter in the queue.
        let mut signals = Signals::install()?;
        // A capped TTL has its own message here, because this command renews the lease.
        let client = self.server.client()?.with_warning_handler(|warning| {
            if !warning.starts_with(TTL_CAPPED) {
                warn(warning);
            }
        });
        let mut held = match self.wait_in_queue(&client, &mut signals).await? {
            WaitResult::Held(held) => held,
            WaitResult::Interrupted(ending) => return Ok(ending.exit()),
        };

        if let Some(ending) = signals.pending().await {
            report_release(held.abandon().await);
            return Ok(ending.exit());
        }
        if held.is_lost() {
            report_release(held.abandon().await);
            return Err(Failed::new(
                Exit::LeaseLost,
                "the lease was lost before the command started",
            ));
        }
        self.warn_if_ttl_capped(held.detail());
        for budget in held.detail().over_budget.iter().filter(|_| !self.quiet) {
            warn(&format!("the shadow budget {budget} would have rejected this request"));
        }
        let (job, failure_pipe) = match self.spawn(&held) {
            Ok(spawned) => spawned,
            Err(error) => {
                report_release(held.abandon().await);
                return Err(error);
            }
        };

        let outcome = self.run_holding(job, &mut held, &mut signals).await;
        let is_lost = held.is_lost();
        let released = if outcome.is_ok() && failure_pipe.is_some_and(FailurePipe::never_ran) {
            held.abandon().await
        } else {
            held.release_with(&Report::default()).await
        };
        if !is_lost {
            report_release(released);
        }
        outcome
    }

    fn request(&self) -> Result<AcquireRequest, Failed> {
        let mut options = AcquireRequest::default();
        options.load = self.load.clone();
        options.wait_ms = duration::ms(self.wait);
        options.priority = self.priority;
        options.ttl_ms = self.ttl.map(duration::ms);
        options.lane.clone_from(&self.lane);
        for (key, value) in &self.metadata {
            if options.metadata.insert(key.clone(), value.clone()).is_some() {
                return Err(Failed::new(Exit::Usage, format!("--metadata {key:?} is given twice")));
            }
        }
        Ok(options)
    }

    /// Waits for a grant or a signal. Without a grant, nothing is left on the server.
    async fn wait_in_queue(
        &self,
        client: &Client,
        signals: &mut Signals,
    ) -> Result<WaitResult, Failed> {
        let mut acquisition = client.request_any(&self.resources).options(self.request()?).start();
        let mut announced = false;
        let on_wait = |lease: &Lease| {
            if !announced && !self.quiet {
                announced = true;
                let position = lease.position.unwrap_or_default();
                eprintln!(
                    "ratequeue: waiting for {} (position {position} in the queue)",
                    self.resources.join(" or ")
                );
            }
        };

        let outcome = tokio::select! {
            // A signal wins over a simultaneous grant.
            biased;
            ending = signals.next() => Ok(WaitResult::Interrupted(ending)),
            held = acquisition.hold(on_wait) => held.map(|held| WaitResult::Held(Box::new(held))),
        };
        if !matches!(outcome, Ok(WaitResult::Held(_))) {
            give_up(&mut acquisition).await;
        }
        outcome.map_err(|error| match failed_fast(&error).filter(|_| !self.wait.is_zero()) {
            Some(early) => early,
            None => failed(error),
        })
    }

    /// Waits for the command to exit, and stops it if the lease is lost.
    async fn run_holding(
        &self,
        mut job: Job,
        held: &mut Held,
        signals: &mut Signals,
    ) -> Result<Exit, Failed> {
        let mut is_lost = false;
        let mut kill_at = None;

        loop {
            tokio::select! {
                code = job.wait() => {
                    let code = code.map_err(|error| Failed::new(Exit::Failed, error.to_string()))?;
                    return Ok(if kill_at.is_some() { Exit::LeaseLost } else { Exit::Code(code) });
                }
                () = held.lost(), if !is_lost => {
                    is_lost = true;
                    if self.on_lost == OnLost::Stop {
                        eprintln!("ratequeue: lease lost, stopping the command");
                        job.forward(Ending::Terminate);
                        kill_at = Some(Instant::now() + self.grace);
                    } else {
                        eprintln!("ratequeue: lease lost, the command keeps running");
                    }
                }
                () = until(kill_at) => {
                    job.kill().await.map_err(|error| Failed::new(Exit::Failed, error.to_string()))?;
                    return Ok(Exit::LeaseLost);
                }
                ending = signals.next() => job.forward(ending),
            }
        }
    }

    fn spawn(&self, held: &Held) -> Result<(Job, Option<FailurePipe>), Failed> {
        let (program, arguments) =
            self.command.split_first().ok_or_else(|| Failed::new(Exit::Usage, "no command"))?;
        let bound = (self.on_lost == OnLost::Stop).then(|| exec::bound_to_parent(program));
        let (command, failure_pipe) = bound.flatten().unzip();
        let mut command = command.unwrap_or_else(|| Command::new(program));
        command
            .args(arguments)
            .env("RATEQUEUE_RESOURCE", &held.detail().resource)
            .env("RATEQUEUE_LEASE_ID", &held.detail().id)
            .env(
                "RATEQUEUE_FENCING_TOKEN",
                held.detail().fencing_token.unwrap_or_default().to_string(),
            )
            .env("RATEQUEUE_FAST", if held.detail().fast { "1" } else { "0" })
            .env("RATEQUEUE_SPEND", held.detail().spend.map(|n| n.to_string()).unwrap_or_default());
        let job = Job::spawn(&mut command, self.quiet);
        Ok((job.map_err(|error| exec::cannot_run(program, &error))?, failure_pipe))
    }

    /// Warns if the server capped the TTL at the resource's maximum.
    fn warn_if_ttl_capped(&self, lease: &Lease) {
        let (Some(requested), Some(granted)) = (self.ttl.map(duration::ms), lease.expires_in_ms)
        else {
            return;
        };
        if !self.quiet && granted.saturating_add(SHORTENED_BY_MS) < requested {
            let (granted, requested) = (granted.div_ceil(1_000), duration::show(requested));
            eprintln!(
                "ratequeue: the lease TTL is {granted} s, not {requested}, which is the maximum for {}. It is renewed while the command runs",
                lease.resource
            );
        }
    }
}

#[derive(Debug)]
enum WaitResult {
    Held(Box<Held>),
    Interrupted(Ending),
}

async fn give_up(acquisition: &mut Acquisition) {
    if let Err(error) = acquisition.give_up().await {
        eprintln!("ratequeue: cannot leave the queue; the position will expire: {error}");
    }
}

fn report_release(released: Result<Released, ClientError>) {
    if let Err(error) = released {
        eprintln!("ratequeue: cannot release the lease; it will expire: {error}");
    }
}

/// Sleeps until `at`, or forever.
async fn until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at.into()).await,
        None => std::future::pending().await,
    }
}
