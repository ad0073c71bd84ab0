//! What the system says of the process, under the names that all programs use.

use super::exposition::Exposition;

/// Adds what `/proc` has. What cannot be read is left out.
#[cfg(target_os = "linux")]
pub(super) fn expose(out: &mut Exposition) {
    use procfs::process::Process;

    use super::table;
    use crate::telemetry::stats::ratio;

    let Ok(process) = Process::myself() else { return };
    let hertz = procfs::ticks_per_second();
    if let Ok(stat) = process.stat() {
        out.set(&table::CPU, &[], ratio(stat.utime.saturating_add(stat.stime), hertz));
        out.count(&table::RESIDENT, &[], stat.rss.saturating_mul(procfs::page_size()));
        if let Ok(boot) = procfs::boot_time_secs() {
            let since_boot = ratio(stat.starttime, hertz);
            out.set(&table::START_TIME, &[], ratio(boot, 1) + since_boot);
        }
    }

    if let Some((open, max)) = open_files() {
        out.count(&table::OPEN_FDS, &[], open);
        out.count(&table::MAX_FDS, &[], max);
    }
}

/// How many files the process has open, and how many it may have.
#[cfg(target_os = "linux")]
pub fn open_files() -> Option<(u64, u64)> {
    use procfs::process::{LimitValue, Process};

    let process = Process::myself().ok()?;
    let open = u64::try_from(process.fd_count().ok()?).ok()?;
    match process.limits().ok()?.max_open_files.soft_limit {
        LimitValue::Value(max) => Some((open, max)),
        // Linux knows no such thing for files.
        LimitValue::Unlimited => None,
    }
}

/// Nobody knows: there is no `/proc`.
#[cfg(not(target_os = "linux"))]
pub fn open_files() -> Option<(u64, u64)> {
    None
}

/// Adds nothing: there is no `/proc`.
#[cfg(not(target_os = "linux"))]
pub(super) fn expose(_: &mut Exposition) {}
