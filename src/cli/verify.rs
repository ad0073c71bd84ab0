//! `ratequeue verify`.

use std::path::{Path, PathBuf};

use clap::Args;
use ratequeue_limiter::State;
use ratequeue_raft::{Replay, verify_checkpoints};
use ratequeue_storage::{GroupName, Header, SlotError};
use serde::Serialize;

use super::backup::source_path;
use super::output::{json, print, table};
use super::verify_log::Stopped;
use crate::backup::read;
use crate::exit::{Exit, Failed};

/// Check a stopped node's data directory or a backup for corruption
///
/// For a node, this reads both checkpoints of each group and replays the log on the newer one. Like
/// a normal start, it truncates a torn write at the end of the log. Exits with 1 if anything is
/// corrupt.
#[derive(Debug, Args)]
pub struct Verify {
    /// Data directory of a stopped node
    #[arg(long, env = "RATEQUEUE_DATA", value_name = "DIR", required_unless_present = "backup")]
    data: Option<PathBuf>,
    /// Backup written by `ratequeue backup`: a file, a named pipe, or - for standard input
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The result for one file or component.
#[derive(Debug, Serialize)]
struct Part {
    group: String,
    part: &'static str,
    whole: bool,
    detail: String,
}

impl Verify {
    pub fn run(self) -> Result<Exit, Failed> {
        let parts = match (&self.backup, &self.data) {
            (Some(file), _) => of_backup(file),
            (None, Some(data)) => of_node(data)?,
            (None, None) => Vec::new(),
        };
        if self.json {
            print(&json(&parts));
        } else {
            let rows: Vec<Vec<String>> = parts.iter().map(Part::row).collect();
            print(&table(&["GROUP", "PART", "STATE", "DETAIL"], &rows));
        }
        let is_whole = parts.iter().all(|part| part.whole);
        Ok(if is_whole { Exit::Done } else { Exit::Failed })
    }
}

impl Part {
    fn row(&self) -> Vec<String> {
        let state = if self.whole { "ok" } else { "corrupt" };
        vec![self.group.clone(), self.part.to_owned(), state.to_owned(), self.detail.clone()]
    }
}

fn of_backup(file: &Path) -> Vec<Part> {
    let mut parts = Vec::new();
    let read = read(source_path(file), |group, copied| {
        let state = copied.state();
        let (whole, detail) = summary(state);
        parts.push(Part { group: group.to_owned(), part: "copy", whole, detail });
    });
    let (whole, detail) = match read {
        Ok((manifest, checksum)) => {
            let missing = manifest.missing_regions.iter();
            let missing: String = missing.map(|name| format!(", without region {name}")).collect();
            (true, format!("{checksum} of cluster {}{missing}", manifest.cluster))
        }
        Err(error) => (false, error.to_string()),
    };
    parts.push(Part { group: "all".to_owned(), part: "checksum", whole, detail });
    parts
}

fn of_node(data: &Path) -> Result<Vec<Part>, Failed> {
    let stopped = Stopped::open(data)?;
    let mut parts = Vec::new();
    if let Some(quarantine) = &stopped.moved_aside {
        let detail = format!("could not be opened and were moved to {}", quarantine.display());
        parts.push(Part { group: "all".to_owned(), part: "checkpoints", whole: false, detail });
    }
    for group in &stopped.groups {
        parts.extend(verify(&stopped, group)?);
    }
    Ok(parts)
}

/// Checks a state's invariants, and returns its size or the violation.
fn summary(state: &State) -> (bool, String) {
    match state.check() {
        Ok(()) => {
            let (resources, leases) = (state.resources_len(), state.leases_live());
            (true, format!("{resources} resources, {leases} leases"))
        }
        Err(broken) => (false, broken.to_string()),
    }
}

fn verify(stopped: &Stopped, group: &str) -> Result<Vec<Part>, Failed> {
    let name = GroupName::new(group);
    let name = name.map_err(|error| Failed::new(Exit::Data, error.to_string()))?;
    let of = |part: &'static str, whole: bool, detail: String| Part {
        group: group.to_owned(),
        part,
        whole,
        detail,
    };

    let mut parts = Vec::new();
    let slots = verify_checkpoints(&stopped.store, &name);
    for (part, slot) in ["checkpoint 0", "checkpoint 1"].into_iter().zip(slots) {
        let (whole, detail) = checkpoint(slot);
        parts.push(of(part, whole, detail));
    }
    let log_dir = stopped.data.log_dir(&name);
    let replayed = Replay::open(&log_dir, &stopped.store, name).and_then(|mut replay| {
        let first = replay.next_index();
        while replay.step()?.is_some() {}
        Ok((first, replay))
    });
    let (first, mut replay) = match replayed {
        Ok(replayed) => replayed,
        Err(error) => {
            parts.push(of("log", false, error.to_string()));
            return Ok(parts);
        }
    };
    let entries = replay.next_index().saturating_sub(first);
    parts.push(of("log", true, format!("{entries} entries after the checkpoint")));
    let (whole, detail) = summary(replay.state());
    let (last, digest) = (replay.next_index().saturating_sub(1), replay.digest());
    parts.push(of("state", whole, format!("{detail}; digest {digest:016x} at entry {last}")));
    Ok(parts)
}

/// Describes a checkpoint slot. An empty slot is fine, because the log is authoritative.
fn checkpoint(read: Result<Header, SlotError>) -> (bool, String) {
    match read {
        Ok(header) => {
            let upto = header.applied.map_or(0, |applied| applied.index);
            (true, format!("{} records up to entry {upto}", header.records))
        }
        Err(SlotError::Empty) => (true, "none".to_owned()),
        Err(error) => (false, error.to_string()),
    }
}
