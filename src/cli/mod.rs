//! The command line. Each module has one command's arguments, requests and output.

mod acquire;
mod backup;
mod bench;
mod cert;
mod cluster;
mod completions;
mod connection;
mod demo;
mod descendants;
mod doctor;
mod duration;
mod exec;
mod job;
mod key;
mod lease;
mod man;
mod messages;
mod names;
pub mod output;
mod progress;
mod proxy;
mod resource;
mod restore;
mod server;
mod settings;
mod stats;
mod tail;
mod template;
mod this_node;
mod top;
mod usage;
mod verify;
mod verify_log;

use std::time::Duration;

use clap::error::{ContextKind, ContextValue};
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::CompleteEnv;
use ratequeue_api::client::Client;
use tokio::runtime::Builder;

use self::connection::Access;
use self::messages::failed;
use self::names::resource_name;
use self::output::print;
use crate::config::ROUND_TRIP_MS_MAX;
use crate::exit::{Exit, Failed};

/// Time limit for a request with its retries, excluding time in the queue.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which a command gives up on a node.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest round trip that a cluster file allows. Commands allow for it over TLS.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(ROUND_TRIP_MS_MAX);
/// The lane of a lease that names none.
const DEFAULT_LANE: &str = "default";

/// An exact, replicated rate limiter with a queue
#[derive(Debug, Parser)]
#[command(name = "ratequeue", version, about, arg_required_else_help = true, after_help = crate::exit::help())]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Dev(server::Dev),
    Node(Box<server::NodeArgs>),
    /// Bootstrap a cluster, show its status and manage its nodes
    #[command(subcommand)]
    Cluster(cluster::Cluster),
    /// Create, change, pause and inspect resources
    #[command(subcommand)]
    Resource(resource::Resource),
    /// Define one set of limits for every resource name with a prefix
    #[command(subcommand)]
    Template(template::Template),
    Doctor(doctor::Doctor),
    Backup(backup::Backup),
    Restore(restore::Restore),
    Stats(stats::Stats),
    Usage(usage::Usage),
    Tail(tail::Tail),
    Top(top::Top),
    /// List, inspect and release leases
    #[command(subcommand)]
    Lease(lease::Lease),
    /// Create, list, rotate and revoke API keys
    #[command(subcommand)]
    Key(key::Key),
    Acquire(acquire::Acquire),
    Proxy(Box<proxy::Proxy>),
    #[command(subcommand)]
    Log(verify_log::Log),
    Verify(verify::Verify),
    VerifyLog(verify_log::VerifyLog),
    /// Create a CA and TLS certificates for nodes and clients
    #[command(subcommand)]
    Cert(cert::Cert),
    #[command(subcommand)]
    Bench(bench::Bench),
    Completions(completions::Completions),
    Man(man::Man),
    /// Print the OpenAPI 3.1 description of the HTTP API as JSON
    Openapi,
}

/// Connection options.
#[derive(Debug, Args)]
struct Server {
    /// Node URLs, separated by commas [default: http://127.0.0.1:7600, or https:// with --ca]
    #[arg(long, env = "RATEQUEUE_URL", value_name = "URLS")]
    url: Option<String>,
    #[command(flatten)]
    access: Access,
}

impl Server {
    fn client(&self) -> Result<Client, Failed> {
        let client = self.access.client(self.url(), REQUEST_TIMEOUT)?;
        let uses_tls = client.urls().iter().any(|url| url.starts_with("https:"));
        let client = client.with_failover_timeout(FAILOVER_TIMEOUT).map_err(failed)?;
        if uses_tls { client.with_round_trip(ROUND_TRIP_MAX).map_err(failed) } else { Ok(client) }
    }

    fn url(&self) -> &str {
        self.url.as_deref().unwrap_or(self.access.default_url())
    }
}

/// Parses the command line and runs the command.
pub fn run() -> Result<Exit, Failed> {
    exec::run_if_helper()?;
    let exit = dispatch()?;
    Ok(if exit == Exit::Done && output::write_failed() { Exit::Failed } else { exit })
}

fn dispatch() -> Result<Exit, Failed> {
    // Exits if a shell is asking for completions.
    CompleteEnv::with_factory(Cli::command).var(completions::VARIABLE).complete();

    let matches = settings::ignore_blank_variables(Cli::command()).try_get_matches();
    let cli = match matches.and_then(|mut matches| Cli::from_arg_matches_mut(&mut matches)) {
        Ok(cli) => cli,
        Err(error) => return Ok(print_usage(error)),
    };
    match cli.command {
        Command::Dev(dev) => dev.run(),
        Command::Node(node) => node.run(),
        Command::Cluster(cluster) => block_on(cluster.run()),
        Command::Resource(resource) => block_on(resource.run()),
        Command::Template(template) => block_on(template.run()),
        Command::Doctor(doctor) => block_on(doctor.run()),
        Command::Backup(backup) => block_on(backup.run()),
        Command::Restore(restore) => restore.run(),
        Command::Stats(stats) => block_on(stats.run()),
        Command::Usage(usage) => block_on(usage.run()),
        Command::Tail(tail) => block_on(tail.run()),
        Command::Top(top) => block_on(top.run()),
        Command::Lease(lease) => block_on(lease.run()),
        Command::Key(key) => block_on(key.run()),
        Command::Acquire(acquire) => block_on(acquire.run()).map_err(Failed::beside_a_command),
        Command::Proxy(proxy) => proxy.run(),
        Command::Log(log) => log.run(),
        Command::Verify(verify) => verify.run(),
        Command::VerifyLog(verify) => verify.run(),
        Command::Cert(cert) => cert.run(),
        Command::Bench(bench) => bench.run(),
        Command::Completions(completions) => completions.run(),
        Command::Man(man) => man.run(),
        Command::Openapi => {
            print(&crate::http::document());
            Ok(Exit::Done)
        }
    }
}

/// Prints help or a usage error, and returns the exit code.
fn print_usage(mut error: clap::Error) -> Exit {
    // clap suggests by spelling, which turns `serve` into `restore`.
    let typed = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string);
    let first = std::env::args_os().nth(1).unwrap_or_default();
    if typed.is_some_and(|typed| {
        first == *typed && ["serve", "server", "start", "run"].contains(&&*typed)
    }) {
        let commands = ContextValue::Strings(vec!["dev".to_owned(), "node".to_owned()]);
        error.insert(ContextKind::SuggestedSubcommand, commands);
    }

    if let Some(name) = settings::variable_of(&Cli::command(), &error) {
        let tip = format!("the value comes from the environment variable {name}");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }

    let printed = error.print();
    if !error.use_stderr() {
        output::check_write(printed);
        Exit::Done
    } else if first == "acquire" {
        Exit::Usage.beside_a_command()
    } else {
        Exit::Usage
    }
}

/// Runs a client command on a single thread.
fn block_on(command: impl Future<Output = Result<Exit, Failed>>) -> Result<Exit, Failed> {
    block_on_threads(Builder::new_current_thread(), command)
}

/// Runs a command on the given kind of runtime.
fn block_on_threads(
    mut threads: Builder,
    command: impl Future<Output = Result<Exit, Failed>>,
) -> Result<Exit, Failed> {
    let runtime = threads.enable_all().build();
    let runtime = runtime
        .map_err(|error| Failed::new(Exit::Failed, format!("cannot start the runtime: {error}")))?;
    let ended = runtime.block_on(command);
    // Do not wait for a pending DNS lookup.
    runtime.shutdown_background();
    ended
}
