//! The random steps for adaptive resources: presets, open quotas, extreme numbers, and more traffic
//! with feedback.

use rand::RngExt;
use ratequeue_limiter::{LEVEL_MAX, LEVEL_SHARING, caps};

use super::dice::{Dice, steps_with};
use super::sharing::Features;
use super::{
    Advance, Change, Command, Condition, Cost, Kind, Limit, Load, Report, Spec, Step, TrueUp, Used,
};

const DAY_MS: u64 = 86_400_000;
/// A very large quota. It is just below the maximum, so that a lane ceiling can still exceed it.
const HUGE: u64 = caps::LOAD_MAX - 2;

/// Generates steps with adaptive resources. There are three times `commands` commands, because a
/// pace adapts only under traffic.
pub fn adaptive_steps(seed: u64, commands: usize) -> Vec<Step> {
    let features = Features { adaptive: true, ..Features::of(LEVEL_MAX, seed) };
    steps_with(features, LEVEL_MAX, seed, 3 * commands)
}

/// Generates steps with lanes on resources that are not adaptive.
pub fn lane_steps(seed: u64, commands: usize) -> Vec<Step> {
    steps_with(Features { lanes: true, ..Features::of(LEVEL_MAX, seed) }, LEVEL_MAX, seed, commands)
}

/// Generates steps with lanes that are valid at feature level 4, to test the upgrade from it.
pub fn upgrade_steps(seed: u64, commands: usize) -> Vec<Step> {
    let features = Features { lanes: true, ..Features::of(LEVEL_SHARING, seed) };
    steps_with(features, LEVEL_SHARING, seed, commands)
}

/// Generates steps that cover every feature of level 5 or 6. They must not change, because tests
/// pin their state digests.
pub fn pinned_steps(level: u32, seed: u64, commands: usize) -> Vec<Step> {
    let [lanes, adaptive, billing, fail_fast] = [1, 2, 4, 8].map(|bit| seed & bit != 0);
    let terms = billing && level >= ratequeue_limiter::LEVEL_EDITS;
    let features =
        Features { lanes, adaptive, billing, terms, fail_fast, ..Features::of(level, seed) };
    steps_with(features, level, seed, if adaptive { 3 * commands } else { commands })
}

fn bucket(quota: u64, window_ms: u64, cost: Cost) -> Limit {
    let (kind, true_up, overdraft) = (Kind::Bucket, TrueUp::Both, cost != Cost::One);
    Limit { kind, quota, window_ms, burst: None, cost, true_up, overdraft }
}

impl Dice {
    /// In a sequence with adaptive resources, makes most specs adaptive, and often replaces their
    /// limits with a preset or with extreme values.
    pub fn with_adaptive(&mut self, mut spec: Spec) -> Spec {
        if !self.features.adaptive {
            return spec;
        }
        spec.is_adaptive = !self.one_in(10);
        spec.max_pause_ms = self.pick(&[0, 500, 3_000, 3_000, 60_000]);
        spec.headroom_percent = self.pick(&[0, 5, 5, 50]);
        match self.rng.random_range(0..8) {
            0 => self.make_preset(&mut spec, [caps::OPEN_QUOTA; 3]),
            1 | 2 => {
                let quotas = [4..40, 8..100, 10..200].map(|range| self.rng.random_range(range));
                self.make_preset(&mut spec, quotas);
            }
            // Skip extreme limits in a sequence with billing. Its largest usage report would take
            // longer to drain from such a bucket than log time can represent.
            3 if self.features.billing => {}
            3 => spec.limits.values_mut().for_each(|limit| self.make_extreme(limit)),
            _ => {}
        }
        spec
    }

    /// Replaces the limits with those of a typical LLM preset: requests, tokens and daily requests.
    fn make_preset(&mut self, spec: &mut Spec, [requests, tokens, daily]: [u64; 3]) {
        let window_ms = self.pick(&[1_000, 60_000]);
        let kind = self.pick(&[Kind::Bucket, Kind::Window]);
        let daily = self.calendar_or(Limit { kind, ..bucket(daily, DAY_MS, Cost::One) });
        let tokens = Limit { overdraft: !self.one_in(3), ..bucket(tokens, window_ms, Cost::Load) };
        spec.limits =
            [("l1", bucket(requests, window_ms, Cost::One)), ("l2", tokens), ("l3", daily)].into();
    }

    fn make_extreme(&mut self, limit: &mut Limit) {
        limit.quota = self.pick(&[2, caps::OPEN_QUOTA - 1, caps::OPEN_QUOTA, HUGE]);
        if matches!(limit.kind, Kind::Bucket | Kind::Window) {
            limit.window_ms = self.pick(&[1, 60_000, 60_001, caps::DURATION_MS_MAX]);
        }
        if limit.kind == Kind::Bucket {
            limit.burst = self.pick(&[None, Some(1), Some(HUGE)]);
        }
    }

    /// Picks a number from `small`, or occasionally an extreme value.
    fn number(&mut self, small: std::ops::Range<u64>) -> u64 {
        match self.one_in(12) {
            true => self.pick(&[1, caps::OPEN_QUOTA, HUGE, caps::LOAD_MAX]),
            false => self.rng.random_range(small),
        }
    }

    /// Occasionally advances time far enough for the effects of provider feedback to wear off.
    pub fn adaptive_advance(&mut self) -> Option<Advance> {
        // Just over two windows of a second, one minute, two minutes, and a day.
        let times_ms = [2_100, 2_100, 61_000, 61_000, 125_000, DAY_MS + 60_000];
        (self.features.adaptive && self.one_in(25))
            .then(|| Advance::By(self.pick(&times_ms) * 1000))
    }

    /// Generates two thirds of the commands of a sequence with adaptive resources: an acquire, a
    /// recharge, a report of a provider's response, or a patch of the feedback settings.
    pub fn adaptive_command(&mut self, resource: &'static str) -> Option<Command> {
        if !self.features.adaptive || self.one_in(3) {
            return None;
        }
        Some(match self.rng.random_range(0..60) {
            0 => {
                let resource = if self.features.templates && self.one_in(2) { "*all" } else { "x" };
                let change = Change::Feedback(!self.one_in(3), self.pick(&[0, 5, 50]));
                let (request, condition) = (self.request(), Condition::Any);
                Command::Patch { request, resource, limit: "l1", change, condition }
            }
            1..6 => Command::Recharge { request: self.earlier_request() },
            6..12 => Command::Extend {
                request: self.earlier_request(),
                ttl_ms: None,
                report: self.response(),
            },
            12..30 => Command::Release { request: self.earlier_request(), report: self.response() },
            _ => {
                let mut command = self.acquire(resource);
                if let (Command::Acquire(acquire, _), true) = (&mut command, self.one_in(5)) {
                    acquire.load = Load::Scalar(self.number(0..30));
                }
                command
            }
        })
    }

    /// Generates the report of a provider's response: its usage, a 429, or its rate limit headers.
    fn response(&mut self) -> Report {
        let mut report = Report::default();
        if self.one_in(3) {
            report.used = Some(Used::Scalar(self.number(0..6)));
        }
        if self.one_in(4) {
            let delays = [None, None, None, Some(0), Some(700), Some(caps::DURATION_MS_MAX)];
            report.throttled = Some(self.pick(&delays));
        }
        if self.one_in(5) {
            report.observed = Some((self.likely_limit(), self.number(0..20)));
            report.limit = self.one_in(2).then(|| self.number(1..30));
            report.reset_ms = self.pick(&[None, Some(0), Some(900), Some(caps::DURATION_MS_MAX)]);
        }
        report
    }
}
