//! Golden scripts: one scenario per file, in `tests/golden/<area>/<scenario>`. The language is
//! described in `language/mod.rs`. `UPDATE_GOLDENFILES=1` writes the limiter's actual output into
//! the files, so that it can be reviewed as a diff.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use goldenscript::ArgumentConsumer;
use ratequeue_limiter::{
    Acquire, Adopt, Applied, Call, Cancel, Command, Detach, End, Extend, Keepalive, LEVEL_MAX,
    LaneUsage, LeaseId, LogTime, Outcome, PauseChange, Phase, Reattach, Recharge, Refusal, Release,
    Reply, RequestId, ResourceName, ResourceView, SyncBlocks, Withdraw,
};

use crate::language::fast::{self, Holders, ReportArgs};
use crate::language::{self, Result, print};
use crate::twins::Twins;

/// The maximum number of outcomes that are listed for one entry. More are only counted.
const OUTCOMES_LISTED_MAX: usize = 12;
/// The maximum number of reports that `sync` applies before it fails.
const REPORTS_MAX: usize = 5;
/// The expected number of scripts, so that a missing script fails the test.
const SCRIPTS: usize = 391;

/// The runner of one script.
struct Script {
    /// The limiter's state, in three copies that are compared after each entry.
    twins: Twins,
    /// The log time of the next entry. The script command `at` sets it.
    stamp: LogTime,
    labels: print::Labels,
    /// The lease of each request key.
    keys: BTreeMap<String, LeaseId>,
    /// The commands between `begin` and `commit`, each with its label in the output.
    batch: Option<Vec<(String, Command)>>,
    /// A counter for the request ids that a script leaves out.
    serial: u64,
    /// The block holders, which make fast grants.
    holders: Holders,
    /// The reports that holders have built, by label.
    reports: BTreeMap<String, SyncBlocks>,
}

impl Script {
    fn new() -> Self {
        Self {
            twins: Twins::at_level(LEVEL_MAX),
            stamp: LogTime(0),
            labels: print::Labels::default(),
            keys: BTreeMap::new(),
            batch: None,
            serial: 0,
            holders: Holders::default(),
            reports: BTreeMap::new(),
        }
    }

    /// Applies a command as one entry, or adds it to the entry that is being built. `subject` is
    /// the command's label in the output.
    fn submit(&mut self, subject: String, command: Command) -> Result<String> {
        if let Some(batch) = &mut self.batch {
            batch.push((subject, command));
            return Ok(String::new());
        }
        self.apply(vec![(subject, command)])
    }

    /// Applies labelled commands as one log entry, and returns the formatted result.
    fn apply(&mut self, entry: Vec<(String, Command)>) -> Result<String> {
        let (subjects, commands): (Vec<_>, Vec<_>) = entry.into_iter().unzip();
        let applied = self.twins.apply(self.stamp, commands)?;
        for (subject, outcome) in subjects.iter().zip(&applied.outcomes) {
            if let Ok(Reply::Acquired(view)) = outcome {
                self.labels.name(view.id, subject);
                self.keys.insert(subject.clone(), view.id);
            }
        }
        Ok(self.format_entry(&subjects, &applied))
    }

    /// Formats an entry's outcomes and events.
    fn format_entry(&self, subjects: &[String], applied: &Applied) -> String {
        let mut lines = Vec::new();
        if applied.outcomes.len() <= OUTCOMES_LISTED_MAX {
            for (subject, outcome) in subjects.iter().zip(&applied.outcomes) {
                lines.push(format!("{subject}: {}", print::outcome(outcome)));
            }
        } else {
            let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
            for outcome in &applied.outcomes {
                *counts.entry(outcome_kind(outcome)).or_default() += 1;
            }
            lines.extend(counts.iter().map(|(kind, n)| format!("{n} times {kind}")));
        }
        lines.extend(self.labels.events(&applied.events));
        lines.join("\n")
    }

    fn lease(&self, key: &str) -> Result<LeaseId> {
        Ok(*self.keys.get(key).ok_or_else(|| format!("no lease has the key {key}"))?)
    }

    /// Consumes the remaining positional arguments as request keys, and returns their leases.
    fn leases(&self, args: &mut ArgumentConsumer<'_>) -> Result<Vec<LeaseId>> {
        args.rest_pos().iter().map(|arg| self.lease(&arg.value)).collect()
    }

    /// Consumes the next positional argument as a request key, and returns it with its lease.
    fn next_lease(&self, args: &mut ArgumentConsumer<'_>) -> Result<(String, LeaseId)> {
        let key = args.next_pos().ok_or("missing lease key")?.value.clone();
        Ok((key.clone(), self.lease(&key)?))
    }

    /// Parses a script command that becomes a log command. Returns `None` for any other `name`.
    fn parse_command(
        &mut self,
        name: &str,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<Option<(String, Command)>> {
        self.serial += 1;
        if let Some(parsed) = resource_command(name, args, self.serial)? {
            return Ok(Some(parsed));
        }
        if let Some(parsed) = self.lease_command(name, args)? {
            return Ok(Some(parsed));
        }

        Ok(Some(match name {
            "raise" => {
                let level = u32::try_from(language::next_number(args)?)?;
                ("raise".to_owned(), Command::RaiseLevel(level))
            }
            "acquire" => {
                let acquire = language::acquire(args, self.serial)?;
                (acquire.request.to_string(), Command::Acquire(acquire))
            }
            "call" => {
                let call = args.lookup("call").map_or(Ok(1), |arg| arg.value.parse())?;
                let acquire = language::acquire(args, self.serial)?;
                (acquire.request.to_string(), Command::Call(Call::new(acquire, call)))
            }
            "withdraw" => {
                let is_shared = args.lookup_parse("shared")?.unwrap_or_default();
                let acquire = language::acquire(args, self.serial)?;
                let subject = format!("withdraw {}", acquire.request);
                (subject, Command::Withdraw(Box::new(Withdraw { acquire, is_shared })))
            }
            "tick" => ("tick".to_owned(), Command::Tick),
            "period" => {
                ("period".to_owned(), Command::BeginPeriod(language::sharing::begin_period(args)?))
            }
            "open" => (name.to_owned(), Command::SyncBlocks(self.holders.open(self.stamp, args)?)),
            "close" => (name.to_owned(), Command::SyncBlocks(fast::close(args)?)),
            "deliver" => {
                let label = &args.next_pos().ok_or("missing report label")?.value;
                let sync = self.reports.get(label).ok_or("no such report")?.clone();
                (format!("deliver {label}"), Command::SyncBlocks(sync))
            }
            "api_key" => {
                let (subject, change) = language::api_key::change(args, self.serial)?;
                (subject, Command::ChangeKey(change))
            }
            _ => return Ok(None),
        }))
    }

    /// Parses a command on a lease. Returns `None` for any other `name`.
    fn lease_command(
        &self,
        name: &str,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<Option<(String, Command)>> {
        Ok(Some(match name {
            "attend" => {
                let (key, lease) = self.next_lease(args)?;
                (
                    format!("attend {key}"),
                    Command::Reattach(Reattach { lease, call: language::next_number(args)? }),
                )
            }
            "detach" | "forsake" => {
                let (key, lease) = self.next_lease(args)?;
                let calls = vec![(lease, language::next_number(args)?)];
                (
                    format!("{name} {key}"),
                    Command::Detach(Detach { calls, for_good: name == "forsake" }),
                )
            }
            "release" => {
                let (key, lease) = self.next_lease(args)?;
                (
                    format!("release {key}"),
                    Command::Release(Release {
                        feedback: language::feedback(args)?,
                        billed: language::billing::billed(args)?,
                        counted: language::billing::counted(args)?,
                        counted_window_ms: args.lookup_parse("counted_window_ms")?,
                        details: language::billing::details(args)?,
                        basis: language::billing::basis(args)?,
                        if_waiting: args.lookup_parse("if_waiting")?.unwrap_or_default(),
                        ..Release::new(lease, language::used(args)?)
                    }),
                )
            }
            "extend" => {
                let (key, lease) = self.next_lease(args)?;
                (
                    format!("extend {key}"),
                    Command::Extend(Extend {
                        used: language::used(args)?,
                        feedback: language::feedback(args)?,
                        ..Extend::new(lease, language::ttl(args)?)
                    }),
                )
            }
            "adopt" => {
                let (key, mut lease) = self.next_lease(args)?;
                // `forged=true` flips a bit of the tag, so that the id matches no real permit.
                lease.tag ^= u32::from(args.lookup_parse("forged")?.unwrap_or(false));
                (format!("adopt {key}"), Command::Adopt(Adopt { lease, owner: fast::owner(args)? }))
            }
            "recharge" => {
                let (key, lease) = self.next_lease(args)?;
                (format!("recharge {key}"), Command::Recharge(Recharge { lease }))
            }
            "keepalive" => {
                (name.to_owned(), Command::Keepalive(Keepalive { leases: self.leases(args)? }))
            }
            "cancel" => (name.to_owned(), Command::Cancel(Cancel { leases: self.leases(args)? })),
            _ => return Ok(None),
        }))
    }

    /// `crowd NAME N [arguments of acquire]`: N acquires in one entry, with the keys `<key>1`,
    /// `<key>2`, ... With `spread=true`, they go to the resources `NAME1`, `NAME2`, ...
    fn crowd(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let is_spread = args.lookup_parse("spread")?.unwrap_or(false);
        let mut first = language::acquire(args, 0)?;
        let count: u64 = args.next_pos().ok_or("missing count")?.parse()?;
        let (key, name) = (first.request.to_string(), first.resource.clone());
        let mut entry = Vec::new();
        for n in 1..=count {
            first.request = RequestId::new(&format!("{key}{n}"))?;
            if is_spread {
                first.resource = ResourceName::new(&format!("{name}{n}"))?;
            }
            entry.push((first.request.to_string(), Command::Acquire(Acquire::clone(&first))));
        }
        self.apply(entry)
    }

    /// Requests a permit from a block holder. A second lease with the same key is labelled `key'`.
    fn fast(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        self.serial += 1;
        let replica = (&self.twins.state, self.stamp);
        Ok(match self.holders.grant(replica, args, self.serial)? {
            (key, Ok(view)) => {
                self.labels.name(view.id, &key);
                let label = self.labels.of(view.id);
                self.keys.insert(label.to_owned(), view.id);
                format!("{label}: {}; {}", print::lease(&view), print::request_summary(&view))
            }
            (key, Err(miss)) => format!("{key}: missed, {miss:?}"),
        })
    }

    /// Applies a holder's reports until it has nothing left to report.
    fn sync(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let (report_args, mut lines) = (ReportArgs::parse(args)?, Vec::new());
        for _ in 0..REPORTS_MAX {
            let sync = self.holders.report((&self.twins.state, self.stamp), &report_args);
            if sync.items() == 0 {
                return Ok(if lines.is_empty() {
                    "no report".to_owned()
                } else {
                    lines.join("\n")
                });
            }
            lines.push(self.apply(vec![(fast::summary(&sync), Command::SyncBlocks(sync))])?);
        }
        Err(format!("the holder never stops reporting:\n{}", lines.join("\n")).into())
    }

    /// Builds the next report of a holder, for `deliver`.
    fn build_report(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let sync = self.holders.report((&self.twins.state, self.stamp), &ReportArgs::parse(args)?);
        let label = args.next_pos().ok_or("missing report label")?.value.clone();
        let line = format!("{label}: {}", fast::summary(&sync));
        self.reports.insert(label, sync);
        Ok(line)
    }

    /// Runs the script commands that only read the state.
    #[expect(clippy::too_many_lines, reason = "one arm for each script command")]
    fn query(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let state = &mut self.twins.state;
        let mut resource = || language::resource(args);

        Ok(match name {
            "get" => state
                .resource_at(&resource()?, self.stamp)
                .map_or("none".to_owned(), |view| print::resource(&view)),
            "list" => {
                let views = state.resources(Bound::Unbounded, 100);
                views.iter().map(|view| view.name.as_str()).collect::<Vec<_>>().join(" ")
            }
            "claims" => {
                let claims: Vec<_> = state.claims(None, 100).iter().map(print::claim).collect();
                if claims.is_empty() { "no claims".to_owned() } else { claims.join("\n") }
            }
            "route" => state
                .prefix_claim(&resource()?)
                .map_or("none".to_owned(), |claim| print::claim(&claim)),
            "templates" => {
                let line = |view: &ResourceView| {
                    let pattern = view.pattern.as_ref().unwrap();
                    format!("{} for {pattern}: {} instances", view.name, state.instances(pattern))
                };
                let lines: Vec<_> = state.templates(None, 100).iter().map(line).collect();
                format!("{} resources\n{}", state.resources_len(), lines.join("\n"))
            }
            "lanes" => {
                let line = |LaneUsage { name, weight, queue_depth, held }| {
                    format!("{name}: weight {weight}, waiting {queue_depth}, held {held}")
                };
                let lines: Vec<_> =
                    state.lane_usage(&resource()?, 10).into_iter().map(line).collect();
                if lines.is_empty() { "no lanes".to_owned() } else { lines.join("\n") }
            }
            "parts" => {
                let (name, lane) = (resource()?, language::sharing::lane(args)?);
                let limits =
                    state.lane_limits(&name, &lane.ok_or("missing argument: lane")?, self.stamp);
                limits.map_or("none".to_owned(), |limits| print::lane_limits(&limits))
            }
            "blockers" => {
                let (name, key) = (resource()?, &args.next_pos().ok_or("missing lease key")?.value);
                let lease = *self.keys.get(key).ok_or("no such lease")?;
                let blocked = match state.lease(lease, self.stamp).map(|view| view.phase) {
                    Some(Phase::Ended(End {
                        refusal: Some(Refusal::WaitTimeout(blocked_by)),
                        ..
                    })) => Some(blocked_by),
                    _ => state.blockers(&name, lease, self.stamp),
                };
                format!(
                    "{key}: {}",
                    blocked.map_or("none".to_owned(), |blocked_by| print::blockers(&blocked_by))
                )
            }
            "api_keys" => {
                let keys: Vec<_> =
                    state.api_keys(None, 100).iter().map(language::api_key::format_key).collect();
                if keys.is_empty() { "no API keys".to_owned() } else { keys.join("\n") }
            }
            "show" => state
                .usage(&resource()?, self.stamp)
                .map_or("none".to_owned(), |usage| print::usage(&usage)),
            "queue" | "held" => {
                let (name, resource) = (name, resource()?);
                let views = match name {
                    "queue" => state.waiting(&resource, None, 100, self.stamp),
                    _ => state.held(&resource, None, 100, self.stamp),
                };
                let labels = views.iter().flatten().map(|view| self.labels.of(view.id));
                let labels: Vec<_> = labels.collect();
                format!(
                    "{name}: {}",
                    if labels.is_empty() { "nobody".to_owned() } else { labels.join(" ") }
                )
            }
            "lease" => {
                let key = args.next_pos().ok_or("missing lease key")?.value.clone();
                let view = state.lease(*self.keys.get(&key).ok_or("no such lease")?, self.stamp);
                let text = view.map_or("none".to_owned(), |v| {
                    format!("{}; {}", print::lease(&v), print::request_summary(&v))
                });
                format!("{key}: {text}")
            }
            "age" => {
                let key = &args.next_pos().ok_or("missing lease key")?.value;
                let view = state.lease(*self.keys.get(key).ok_or("no such lease")?, self.stamp);
                format!("{key}: {}", print::age(&view.ok_or("the lease is gone")?))
            }
            "awaits" => {
                let (name, index) = (resource()?, language::next_number(args)?);
                let is_pending = state.awaits_holders(&name, index, self.stamp);
                format!("@{index}: {}", if is_pending { "held" } else { "answered" })
            }
            "due" => state
                .next_due()
                .map_or("due: never".to_owned(), |at| format!("due: {}", print::time(at.0))),
            "usage" => language::billing::usage(state, args)?,
            "now" => format!("now: {}", print::time(state.now().0)),
            "size" => {
                let early = state.forgotten_early();
                format!(
                    "{} records, {} live leases, {early} forgotten early",
                    state.records(),
                    state.leases_live()
                )
            }
            _ => return Err(format!("unknown script command: {name}").into()),
        })
    }
}

/// Parses a command on a resource or on its name. Returns `None` for any other `name`.
fn resource_command(
    name: &str,
    args: &mut ArgumentConsumer<'_>,
    serial: u64,
) -> Result<Option<(String, Command)>> {
    Ok(Some(match name {
        "put" => {
            let claim = language::claim_of_put(args)?;
            let scope = language::billing::scope(args)?;
            let put = language::put(args, serial)?;
            let subject = format!("put {}", put.resource);
            (subject, language::put_command(claim, put, scope))
        }
        "claim" => {
            let claim = language::claim(args)?;
            (format!("claim {}", claim.resource), Command::Claim(claim))
        }
        "unclaim" => {
            let unclaim = language::unclaim(args)?;
            (format!("unclaim {}", unclaim.resource), Command::Unclaim(unclaim))
        }
        "fence" => {
            let fence = language::fence(args)?;
            (format!("fence {}", fence.resource), Command::Fence(fence))
        }
        "patch" => {
            let patch = language::patch(args, serial)?;
            (format!("patch {}", patch.resource), Command::PatchResource(patch))
        }
        "pause" => {
            let pause = language::pause(args, serial)?;
            let subject = format!("pause {}", pause.resource);
            let conditional = language::if_pause(args, PauseChange::Pause(pause.clone()));
            (subject, conditional.unwrap_or(Command::Pause(pause)))
        }
        "resume" => {
            let resume = language::resume(args, serial)?;
            let subject = format!("resume {}", resume.resource);
            let conditional = language::if_pause(args, PauseChange::Resume(resume.clone()));
            (subject, conditional.unwrap_or(Command::Resume(resume)))
        }
        "set_usage" => {
            let set = language::set_usage(args, serial)?;
            (format!("set_usage {}", set.resource), Command::SetUsage(set))
        }
        "delete" => {
            let delete = language::delete(args, serial)?;
            (format!("delete {}", delete.resource), Command::DeleteResource(delete))
        }
        _ => return Ok(None),
    }))
}

/// Returns the category under which an outcome is counted when there are too many to list.
fn outcome_kind(outcome: &Outcome) -> &'static str {
    match outcome {
        Ok(Reply::Acquired(view)) => view.state().as_str(),
        Ok(_) => "done",
        Err(_) => "refused",
    }
}

impl goldenscript::Runner for Script {
    fn run(&mut self, command: &goldenscript::Command) -> Result<String> {
        let mut args = command.consume_args();
        let output = match command.name.as_str() {
            "at" => {
                self.stamp = language::log_time(&args.next_pos().ok_or("missing time")?.value)?;
                String::new()
            }
            "begin" => {
                self.batch = Some(Vec::new());
                String::new()
            }
            "commit" => {
                let batch = self.batch.take().ok_or("commit without begin")?;
                self.apply(batch)?
            }
            "level" => {
                self.twins = Twins::at_level(u32::try_from(language::next_number(&mut args)?)?);
                String::new()
            }
            "crowd" => self.crowd(&mut args)?,
            "fast" => self.fast(&mut args)?,
            "sync" => self.sync(&mut args)?,
            "report" => self.build_report(&mut args)?,
            "restart" => self.holders.restart(&mut args).map(|()| String::new())?,
            "reload" => {
                self.twins.reload()?;
                String::new()
            }
            name => match self.parse_command(name, &mut args)? {
                Some((subject, command)) => self.submit(subject, command)?,
                None => self.query(name, &mut args)?,
            },
        };

        args.reject_rest()?;
        Ok(output)
    }

    fn end_script(&mut self) -> Result<()> {
        Ok(self.twins.finish()?)
    }
}

fn collect_scripts(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { collect_scripts(&path, found) } else { found.push(path) }
    }
}

#[test]
fn golden_scripts() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let mut paths = Vec::new();
    collect_scripts(&dir, &mut paths);
    paths.sort();
    let mut failed = String::new();

    for path in &paths {
        let run = || goldenscript::run(&mut Script::new(), path);
        let name = path.strip_prefix(&dir).unwrap().display();
        match std::panic::catch_unwind(run) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => _ = writeln!(failed, "{name}: {error}"),
            Err(_) => _ = writeln!(failed, "{name}: the output differs, see above"),
        }
    }

    assert!(failed.is_empty(), "{} scripts\n{failed}", paths.len());
    assert_eq!(paths.len(), SCRIPTS, "the number of scripts changed: update SCRIPTS");
}
