//! Finds the processes that descend from the command of `ratequeue acquire`.
//!
//! The command stays in the process group of `acquire`, so that it can use the terminal. Its
//! descendants are therefore found by their parents in `/proc`. This process is their subreaper: an
//! orphan becomes its child, and stays in the tree. Only Linux has both features.

use std::collections::HashMap;
use std::fs;

use rustix::process::{Pid, WaitId, WaitIdOptions, WaitOptions, getpid, waitid, waitpid};

/// The descendants of this process, except for those that it had before the command started.
#[derive(Debug)]
pub struct Descendants {
    /// Children from before, such as the `tee` of `acquire ... > >(tee log)` in Bash.
    unrelated: Vec<Pid>,
}

impl Descendants {
    /// Begins to adopt orphans. Call it before the command starts.
    pub fn track() -> Self {
        // If this fails, only orphans are missed.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::set_child_subreaper(Some(getpid()));
        let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let has_children = waitid(WaitId::All, peek).is_ok();
        let unrelated = has_children.then(|| children_by_parent().remove(&getpid())).flatten();
        Self { unrelated: unrelated.unwrap_or_default() }
    }

    /// Lists the processes, each before its children. An orphan that has exited is listed until it
    /// is reaped, so the list is never empty merely because a process forks and exits meanwhile.
    pub fn list(&self) -> Vec<Pid> {
        let mut children = children_by_parent();
        let mut found = children.remove(&getpid()).unwrap_or_default();
        found.retain(|pid| !self.unrelated.contains(pid));
        let mut next = 0;
        while let Some(parent) = found.get(next).copied() {
            found.extend(children.remove(&parent).unwrap_or_default());
            next += 1;
        }
        found
    }

    /// Reaps the orphans that have exited. The `command` itself is left to its owner.
    pub fn reap(&self, command: Option<Pid>) {
        for pid in self.list().into_iter().filter(|pid| Some(*pid) != command) {
            // This fails for a process that still has another parent.
            let _ = waitpid(Some(pid), WaitOptions::NOHANG);
        }
    }
}

fn children_by_parent() -> HashMap<Pid, Vec<Pid>> {
    let mut children: HashMap<Pid, Vec<Pid>> = HashMap::new();
    // The ids in the `/proc` of another PID namespace would name other processes here.
    let own = fs::read_link("/proc/self").ok().and_then(|link| parse_pid(link.to_str()?));
    if own != Some(getpid()) {
        return children;
    }
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        if let Some(pid) = entry.file_name().to_str().and_then(parse_pid)
            && let Ok(stat) = fs::read(entry.path().join("stat"))
            && let Some(parent) = parent_in(&String::from_utf8_lossy(&stat))
        {
            children.entry(parent).or_default().push(pid);
        }
    }
    children
}

/// Parses `PID (NAME) STATE PARENT ...`. The name may contain spaces and parentheses.
fn parent_in(stat: &str) -> Option<Pid> {
    parse_pid(stat.rsplit_once(')')?.1.split_whitespace().nth(1)?)
}

fn parse_pid(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse().ok().filter(|id| *id > 0)?)
}
