//! The definition of every metric. `make fix` copies this table to `docs/reference/metrics.md`.

/// The label for the sum of whatever has no series of its own. It is not a valid name.
pub const OTHER: &str = "(other)";

/// A metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Metric {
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
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// Defines a constant for each metric, and the table of all of them.
macro_rules! table {
    ($($id:ident: $kind:ident $name:literal, $unit:literal, [$($label:literal),*], $help:literal;)*) => {
        $(
            pub const $id: Metric = Metric {
                name: $name, kind: Kind::$kind, unit: $unit, labels: &[$($label),*], help: $help,
            };
        )*

        /// All metrics, in output order.
        pub(super) const TABLE: &[Metric] = &[$($id),*];
    };
}

table! {
    ACQUIRES: Counter "ratequeue_acquires_total", "acquires", ["resource", "outcome"],
        "Acquires by outcome: granted, refused (rejected without waiting), or timed_out, rejected or cancelled after waiting.";
    ACQUIRE_WAIT: Histogram "ratequeue_acquire_wait_seconds", "seconds", [],
        "Time that granted leases spent in the queue; 0 for an immediate grant.";
    PRIORITY_WAIT: Histogram "ratequeue_priority_wait_seconds", "seconds", ["priority"],
        "Time that granted leases spent in the queue, by their priority from 0 to 9.";
    LEASES_ENDED: Counter "ratequeue_leases_ended_total", "leases", ["resource", "outcome"],
        "Held leases by how they ended: released, expired, or lapsed (never delivered to the client).";
    REFUNDED: Counter "ratequeue_refunded_units_total", "units", ["resource", "limit"],
        "Units refunded because less was used than charged.";
    DEBITED: Counter "ratequeue_debited_units_total", "units", ["resource", "limit"],
        "Units debited because more was used than charged.";
    LOAD_RESERVED: Counter "ratequeue_load_reserved_total", "units", ["resource"],
        "Total load of released and expired leases, summed over its dimensions.";
    LOAD_USED: Counter "ratequeue_load_used_total", "units", ["resource"],
        "Total usage of the same leases. A lease that reported none counts with its load. Reports after an expiry are omitted.";
    DIMENSION_USED: Counter "ratequeue_dimension_used_total", "units", ["resource", "lane", "dimension"],
        "Usage of released and expired leases by dimension. Beyond 16 in a lane, dimensions are summed as (other).";
    SPEND: Counter "ratequeue_spend_total", "millionths", ["resource", "lane"],
        "Spend of released and expired leases, in millionths of the currency of the prices. Unlike daily usage, it omits reports after an expiry.";
    OVER_BUDGET: Counter "ratequeue_over_budget_total", "requests", ["resource", "budget", "shadow"],
        "Requests that a budget rejected, and grants that a shadow budget would have rejected. The budget is the unexpanded entry.";
    THROTTLED: Counter "ratequeue_throttled_total", "reports", ["resource"],
        "Provider 429s that clients reported with the outcome throttled.";
    USAGE_WARNINGS: Counter "ratequeue_usage_warnings_total", "requests", ["resource"],
        "Requests whose usage report matched no limit, usually because of a misspelled dimension.";

    PAUSED: Gauge "ratequeue_paused", "boolean", ["resource", "cause"],
        "1 while the resource is paused for this cause: manual or throttled. Leader only.";
    QUEUE_SKIPPED: Gauge "ratequeue_queue_skipped", "leases", ["resource"],
        "Waiters that are skipped while their clients are disconnected; not part of the queue depth. Leader only.";
    DEFERRED: Gauge "ratequeue_deferred", "leases", ["resource"],
        "Late grants that wait to be charged again; part of the held leases. Leader only.";
    QUEUE_DEPTH: Gauge "ratequeue_queue_depth", "leases", ["resource"],
        "Waiting leases. Leader only.";
    QUEUE_LOAD: Gauge "ratequeue_queue_load", "units", ["resource"],
        "Total load of the waiting leases, summed over its dimensions. Leader only.";
    OLDEST_WAIT: Gauge "ratequeue_oldest_wait_seconds", "seconds", ["resource"],
        "Wait of the oldest waiter so far; 0 for an empty queue. Leader only.";
    HELD: Gauge "ratequeue_held", "leases", ["resource"],
        "Held leases. Leader only.";
    QUOTA: Gauge "ratequeue_limit_quota", "units", ["resource", "limit"],
        "Quota of the limit. Leader only.";
    WINDOW: Gauge "ratequeue_limit_window_seconds", "seconds", ["resource", "limit"],
        "Window of a rate limit; nominal for a calendar period. Leader only.";
    PACE: Gauge "ratequeue_limit_pace", "units", ["resource", "limit"],
        "Units per window that an adaptive limit admits, while that is below its quota. Leader only.";
    PROVIDER_LIMIT: Gauge "ratequeue_limit_provider_limit", "units", ["resource", "limit"],
        "The provider's own quota, as last reported by a client. Leader only.";
    REMAINING: Gauge "ratequeue_limit_remaining", "units", ["resource", "limit"],
        "Free units of the limit, rounded down. Leader only.";
    UTILIZATION: Gauge "ratequeue_utilization_ratio", "ratio", ["resource", "limit"],
        "Fraction of the limit's capacity in use, relative to its pace if it has one; above 1 while it is in debt. Leader only.";
    QUOTA_UTILIZATION: Gauge "ratequeue_quota_utilization_ratio", "ratio", ["resource", "limit"],
        "Usage of the last window as a fraction of the pace or quota, also for a token bucket. Leader only.";

    LANE_GRANTED: Counter "ratequeue_lane_granted_total", "leases", ["resource", "lane"],
        "Leases granted in each lane that has settings. The other lanes are summed as (other).";
    LANE_GRANTED_LOAD: Counter "ratequeue_lane_granted_load_total", "units", ["resource", "lane"],
        "Total load of the same leases, summed over its dimensions.";
    LANE_USED: Counter "ratequeue_lane_used_total", "units", ["resource", "lane"],
        "Total usage of the lane's released and expired leases. A lease that reported none counts with its load.";
    LANE_QUEUE_DEPTH: Gauge "ratequeue_lane_queue_depth", "leases", ["resource", "lane"],
        "Waiting leases of the lane. Leader only.";
    LANE_HELD: Gauge "ratequeue_lane_held", "leases", ["resource", "lane"],
        "Held leases of the lane. Leader only.";
    LANE_MAX_USED: Gauge "ratequeue_lane_max_used", "units", ["resource", "lane", "limit"],
        "Units in use of the ceiling of a lane with its own settings. Leader only.";
    LANE_MAX_REMAINING: Gauge "ratequeue_lane_max_remaining", "units", ["resource", "lane", "limit"],
        "Free units of the same ceiling. Leader only.";
    LANE_RESERVE_USED: Gauge "ratequeue_lane_reserve_used", "units", ["resource", "lane", "limit"],
        "Units in use of the lane's reserve. Leader only.";
    LANE_RESERVE_REMAINING: Gauge "ratequeue_lane_reserve_remaining", "units", ["resource", "lane", "limit"],
        "Free units of the same reserve. Leader only.";
    INSTANCES: Gauge "ratequeue_template_instances", "resources", ["template"],
        "Instances of the template. Other metrics sum them, with its match as the resource label. Leader only.";
    INSTANCE_ACQUIRES: Counter "ratequeue_instance_acquires_total", "acquires", ["resource", "outcome"],
        "A listed instance's part of its template's ratequeue_acquires_total. Leader only.";
    INSTANCE_THROTTLED: Counter "ratequeue_instance_throttled_total", "reports", ["resource"],
        "A listed instance's part of its template's ratequeue_throttled_total. Leader only.";
    INSTANCE_SPEND: Counter "ratequeue_instance_spend_total", "millionths", ["resource"],
        "A listed instance's part of its template's ratequeue_spend_total. Leader only.";
    INSTANCE_QUEUE_DEPTH: Gauge "ratequeue_instance_queue_depth", "leases", ["resource"],
        "A listed instance's part of its template's ratequeue_queue_depth. Leader only.";
    INSTANCE_QUEUE_LOAD: Gauge "ratequeue_instance_queue_load", "units", ["resource"],
        "A listed instance's part of its template's ratequeue_queue_load. Leader only.";
    INSTANCE_HELD: Gauge "ratequeue_instance_held", "leases", ["resource"],
        "A listed instance's part of its template's ratequeue_held. Leader only.";

    FAST_GRANTS: Counter "ratequeue_fast_grants_total", "leases", ["resource"],
        "Leases that this node granted from its blocks.";
    FAST_MISSES: Counter "ratequeue_fast_misses_total", "acquires", ["resource", "reason"],
        "Acquires of a fast resource that this node passed to the log: no_block, recalled, too_large or ineligible.";
    RESERVED: Gauge "ratequeue_limit_reserved", "units", ["resource", "limit"],
        "Units of the limit that blocks reserve. Leader only.";
    BLOCKS: Gauge "ratequeue_blocks", "blocks", ["resource"],
        "Blocks of a fast resource. Leader only.";
    WRITTEN_OFF: Counter "ratequeue_blocks_written_off_total", "blocks", ["resource"],
        "Blocks that were charged in full because their holder did not close them.";
    ADOPTED: Counter "ratequeue_fast_adopted_total", "leases", ["resource"],
        "Fast grants that a client presented before their holder had reported them.";
    DUPLICATE_KEYS: Counter "ratequeue_fast_duplicate_keys_total", "leases", ["resource"],
        "Fast grants whose idempotency key already had a lease.";
    SETTLES_FAILING: Gauge "ratequeue_fast_settle_failing_seconds", "seconds", ["group"],
        "Time for which this node has failed to settle its fast grants, or 0.";

    RESOURCES: Gauge "ratequeue_resources", "resources", ["group"],
        "Number of resources. Leader only.";
    LEFT_OUT: Gauge "ratequeue_metrics_resources_left_out", "resources", ["group"],
        "Resources without their own series, which are summed as (other). Leader only.";
    LEASES_LIVE: Gauge "ratequeue_leases_live", "leases", ["group"],
        "Waiting and held leases. Leader only.";
    FORGOTTEN_EARLY: Counter "ratequeue_forgotten_early_total", "records", ["group"],
        "Ended leases and changes that were evicted before their retention ended: 60 s, or ten minutes for a late report. Leader only.";
    BOUND_USED: Gauge "ratequeue_bound_used_ratio", "ratio", ["group", "bound"],
        "Used share of a bound: resources, names, templates, instances, lanes, lanes_per_resource (0 below 0.01), calendars, leases, daily_rows, monthly_rows or api_keys. Leader only.";
    USAGE_ROWS: Gauge "ratequeue_usage_rows", "rows", ["group"],
        "Rows of daily usage. From 1,000,000 on, usage without a row overflows. Leader only.";
    USAGE_MONTHLY_ROWS: Gauge "ratequeue_usage_monthly_rows", "rows", ["group"],
        "Rows of monthly usage. From 1,500,000 on, usage without a row overflows. Leader only.";
    USAGE_OVERFLOW: Counter "ratequeue_usage_overflow_total", "leases", ["group"],
        "Leases whose daily usage went to the row (other), since the group was created. Leader only.";
    BUDGET_COPIES: Gauge "ratequeue_budget_copies", "budgets", ["group"],
        "Copies of global budgets that the region keeps. Leader only.";
    REPORT_AGE: Gauge "ratequeue_budget_report_age_seconds", "seconds", ["group"],
        "Age of the region's unconfirmed report to the global budgets, or 0. Leader only.";
    DEFECTS: Counter "ratequeue_defects_total", "defects", ["group"],
        "Invariant violations that this node detected in the state. Always a bug in RateQueue.";
    OVERLOADED: Gauge "ratequeue_overloaded", "boolean", [],
        "1 once new acquires have been waiting for their turn for a second, and until none has for 5 s.";
    ACQUIRES_DELAYED: Counter "ratequeue_acquires_delayed_total", "acquires", [],
        "Acquires and new connections that waited for their turn, because the node had a backlog.";
    ACQUIRES_SHED: Counter "ratequeue_acquires_shed_total", "acquires", [],
        "Acquires rejected with too-many-requests, because their turn did not come in time.";
    EVENTS_MISSED: Counter "ratequeue_events_missed_total", "gaps", [],
        "Times that events were missed through overload or a snapshot, which leaves the resource counters too low.";

    DECISION: Histogram "ratequeue_decision_seconds", "seconds", ["group"],
        "Time from the submission of a command to its outcome. Leader only.";
    ENTRY_COMMANDS: Histogram "ratequeue_entry_commands", "commands", ["group"],
        "Commands per log entry. Leader only.";
    LEADER: Gauge "ratequeue_leader", "boolean", ["group"],
        "1 on the node that leads the group.";
    LEADER_CHANGES: Counter "ratequeue_leader_changes_total", "changes", ["group"],
        "Leader changes since this node started.";
    TERM: Gauge "ratequeue_term", "term", ["group"],
        "The current Raft term.";
    LOG_LAST: Gauge "ratequeue_log_last_index", "index", ["group"],
        "Index of the last log entry.";
    LOG_COMMITTED: Gauge "ratequeue_log_committed_index", "index", ["group"],
        "The commit index known to this node.";
    LOG_APPLIED: Gauge "ratequeue_log_applied_index", "index", ["group"],
        "Index of the last applied log entry.";
    LOG_LAG: Gauge "ratequeue_log_lag_entries", "entries", ["group"],
        "Committed log entries that are not applied yet.";
    FOLLOWER_LAG: Gauge "ratequeue_follower_lag_entries", "entries", ["group"],
        "Log entries that the slowest follower is missing. Leader only.";

    LOG_DURABLE: Histogram "ratequeue_log_durable_seconds", "seconds", ["group"],
        "Time from appending an entry until it is durable on this node: queueing, writing and fsync.";
    LOG_FSYNCS: Counter "ratequeue_log_fsyncs_total", "fsyncs", ["group"],
        "Fsyncs of the log.";
    LOG_FSYNC_TIME: Counter "ratequeue_log_fsync_seconds_total", "seconds", ["group"],
        "Total time spent in fsyncs of the log, with the writes that they cover.";
    LOG_FSYNC_PENDING: Gauge "ratequeue_log_fsync_pending_seconds", "seconds", ["group"],
        "Age of the fsync of the log that has not returned yet, or 0.";
    LOG_SIZE: Gauge "ratequeue_log_size_bytes", "bytes", ["group"],
        "Size of the log on disk.";
    LOG_REPLAY: Gauge "ratequeue_log_replay_bytes", "bytes", ["group"],
        "Approximate size of the log that a restart would replay.";
    CHECKPOINT_INDEX: Gauge "ratequeue_checkpoint_index", "index", ["group"],
        "Index of the last log entry in the newest checkpoint, or 0 before the first.";
    CHECKPOINT_AGE: Gauge "ratequeue_checkpoint_age_seconds", "seconds", ["group"],
        "Age of the newest checkpoint in log time, or the time since startup before the first. An idle group makes no checkpoints.";
    CHECKPOINT_SIZE: Gauge "ratequeue_checkpoint_size_bytes", "bytes", ["group"],
        "Size of the records in the newest checkpoint.";
    CHECKPOINT_READ_ERRORS: Counter "ratequeue_checkpoint_read_errors_total", "checkpoints", ["group"],
        "Checkpoints that failed a read or were missing at startup. The node rewrites them; check its disk.";
    DISK_FREE: Gauge "ratequeue_disk_free_bytes", "bytes", ["group"],
        "Free space on the file system of the log.";
    DISK_RESERVE: Gauge "ratequeue_disk_reserve_bytes", "bytes", ["group"],
        "Free space below which new leases and resources are rejected.";
    MOVED_ASIDE: Counter "ratequeue_state_moved_aside_total", "starts", [],
        "1 if this node quarantined unreadable checkpoints at startup.";

    NODE_UNHEALTHY: Gauge "ratequeue_node_unhealthy", "boolean", ["cause"],
        "1 while this node has the problem: `disk_hung`, `disk_slow`, `cpu_starved`, `link_slow`, `link_flapping` or `partitioned`.";
    REGION_REACHABLE: Gauge "ratequeue_region_reachable", "boolean", ["region"],
        "1 while a node of that region responds.";
    REGION_ROUND_TRIP: Gauge "ratequeue_region_round_trip_seconds", "seconds", ["region"],
        "Latest round trip to a node of that region.";
    RELAYED_GRANTS: Counter "ratequeue_relayed_grants_total", "leases", ["resource", "region"],
        "Grants that this node fetched for its clients from the region that owns the resource.";

    CERTIFICATE_EXPIRY: Gauge "ratequeue_certificate_expiry_timestamp_seconds", "seconds", ["certificate"],
        "Expiry of a loaded certificate in Unix seconds: http, peer, or the CA that a port trusts, http_ca or peer_ca.";
    API_KEY_EXPIRY: Gauge "ratequeue_api_key_expiry_timestamp_seconds", "seconds", ["lifetime"],
        "Earliest expiry in Unix seconds among the API keys with a short lifetime (up to 14 days) or a long one. An expired key counts for seven days, or until it is revoked.";
    LINES_LOST: Counter "ratequeue_stderr_lines_lost_total", "lines", ["kind"],
        "Log lines lost because standard error was blocked or failed: audit for the records of changes, or other.";
    BUILD_INFO: Gauge "ratequeue_build_info", "boolean", ["version", "region"],
        "Always 1. The labels give the version and the region of the node.";
    CPU: Counter "process_cpu_seconds_total", "seconds", [],
        "User and system CPU time.";
    RESIDENT: Gauge "process_resident_memory_bytes", "bytes", [],
        "Resident memory.";
    OPEN_FDS: Gauge "process_open_fds", "descriptors", [],
        "Open file descriptors.";
    MAX_FDS: Gauge "process_max_fds", "descriptors", [],
        "Maximum number of open file descriptors.";
    START_TIME: Gauge "process_start_time_seconds", "seconds", [],
        "Start time of the process in Unix seconds.";
}
