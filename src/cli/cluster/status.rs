//! `ratequeue cluster status`.

use std::collections::BTreeSet;

use clap::Args;
use ratequeue_api::cluster::{ClusterView, GroupView, Port, Role};
use serde::Serialize;

use super::{NodeReport, Nodes, Target};
use crate::cli::doctor;
use crate::cli::output::{NONE, cell, json, print, table};
use crate::config::GLOBAL;
use crate::exit::{Exit, Failed};

/// Show regions, groups, leaders, voters and replication lag
///
/// If a member is unhealthy, suggests a fix and exits with 1.
#[derive(Debug, Args)]
pub struct Status {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// The `--json` output for one node.
#[derive(Debug, Serialize)]
struct NodeStatus<'a> {
    id: u64,
    region: &'a str,
    http: &'a str,
    /// True if the node is a member of the cluster.
    member: bool,
    healthy: bool,
    error: Option<String>,
    view: Option<&'a ClusterView>,
}

impl Status {
    pub async fn run(self) -> Result<Exit, Failed> {
        let nodes = self.target.nodes().await?;
        let all = nodes.poll().await?;
        if self.json {
            let nodes: Vec<_> = all.iter().map(|polled| NodeStatus::of(polled, &all)).collect();
            print(&json(&nodes));
        } else {
            let regions = if nodes.regions().len() > 1 {
                regions(&nodes, &all) + "\n"
            } else {
                String::new()
            };
            print(
                &(regions
                    + &groups(&nodes, &all)
                    + "\n"
                    + &members(&nodes, &all)
                    + &unreachable(&all)
                    + &insecure(&all)),
            );
        }

        let is_whole = all.iter().all(|polled| is_healthy(polled) || !is_member(polled, &all));
        if is_whole {
            return Ok(Exit::Done);
        }
        if !self.json {
            print(&("\n".to_owned() + &doctor::problems(all).await));
        }
        Ok(Exit::Failed)
    }
}

impl<'a> NodeStatus<'a> {
    fn of(polled: &'a NodeReport, all: &[NodeReport]) -> Self {
        Self {
            id: polled.node.id,
            region: &polled.node.region,
            http: &polled.node.http,
            member: is_member(polled, all),
            healthy: is_healthy(polled),
            error: polled.view.as_ref().err().map(ToString::to_string),
            view: polled.view.as_ref().ok(),
        }
    }
}

/// Returns true if the node responds and knows the leaders of both its groups.
fn is_healthy(polled: &NodeReport) -> bool {
    [polled.own_group(), polled.group(GLOBAL)]
        .into_iter()
        .all(|group| group.is_some_and(|group| group.leader.is_some()))
}

/// Returns true if the node is a member, or if there is no cluster yet. A file may also list
/// removed and future nodes.
fn is_member(polled: &NodeReport, all: &[NodeReport]) -> bool {
    let formed: Vec<&NodeReport> = all.iter().filter(|other| other.has_voters(GLOBAL)).collect();
    formed.is_empty() || formed.iter().any(|other| other.knows(polled.node.id))
}

/// Formats one row per region.
fn regions(nodes: &Nodes, all: &[NodeReport]) -> String {
    let row = |region: &str| {
        let own: Vec<&NodeReport> = all
            .iter()
            .filter(|polled| polled.node.region == region && is_member(polled, all))
            .collect();
        let up = own.iter().filter(|polled| polled.view.is_ok()).count();
        let leader = own.iter().find(|polled| polled.leads(region)).map(|polled| polled.node.id);
        let health = match (up, leader) {
            (0, _) => "lost",
            (_, None) => "no leader",
            (up, Some(_)) if up < own.len() => "degraded",
            _ => "ok",
        };
        let is_cut = |polled: &&NodeReport| {
            let view = polled.view.as_ref().ok().and_then(|view| view.regions.get(region));
            polled.node.region != region && view.is_some_and(|view| !view.reachable)
        };
        let cut: BTreeSet<&str> =
            all.iter().filter(is_cut).map(|polled| polled.node.region.as_str()).collect();
        vec![
            region.to_owned(),
            health.to_owned(),
            own.len().to_string(),
            up.to_string(),
            cell(leader),
            if cut.is_empty() {
                NONE.to_owned()
            } else {
                cut.into_iter().collect::<Vec<_>>().join(", ")
            },
        ]
    };

    let rows: Vec<_> = nodes.regions().into_iter().map(row).collect();
    table(&["REGION", "HEALTH", "NODES", "UP", "LEADER", "UNREACHABLE FROM"], &rows)
}

/// Formats one row per group, using the view with the latest term.
fn groups(nodes: &Nodes, all: &[NodeReport]) -> String {
    let row = |name: &str| {
        let views = all
            .iter()
            .filter_map(|polled| polled.group(name).map(|group| (polled.leads(name), group)));
        let view = views.max_by_key(|(leads, group)| (group.term, *leads)).map(|(_, group)| group);
        vec![
            name.to_owned(),
            cell(view.and_then(|group| group.leader)),
            cell(view.map(|group| group.term)),
            cell(view.map(|group| ids(&group.voters))),
            cell(view.map(|group| ids(&group.learners))),
            cell(view.map(|group| group.feature_level)),
        ]
    };

    let rows: Vec<_> = nodes.regions().into_iter().chain([GLOBAL]).map(row).collect();
    table(&["GROUP", "LEADER", "TERM", "VOTERS", "LEARNERS", "LEVEL"], &rows)
}

fn ids(ids: &[u64]) -> String {
    let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
    if ids.is_empty() { NONE.to_owned() } else { ids.join(",") }
}

/// Formats one row per group of each node.
fn members(nodes: &Nodes, all: &[NodeReport]) -> String {
    let mut rows = Vec::new();
    for name in nodes.regions().into_iter().chain([GLOBAL]) {
        for polled in all.iter().filter(|polled| name == GLOBAL || polled.node.region == name) {
            let node = &polled.node;
            let mut row =
                vec![node.id.to_string(), node.region.clone(), node.http.clone(), name.to_owned()];
            match (&polled.view, polled.group(name)) {
                _ if !is_member(polled, all) => row.extend(no_cells("not a member")),
                (Err(_), _) => row.extend(no_cells("down")),
                (Ok(_), None) => row.extend(no_cells("no cluster")),
                (Ok(_), Some(group)) => row.extend(cells(name, group, polled, all)),
            }
            rows.push(row);
        }
    }

    let titles = [
        "NODE", "REGION", "HTTP", "GROUP", "HEALTH", "ROLE", "LEADER", "TERM", "LOG", "APPLIED",
        "LAG", "DIGEST",
    ];
    table(&titles, &rows)
}

fn cells(name: &str, group: &GroupView, polled: &NodeReport, all: &[NodeReport]) -> [String; 8] {
    [
        if group.leader.is_some() { "ok" } else { "no leader" }.to_owned(),
        role(group.role).to_owned(),
        cell(group.leader),
        group.term.to_string(),
        group.last_log_index.to_string(),
        group.applied_index.to_string(),
        lag(name, polled, all).to_string(),
        group.digest.clone(),
    ]
}

fn no_cells(health: &str) -> [String; 8] {
    [health, NONE, NONE, NONE, NONE, NONE, NONE, NONE].map(str::to_owned)
}

/// Lists the members that do not respond.
fn unreachable(all: &[NodeReport]) -> String {
    let why = |polled: &NodeReport| {
        let why = polled.view.as_ref().err()?;
        Some(format!("node {} is unreachable at {}: {why}\n", polled.node.id, polled.node.http))
    };
    let lines: String =
        all.iter().filter(|polled| is_member(polled, all)).filter_map(why).collect();
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}

/// Lists the nodes that accept plain text from other machines.
fn insecure(all: &[NodeReport]) -> String {
    let line = |polled: &NodeReport| {
        let ports = polled.view.as_ref().ok()?.insecure.iter().map(|port| match port {
            Port::Http => "clients",
            Port::Peer => "nodes",
        });
        let ports: Vec<&str> = ports.collect();
        let who = ports.join(" and ");
        (!ports.is_empty())
            .then(|| format!("node {} accepts plain text from {who}: --insecure\n", polled.node.id))
    };
    let lines: String = all.iter().filter_map(line).collect();
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}

/// Returns a node's lag in entries, according to its leader or else to itself.
fn lag(name: &str, polled: &NodeReport, all: &[NodeReport]) -> u64 {
    let leader = all.iter().find(|other| other.leads(name)).and_then(|leader| leader.group(name));
    let follower = leader.and_then(|group| group.followers.get(&polled.node.id));
    follower
        .map(|follower| follower.lag)
        .or(polled.group(name).map(|group| group.lag))
        .unwrap_or_default()
}

fn role(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
        Role::Stopped => "stopped",
    }
}
