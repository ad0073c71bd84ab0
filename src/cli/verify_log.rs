//! The `log dump` and `verify-log` commands, which read the log of a stopped node.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use ratequeue_raft::Replay;
use ratequeue_storage::{DataDir, GroupName, StateOptions, StateStore, keys};
use serde::Serialize;

use super::output::{cell, json, print, table, warn};
use super::resource_name;
use crate::config::GLOBAL;
use crate::exit::{Exit, Failed};
use crate::verify_log::{
    BlockDecision, Breach, BudgetDecision, Decision, DecisionKind, Report, Verifier, cost_name,
    path_name,
};

/// The log to read.
#[derive(Debug, Args)]
struct Source {
    /// Data directory of a stopped node
    #[arg(long, env = "RATEQUEUE_DATA", value_name = "DIR")]
    data: PathBuf,
    /// Read only this group, a region or global [default: both]
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// Show only this resource
    #[arg(long, value_name = "NAME", value_parser = resource_name)]
    resource: Option<String>,
}

/// Inspect the log of a stopped node
#[derive(Debug, Subcommand)]
pub enum Log {
    Dump(Dump),
}

/// Print every decision in a stopped node's log
///
/// Prints one line for each grant, queued request, lease end, rejection, pause, change of limits
/// and step of a block, as far back as the log reaches.
#[derive(Debug, Args)]
pub struct Dump {
    #[command(flatten)]
    source: Source,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

/// Verify that a stopped node's log never exceeds a limit
///
/// Replays the log as far back as it reaches. MOST is the peak usage: held at once, admitted in
/// one window, or admitted beyond a token bucket's refill, plus what blocks reserved. BOUND is the
/// highest limit that was in force. Exits with code 1 if a limit was exceeded.
#[derive(Debug, Args)]
pub struct VerifyLog {
    #[command(flatten)]
    source: Source,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The result for one group.
#[derive(Debug, Serialize)]
struct Verdict {
    group: String,
    /// The first entry replayed.
    first_index: u64,
    /// The entry after the last one replayed.
    next_index: u64,
    decisions: u64,
    limits: Vec<Report>,
    breaches: u64,
    first_breaches: Vec<Breach>,
}

impl Source {
    /// Verifies the selected groups, and passes each selected decision to `each`.
    fn read(&self, mut each: impl FnMut(&Decision)) -> Result<Vec<Verdict>, Failed> {
        let Stopped { data, groups, store, .. } = Stopped::open(&self.data)?;
        if let Some(group) = self.group.as_ref().filter(|group| !groups.contains(group)) {
            let text =
                format!("the node is not in the group {group}: it is in {}", groups.join(" and "));
            return Err(Failed::new(Exit::Usage, text));
        }

        let meant =
            groups.iter().filter(|group| self.group.as_ref().is_none_or(|one| one == *group));
        meant.map(|group| self.verify(&data, &store, group, &mut each)).collect()
    }

    fn verify(
        &self,
        data: &DataDir,
        store: &StateStore,
        group: &str,
        each: &mut impl FnMut(&Decision),
    ) -> Result<Verdict, Failed> {
        let of_group = |error: ratequeue_raft::OpenError| {
            let exit = if error.is_damaged() { Exit::Data } else { Exit::Failed };
            Failed::new(exit, error.to_string())
        };
        let name = GroupName::new(group);
        let name = name.map_err(|error| Failed::new(Exit::Data, error.to_string()))?;
        let replay = Replay::open(&data.log_dir(&name), store, name.clone()).map_err(of_group)?;
        let mut replay = replay.rewind(store);
        let first_index = replay.next_index();
        let mut verifier = Verifier::new(group, replay.state());

        let is_wanted = |resource: &str| self.resource.as_ref().is_none_or(|one| one == resource);
        while let Some(replayed) = replay.step().map_err(of_group)? {
            for decision in verifier.observe(&replayed, replay.state()) {
                if is_wanted(decision.resource.as_str()) {
                    each(&decision);
                }
            }
        }

        let mut limits = verifier.reports();
        limits.retain(|report| is_wanted(&report.resource));
        let (all, first) = verifier.breaches();
        let first_breaches = first.iter().filter(|breach| is_wanted(&breach.resource));
        let of_limits: u64 = limits.iter().map(|report| report.breaches).sum();
        let of_others = first_breaches.clone().filter(|breach| breach.limit.is_none()).count();
        let breaches = if self.resource.is_some() { of_limits + of_others as u64 } else { all };
        Ok(Verdict {
            group: group.to_owned(),
            first_index,
            next_index: replay.next_index(),
            decisions: verifier.decisions(),
            limits,
            breaches,
            first_breaches: first_breaches.cloned().collect(),
        })
    }
}

/// The data directory of a stopped node.
pub struct Stopped {
    pub data: DataDir,
    /// The node's groups.
    pub groups: [String; 2],
    pub store: StateStore,
    /// The place that unreadable checkpoints were moved to, if any.
    pub moved_aside: Option<PathBuf>,
}

impl Stopped {
    /// Checks that `path` is the data directory of a node, without changing it.
    pub fn check(path: &Path) -> Result<(), Failed> {
        let usage = |text: String| Failed::new(Exit::Usage, text);
        let shown = path.display();
        if !path.is_dir() {
            return Err(usage(format!(
                "directory {shown} does not exist: pass the data directory of a node"
            )));
        }
        if !path.join(keys::FILE_IDENTITY).is_file() {
            return Err(foreign(path));
        }
        Ok(())
    }

    pub fn open(path: &Path) -> Result<Self, Failed> {
        // Check first, because opening a directory creates a lock file in it.
        Self::check(path)?;
        let shown = path.display();
        let data = DataDir::open(path).map_err(|error| of_data(&error))?;
        let identity = data.identity().ok_or_else(|| foreign(path))?;
        if data.restored().exists() {
            let text = format!("{shown}: the restore is incomplete: start the node first");
            return Err(Failed::new(Exit::Data, text));
        }
        let store = StateStore::open(data.state_dir(), StateOptions::default());
        let (store, opened) = store.map_err(|error| Failed::new(Exit::Data, error.to_string()))?;
        let groups = [identity.region, GLOBAL.to_owned()];
        Ok(Self { data, groups, store, moved_aside: opened.moved_aside })
    }
}

fn foreign(path: &Path) -> Failed {
    let text = format!("{} is not the data directory of an initialized node", path.display());
    Failed::new(Exit::Usage, text)
}

pub fn of_data(error: &ratequeue_storage::OpenError) -> Failed {
    let exit = if error.needs_operator() { Exit::Data } else { Exit::Failed };
    Failed::new(exit, error.to_string())
}

impl Log {
    pub fn run(self) -> Result<Exit, Failed> {
        match self {
            Self::Dump(dump) => dump.run(),
        }
    }
}

impl Dump {
    fn run(self) -> Result<Exit, Failed> {
        let as_json = self.json;
        self.source.read(|decision| {
            let line = if as_json {
                serde_json::to_string(decision).unwrap_or_default()
            } else {
                describe(decision)
            };
            print(&(line + "\n"));
        })?;
        Ok(Exit::Done)
    }
}

/// Formats a decision as text.
fn describe(decision: &Decision) -> String {
    let Decision { index, time_us, resource, .. } = decision;
    let mut line = format!("{index:>10}  {:>14.6} s  {resource}  ", *time_us as f64 / 1e6);
    // Writing to a string cannot fail.
    let _ = match &decision.kind {
        DecisionKind::Queued { lease, .. } => write!(line, "queued {lease}"),
        DecisionKind::Granted { lease, fencing_token, path, .. } if path.is_fast() => {
            write!(line, "granted {lease}, token {fencing_token}, {}", path_name(*path))
        }
        DecisionKind::Granted { lease, fencing_token, waited_us, .. } => {
            let waited = waited_us / 1_000;
            write!(line, "granted {lease}, token {fencing_token}, after {waited} ms")
        }
        DecisionKind::Ended { lease, state, budget: Some(budget), .. } => {
            write!(line, "{state} {lease}, budget {budget}")
        }
        DecisionKind::Ended { lease, state, spend: Some(spend), .. } => {
            write!(line, "{state} {lease}, spend {spend}")
        }
        DecisionKind::Ended { lease, state, .. } => write!(line, "{state} {lease}"),
        DecisionKind::Refused { load, budget: Some(budget) } => {
            write!(line, "refused a load of {load}, budget {budget}")
        }
        DecisionKind::Refused { load, budget: None } => write!(line, "refused a load of {load}"),
        DecisionKind::LimitsChanged { version } => {
            write!(line, "limits changed, version {version}")
        }
        DecisionKind::Deleted => write!(line, "deleted"),
        DecisionKind::Debited(to) => write!(line, "debited {}: {:?}", to.lease, to.units),
        DecisionKind::Observed(by) => write!(line, "observed by {}: {:?}", by.lease, by.units),
        DecisionKind::Deferred(late) => write!(line, "deferred {}: {:?}", late.lease, late.units),
        DecisionKind::Refunded(to) => write!(line, "refunded {}: {:?}", to.lease, to.units),
        DecisionKind::Recharged { lease, .. } => write!(line, "recharged {lease}"),
        DecisionKind::Withdrawn { lease } => write!(line, "withdrawn {lease}"),
        DecisionKind::Reported { lease, outcome, .. } => write!(line, "{outcome} {lease}"),
        DecisionKind::Paused { remaining_ms: Some(ms), cause } => {
            write!(line, "paused for {ms} ms ({cause})")
        }
        DecisionKind::Paused { remaining_ms: None, cause } => write!(line, "paused ({cause})"),
        DecisionKind::UsageWarning => write!(line, "usage warning"),
        DecisionKind::UsageSet { limit, used } => write!(line, "usage of {limit} set to {used}"),
        DecisionKind::Resumed => write!(line, "resumed"),
        DecisionKind::Paced { limit, pace: Some(pace), cause } => {
            write!(line, "pace of {limit} is {pace} ({})", cause.unwrap_or_default())
        }
        DecisionKind::Paced { limit, pace: None, .. } => {
            write!(line, "pace of {limit} is its quota")
        }
        DecisionKind::Block(step) => write!(line, "{}", describe_block(step)),
        DecisionKind::Budget(effect) => write!(line, "{}", describe_budget(effect)),
    };
    line
}

fn describe_budget(effect: &BudgetDecision) -> String {
    match effect {
        BudgetDecision::BudgetCharged { lease, units, over, .. } => {
            format!("charged for {lease}: {units:?}{}", if *over { ", over budget" } else { "" })
        }
        BudgetDecision::BudgetCorrected { lease, refunded, debited, .. } => {
            format!("corrected for {lease}: refunded {refunded:?}, debited {debited:?}")
        }
        BudgetDecision::BudgetSynced { used } => {
            let used = used.iter().map(|(limit, units)| format!(" {limit}={units}"));
            format!("budget_synced{}", used.collect::<String>())
        }
        BudgetDecision::OverBudget { entry, shadow } => {
            format!("over the {}budget {entry}", if *shadow { "shadow " } else { "" })
        }
    }
}

fn describe_block(step: &BlockDecision) -> String {
    match step {
        BlockDecision::BlockOpened { block, units, node, .. } => {
            let units: BTreeMap<_, _> =
                units.iter().map(|(cost, n)| (cost_name(cost), n)).collect();
            format!("block {block} opened by node {}: {units:?}", cell(*node))
        }
        BlockDecision::SettledLate { lease, load, .. } => {
            format!("settled {lease} late, load {}", load.total())
        }
        BlockDecision::BlockWrittenOff { block, units } => {
            format!("block {block} written off: {units:?}")
        }
        BlockDecision::BlockEnded { block, refunded } if refunded.is_empty() => {
            format!("block {block} ended")
        }
        BlockDecision::BlockEnded { block, refunded } => {
            format!("block {block} ended, refunded: {refunded:?}")
        }
    }
}

const TITLES: [&str; 8] =
    ["RESOURCE", "LIMIT", "RULE", "GRANTS", "MOST", "BOUND", "AT ENTRY", "RESULT"];
const NOTHING_CHECKED: &str = "found no decision to check. The log reaches back only to the older \
    of the last two checkpoints";

impl VerifyLog {
    pub fn run(self) -> Result<Exit, Failed> {
        let mut has_decisions = false;
        let verdicts = self.source.read(|_| has_decisions = true)?;
        if self.json {
            print(&json(&verdicts));
        } else {
            for verdict in &verdicts {
                print(&verdict.text());
            }
        }
        if !has_decisions {
            warn(NOTHING_CHECKED);
        }

        let breaches: u64 = verdicts.iter().map(|verdict| verdict.breaches).sum();
        if breaches > 0 {
            return Err(Failed::new(Exit::Failed, format!("{breaches} breaches found")));
        }
        Ok(Exit::Done)
    }
}

impl Verdict {
    fn text(&self) -> String {
        let Self { group, first_index, next_index, decisions, breaches, .. } = self;
        let row = |report: &Report| {
            let result = if report.breaches == 0 {
                "held".to_owned()
            } else {
                format!("{} breaches", report.breaches)
            };
            let numbers = [report.grants, report.most, report.bound, report.at_index];
            let [grants, most, bound, at] = numbers.map(|number| number.to_string());
            vec![
                report.resource.clone(),
                report.limit.clone(),
                report.rule.to_owned(),
                grants,
                most,
                bound,
                at,
                result,
            ]
        };

        let mut text = format!(
            "Group {group}: entries {first_index} to {next_index}, {decisions} decisions, {breaches} breaches.\n"
        );
        if !self.limits.is_empty() {
            text += &table(&TITLES, &self.limits.iter().map(row).collect::<Vec<_>>());
        }
        for Breach { index, resource, limit, detail } in &self.first_breaches {
            let limit = limit.as_ref().map_or(String::new(), |limit| format!(" {limit}"));
            text += &format!("entry {index}: {resource}{limit}: {detail}\n");
        }
        text
    }
}
