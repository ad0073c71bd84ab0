//! The configuration of a resource, with its defaults and validation.
//!
//! A [`LimitDraft`] is a limit as the user wrote it. Puts, patches and files all go through
//! [`LimitDraft::finish`], which fills in the defaults and validates it.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::SeqAccess;
use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::budget_entry::BudgetEntry;
use crate::model::calendar::{Calendar, CalendarPeriod};
use crate::model::feedback::FeedbackSpec;
use crate::model::lane::{self, LaneSpec};
use crate::model::level::{
    LEVEL_BUDGETS, LEVEL_CALLERS, LEVEL_COPIES, LEVEL_EDITS, LEVEL_FAST, LEVEL_FEEDBACK,
    LEVEL_SHARING, Level,
};
use crate::model::name::{LaneKey, LaneName, LimitName, NamePattern, ZoneName};
use crate::model::numbers::Bounds;
use crate::model::price::{Prices, SPEND};
use crate::model::stored::{Anchor, Extensible, stored, unit_variant};

/// The complete, valid configuration of a resource. The default lacks only its limits.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResourceSpec {
    /// 1 to 16 limits. An acquire is charged to all of them, or to none.
    pub limits: BTreeMap<LimitName, LimitSpec>,
    /// The queue settings.
    pub queue: QueueSpec,
    /// The lease settings.
    pub lease: LeaseSpec,
    /// The feedback settings.
    pub feedback: FeedbackSpec,
    /// The settings of lanes.
    pub lanes: BTreeMap<LaneKey, LaneSpec>,
    /// The way in which leases are granted.
    pub grants: Grants,
    /// The resources that each grant is charged to as well.
    pub budgets: Vec<BudgetEntry>,
    /// Further budgets, which never reject a request.
    pub shadow_budgets: Vec<BudgetEntry>,
    /// The prices from which the spend of a lease follows.
    pub prices: Prices,
    /// The days for which daily usage is kept, 0 to 400.
    pub usage_days: u64,
    /// `queue.fail_fast`: a request whose wait cannot succeed is rejected on arrival.
    pub fail_fast: bool,
    /// Regional resources may use this global budget, through a copy in their region.
    pub regional_copies: bool,
    /// No one has set `queue.max_wait_ms`, so it applies only to requests without a timeout.
    pub uncapped_waits: bool,
}
stored!(ResourceSpec: [] limits [queue, lease] {
    1: feedback since LEVEL_FEEDBACK,
    2: lanes since LEVEL_SHARING,
    3: grants since LEVEL_FAST,
    4: budgets since LEVEL_BUDGETS,
    5: shadow_budgets since LEVEL_BUDGETS,
    6: prices since LEVEL_BUDGETS,
    7: usage_days since LEVEL_BUDGETS,
    8: fail_fast since LEVEL_BUDGETS,
    9: regional_copies since LEVEL_COPIES,
    10: uncapped_waits since LEVEL_EDITS,
});

/// The way in which a resource grants leases.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grants {
    /// Every grant is committed to the log before its response.
    #[default]
    Committed,
    /// Any node may grant from capacity that it has reserved through the log.
    Fast,
}

/// One limit, complete and valid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LimitSpec {
    /// The algorithm and its parameters.
    pub rule: Rule,
    /// The part of a load that the limit counts.
    pub cost: Cost,
    /// The corrections that a usage report may make.
    pub true_up: TrueUp,
    /// Token buckets only: a full bucket grants a cost of up to `quota` and goes into debt, and
    /// unused units are refunded however long ago they were charged.
    pub overdraft: bool,
    /// The time zone of a fixed window, which always has one.
    pub time_zone: Option<ZoneName>,
}
stored!(LimitSpec: [rule, cost] true_up [] {
    1: overdraft since LEVEL_FEEDBACK,
    2: time_zone since LEVEL_SHARING,
});

impl LimitSpec {
    /// A limit with full true-up, and without an overdraft or a time zone.
    #[must_use]
    pub fn new(rule: Rule, cost: Cost) -> Self {
        Self { rule, cost, true_up: TrueUp::Both, overdraft: false, time_zone: None }
    }

    /// The calendar of a fixed window.
    #[must_use]
    pub fn calendar(&self) -> Option<Calendar> {
        let Rule::FixedWindow { period, .. } = self.rule else { return None };
        Some(Calendar { period, zone: self.time_zone.clone()? })
    }

    /// Returns true for a bucket that stays within its quota only while the resource is adaptive.
    #[must_use]
    pub fn relies_on_pace(&self) -> bool {
        let Rule::TokenBucket { quota, window_ms, .. } = self.rule else { return false };
        window_ms <= caps::PACED_WINDOW_MS_MAX
            && quota < caps::OPEN_QUOTA
            && self.rule.capacity() >= quota
    }

    /// The largest cost that can ever be granted.
    #[must_use]
    pub fn max_cost(&self) -> u64 {
        let capacity = self.rule.capacity();
        if self.overdraft { capacity.max(self.rule.quota()) } else { capacity }
    }
}

impl<'de> Anchor<'de> for TrueUp {
    fn finish<A: SeqAccess<'de>>(tag: u64, _: &mut A) -> Result<Self, A::Error> {
        unit_variant(tag)
    }
}

/// The algorithm of a limit, and its parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rule {
    /// At most `burst + quota * (t2 - t1) / window` in any interval.
    TokenBucket {
        /// Units refilled per window, 1 to 2^53.
        quota: u64,
        /// 1 ms to 31 days.
        window_ms: u64,
        /// Units that a full bucket holds, 1 to 2^53; `None` follows the quota.
        burst: Option<u64>,
    },
    /// At most `quota` in any window.
    SlidingWindow {
        /// Units in a window, 1 to 2^53.
        quota: u64,
        /// 1 ms to 31 days.
        window_ms: u64,
    },
    /// At most `quota` held at once.
    Concurrency {
        /// Units held at once, 1 to 2^53.
        quota: u64,
    },
    /// At most `quota` in each calendar period.
    FixedWindow {
        /// Units in a period, 1 to 2^53.
        quota: u64,
        /// The period.
        period: CalendarPeriod,
    },
}

impl Rule {
    /// The quota.
    #[must_use]
    pub fn quota(&self) -> u64 {
        match *self {
            Self::TokenBucket { quota, .. }
            | Self::SlidingWindow { quota, .. }
            | Self::FixedWindow { quota, .. }
            | Self::Concurrency { quota } => quota,
        }
    }

    /// The window in milliseconds, for a rate. That of a fixed window is nominal.
    #[must_use]
    pub fn window_ms(&self) -> Option<u64> {
        match *self {
            Self::TokenBucket { window_ms, .. } | Self::SlidingWindow { window_ms, .. } => {
                Some(window_ms)
            }
            Self::FixedWindow { period, .. } => Some(period.length_ms()),
            Self::Concurrency { .. } => None,
        }
    }

    /// The burst of a token bucket, otherwise the quota.
    #[must_use]
    pub fn capacity(&self) -> u64 {
        match *self {
            Self::TokenBucket { quota, burst, .. } => burst.unwrap_or(quota),
            Self::SlidingWindow { quota, .. }
            | Self::FixedWindow { quota, .. }
            | Self::Concurrency { quota } => quota,
        }
    }

    /// The same algorithm and window with another quota. Only a token bucket uses `burst`.
    pub(crate) fn resized(self, quota: u64, burst: u64) -> Self {
        match self {
            Self::TokenBucket { window_ms, .. } => {
                Self::TokenBucket { quota, window_ms, burst: Some(burst) }
            }
            Self::SlidingWindow { window_ms, .. } => Self::SlidingWindow { quota, window_ms },
            Self::FixedWindow { period, .. } => Self::FixedWindow { quota, period },
            Self::Concurrency { .. } => Self::Concurrency { quota },
        }
    }

    /// Returns true if the rules differ at most in their quota and burst.
    pub(crate) fn is_like(self, other: Self) -> bool {
        self.resized(1, 1) == other.resized(1, 1)
    }

    /// Returns true for the algorithms that count admissions over time.
    #[must_use]
    pub fn is_rate(&self) -> bool {
        self.window_ms().is_some()
    }
}

/// The part of a load that a limit counts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cost {
    /// Each acquire costs 1. The default of concurrency.
    One,
    /// Each acquire costs its scalar load. The default of rates.
    Load,
    /// Each acquire costs this dimension of its load map.
    Dimension(LimitName),
}

impl Cost {
    pub(crate) fn dimension(&self) -> Option<&LimitName> {
        match self {
            Self::Dimension(name) => Some(name),
            Self::One | Self::Load => None,
        }
    }
}

/// The corrections that a usage report may make to a rate limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrueUp {
    /// Unused units are refunded, and excess usage is debited.
    #[default]
    Both,
    /// Excess usage is debited, and nothing is refunded.
    DebitOnly,
    /// The charge is never corrected.
    None,
}

/// The queue settings. Their stored form is in `model/stored_queue.rs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueSpec {
    /// Leases that may wait at once, 0 to 1,000,000.
    pub max_waiting: u32,
    /// Longest wait, 0 ms to 31 days.
    pub max_wait_ms: u64,
    /// The time to claim a lease that was granted while its client was away, 0 to 60,000 ms. With
    /// 0, such waiters are skipped instead.
    pub claim_ms: u64,
}

impl Default for QueueSpec {
    fn default() -> Self {
        Self { max_waiting: 10_000, max_wait_ms: 60_000, claim_ms: caps::CLAIM_MS_DEFAULT }
    }
}

/// The lease settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseSpec {
    /// The default TTL, 1 ms to `max_ttl_ms`.
    pub default_ttl_ms: u64,
    /// Longest time to live, 1 ms to 31 days.
    pub max_ttl_ms: u64,
}

impl Default for LeaseSpec {
    fn default() -> Self {
        Self { default_ttl_ms: 60_000, max_ttl_ms: 900_000 }
    }
}

/// The kind of a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// Admissions over time.
    Rate,
    /// Cost held at once.
    Concurrency,
}

/// The algorithm of a rate limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Algorithm {
    /// Exact over every window. The default.
    #[default]
    SlidingWindow,
    /// Refilled continuously, with a burst.
    TokenBucket,
    /// Reset at the start of each calendar period.
    FixedWindow,
}

/// A limit as the user wrote it. Absent fields take their defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitDraft {
    /// Required.
    pub kind: Option<Kind>,
    /// For rates; sliding window when absent.
    pub algorithm: Option<Algorithm>,
    /// Required.
    pub quota: Option<u64>,
    /// Required for rates.
    pub window_ms: Option<u64>,
    /// For token buckets; follows the quota when absent.
    pub burst: Option<u64>,
    /// `load` for rates and `one` for concurrency when absent.
    pub cost: Option<Cost>,
    /// For rates; both when absent.
    pub true_up: Option<TrueUp>,
    /// Token buckets only. Defaults to false.
    pub overdraft: Option<bool>,
    /// Required for fixed windows, in place of `window_ms`. It implies that algorithm.
    pub period: Option<CalendarPeriod>,
    /// For fixed windows; UTC when absent.
    pub time_zone: Option<ZoneName>,
}

/// An invalid field of a resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{field} {allowed}")]
pub struct InvalidResource {
    /// The field, as a path: `limits.tpm.quota`.
    pub field: String,
    /// The requirement that it violates.
    pub allowed: String,
}

impl InvalidResource {
    /// Creates the error for a field.
    #[must_use]
    pub fn new(field: impl Into<String>, allowed: impl Into<String>) -> Self {
        Self { field: field.into(), allowed: allowed.into() }
    }
}

impl From<&LimitSpec> for LimitDraft {
    fn from(spec: &LimitSpec) -> Self {
        let mut draft = Self {
            kind: Some(Kind::Rate),
            quota: Some(spec.rule.quota()),
            window_ms: spec.rule.window_ms(),
            cost: Some(spec.cost.clone()),
            true_up: Some(spec.true_up),
            overdraft: spec.overdraft.then_some(true),
            ..Self::default()
        };

        match spec.rule {
            Rule::TokenBucket { burst, .. } => {
                draft.algorithm = Some(Algorithm::TokenBucket);
                draft.burst = burst;
            }
            Rule::SlidingWindow { .. } => draft.algorithm = Some(Algorithm::SlidingWindow),
            Rule::FixedWindow { period, .. } => {
                draft.algorithm = Some(Algorithm::FixedWindow);
                (draft.window_ms, draft.period) = (None, Some(period));
                draft.time_zone.clone_from(&spec.time_zone);
            }
            Rule::Concurrency { .. } => {
                draft.kind = Some(Kind::Concurrency);
                draft.true_up = None;
            }
        }

        draft
    }
}

impl LimitDraft {
    /// Fills in the defaults and validates the limit.
    ///
    /// # Errors
    /// [`InvalidResource`] names the invalid field.
    pub fn finish(self, name: &LimitName) -> Result<LimitSpec, InvalidResource> {
        let bad = |field: &str, allowed: &str| {
            InvalidResource::new(format!("limits.{name}.{field}"), allowed)
        };

        let kind = self.kind.ok_or_else(|| bad("kind", "is required: rate or concurrency"))?;
        let required = || bad("quota", &format!("is required: {}", Bounds::QUOTA));
        let quota = self.quota.ok_or_else(required)?;
        if !Bounds::QUOTA.contains(quota) {
            return Err(bad("quota", &must_be(Bounds::QUOTA)));
        }

        let rule = match kind {
            Kind::Rate => self.rate(quota, bad)?,
            Kind::Concurrency => {
                for (absent, field) in [
                    (self.algorithm.is_none(), "algorithm"),
                    (self.window_ms.is_none(), "window_ms"),
                    (self.burst.is_none(), "burst"),
                    (self.true_up.is_none(), "true_up"),
                    (self.period.is_none(), "period"),
                    (self.time_zone.is_none(), "time_zone"),
                ] {
                    if !absent {
                        return Err(bad(field, "is only for limits of kind rate"));
                    }
                }
                Rule::Concurrency { quota }
            }
        };

        let overdraft = self.overdraft.unwrap_or_default();
        if overdraft && !matches!(rule, Rule::TokenBucket { .. }) {
            return Err(bad("overdraft", "is only for the algorithm token_bucket"));
        }
        let cost = self.cost.unwrap_or(if rule.is_rate() { Cost::Load } else { Cost::One });
        let time_zone = self.period.map(|_| self.time_zone.unwrap_or(ZoneName::UTC));
        Ok(LimitSpec {
            rule,
            cost,
            true_up: self.true_up.unwrap_or_default(),
            overdraft,
            time_zone,
        })
    }

    fn rate(
        &self,
        quota: u64,
        bad: impl Fn(&str, &str) -> InvalidResource,
    ) -> Result<Rule, InvalidResource> {
        let implied = self.period.map(|_| Algorithm::FixedWindow);
        let algorithm = self.algorithm.or(implied).unwrap_or_default();
        let window_ms = || {
            for (absent, field) in
                [(self.period.is_none(), "period"), (self.time_zone.is_none(), "time_zone")]
            {
                if !absent {
                    return Err(bad(field, "is only for the algorithm fixed_window"));
                }
            }
            match self.window_ms {
                None => Err(bad("window_ms", "is required for a rate")),
                Some(window_ms) if Bounds::DURATION_MS.contains(window_ms) => Ok(window_ms),
                Some(_) => Err(bad("window_ms", &must_be(Bounds::DURATION_MS))),
            }
        };

        let rule = match (algorithm, self.period) {
            (Algorithm::TokenBucket, _) => {
                Rule::TokenBucket { quota, window_ms: window_ms()?, burst: self.burst }
            }
            (Algorithm::SlidingWindow, _) => Rule::SlidingWindow { quota, window_ms: window_ms()? },
            (Algorithm::FixedWindow, None) => {
                let allowed = "is required for a fixed window: minute, hour, day, week or month";
                return Err(bad("period", allowed));
            }
            (Algorithm::FixedWindow, Some(_)) if self.window_ms.is_some() => {
                return Err(bad("window_ms", "cannot be combined with period"));
            }
            (Algorithm::FixedWindow, Some(period)) => Rule::FixedWindow { quota, period },
        };
        match self.burst {
            Some(burst) if !Bounds::QUOTA.contains(burst) => {
                Err(bad("burst", &must_be(Bounds::QUOTA)))
            }
            Some(_) if algorithm != Algorithm::TokenBucket => {
                Err(bad("burst", "is only for the algorithm token_bucket"))
            }
            Some(_) | None => Ok(rule),
        }
    }
}

impl ResourceSpec {
    /// Builds and validates a resource.
    ///
    /// # Errors
    /// [`InvalidResource`] names the invalid field.
    pub fn new(
        limits: BTreeMap<LimitName, LimitDraft>,
        queue: QueueSpec,
        lease: LeaseSpec,
    ) -> Result<Self, InvalidResource> {
        let limits = limits
            .into_iter()
            .map(|(name, draft)| draft.finish(&name).map(|spec| (name, spec)))
            .collect::<Result<_, _>>()?;
        let spec = Self { limits, queue, lease, ..Self::default() };
        spec.validate()?;
        Ok(spec)
    }

    /// Replaces the feedback settings.
    ///
    /// # Errors
    /// [`InvalidResource`] if a setting is out of bounds.
    pub fn with_feedback(self, feedback: FeedbackSpec) -> Result<Self, InvalidResource> {
        let spec = Self { feedback, ..self };
        spec.validate().map(|()| spec)
    }

    /// Replaces the settings of lanes.
    ///
    /// # Errors
    /// [`InvalidResource`] names the invalid field.
    pub fn with_lanes(self, lanes: BTreeMap<LaneKey, LaneSpec>) -> Result<Self, InvalidResource> {
        let spec = Self { lanes, ..self };
        spec.validate().map(|()| spec)
    }

    /// Replaces the way in which leases are granted.
    ///
    /// # Errors
    /// [`InvalidResource`] if another setting rules fast grants out.
    pub fn with_grants(self, grants: Grants) -> Result<Self, InvalidResource> {
        let spec = Self { grants, ..self };
        spec.validate().map(|()| spec)
    }

    /// The budgets and then the shadow budgets, each with true if it is one of the latter.
    pub fn budget_entries(&self) -> impl Iterator<Item = (&BudgetEntry, bool)> {
        let shadows = self.shadow_budgets.iter().map(|entry| (entry, true));
        self.budgets.iter().map(|entry| (entry, false)).chain(shadows)
    }

    /// Returns true if grants have budgets or prices.
    #[must_use]
    pub fn is_billed(&self) -> bool {
        !self.budgets.is_empty() || !self.shadow_budgets.is_empty() || !self.prices.is_empty()
    }

    /// The way in which leases are really granted. A block reserves nothing of a budget.
    #[must_use]
    pub fn effective_grants(&self) -> Grants {
        if self.is_billed() { Grants::Committed } else { self.grants }
    }

    fn validate_billing(&self) -> Result<(), InvalidResource> {
        let invalid = |field: &str, allowed: String| Err(InvalidResource::new(field, allowed));
        if self.budget_entries().count() > caps::BUDGETS_MAX {
            let max = caps::BUDGETS_MAX;
            return invalid(
                "budgets",
                format!("and shadow_budgets may have {max} entries together"),
            );
        }
        if self.prices.len() > caps::PRICES_MAX {
            return invalid("prices", format!("must have at most {} entries", caps::PRICES_MAX));
        }
        if let Some((key, _)) = self.prices.iter().find(|(_, n)| !Bounds::LOAD.contains(**n)) {
            return invalid(&format!("prices.{key}"), must_be(Bounds::LOAD));
        }
        if !self.prices.is_empty() && self.counts(SPEND) {
            let allowed = "cannot be combined with a limit on spend: put that limit in a budget";
            return invalid("prices", allowed.to_owned());
        }
        Ok(())
    }

    /// Checks that regions can share the limits by adding up their usage.
    fn validate_copies(&self) -> Result<(), InvalidResource> {
        let rolling = self.limits.iter().find(|(_, limit)| limit.calendar().is_none());
        let allowed = if let Some((name, _)) = rolling {
            format!("needs calendar limits, but the limit {name} has no period")
        } else if self.feedback.adaptive {
            "cannot be combined with feedback.adaptive".to_owned()
        } else if !self.lanes.is_empty() {
            "is only for budgets, which cannot have lane settings".to_owned()
        } else if self.grants == Grants::Fast {
            "is only for budgets, which cannot have fast grants".to_owned()
        } else if self.budget_entries().next().is_some() {
            "is only for budgets, which cannot have budgets of their own".to_owned()
        } else {
            return Ok(());
        };
        Err(InvalidResource::new("regional_copies", allowed))
    }

    /// Checks that a block can reserve everything that a grant needs.
    fn validate_fast(&self) -> Result<(), InvalidResource> {
        let mut limits = self.limits.iter();
        let weighted = limits.find(|(_, limit)| !limit.rule.is_rate() && limit.cost != Cost::One);
        let parted = self.lanes.iter().find(|(_, lane)| lane.max.len() + lane.reserve.len() > 0);
        let obstacle = match (weighted, parted) {
            (Some((name, _)), _) => {
                format!("the concurrency limit {name} has a cost other than one")
            }
            (_, Some((key, _))) => format!("the lane {key} has a max or a reserve"),
            (None, None) => return Ok(()),
        };
        Err(InvalidResource::new("grants", format!("cannot be fast while {obstacle}")))
    }

    /// The longest wait of a request that asks for `wait_ms`. The largest value means no timeout.
    #[must_use]
    pub fn wait_ms(&self, wait_ms: u64) -> u64 {
        let is_honored = self.uncapped_waits && wait_ms < caps::DURATION_MS_MAX;
        if is_honored { wait_ms } else { wait_ms.min(self.queue.max_wait_ms) }
    }

    /// The settings that apply to a lane.
    #[must_use]
    pub fn lane(&self, name: &LaneName) -> &LaneSpec {
        lane::settings(&self.lanes, name.as_str())
    }

    /// Returns true if leases count in daily or monthly rows.
    pub(crate) fn keeps_usage(&self, level: Level) -> bool {
        self.usage_days > 0 || self.keeps_only_months(level)
    }

    /// Returns true if leases count in monthly rows, but not in daily ones.
    pub(crate) fn keeps_only_months(&self, level: Level) -> bool {
        self.usage_days == 0 && !self.prices.is_empty() && level.keeps_months()
    }

    /// The calendars of the fixed windows and of daily usage.
    pub(crate) fn calendars(&self) -> impl Iterator<Item = Calendar> {
        let days = (self.usage_days > 0).then_some(Calendar::UTC_DAYS);
        self.limits.values().filter_map(LimitSpec::calendar).chain(days)
    }

    /// The feature level needed to decode this spec.
    pub(crate) fn level(&self) -> u32 {
        let claims = self.queue.claim_ms != caps::CLAIM_MS_DEFAULT;
        let limits = self.limits.values().map(Extensible::extension_level);
        let own = self.extension_level().max(self.feedback.extension_level());
        let lanes = self.lanes.keys().map(LaneKey::level);
        let budgets = self.budget_entries().map(|(entry, _)| entry.level());
        limits
            .chain(lanes)
            .chain(budgets)
            .chain(claims.then_some(LEVEL_CALLERS))
            .fold(own, u32::max)
    }

    /// The dimensions that the limits count.
    #[must_use]
    pub fn dimensions(&self) -> BTreeSet<&LimitName> {
        self.limits.values().filter_map(|limit| limit.cost.dimension()).collect()
    }

    /// Returns true if a limit counts this dimension.
    #[must_use]
    pub fn counts(&self, dimension: &str) -> bool {
        let mut counted = self.limits.values().filter_map(|limit| limit.cost.dimension());
        counted.any(|name| name.as_str() == dimension)
    }

    /// Validates the resource-wide settings. Its limits are valid by construction.
    ///
    /// # Errors
    /// [`InvalidResource`] names the invalid field.
    pub fn validate(&self) -> Result<(), InvalidResource> {
        if !Bounds::LIMITS.contains(self.limits.len() as u64) {
            return Err(InvalidResource::new(
                "limits",
                format!("must have {} limits", Bounds::LIMITS),
            ));
        }

        for (field, number, bounds) in [
            ("queue.max_waiting", u64::from(self.queue.max_waiting), Bounds::MAX_WAITING),
            ("queue.max_wait_ms", self.queue.max_wait_ms, Bounds::WAIT_MS),
            ("queue.claim_ms", self.queue.claim_ms, Bounds::CLAIM_MS),
            ("lease.max_ttl_ms", self.lease.max_ttl_ms, Bounds::DURATION_MS),
            ("feedback.max_pause_ms", self.feedback.max_pause_ms, Bounds::WAIT_MS),
            ("feedback.headroom_percent", self.feedback.headroom_percent, Bounds::HEADROOM_PERCENT),
            ("usage_days", self.usage_days, Bounds::USAGE_DAYS),
        ] {
            if !bounds.contains(number) {
                return Err(InvalidResource::new(field, must_be(bounds)));
            }
        }

        if !(1..=self.lease.max_ttl_ms).contains(&self.lease.default_ttl_ms) {
            return Err(InvalidResource::new(
                "lease.default_ttl_ms",
                "must be 1 to lease.max_ttl_ms",
            ));
        }

        self.validate_billing()?;
        if self.regional_copies {
            self.validate_copies()?;
        }
        if self.grants == Grants::Fast {
            self.validate_fast()?;
        }
        lane::validate(&self.lanes, |name| Some(self.limits.get(name)?.rule.quota()))
            .map_err(|(field, allowed)| InvalidResource { field, allowed })
    }
}

impl NamePattern {
    /// Validates the `match` of a template: a literal prefix and one trailing `*`.
    ///
    /// # Errors
    /// [`InvalidResource`] for any other text.
    pub fn of_template(text: &str) -> Result<Self, InvalidResource> {
        const ALLOWED: &str =
            "must be the start of a resource name followed by one *, such as user:*";
        let pattern = Self::new(text).ok();
        let pattern = pattern.filter(|pattern| text.strip_suffix('*') == Some(pattern.prefix()));
        pattern.ok_or_else(|| InvalidResource::new("match", ALLOWED))
    }
}

fn must_be(bounds: Bounds) -> String {
    format!("must be {bounds}")
}
