//! Generates the steps for a seed.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{LEVEL_MAX, LEVEL_PACE};

use super::sharing::Features;
use super::{
    Acquire, Advance, Billing, Change, Command, Condition, Cost, Kind, Limit, Load, Report, Spec,
    Step, Terms, TrueUp, Used,
};

const RESOURCES: [&str; 2] = ["x", "y"];
pub(super) const LIMITS: [&str; 4] = ["l1", "l2", "l3", "l4"];

/// The generator of random steps, with what it has generated so far.
pub(super) struct Dice {
    pub rng: StdRng,
    pub features: Features,
    requests: u64,
    pub acquires: Vec<Acquire>,
    /// If set, all limits are rate limits with large quotas and long windows, so that charges last
    /// long enough to be refunded.
    has_large_limits: bool,
    pub level: u32,
    /// The spec of the latest put of each resource.
    pub puts: BTreeMap<&'static str, Spec>,
    /// The day on the leader's clock, counted from the Unix epoch.
    pub day: i64,
}

/// Returns the feature level for a seed: 1, 3, 4 or the highest level.
pub fn level(seed: u64) -> u32 {
    match seed % 7 {
        0 => 1,
        1 => 3,
        2 => 4,
        // The naive model covers lanes only up to level 4. From level 5 on, other tests check them
        // against bounds and against their fair shares.
        _ if Features::of(LEVEL_MAX, seed).lanes => 4,
        _ => LEVEL_MAX,
    }
}

/// Generates the steps for a seed, with about `commands` commands in total.
pub fn steps(seed: u64, commands: usize) -> Vec<Step> {
    steps_at(level(seed), seed, commands)
}

/// Generates the steps for a seed at a given feature level. The steps of levels 1 to 6 must not
/// change, because tests pin their state digests.
pub fn steps_at(level: u32, seed: u64, commands: usize) -> Vec<Step> {
    steps_with(Features::of(level, seed), level, seed, commands)
}

pub(super) fn steps_with(features: Features, level: u32, seed: u64, commands: usize) -> Vec<Step> {
    let mut dice = Dice {
        rng: StdRng::seed_from_u64(seed),
        features,
        requests: 0,
        acquires: Vec::new(),
        has_large_limits: seed.is_multiple_of(3),
        level,
        puts: BTreeMap::new(),
        day: 20_000,
    };

    // First create the resources, templates and budgets that the other commands use.
    let mut steps: Vec<Step> = RESOURCES
        .iter()
        .chain(dice.features.templates.then_some(&"*all"))
        .chain(["team", "*tenants"].iter().filter(|_| features.billing))
        .map(|resource| {
            let put = dice.put(resource, Condition::Any);
            Step {
                advance: Advance::By(dice.rng.random_range(0..1_000_000)),
                reload: false,
                commands: vec![put],
            }
        })
        .collect();

    let mut generated = 0;
    while generated < commands {
        let count = if dice.one_in(8) { dice.rng.random_range(2..6) } else { 1 };
        if let Some(commands) = dice.billing_episode() {
            generated += commands.len();
            let step =
                |command| Step { advance: Advance::By(0), reload: false, commands: vec![command] };
            steps.extend(commands.into_iter().map(step));
        }
        let commands = (0..count).map(|_| dice.command()).collect();
        steps.push(Step { advance: dice.advance(), reload: dice.one_in(12), commands });
        generated += count;
    }

    steps
}

impl Dice {
    pub fn one_in(&mut self, n: u32) -> bool {
        self.rng.random_range(0..n) == 0
    }

    pub fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.rng.random_range(0..from.len())]
    }

    /// Returns a new request id.
    pub fn request(&mut self) -> u64 {
        self.requests += 1;
        self.requests
    }

    /// Picks the request id of an earlier acquire, usually a recent one. Occasionally picks the id
    /// of any earlier request, or an id that was never used.
    pub fn earlier_request(&mut self) -> u64 {
        if self.acquires.is_empty() || self.one_in(20) {
            return self.rng.random_range(0..=self.requests);
        }
        let back = self.acquires.len().min(if self.one_in(4) { 100 } else { 6 });
        self.acquires[self.acquires.len() - 1 - self.rng.random_range(0..back)].request
    }

    fn advance(&mut self) -> Advance {
        if let Some(advance) = self.adaptive_advance().or_else(|| self.billing_advance()) {
            return advance;
        }
        match self.rng.random_range(0..40) {
            0..22 => Advance::By(0),
            22..27 => Advance::By(self.rng.random_range(1..50_000)),
            27..32 => Advance::By(self.rng.random_range(1..800_000)),
            32..36 => Advance::Due(0),
            36 => Advance::Due(1),
            37 => Advance::Back(self.rng.random_range(0..2_000_000)),
            38 => Advance::By(self.rng.random_range(1_500_000..16_000_000)),
            _ if self.one_in(4) => Advance::By(61_000_000),
            _ => Advance::By(1),
        }
    }

    fn command(&mut self) -> Command {
        if let Some(command) = self.sharing_command() {
            return command;
        }
        let resource = if self.one_in(4) { RESOURCES[1] } else { RESOURCES[0] };
        let resource = self.instance_or(resource);
        if let Some(command) = self.billing_command(resource) {
            return command;
        }
        if let Some(command) = self.adaptive_command(resource) {
            return command;
        }
        if let Some(command) = self.block_command(resource) {
            return command;
        }
        // Each feature level extends the range, so that the draws of earlier levels do not change.
        let kinds = match self.level {
            1 => 200,
            2 | 3 => 232,
            4 => 300,
            _ => 330,
        };
        match self.rng.random_range(0..kinds) {
            232..262 => Command::Recharge { request: self.earlier_request() },
            262..266 => {
                let for_ms = self.pick(&[None, Some(1), Some(300), Some(2_000)]);
                Command::Pause { request: self.request(), resource, for_ms }
            }
            266..272 => Command::Resume { request: self.request(), resource },
            272..276 => {
                Command::Cancel { requests: (0..3).map(|_| self.earlier_request()).collect() }
            }
            276..288 | 300..315 => Command::Extend {
                request: self.earlier_request(),
                ttl_ms: None,
                report: self.report(),
            },
            288.. => Command::Release { request: self.earlier_request(), report: self.report() },
            200..206 => Command::Reattach { request: self.earlier_request(), call: self.call() },
            206..232 => {
                let calls = (0..self.rng.random_range(1..3))
                    .map(|_| (self.earlier_request(), self.call()))
                    .collect();
                Command::Detach { calls, for_good: self.one_in(3) }
            }
            0..100 => self.acquire(resource),
            100..138 => self.release_with_usage(),
            138..148 => {
                let ttl_ms =
                    if self.one_in(3) { None } else { Some(self.rng.random_range(1..9_000)) };
                Command::Extend {
                    request: self.earlier_request(),
                    ttl_ms,
                    report: Report::default(),
                }
            }
            148..158 => {
                Command::Keepalive { requests: (0..3).map(|_| self.earlier_request()).collect() }
            }
            158..168 => Command::Tick,
            168..186 => self.patch(resource),
            186..197 => {
                let condition = self.condition();
                self.put(resource, condition)
            }
            _ => Command::Delete { request: self.request(), resource, force: false },
        }
    }

    fn release_with_usage(&mut self) -> Command {
        let used = if self.one_in(3) { None } else { Some(self.load(4)) };
        let used = used.map(|used| match used {
            Load::Scalar(n) => Used::Scalar(n),
            Load::Map { a, b } => Used::Map([Some(a), Some(b)]),
        });
        Command::Release {
            request: self.earlier_request(),
            report: Report { used, ..Report::default() },
        }
    }

    /// Generates a usage report with provider feedback.
    pub fn report(&mut self) -> Report {
        let units = [None, None, Some(0), Some(1), Some(2), Some(5)];
        let map = Used::Map([self.pick(&units), self.pick(&units)]);
        let scalar = Used::Scalar(self.rng.random_range(0..8));
        let observed = (self.pick(&LIMITS), self.rng.random_range(0..12));
        let mut report = Report {
            used: self.pick(&[None, Some(scalar), Some(map), Some(map)]),
            throttled: self.one_in(3).then(|| self.pick(&[None, None, Some(0), Some(700)])),
            observed: self.one_in(3).then_some(observed),
            ..Report::default()
        };
        if self.level < LEVEL_PACE {
            return report;
        }

        if report.throttled.is_none() {
            report.is_ok = self.pick(&[None, None, Some(true), Some(false)]);
        }
        if self.one_in(3) {
            report.observed = Some((self.likely_limit(), self.rng.random_range(0..6)));
        }
        if report.observed.is_some() {
            report.limit = self.one_in(3).then(|| self.rng.random_range(1..30));
            report.reset_ms = self.pick(&[None, None, Some(0), Some(40), Some(900), Some(7_000)]);
        }
        report
    }

    /// Picks the name of a limit that the resource of the latest acquire probably has.
    pub fn likely_limit(&mut self) -> &'static str {
        let resource = self.acquires.last().map_or("x", |acquire| acquire.resource);
        let spec = self.puts.get(resource).or(self.puts.get("*all")).unwrap_or(&self.puts["x"]);
        let names: Vec<_> = spec.limits.keys().copied().collect();
        self.pick(&names)
    }

    fn condition(&mut self) -> Condition {
        match self.rng.random_range(0..8) {
            0 => Condition::Absent,
            1 => Condition::Version(self.rng.random_range(1..5)),
            _ => Condition::Any,
        }
    }

    pub fn acquire(&mut self, resource: &'static str) -> Command {
        // Retry an earlier acquire, occasionally with a changed body, which is a conflict.
        if self.one_in(7) && !self.acquires.is_empty() {
            let retried = self.rng.random_range(0..self.acquires.len());
            let mut acquire = self.acquires[retried].clone();
            if self.one_in(6) {
                acquire.priority = 9;
            }
            let call = self.call();
            return Command::Acquire(self.with_terms(acquire), call);
        }

        let request = self.request();
        let acquire = Acquire {
            request,
            resource,
            load: self.load(4),
            priority: self.pick(&[5, 5, 5, 5, 4, 6, 0]),
            wait_ms: if self.one_in(4) { 0 } else { self.rng.random_range(1..20_000) },
            ttl_ms: if self.one_in(3) { None } else { Some(self.rng.random_range(1..60_000)) },
            lane: self.lane(),
            names_lane: self.names_lane(request),
            user: None,
            alternatives: self.alternatives(resource),
            terms: Terms::default(),
        };
        let acquire = self.with_user(acquire);

        self.acquires.push(acquire.clone());
        let call = self.call();
        Command::Acquire(acquire, call)
    }

    /// Picks from only a few call numbers, so that they often collide.
    fn call(&mut self) -> u64 {
        if self.level == 1 { 0 } else { self.pick(&[1, 1, 1, 2, 2, 0]) }
    }

    pub fn load(&mut self, max: u64) -> Load {
        if self.one_in(4) {
            Load::Map {
                a: self.rng.random_range(0..=max / 2),
                b: self.rng.random_range(0..=max / 2),
            }
        } else {
            Load::Scalar(self.rng.random_range(0..=max))
        }
    }

    pub fn limit(&mut self) -> Limit {
        let limit = self.limit_without_calendar();
        self.calendar_or(limit)
    }

    fn limit_without_calendar(&mut self) -> Limit {
        if self.has_large_limits {
            let kind = self.pick(&[Kind::Bucket, Kind::Bucket, Kind::Window]);
            let (quota, window_ms) =
                (self.rng.random_range(8..24), self.pick(&[6_400, 60_000, 600_000]));
            return Limit {
                kind,
                quota,
                window_ms,
                burst: None,
                cost: Cost::Load,
                true_up: TrueUp::Both,
                overdraft: false,
            };
        }

        let kind = self.pick(&[Kind::Window, Kind::Bucket, Kind::Concurrency]);
        Limit {
            kind,
            quota: self.rng.random_range(2..8),
            window_ms: match kind {
                Kind::Concurrency => 1,
                _ => self.pick(&[1, 64, 333, 1_000, 6_400, 20_000, 60_000, 60_000]),
            },
            burst: if kind == Kind::Bucket && self.one_in(2) {
                Some(self.rng.random_range(1..9))
            } else {
                None
            },
            cost: self.pick(&[
                Cost::One,
                Cost::One,
                Cost::Load,
                Cost::Load,
                Cost::Load,
                Cost::DimensionA,
            ]),
            true_up: match kind {
                Kind::Concurrency => TrueUp::Both,
                _ => self.pick(&[
                    TrueUp::Both,
                    TrueUp::Both,
                    TrueUp::Both,
                    TrueUp::DebitOnly,
                    TrueUp::None,
                ]),
            },
            overdraft: self.level > 3 && kind == Kind::Bucket && self.one_in(2),
        }
    }

    pub fn put(&mut self, resource: &'static str, condition: Condition) -> Command {
        let mut limits = BTreeMap::new();
        for _ in 0..self.rng.random_range(1..4) {
            limits.insert(self.pick(&LIMITS), self.limit());
        }

        // Few resources count a dimension, because such a resource rejects most loads.
        if !self.one_in(4) {
            for limit in limits.values_mut().filter(|limit| limit.cost == Cost::DimensionA) {
                limit.cost = Cost::Load;
            }
        }

        let max_ttl_ms = self.rng.random_range(5_000..90_000);
        let spec = Spec {
            limits,
            max_waiting: self.pick(&[0, 2, 4, 100]),
            max_wait_ms: self.pick(&[0, 500, 5_000, 30_000, 30_000]),
            claim_ms: if self.level == 1 { 5_000 } else { self.pick(&[0, 1, 300, 5_000, 5_000]) },
            default_ttl_ms: self.rng.random_range(1..=max_ttl_ms),
            max_ttl_ms,
            max_pause_ms: if self.level > 3 { self.pick(&[0, 500, 3_000]) } else { 60_000 },
            headroom_percent: if self.level > 3 { self.pick(&[0, 25, 50]) } else { 0 },
            lanes: BTreeMap::new(),
            is_fast: false,
            is_adaptive: false,
            fail_fast: false,
            billing: Billing::default(),
        };
        let spec = self.with_adaptive(spec);
        let spec = self.with_lanes(spec);
        let spec = self.with_grants(spec);
        let spec = self.with_billing(resource, spec);

        // A quarter of the puts repeat the previous spec.
        let spec =
            if self.one_in(4) { self.puts.get(resource).cloned().unwrap_or(spec) } else { spec };
        self.puts.insert(resource, spec.clone());
        Command::Put { request: self.request(), resource, spec, condition }
    }

    pub fn patch(&mut self, resource: &'static str) -> Command {
        let change = match self.rng.random_range(0..12) {
            0..6 => Change::Quota(self.rng.random_range(1..10)),
            6 => Change::Window(self.pick(&[1, 64, 333, 1_000, 6_400, 20_000, 60_000, 60_000])),
            7 => {
                Change::Burst(if self.one_in(2) { None } else { Some(self.rng.random_range(1..9)) })
            }
            8 => Change::Cost(self.pick(&[Cost::One, Cost::Load, Cost::Load, Cost::DimensionA])),
            9 => Change::Remove,
            10 if self.level > 1 => {
                Change::ClaimMs(self.pick(&[None, Some(0), Some(0), Some(300)]))
            }
            _ => Change::Add(self.limit()),
        };

        let request = if self.one_in(10) { self.earlier_request() } else { self.request() };
        Command::Patch {
            request,
            resource,
            limit: self.pick(&LIMITS),
            change,
            condition: self.condition(),
        }
    }
}
