//! The random steps for budgets, prices, daily usage and early rejection.

use std::collections::BTreeMap;

use rand::RngExt;
use ratequeue_limiter::{LEVEL_MAX, caps};

use super::dice::{Dice, LIMITS, steps_with};
use super::sharing::Features;
use super::{
    Acquire, Advance, Billing, BillingChange, Change, Command, Condition, Cost, DAYS, Kind, Lane,
    Limit, Load, Report, Spec, Step, USERS, Used, is_budget,
};

/// The entries for a resource's list of budgets. A repeated entry is picked more often. These are
/// the forms that all levels can store.
const BUDGET_ENTRIES: [&str; 5] =
    ["team", "t:{metadata.user=default}", "t:{metadata.user=default}", "t:{lane=default}", "t:a"];
const PRICE_KEYS: [&str; 6] = ["one", "load", "a", "output", "input_tokens", "cache_read"];
const PRICES: [u64; 6] = [0, 1, 400_000, 1_000_000, 1_000_000, 2_500_000];
/// The values for the `billed` field of a release, each a list of (price key, units).
const BILLS: [&[(&str, u64)]; 6] = [
    &[("input", 0)],
    &[("a", 1), ("output", 1)],
    &[("input", 1), ("cache_read", 2), ("output_tokens", 0)],
    &[("cache_write", 3), ("output", 4)],
    &[("input", 2), ("images", 1)],
    &[("spend", 1)],
];

/// Generates steps with billing and early rejection, but without lanes, so that the naive model can
/// predict them.
pub fn billing_steps(seed: u64, commands: usize) -> Vec<Step> {
    billing_steps_at(LEVEL_MAX, seed, commands)
}

pub fn billing_steps_at(level: u32, seed: u64, commands: usize) -> Vec<Step> {
    let features = Features { fail_fast: true, lanes: false, ..billing_features(level, seed) };
    steps_with(features, level, seed, commands)
}

/// Turns billing on. A quarter of the seeds use only what the levels before 10 have.
fn billing_features(level: u32, seed: u64) -> Features {
    let terms = level >= ratequeue_limiter::LEVEL_EDITS && seed % 4 != 1;
    Features { billing: true, terms, ..Features::of(level, seed) }
}

/// Generates steps with billing and lanes, and for some seeds with adaptive resources. No step
/// acquires a budget directly.
pub fn tenant_steps(seed: u64, commands: usize) -> Vec<Step> {
    let (features, adaptive) = (billing_features(LEVEL_MAX, seed), seed.is_multiple_of(4));
    let features = Features { lanes: true, adaptive, fast: false, ..features };
    steps_with(features, LEVEL_MAX, seed, commands)
}

/// Generates steps with early rejection, mostly with lanes or adaptive resources.
pub fn fail_fast_steps(seed: u64, commands: usize) -> Vec<Step> {
    let (features, adaptive) = (Features::of(LEVEL_MAX, seed), seed.is_multiple_of(2));
    steps_with(Features { fail_fast: true, adaptive, ..features }, LEVEL_MAX, seed, commands)
}

impl Dice {
    /// Adds random billing and `fail_fast` settings to a spec. If the resource is a budget,
    /// generates the spec of a budget instead.
    pub fn with_billing(&mut self, resource: &str, mut spec: Spec) -> Spec {
        if (self.features.billing || self.features.fail_fast) && !self.one_in(4) {
            (spec.max_waiting, spec.max_wait_ms) = (100, self.pick(&[5_000, 30_000]));
        }
        // Turn `fail_fast` on for a quarter of the specs with billing, and three quarters without.
        spec.fail_fast = self.features.fail_fast && self.one_in(4) == self.features.billing;
        if is_budget(resource) {
            return self.budget(spec);
        }
        if !self.features.billing {
            return spec;
        }
        spec.billing.usage_days = self.pick(&[0, 1, 1, 2]);
        // Budgets and prices prevent fast grants.
        if !spec.is_fast || self.one_in(3) {
            spec.billing.budgets = self.entries(&[0, 1, 1, 2]);
            spec.billing.shadow_budgets = self.entries(&[0, 0, 1, 2]);
            spec.billing.prices = self.prices();
        }
        spec
    }

    /// Picks a number from `counts`, and then up to that many distinct budgets. Occasionally an
    /// entry names a missing resource or an ordinary one.
    fn entries(&mut self, counts: &[usize]) -> Vec<&'static str> {
        let unusual: &[_] = if self.features.lanes { &["missing"] } else { &["missing", "x", "y"] };
        let mut entries = Vec::new();
        for _ in 0..self.pick(counts) {
            let entry =
                if self.one_in(20) { self.pick(unusual) } else { self.pick(&BUDGET_ENTRIES) };
            let entry = self.entry_or(entry);
            entries.extend((!entries.contains(&entry)).then_some(entry));
        }
        entries
    }

    fn prices(&mut self) -> BTreeMap<&'static str, u64> {
        let mut prices = BTreeMap::new();
        let (is_priced, is_free) = (!self.one_in(10), self.one_in(12));
        for key in PRICE_KEYS.into_iter().filter(|_| is_priced) {
            if !self.one_in(if matches!(key, "one" | "cache_read") { 2 } else { 25 }) {
                prices.insert(key, if is_free { 0 } else { self.pick(&PRICES) });
            }
        }
        self.vary_prices(&mut prices);
        prices
    }

    /// Generates the spec of a budget. Occasionally it has a setting that makes it ineligible as a
    /// budget, such as lanes or fast grants.
    fn budget(&mut self, spec: Spec) -> Spec {
        let count = self.rng.random_range(1..3);
        let limits = (0..count).map(|_| (self.pick(&LIMITS[..2]), self.budget_limit())).collect();
        let has_lanes = self.features.lanes && self.one_in(60);
        let lanes = has_lanes.then_some(("a", Lane::UNCONFIGURED)).into_iter().collect();
        let budgets = self.one_in(60).then_some("team").into_iter().collect();
        let billing = Billing { budgets, usage_days: self.pick(&[0, 1]), ..Billing::default() };
        // Set `is_fast` first, so that `has_valid_grants` tells whether fast grants are allowed.
        let mut spec = Spec { limits, lanes, billing, is_fast: true, is_adaptive: false, ..spec };
        spec.is_fast = spec.has_valid_grants() && self.one_in(60);
        spec
    }

    fn budget_limit(&mut self) -> Limit {
        let mut limit = self.limit();
        while limit.kind == Kind::Concurrency && !self.one_in(20) {
            limit = self.limit();
        }
        if self.one_in(2) {
            // Only sequences with lanes use `Cost::Output`, because they never acquire a budget
            // directly. A direct acquire would name that dimension `output_tokens`.
            limit.cost =
                if self.features.lanes && self.one_in(4) { Cost::Output } else { Cost::Spend };
        }
        Limit { quota: limit.quota * self.pick(&[1, 1, 2, 3]), ..limit }
    }

    /// Adds the metadata that selects a budget, and prefers loads with dimensions.
    pub fn with_user(&mut self, mut acquire: Acquire) -> Acquire {
        if self.features.billing {
            let is_unusual = self.one_in(10);
            let user = self.pick(if is_unusual { &USERS } else { &USERS[..2] });
            acquire.user = (!self.one_in(4)).then(|| self.user_or(user));
            if self.one_in(2) {
                let [a, b] = [(); 2].map(|()| self.rng.random_range(0..3));
                acquire.load = Load::Map { a, b };
            }
        }
        self.with_terms(acquire)
    }

    /// Chooses half of the time advances of a sequence with billing. Most are zero, so that leases
    /// report usage before they expire. A few are long enough for usage rows to expire.
    pub fn billing_advance(&mut self) -> Option<Advance> {
        if !self.features.billing || self.one_in(2) {
            return None;
        }
        let ms = if self.one_in(50) { self.pick(&[20_000, 40_000, DAYS.0]) } else { 0 };
        Some(Advance::By(ms * 1000))
    }

    /// Generates a third of the commands of a sequence with billing: an acquire, a usage report, a
    /// new date, a command on a budget, or a patch of the billing settings.
    pub fn billing_command(&mut self, resource: &'static str) -> Option<Command> {
        if !self.features.billing || !self.one_in(3) {
            return None;
        }
        Some(match self.rng.random_range(0..20) {
            0 => {
                // The leader's clock may also go back a day, or jump far ahead.
                self.day += self.pick(&[0, 0, 1, 1, 1, -1, 500]);
                let ((period_ms, zone), number) = (DAYS, self.day * 86_400);
                let remaining_ms = self.pick(&[20_000, period_ms]);
                Command::BeginPeriod { period_ms, zone, number, remaining_ms }
            }
            1 => self.patch_billing(if resource.starts_with("u:") { "*all" } else { resource }),
            2..7 => self.budget_command(),
            7..11 => self.acquire(resource),
            11..15 => Command::Extend {
                request: self.earlier_request(),
                ttl_ms: None,
                report: self.usage(),
            },
            _ => {
                let billed = self.one_in(2).then(|| self.pick(&BILLS));
                let (usage, request) = (self.usage(), self.earlier_request());
                // The request number selects the remaining fields, so they draw no random number.
                let counted = (request % 3 == 0).then_some(match usage.used {
                    Some(Used::Scalar(n)) => Used::Scalar(n / 2),
                    Some(Used::Map([a, b])) => Used::Map([b, a]),
                    None => Used::Scalar(2),
                });
                let has_window =
                    self.level >= ratequeue_limiter::LEVEL_COUNTED_WINDOW && request % 2 == 0;
                let counted_window_ms =
                    has_window.then_some(if request % 4 == 0 { 1_000 } else { 60_000 });
                let mut report = Report { billed, counted, counted_window_ms, ..usage };
                if self.level >= ratequeue_limiter::LEVEL_ENDINGS {
                    match request % 7 {
                        0 => {
                            let is_extended = request % 2 == 1;
                            report = Report { is_unused: true, is_extended, ..Report::default() };
                        }
                        1 => report.is_estimated = true,
                        2 => report.billed = Some(&[("cache_write_1h", 2)]),
                        _ => {}
                    }
                }
                Command::Release { request, report: self.with_statement(report) }
            }
        })
    }

    /// Occasionally generates a scripted series of commands that random choice would seldom
    /// produce.
    pub fn billing_episode(&mut self) -> Option<Vec<Command>> {
        let may_jump = self.level >= ratequeue_limiter::LEVEL_EDITS && self.features.calendars;
        if !self.features.billing || !self.one_in(if may_jump { 12 } else { 30 }) {
            return None;
        }
        Some(if may_jump && self.one_in(5) {
            self.jump_and_return()
        } else if self.features.calendars && self.one_in(2) {
            self.reset_during_a_lease()
        } else {
            self.compete_for_budgets()
        })
    }

    /// Queues requests on paused resources, and then resumes the resources. The requests pass the
    /// budget check on arrival, and compete for the budgets when they are granted.
    fn compete_for_budgets(&mut self) -> Vec<Command> {
        let mut commands = Vec::new();
        for resource in ["x", "y"] {
            commands.push(Command::Pause { request: self.request(), resource, for_ms: None });
        }
        let competitor = if self.features.lanes { "y" } else { self.pick(&["y", "team", "t:a"]) };
        commands.extend(
            ["x", "x", "x", competitor, competitor, competitor].map(|name| self.acquire(name)),
        );
        for resource in ["x", "y"] {
            commands.push(Command::Resume { request: self.request(), resource });
        }
        commands
    }

    /// Begins a new calendar period between the acquire of a lease and its refund. A second acquire
    /// is charged in the new period.
    fn reset_during_a_lease(&mut self) -> Vec<Command> {
        let begin = |number| Command::BeginPeriod {
            period_ms: 60_000,
            zone: "UTC",
            number,
            remaining_ms: 20_000,
        };
        let (number, first) = (self.rng.random_range(0..8), self.acquire("x"));
        let request = self.acquires.last().unwrap().request;
        let report = Report { used: Some(Used::Map([Some(0); 2])), ..Report::default() };
        vec![
            begin(number),
            first,
            begin(number + 1),
            self.acquire("x"),
            Command::Release { request, report },
        ]
    }

    /// Lets the clock jump ahead and return, with an acquire before, during and after the jump.
    fn jump_and_return(&mut self) -> Vec<Command> {
        let (period_ms, zone) = self.pick(&[(60_000, "UTC"), (3_600_000, "UTC")]);
        let begin =
            |number| Command::BeginPeriod { period_ms, zone, number, remaining_ms: period_ms };
        let (number, ahead) = (self.rng.random_range(4..8), self.pick(&[10_000, 20_000]));
        [number, ahead, number].into_iter().flat_map(|it| [begin(it), self.acquire("x")]).collect()
    }

    /// Generates a usage report without the provider's rate limit headers.
    fn usage(&mut self) -> Report {
        let Report { mut used, throttled, is_ok, .. } = self.report();
        if self.features.lanes && self.one_in(30) {
            used = Some(Used::Scalar(caps::LOAD_MAX));
        }
        Report { used, throttled, is_ok, ..Report::default() }
    }

    fn patch_billing(&mut self, resource: &'static str) -> Command {
        let change = Change::Billing(match self.rng.random_range(0..8) {
            0..2 => BillingChange::Budgets(self.entries(&[0, 1, 2, 4])),
            2 => BillingChange::ShadowBudgets(self.entries(&[0, 1, 2])),
            3..5 => {
                let price = self.one_in(2).then(|| self.pick(&PRICES));
                BillingChange::Price(self.pick(&PRICE_KEYS), price)
            }
            5 => BillingChange::NoPrices,
            6 => BillingChange::UsageDays(self.pick(&[0, 1, 3])),
            _ => BillingChange::FailFast(self.one_in(2)),
        });
        let (request, condition) = (self.request(), Condition::Any);
        Command::Patch { request, resource, limit: "l1", change, condition }
    }

    /// Repeats the last put of a budget, with each limit under the other name.
    fn rename_limits(&mut self, resource: &'static str) -> Command {
        let Some(mut spec) = self.puts.get(resource).cloned() else { return Command::Tick };
        let other = |name| if name == LIMITS[0] { LIMITS[1] } else { LIMITS[0] };
        spec.limits = spec.limits.into_iter().map(|(name, limit)| (other(name), limit)).collect();
        self.puts.insert(resource, spec.clone());
        Command::Put { request: self.request(), resource, spec, condition: Condition::Any }
    }

    fn budget_command(&mut self) -> Command {
        let (request, resource) = (self.request(), self.pick(&["team", "t:a", "t:default"]));
        let defined = self.pick(&["team", "team", "*tenants", "*tenants", "*special", "t:a"]);
        if self.level >= ratequeue_limiter::LEVEL_EDITS && self.one_in(6) {
            return self.rename_limits(defined);
        }
        match self.rng.random_range(0..if self.features.lanes { 12 } else { 22 }) {
            0..4 => self.put(defined, Condition::Any),
            4..8 => self.patch(defined),
            8 => {
                let resource = self.pick(&[resource, defined, "t:a"]);
                Command::Delete { request, resource, force: self.one_in(2) }
            }
            9 => Command::Pause { request, resource, for_ms: self.pick(&[None, Some(2_000)]) },
            10..12 => Command::Resume { request, resource },
            _ => self.acquire(resource),
        }
    }
}
