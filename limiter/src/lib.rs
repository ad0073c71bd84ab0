//! The pure core of RateQueue: resources, limits, leases and the queue.
//!
//! [`State`] is the state machine that every replica of a group runs. It changes only through
//! [`State::apply`], which takes one log entry and returns an [`Outcome`] for each command, along
//! with [`Event`]s. Replication, storage, networking and clocks are in other crates.
//!
//! # Invariants
//!
//! - `apply` is total and deterministic: no clock, randomness, floats, hash order, panics or I/O.
//! - Time is the [`LogTime`] of the entries, and never goes back.
//! - The state consists of [`Record`]s. Everything else is derived, so a state rebuilt from its
//!   records behaves identically.
//! - A decision takes O(log n) in the number of resources and waiters.
//! - Names and numbers are validated by their constructors ([`ResourceName`], [`Priority`] and so
//!   on).
//! - [`State::check`] verifies the relations between resources, queues and leases.
//!
//! # Modules
//!
//! Each module imports only those listed above it.
//!
//! | Module | Contents |
//! |---|---|
//! | `model` | Commands, outcomes, events and their values |
//! | `limit` | The algorithms: token bucket, sliding window, fixed window, concurrency; the pace |
//! | `collections` | Containers |
//! | `state` | Records, indexes and reads |
//! | `lease` | The lifecycle of a lease |
//! | `commands` | Applying a log entry |
//! | `holder` | One node's side of fast grants, which reads the state and is not part of it |

pub mod caps;
mod collections;
mod commands;
mod holder;
mod lease;
mod limit;
mod model;
mod state;

pub use commands::Applied;
pub use holder::{FastRequest, Holder, Miss, Report};
pub use limit::throttle::Throttle;
pub use model::api_key::{Action, ApiKey, BadKeyId, KeyId, Scope, SecretDigest};
pub use model::billing::{BillDetails, BillTerms};
pub use model::block::{
    Adopt, BlockEvent, CloseBlock, GrantPath, HolderId, OpenBlock, Settle, SyncBlocks, Units,
};
pub use model::budget::Ineligible;
pub use model::budget_entry::BudgetEntry;
pub use model::calendar::{BeginPeriod, Calendar, CalendarPeriod};
pub use model::command::{
    Acquire, Basis, Call, Cancel, ChangeKey, ClaimName, Command, DeleteResource, Detach, Extend,
    FenceClaims, IfPause, Keepalive, KeyChange, NO_CALL, PatchResource, Pause, PauseChange,
    PutClaimed, PutResource, Reattach, Recharge, Release, Resume, SetUsage, UnclaimName, Withdraw,
};
pub use model::condition::{BudgetScope, Condition};
pub use model::copies::{
    Amount, BudgetReport, BudgetView, ChargeBudgets, LimitView, Receipt, SyncBudgets,
};
pub use model::daily::{
    DeleteUsage, DeletedUsage, GapCause, RegionRemoval, RowKind, UsageCursor, UsageFilter,
    UsageGap, UsageKey, UsagePeriod, UsageRow, month_of,
};
pub use model::definition::{
    Amounts, Budgets, Definition, Entries, Export, Fingerprint, LaneFields, Paths, QueueFields,
    is_cache_price,
};
pub use model::edit::{Added, Change, Edit, EditAttempt, Loss, Lost, Omitted};
pub use model::event::{
    BucketChange, BudgetEvent, Corrections, EndDetails, Event, EventKind, QueueCounts, Rejection,
    UsageChange,
};
pub use model::feedback::{
    Feedback, FeedbackSpec, ManualPause, PaceCause, PauseCause, PauseView, ProviderQuota,
    WorkOutcome,
};
pub use model::lane::{LaneAmounts, LaneSpec, LaneUsage};
pub use model::lease_id::{BadLeaseId, LeaseId};
pub use model::level::{
    Features, LEVEL_BATCH, LEVEL_BUDGETS, LEVEL_CALLERS, LEVEL_COPIES, LEVEL_COUNTED_WINDOW,
    LEVEL_DELETE_USAGE, LEVEL_EDITS, LEVEL_ELEVENTH, LEVEL_ENDINGS, LEVEL_FAIRNESS, LEVEL_FAST,
    LEVEL_FEEDBACK, LEVEL_FEES, LEVEL_FIRST, LEVEL_KEYS, LEVEL_MAX, LEVEL_MONTHS, LEVEL_NAMES,
    LEVEL_NOISE, LEVEL_PACE, LEVEL_PROBE_PAUSES, LEVEL_RECOVERY, LEVEL_REGIONS, LEVEL_REMOVALS,
    LEVEL_RESTORES, LEVEL_SERVED_MIN, LEVEL_SHARING,
};
pub use model::load::{BadLoad, Load, Uncounted};
pub use model::name::{
    BadName, KeyName, LaneKey, LaneName, LimitName, NamePattern, Placement, PriceKey, RequestId,
    ResourceName, RowName, ZoneName,
};
pub use model::numbers::{Bounds, Metadata, OutOfBounds, Priority, TtlMs, WaitMs};
pub use model::outcome::{
    BillView, Blocked, BudgetFault, BudgetRefusal, ClaimView, End, Grant, LaneLimits, LeaseState,
    LeaseView, LimitUsage, Lineage, LiveLeases, Outcome, PastClaims, Phase, QueueHead,
    QueuePosition, Refusal, Released, Reply, ResourceFilter, ResourceUsage, ResourceView,
};
pub use model::patch::{
    FeedbackPatch, LanePatch, LeasePatch, LimitPatch, Patch, QueuePatch, ResourcePatch,
};
pub use model::price::{Prices, SPEND};
pub use model::pricing::{Unpriced, base_of};
pub use model::recovery::{LostNode, NameSample, RegionRestore};
pub use model::spec::{
    Algorithm, Cost, Grants, InvalidResource, Kind, LeaseSpec, LimitDraft, LimitSpec, QueueSpec,
    ResourceSpec, Rule, TrueUp,
};
pub use model::time::LogTime;
pub use state::blocks::Block;
pub use state::calendar::{Calendars, CurrentPeriod};
pub use state::capacity::{Capacity, Table};
pub use state::check::Broken;
pub use state::copies::read::{LaterPeriod, QueueCursor};
pub use state::daily::row::UsageRecord;
pub use state::lanes::LaneRecord;
pub use state::lease::LeaseRecord;
pub use state::names::{Catalog, NameReservation};
pub use state::resource::ResourceRecord;
pub use state::review::Review;
pub use state::store::changes::{CheckpointGeneration, Extent, NotCut};
pub use state::store::epoch::next_epoch;
pub use state::store::load::Loader;
pub use state::store::records::{Meta, Record, RecordKey, RememberedRequest};
pub use state::templates::TemplateChange;
pub use state::views::blocks::BlockView;
pub use state::views::quotas::Quotas;
pub use state::violation::Inconsistent;
pub use state::{Cut, State};
