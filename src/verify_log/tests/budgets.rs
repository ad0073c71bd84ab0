//! The audit of budgets, prices, daily usage and early rejection. Most tests tamper with one log
//! entry, and check that the verifier reports the breach.

use ratequeue_limiter::{
    Applied, BeginPeriod, Blocked, BudgetEntry, BudgetEvent, BudgetFault, BudgetRefusal, Calendar,
    CalendarPeriod, Corrections, EndDetails, LaneName, NamePattern, PriceKey, Prices, Refusal,
    Rejection,
};

use super::*;

mod copies;
mod random;

const DAY_MS: u64 = 86_400_000;
const CAP: u64 = 20_000;

pub(super) fn day(number: i64) -> Command {
    let (calendar, number) = (Calendar::UTC_DAYS, number * 86_400);
    Command::BeginPeriod(BeginPeriod { calendar, number, remaining_ms: DAY_MS })
}

/// Parses a resource name. A name that ends with `:*` refers to a template.
fn resource(name: &str) -> ResourceName {
    match name.strip_suffix(":*") {
        Some(template) => resource(template).of_template(),
        None => ResourceName::new(name).unwrap(),
    }
}

fn name(name: &str) -> LimitName {
    LimitName::new(name).unwrap()
}

fn map(parts: &[(&str, u64)]) -> Load {
    Load::Map(Arc::new(parts.iter().map(|(part, units)| (name(part), *units)).collect()))
}

fn tokens(input: u64, output: u64) -> Load {
    map(&[("input", input), ("output", output)])
}

fn prices(prices: &[(&str, u64)]) -> Prices {
    let prices = prices.iter().map(|(key, price)| (PriceKey::new(key).unwrap(), *price));
    prices.collect::<BTreeMap<_, _>>().into()
}

fn entries(entries: &[&str]) -> Vec<BudgetEntry> {
    entries.iter().map(|entry| BudgetEntry::new(entry).unwrap()).collect()
}

fn daily(quota: u64) -> Rule {
    Rule::FixedWindow { quota, period: CalendarPeriod::Day }
}

fn capped(rule: Rule, cost: Cost) -> ResourceSpec {
    let limits = [(name("cap"), LimitSpec { cost, ..limit(rule) })].into();
    ResourceSpec { limits, ..ResourceSpec::default() }
}

fn model(input_price: u64) -> ResourceSpec {
    ResourceSpec {
        budgets: entries(&["tenant:{lane}"]),
        shadow_budgets: entries(&["user:{metadata.user}"]),
        prices: prices(&[("input", input_price), ("output", 10_000_000)]),
        usage_days: 1,
        fail_fast: true,
        ..capped(daily(10_000), Cost::Load)
    }
}

impl Group {
    /// Creates a group with the priced resource `gpt`. The tenant `acme` holds two leases with a
    /// spend of 7,500 each, and the default user has exceeded its shadow budget.
    fn billed() -> Self {
        let mut group = Self::new();
        let commands = vec![
            group.define("tenant:*", capped(daily(CAP), Cost::Dimension(name("spend")))),
            group.define("user:*", capped(daily(1), Cost::One)),
            group.define("gpt", model(2_500_000)),
            day(1),
        ];
        group.apply(0, commands);
        let acquires = vec![group.ask("acme", 1_000, 500), group.ask("acme", 1_000, 500)];
        group.apply(0, acquires);
        assert_eq!((group.leases.len(), group.details()), (2, vec![]));
        group
    }

    fn define(&mut self, name: &str, spec: ResourceSpec) -> Command {
        let Command::PutResource(put) = self.put(rules(1, 1)) else { panic!() };
        let pattern = name.ends_with('*').then(|| NamePattern::of_template(name).unwrap());
        Command::PutResource(PutResource { resource: resource(name), spec, pattern, ..put })
    }

    fn ask(&mut self, lane: &str, input: u64, output: u64) -> Command {
        let Command::Acquire(acquire) = self.acquire(0) else { panic!() };
        let (lane, load) = (LaneName::new(lane).ok(), tokens(input, output));
        Command::Acquire(Acquire { resource: resource("gpt"), lane, load, ..acquire })
    }

    fn release_first(&self, output: u64) -> Command {
        Command::Release(Release::new(self.leases[0], Some(tokens(1_000, output))))
    }

    /// Applies a command to the limiter, and lets `edit` tamper with the log entry before the
    /// verifier sees it.
    fn doctor(&mut self, mut command: Command, edit: impl FnOnce(&mut Command, &mut Applied)) {
        self.index += 1;
        let mut applied = self.state.apply(self.index, LogTime(self.now), vec![command.clone()]);
        edit(&mut command, &mut applied);
        self.observe(vec![command], applied);
    }

    /// Passes the verifier a forged rejection of `acquire`. The rejection is attributed to `budget`
    /// if one is given, and otherwise to the resource's own limits.
    fn forge_rejection(&mut self, acquire: Command, budget: Option<&str>) {
        let budget = budget.map(str::to_owned);
        let refusal = budget.clone().map_or(Refusal::LimitExceeded(Blocked::default()), |budget| {
            let fault = BudgetFault::LimitExceeded(Blocked::default());
            Refusal::Budget(Box::new(BudgetRefusal { budget, fault }))
        });
        let rejection = Rejection::LimitExceeded;
        let kind = EventKind::Refused { load: 0, priority: 5, rejection, budget };
        let (standing, lane, pattern, buckets) = Default::default();
        let event = Event { resource: resource("gpt"), standing, kind, lane, pattern, buckets };
        self.doctor(Command::Tick, |command, applied| {
            (*command, applied.outcomes, applied.events) =
                (acquire, vec![Err(refusal)], vec![event]);
        });
    }

    #[track_caller]
    fn assert_breach(&self, text: &str) {
        assert!(self.details().iter().any(|it| it.contains(text)), "{text}: {:?}", self.details());
    }
}

fn of_tenant(applied: &mut Applied) -> &mut Event {
    applied.events.iter_mut().find(|it| it.resource.as_str().starts_with("tenant:")).unwrap()
}

fn charge(applied: &mut Applied) -> (&mut u64, &mut bool) {
    let kind = &mut of_tenant(applied).kind;
    let EventKind::Budget(BudgetEvent::Charged { charged, is_over, .. }) = kind else { panic!() };
    (&mut charged[0].1, is_over)
}

fn corrections(applied: &mut Applied) -> &mut Corrections {
    let kind = &mut of_tenant(applied).kind;
    let EventKind::Budget(BudgetEvent::Corrected { corrections, .. }) = kind else { panic!() };
    corrections
}

fn end(applied: &mut Applied) -> &mut EndDetails {
    let kind = &mut applied.events.last_mut().unwrap().kind;
    let EventKind::Ended { details: Some(details), .. } = kind else { panic!() };
    details
}

fn omit(applied: &mut Applied, name: &str) {
    applied.events.retain(|event| event.resource.as_str() != name);
}

type Edit = fn(&mut Applied);

#[test]
fn a_grant_is_charged_to_exactly_its_budgets() {
    let cases: [(Edit, &str); 7] = [
        (|it| omit(it, "tenant:acme"), "not charged to its budget tenant:{lane}"),
        (|it| omit(it, "user:default"), "not charged to its budget user:{metadata.user}"),
        (|it| of_tenant(it).resource = resource("tenant:b"), "which its grant does not name"),
        (|it| it.events.push(it.events.last().unwrap().clone()), "to user:default twice"),
        (|it| *charge(it).0 -= 1, "charged 12 to cap of tenant:acme, but costs 13"),
        (|it| *charge(it).0 += 1, "charged 14 to cap of tenant:acme, but costs 13"),
        (|it| *charge(it).1 = true, "over the enforced budget tenant:acme"),
    ];
    for (edit, breach) in cases {
        let mut group = Group::billed();
        let acquire = group.ask("acme", 1, 1);
        group.doctor(acquire, |_, applied| edit(applied));
        group.assert_breach(breach);
    }
}

#[test]
fn an_overrun_is_a_breach_even_if_most_of_the_usage_precedes_the_checkpoint() {
    let mut group = Group::billed();
    group.audit = Verifier::new("eu", &group.state);
    let acquire = group.ask("other", 0, 501);
    group.doctor(acquire, |_, applied| of_tenant(applied).resource = resource("tenant:acme"));
    group.assert_breach("20010 of 20000 units after the grant of 5010");
    group.assert_breach("cap counts 15000 units, but its charges sum to 20010");
}

#[test]
fn a_release_is_corrected_and_priced_by_its_reported_usage() {
    let cases: [(u64, Edit, &str); 7] = [
        (100, |it| corrections(it).refunded[0].1 += 1, "refunded 4001 in cap of tenant:acme"),
        (100, |it| omit(it, "tenant:acme"), "refunded 0 in cap of tenant:acme, but 4000 were due"),
        (600, |it| corrections(it).debited[0].1 += 1, "debited 1001 in cap of tenant:acme"),
        (600, |it| omit(it, "tenant:acme"), "debited 0 in cap of tenant:acme, but 1000 were due"),
        (100, |it| of_tenant(it).resource = resource("tenant:b"), "where it has no open charge"),
        (100, |it| end(it).spend = Some(2_000), "spend of 2000, but its prices give 3500"),
        (100, |it| end(it).is_waived = true, "was waived as throttled"),
    ];
    for (output, edit, breach) in cases {
        let mut group = Group::billed();
        let cheaper = group.define("gpt", model(1_000_000));
        group.apply(0, vec![cheaper]);
        group.doctor(group.release_first(output), |_, applied| edit(applied));
        group.assert_breach(breach);
    }
}

#[test]
fn a_lease_from_the_checkpoint_refunds_at_most_its_charge() {
    let mut group = Group::billed();
    group.audit = Verifier::new("eu", &group.state);
    group.doctor(group.release_first(0), |_, applied| corrections(applied).refunded[0].1 = 7_501);
    group.assert_breach("refunded 7501 in cap of tenant:acme");
}

#[test]
fn daily_usage_counts_each_ended_lease_once() {
    let cases: [(Edit, &str); 3] = [
        (|it| omit(it, "gpt"), "lane acme has leases 1 instead of 0"),
        (|it| it.events.push(it.events.last().unwrap().clone()), "leases 1 instead of 2"),
        (|it| end(it).dimensions = Some(tokens(100, 1_000)), "input 1000 instead of 100"),
    ];
    for (edit, breach) in cases {
        let mut group = Group::billed();
        group.doctor(group.release_first(100), |_, applied| edit(applied));
        group.assert_breach(breach);
        group.assert_breach("the daily usage of the lane acme");
        group.assert_breach("the monthly usage of the lane acme");
    }
}

#[test]
fn the_release_of_an_expired_lease_adds_only_its_excess() {
    let mut group = Group::billed();
    group.apply(1_000_000, vec![Command::Tick]);
    let shown = group.release_first(600);
    group.doctor(group.release_first(700), |command, _| *command = shown);
    group.assert_breach("used 3200 instead of 3100");
    group.assert_breach("debited 2000 in cap of tenant:acme, but 1000 were due");
}

#[test]
fn an_override_does_not_inherit_usage_that_its_template_has_dropped() {
    let mut group = Group::billed();
    let window = |cost| capped(rules(10, DAY_MS)[1], cost);
    let commands = [
        group.define("tenant:*", window(Cost::Load)),
        group.ask("acme", 10, 0),
        group.define("tenant:*", window(Cost::One)),
        group.define("tenant:acme", window(Cost::Load)),
        group.ask("acme", 10, 0),
    ];
    commands.into_iter().for_each(|command| drop(group.apply(0, vec![command])));
    assert_eq!((group.leases.len(), group.details()), (4, vec![]));
}

#[test]
fn a_rejection_by_a_budget_needs_a_cause() {
    for (lane, output, budget, breaches) in [
        ("acme", 501, "tenant:acme", 0),
        ("acme", 500, "tenant:acme", 1),
        ("new", 501, "tenant:new", 1),
        ("new", 501, "tenant:acme", 1),
        ("acme", 1, "user:default", 1),
    ] {
        let mut group = Group::billed();
        let acquire = group.ask(lane, 0, output);
        group.forge_rejection(acquire, Some(budget));
        assert_eq!(group.details().len(), breaches, "{lane} {output} {budget}");
    }
}

#[test]
fn an_early_rejection_must_allow_for_refunds_and_resets() {
    let almost_a_day_us = (DAY_MS - 3_000) * 1_000;
    for (input, after_us, breaches) in [(8_501, 0, 0), (8_500, 0, 1), (8_501, almost_a_day_us, 1)] {
        let mut group = Group::billed();
        group.apply(after_us, vec![group.release_first(500)]);
        let acquire = group.ask("new", input, 0);
        group.forge_rejection(acquire, None);
        assert_eq!(group.details().len(), breaches, "{input} {:?}", group.details());
    }
}
