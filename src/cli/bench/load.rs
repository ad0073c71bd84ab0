//! The load generator.
//!
//! At a fixed rate, latency is measured from when a request was due, even if all connections were
//! busy. This avoids coordinated omission: a server that stalls for a second delays every request
//! of that second.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use hdrhistogram::Histogram;
use ratequeue_api::config::{Limit, Resource};
use ratequeue_api::resource::Kind;
use ratequeue_limiter::ResourceName;
use ratequeue_tls::Connector;
use serde::Serialize;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;

use super::Call;
use super::client::{BenchClient, Target};
use crate::cli::output::{json, print};
use crate::cli::resource::regions::Regions;
use crate::cli::{Server, duration, failed};
use crate::exit::{Exit, Failed};
use crate::server::signals::Signals;

/// Maximum backlog of due requests. Later ones still count from when they were due.
const DUE_MAX: usize = 1_024;
/// Significant digits of the histogram.
const DIGITS: u8 = 3;
/// A quota that is never reached.
const QUOTA: u64 = 1_000_000_000;

/// Generate load and report throughput and latency
///
/// Without --rate, each connection sends its next request as soon as it has a response, which
/// measures maximum throughput. With --rate, requests follow a fixed schedule and latency counts
/// from the scheduled time, which measures what clients would see. Requests still unsent at the end
/// are dropped, so an overloaded server shows a lower rate than requested.
#[derive(Debug, Args)]
pub struct LoadArgs {
    /// Request type
    #[arg(long, value_enum, default_value = "acquire")]
    call: Call,
    /// Number of connections, each with one request in flight
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=10_000), value_name = "N")]
    connections: u32,
    /// Total requests per second [default: as many as possible]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000_000), value_name = "N")]
    rate: Option<u32>,
    /// Measurement time
    #[arg(long, default_value = "5s", value_parser = duration::parse, value_name = "TIME")]
    time: Duration,
    /// Warm-up time
    #[arg(long, default_value = "1s", value_parser = duration::parse, value_name = "TIME")]
    warm_up: Duration,
    /// Acquire from this existing resource [default: a temporary one whose limit is never reached]
    #[arg(long, value_parser = |name: &str| ResourceName::new(name), value_name = "NAME")]
    resource: Option<ResourceName>,
    /// Send a new Idempotency-Key with each acquire
    #[arg(long)]
    idempotency_keys: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

/// The benchmark result.
#[derive(Debug, Serialize)]
struct Report {
    call: String,
    connections: u32,
    /// The requested rate.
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

/// The request schedule.
#[derive(Clone)]
enum Pace {
    /// Closed loop: send after each response.
    Closed,
    /// Open loop: send at scheduled times.
    Open(Arc<Mutex<mpsc::Receiver<Instant>>>),
}

/// The measurement interval.
#[derive(Debug, Clone, Copy)]
struct Span {
    begin: Instant,
    end: Instant,
}

impl LoadArgs {
    pub async fn run(self) -> Result<Exit, Failed> {
        let target = self.target()?;
        let mut signals = Signals::install()?;
        let is_temporary = self.call.is_ours() && self.resource.is_none();
        if is_temporary {
            let client = self.server.client()?;
            let mut resource = self.resource();
            let regions = Regions::fetch(&client, [&resource]).await.map_err(failed)?;
            resource.placement = regions.own().map(str::to_owned);
            client.put_resource(&target.resource, &resource).await.map_err(failed)?;
        }
        let measured = tokio::select! {
            measured = self.measure(&target) => Some(measured),
            _ = signals.next() => None,
        };
        let deleted = if is_temporary {
            self.server.client()?.delete_resource(&target.resource).await
        } else {
            Ok(())
        };

        let Some(measured) = measured else {
            return Err(Failed::new(Exit::Failed, "interrupted".to_owned()));
        };
        let (latencies, took) = measured.map_err(|error| {
            Failed::new(Exit::Failed, format!("request to {} failed: {error}", target.address))
        })?;
        deleted.map_err(failed)?;
        let report = self.report(&latencies, took);
        print(&if self.json { json(&report) } else { report.as_text() });
        Ok(Exit::Done)
    }

    fn target(&self) -> Result<Target, Failed> {
        let first = self.server.url().split(',').next().unwrap_or_default().trim();
        let (scheme, rest) = first.split_once("://").unwrap_or(("http", first));
        let tls = (scheme == "https").then(|| self.connector()).transpose()?;
        if rest.contains('@') {
            let text = "bench does not support a user name or password in the URL";
            return Err(Failed::new(Exit::Usage, text.to_owned()));
        }
        let address = rest.split('/').next().unwrap_or_default().to_owned();
        // Use a unique name, in case other benchmarks run against the same cluster.
        let temporary = || format!("ratequeue-bench-{:08x}", rand::random::<u32>());
        let resource = self.resource.as_ref().map_or_else(temporary, ToString::to_string);
        let authorization = self.server.access.authorization();
        Ok(Target { address, resource, authorization, sends_keys: self.idempotency_keys, tls })
    }

    fn connector(&self) -> Result<Connector, Failed> {
        let usage = |text: &str| Failed::new(Exit::Usage, text);
        if matches!(self.call, Call::Redis | Call::RedisWait | Call::Etcd) {
            return Err(usage("bench does not support TLS for Redis or etcd"));
        }
        let ca = self.server.access.ca.as_deref();
        let ca = ca.ok_or_else(|| usage("bench needs --ca for an https URL"))?;
        Connector::trusting(ca).map_err(|error| usage(&error.to_string()))
    }

    /// Returns the resource definition for this request type.
    fn resource(&self) -> Resource {
        let quota =
            if self.call == Call::Wait { u64::from(self.connections).div_ceil(4) } else { QUOTA };
        let mut resource = Resource::default();
        resource.limits.insert("slots".to_owned(), Limit::new(Kind::Concurrency, quota));
        resource
    }

    /// Returns the latencies and the elapsed time.
    async fn measure(&self, target: &Target) -> io::Result<(Histogram<u64>, Duration)> {
        let mut clients = Vec::new();
        for _ in 0..self.connections {
            clients.push(BenchClient::open(self.call, target).await?);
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
        for client in clients {
            calling.spawn(call(client, pace.clone(), span));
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
        // The counts are far below the point where floats lose precision.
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

/// Returns an empty histogram of microseconds.
fn latencies() -> io::Result<Histogram<u64>> {
    Histogram::new(DIGITS).map_err(io::Error::other)
}

/// Emits the scheduled time of each request until `end`. It runs on its own thread, because the
/// runtime's timers are as coarse as a whole request.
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

/// Sends requests until the interval ends, and returns the latencies within it.
async fn call(mut client: BenchClient, pace: Pace, span: Span) -> io::Result<Histogram<u64>> {
    let mut seen = latencies()?;
    loop {
        let due = match &pace {
            Pace::Closed => Some(Instant::now()),
            Pace::Open(due) => due.lock().await.recv().await,
        };
        let Some(due) = due.filter(|_| Instant::now() < span.end) else { return Ok(seen) };

        client.call().await?;
        let success_body = Instant::now();
        if due >= span.begin {
            let took = success_body.saturating_duration_since(due).as_micros();
            seen.record(u64::try_from(took).unwrap_or(u64::MAX)).map_err(io::Error::other)?;
        }
        client.finish().await?;
    }
}
