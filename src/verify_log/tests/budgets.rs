//! The audit of budgets, prices, daily usage and early rejection. Most tests tamper with one log
//! entry, and check that the verifier reports the breach.

use ratequeue_limiter::{
    Applied, BeginPeriod, Blocked, BudgetEntry, BudgetEvent, BudgetFault, BudgetRefusal, Calendar,
    CalendarPeriod, Corrections, EndDetails, LaneName, NamePattern, PriceKey, Prices, Refusal,
    Rejection,
};

use super::*;

mod copies;
mod edits;
mod in_full;
mod itemized;
mod random;

const DAY_MS: u64 = 86_400_000;
/// The daily spending cap of each tenant.
const CAP: u64 = 20_000;

/// Returns the command that starts the UTC day with this number.
pub(super) fn begin_day(number: i64) -> Command {
    let (calendar, number) = (Calendar::UTC_DAYS, number * 86_400);
    Command::BeginPeriod(BeginPeriod { calendar, number, remaining_ms: DAY_MS })
}

/// Parses a resource name. A name that ends with `:*` refers to a template, and one with `!` to a plan.
fn resource(name: &str) -> ResourceName {
    match name.strip_suffix(":*").or_else(|| name.strip_suffix('!')) {
        Some(template) => resource(template).of_template(),
        None => ResourceName::new(name).unwrap(),
    }
}

fn name(name: &str) -> LimitName {
    LimitName::new(name).unwrap()
}

fn dimension_load(parts: &[(&str, u64)]) -> Load {
    Load::Map(Arc::new(parts.iter().map(|(part, units)| (name(part), *units)).collect()))
}

fn tokens(input: u64, output: u64) -> Load {
    dimension_load(&[("input", input), ("output", output)])
}

fn prices(prices: &[(&str, u64)]) -> Prices {
    let prices = prices.iter().map(|(key, price)| (PriceKey::new(key).unwrap(), *price));
    prices.collect::<BTreeMap<_, _>>().into()
}

fn budget_entries(entries: &[&str]) -> Vec<BudgetEntry> {
    entries.iter().map(|entry| BudgetEntry::new(entry).unwrap()).collect()
}

/// Returns a quota per calendar day.
fn daily(quota: u64) -> Rule {
    Rule::FixedWindow { quota, period: CalendarPeriod::Day }
}

/// Returns a resource with a single limit, named `cap`.
fn capped_resource(rule: Rule, cost: Cost) -> ResourceSpec {
    let limits = [(name("cap"), LimitSpec { cost, ..limit(rule) })].into();
    ResourceSpec { limits, ..ResourceSpec::default() }
}

/// Returns a priced resource that charges a tenant budget and a shadow budget per user, and allows
/// 10,000 tokens a day. Prices are per million tokens, so an output token costs 10.
fn model_resource(input_price: u64) -> ResourceSpec {
    ResourceSpec {
        budgets: budget_entries(&["tenant:{lane}"]),
        shadow_budgets: budget_entries(&["user:{metadata.user=default}"]),
        prices: prices(&[("input", input_price), ("output", 10_000_000)]),
        usage_days: 1,
        fail_fast: true,
        ..capped_resource(daily(10_000), Cost::Load)
    }
}

impl Group {
    /// Creates a group with the priced resource `gpt`. The tenant `acme` holds two leases, each of
    /// 1,000 input tokens at 2.5 and 500 output tokens at 10: a spend of 7,500. That leaves 5,000
    /// of its cap. The default user has exceeded its shadow budget of one request.
    fn with_budgets() -> Self {
        let mut group = Self::new();
        let commands = vec![
            group.define("tenant:*", capped_resource(daily(CAP), Cost::Dimension(name("spend")))),
            group.define("user:*", capped_resource(daily(1), Cost::One)),
            group.define("gpt", model_resource(2_500_000)),
            begin_day(1),
        ];
        group.apply(0, commands);
        let acquires = vec![
            group.acquire_tokens("acme", 1_000, 500),
            group.acquire_tokens("acme", 1_000, 500),
        ];
        group.apply(0, acquires);
        assert_eq!((group.leases.len(), group.breach_messages()), (2, vec![]));
        group
    }

    /// Returns a put of a resource, or of a template if `name` ends with `*`.
    fn define(&mut self, name: &str, spec: ResourceSpec) -> Command {
        let Command::PutResource(put) = self.put(rules(1, 1)) else { panic!() };
        let pattern = name.ends_with('*').then(|| NamePattern::of_template(name).unwrap());
        Command::PutResource(PutResource { resource: resource(name), spec, pattern, ..put })
    }

    /// Returns an acquire of input and output tokens on `gpt`. The lane selects the tenant.
    fn acquire_tokens(&mut self, lane: &str, input: u64, output: u64) -> Command {
        let Command::Acquire(acquire) = self.acquire(0) else { panic!() };
        let (lane, load) = (LaneName::new(lane).ok(), tokens(input, output));
        Command::Acquire(Acquire { resource: resource("gpt"), lane, load, ..acquire })
    }

    /// Returns a release of the first lease that reports 1,000 input tokens and `output` output
    /// tokens.
    fn release_first(&self, output: u64) -> Command {
        Command::Release(Release::new(self.leases[0], Some(tokens(1_000, output))))
    }

    /// Applies a command to the limiter, and lets `edit` tamper with the log entry before the
    /// verifier sees it.
    fn apply_tampered(
        &mut self,
        mut command: Command,
        edit: impl FnOnce(&mut Command, &mut Applied),
    ) {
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
        self.apply_tampered(Command::Tick, |command, applied| {
            (*command, applied.outcomes, applied.events) =
                (acquire, vec![Err(refusal)], vec![event]);
        });
    }

    /// Asserts that the message of some breach contains `text`.
    #[track_caller]
    fn assert_breach(&self, text: &str) {
        assert!(
            self.breach_messages().iter().any(|message| message.contains(text)),
            "{text}: {:?}",
            self.breach_messages()
        );
    }
}

/// Returns the first event of a tenant's budget.
fn tenant_event(applied: &mut Applied) -> &mut Event {
    applied.events.iter_mut().find(|event| event.resource.as_str().starts_with("tenant:")).unwrap()
}

/// Returns the units charged to the tenant's budget, and the flag that marks an overrun.
fn tenant_charge(applied: &mut Applied) -> (&mut u64, &mut bool) {
    let kind = &mut tenant_event(applied).kind;
    let EventKind::Budget(BudgetEvent::Charged { charged, is_over, .. }) = kind else { panic!() };
    (&mut charged[0].1, is_over)
}

/// Returns the refunds and debits of the tenant's budget, each a list of `(limit, units)`.
fn tenant_corrections(applied: &mut Applied) -> &mut Corrections {
    let kind = &mut tenant_event(applied).kind;
    let EventKind::Budget(BudgetEvent::Corrected { corrections, .. }) = kind else { panic!() };
    corrections
}

/// Returns the details of the last event, which must be the end of a lease.
fn end_details(applied: &mut Applied) -> &mut EndDetails {
    let kind = &mut applied.events.last_mut().unwrap().kind;
    let EventKind::Ended { details: Some(details), .. } = kind else { panic!() };
    details
}

/// Removes all events of the resource `name`.
fn omit_events(applied: &mut Applied, name: &str) {
    applied.events.retain(|event| event.resource.as_str() != name);
}

/// A function that tampers with the result of a log entry.
type Edit = fn(&mut Applied);

#[test]
fn a_grant_is_charged_to_exactly_its_budgets() {
    // Each case has an edit and the breach that it causes. The acquire of one input and one output
    // token costs 2.5 + 10, which is rounded up to 13.
    let cases: [(Edit, &str); 7] = [
        (|entry| omit_events(entry, "tenant:acme"), "not charged to its budget tenant:{lane}"),
        (
            |entry| omit_events(entry, "user:default"),
            "not charged to its budget user:{metadata.user=default}",
        ),
        (
            |entry| tenant_event(entry).resource = resource("tenant:b"),
            "which its grant does not name",
        ),
        // The last event is the charge to the user's shadow budget.
        (|entry| entry.events.push(entry.events.last().unwrap().clone()), "to user:default twice"),
        (|entry| *tenant_charge(entry).0 -= 1, "charged 12 to cap of tenant:acme, but costs 13"),
        (|entry| *tenant_charge(entry).0 += 1, "charged 14 to cap of tenant:acme, but costs 13"),
        (|entry| *tenant_charge(entry).1 = true, "over the enforced budget tenant:acme"),
    ];
    for (edit, breach) in cases {
        let mut group = Group::with_budgets();
        let acquire = group.acquire_tokens("acme", 1, 1);
        group.apply_tampered(acquire, |_, applied| edit(applied));
        group.assert_breach(breach);
    }
}

#[test]
fn an_overrun_is_a_breach_even_if_most_of_the_usage_precedes_the_checkpoint() {
    let mut group = Group::with_budgets();
    group.audit = Verifier::new("eu", &group.state);
    // Move another tenant's charge of 501 * 10 = 5,010 to `acme`, which had spent 15,000 before the
    // checkpoint.
    let acquire = group.acquire_tokens("other", 0, 501);
    group.apply_tampered(acquire, |_, applied| {
        tenant_event(applied).resource = resource("tenant:acme")
    });
    group.assert_breach("20010 of 20000 units after the grant of 5010");
    group.assert_breach("cap counts 15000 units, but its charges sum to 20010");
}

#[test]
fn a_release_is_corrected_and_priced_by_its_reported_usage() {
    // Each case has the output tokens that the release reports, an edit, and the breach. The lease
    // was charged 7,500. With 100 output tokens it costs 3,500, so 4,000 are refunded. With 600 it
    // costs 8,500, so 1,000 are debited.
    let cases: [(u64, Edit, &str); 7] = [
        (
            100,
            |entry| tenant_corrections(entry).refunded[0].1 += 1,
            "refunded 4001 in cap of tenant:acme",
        ),
        (
            100,
            |entry| omit_events(entry, "tenant:acme"),
            "refunded 0 in cap of tenant:acme, but 4000 were due",
        ),
        (
            600,
            |entry| tenant_corrections(entry).debited[0].1 += 1,
            "debited 1001 in cap of tenant:acme",
        ),
        (
            600,
            |entry| omit_events(entry, "tenant:acme"),
            "debited 0 in cap of tenant:acme, but 1000 were due",
        ),
        (
            100,
            |entry| tenant_event(entry).resource = resource("tenant:b"),
            "where it has no open charge",
        ),
        (
            100,
            |entry| end_details(entry).spend = Some(2_000),
            "spend of 2000, but its prices give 3500",
        ),
        (100, |entry| end_details(entry).is_waived = true, "was waived as throttled"),
    ];
    for (output, edit, breach) in cases {
        let mut group = Group::with_budgets();
        // The lease must keep the prices of its grant. At the new price, 100 output tokens would
        // give a spend of 2,000.
        let cheaper = group.define("gpt", model_resource(1_000_000));
        group.apply(0, vec![cheaper]);
        group.apply_tampered(group.release_first(output), |_, applied| edit(applied));
        group.assert_breach(breach);
    }
}

#[test]
fn a_lease_from_the_checkpoint_refunds_at_most_its_charge() {
    let mut group = Group::with_budgets();
    group.audit = Verifier::new("eu", &group.state);
    // The lease was charged 7,500.
    group.apply_tampered(group.release_first(0), |_, applied| {
        tenant_corrections(applied).refunded[0].1 = 7_501
    });
    group.assert_breach("refunded 7501 in cap of tenant:acme");
}

#[test]
fn daily_usage_counts_each_ended_lease_once() {
    // The edits omit the end of the lease, repeat it, and swap its input and output tokens. Each
    // message has the limiter's count first, and then the verifier's.
    let cases: [(Edit, &str); 3] = [
        (|entry| omit_events(entry, "gpt"), "lane acme has leases 1 instead of 0"),
        (|entry| entry.events.push(entry.events.last().unwrap().clone()), "leases 1 instead of 2"),
        (
            |entry| end_details(entry).dimensions = Some(tokens(100, 1_000)),
            "input 1000 instead of 100",
        ),
    ];
    for (edit, breach) in cases {
        let mut group = Group::with_budgets();
        group.apply_tampered(group.release_first(100), |_, applied| edit(applied));
        group.assert_breach(breach);
        group.assert_breach("the daily usage of the lane acme");
        group.assert_breach("the monthly usage of the lane acme");
    }
}

#[test]
fn the_release_of_an_expired_lease_adds_only_its_excess() {
    let mut group = Group::with_budgets();
    // Both leases expire, and count with their load of 1,500 tokens each.
    group.apply(1_000_000, vec![Command::Tick]);
    // The limiter applies a release of 700 output tokens, but the verifier sees one of 600. The
    // excess over the load's 500 is 200 tokens for the limiter, and 100 for the verifier.
    let logged_release = group.release_first(600);
    group.apply_tampered(group.release_first(700), |command, _| *command = logged_release);
    group.assert_breach("used 3200 instead of 3100");
    group.assert_breach("debited 2000 in cap of tenant:acme, but 1000 were due");
}

#[test]
fn an_override_does_not_inherit_usage_that_its_template_has_dropped() {
    let mut group = Group::with_budgets();
    let window = |cost| capped_resource(rules(10, DAY_MS)[1], cost);
    let commands = [
        // The tenant fills a window of 10 tokens.
        group.define("tenant:*", window(Cost::Load)),
        group.acquire_tokens("acme", 10, 0),
        // A change of the template's cost drops that usage.
        group.define("tenant:*", window(Cost::One)),
        // The override counts tokens again, and starts with an empty window.
        group.define("tenant:acme", window(Cost::Load)),
        group.acquire_tokens("acme", 10, 0),
    ];
    commands.into_iter().for_each(|command| drop(group.apply(0, vec![command])));
    // Both acquires got a lease, in addition to the two of the setup.
    assert_eq!((group.leases.len(), group.breach_messages()), (4, vec![]));
}

#[test]
fn an_unjustified_rejection_by_a_budget_is_a_breach() {
    for (lane, output, budget, breaches) in [
        // `acme` has 5,000 left, which pays for 500 output tokens but not for 501.
        ("acme", 501, "tenant:acme", 0),
        ("acme", 500, "tenant:acme", 1),
        // A new tenant has its whole cap left.
        ("new", 501, "tenant:new", 1),
        // This budget belongs to another tenant.
        ("new", 501, "tenant:acme", 1),
        // A shadow budget never rejects.
        ("acme", 1, "user:default", 1),
    ] {
        let mut group = Group::with_budgets();
        let acquire = group.acquire_tokens(lane, 0, output);
        group.forge_rejection(acquire, Some(budget));
        assert_eq!(group.breach_messages().len(), breaches, "{lane} {output} {budget}");
    }
}

/// With `fail_fast`, an acquire is rejected at once only if it cannot fit before its wait ends.
#[test]
fn an_early_rejection_must_allow_for_refunds_and_resets() {
    // Of the 10,000 tokens a day, the released lease has used 1,500. The held lease may still be
    // refunded, so 8,500 could fit but 8,501 could not. With 3 s of the day left, 8,501 could also
    // fit after the reset: the acquire waits for 2 s, and the time of a reset is uncertain by 1 s.
    let almost_a_day_us = (DAY_MS - 3_000) * 1_000;
    for (input, after_us, breaches) in [(8_501, 0, 0), (8_500, 0, 1), (8_501, almost_a_day_us, 1)] {
        let mut group = Group::with_budgets();
        group.apply(after_us, vec![group.release_first(500)]);
        let acquire = group.acquire_tokens("new", input, 0);
        group.forge_rejection(acquire, None);
        assert_eq!(
            group.breach_messages().len(),
            breaches,
            "{input} {:?}",
            group.breach_messages()
        );
    }
}
