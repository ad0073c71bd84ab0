//! The standard Prometheus process metrics.

use super::exposition::Exposition;

/// Adds the metrics that can be read from `/proc`.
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

/// Returns the number of open file descriptors and their limit.
#[cfg(target_os = "linux")]
pub fn open_files() -> Option<(u64, u64)> {
    use procfs::process::{LimitValue, Process};

    let process = Process::myself().ok()?;
    let open = u64::try_from(process.fd_count().ok()?).ok()?;
    match process.limits().ok()?.max_open_files.soft_limit {
        LimitValue::Value(max) => Some((open, max)),
        // Linux never reports this for file descriptors.
        LimitValue::Unlimited => None,
    }
}

/// Returns `None`, because there is no `/proc`.
#[cfg(not(target_os = "linux"))]
pub fn open_files() -> Option<(u64, u64)> {
    None
}

/// Adds nothing: there is no `/proc`.
#[cfg(not(target_os = "linux"))]
pub(super) fn expose(_: &mut Exposition) {}
