//! Definitions that follow templates: what a log entry does and leaves for later. `tests/definitions/`
//! has the model of their meaning.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{
    Algorithm, CalendarPeriod, Change, Command, Definition, Edit, EditAttempt, Entries,
    LEVEL_EDITS, LimitDraft, LimitName, LimitPatch, NamePattern, Omitted, Outcome, Patch,
    RecordKey, Refusal, Reply, ResourceName, ResourcePatch, State, caps,
};

use super::{Group, rate, resource, units};
use crate::stored::hex;

/// More followers than one entry's work allowance reaches.
const CROWD: usize = caps::WORK_PER_ENTRY_MAX + 100;

/// A resource, a template that ends in `*`, or a plan that ends in `!`.
fn name_of(key: &str) -> ResourceName {
    key.strip_suffix(['*', '!']).map_or_else(|| resource(key), |name| resource(name).of_template())
}

fn per(period: CalendarPeriod, quota: u64) -> LimitDraft {
    LimitDraft { period: Some(period), ..rate(Algorithm::FixedWindow, quota, 0) }
}

fn put(key: &str, limit: LimitName, draft: LimitDraft) -> Change {
    let limits = Entries::complete([(limit, draft.into())]);
    Change::Put {
        pattern: key.ends_with('*').then(|| NamePattern::new(key).unwrap()),
        definition: Definition { limits, ..Definition::default() },
        omitted: Omitted::Inherited,
        plan: Patch::Keep,
    }
}

fn patch(patch: ResourcePatch) -> Change {
    Change::Patch { follow: [].into(), added: Default::default(), patch, plan: Patch::Keep }
}

fn set_limit(limit: LimitPatch) -> Change {
    patch(ResourcePatch { limits: BTreeMap::from([(units(), Some(limit))]), ..Default::default() })
}

fn set_quota(quota: u64) -> Change {
    set_limit(LimitPatch { quota: Patch::Set(quota), ..LimitPatch::default() })
}

fn set_plan(plan: &str) -> Change {
    Change::Patch {
        follow: [].into(),
        added: Default::default(),
        patch: Default::default(),
        plan: Patch::Set(name_of(plan)),
    }
}

impl Group {
    fn edit(&mut self, key: &str, change: Change) -> Edit {
        let attempt = EditAttempt { claim: 1, ..EditAttempt::default() };
        Edit { attempt, ..Edit::new(self.next_request_id(), name_of(key), change) }
    }

    /// Reviews an edit as a node does outside the log.
    fn reviewed(&self, mut edit: Edit) -> Result<Command, Refusal> {
        let mut review = self.state.review(&edit)?;
        while !self.state.continue_review(&mut review, 100)? {}
        edit.attempt.reviewed = Some(review.edits);
        Ok(Command::Edit(edit.into()))
    }

    fn change(&mut self, key: &str, change: Change) -> Outcome {
        let edit = self.edit(key, change);
        self.apply_one(self.reviewed(edit)?)
    }

    /// Creates the template `crowd:*`, and puts many names under it on the plan `crowded!`.
    fn with_crowd() -> Self {
        Self::new().and_crowd()
    }

    fn and_crowd(self) -> Self {
        let mut group = self;
        for key in ["crowd:*", "crowded!"] {
            group.change(key, put(key, units(), per(CalendarPeriod::Month, 10))).unwrap();
        }
        let joins = (0..CROWD).map(|nth| group.edit(&format!("crowd:{nth}"), set_plan("crowded!")));
        let joins = joins.map(|edit| Command::Edit(edit.into())).collect();
        assert!(group.apply(joins).outcomes.iter().all(Result::is_ok));
        group
    }

    fn finish_sweeps(&mut self) {
        while self.state.next_due().is_some_and(|due| due <= self.now) {
            self.apply(vec![Command::Tick]);
        }
    }

    fn quota_of(&self, name: &str) -> u64 {
        self.state.resource(&resource(name)).unwrap().spec.limits[&units()].rule.quota()
    }
}

#[test]
fn a_large_edit_needs_a_review_and_then_applies_at_once() {
    let mut group = Group::with_crowd();
    let edit = group.edit("crowded!", set_quota(20));
    assert_eq!(group.apply_one(Command::Edit(edit.clone().into())), Err(Refusal::Unreviewed));
    assert_eq!(group.quota_of("crowd:999"), 10);

    let applied = group.apply(vec![group.reviewed(edit).unwrap()]);
    assert!(applied.outcomes[0].is_ok());
    assert!(group.state.next_due().is_some_and(|due| due <= group.now), "the entry did all work");
    assert!((0..CROWD).all(|nth| group.quota_of(&format!("crowd:{nth}")) == 20));
    let acquire = group.acquire("crowd:999", 20);
    group.apply_one(Command::Acquire(acquire)).unwrap();
    group.state.check().unwrap();
}

#[test]
fn an_entry_examines_what_has_changed_since_its_review() {
    let mut group = Group::with_crowd();
    let renamed =
        || put("crowded!", LimitName::new("other").unwrap(), per(CalendarPeriod::Month, 9));

    // A sign-up does not fail the edit.
    let edit = group.edit("crowded!", set_quota(20));
    let command = group.reviewed(edit).unwrap();
    group.change("crowd:new", set_plan("crowded!")).unwrap();
    group.apply_one(command).unwrap();
    assert_eq!(group.quota_of("crowd:new"), 20);

    // An override that the edit would break does.
    let edit = group.edit("crowded!", renamed());
    let command = group.reviewed(edit).unwrap();
    group.change("crowd:7", set_quota(5)).unwrap();
    let Err(Refusal::FollowerConflict { follower, .. }) = group.apply_one(command) else {
        panic!("applied")
    };
    assert_eq!(follower.as_str(), "crowd:7");

    // So does any deletion, or an edit of another template of the same names.
    for (key, change) in [("crowd:7", Change::Delete { force: false }), ("crowd:*", set_quota(3))] {
        let edit = group.edit("crowded!", set_quota(30));
        let command = group.reviewed(edit).unwrap();
        group.change(key, change).unwrap();
        assert_eq!(group.apply_one(command), Err(Refusal::Unreviewed), "{key}");
    }
    group.change("crowded!", renamed()).unwrap();
}

const TEMPLATES: [&str; 5] = ["a*", "ab*", "abc*", "free!", "pro!"];
const NAMES: [&str; 6] = ["a1", "ab1", "ab2", "abc1", "abc2", "z"];

fn random_change(random: &mut SmallRng) -> (&'static str, Change) {
    let keys: &[&str] = if random.random() { &TEMPLATES } else { &NAMES };
    let key = *keys.choose(random).unwrap();
    let period = *[CalendarPeriod::Day, CalendarPeriod::Month].choose(random).unwrap();
    let quota = random.random_range(5..50);
    let change = match random.random_range(0..10) {
        0 | 1 => put(key, units(), per(period, quota)),
        2 => put(key, LimitName::new("other").unwrap(), per(period, quota)),
        3 | 4 => set_quota(quota),
        5 => set_limit(LimitPatch { period: Patch::Set(period), ..LimitPatch::default() }),
        6 => patch(ResourcePatch { usage_days: Patch::Set(quota), ..ResourcePatch::default() }),
        7 | 8 => set_plan(TEMPLATES.choose(random).unwrap()),
        _ => Change::Delete { force: true },
    };
    (key, change)
}

/// Everything about a name that must not depend on when it catches up.
fn summary(group: &Group, key: &str) -> impl PartialEq + std::fmt::Debug + use<> {
    let name = name_of(key);
    let used =
        group.state.usage(&name, group.now).map(|it| it.limits.into_iter().map(|it| it.used));
    let view = group.state.resource(&name).map(|it| (it.spec, it.lineage, it.template));
    (view, used.map(Iterator::collect::<Vec<_>>))
}

/// One group finishes its sweeps after every command. In the other, an edit of the crowd uses up each
/// entry's work allowance, so its followers miss several changes, and are read while they lag.
#[test]
fn a_follower_that_lags_ends_up_like_one_that_follows_at_once() {
    let (mut accepted, mut losses) = (0, 0);
    for seed in 0..12 {
        let mut random = SmallRng::seed_from_u64(seed);
        let (mut eager, mut lazy) = (Group::new(), Group::with_crowd());
        eager.requests = lazy.requests + 1_000;
        for round in 0..8 {
            let crowded = lazy.edit("crowded!", set_quota(100 + round));
            let mut commands = vec![lazy.reviewed(crowded).unwrap()];
            let mut expected = vec![true];
            for _ in 0..25 {
                let command = if random.random_range(0..4) == 0 {
                    Command::Acquire(eager.acquire(NAMES.choose(&mut random).unwrap(), 1))
                } else {
                    let (key, change) = random_change(&mut random);
                    let mut edit =
                        Edit { discard_usage: random.random(), ..eager.edit(key, change) };
                    // The crowd makes a review of a plan too large for the entry.
                    let verdict = eager.reviewed(edit.clone());
                    losses += u32::from(matches!(verdict, Err(Refusal::UsageLoss(_))));
                    if verdict.is_err() {
                        continue;
                    }
                    edit.attempt.reviewed = Some(u64::MAX);
                    Command::Edit(edit.into())
                };
                let outcome = eager.apply_one(command.clone());
                accepted += u32::from(matches!(outcome, Ok(Reply::Put { .. } | Reply::Patched(_))));
                expected.push(outcome.is_ok());
                commands.push(command);
                eager.finish_sweeps();
                eager.state.check().unwrap();
            }

            let applied = lazy.apply(commands);
            assert_eq!(applied.violations, [""; 0], "seed {seed}");
            assert!(applied.outcomes.iter().map(Result::is_ok).eq(expected), "seed {seed}");
            lazy.state.check().unwrap();
            lazy.state = State::from_records(lazy.state.to_records()).unwrap();
            for key in NAMES.iter().chain(&TEMPLATES) {
                assert_eq!(summary(&lazy, key), summary(&eager, key), "seed {seed}, {key}");
            }
        }
        lazy.finish_sweeps();
        lazy.state.check().unwrap();
        for key in NAMES {
            assert_eq!(summary(&lazy, key), summary(&eager, key), "seed {seed}, {key}");
        }
    }
    assert!(accepted > 300 && losses > 10, "{accepted} edits, {losses} losses");
}

#[test]
fn edits_and_own_fields_keep_their_bytes() {
    let mut group = Group::empty_at(LEVEL_EDITS);
    let kept = |mut change| {
        if let Change::Put { omitted, .. } = &mut change {
            *omitted = Omitted::Kept;
        }
        change
    };
    let changes = [
        ("a*", put("a*", units(), per(CalendarPeriod::Month, 10))),
        ("ab*", kept(put("ab*", units(), per(CalendarPeriod::Day, 5)))),
        ("pro!", put("pro!", units(), per(CalendarPeriod::Day, 50))),
        ("ab1", set_plan("pro!")),
        ("ab1", set_quota(7)),
        ("ab*", Change::Delete { force: true }),
    ];
    let commands = changes.map(|(key, change)| Command::Edit(group.edit(key, change).into()));
    assert!(commands.iter().all(|command| command.level() == LEVEL_EDITS));
    let mut lines = format!("commands: {}\n", hex(&commands));
    assert!(group.apply(commands.into()).outcomes.iter().all(Result::is_ok));
    for (key, record) in group.state.to_records() {
        lines += &format!("{key:?}: {}\n", hex(&(key, &record)));
    }

    let mut group = Group::empty_at(LEVEL_EDITS).and_crowd();
    group.change("crowded!", set_quota(20)).unwrap();
    let records = group.state.to_records();
    for (key, record) in records.filter(|(key, _)| matches!(key, RecordKey::TemplateChange(_))) {
        lines += &format!("{key:?}: {}\n", hex(&(key, &record)));
    }
    assert_eq!(lines, include_str!("../stored/edits.hex"), "\nthe format changed:\n{lines}");
}
