//! `ratequeue cluster demo`: `cluster up` on a temporary cluster file, with simulated tenants.
//!
//! Each region has one node, so that the demo also runs well on a small machine.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::process::CommandExt;
use std::process::Command;

use clap::Args;
use futures::future::join_all;
use ratequeue_api::client::{Client, ClientError};
use ratequeue_link::ListenAddress;
use serde_json::json;

use super::up::Up;
use crate::cli::demo::{SEARCH, TENANTS, TemporaryData, cap, model, simulate};
use crate::cli::output::{print, warn};
use crate::cli::{REQUEST_TIMEOUT, failed};
use crate::config::{ClusterFile, GLOBAL};
use crate::exit::{Exit, Failed};
use crate::server::signals::Signals;

/// The regions of nodes 1 to 3.
const REGIONS: [&str; 3] = ["eu-west-1", "us-east-1", "ap-south-1"];
/// The resources of the first two regions, with their tokens per minute.
const MODELS: [(&str, u64); 2] = [("openai-eu", 120_000), ("openai-us", 200_000)];
/// The global resource, which workers in every region use.
const SHARED: &str = "embeddings";

/// Run three regions on this machine, with simulated tenants and temporary data
#[derive(Debug, Args)]
pub struct Demo {
    /// Loopback address of the first region's node. The other nodes use free ports
    #[arg(long, default_value = "127.0.0.1:7600", value_name = "ADDRESS")]
    http: ListenAddress,
}

impl Demo {
    pub async fn run(self) -> Result<Exit, Failed> {
        if !self.http.is_loopback() {
            return Err(self.exec_single_node());
        }
        // Installed first, so that no signal can leave the directory behind.
        let signals = Signals::install()?;
        let (text, urls) = self.layout()?;
        let data = TemporaryData::create()?;
        let path = data.path().join("cluster.toml");
        std::fs::write(&path, text).map_err(|error| {
            Failed::new(Exit::Failed, format!("cannot write {}: {error}", path.display()))
        })?;
        let file = ClusterFile::read(&path)?;

        let work = async |pids: Vec<u32>| {
            let clients = urls.iter().map(|url| Client::new(url, None, REQUEST_TIMEOUT));
            let clients = clients.collect::<Result<Vec<_>, _>>().map_err(failed)?;
            define(&clients).await.map_err(failed)?;
            print(&welcome(&urls, &pids));
            let regional = clients
                .iter()
                .zip(MODELS)
                .map(|(client, (name, _))| simulate(client, name, &TENANTS));
            let global = clients.iter().map(|client| simulate(client, SHARED, &[SEARCH]));
            join_all(regional.chain(global)).await;
            Ok(Exit::Done)
        };
        Up::isolated(path, data.path().to_owned()).supervise(&file, signals, work).await
    }

    /// Replaces this process with `dev --demo`, which has the keys and TLS that other machines need.
    fn exec_single_node(&self) -> Failed {
        let http = self.http.to_string();
        warn(&format!(
            "{http} is not a loopback address, so the demo has one node and no regions. This runs `ratequeue dev --demo --http {http}`, which takes any flags that are suggested below"
        ));
        let error = match std::env::current_exe() {
            Ok(binary) => Command::new(binary).args(["dev", "--demo", "--http", &http]).exec(),
            Err(error) => error,
        };
        Failed::new(Exit::Failed, format!("cannot run `ratequeue dev --demo`: {error}"))
    }

    /// Chooses the ports. Returns the cluster file's text, and the URL of each region's node.
    fn layout(&self) -> Result<(String, Vec<String>), Failed> {
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).to_string();
        // The listeners stay open until all ports are chosen, so that no port is chosen twice.
        let mut listeners = Vec::new();
        let mut reserve = |address: &str| {
            let cannot = |error| {
                let text = format!(
                    "cannot listen on {address}: {error}. Free the port, or choose another with --http"
                );
                Failed::new(Exit::Failed, text)
            };
            let listener = TcpListener::bind(address).map_err(cannot)?;
            let bound = listener.local_addr().map_err(cannot);
            listeners.push(listener);
            bound
        };

        let first = self.http.to_string();
        let (mut text, mut urls) = ("name = 'demo'\n".to_owned(), Vec::new());
        for (id, region) in (1..).zip(REGIONS) {
            let (http, peer) = (reserve(if id == 1 { &first } else { &any })?, reserve(&any)?);
            text += &format!(
                "regions.{region}.nodes = [{{ id = {id}, http = '{http}', peer = '{peer}' }}]\n"
            );
            urls.push(format!("http://{http}"));
        }
        Ok((text, urls))
    }
}

/// Creates the budgets and the resources.
async fn define(clients: &[Client]) -> Result<(), ClientError> {
    let Some(first) = clients.first() else { return Ok(()) };
    // `batch` reaches the cap of a minute, which resets soon enough to keep every tenant running.
    let tenants = json!({
        "match": "tenant:*",
        "placement": GLOBAL,
        "regional_copies": true,
        "limits": {"spend_per_minute": cap(900_000, "minute"), "spend_per_month": cap(50_000_000_000, "month")},
    });
    first.put_template("tenants", &tenants).await?;
    let shared = json!({
        "placement": GLOBAL,
        "limits": {"rpm": {"kind": "rate", "quota": 500, "window_ms": 60_000, "cost": "one"}},
        "budgets": ["tenant:{lane}"],
        "prices": {"input": 1_000_000, "output": 0, "cache_read": 1_000_000},
        "usage_days": 35,
    });
    first.put_resource(SHARED, &shared).await?;
    for (region, (name, tokens_per_minute)) in REGIONS.into_iter().zip(MODELS) {
        first.put_resource(name, &model(Some(region), tokens_per_minute)).await?;
    }
    Ok(())
}

/// The start-up text. Scripts read the URL between "listens on" and the comma.
fn welcome(urls: &[String], pids: &[u32]) -> String {
    let url = urls.first().map_or("", String::as_str);
    let [(eu, _), (us, _)] = MODELS;
    let mut regions = String::new();
    for ((region, url), pid) in REGIONS.iter().zip(urls).zip(pids) {
        regions += &format!(
            "  {region:<10}  {url:<22}  stop: kill -STOP {pid}  resume: kill -CONT {pid}\n"
        );
    }
    format!(
        "RateQueue listens on {url}, with three regions and temporary data.\n\
         Three simulated tenants share {eu}, {us} and the global resource {SHARED}.\n\
         Each tenant has one spending cap for all regions.\n\n\
         Open that URL to watch them, or run `ratequeue top --url {url}`.\n\
         Stop a region, and watch in the dashboard of another how the rest continues:\n\n\
         {regions}\n\
         Ctrl-C stops the nodes and deletes their data.\n"
    )
}
