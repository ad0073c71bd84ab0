//! `ratequeue dev` and `ratequeue node`: the server.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use clap::builder::BoolishValueParser;
use ratequeue_limiter::{LEVEL_MAX, ResourceName};
use ratequeue_link::{HostPort, ListenAddress};
use ratequeue_tls::Subject;
use tokio::runtime::Handle;

use super::cluster::bootstrap::Forming;
use super::duration;
use super::duration::InvalidDuration;
use super::this_node::{Described, ThisNode};
use crate::exit::{Exit, Failed};
use crate::http::conn::server;
use crate::server::addresses::{Addresses, Advertised, from_here};
use crate::server::auth::Callers;
use crate::server::listeners;
use crate::server::logging;
use crate::server::memory;
use crate::server::parent;
use crate::server::run::{
    BasePath, CheckpointPolicy, Descriptors, Listening, NodeOptions, OpenError, Origin, Pinned,
    Running, consensus_runtime,
};
use crate::server::signals::Signals;
use crate::server::tls::{PeerCertificates, Security, ServerTls};

/// Runs one node for trying out: one region, its state in a folder
#[derive(Debug, Args)]
pub struct Dev {
    /// Where to listen: HOST:PORT, or :PORT for every interface
    #[arg(long, env = "RATEQUEUE_HTTP", default_value = "127.0.0.1:7600", value_name = "ADDRESS")]
    http: ListenAddress,
    /// The host under which callers reach it, and the port, when they differ from where it listens
    #[arg(long, env = "RATEQUEUE_ADVERTISE", value_name = "HOST[:PORT]")]
    advertise: Option<Advertised>,
    /// The folder for its state; made if it does not exist
    #[arg(long, env = "RATEQUEUE_DATA", default_value = "ratequeue-data", value_name = "DIR")]
    data: PathBuf,
    #[command(flatten)]
    callers: Callers,
    #[command(flatten)]
    tls: ServerTls,
    #[command(flatten)]
    checkpoints: Checkpoints,
    #[command(flatten)]
    metrics: Metrics,
    #[command(flatten)]
    web: Web,
}

/// Runs a node of a cluster: the same line for the first start, a restart, and after a crash
#[derive(Debug, Args)]
pub struct NodeArgs {
    #[command(flatten)]
    this: ThisNode,
    /// The folder for its state; made if it does not exist
    #[arg(long, env = "RATEQUEUE_DATA", value_name = "DIR")]
    data: PathBuf,
    /// Forms the cluster without `ratequeue cluster init`, as soon as all nodes of the file answer:
    /// the one with the lowest id does, the others leave it to that one. The first API key is put
    /// into admin-key in its data folder
    #[arg(long, env = "RATEQUEUE_FORM", value_parser = BoolishValueParser::new())]
    form: bool,
    #[command(flatten)]
    addresses: Addresses,
    #[command(flatten)]
    callers: Callers,
    #[command(flatten)]
    tls: ServerTls,
    #[command(flatten)]
    peer_tls: PeerCertificates,
    /// At SIGTERM, how long /readyz says 503 while calls are still taken, before the node stops
    #[arg(long, env = "RATEQUEUE_DRAIN", default_value = "2s", value_parser = duration::parse, value_name = "TIME")]
    drain: Duration,
    /// The highest feature level that the node follows. With less than it can, an upgraded group
    /// stays as it was, and the way back stays open: see docs/upgrade.md
    #[arg(long, env = "RATEQUEUE_FEATURE_LEVEL_MAX", default_value_t = LEVEL_MAX, value_parser = clap::value_parser!(u32).range(1..=i64::from(LEVEL_MAX)), value_name = "LEVEL")]
    feature_level_max: u32,
    #[command(flatten)]
    checkpoints: Checkpoints,
    #[command(flatten)]
    metrics: Metrics,
    #[command(flatten)]
    web: Web,
    /// The process that started it, with which it ends: for `cluster up`
    #[arg(long, hide = true, value_name = "PID")]
    parent: Option<u32>,
}

/// When the state is written as a whole.
#[derive(Debug, Args)]
struct Checkpoints {
    /// The longest time between two checkpoints: 1s to 1h. A shorter one is written to the disk
    /// more often and leaves less of the log to read at a start
    #[arg(long, env = "RATEQUEUE_CHECKPOINT_INTERVAL", default_value = "5m", value_parser = checkpoint_interval, value_name = "TIME")]
    checkpoint_interval: Duration,
}

impl Checkpoints {
    fn policy(&self) -> CheckpointPolicy {
        CheckpointPolicy { interval: self.checkpoint_interval, ..CheckpointPolicy::default() }
    }
}

/// How proxies and web pages reach it.
#[derive(Debug, Args)]
struct Web {
    /// The path under which a proxy shows the node, like /ratequeue: it answers there, and at the
    /// root
    #[arg(
        long,
        env = "RATEQUEUE_BASE_PATH",
        default_value = "",
        hide_default_value = true,
        value_name = "PATH"
    )]
    base_path: BasePath,
    /// Whose web pages may call it beside its own, like `https://admin.example`; repeated or
    /// separated by commas
    #[arg(
        long = "cors-origin",
        env = "RATEQUEUE_CORS_ORIGIN",
        value_delimiter = ',',
        value_name = "ORIGIN"
    )]
    origins: Vec<Origin>,
}

/// What the metrics show.
#[derive(Debug, Args)]
struct Metrics {
    /// A resource that the metrics always list, also when 1,000 others are busier; up to 100,
    /// repeated or separated by commas
    #[arg(long = "metrics-pin", env = "RATEQUEUE_METRICS_PIN", value_delimiter = ',', value_parser = ResourceName::new, value_name = "NAME")]
    pinned: Vec<ResourceName>,
}

impl Metrics {
    fn pinned(self) -> Result<Pinned, Failed> {
        let pinned = Pinned::new(self.pinned);
        pinned.map_err(|error| Failed::new(Exit::Usage, format!("--metrics-pin: {error}")))
    }
}

impl Dev {
    pub fn run(self) -> Result<Exit, Failed> {
        // Before its certificates are read: one that ends soon is warned of.
        logging::install()?;
        let data = self.data.clone();
        let (checkpoint, pinned) = (self.checkpoints.policy(), self.metrics.pinned()?);
        let ca = self.tls.ca();
        let security = self.tls.read(&Subject::node("dev", 1), 1, &self.http, None)?;
        let (scheme, callers, web) = (security.scheme(), self.callers, self.web);

        let (http, drain) = (self.http, Duration::ZERO);
        let start =
            Start { http, data: self.data, nodes: 1, drain, security, callers, web, forming: None };
        serve(start, |listens, consensus| {
            let text = welcome(&scheme.url(&listens), &data, ca.as_deref());
            let told = self
                .advertise
                .map_or_else(|| listens.clone(), |advertised| advertised.or(listens.clone()));
            let options = NodeOptions::alone(&told, scheme, consensus);
            (NodeOptions { checkpoint, pinned, ..options }, text)
        })
    }
}

fn checkpoint_interval(text: &str) -> Result<Duration, InvalidDuration> {
    let bounds = Duration::from_secs(1)..=Duration::from_secs(3600);
    let interval = duration::parse(text)?;
    if bounds.contains(&interval) { Ok(interval) } else { Err(InvalidDuration::Range("1s", "1h")) }
}

fn welcome(url: &str, data: &Path, ca: Option<&Path>) -> String {
    let curl = ca.map_or_else(|| "curl".to_owned(), |ca| format!("curl --cacert {}", ca.display()));
    let limit = r#"{"limits":{"rpm":{"kind":"rate","quota":60,"window_ms":60000}}}"#;
    format!(
        "RateQueue listens on {url}, its state is in {}. Try:\n\n  \
         {curl} -X PUT {url}/v1/resources/demo --json '{limit}'\n  \
         {curl} {url}/v1/resources/demo/acquire --json '{{\"load\":1,\"wait_ms\":5000}}'\n  \
         {curl} {url}/v1/resources/demo/stats\n\nCtrl-C stops it.\n",
        data.display(),
    )
}

impl NodeArgs {
    pub fn run(self) -> Result<Exit, Failed> {
        self.parent.map_or(Ok(()), parent::end_with)?;
        logging::install()?;
        let Described { file, id, region, node } = self.this.read()?;

        let places = self.addresses.of(&node);
        let (nodes, ca) = (file.ids().len(), self.tls.ca_of_callers());
        // A node that is alone listens for no other.
        let peer = (nodes > 1).then_some((&places.listen_peer, self.peer_tls));
        let subject = Subject::node(&file.name, id);
        let security = self.tls.read(&subject, id, &places.listen_http, peer)?;
        let scheme = security.scheme();

        let file = file.at(scheme);
        let own = file.view(id, &region, &places.http, &places.peer);
        let (checkpoint, pinned) = (self.checkpoints.policy(), self.metrics.pinned()?);
        let forms = self.form && file.ids().first() == Some(&id);
        let forming = Some((Forming::new(file.clone(), ca, &self.data), forms));
        let (http, data, drain, callers, web) =
            (places.listen_http, self.data, self.drain, self.callers, self.web);
        let start = Start { http, data, nodes, drain, security, callers, web, forming };
        serve(start, |listens, consensus| {
            let options = NodeOptions {
                cluster: file,
                region,
                id,
                own,
                peer: places.listen_peer,
                tls: None,
                insecure: Vec::new(),
                level_max: self.feature_level_max,
                checkpoint,
                requires_keys: false,
                opens_metrics: false,
                origins: Vec::new(),
                connections: u32::MAX,
                pinned,
                consensus,
            };
            let url = scheme.url(&listens);
            (options, format!("RateQueue node {id} listens on {url}.\n"))
        })
    }
}

/// A node, as it is started.
struct Start {
    http: ListenAddress,
    data: PathBuf,
    /// How many the cluster has.
    nodes: usize,
    drain: Duration,
    security: Security,
    callers: Callers,
    web: Web,
    /// For a node that can form its cluster; true when it does so by itself.
    forming: Option<(Forming, bool)>,
}

/// Runs a node until it is told to stop. `describe` is given where it is found from this machine,
/// which port 0 leaves open.
fn serve(
    start: Start,
    describe: impl FnOnce(HostPort, Handle) -> (NodeOptions, String),
) -> Result<Exit, Failed> {
    let Start { http, data, nodes, drain, security, callers, web, forming } = start;
    memory::forbid_core_dumps();
    memory::forbid_huge_pages();
    let descriptors = Descriptors::acquire(nodes.saturating_sub(1));
    let descriptors = descriptors.map_err(|error| Failed::new(Exit::Usage, error.to_string()))?;
    tracing::info!(
        open_files = descriptors.limit,
        connections = descriptors.connections,
        "the most there may be"
    );
    let cannot_start_threads =
        |error: std::io::Error| Failed::new(Exit::Failed, format!("cannot start: {error}"));
    let consensus = consensus_runtime().map_err(cannot_start_threads)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(cannot_start_threads)?;

    let ended = runtime.block_on(async {
        let mut signals = Signals::install()?;
        let listeners = tokio::select! {
            bound = server::bind(&http) => bound.map_err(|error| Failed::new(Exit::Failed, error.to_string()))?,
            _ = signals.next() => return Ok(Exit::Done),
        };
        let address = listeners.address();
        if !callers.need_keys(address.ip()) {
            listeners::warn_if_open(&http, address.ip());
        }
        listeners::warn_if_plain(&security.insecure);
        let listens = from_here(&http, address);
        let listens = listens.map_err(|error| Failed::new(Exit::Failed, error.to_string()))?;
        let (options, text) = describe(listens.clone(), consensus.handle().clone());
        let Security { http: tls, peer, insecure } = security;
        let options = NodeOptions {
            tls: peer,
            insecure,
            requires_keys: callers.need_keys(address.ip()),
            opens_metrics: callers.open_metrics,
            origins: web.origins,
            connections: descriptors.connections,
            ..options
        };
        let (told, data_shown) = (&options.own.http, data.display());
        tracing::info!(address = %listens, told, data = %data_shown, "listening, and opening the data folder");

        let listening = Listening::start(options.id, listeners, descriptors, tls, web.base_path);
        let mut node = tokio::select! {
            opened = listening.open(options, data) => opened.map_err(|error| cannot_open(&error))?,
            _ = signals.next() => return Ok(Exit::Done),
        };
        // Who reads it calls at once.
        super::print(&text);
        form(forming, &mut node);
        callers.tell_keys(&mut node);
        run(node, signals, drain).await
    });
    // What is left when it ended early, like a folder that is being opened, ends with the process.
    runtime.shutdown_background();
    // Last: what the calls wait for is there as long as they are.
    consensus.shutdown_background();
    ended
}

/// Has a node form its cluster: by itself, or once it is asked to.
fn form(forming: Option<(Forming, bool)>, node: &mut Running) {
    match forming {
        Some((forming, true)) => {
            let first_key = node.first_key.take();
            tokio::spawn(forming.run(node.founder(), first_key));
        }
        Some((forming, false)) => {
            tokio::spawn(forming.run_when_asked(node.founder()));
        }
        None => {}
    }
}

fn cannot_open(error: &OpenError) -> Failed {
    let is_about_data = matches!(error, OpenError::Start(error) if error.is_about_data());
    Failed::new(if is_about_data { Exit::Data } else { Exit::Failed }, error.to_string())
}

/// Runs a node until it is told to stop, or cannot go on.
async fn run(node: Running, mut signals: Signals, drain: Duration) -> Result<Exit, Failed> {
    let failed = tokio::select! {
        _ = signals.next() => None,
        ended = node.failed() => Some(ended),
    };
    if let Some(ended) = failed {
        node.give_up();
        let exit = if ended.is_outdated { Exit::Data } else { Exit::Failed };
        return Err(Failed::new(exit, ended.why));
    }

    tokio::spawn(end_at_once(signals));
    let stopped = node.stop(drain).await;
    stopped.map_err(|error| {
        Failed::new(Exit::Failed, format!("the state could not be saved: {error}"))
    })?;
    Ok(Exit::Done)
}

/// Ends the process at the next signal, as a crash would: somebody does not want to wait.
async fn end_at_once(mut signals: Signals) {
    let ending = signals.next().await;
    eprintln!(
        "ratequeue: ended at once. Nothing that was acknowledged is lost: the next start reads it from the log"
    );
    std::process::exit(ending.code().into());
}
