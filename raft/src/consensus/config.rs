//! Configuration of openraft.

use std::sync::Arc;
use std::time::Duration;

use crate::caps;
use crate::timing::Timing;

/// Builds the configuration of a group.
///
/// # Errors
/// If openraft rejects the timing.
pub(crate) fn config(
    name: &str,
    timing: Timing,
    may_lead: bool,
) -> Result<Arc<openraft::Config>, openraft::ConfigError> {
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let config = openraft::Config {
        cluster_name: name.to_owned(),
        heartbeat_interval: ms(timing.heartbeat),
        election_timeout_min: ms(timing.election_min),
        election_timeout_max: ms(timing.election_max),
        enable_elect: may_lead,
        enable_pre_vote: Some(true),
        // A restarted leader must win a new election.
        enable_leader_restore: Some(false),
        broadcast_submitted_on_append: Some(true),
        // We schedule checkpoints and purges ourselves.
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // Prefer the log to a snapshot for as long as it has the entries.
        replication_lag_threshold: u64::MAX,
        backoff: Some(caps::BACKOFF.to_owned()),
        max_payload_entries: caps::REPLICATE_ENTRIES_MAX,
        max_append_entries: Some(caps::APPEND_ENTRIES_MAX),
        api_channel_size: Some(caps::CORE_REQUESTS_MAX),
        notification_channel_size: Some(caps::CORE_NOTIFICATIONS_MAX),
        // Resend entries to a follower whose log was rolled back. Otherwise the leader would panic,
        // and its successor would resend them anyway.
        allow_log_reversion: Some(true),
        // Otherwise, with five voters, a leader that reaches only one of them would keep that one
        // from voting for a new leader.
        quorum_loss_probe_interval: Some(ms(timing.election_max) * 2),
        ..openraft::Config::default()
    };

    config.validate().map(Arc::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_config_is_valid_for_every_round_trip_time() {
        for ms in [0, 1, 80, 400] {
            assert!(
                config("global", Timing::for_round_trip(Duration::from_millis(ms)), true).is_ok(),
                "{ms}"
            );
        }
    }
}
