//! Random histories of the real limiter with budgets and prices. The verifier must find no breach.

use rand::seq::{IndexedRandom, SliceRandom};
use ratequeue_limiter::{
    Basis, BillDetails, BillTerms, Call, Change, DeleteResource, Detach, LEVEL_EDITS,
    LEVEL_SERVED_MIN, LaneKey, LaneSpec, Patch, SetUsage,
};

use super::*;
use crate::verify_log::tests::pace::assert_frequent;

/// The priced resources that clients acquire. `model:a` is an instance of `model:*`.
const MODELS: [&str; 2] = ["gpt", "model:a"];
/// Budgets that those acquires charge. `a%7C1` is the user `a|1`, percent-encoded.
const BUDGETS: [&str; 4] = ["tenant:a", "tenant:default", "user:a%7C1", "team"];
const USER_ENTRIES: [&str; 2] = ["user:{metadata.user}", "user:{metadata.user=x}:{lane=b}/day"];
/// The names that puts define: two models first, then the budgets.
const DEFINITIONS: [&str; 6] = ["gpt", "model:*", "tenant:*", "user:*", "team", "tenant:a"];

/// A generator of random commands, and the group that applies them.
struct History {
    group: Group,
    random: StdRng,
    day: i64,
    /// True if definitions change by the edits of feature level 10.
    has_edits: bool,
}

impl History {
    /// Returns true with this probability, if the feature level has the billing of level 10.
    fn is_new(&mut self, probability: f64) -> bool {
        self.group.state.feature_level() >= LEVEL_EDITS && self.random.random_bool(probability)
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices.choose(&mut self.random).unwrap().clone()
    }

    /// Returns a rate limit with a random rule, whose cost is one of `costs`.
    fn random_limit(&mut self, costs: &[&str]) -> LimitSpec {
        let (cost, quota) = match self.pick(costs) {
            "one" => (Cost::One, self.random.random_range(3..20)),
            "load" => (Cost::Load, self.random.random_range(20..200)),
            other => (Cost::Dimension(name(other)), self.random.random_range(20..200)),
        };
        let window_ms = self.pick(&[500, 5_000]);
        let [_, window, bucket] = rules(quota, window_ms);
        let small_burst = Rule::TokenBucket { quota, window_ms, burst: Some(2) };
        let rule = self.pick(&[daily(quota * 2), daily(quota * 4), window, bucket, small_burst]);
        let true_up = self.pick(&[TrueUp::Both, TrueUp::Both, TrueUp::DebitOnly, TrueUp::None]);
        LimitSpec { cost, true_up, ..limit(rule) }
    }

    /// Returns a put with a random specification for a model or a budget.
    fn define(&mut self, target: &str) -> Command {
        let mut spec = ResourceSpec::default();
        (spec.feedback.max_pause_ms, spec.feedback.adaptive) = (100, self.random.random_bool(0.1));
        (spec.fail_fast, spec.usage_days) = (self.random.random_bool(0.6), self.pick(&[0, 1, 1]));
        if DEFINITIONS[..2].contains(&target) {
            spec.limits
                .insert(name("cap"), self.random_limit(&["load", "load", "input", "input_tokens"]));
            spec.limits.insert(name("slots"), limit(Rule::Concurrency { quota: 40 }));
            let [tenant, user] = match self.is_new(0.5) {
                true => ["tenant:{lane}", self.pick(&USER_ENTRIES)],
                false => ["tenant:{lane=default}", "user:{metadata.user=default}"],
            };
            spec.budgets =
                budget_entries(self.pick(&[&[tenant, "team"][..], &[tenant], &[user], &[]]));
            spec.shadow_budgets =
                budget_entries(self.pick(&[&[user, "tenant:a"][..], &[user], &[]]));
            let keys = ["input", "output_tokens", "load", "one", "cache_read", "searches"];
            let all = keys.map(|key| (key, self.pick(&[0, 300_000, 1_250_000])));
            spec.prices = prices(&all[..self.pick(&[0, 2, 3, 5, 6])]);
            if self.random.random_bool(0.1) {
                spec.prices = prices(&all[3..4]);
            }
            if self.random.random_bool(0.2) {
                let lane = LaneSpec { max: [(name("cap"), 20)].into(), ..LaneSpec::default() };
                spec.lanes.insert(LaneKey::new("a").unwrap(), lane);
            }
        } else {
            for limit in &["cap", "second"][..self.pick(&[1, 2])] {
                spec.limits
                    .insert(name(limit), self.random_limit(&["spend", "one", "load", "input"]));
            }
        }
        if self.has_edits {
            self.group.edit(target, edits::put(target, &spec))
        } else {
            self.group.define(target, spec)
        }
    }

    /// Returns an edit that makes an override, changes a plan or its members, or renames limits.
    fn random_edit(&mut self) -> Command {
        let target = self.pick(&[&BUDGETS[..], &MODELS, &DEFINITIONS, &["pro!"]].concat());
        let change = match self.random.random_range(0..6) {
            0 => return self.define("pro!"),
            1 => {
                let plan = self.pick(&[Patch::Set(resource("pro!")), Patch::Reset]);
                let member = self.pick(&BUDGETS);
                return self.group.edit(member, edits::set_plan(plan));
            }
            2 => Change::Delete { force: true },
            3 => edits::set_quota(self.random.random_range(10..200)),
            _ => {
                let Some(view) = self.group.state.resource(&resource(target)) else {
                    return Command::Tick;
                };
                let mut names = ["cap", "second", "third"].map(name);
                names.shuffle(&mut self.random);
                let limits = names.into_iter().zip(view.spec.limits.values().cloned()).collect();
                edits::put(target, &ResourceSpec { limits, ..(*view.spec).clone() })
            }
        };
        self.group.edit(target, change)
    }

    /// Returns a scalar load or a map of dimensions, with fewer than `max_units` in each part.
    fn random_load(&mut self, max_units: u64) -> Load {
        let [a, b] = [(); 2].map(|()| self.random.random_range(0..max_units));
        match self.random.random_range(0..16) {
            0 => Load::Scalar(a),
            1 => dimension_load(&[]),
            2 | 3 => dimension_load(&[("input", a)]),
            4 => dimension_load(&[("input_tokens", a), ("cache_read", b)]),
            5 => dimension_load(&[("output", a), ("images", b % 2)]),
            6 => dimension_load(&[("cache_write_1h", a)]),
            7 => dimension_load(&[("flex_cache_read", a), ("priority_output", b)]),
            8 => dimension_load(&[("input", a), ("file_searches", b % 3), ("seconds", b % 2)]),
            _ => tokens(a, b),
        }
    }

    /// Returns a random acquire, usually of a model and sometimes of a budget. It has the call
    /// number 1, by which a detach refers to it.
    fn acquire(&mut self) -> Command {
        let Command::Acquire(mut acquire) = self.group.acquire(0) else { panic!() };
        let targets = if self.random.random_bool(0.04) { &BUDGETS[..] } else { &MODELS };
        (acquire.resource, acquire.load) = (resource(self.pick(targets)), self.random_load(10));
        if acquire.resource.as_str() == "gpt" && self.random.random_bool(0.2) {
            acquire.alternatives.push(resource("model:a"));
        }
        acquire.lane = LaneName::new(self.pick(&["a", "a", "b", "default", ""])).ok();
        acquire.wait_ms = WaitMs::new(self.pick(&[0, 100, 2_000])).unwrap();
        let pair = self.pick(&[("user", "a|1"), ("user", "b:%"), ("user", ""), ("job", "b")]);
        acquire.metadata = Metadata::new([(pair.0.into(), pair.1.into())].into()).unwrap();
        let keys = self.pick(&[&[][..], &["seconds", "one"]]).iter();
        let keys = keys.map(|key| PriceKey::new(key).unwrap());
        let has_dimensions = matches!(acquire.load, Load::Map(_));
        let terms = BillTerms {
            earmark: (has_dimensions && self.is_new(0.5)).then(|| tokens(0, self.pick(&[5, 200]))),
            priced_by: self.is_new(0.05).then(|| keys.collect()),
            paid: self.random_paid(),
            ..BillTerms::default()
        };
        Command::Call(Call::new(Acquire { terms: terms.boxed(), ..acquire }, 1))
    }

    fn random_paid(&mut self) -> Option<Vec<ResourceName>> {
        self.is_new(0.1)
            .then(|| BUDGETS[self.pick(&[0, 3, 4])..].iter().map(|it| resource(it)).collect())
    }

    /// Returns the details of a release with this `billed`.
    fn random_details(&mut self, billed: Option<&Load>) -> BillDetails {
        let part =
            billed.and_then(|billed| billed.dimensions().last()).filter(|_| self.is_new(0.4));
        let spend = self.is_new(0.15).then(|| self.random.random_range(0..30));
        BillDetails {
            estimated_part: part.map(|(name, units)| dimension_load(&[(name.as_str(), units / 2)])),
            spend,
            estimated_spend: spend.filter(|_| self.is_new(0.3)).map(|spend| spend / 3),
            paid: self.random_paid(),
        }
    }

    /// Returns a detach, recharge, extend or release of a recent lease.
    fn random_lease_command(&mut self) -> Command {
        let recent = self.group.leases.iter().rev().nth(self.random.random_range(0..5));
        let Some(&lease) = recent else { return Command::Tick };
        let max_units = self.pick(&[5, 15, 15, 300]);
        let used = self.random.random_bool(0.8).then(|| self.random_load(max_units));
        let billed = self.random.random_bool(0.3).then(|| self.random_load(max_units));
        let outcome = self.pick(&[WorkOutcome::Ok, WorkOutcome::Throttled, WorkOutcome::Failed]);
        let outcome = self.random.random_bool(0.4).then_some(outcome);
        let mut feedback = Feedback { outcome, ..Feedback::default() };
        feedback.observed.extend(self.random.random_bool(0.03).then(|| (name("cap"), max_units)));
        match self.random.random_range(0..12) {
            0 => Command::Detach(Detach { calls: vec![(lease, 1)], for_good: true }),
            1 => Command::Recharge(Recharge { lease }),
            2..7 => Command::Extend(Extend { used, feedback, ..Extend::new(lease, None) }),
            n => {
                let basis = self.pick(&[
                    Basis::Unstated,
                    Basis::Unstated,
                    Basis::Measured,
                    Basis::Estimated,
                    Basis::Unused,
                    Basis::UnusedExtended,
                ]);
                if basis.is_unused() {
                    return Command::Release(Release { basis, ..Release::new(lease, None) });
                }
                let counted = (n < 9).then(|| self.random_load(max_units));
                let counted_window_ms = (n == 8).then_some(1);
                let details = self.random_details(billed.as_ref()).boxed();
                Command::Release(Release {
                    feedback,
                    billed,
                    counted,
                    counted_window_ms,
                    basis,
                    details,
                    ..Release::new(lease, used)
                })
            }
        }
    }

    /// Returns a delete, a change of usage, a pause, the start of a day, or a put.
    fn random_admin_command(&mut self) -> Command {
        if self.has_edits && self.random.random_bool(0.5) {
            return self.random_edit();
        }
        let (request, defined) = (self.group.next_request_id(), self.pick(&DEFINITIONS));
        let target = self.pick(&[&BUDGETS[..], &MODELS].concat());
        match self.random.random_range(0..12) {
            0 => {
                let resource = resource(self.pick(&[target, defined]));
                let force = resource.is_template();
                Command::DeleteResource(DeleteResource {
                    force,
                    ..DeleteResource::new(request, resource)
                })
            }
            1 => {
                let used = [(name("cap"), self.pick(&[0, 3, 20]))].into();
                Command::SetUsage(SetUsage {
                    request,
                    resource: resource(target),
                    lane: None,
                    used,
                })
            }
            2 => {
                let for_ms = Some(self.pick(&[50, 1_000]));
                Command::Pause(Pause { for_ms, ..Pause::new(request, resource(target)) })
            }
            3..6 => {
                // A wrong clock reports a later day, and the next report returns from it.
                self.day += self.pick(&[0, 0, 1]);
                begin_day(self.day + self.pick(&[0, 0, 1, 9]))
            }
            _ => self.define(defined),
        }
    }
}

/// Runs one random history, asserts that it has no breach, and returns its decisions.
fn run(seed: u64) -> Vec<Decision> {
    let (random, has_edits) = (StdRng::seed_from_u64(seed), seed % 2 == 1);
    // A quarter of the histories begin before the edits, and a quarter at the previous level.
    let group = Group::at_level(match seed % 4 {
        0 => LEVEL_EDITS - 1,
        1 => LEVEL_SERVED_MIN,
        _ => LEVEL_MAX,
    });
    let mut history = History { group, random, day: 0, has_edits };
    // Define everything except the override `tenant:a`, which a later put may create.
    let puts = DEFINITIONS[..5].iter().map(|name| history.define(name)).collect();
    let mut decisions = history.group.apply(0, puts);
    let admin_share = history.pick(&[0.02, 0.05, 0.2]);
    for nth in 0..300 {
        if nth == 150 && history.group.state.feature_level() < LEVEL_MAX {
            history.group.apply(0, vec![Command::RaiseLevel(LEVEL_MAX)]);
        }
        let commands =
            (0..history.pick(&[1, 2, 5])).map(|_| match history.random.random::<f64>() {
                draw if draw < admin_share => history.random_admin_command(),
                draw if draw < 0.6 => history.acquire(),
                _ => history.random_lease_command(),
            });
        let commands: Vec<_> = commands.collect();
        let History { group, random, .. } = &mut history;
        // Occasionally leave a gap that is long enough to evict instances and ended leases.
        let gap_us = if random.random_bool(0.01) { 100_000_000 } else { 100_000 };
        decisions.extend(group.apply(random.random_range(0..gap_us), commands));
        assert_eq!((group.audit.breaches().1, group.state.defects()), (&[][..], 0), "seed {seed}");
        // Occasionally restart the verifier, as if it had loaded a checkpoint.
        if random.random_bool(0.01) {
            group.audit = Verifier::new("eu", &group.state);
        }
    }
    decisions
}

#[test]
fn random_histories_with_budgets_have_no_breach() {
    let decisions: Vec<_> = (0..32).flat_map(run).collect();
    // Check the coverage: each of these must occur at least ten times in the decisions.
    assert_frequent(&decisions, &["budget_charged", "budget_corrected", "over_budget", "spend"]);
    assert_frequent(&decisions, &["rejected", "lapsed", "expired", "usage_set", "deleted"]);
}
