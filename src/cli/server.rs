//! `ratequeue dev` and `ratequeue node`.

use std::io::{self, IsTerminal};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use clap::builder::BoolishValueParser;
use futures::future::OptionFuture;
use ipnet::IpNet;
use ratequeue_limiter::{LEVEL_MAX, LEVEL_SERVED_MIN, ResourceName};
use ratequeue_link::{HostPort, ListenAddress};
use ratequeue_raft::CheckpointPolicy;
use ratequeue_tls::Subject;
use tokio::runtime::Handle;

use super::cluster::bootstrap::Forming;
use super::demo::{self, TemporaryData};
use super::duration::{self, InvalidDuration};
use super::output::print;
use super::settings::trimmed;
use super::this_node::{Described, ThisNode};
use crate::exit::{Exit, Failed};
use crate::http::conn::accept;
use crate::http::conn::base_path::BasePath;
use crate::node::descriptors::Descriptors;
use crate::node::{NodeOptions, Origin, WebOptions};
use crate::server::addresses::{Addresses, Advertised, local_address};
use crate::server::auth::{AuthArgs, Bootstrapper};
use crate::server::run::{Listening, OpenError, Running, consensus_runtime};
use crate::server::signals::ServerSignals;
use crate::server::tls::{PeerTlsArgs, Security, TlsArgs};
use crate::server::{logging, process};
use crate::telemetry::stats::Pinned;
use crate::telemetry::stderr;

/// Run a single node for development, without a cluster file
#[derive(Debug, Args)]
pub struct Dev {
    /// Listen address: HOST:PORT, or :PORT for every interface
    #[arg(long, env = "RATEQUEUE_HTTP", default_value = "127.0.0.1:7600", value_name = "ADDRESS")]
    http: ListenAddress,
    /// Address to advertise to clients [default: the listen address]
    #[arg(long, env = "RATEQUEUE_ADVERTISE", value_name = "HOST[:PORT]")]
    advertise: Option<Advertised>,
    /// Data directory, created if missing
    #[arg(long, env = "RATEQUEUE_DATA", default_value = "ratequeue-data", value_name = "DIR")]
    data: PathBuf,
    /// Run simulated tenants to watch in the dashboard, with temporary data in place of --data
    #[arg(long)]
    demo: bool,
    #[command(flatten)]
    common: CommonArgs,
    #[command(flatten)]
    tls: TlsArgs,
}

/// Run a cluster node
///
/// The same command serves for the first start, a restart and recovery from a crash.
#[derive(Debug, Args)]
pub struct NodeArgs {
    #[command(flatten)]
    this: ThisNode,
    /// Data directory, created if missing
    #[arg(long, env = "RATEQUEUE_DATA", value_name = "DIR")]
    data: PathBuf,
    /// Bootstrap the cluster once all nodes are up, without `ratequeue cluster init`. The node with
    /// the lowest id writes the first API key to admin-key in its data directory
    #[arg(long, env = "RATEQUEUE_FORM", value_parser = BoolishValueParser::new())]
    form: bool,
    /// On SIGTERM, keep serving for this long while /readyz returns 503
    #[arg(long, env = "RATEQUEUE_DRAIN", default_value = "2s", value_parser = duration::parse, value_name = "TIME")]
    drain: Duration,
    /// Exit when this parent process does; used by `cluster up`
    #[arg(long, hide = true, value_name = "PID")]
    parent: Option<u32>,
    #[command(flatten)]
    common: CommonArgs,
    #[command(flatten)]
    addresses: Addresses,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    peer_tls: PeerTlsArgs,
}

/// Flags of both `dev` and `node`.
#[derive(Debug, Args)]
struct CommonArgs {
    /// Highest feature level to enable. Keeping the previous release's level allows a rollback
    #[arg(long, env = "RATEQUEUE_FEATURE_LEVEL_MAX", default_value_t = LEVEL_MAX, value_parser = clap::value_parser!(u32).range(i64::from(LEVEL_SERVED_MIN)..=i64::from(LEVEL_MAX)), value_name = "LEVEL")]
    feature_level_max: u32,
    /// Maximum time between checkpoints, 1s to 1h. A shorter interval writes more and restarts
    /// faster
    #[arg(long, env = "RATEQUEUE_CHECKPOINT_INTERVAL", default_value = "5m", value_parser = checkpoint_interval, value_name = "TIME")]
    checkpoint_interval: Duration,
    /// Always export metrics for this resource, even if it is not among the 1,000 busiest
    /// (repeatable, up to 100)
    #[arg(long = "metrics-pin", env = "RATEQUEUE_METRICS_PIN", value_delimiter = ',', value_parser = |name: &str| ResourceName::new(name.trim()), value_name = "NAME")]
    pinned: Vec<ResourceName>,
    #[command(flatten)]
    auth: AuthArgs,
    #[command(flatten)]
    web: WebArgs,
}

/// Flags for reverse proxies and browsers.
#[derive(Debug, Args)]
#[command(next_help_heading = "Reverse proxies and browsers")]
struct WebArgs {
    /// Also serve under this path prefix, such as /ratequeue
    #[arg(long, env = "RATEQUEUE_BASE_PATH", value_name = "PATH")]
    base_path: Option<BasePath>,
    /// Origin at which clients reach this node through a proxy, such as
    /// `https://ratequeue.example` (repeatable)
    #[arg(long, env = "RATEQUEUE_PUBLIC_ORIGIN", value_delimiter = ',', value_parser = trimmed::<Origin>, value_name = "ORIGIN")]
    public_origin: Vec<Origin>,
    /// Allow web pages of this origin to call the API, such as `https://admin.example` (repeatable)
    #[arg(long, env = "RATEQUEUE_CORS_ORIGIN", value_delimiter = ',', value_parser = trimmed::<Origin>, value_name = "ORIGIN")]
    cors_origin: Vec<Origin>,
    /// Trust X-Forwarded-For from this address or network in the audit log (repeatable)
    #[arg(long, env = "RATEQUEUE_TRUSTED_PROXY", value_delimiter = ',', value_parser = network, value_name = "CIDR")]
    trusted_proxy: Vec<IpNet>,
}

impl WebArgs {
    fn split(self) -> (BasePath, WebOptions) {
        let options = WebOptions {
            public_origins: self.public_origin,
            cors_origins: self.cors_origin,
            trusted_proxies: self.trusted_proxy,
        };
        (self.base_path.unwrap_or_default(), options)
    }
}

fn checkpoint_interval(text: &str) -> Result<Duration, InvalidDuration> {
    let bounds = Duration::from_secs(1)..=Duration::from_secs(3600);
    let interval = duration::parse(text)?;
    if bounds.contains(&interval) { Ok(interval) } else { Err(InvalidDuration::Range("1s", "1h")) }
}

fn network(text: &str) -> Result<IpNet, &'static str> {
    let network = trimmed(text).or_else(|_| trimmed::<IpAddr>(text).map(IpNet::from));
    network.map_err(|_| "expected an IP address, or a network such as 10.0.0.0/8")
}

impl Dev {
    pub fn run(self) -> Result<Exit, Failed> {
        // Before the certificates are loaded, which may log a warning.
        logging::install()?;
        let security = self.tls.load(&Subject::node("dev", 1), 1, &self.http, None)?;
        let temporary = self.demo.then(TemporaryData::create).transpose()?;
        let data = temporary.as_ref().map_or(self.data, |data| data.path().to_owned());
        let ca = security.ca.clone();
        let scheme = security.scheme();
        let start = Start {
            http: self.http,
            data: data.clone(),
            peers: 0,
            drain: Duration::ZERO,
            has_parent: false,
            security,
            common: self.common,
            forming: None,
            is_demo: self.demo,
        };
        serve(start, |local, consensus| {
            let url = scheme.url(&local);
            let text =
                if self.demo { demo::welcome(&url) } else { welcome(&url, &data, ca.as_deref()) };
            let advertised =
                self.advertise.map_or_else(|| local.clone(), |to| to.or(local.clone()));
            (NodeOptions::alone(&advertised, scheme, consensus), text)
        })
    }
}

/// The start-up text of `dev`. Scripts read the URL between "listens on" and the comma.
fn welcome(url: &str, data: &Path, ca: Option<&Path>) -> String {
    let (export_ca, curl_ca) = ca.map_or((String::new(), ""), |ca| {
        let quoted = ca.display().to_string().replace('\'', r"'\''");
        (format!(" RATEQUEUE_CA='{quoted}'"), r#" --cacert "$RATEQUEUE_CA""#)
    });
    format!(
        r#"RateQueue listens on {url}, with its data in {data}. In another terminal, try:

  export RATEQUEUE_URL='{url}'{export_ca}
  ratequeue resource create demo --preset openai --rpm 500 --tpm 90000
  curl{curl_ca} "$RATEQUEUE_URL/v1/resources/demo/acquire" --json '{{"load":1200,"wait_ms":5000}}'
  ratequeue stats demo

The dashboard is at the same URL. Ctrl-C stops it.
"#,
        data = data.display(),
    )
}

impl NodeArgs {
    pub fn run(self) -> Result<Exit, Failed> {
        self.parent.map_or(Ok(()), process::exit_with_parent)?;
        logging::install()?;
        let Described { file, id, region, node } = self.this.read()?;

        let endpoints = self.addresses.resolve(&node);
        let peers = file.ids().len() - 1;
        // A single node has no peer port.
        let peer = (peers > 0).then_some((&endpoints.listen_peer, self.peer_tls));
        let subject = Subject::node(&file.name, id);
        let security = self.tls.load(&subject, id, &endpoints.listen_http, peer)?;
        let scheme = security.scheme();

        let file = file.at(scheme);
        let bootstrapper = match (self.form, file.ids().first() == Some(&id)) {
            (false, _) => Bootstrapper::Client,
            (true, true) => Bootstrapper::ThisNode,
            (true, false) => Bootstrapper::OtherNode,
        };
        let start = Start {
            http: endpoints.listen_http,
            forming: Some((Forming::new(file.clone(), security.ca.clone()), bootstrapper)),
            data: self.data,
            peers,
            drain: self.drain,
            has_parent: self.parent.is_some(),
            security,
            common: self.common,
            is_demo: false,
        };
        serve(start, |local, consensus| {
            let options = NodeOptions {
                own: file.view(id, &region, &endpoints.http, &endpoints.peer),
                cluster: file,
                region,
                id,
                peer: endpoints.listen_peer,
                bootstraps_itself: self.form,
                ..NodeOptions::alone(&local, scheme, consensus)
            };
            (options, format!("RateQueue node {id} listens on {}.\n", scheme.url(&local)))
        })
    }
}

/// The settings that [`serve`] needs.
struct Start {
    http: ListenAddress,
    data: PathBuf,
    /// The number of other nodes in the cluster.
    peers: usize,
    drain: Duration,
    has_parent: bool,
    security: Security,
    common: CommonArgs,
    /// The means to bootstrap the cluster, and the party that starts the bootstrap.
    forming: Option<(Forming, Bootstrapper)>,
    /// Simulated tenants use the node.
    is_demo: bool,
}

/// Runs a node until it stops. `describe` returns the node's options and start-up text for its
/// local address, which is known only after binding if the port is 0.
fn serve(
    start: Start,
    describe: impl FnOnce(HostPort, Handle) -> (NodeOptions, String),
) -> Result<Exit, Failed> {
    let Start { http, data, peers, drain, has_parent, security, common, forming, is_demo } = start;
    let CommonArgs {
        feature_level_max: level_max,
        checkpoint_interval: interval,
        pinned,
        auth,
        web,
    } = common;
    let pinned = Pinned::new(pinned);
    let pinned =
        pinned.map_err(|error| Failed::new(Exit::Usage, format!("--metrics-pin: {error}")))?;
    let (admin_key, scheme) = (auth.admin_key()?, security.scheme());
    let descriptors = prepare_process(peers)?;
    let cannot_start = |error| Failed::new(Exit::Failed, format!("cannot start threads: {error}"));
    let consensus = consensus_runtime().map_err(cannot_start)?;
    let runtime = tokio::runtime::Runtime::new().map_err(cannot_start)?;

    let result = runtime.block_on(async {
        let is_interactive = has_parent || io::stdout().is_terminal() || io::stderr().is_terminal();
        let mut signals = ServerSignals::install(is_interactive, security.certificates())?;
        let listeners = tokio::select! {
            bound = accept::bind(&http) => bound.map_err(failed)?,
            _ = signals.next() => return Ok(Exit::Done),
        };
        let local = local_address(&http, listeners.address()).map_err(failed)?;
        let (options, text) = describe(local.clone(), consensus.handle().clone());
        let (base_path, web) = web.split();
        let options = NodeOptions {
            tls: security.peer,
            http_certificates: security.http.as_ref().map(|port| port.certificates.clone()),
            insecure: security.insecure,
            level_max,
            checkpoint: CheckpointPolicy { interval, ..CheckpointPolicy::default() }.staggered(),
            is_exposed: !http.is_loopback(),
            auth: auth.mode(&http, &web),
            opens_metrics: auth.open_metrics,
            admin_key: admin_key.clone(),
            web,
            connections: descriptors.connections,
            pinned,
            ..options
        };
        let advertised = &options.own.http;
        tracing::info!(address = %local, advertised, data = %data.display(), "opening the data directory");

        let listening = Listening::start(options.id, listeners, descriptors, security.http, base_path);
        let mut node = tokio::select! {
            opened = listening.open(options, data.clone()) => opened.map_err(|error| cannot_open(&error))?,
            _ = signals.next() => return Ok(Exit::Done),
        };
        // Printed only now, because scripts send requests as soon as they read it.
        print(&text);
        if peers > 0 && !node.founder().is_formed() {
            tracing::info!("waiting for `ratequeue cluster init`, `cluster add-node` or a node with --form");
        }
        let bootstrapper = forming.as_ref().map_or(Bootstrapper::Client, |(_, party)| *party);
        bootstrap(forming, &node);
        let (url, key) = (scheme.url(&local), node.first_key.clone().or(admin_key));
        auth.deliver_keys(&mut node, &data, bootstrapper);
        let demo = is_demo.then(|| demo::run(&url, key, security.ca.as_deref()));
        run(node, signals, drain, demo).await
    });
    // Unfinished work, such as opening the data directory, ends with the process.
    runtime.shutdown_background();
    // Consensus stops last, because requests depend on it.
    consensus.shutdown_background();
    result
}

fn prepare_process(peers: usize) -> Result<Descriptors, Failed> {
    process::disable_core_dumps();
    process::disable_huge_pages();
    let descriptors = Descriptors::acquire(peers);
    let descriptors = descriptors.map_err(|error| Failed::new(Exit::Usage, error.to_string()))?;
    let Descriptors { limit: open_files, connections } = descriptors;
    tracing::info!(open_files, connections, "resource limits");
    Ok(descriptors)
}

/// Bootstraps the cluster in the background, immediately or on request.
fn bootstrap(forming: Option<(Forming, Bootstrapper)>, node: &Running) {
    match forming {
        Some((forming, Bootstrapper::ThisNode)) => {
            tokio::spawn(forming.run(node.founder()));
        }
        Some((forming, Bootstrapper::Client | Bootstrapper::OtherNode)) => {
            tokio::spawn(forming.run_when_asked(node.founder()));
        }
        None => {}
    }
}

fn failed(error: impl std::error::Error) -> Failed {
    Failed::new(Exit::Failed, error.to_string())
}

fn cannot_open(error: &OpenError) -> Failed {
    let is_about_data = matches!(error, OpenError::Start(error) if error.is_about_data());
    Failed::new(if is_about_data { Exit::Data } else { Exit::Failed }, error.to_string())
}

/// Runs the demo, if any, until a signal or a fatal error. Then stops the node.
async fn run(
    node: Running,
    mut signals: ServerSignals,
    drain: Duration,
    demo: Option<impl Future<Output = Result<(), Failed>>>,
) -> Result<Exit, Failed> {
    tokio::select! {
        _ = signals.next() => {}
        Some(Err(error)) = OptionFuture::from(demo) => {
            node.abort();
            return Err(error);
        }
        ended = node.failed() => {
            node.abort();
            let exit = if ended.is_outdated { Exit::Data } else { Exit::Failed };
            return Err(Failed::new(exit, ended.why));
        }
    }
    // A second signal skips the graceful shutdown, like a crash.
    tokio::spawn(async move {
        let signal = signals.next().await;
        stderr::print("ratequeue: forced exit. Acknowledged writes will be recovered from the log");
        stderr::flush();
        std::process::exit(signal.code().into());
    });
    let stopped = node.stop(drain).await;
    stopped
        .map_err(|error| Failed::new(Exit::Failed, format!("cannot save the state: {error}")))?;
    Ok(Exit::Done)
}
