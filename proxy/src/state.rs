//! The state of a running proxy.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ratequeue_api::client::Client;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::Error;
use crate::args::{Args, OnUnavailable};
use crate::buffer::Buffer;
use crate::metrics::Metrics;
use crate::origin;
use crate::rejection::Rejection;
use crate::resources::Resources;
use crate::upstream::Upstream;

/// Large request bodies that are parsed at once.
const PARSERS: usize = 2;
/// With a fallback, a hung node must not use up the time in which another could respond.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// The shortest time between two logged errors.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// State shared by all connections.
pub struct Proxy {
    pub args: Args,
    pub client: Client,
    /// The client for acquires, which fails over sooner if there is a fallback.
    pub acquirer: Client,
    pub upstream: Upstream,
    pub resources: Resources,
    /// The latest `down_until` of any resource. It applies to all while no node is reachable.
    pub down_until: Mutex<Option<Instant>>,
    pub metrics: Metrics,
    pub buffer: Buffer,
    pub parsers: Arc<Semaphore>,
    /// Releases that a shutdown waits for.
    pub tasks: TaskTracker,
    pub stopping: CancellationToken,
    /// Cancelled when the time for the last releases is over.
    pub exiting: CancellationToken,
    last_logged: Mutex<Option<Instant>>,
    warned: Mutex<Vec<&'static str>>,
}

impl Proxy {
    pub fn new(args: Args, client: Client) -> Result<Self, Error> {
        if args.max_body > args.max_buffered {
            return Err(Error::Usage("--max-body exceeds --max-buffered".to_owned()));
        }
        if args.allowed_origin.len() > 1 && args.allowed_origin.iter().any(|it| it == origin::NONE)
        {
            return Err(Error::Usage("--allowed-origin none excludes other origins".to_owned()));
        }
        let acquirer = match args.on_unavailable {
            OnUnavailable::Deny => Ok(client.clone()),
            OnUnavailable::Allow | OnUnavailable::Local(_) => {
                client.clone().with_failover_timeout(FAILOVER_TIMEOUT)
            }
        };
        Ok(Self {
            acquirer: acquirer.map_err(|error| Error::Start(error.to_string()))?,
            upstream: Upstream::new(&args)?,
            resources: Resources::default(),
            down_until: Mutex::default(),
            metrics: Metrics::new().map_err(|error| Error::Start(error.to_string()))?,
            buffer: Buffer::new(args.max_buffered, args.max_body),
            parsers: Semaphore::new(PARSERS).into(),
            tasks: TaskTracker::new(),
            stopping: CancellationToken::new(),
            exiting: CancellationToken::new(),
            last_logged: Mutex::default(),
            warned: Mutex::default(),
            args,
            client,
        })
    }

    /// Logs a warning once per process.
    pub fn warn_once(&self, warning: &'static str) {
        let mut warned = self.warned.lock();
        if !warned.contains(&warning) {
            warned.push(warning);
            tracing::warn!(resource = self.args.resource.to_string(), "{warning}");
        }
    }

    /// Counts one of the proxy's own errors, and logs it unless the client is the cause.
    pub fn record(&self, rejection: &Rejection) {
        self.metrics.errors.with_label_values(&[rejection.code]).inc();
        let mut last = self.last_logged.lock();
        if rejection.status.is_server_error() && last.is_none_or(|at| at.elapsed() >= LOG_INTERVAL)
        {
            *last = Some(Instant::now());
            tracing::warn!(code = rejection.code, cause = ?rejection.message, "request failed");
        }
    }
}
