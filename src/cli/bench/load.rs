//! Many callers, and how long they waited for their answers.
//!
//! At a steady rate a latency counts from the moment at which the call was due, also when all
//! callers were busy then: a server that stands still for a second has kept all calls of that second
//! waiting (Gil Tene, "How NOT to Measure Latency", calls the opposite coordinated omission).

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use hdrhistogram::Histogram;
use ratequeue_api::resource::{Kind, Limit, Resource};
use ratequeue_tls::Connector;
use serde::Serialize;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;

use super::Call;
use super::caller::{Caller, Target};
use crate::cli::output::{json, print};
use crate::cli::{Server, duration, failed};
use crate::exit::{Exit, Failed};
use crate::server::signals::Signals;

/// Calls that are due and that nobody is free for yet. The next ones are handed out late, and count
/// from when they were due.
const DUE_MAX: usize = 1_024;
/// Significant digits of a latency.
const DIGITS: u8 = 3;
/// More than are ever held at once.
const QUOTA: u64 = 1_000_000_000;

/// Calls a server for a while, and tells how long its answers took
///
/// Without --rate each caller calls again as soon as it is answered: that shows how much the server can
/// take. With it calls come when they are due, as from users, and a latency counts from then: that
/// shows what users see. What is due and not begun when the time is over is not made. It takes its
/// share of the machine when it runs beside the server.
#[derive(Debug, Args)]
pub struct LoadArgs {
    /// What is called
    #[arg(long, value_enum, default_value = "acquire")]
    call: Call,
    /// Callers, each with a connection and one call at a time
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=10_000), value_name = "N")]
    connections: u32,
    /// Calls a second, all callers together
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000_000), value_name = "N")]
    rate: Option<u32>,
    /// How long it measures
    #[arg(long, default_value = "5s", value_parser = duration::parse, value_name = "TIME")]
    time: Duration,
    /// How long it calls before
    #[arg(long, default_value = "1s", value_parser = duration::parse, value_name = "TIME")]
    warm_up: Duration,
    /// As JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// What the callers saw.
#[derive(Debug, Serialize)]
struct Report {
    call: String,
    connections: u32,
    /// Calls a second that were planned.
    rate: Option<u32>,
    seconds: f64,
    calls: u64,
    calls_per_s: f64,
    latency_us: Latency,
}

#[derive(Debug, Serialize)]
struct Latency {
    p50: u64,
    p90: u64,
    p99: u64,
    p999: u64,
    max: u64,
}

/// When calls are made.
#[derive(Clone)]
enum Pace {
    /// As soon as the last one is answered.
    Closed,
    /// When they are due.
    Open(Arc<Mutex<mpsc::Receiver<Instant>>>),
}

/// From when to when calls are measured.
#[derive(Debug, Clone, Copy)]
struct Span {
    begin: Instant,
    end: Instant,
}

impl LoadArgs {
    pub async fn run(self) -> Result<Exit, Failed> {
        let target = self.target()?;
        let mut signals = Signals::install()?;
        if self.call.is_ours() {
            let client = self.server.client()?;
            client.put_resource(&target.resource, &self.resource()).await.map_err(failed)?;
        }
        let measured = tokio::select! {
            measured = self.measure(&target) => Some(measured),
            _ = signals.next() => None,
        };
        let deleted = if self.call.is_ours() {
            self.server.client()?.delete_resource(&target.resource).await
        } else {
            Ok(())
        };

        let Some(measured) = measured else {
            return Err(Failed::new(Exit::Failed, "interrupted".to_owned()));
        };
        let (latencies, took) = measured.map_err(|error| {
            Failed::new(Exit::Failed, format!("a call to {} failed: {error}", target.address))
        })?;
        deleted.map_err(failed)?;
        let report = self.report(&latencies, took);
        print(&if self.json { json(&report) } else { report.as_text() });
        Ok(Exit::Done)
    }

    fn target(&self) -> Result<Target, Failed> {
        let first = self.server.url.split(',').next().unwrap_or_default().trim();
        let (scheme, rest) = first.split_once("://").unwrap_or(("http", first));
        let tls = (scheme == "https").then(|| self.connector()).transpose()?;
        if rest.contains('@') {
            let text = "bench does not log in: give a URL without a name and a password";
            return Err(Failed::new(Exit::Usage, text.to_owned()));
        }
        let address = rest.split('/').next().unwrap_or_default().to_owned();
        // One of its own: others may measure the same cluster.
        let resource = format!("ratequeue-bench-{:08x}", rand::random::<u32>());
        Ok(Target { address, resource, authorization: self.server.access.authorization(), tls })
    }

    fn connector(&self) -> Result<Connector, Failed> {
        let usage = |text: &str| Failed::new(Exit::Usage, text);
        if matches!(self.call, Call::Redis | Call::Etcd) {
            return Err(usage("bench speaks no TLS with Redis and etcd: give a plain port"));
        }
        let ca = self.server.access.ca.as_deref();
        let ca = ca.ok_or_else(|| usage("bench needs the CA that signs the node: give --ca"))?;
        Connector::trusting(ca).map_err(|error| usage(&error.to_string()))
    }

    /// The resource of these calls.
    fn resource(&self) -> Resource {
        let quota =
            if self.call == Call::Wait { u64::from(self.connections).div_ceil(4) } else { QUOTA };
        let slots = Limit {
            kind: Kind::Concurrency,
            algorithm: None,
            quota,
            window_ms: None,
            burst: None,
            cost: None,
            true_up: None,
        };
        let limits = [("slots".to_owned(), slots)].into();
        Resource { placement: None, limits, queue: Default::default(), lease: Default::default() }
    }

    /// Gives the latencies, and how long the calls took in all.
    async fn measure(&self, target: &Target) -> io::Result<(Histogram<u64>, Duration)> {
        let mut callers = Vec::new();
        for _ in 0..self.connections {
            callers.push(Caller::open(self.call, target).await?);
        }

        let begin = Instant::now() + self.warm_up;
        let span = Span { begin, end: begin + self.time };
        let pace = match self.rate {
            None => Pace::Closed,
            Some(rate) => {
                let (sender, due) = mpsc::channel(DUE_MAX);
                std::thread::spawn(move || plan(&sender, f64::from(rate), span.end));
                Pace::Open(Arc::new(Mutex::new(due)))
            }
        };

        let mut calling = JoinSet::new();
        for caller in callers {
            calling.spawn(call(caller, pace.clone(), span));
        }
        let mut all = latencies()?;
        while let Some(seen) = calling.join_next().await {
            all.add(seen.map_err(io::Error::other)??).map_err(io::Error::other)?;
        }
        Ok((all, span.begin.elapsed()))
    }

    fn report(&self, latencies: &Histogram<u64>, took: Duration) -> Report {
        let at = |share| latencies.value_at_quantile(share);
        let (seconds, calls) = (took.as_secs_f64(), latencies.len());
        // Far below where a float loses whole numbers.
        #[allow(clippy::cast_precision_loss)]
        let calls_per_s = calls as f64 / seconds;
        Report {
            call: self.call.name(),
            connections: self.connections,
            rate: self.rate,
            seconds,
            calls,
            calls_per_s,
            latency_us: Latency {
                p50: at(0.5),
                p90: at(0.9),
                p99: at(0.99),
                p999: at(0.999),
                max: latencies.max(),
            },
        }
    }
}

impl Report {
    fn as_text(&self) -> String {
        let ms = |us: u64| format!("{}.{:03} ms", us / 1_000, us % 1_000);
        let Latency { p50, p90, p99, p999, max } = self.latency_us;
        format!(
            "{}, {} connections: {:.0} calls/s\np50 {}  p90 {}  p99 {}  p99.9 {}  max {}\n",
            self.call,
            self.connections,
            self.calls_per_s,
            ms(p50),
            ms(p90),
            ms(p99),
            ms(p999),
            ms(max)
        )
    }
}

/// Latencies in microseconds.
fn latencies() -> io::Result<Histogram<u64>> {
    Histogram::new(DIGITS).map_err(io::Error::other)
}

/// Tells when each call is due, until `end`. On a thread of its own, since the timers of the runtime
/// are as coarse as a whole call.
fn plan(due: &mpsc::Sender<Instant>, rate: f64, end: Instant) {
    let begin = Instant::now();
    for number in 0_u32.. {
        let at = begin + Duration::from_secs_f64(f64::from(number) / rate);
        std::thread::sleep(at.saturating_duration_since(Instant::now()));
        if at >= end || due.blocking_send(at).is_err() {
            return;
        }
    }
}

/// Calls until the span is over; gives the latencies in it.
async fn call(mut caller: Caller, pace: Pace, span: Span) -> io::Result<Histogram<u64>> {
    let mut seen = latencies()?;
    loop {
        let due = match &pace {
            Pace::Closed => Some(Instant::now()),
            Pace::Open(due) => due.lock().await.recv().await,
        };
        let Some(due) = due.filter(|_| Instant::now() < span.end) else { return Ok(seen) };

        caller.call().await?;
        let answered = Instant::now();
        if due >= span.begin {
            let took = answered.saturating_duration_since(due).as_micros();
            seen.record(u64::try_from(took).unwrap_or(u64::MAX)).map_err(io::Error::other)?;
        }
        caller.finish().await?;
    }
}
