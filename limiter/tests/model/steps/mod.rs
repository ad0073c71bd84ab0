//! Random steps with small quotas, short windows and few names, so that leases contend.
//!
//! A step is described independently of the state ("release the lease of request r7", "go to the
//! next due time"), so that a failing list of steps stays meaningful when it is shrunk.

mod adaptive;
mod billing;
mod blocks;
mod dice;
mod sharing;
mod terms;
pub mod translate;

use std::collections::BTreeMap;

pub use adaptive::{adaptive_steps, lane_steps, pinned_steps, upgrade_steps};
pub use billing::{billing_steps, billing_steps_at, fail_fast_steps, tenant_steps};
pub use dice::{level, steps, steps_at};

/// The resource names that steps use. `u:a` and `u:b` match templates.
pub const NAMES: [&str; 4] = ["x", "y", "u:a", "u:b"];
/// The stored name and the prefix of each template, broader prefixes first. The last two templates
/// create budgets.
pub const TEMPLATES: [(&str, &str); 4] =
    [("*all", "u:"), ("*one", "u:a"), ("*tenants", "t:"), ("*special", "t:a")];
pub const LANES: [&str; 3] = ["default", "a", "b"];
/// The values of the metadata key `user`. The empty value yields no budget name.
pub const USERS: [&str; 3] = ["a", "b|1", ""];
/// The calendar of daily usage, as (period in milliseconds, time zone).
pub const DAYS: (u64, &str) = (86_400_000, "UTC");

/// Returns true for the budgets and their templates.
pub fn is_budget(name: &str) -> bool {
    name.starts_with("t:") || matches!(name, "team" | "*tenants" | "*special")
}

pub fn is_template(name: &str) -> bool {
    name.starts_with('*')
}

/// The algorithm of a limit in the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Window,
    Bucket,
    Concurrency,
    /// A calendar window in this time zone. Its period is a minute or an hour.
    Fixed(&'static str),
}

/// The quantity that a limit counts for an acquire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cost {
    One,
    Load,
    /// The units of the dimension `a`.
    DimensionA,
    /// For budgets: the dimension `output`. Loads spell it `output_tokens` (the model's `b`), and
    /// only a budget treats the two names as the same.
    Output,
    /// For budgets: the price.
    Spend,
}

pub const COSTS: [Cost; 3] = [Cost::One, Cost::Load, Cost::DimensionA];

/// The corrections that a release makes to a charge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrueUp {
    Both,
    DebitOnly,
    None,
}

/// A limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limit {
    pub kind: Kind,
    pub quota: u64,
    /// Stored but unused for a concurrency limit.
    pub window_ms: u64,
    pub burst: Option<u64>,
    pub cost: Cost,
    pub true_up: TrueUp,
    pub overdraft: bool,
}

/// A resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Spec {
    pub limits: BTreeMap<&'static str, Limit>,
    pub max_waiting: u32,
    pub max_wait_ms: u64,
    pub claim_ms: u64,
    pub default_ttl_ms: u64,
    pub max_ttl_ms: u64,
    pub max_pause_ms: u64,
    pub headroom_percent: u64,
    pub lanes: BTreeMap<&'static str, Lane>,
    pub is_fast: bool,
    pub is_adaptive: bool,
    pub fail_fast: bool,
    pub billing: Billing,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Billing {
    pub budgets: Vec<&'static str>,
    pub shadow_budgets: Vec<&'static str>,
    pub prices: BTreeMap<&'static str, u64>,
    pub usage_days: u64,
}

impl Billing {
    /// Returns the number of budgets, including shadow budgets.
    pub fn entries(&self) -> usize {
        self.budgets.len() + self.shadow_budgets.len()
    }

    /// Returns true if there are budgets or prices.
    pub fn is_billed(&self) -> bool {
        self.entries() + self.prices.len() > 0
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BillingChange {
    Budgets(Vec<&'static str>),
    ShadowBudgets(Vec<&'static str>),
    Price(&'static str, Option<u64>),
    NoPrices,
    UsageDays(u64),
    FailFast(bool),
}

/// The settings of a lane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lane {
    pub weight: u64,
    pub max: BTreeMap<&'static str, u64>,
    pub reserve: BTreeMap<&'static str, u64>,
    pub max_waiting: Option<u32>,
}

impl Lane {
    pub const UNCONFIGURED: Self =
        Self { weight: 1, max: BTreeMap::new(), reserve: BTreeMap::new(), max_waiting: None };
}

impl Spec {
    pub fn lane(&self, name: &str) -> &Lane {
        static UNCONFIGURED: Lane = Lane::UNCONFIGURED;
        self.lanes.get(name).or(self.lanes.get("*")).unwrap_or(&UNCONFIGURED)
    }

    /// Returns false if fast grants are on together with a setting that rules them out: a
    /// concurrency limit that counts more than one per acquire, or a lane's ceiling or reserve.
    pub fn has_valid_grants(&self) -> bool {
        let is_weighted =
            |limit: &Limit| limit.kind == Kind::Concurrency && limit.cost != Cost::One;
        let has_share = |lane: &Lane| !lane.max.is_empty() || !lane.reserve.is_empty();
        !self.is_fast
            || !(self.limits.values().any(is_weighted) || self.lanes.values().any(has_share))
    }

    /// Returns true if lanes name only existing limits, no reserve exceeds its lane's ceiling, the
    /// wildcard lane `*` has no reserve, and the reserves of each limit fit its quota.
    pub fn has_valid_lanes(&self) -> bool {
        let is_valid = |(name, lane): (&&str, &Lane)| {
            let is_below_max =
                |(limit, units): (&&str, &u64)| lane.max.get(limit).is_none_or(|max| units <= max);
            lane.max.keys().chain(lane.reserve.keys()).all(|limit| self.limits.contains_key(limit))
                && lane.reserve.iter().all(is_below_max)
                && (*name != "*" || lane.reserve.is_empty())
        };
        let reserved = |limit: &str| {
            self.lanes.values().filter_map(|lane| lane.reserve.get(limit)).sum::<u64>()
        };
        self.lanes.iter().all(is_valid)
            && self.limits.iter().all(|(name, limit)| reserved(name) <= limit.quota)
    }
}

/// A change to the settings of a lane. `Max` and `Reserve` apply to the limit that the patch names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LaneChange {
    Weight(u64),
    Max(Option<u64>),
    Reserve(Option<u64>),
    Remove,
}

/// The change that a patch makes to one limit or to one setting of the resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    Quota(u64),
    Window(u64),
    Burst(Option<u64>),
    Cost(Cost),
    Add(Limit),
    Remove,
    /// Sets the resource's `claim_ms`.
    ClaimMs(Option<u64>),
    Lane(&'static str, LaneChange),
    Fast(bool),
    /// The settings `adaptive` and `headroom_percent`.
    Feedback(bool, u64),
    Billing(BillingChange),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Load {
    Scalar(u64),
    Map { a: u64, b: u64 },
}

impl Load {
    pub fn total(&self) -> u64 {
        match self {
            Self::Scalar(n) => *n,
            Self::Map { a, b } => a + b,
        }
    }
}

/// A usage report, which may omit dimensions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Used {
    Scalar(u64),
    /// The units of the dimensions `a` and `b`.
    Map([Option<u64>; 2]),
}

/// The optional part of a release or an extend.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Report {
    pub used: Option<Used>,
    /// The outcome `throttled`, with its `retry_after_ms`.
    pub throttled: Option<Option<u64>>,
    /// The outcome `ok` (true) or `failed` (false). Ignored if `throttled` is set.
    pub is_ok: Option<bool>,
    /// The name of a limit, and the units that the provider reports as remaining.
    pub observed: Option<(&'static str, u64)>,
    /// The provider's quota for the observed limit.
    pub limit: Option<u64>,
    pub reset_ms: Option<u64>,
    pub billed: Option<&'static [(&'static str, u64)]>,
    /// The units of `billed` that are a guess.
    pub estimated_part: Option<&'static [(&'static str, u64)]>,
    /// Replaces the price of `billed`.
    pub spend: Option<u64>,
    pub estimated_spend: Option<u64>,
    /// The budgets that another lease has charged, if one pays for the request.
    pub paid: Option<&'static [&'static str]>,
    /// Replaces `used` for the limits of the resource.
    pub counted: Option<Used>,
    /// The longest window to which `counted` applies.
    pub counted_window_ms: Option<u64>,
    pub is_estimated: bool,
    pub is_unused: bool,
    /// True if the client that releases the lease also sent all of its extends. Only read if
    /// `is_unused` is set.
    pub is_extended: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acquire {
    pub request: u64,
    pub resource: &'static str,
    pub load: Load,
    pub priority: u8,
    pub wait_ms: u64,
    pub ttl_ms: Option<u64>,
    pub lane: &'static str,
    /// True if the request names its lane even if that is `default`.
    pub names_lane: bool,
    pub user: Option<&'static str>,
    pub alternatives: Vec<&'static str>,
    pub terms: Terms,
}

impl Acquire {
    pub fn given_lane(&self) -> Option<&'static str> {
        (self.names_lane || self.lane != "default").then_some(self.lane)
    }
}

/// The fields of an acquire that only budgets read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Terms {
    /// The most that the request can use of `a`, `b` and `characters`, which never has a price.
    pub earmark: Option<[u64; 3]>,
    /// The prices of which the work needs one.
    pub priced_by: Option<&'static [&'static str]>,
    /// The budgets that another lease has charged, if one pays for the request.
    pub paid: Option<&'static [&'static str]>,
}

/// A report from a node that holds blocks (capacity reserved for fast grants) of one resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sync {
    pub resource: &'static str,
    /// Selects one of the resource's blocks, counted from the newest.
    pub block: usize,
    /// The offset of the first permit in `settles` from the block's next unsettled permit.
    pub skip: i64,
    /// The acquires of the permits to settle, each with its call number.
    pub settles: Vec<(Acquire, u64)>,
    /// If set, closes the block, and reports this many granted permits in addition to those that
    /// were settled before this log entry.
    pub close: Option<u64>,
    pub open: Option<Open>,
}

/// A request to open a new block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Open {
    pub holder: u64,
    pub salt: u128,
    /// The units to reserve for each kind of cost, in the order of [`COSTS`].
    pub units: [u64; 3],
    pub ttl_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    Put {
        request: u64,
        resource: &'static str,
        spec: Spec,
        condition: Condition,
    },
    Patch {
        request: u64,
        resource: &'static str,
        limit: &'static str,
        change: Change,
        condition: Condition,
    },
    Delete {
        request: u64,
        resource: &'static str,
        force: bool,
    },
    /// An acquire and its call number, or 0 for none. The call number tells the attempts of one
    /// request apart, so that a disconnect affects only its own attempt.
    Acquire(Acquire, u64),
    Reattach {
        request: u64,
        call: u64,
    },
    Detach {
        /// The disconnected attempts, as (request, call number).
        calls: Vec<(u64, u64)>,
        /// True if the clients cannot return, so that their leases end at once.
        for_good: bool,
    },
    Release {
        request: u64,
        report: Report,
    },
    Extend {
        request: u64,
        ttl_ms: Option<u64>,
        report: Report,
    },
    Pause {
        request: u64,
        resource: &'static str,
        for_ms: Option<u64>,
    },
    Resume {
        request: u64,
        resource: &'static str,
    },
    Cancel {
        requests: Vec<u64>,
    },
    Recharge {
        request: u64,
    },
    Keepalive {
        requests: Vec<u64>,
    },
    BeginPeriod {
        period_ms: u64,
        zone: &'static str,
        number: i64,
        remaining_ms: u64,
    },
    Sync(Sync),
    /// Adopts a permit, which is selected as in [`Sync`]. If `is_forged`, the command presents an
    /// API key that does not match the tag in the permit's id.
    Adopt {
        request: u64,
        resource: &'static str,
        block: usize,
        skip: i64,
        is_forged: bool,
    },
    Tick,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    Any,
    Absent,
    Version(u64),
}

/// The advance of log time before a step, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Advance {
    By(u64),
    /// Stamps the entry with an earlier time, which must not move log time back.
    Back(u64),
    /// Advances to this many microseconds before the next due time.
    Due(u64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub advance: Advance,
    /// If set, the state is first rebuilt from its records.
    pub reload: bool,
    pub commands: Vec<Command>,
}
