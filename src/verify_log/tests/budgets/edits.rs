//! Definitions of feature level 10: overrides and plans that follow without an event, renamed limits,
//! and waits without a maximum.

use ratequeue_limiter::{
    Change, Definition, Edit as EditCommand, EditAttempt, LimitPatch, Omitted, Patch, ResourcePatch,
};

use super::*;

/// Returns a put of all settings but the longest wait. `target` is as for [`Group::define`].
pub(super) fn put(target: &str, spec: &ResourceSpec) -> Change {
    let pattern = target.ends_with(":*").then(|| NamePattern::of_template(target).unwrap());
    let mut definition = Definition::from(spec);
    definition.queue.max_wait_ms = Patch::Keep;
    Change::Put { pattern, definition, omitted: Omitted::Inherited, plan: Patch::Keep }
}

/// Returns a patch of the quota of `cap`.
pub(super) fn set_quota(quota: u64) -> Change {
    let limit = LimitPatch { quota: Patch::Set(quota), ..LimitPatch::default() };
    let patch = ResourcePatch { limits: [(name("cap"), Some(limit))].into(), ..Default::default() };
    Change::Patch { follow: [].into(), added: Default::default(), patch, plan: Patch::Keep }
}

/// Returns a patch that sets only the plan.
pub(super) fn set_plan(plan: Patch<ResourceName>) -> Change {
    Change::Patch {
        follow: [].into(),
        added: Default::default(),
        patch: ResourcePatch::default(),
        plan,
    }
}

impl Group {
    /// Returns an edit that may discard usage.
    pub(super) fn edit(&mut self, target: &str, change: Change) -> Command {
        let edit = EditCommand::new(self.next_request_id(), resource(target), change);
        let attempt = EditAttempt { claim: 1, ..EditAttempt::default() };
        Command::Edit(EditCommand { attempt, discard_usage: true, ..edit }.into())
    }

    /// Applies an edit in a separate entry. It must succeed.
    fn change(&mut self, target: &str, change: Change) {
        let edit = self.edit(target, change);
        assert!(!self.apply(1, vec![edit]).is_empty(), "the edit of {target} changed nothing");
    }

    /// Applies an acquire on `spare`, and tells the verifier that `target` has
    /// granted it.
    fn forge_grant_of(&mut self, target: &str, load: u64) {
        let acquire = self.acquire_of("spare", load);
        self.apply_tampered(acquire, |_, applied| {
            applied.events.last_mut().unwrap().resource = resource(target)
        });
    }

    fn acquire_of(&mut self, target: &str, load: u64) -> Command {
        let Command::Acquire(acquire) = self.acquire(load) else { panic!() };
        Command::Acquire(Acquire { resource: resource(target), ..acquire })
    }

    /// Creates a group with the resource `spare`, which grants anything.
    fn with_spare() -> Self {
        let mut group = Self::new();
        group.change("spare", put("spare", &per_day("cap", 1_000)));
        group
    }
}

/// Returns a resource with one daily limit on the load.
fn per_day(limit_name: &str, quota: u64) -> ResourceSpec {
    let limits = [(name(limit_name), LimitSpec { cost: Cost::Load, ..limit(daily(quota)) })].into();
    ResourceSpec { limits, ..ResourceSpec::default() }
}

#[test]
fn an_idle_override_follows_its_template_and_its_plan_in_both_directions() {
    for source in ["model:*", "pro!"] {
        let mut group = Group::with_spare();
        group.change("model:*", put("model:*", &per_day("cap", 10)));
        group.change("pro!", put("pro!", &per_day("cap", 10)));
        let change = match source {
            "pro!" => set_plan(Patch::Set(resource(source))),
            _ => {
                let patch = ResourcePatch { fail_fast: Patch::Set(true), ..Default::default() };
                Change::Patch {
                    follow: [].into(),
                    added: Default::default(),
                    patch,
                    plan: Patch::Keep,
                }
            }
        };
        group.change("model:a", change);

        group.change(source, set_quota(50));
        let acquire = group.acquire_of("model:a", 50);
        group.apply(1, vec![acquire]);
        group.apply(1_000_000, vec![]);
        assert_eq!((group.leases.len(), group.breach_messages()), (1, vec![]), "{source}");

        group.change(source, set_quota(5));
        group.forge_grant_of("model:a", 6);
        group.assert_breach("6 of 5 units after the grant of 6");
    }
}

#[test]
fn the_recount_of_a_resource_outlasts_a_change_of_an_unrelated_template() {
    let mut group = Group::with_spare();
    group.change("gpt", put("gpt", &per_day("cap", 10)));
    let acquire = group.acquire_of("gpt", 10);
    group.apply(1, vec![acquire]);
    group.change("model:*", put("model:*", &per_day("cap", 99)));
    group.forge_grant_of("gpt", 1);
    group.assert_breach("11 of 10 units after the grant of 1");
}

#[test]
fn a_renamed_limit_keeps_its_recount() {
    let mut group = Group::with_spare();
    group.change("gpt", put("gpt", &per_day("cap", 10)));
    let acquire = group.acquire_of("gpt", 10);
    group.apply(1, vec![acquire]);
    group.change("gpt", put("gpt", &per_day("renamed", 10)));
    group.forge_grant_of("gpt", 1);
    group.assert_breach("11 of 10 units after the grant of 1");
}

#[test]
fn a_lease_corrects_a_renamed_budget_by_at_most_its_charge() {
    for (refund, breaches) in [(4_000, 0), (7_501, 1)] {
        let mut group = Group::with_budgets();
        let mut spec = capped_resource(daily(CAP), Cost::Dimension(name("spend")));
        spec.limits = spec.limits.into_values().map(|limit| (name("renamed"), limit)).collect();
        group.change("tenant:*", put("tenant:*", &spec));
        group.apply_tampered(group.release_first(100), |_, applied| {
            let refunded = &mut tenant_corrections(applied).refunded;
            assert_eq!(*refunded, [(name("renamed"), 4_000)]);
            refunded[0].1 = refund;
        });
        assert_eq!(group.breach_messages().len(), breaches, "{:?}", group.breach_messages());
    }
}

#[test]
fn a_long_wait_is_rejected_early_only_within_a_maximum_that_applies_to_it() {
    // The limit resets in a day. The longest wait is ten minutes, if it applies.
    for (wait_ms, breaches) in [(2 * DAY_MS, 1), (core_caps::DURATION_MS_MAX, 0)] {
        let mut group = Group::new();
        group.change("gpt", put("gpt", &ResourceSpec { fail_fast: true, ..per_day("cap", 10) }));
        let acquire = group.acquire_of("gpt", 10);
        group.apply(1, vec![begin_day(1), acquire]);
        group.apply(1_000_000, vec![]);
        let Command::Acquire(acquire) = group.acquire_of("gpt", 1) else { panic!() };
        let wait_ms = WaitMs::new(wait_ms).unwrap();
        group.forge_rejection(Command::Acquire(Acquire { wait_ms, ..acquire }), None);
        assert_eq!(group.breach_messages().len(), breaches, "{:?}", group.breach_messages());
    }
}
