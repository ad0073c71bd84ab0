//! The definition of every metric. `make fix` copies this table to `docs/metrics.md`.

/// A metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Metric {
    pub name: &'static str,
    pub kind: Kind,
    /// The base unit.
    pub unit: &'static str,
    /// Labels have low cardinality: never an id or a key.
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

/// The Prometheus metric type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// Defines a constant for each metric, and the table of all of them.
macro_rules! table {
    ($($id:ident: $kind:ident $name:literal, $unit:literal, [$($label:literal),*], $help:literal;)*) => {
        $(
            pub(super) const $id: Metric = Metric {
                name: $name, kind: Kind::$kind, unit: $unit, labels: &[$($label),*], help: $help,
            };
        )*

        /// All metrics, in output order.
        pub(super) const TABLE: &[Metric] = &[$($id),*];
    };
}

table! {
    ACQUIRES: Counter "ratequeue_acquires_total", "acquires", ["resource", "outcome"],
        "Acquires by outcome: granted; refused (at once, no lease); timed_out, rejected, cancelled (they had waited).";
    ACQUIRE_WAIT: Histogram "ratequeue_acquire_wait_seconds", "seconds", [],
        "How long granted leases had waited in the queue; 0 for those granted at once.";
    LEASES_ENDED: Counter "ratequeue_leases_ended_total", "leases", ["resource", "outcome"],
        "Held leases by how they ended: released, expired, lapsed (granted to callers that had hung up).";
    REFUNDED: Counter "ratequeue_refunded_units_total", "units", ["resource", "limit"],
        "Units given back when leases ended, since less was used than charged.";
    DEBITED: Counter "ratequeue_debited_units_total", "units", ["resource", "limit"],
        "Units charged on top when leases ended, since more was used than charged: debts.";
    LOAD_RESERVED: Counter "ratequeue_load_reserved_total", "units", ["resource"],
        "Total load of released and expired leases, summed over its dimensions.";
    LOAD_USED: Counter "ratequeue_load_used_total", "units", ["resource"],
        "Total usage of the same leases. A lease that reported none counts with its load.";
    THROTTLED: Counter "ratequeue_throttled_total", "reports", ["resource"],
        "Provider 429s that clients reported with the outcome throttled.";
    USAGE_WARNINGS: Counter "ratequeue_usage_warnings_total", "requests", ["resource"],
        "Requests whose load or used map matched no limit, usually because of a misspelled dimension.";

    PAUSED: Gauge "ratequeue_paused", "boolean", ["resource", "cause"],
        "1 while the resource is paused for this cause: manual or throttled. Leader only.";
    QUEUE_SKIPPED: Gauge "ratequeue_queue_skipped", "leases", ["resource"],
        "Waiters that are skipped while their clients are disconnected; not part of the queue depth. Leader only.";
    QUEUE_DEPTH: Gauge "ratequeue_queue_depth", "leases", ["resource"],
        "Leases in the queue; from the leader.";
    QUEUE_LOAD: Gauge "ratequeue_queue_load", "units", ["resource"],
        "Load of the leases in the queue, summed up over its dimensions; from the leader.";
    OLDEST_WAIT: Gauge "ratequeue_oldest_wait_seconds", "seconds", ["resource"],
        "How long the oldest lease in the queue has waited; 0 when none does; from the leader.";
    HELD: Gauge "ratequeue_held", "leases", ["resource"],
        "Leases held; from the leader.";
    QUOTA: Gauge "ratequeue_limit_quota", "units", ["resource", "limit"],
        "Quota of the limit; from the leader.";
    REMAINING: Gauge "ratequeue_limit_remaining", "units", ["resource", "limit"],
        "Units of the limit that are free, rounded down; from the leader.";
    UTILIZATION: Gauge "ratequeue_utilization_ratio", "ratio", ["resource", "limit"],
        "What is in use of the most that the limit admits at once; above 1 while something is owed; from the leader.";

    RESOURCES: Gauge "ratequeue_resources", "resources", ["group"],
        "Resources; from the leader.";
    LEFT_OUT: Gauge "ratequeue_metrics_resources_left_out", "resources", ["group"],
        "Resources without series of their own, which are summed up as (other); from the leader.";
    LEASES_LIVE: Gauge "ratequeue_leases_live", "leases", ["group"],
        "Waiting and held leases; from the leader.";
    FORGOTTEN_EARLY: Counter "ratequeue_forgotten_early_total", "records", ["group"],
        "Ended leases and changes that were forgotten before their 60 s, for want of room; from the leader.";
    DEFECTS: Counter "ratequeue_defects_total", "defects", ["group"],
        "Contradictions that this node has met in the state: a fault of RateQueue, never of a caller.";
    EVENTS_MISSED: Counter "ratequeue_events_missed_total", "gaps", [],
        "How often events came faster than they could be counted, or were passed over by a snapshot: counters of resources are too low.";

    DECISION: Histogram "ratequeue_decision_seconds", "seconds", ["group"],
        "How long commands took from their submission to their outcome; from the leader.";
    ENTRY_COMMANDS: Histogram "ratequeue_entry_commands", "commands", ["group"],
        "Commands of each log entry; from the leader.";
    LEADER: Gauge "ratequeue_leader", "boolean", ["group"],
        "1 on the node that leads the group.";
    LEADER_CHANGES: Counter "ratequeue_leader_changes_total", "changes", ["group"],
        "Leaders that have begun since this node started.";
    TERM: Gauge "ratequeue_term", "term", ["group"],
        "Term: it rises with every election.";
    LOG_LAST: Gauge "ratequeue_log_last_index", "index", ["group"],
        "The last log entry.";
    LOG_COMMITTED: Gauge "ratequeue_log_committed_index", "index", ["group"],
        "The last log entry that this node knows to be on a majority.";
    LOG_APPLIED: Gauge "ratequeue_log_applied_index", "index", ["group"],
        "The last log entry that was applied.";
    LOG_LAG: Gauge "ratequeue_log_lag_entries", "entries", ["group"],
        "Committed log entries that are not applied yet.";
    FOLLOWER_LAG: Gauge "ratequeue_follower_lag_entries", "entries", ["group"],
        "Log entries that the node lacks which is furthest behind; from the leader.";

    LOG_DURABLE: Histogram "ratequeue_log_durable_seconds", "seconds", ["group"],
        "How long entries took from when the log was given them until they were on the disk of this node: waiting, writing and the fsync.";
    LOG_FSYNCS: Counter "ratequeue_log_fsyncs_total", "fsyncs", ["group"],
        "Fsyncs of the log.";
    LOG_FSYNC_TIME: Counter "ratequeue_log_fsync_seconds_total", "seconds", ["group"],
        "How long the fsyncs of the log took together.";
    LOG_SIZE: Gauge "ratequeue_log_size_bytes", "bytes", ["group"],
        "Size of the log on disk.";
    LOG_REPLAY: Gauge "ratequeue_log_replay_bytes", "bytes", ["group"],
        "Log entries that a restart would apply again, about.";
    CHECKPOINT_INDEX: Gauge "ratequeue_checkpoint_index", "index", ["group"],
        "The last log entry in the newest checkpoint.";
    CHECKPOINT_AGE: Gauge "ratequeue_checkpoint_age_seconds", "seconds", ["group"],
        "Age of the newest checkpoint, by the clock of the log. None is made while nothing happens.";
    CHECKPOINT_SIZE: Gauge "ratequeue_checkpoint_size_bytes", "bytes", ["group"],
        "Size of the records in the newest checkpoint.";
    DISK_FREE: Gauge "ratequeue_disk_free_bytes", "bytes", ["group"],
        "Free space where the log is.";
    DISK_RESERVE: Gauge "ratequeue_disk_reserve_bytes", "bytes", ["group"],
        "Free space below which nothing new is taken on.";
    MOVED_ASIDE: Counter "ratequeue_state_moved_aside_total", "starts", [],
        "1 when the checkpoints of this node could not be opened at its start, and were moved aside.";

    REGION_REACHABLE: Gauge "ratequeue_region_reachable", "boolean", ["region"],
        "1 while a node of that other region answers this one.";
    REGION_ROUND_TRIP: Gauge "ratequeue_region_round_trip_seconds", "seconds", ["region"],
        "How long a node of that other region took to answer last.";

    BUILD_INFO: Gauge "ratequeue_build_info", "boolean", ["version", "region"],
        "Always 1: the version of the program, and the region of the node.";
    CPU: Counter "process_cpu_seconds_total", "seconds", [],
        "Processor time, of user and system.";
    RESIDENT: Gauge "process_resident_memory_bytes", "bytes", [],
        "Resident memory.";
    OPEN_FDS: Gauge "process_open_fds", "descriptors", [],
        "Open file descriptors.";
    MAX_FDS: Gauge "process_max_fds", "descriptors", [],
        "File descriptors that may be open.";
    START_TIME: Gauge "process_start_time_seconds", "seconds", [],
        "When the process started, since 1970.";
}
