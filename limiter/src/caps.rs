//! The bounds of the core. Every queue, map, batch and loop must have its maximum named here.

/// Longest duration anywhere (window, wait, ttl): 31 days, in milliseconds.
pub const DURATION_MS_MAX: u64 = 31 * 24 * 60 * 60 * 1000;
/// Largest load, quota and burst: 2^53, the largest integer every JSON reader keeps exact.
pub const LOAD_MAX: u64 = 1 << 53;
/// Limits of one resource.
pub const LIMITS_PER_RESOURCE_MAX: usize = 16;
/// Dimensions of one load map.
pub const DIMENSIONS_PER_LOAD_MAX: usize = 16;
/// Characters of a resource name.
pub const RESOURCE_NAME_LEN_MAX: usize = 256;
/// Characters of a resource name at feature level 1.
pub const RESOURCE_NAME_LEN_LEVEL_1: usize = 128;
/// Characters of the name of a limit or dimension.
pub const LIMIT_NAME_LEN_MAX: usize = 32;
/// Characters of a request id (an `Idempotency-Key`).
pub const REQUEST_ID_LEN_MAX: usize = 128;
/// String pairs in the metadata of a lease.
pub const METADATA_PAIRS_MAX: usize = 16;
/// Bytes of all keys and values in the metadata of a lease.
pub const METADATA_BYTES_MAX: usize = 1024;
/// API keys of a cluster.
pub const API_KEYS_MAX: usize = 10_000;
/// Characters of the name of an API key.
pub const KEY_NAME_LEN_MAX: usize = 128;
/// Maximum scopes of an API key.
pub const KEY_SCOPES_MAX: usize = 16;
/// Patterns in all scopes of an API key together.
pub const KEY_PATTERNS_MAX: usize = 64;
/// Maximum previous secrets of an API key that are valid at once.
pub const KEY_PREVIOUS_MAX: usize = 4;
/// Largest `requests_per_s` of an API key.
pub const KEY_REQUESTS_PER_S_MAX: u64 = 1_000_000;
/// The lowest priority. 0 is the highest.
pub const PRIORITY_MAX: u8 = 9;
/// The default priority of an acquire.
pub const PRIORITY_DEFAULT: u8 = 5;
/// Largest `queue.max_waiting` of a resource.
pub const MAX_WAITING_MAX: u32 = 1_000_000;
/// Resources of one group. From level 8, [`INSTANCES_SPARE`] is added.
pub const RESOURCES_MAX: usize = 2_000_000;
/// Characters of the name of a group.
pub const PLACEMENT_LEN_MAX: usize = 63;
/// Maximum name reservations in the catalog.
pub const CLAIMS_MAX: usize = 8_000_000;
/// Maximum released reservations that are retained. Beyond it, the oldest are evicted early.
pub const CLAIMS_PAST_MAX: usize = 100_000;
/// Retention of a released reservation in microseconds, the same as for its resource's changes.
pub const CLAIM_PAST_US: u64 = REMEMBERED_US_MIN;
/// Maximum earlier placements reported when a name is reserved again.
pub const CLAIM_PLACES_MAX: usize = 16;
/// Waiting and held leases of one group, together.
pub const LEASES_LIVE_MAX: usize = 4_000_000;
/// Maximum ended leases retained by one group. Below level 4, changes count towards it too.
pub const REMEMBERED_MAX: usize = 1_000_000;
/// Minimum retention of an ended lease or a change, in microseconds of log time.
pub const REMEMBERED_US_MIN: u64 = 60_000_000;
/// A waiter without a keepalive for this many microseconds of log time is cancelled.
pub const KEEPALIVE_US: u64 = 15_000_000;
/// The default of `queue.claim_ms`.
pub const CLAIM_MS_DEFAULT: u64 = 5_000;
/// Largest `queue.claim_ms` of a resource.
pub const CLAIM_MS_MAX: u64 = 60_000;
/// Maximum leases in one detach command.
pub const DETACH_LEASES_MAX: usize = 1_000;
/// Maximum leases in one keepalive command.
pub const KEEPALIVE_LEASES_MAX: usize = 1_000;
/// Level 1: maximum leases that one entry ends or grants because time has passed.
pub const DUE_WORK_PER_ENTRY_MAX: usize = 1_000;
/// Maximum delay of a tick that no waiter depends on. An entry for every expiry would cost as much
/// as the acquires did.
pub const TICK_PATIENCE_US: u64 = 20_000;
/// The longest gap between entries while a lease, a pause or the usage of a short window runs out.
pub const CLOCK_INTERVAL_US: u64 = 5_000_000;
/// The longest gap between entries for a longer window or an idle instance, which can take weeks to run out.
pub const CLOCK_INTERVAL_LONG_US: u64 = 60_000_000;
/// The longest window that counts as short for these two, in milliseconds.
pub const SHORT_WINDOW_MS_MAX: u64 = 60 * 60 * 1000;
/// Maximum resources examined for waiters when scheduling a tick.
pub const DUE_LOOKED_AT_MAX: usize = 8;
/// Level 1: maximum other leases that one command grants or ends.
pub const WORK_PER_COMMAND_MAX: usize = 1_000;
/// From level 2: maximum leases that one entry grants or ends besides those that its commands name.
/// Half of it is for timed work.
pub const WORK_PER_ENTRY_MAX: usize = 2_000;
/// Maximum resources with leftover work that share an entry's work allowance. The others wait their turn.
pub const LEFT_OVER_SHARED_MAX: usize = 8;
/// Level 1: maximum records that one entry evicts, in addition to one per event.
pub const FORGOTTEN_PER_ENTRY_MAX: usize = 64;
/// From level 2: maximum records that one entry evicts, including those that only lose their metadata.
pub const FORGOTTEN_PER_ENTRY_MORE: usize = 1_000;
/// Approximate bytes of an ended lease, excluding its strings.
pub const REMEMBERED_LEASE_BYTES: u64 = 128;
/// Approximate bytes of a retained change.
pub const REMEMBERED_CHANGE_BYTES: u64 = 512;
/// From level 2: approximate maximum bytes of retained leases (and of changes, below level 4).
/// Beyond it, the oldest leases lose their metadata and are then evicted.
pub const REMEMBERED_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Segments in a sliding window.
pub const SEGMENTS_PER_WINDOW: u64 = 64;
/// The suggested retry delay when only concurrency blocks, in milliseconds.
pub const RETRY_AFTER_CONCURRENCY_MS: u64 = 1_000;
/// Maximum changed records with stale hashes. Cutting a checkpoint must hash them all, and this
/// many still fit in the CPU cache.
pub const STALE_RECORDS_MAX: usize = 512;
/// Maximum records drained from a checkpoint at once.
pub const DRAIN_RECORDS_MAX: usize = 512;
/// The range of lease numbers, fencing tokens and log indexes between two restores: 139 years at
/// 1,000 per second.
pub const EPOCH_NUMBERS: u64 = 1 << 42;
/// Maximum bytes in the reason for a pause.
pub const PAUSE_REASON_BYTES_MAX: usize = 256;
/// The suggested retry delay during a pause without an end, in milliseconds.
pub const RETRY_AFTER_PAUSED_MS: u64 = 60_000;
/// The most lanes with ceilings among which a waiter is sought that may bypass an outage.
pub const BYPASS_LANES_MAX: usize = 32;
/// The first pause after a `throttled` report without `retry_after_ms`, in milliseconds.
pub const BACKOFF_FIRST_MS: u64 = 1_000;
/// Such a pause doubles if the previous one ended at most this many milliseconds ago.
pub const BACKOFF_MEMORY_MS: u64 = 10_000;
/// A grant is late once it is older than its shortest charged window divided by this number.
pub const LATE_WINDOW_DIVISOR: u64 = 20;
/// No grant is late before this age in milliseconds, which covers a commit across regions.
pub const LATE_MS_MIN: u64 = 250;
/// Maximum recharges of one lease, so that a group that is always slow still delivers grants.
pub const RECHARGES_MAX: u64 = 2;
/// Maximum leases in one cancel command.
pub const CANCEL_LEASES_MAX: usize = 1_000;
/// Maximum retained responses to changes from level 4, where leases no longer share their bound.
pub const REMEMBERED_CHANGES_MAX: usize = 250_000;
/// A withdrawn acquire leaves a marker only while fewer changes and markers are retained, so that
/// markers alone never evict a change.
pub const MARKERS_MAX: usize = REMEMBERED_CHANGES_MAX / 2;
/// A gap between entries that may mean the earlier one was committed late, in microseconds.
pub const COMMIT_GAP_US: u64 = 5_000_000;
/// Maximum changes whose retention restarts after such a gap: all that can have been in flight.
pub const RENEWED_PER_ENTRY_MAX: usize = 16_384;
/// Characters of the name of a lane.
pub const LANE_NAME_LEN_MAX: usize = 128;
/// Lanes of one resource that have settings of their own, besides `*`.
pub const LANES_CONFIGURED_MAX: usize = 64;
/// Ceilings and reserves of all lanes of one resource, which must fit in its record.
pub const LANE_AMOUNTS_MAX: usize = 512;
/// The largest weight of a lane.
pub const LANE_WEIGHT_MAX: u64 = 1_000;
/// Lanes of one resource that are in use at once. Configured lanes are admitted beyond it.
pub const LANES_PER_RESOURCE_MAX: usize = 200_000;
/// Lanes of all resources of a group that are in use at once.
pub const LANES_MAX: usize = 2_000_000;
/// Resources with at least this many lanes are indexed, so that the fullest is quick to find.
pub const LANES_CROWDED: usize = LANES_PER_RESOURCE_MAX / 100;
/// The time for which an idle lane owes the usage that it understated, in microseconds.
pub const LANE_DEBT_US: u64 = 60_000_000;
/// The longest window that the price of a request assumes, in milliseconds.
pub const LANE_HORIZON_MS_MAX: u64 = 60_000;
/// The time that stands in for the window of a concurrency limit in prices and debts, in milliseconds.
pub const LANE_SLOT_MS: u64 = 8_000;
/// A window divided by this number is the most that a waiting lane may catch up on: of its turns, and
/// of the refill of a ceiling or a reserve. It is also how far a limit can be from binding.
pub const LANE_SLACK_DIVISOR: u64 = 8;
/// The most that a lane can owe while lanes share the load, in requests of the same load.
pub const LANE_DEBT_REQUESTS: u64 = 1_000;
/// A lane with fewer waiters than `queue.max_waiting` divided by this number may join a full queue,
/// until that has twice its size.
pub const LANE_SPARE_DIVISOR: u64 = 10;
/// Templates of one group.
pub const TEMPLATES_MAX: usize = 10_000;
/// Instances and copies of one group. The rest of [`RESOURCES_MAX`] stays free for other resources.
pub const INSTANCES_MAX: usize = 1_500_000;
/// Further instances of one group, which only small templates can create.
pub const INSTANCES_SPARE: usize = 200_000;
/// A template is small while it has fewer instances. A region's copies count as one template.
pub const SMALL_TEMPLATE_INSTANCES: usize = 10_000;
/// Template changes that have not been carried through to every instance's record yet.
pub const TEMPLATE_CHANGES_MAX: usize = 256;
/// The minimum time for which an instance outlives its last lease, in microseconds.
pub const INSTANCE_LINGER_US: u64 = 30_000_000;
/// The interval at which unused instances are evicted, in microseconds.
pub const INSTANCE_EVICTION_US: u64 = 16_000_000;
/// The names that an edit of a template examines within its log entry.
pub const REVIEWED_PER_COMMAND_MAX: usize = 128;
/// The stored size of a definition. Any valid spec fits, but removed entries take space too.
pub const DEFINITION_BYTES_MAX: usize = 40 * 1024;
/// The stored size of a busy adaptive limit, which keeps four sliding windows.
pub const ADAPTIVE_LIMIT_BYTES: usize = 5_632;
/// The stored size of a resource's spec, own fields and adaptive limits. A record has 128 KiB.
pub const RESOURCE_BYTES_MAX: usize = 120 * 1024;
/// The shortest window whose usage is discarded only on request: one day.
pub const LASTING_WINDOW_MS_MIN: u64 = 24 * 60 * 60 * 1000;
/// The wait of a request without a timeout, unless the resource sets `max_wait_ms`: ten minutes.
pub const WAIT_MS_DEFAULT: u64 = 10 * 60 * 1000;
/// The default of `usage_days` for a resource with prices or budgets.
pub const USAGE_DAYS_BILLED: u64 = 35;
/// Distinct pairs of a period and a time zone in one group.
pub const CALENDARS_MAX: usize = 512;
/// Characters of the name of a time zone.
pub const ZONE_NAME_LEN_MAX: usize = 40;
/// Resources of one pool.
pub const POOL_RESOURCES_MAX: usize = 16;
/// The time for which a holder may grant from a block, from its request, in microseconds.
pub const BLOCK_VALID_US: u64 = 2_000_000;
/// The holder stops this much earlier, which covers clocks that differ by 500 ppm.
pub const BLOCK_MARGIN_US: u64 = 5_000;
/// The time after a block's validity in which its holder can still close it without a write-off.
pub const BLOCK_GRACE_US: u64 = 5_000_000;
/// Permits of one block.
pub const BLOCK_PERMITS_MAX: u64 = 4_096;
/// Blocks of one holder for one resource.
pub const BLOCKS_PER_HOLDER_MAX: usize = 2;
/// Blocks of one group.
pub const BLOCKS_MAX: usize = 100_000;
/// The longest TTL of a permit, in milliseconds.
pub const BLOCK_TTL_MS_MAX: u64 = 15 * 60 * 1000;
/// The interval at which a block in its grace period is checked for requests that need its units.
pub const BLOCK_CHECK_US: u64 = 1_000_000;
/// One holder may reserve the quota of a rate limit divided by this,
pub const BLOCK_QUOTA_DIVISOR: u64 = 100;
/// or what the limit refills in this time, whichever is larger.
pub const BLOCK_REFILL_MS: u64 = 10_000;
/// A holder asks for no block of a resource that has a smaller concurrency limit.
pub const BLOCK_SLOTS_MIN: u64 = 32;
/// The time for which a resource opens no blocks after they have caused a rejection.
pub const BLOCK_RECALL_US: u64 = 3_000_000;
/// The longest retry delay that such a rejection suggests, in milliseconds.
pub const BLOCK_RECALL_RETRY_MS: u64 = 1_000;
/// A busy holder keeps a block for this long after the last request, in microseconds.
pub const BLOCK_DEMAND_US: u64 = 30_000_000;
/// The time for which a holder does not ask again after a refusal, in microseconds.
pub const BLOCK_RETRY_US: u64 = 250_000;
/// Settles, closes and opens of one command.
pub const SYNC_ITEMS_MAX: usize = 1_000;
/// An upper estimate of the bytes of one such command. It must fit the peer link's forward channel.
pub const SYNC_BYTES_MAX: usize = 240 * 1024;
/// On an adaptive resource, a quota of at least this stands for an unknown one.
pub const OPEN_QUOTA: u64 = 1_000_000_000_000;
/// The longest window whose pace follows rejections, in milliseconds.
pub const PACED_WINDOW_MS_MAX: u64 = 60_000;
/// The first pace of an open limit on requests, and its rise with each success.
pub const START_PACE: u64 = 60;
/// Until its first rejection, the burst of such a limit is its pace divided by this number.
pub const START_BURST_DIVISOR: u64 = 15;
/// A limit is saturated once it has held a request back for its window divided by this number.
pub const SATURATED_WINDOW_DIVISOR: u64 = 8;
/// The most of its headroom that a metered limit lends, in percent of the pace.
pub const LOAN_PERCENT_MAX: u64 = 5;
/// A rejection that asks for a longer delay than this many milliseconds is never noise.
pub const NOISE_DELAY_MS_MAX: u64 = 5_000;
/// Noise is forgotten after this many milliseconds without a rejection.
pub const NOISE_MEMORY_MS: u64 = 300_000;
/// A pace with a longer window admits a request at least this often, in milliseconds.
pub const PROBE_INTERVAL_MS: u64 = 60_000;
/// A `remaining` of at most the provider's `limit` divided by this number explains a rejection.
pub const LOW_REMAINING_DIVISOR: u64 = 20;
/// A pace stops following a `limit` that has not been repeated for this many milliseconds.
pub const STATED_LIMIT_MS: u64 = 180_000;
/// A rejection this soon after a pause cuts a pace that the headers state, in milliseconds.
pub const REJECTION_REPEATS_MS: u64 = 120_000;
/// The time in which a lease's repeated `throttled` report is a duplicate, if it caused no pause.
pub const REPEATED_REPORT_MS: u64 = 1_000;
/// The time for which an idle instance keeps a pace that it has learned, in microseconds.
pub const PACE_KEPT_US: u64 = 24 * 60 * 60 * 1_000_000;
/// The time after a calendar reset in which the provider may not have reset yet, in milliseconds.
pub const RESET_SKEW_MS: u64 = 300_000;
/// The time for which an observation holds if it is made that early, in milliseconds.
pub const EARLY_OBSERVATION_MS: u64 = 60_000;
/// Neither of these two times exceeds the period divided by this number.
pub const RESET_SKEW_DIVISOR: u64 = 12;
/// Entries of `budgets` and `shadow_budgets` together.
pub const BUDGETS_MAX: usize = 4;
/// The suggested delay after a rejection by earmarks. Nothing tells when the next lease will end.
pub const EARMARK_RETRY_MS: u64 = 100;
/// The budgets that the leases around one request have charged.
pub const PAID_BUDGETS_MAX: usize = 4 * BUDGETS_MAX;
/// The billed dimensions in a row of usage, and the missing prices in it.
pub const BILLED_DIMENSIONS_MAX: usize = 32;
/// Bytes of one such entry.
pub const BUDGET_ENTRY_LEN_MAX: usize = 320;
/// The time after an expiry in which a report still sets the bill, in microseconds.
pub const LATE_REPORT_US: u64 = 600_000_000;
/// Maximum expired leases that one group keeps for such a report, beyond the usual retention.
pub const LATE_LEASES_MAX: usize = 100_000;
/// Approximate bytes of the bill of an ended lease.
pub const REMEMBERED_BILL_BYTES: u64 = 128;
/// Prices of one resource.
pub const PRICES_MAX: usize = 16;
/// The number of units that a price is for.
pub const PRICE_UNITS: u64 = 1_000_000;
/// Largest `usage_days` of a resource.
pub const USAGE_DAYS_MAX: u64 = 400;
/// Rows of daily usage in one group. Beyond it, each day has one further row for all new usage.
pub const USAGE_ROWS_MAX: usize = 1_000_000;
/// Rows of monthly usage in one group, with one further row for each month beyond it.
pub const MONTHLY_ROWS_MAX: usize = 1_500_000;
/// Days for which a monthly row outlasts its month: the longest 13 months.
pub const MONTHLY_ROW_DAYS: u64 = 397;
/// The interval at which such rows expire, in microseconds.
pub const USAGE_EXPIRY_US: u64 = 60_000_000;
/// The largest difference between two clocks that does not count as a jump, in milliseconds.
pub const CLOCK_SKEW_MS: u64 = 300_000;
/// The time for which a jump of the wall clock is retained through later periods, in milliseconds.
pub const CLOCK_JUMP_KEPT_MS: u64 = 3_600_000;
/// Periods that a calendar can return to, and earlier generations whose usage a fixed window keeps.
pub const EARLIER_PERIODS_MAX: usize = 16;
/// The leader corrects the estimated end of a calendar period that is off by more milliseconds.
pub const PERIOD_END_ERROR_MS: u64 = 1_000;
/// Views or reported budgets in one command. [`SYNC_BYTES_MAX`] bounds it too.
pub const SYNC_BUDGETS_MAX: usize = 2_000;
/// The time for which a copy of a global budget outlives its last view or report, in microseconds.
pub const COPY_KEPT_US: u64 = 60_000_000;
/// A view has the next period if its replica has not seen that begin after this many milliseconds.
pub const PERIOD_OVERDUE_MS: u64 = 5_000;
/// Regions whose last report is retained. Beyond it, the one that has been silent longest is evicted.
pub const RECEIPTS_MAX: usize = 512;
/// Rows of usage that one command examines for deletion.
pub const DELETE_ROWS_MAX: usize = 4_000;
/// Removals of regions that are recorded, and likewise restores. Beyond it, the earliest is evicted.
pub const REMOVALS_MAX: usize = 64;
/// Lost nodes that are recorded, and likewise retired ones. Beyond it, the earliest is evicted.
pub const LOST_NODES_MAX: usize = 256;
/// Bytes in the peer address of a lost node.
pub const PEER_ADDRESS_BYTES_MAX: usize = 512;
/// Names of each kind that the record of a restore lists.
pub const SAMPLE_NAMES_MAX: usize = 20;
