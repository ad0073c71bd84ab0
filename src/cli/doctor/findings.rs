//! The checks of `ratequeue doctor`.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_api::ErrorCode;
use ratequeue_api::client::ClientError;
use ratequeue_api::cluster::{
    ClusterView, GroupView, NodeHealth, NodeReport, NodeView, NodesView, Notice, RoomView,
};
use ratequeue_limiter::LEVEL_SERVED_MIN;

use super::finding::Finding;
use super::{health, voters};
use crate::cli::cluster::PollError;
use crate::cluster::advice::{Recovery, WHOLE_RESTORE};
use crate::config::GLOBAL;
use crate::node::health::Cause;
use crate::telemetry::notices;

/// Every acquire waits for an fsync, so clients notice anything slower.
const FSYNC_SLOW_US: u64 = 5_000;
/// A member that lags by more entries was down or is too slow.
const LAG_MAX: u64 = 10_000;
/// A larger clock skew suggests that NTP is not running.
const CLOCKS_MS: u64 = 5_000;

/// Everything collected about one node.
#[derive(Debug)]
pub struct NodeProbe {
    pub node: NodeView,
    /// Its view of the cluster, or why it did not respond.
    pub view: Result<ClusterView, PollError>,
    /// Its own report, and its view of its peers.
    pub seen: Result<NodesView, NoReport>,
    /// `None` if it did not respond.
    pub health: Option<NodeHealth>,
    /// Its warnings about bounds and expiries in the cluster.
    pub notices: Vec<Notice>,
    /// When it responded, in Unix milliseconds on the local clock.
    pub polled_at_ms: u64,
}

/// The reason why a node's report is missing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum NoReport {
    /// The node did not respond at all.
    Unreachable,
    /// The API key lacks the permission.
    Forbidden,
    Failed(String),
}

impl NoReport {
    pub fn of(error: &ClientError) -> Self {
        match error.code() {
            Some(ErrorCode::Forbidden) => Self::Forbidden,
            _ => Self::Failed(error.to_string()),
        }
    }
}

impl NodeProbe {
    /// Returns true if the node runs, but has not joined a cluster.
    fn is_empty(&self) -> bool {
        self.view.as_ref().is_ok_and(|view| view.cluster_id.is_none())
    }

    fn has(&self, cause: Cause) -> bool {
        self.health.as_ref().is_some_and(|health| cause.is_among(&health.problems))
    }

    /// Returns true if this node has failed to reach another one over the peer link.
    fn misses(&self, other: &Self) -> bool {
        let mut standings = self.seen.iter().flat_map(|seen| &seen.items);
        standings.any(|standing| standing.node == other.node.id && !standing.reachable)
    }

    /// Returns the node's own report.
    fn report(&self) -> Option<&NodeReport> {
        let items = &self.seen.as_ref().ok()?.items;
        items.iter().find(|standing| standing.node == self.node.id)?.report.as_ref()
    }
}

/// Runs all checks. Each yields its problems, or one passing result.
pub fn findings(probes: &[NodeProbe]) -> Vec<Finding> {
    let views: Vec<&ClusterView> =
        probes.iter().filter_map(|probe| probe.view.as_ref().ok()).collect();
    let states = group_states(&views);
    let mut found = nodes(probes, &states);
    found.extend(unhealthy(probes, "nodes"));
    if !views.is_empty() && views.iter().all(|view| view.cluster_id.is_none()) {
        let advice = "run `ratequeue cluster init --cluster FILE`, or start the nodes with --form";
        found.push(Finding::bad("cluster", "the cluster is not bootstrapped".to_owned(), advice));
        return found;
    }

    found.extend(groups(&states, probes));
    if let Some(GroupState { view: global, .. }) = states.get(GLOBAL) {
        let nodes = probes.iter().map(|probe| &probe.node);
        let members: Vec<_> = nodes.filter(|node| is_member(global, node.id)).collect();
        // A cluster file may list only some of the members.
        if !members.is_empty() && members.len() == global.voters.len() + global.learners.len() {
            found.extend(voters::check(global, &members));
        }
    }
    let reports: Vec<(u64, &NodeReport)> = probes
        .iter()
        .filter_map(|probe| probe.report().map(|report| (probe.node.id, report)))
        .collect();
    let checks = [
        ("links", links(probes), "all running nodes reach each other"),
        ("versions", versions(probes, &reports), "all nodes run the same version"),
        ("disks", disks(probes), "fast, with enough free space"),
        ("open files", files(&reports), "well below the limit"),
        ("clocks", clocks(probes), "in sync"),
        ("certificates", certificates(&views, &reports), "none expires soon"),
    ];
    let names = checks.each_ref().map(|(about, ..)| *about);
    for (about, of, healthy) in checks {
        if of.is_empty() && !reports.is_empty() {
            found.push(Finding::ok(about, healthy.to_owned()));
        }
        found.extend(of);
    }
    // The node that reaches the most regions has the longest list.
    let known = probes.iter().map(|probe| &probe.notices).max_by_key(|notices| notices.len());
    found.extend(known.into_iter().flatten().filter_map(health::notice));
    found.extend(skipped(probes, &names));
    found
}

/// Lists the checks that could not run for reachable nodes, once for each reason.
fn skipped(probes: &[NodeProbe], checks: &[&str]) -> Vec<Finding> {
    let mut reasons: BTreeMap<&NoReport, Vec<u64>> = BTreeMap::new();
    for probe in probes {
        if let (Ok(_), Err(why)) = (&probe.view, &probe.seen) {
            reasons.entry(why).or_default().push(probe.node.id);
        }
    }
    let finding = |(why, ids): (&NoReport, Vec<u64>)| {
        let (why, advice) = match why {
            NoReport::Unreachable => return None,
            NoReport::Forbidden => {
                ("the API key lacks permission", "use a key that also has the `read` scope")
            }
            NoReport::Failed(error) => (error.as_str(), "retry, or check their logs"),
        };
        let text = format!("could not check {} on nodes {ids:?}: {why}", checks.join(", "));
        Some(Finding::warning("skipped", text, advice))
    };
    reasons.into_iter().filter_map(finding).collect()
}

fn unhealthy(probes: &[NodeProbe], about: &'static str) -> Vec<Finding> {
    let reports = probes.iter().filter_map(|probe| probe.health.as_ref());
    reports.flat_map(|report| health::problems(report, about)).collect()
}

fn is_member(group: &GroupView, id: u64) -> bool {
    group.voters.contains(&id) || group.learners.contains(&id)
}

fn nodes(probes: &[NodeProbe], groups: &BTreeMap<&str, GroupState<'_>>) -> Vec<Finding> {
    let unreachable = |probe: &NodeProbe| {
        let (id, region) = (probe.node.id, &probe.node.region);
        let (found, first) = match &probe.view {
            Err(why) => (
                format!("node {id} is unreachable at {}: {why}", probe.node.http),
                "start the node or check its log",
            ),
            Ok(_) if probe.is_empty() && groups.values().any(|of| is_member(of.view, id)) => (
                format!("node {id} is a member of the cluster, but its data directory is empty"),
                "check that it was started with the right --data, and that the volume is mounted",
            ),
            Ok(_) => return None,
        };
        // A membership change needs a quorum, so the remedy depends on what else is down.
        let remedy = if groups.is_empty() {
            format!(". If most nodes have lost their data, {WHOLE_RESTORE}")
        } else if groups.values().any(GroupState::lacks_quorum) {
            String::new()
        } else if groups.get(GLOBAL).is_some_and(|global| !is_member(global.view, id)) {
            ". It is not a member, so if it was removed, delete it from the cluster file".to_owned()
        } else if groups.contains_key(region.as_str()) {
            format!(
                ". If its data is lost, run `ratequeue cluster replace-node --id {id} --with NEW`"
            )
        } else {
            format!(
                ". If all of region {region} is lost for good, {}. To give up the region's resources and usage instead, run `ratequeue cluster remove-node --id {id} --shrink --discard-usage`",
                recovery(region, groups, probes)
            )
        };
        Some(Finding::bad("nodes", found, format!("{first}{remedy}")))
    };
    let unreachable: Vec<Finding> = probes.iter().filter_map(unreachable).collect();
    if !unreachable.is_empty() {
        return unreachable;
    }
    vec![Finding::ok("nodes", format!("{0} of {0} reachable", probes.len()))]
}

/// Returns the procedure for a group that has lost its majority.
fn recovery(group: &str, states: &BTreeMap<&str, GroupState<'_>>, probes: &[NodeProbe]) -> String {
    let global = states.get(GLOBAL).filter(|global| group != GLOBAL && !global.lacks_quorum());
    let Some(GroupState { view, .. }) = global else { return WHOLE_RESTORE.to_owned() };
    let nodes = probes.iter().map(|probe| &probe.node).filter(|node| node.region == group);
    let nodes = nodes.map(|node| node.id).collect();
    Recovery::choose(view.feature_level, &view.voters, &nodes).advice(group)
}

/// A group as its best-informed member sees it.
struct GroupState<'a> {
    view: &'a GroupView,
    /// The voters that responded as members. A node that has lost its data is none.
    reachable: usize,
}

impl GroupState<'_> {
    fn majority(&self) -> usize {
        self.view.voters.len() / 2 + 1
    }

    fn lacks_quorum(&self) -> bool {
        self.view.leader.is_none() && self.reachable < self.majority()
    }
}

/// Returns each group that a node reports, using the view with the latest term.
fn group_states<'a>(views: &[&'a ClusterView]) -> BTreeMap<&'a str, GroupState<'a>> {
    let mut latest: BTreeMap<&str, &GroupView> = BTreeMap::new();
    for (name, group) in views.iter().flat_map(|view| &view.groups) {
        let known = latest.entry(name).or_insert(group);
        let rank = |group: &GroupView| (group.term, group.followers.len(), group.leader);
        if rank(group) > rank(known) {
            *known = group;
        }
    }
    let state = |(name, view): (&'a str, &'a GroupView)| {
        let is_voter = |node: &&&ClusterView| {
            node.groups.contains_key(name) && view.voters.contains(&node.node)
        };
        (name, GroupState { view, reachable: views.iter().filter(is_voter).count() })
    };
    latest.into_iter().map(state).collect()
}

fn groups(states: &BTreeMap<&str, GroupState<'_>>, probes: &[NodeProbe]) -> Vec<Finding> {
    let mut found = Vec::new();
    for (name, state) in states {
        let (about, group) = ("groups", state.view);
        let (voters, majority) = (group.voters.len(), state.majority());
        // A voter that responds to this command, but not to the leader, cannot help to commit.
        let leader = probes.iter().find(|it| group.leader == Some(it.node.id));
        let is_voter = |it: &&NodeProbe| {
            group.voters.contains(&it.node.id)
                && it.view.as_ref().is_ok_and(|view| view.groups.contains_key(*name))
        };
        let (cut_off, linked): (Vec<_>, Vec<_>) =
            probes.iter().filter(is_voter).partition(|it| leader.is_some_and(|of| of.misses(it)));
        let reachable = state.reachable.saturating_sub(cut_off.len());
        let hung = linked.iter().filter(|it| it.has(Cause::DiskHung)).count();
        let spare = reachable.saturating_sub(majority + hung);
        found.push(match group.leader {
            None => Finding::bad(
                about,
                format!("{name} has no leader: {reachable} of {voters} voters are reachable"),
                if state.lacks_quorum() {
                    format!("restart nodes: a quorum needs {majority}. If they are lost for good, {}", recovery(name, states, probes))
                } else {
                    "wait for the election. If it does not end, check the links and the nodes' logs".to_owned()
                },
            ),
            Some(leader) if reachable < majority + hung && hung > 0 => Finding::bad(
                about,
                format!("{name} cannot commit: leader {leader}, but {hung} of {reachable} reachable voters have a hung disk"),
                format!("repair the disks: a quorum needs {majority}"),
            ),
            Some(leader) if hung > 0 => Finding::warning(
                about,
                format!("{name}: leader {leader}, {} of {voters} voters can write, tolerates {spare} more down", reachable - hung),
                "repair or replace the other nodes",
            ),
            Some(leader) if reachable < voters => Finding::warning(
                about,
                format!("{name}: leader {leader}, {reachable} of {voters} voters reachable, tolerates {spare} more down"),
                if cut_off.is_empty() { "restart or replace the missing nodes" } else { "restore the leader's links to the other voters" },
            ),
            Some(leader) if voters == 1 => {
                Finding::ok(about, format!("{name}: leader {leader}, the only voter"))
            }
            Some(leader) => Finding::ok(
                about,
                format!("{name}: leader {leader}, {voters} voters, tolerates {spare} down"),
            ),
        });
        let behind = group.followers.iter().filter(|(_, follower)| follower.lag > LAG_MAX);
        found.extend(behind.map(|(id, follower)| {
            let text = format!("{name}: node {id} is {} entries behind", follower.lag);
            Finding::warning(
                about,
                text,
                "it catches up automatically unless its disk or network is too slow",
            )
        }));
    }
    found
}

/// Finds nodes that respond to this command but reach each other badly or not at all.
fn links(probes: &[NodeProbe]) -> Vec<Finding> {
    let responds = |id: u64| {
        let mut same = probes.iter().filter(|other| other.node.id == id);
        same.any(|other| other.view.is_ok() && !other.is_empty())
    };
    let mut found = unhealthy(probes, "links");
    let views =
        probes.iter().filter_map(|it| Some((it.node.region.as_str(), it.view.as_ref().ok()?)));
    found.extend(health::round_trips(views));
    // A node that has not joined a cluster has no peer link.
    for probe in probes.iter().filter(|probe| !probe.is_empty()) {
        let standings = probe.seen.iter().flat_map(|seen| &seen.items);
        for other in standings.filter(|other| !other.reachable && responds(other.node)) {
            let why = other.error.as_deref().unwrap_or("no response");
            let text = format!(
                "node {} cannot reach node {} at {}: {why}",
                probe.node.id, other.node, other.peer
            );
            let advice = "open the peer port between the machines, and check the addresses in the cluster file";
            found.push(Finding::bad("links", text, advice));
        }
    }
    found
}

fn versions(probes: &[NodeProbe], reports: &[(u64, &NodeReport)]) -> Vec<Finding> {
    let too_old = reports.iter().filter(|(_, report)| report.feature_level_max < LEVEL_SERVED_MIN);
    let too_old: Vec<_> = too_old.map(|(id, _)| *id).collect();
    if !too_old.is_empty() {
        let text = format!("nodes {too_old:?} are too old for a rolling upgrade to this version");
        let advice = "stop all nodes, and start each with this version";
        return vec![Finding::bad("versions", text, advice)];
    }
    let groups = probes.iter().flat_map(|probe| &probe.view).flat_map(|view| view.groups.values());
    if let Some(level) = groups.map(|it| it.feature_level).max().filter(|it| *it < LEVEL_SERVED_MIN)
    {
        let text =
            format!("the cluster serves no clients, because it is still at feature level {level}");
        let advice = "start every node with this version, and replace or remove a lost one";
        return vec![Finding::bad("versions", text, advice)];
    }

    let mut running: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for (id, report) in reports {
        running.entry(&report.version).or_default().push(*id);
    }
    if running.len() < 2 {
        return Vec::new();
    }
    let text: Vec<String> =
        running.iter().map(|(version, ids)| format!("{version} on {ids:?}")).collect();
    let advice = "finish the upgrade: new features stay off until all nodes are upgraded";
    vec![Finding::warning("versions", text.join(", "), advice)]
}

fn disks(probes: &[NodeProbe]) -> Vec<Finding> {
    let mut found = unhealthy(probes, "disks");
    for probe in probes {
        let (id, Some(report)) = (probe.node.id, probe.report()) else { continue };
        if let Some(disk) = &report.disk {
            let free = disk.free_bytes >> 20;
            let text = format!(
                "node {id} has {free} MiB free, with a reserve of {} MiB",
                disk.reserve_bytes >> 20
            );
            let advice =
                "free up space or enlarge the disk: below its reserve a node rejects new work";
            if disk.room != RoomView::Enough {
                found.push(Finding::bad("disks", text, advice));
            } else if disk.free_bytes < disk.reserve_bytes.saturating_mul(2) {
                found.push(Finding::warning("disks", text, advice));
            }
        }

        let since_start = report.groups.values().filter_map(|group| group.fsync_us).max();
        let recent = probe.health.as_ref().map(|health| health.sync_us).or(since_start);
        let is_reported = probe.has(Cause::DiskHung) || probe.has(Cause::DiskSlow);
        if let Some(us) = recent.filter(|us| *us > FSYNC_SLOW_US && !is_reported) {
            let text = format!("node {id} takes {} ms to fsync its log", us / 1000);
            let (_, advice) = health::heading_and_advice(Cause::DiskSlow);
            found.push(Finding::warning("disks", text, advice));
        }
    }
    found
}

fn files(reports: &[(u64, &NodeReport)]) -> Vec<Finding> {
    let full = reports.iter().filter_map(|(id, report)| {
        let files = report.files.filter(|files| files.open > files.max / 5 * 4)?;
        let text = format!("node {id} has {} of {} files open", files.open, files.max);
        let advice =
            "raise the limit (LimitNOFILE, ulimit -n), or look for clients that leak connections";
        Some(Finding::warning("open files", text, advice))
    });
    full.collect()
}

fn clocks(probes: &[NodeProbe]) -> Vec<Finding> {
    let ahead = |probe: &NodeProbe| {
        let now_ms = i64::try_from(probe.report()?.now_ms?).ok()?;
        Some((now_ms.saturating_sub_unsigned(probe.polled_at_ms), probe.node.id))
    };
    let clocks: BTreeSet<(i64, u64)> = probes.iter().filter_map(ahead).collect();
    let (Some((slow, behind)), Some((fast, first))) = (clocks.first(), clocks.last()) else {
        return Vec::new();
    };
    let apart_ms = fast.abs_diff(*slow);
    if apart_ms <= CLOCKS_MS {
        return Vec::new();
    }
    let text = format!("node {first} is {} s ahead of node {behind}", apart_ms / 1000);
    let advice =
        "enable NTP: API keys and certificates expire by the wall clock (limits do not use it)";
    vec![Finding::warning("clocks", text, advice)]
}

fn certificates(views: &[&ClusterView], reports: &[(u64, &NodeReport)]) -> Vec<Finding> {
    let mut found = Vec::new();
    for (id, report) in reports {
        let Some((ends_ms, now_ms)) = report.certificate_ends_ms.zip(report.now_ms) else {
            continue;
        };
        let finding = if ends_ms <= now_ms { Finding::bad } else { Finding::warning };
        let notice = notices::of_certificate(*id, ends_ms, now_ms);
        found.extend(notice.map(|it| finding("certificates", it.detail, it.advice)));
    }

    let open = views.iter().filter(|view| !view.insecure.is_empty()).map(|view| view.node);
    let open: Vec<u64> = open.collect();
    if !open.is_empty() {
        let text = format!("nodes {open:?} accept plain text from other machines");
        let advice = "configure certificates with --certs, then remove --insecure";
        found.push(Finding::warning("certificates", text, advice));
    }
    found
}
