//! Metrics of the Raft groups, their disks, and the other regions.

use std::time::Duration;

use ratequeue_raft::{Group, GroupStatus};

use super::exposition::{Exposition, MICROS};
use super::{RegionContact, table};
use crate::auth::keyring::unix_ms;
use crate::telemetry::notices;
use crate::telemetry::stats::ratio;

/// The notice that `RateQueueApiKeyExpiring` gives.
const SHORT_LIFETIME_MS: u64 = 14 * notices::DAY_MS;

/// Adds the metrics of a group. Only the leader exports those derived from replicated state.
pub(super) fn expose(out: &mut Exposition, group: &Group, leader_changes: u64, uptime: Duration) {
    let of = &[group.name()][..];
    let status = group.status();
    let is_leader = group.leader() == Some(group.node());
    out.count(&table::LEADER, of, u64::from(is_leader));
    out.count(&table::LEADER_CHANGES, of, leader_changes);
    out.count(&table::TERM, of, status.term);
    out.count(&table::DEFECTS, of, group.read(|state| state.defects()));

    expose_key_expiries(out, group);
    expose_log(out, of, &status, uptime);
    expose_measures(out, of, group);
    if is_leader {
        expose_state(out, of, group);
        if let Some(lag) = status.progress.values().map(|progress| progress.lag).max() {
            out.count(&table::FOLLOWER_LAG, of, lag);
        }
    }

    if let Some(disk) = group.disk() {
        out.count(&table::DISK_FREE, of, disk.free_bytes);
        out.count(&table::DISK_RESERVE, of, disk.reserve_bytes);
    }
}

/// Short-lived keys are always about to expire, so they get a separate series that hides no other key.
fn expose_key_expiries(out: &mut Exposition, group: &Group) {
    for (lifetime, is_short) in [("short", true), ("long", false)] {
        let first = group.read(|state| {
            let keys = notices::key_expiries(state, unix_ms());
            let keys = keys.filter(|(at_ms, key)| {
                (at_ms.saturating_sub(key.created_at_ms) <= SHORT_LIFETIME_MS) == is_short
            });
            keys.map(|(at_ms, _)| at_ms).min()
        });
        if let Some(at_ms) = first {
            out.count(&table::API_KEY_EXPIRY, &[lifetime], at_ms / 1000);
        }
    }
}

fn expose_log(out: &mut Exposition, of: &[&str], status: &GroupStatus, uptime: Duration) {
    let committed = status.committed.unwrap_or_default();
    let applied = status.applied.unwrap_or_default();
    out.count(&table::LOG_LAST, of, status.last_log_index.unwrap_or_default());
    out.count(&table::LOG_COMMITTED, of, committed);
    out.count(&table::LOG_APPLIED, of, applied);
    out.count(&table::LOG_LAG, of, committed.saturating_sub(applied));
    out.count(&table::LOG_SIZE, of, status.log_bytes);
    out.count(&table::LOG_REPLAY, of, status.replay_bytes);

    // The series exist before the first checkpoint, so that an alert can fire if it never comes.
    let (index, age, bytes) = status.checkpoint.map_or((0, uptime, 0), |checkpoint| {
        (checkpoint.applied.unwrap_or_default(), checkpoint.age, checkpoint.bytes)
    });
    out.count(&table::CHECKPOINT_INDEX, of, index);
    out.set(&table::CHECKPOINT_AGE, of, age.as_secs_f64());
    out.count(&table::CHECKPOINT_SIZE, of, bytes);
    out.count(&table::CHECKPOINT_READ_ERRORS, of, status.checkpoint_read_errors);
}

fn expose_measures(out: &mut Exposition, of: &[&str], group: &Group) {
    let measures = group.measures();
    out.histogram(&table::DECISION, of, &measures.decisions_us, MICROS);
    out.histogram(&table::ENTRY_COMMANDS, of, &measures.entry_commands, 1);
    out.histogram(&table::LOG_DURABLE, of, &measures.durable_us, MICROS);
    out.count(&table::LOG_FSYNCS, of, measures.fsyncs.count);
    out.set(&table::LOG_FSYNC_TIME, of, measures.fsyncs.time.as_secs_f64());
    out.set(&table::LOG_FSYNC_PENDING, of, measures.fsyncs.pending().as_secs_f64());
}

fn expose_state(out: &mut Exposition, of: &[&str], group: &Group) {
    let (resources, leases, forgotten) = group.read(|state| {
        (state.resources_len() as u64, state.leases_live() as u64, state.forgotten_early())
    });
    out.count(&table::RESOURCES, of, resources);
    out.count(&table::LEASES_LIVE, of, leases);
    out.count(&table::FORGOTTEN_EARLY, of, forgotten);
    let (rows, overflow) = group.read(|state| (state.usage_rows() as u64, state.usage_overflow()));
    out.count(&table::USAGE_ROWS, of, rows);
    out.count(&table::USAGE_MONTHLY_ROWS, of, group.read(|state| state.monthly_rows() as u64));
    out.count(&table::USAGE_OVERFLOW, of, overflow);
    let (copies, age_us) =
        group.read_now(|state, now| (state.copies().len(), state.report_age_us(now)));
    out.count(&table::BUDGET_COPIES, of, copies as u64);
    out.set(&table::REPORT_AGE, of, Duration::from_micros(age_us).as_secs_f64());
    for capacity in group.read(|state| state.capacities(unix_ms())) {
        let (bound, ..) = notices::describe(&capacity.table);
        out.set(&table::BOUND_USED, &[group.name(), bound], ratio(capacity.used, capacity.max));
    }
}

/// Adds the reachability of the other regions.
pub(super) fn expose_regions(out: &mut Exposition, regions: &[RegionContact]) {
    for RegionContact { name, is_reachable, round_trip } in regions {
        out.count(&table::REGION_REACHABLE, &[name], u64::from(*is_reachable));
        if let Some(round_trip) = round_trip {
            out.set(&table::REGION_ROUND_TRIP, &[name], round_trip.as_secs_f64());
        }
    }
}
