//! Feature levels: the rules that a group follows.
//!
//! All replicas must decide alike, whichever version they run. The rules therefore depend on a
//! replicated number, which [`crate::Command::RaiseLevel`] raises once every member supports it.
//! Other modules test for a rule by name, never by number.
//!
//! | Level | Adds |
//! |---|---|
//! | 1 | The rules of release 66656ad |
//! | 2 | Detached leases and `claim_ms`; gating a load of 0; one work allowance per entry; an identical put is a no-op; estimates are not stored; retention is bounded in bytes; names of up to 256 characters with `@ / + = ~ [ ]`; released names are retained |
//! | 3 | API keys; forwarding commands in batches |
//! | 4 | Usage reports, pauses, provider feedback and overdraft; recharging late grants; refunds for every undelivered grant; bounded carry-over when a limit changes; separate retention for changes; revoked keys are retained; lanes, templates, calendar windows and pools; fast grants |
//! | 5 | The adaptive pace; observations that end, and that keep to their calendar period; a success ends the doubling of pauses; percent-encoded characters in names; capped blocks, early and refunded write-offs, and recalls after a rejection; lanes that share the limit that binds, and lane settings by prefix; setting usage; instances that return to an enclosing template; budgets, prices, daily usage and early rejection |
//! | 6 | Monthly usage and estimated spend; calendars that follow a corrected clock; noise that neither pauses nor cuts; following a bucket without numbers; loans from the headroom; reserves that heed `observed`; slot time shared from the first request; `counted_window_ms`; unused and estimated leases; late reports that set the bill; claims of queued grants |
//! | 7 | A global leader that moves; regional copies of global budgets; deleting usage; a price per request that needs no other price; headers that outweigh rejections |
//! | 8 | Spare instances for small templates; a record of removed regions |
//! | 9 | Regional copies that return from a wrong clock; restoring one region |
//! | 10 | Definitions that follow their templates; plans; lasting usage that is discarded only on request, and survives a rename; spend without a cap on debt; usage that returns with its period; rows for the leases of a deleted resource; rejecting uncounted loads; a record of whole restores; withdrawing an acquire by its key; conditional releases, pauses and resumes; budgets that need their lane or metadata; earmarks; work that needs a price; leases that another pays for; bills that are itemized, partly estimated, or priced by the holder; outages; open quotas that rise only on evidence |
//! | 11 | No rules yet |

use serde::{Deserialize, Serialize};

/// The level of a group that has never raised it.
pub const LEVEL_FIRST: u32 = 1;
/// Adds numbered requests, detached leases and `claim_ms`.
pub const LEVEL_CALLERS: u32 = 2;
/// Adds longer resource names and more characters in them.
pub const LEVEL_NAMES: u32 = 2;
/// Adds API keys.
pub const LEVEL_KEYS: u32 = 3;
/// Adds forwarding commands in batches.
pub const LEVEL_BATCH: u32 = 3;
/// Adds usage reports, pauses, provider feedback and recharging.
pub const LEVEL_FEEDBACK: u32 = 4;
/// Adds lanes, templates, calendar windows and pools.
pub const LEVEL_SHARING: u32 = 4;
/// Adds fast grants.
pub const LEVEL_FAST: u32 = 4;
/// Adds the adaptive pace, and `limit` and `reset_ms` in observations.
pub const LEVEL_PACE: u32 = 5;
/// Adds percent-encoded characters in names, lanes and patterns.
pub const LEVEL_ESCAPES: u32 = 5;
/// Adds the cap on blocks, and refunds of their write-offs.
pub const LEVEL_BLOCK_CAP: u32 = 5;
/// Adds lanes that share the limit that binds, lane settings by prefix, and setting usage.
pub const LEVEL_FAIRNESS: u32 = 5;
/// Adds budgets, prices, daily usage and early rejection.
pub const LEVEL_BUDGETS: u32 = 5;
/// Adds lanes that share the time of slots from the first request.
pub const LEVEL_FAIR_SLOTS: u32 = 6;
/// Adds monthly usage, estimated spend, and calendars that follow a corrected clock.
pub const LEVEL_MONTHS: u32 = 6;
/// Adds a pace that tells a busy provider from an exhausted quota.
pub const LEVEL_NOISE: u32 = 6;
/// Adds `counted_window_ms` to a release.
pub const LEVEL_COUNTED_WINDOW: u32 = 6;
/// Adds unused and estimated leases, and late reports that set the bill.
pub const LEVEL_ENDINGS: u32 = 6;
/// Adds a global leader that moves to a better node, and nine global voters in three regions.
pub const LEVEL_REGIONS: u32 = 7;
/// Adds regional copies of global budgets.
pub const LEVEL_COPIES: u32 = 7;
/// Adds deleting rows of usage.
pub const LEVEL_DELETE_USAGE: u32 = 7;
/// Adds a price per request that needs no price for the load.
pub const LEVEL_FEES: u32 = 7;
/// Adds headers that outweigh rejections.
pub const LEVEL_PROBE_PAUSES: u32 = 7;
/// Adds the record of removed regions.
pub const LEVEL_REMOVALS: u32 = 8;
/// Adds regional copies that return from a wrong clock.
pub const LEVEL_RECOVERY: u32 = 9;
/// Adds restoring one region into a running cluster.
pub const LEVEL_RESTORES: u32 = 9;
/// Adds definitions that follow their templates, plans, and usage that is discarded only on request.
pub const LEVEL_EDITS: u32 = 10;
/// The level for all rules that this release changes.
pub const LEVEL_ELEVENTH: u32 = 11;
/// The level of the previous release. A group below it replays its log and rises, but serves no
/// clients, and a node that supports less is no peer.
pub const LEVEL_SERVED_MIN: u32 = LEVEL_EDITS;
/// The highest level that this version supports.
pub const LEVEL_MAX: u32 = LEVEL_ELEVENTH;

/// The feature level of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Level(pub u32);

/// Declares a predicate for each rule, true from the given level on.
macro_rules! rules {
    ($($(#[$doc:meta])* $rule:ident since $level:literal;)+) => {
        impl Level {
            $($(#[$doc])* pub fn $rule(self) -> bool {
                self.0 >= $level
            })+
        }
    };
}

rules! {
    /// A load of 0 is granted only while its limits have a unit free.
    gates_empty_loads since 2;
    /// The commands of an entry share one work allowance, and leftover work does not go first.
    shares_work since 2;
    /// A put that changes nothing keeps the version.
    keeps_identical since 2;
    /// Wait estimates are computed when they are read, and never stored.
    keeps_no_estimates since 2;
    /// Retained records are bounded in bytes.
    bounds_bytes since 2;
    /// Reserving a recently released name requires the number of its last reservation.
    remembers_past_claims since 2;
    /// A leftover waiter of a deleted resource ends as rejected, even if it is released first.
    rejects_left_over since 2;
    /// Every command advances its resource on entry and on exit.
    always_advances since 4;
    /// An unreported dimension keeps its charge, and an expired lease can still report usage.
    counts_all_usage since 4;
    /// The dimensions `input` and `output` match limits on `input_tokens` and `output_tokens`.
    aliases_dimensions since 4;
    /// A grant reports its age, and can be recharged when it is delivered late.
    recharges_late_grants since 4;
    /// Every grant that no client received ends as lapsed, with a refund.
    refunds_undelivered since 4;
    /// A changed resource keeps only the usage and the TTLs that its new settings allow.
    bounds_carry_over since 4;
    /// Responses to changes have their own retention bound, counted from the commit.
    retains_changes_apart since 4;
    /// One holder reserves only a small part of a rate limit.
    caps_blocks since 5;
    /// A write-off comes early for a waiter, and a late close refunds it.
    refunds_write_offs since 5;
    /// A rejection that only blocks cause recalls them.
    recalls_on_rejection since 5;
    /// The settle of an adopted permit does not charge its usage twice.
    corrects_adoptions since 5;
    /// An observation debits the limit's gate instead of its counter, so that the debit can end.
    gates_observations since 5;
    /// A success ends the doubling of pauses, and raises the pace.
    counts_successes since 5;
    /// Lanes share the limit that binds, follow changes in bounded steps, and can join a full queue.
    isolates_lanes since 5;
    /// Lanes assume no hold time before they have measured one, and share it also without a rate limit.
    learns_holds since 6;
    /// A keepalive advances a resource once for all its consecutive leases.
    groups_keepalives since 5;
    /// A refusal also names the pause and the deferred lease that block its request.
    names_all_causes since 5;
    /// Deleting a template returns its instances to the enclosing one, if any.
    returns_instances since 5;
    /// Priced usage also counts in monthly rows, with its estimated part, and gaps are recorded.
    keeps_months since 6;
    /// A lower `usage_days` does not shorten the life of a stored row.
    keeps_row_expiry since 6;
    /// A calendar returns from a jump ahead as soon as the clock is corrected.
    undoes_clock_jumps since 6;
    /// Rejections that slowing down does not end are noise, which neither pauses nor cuts.
    tolerates_noise since 6;
    /// A limit without a number admits what the provider's bucket has free.
    follows_buckets since 6;
    /// A higher priority or an underserved lane may borrow the headroom.
    lends_headroom since 6;
    /// A grant from the queue whose charge would outlast it lapses unless it is claimed.
    claims_queued_grants since 6;
    /// A lease counts as estimated unless its release has measured the usage.
    marks_estimates since 6;
    /// An expired lease is kept for a late report, which sets its bill in both directions.
    amends_expired_bills since 6;
    /// A report of `input_tokens` corrects a load of `input` on every resource.
    shortens_reports since 6;
    /// The price of `cache_write_1h` defaults to that of `cache_write`.
    prices_long_cache_writes since 6;
    /// A reserve waits for an observed debit.
    reserves_heed_debits since 6;
    /// If `one` is the only price, a scalar load is free.
    frees_load_of_fees since 7;
    /// An expired lease that is evicted before its late report counts as forgotten early.
    counts_lost_reports since 7;
    /// A late report finds a row that was undated at the expiry, also on a later day.
    remembers_first_date since 7;
    /// While the headers show free quota, only a limit that probe pauses have shown cuts the pace.
    believes_headers since 7;
    /// A small template can create instances although the table is full.
    has_spare_instances since 8;
    /// A copy gives up a predicted period that the global group disproves.
    corrects_predictions since 9;
    /// A region's removal does not replace an earlier one, because a restore can undo it.
    keeps_earlier_removals since 9;
    /// A renamed limit with lasting usage keeps its counter.
    keeps_renamed_counters since 10;
    /// No cap on debt applies to a limit on `spend`, and its usage can be set above its quota.
    counts_spend_in_full since 10;
    /// A calendar that returns to a period counts the usage of that period again.
    restores_periods since 10;
    /// The held leases of a deleted resource count in the usage rows, as if they had expired.
    counts_dropped_leases since 10;
    /// A load with dimensions is rejected if no limit, price or budget counts any of them.
    rejects_uncounted_loads since 10;
    /// A restore of the whole cluster is recorded, so that usage reports show its gap.
    records_whole_restores since 10;
    /// A lease records that it has named the default lane, because a budget may need a lane.
    tells_lanes_apart since 10;
    /// Only the unknown part of a bill is an estimate, and the usage rows keep the billed dimensions.
    itemizes_bills since 10;
    /// A release without an outcome, usage or an observation does not raise an open quota.
    needs_evidence since 10;
}

/// The record of the feature level. Absent until the level is first raised.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Features {
    pub(crate) level: u32,
}

impl Features {
    /// The group's feature level.
    #[must_use]
    pub fn level(&self) -> u32 {
        self.level
    }
}
