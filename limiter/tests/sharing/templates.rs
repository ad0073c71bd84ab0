//! Templates: the lazy update of instances after a change, the eviction of idle instances, and the
//! bound on pending changes.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{
    Acquire, Algorithm, BeginPeriod, Calendar, CalendarPeriod, Command, Cost, LaneName, LaneSpec,
    LogTime, Record, RecordKey, Refusal, Release, Reply, ResourceSpec, State, ZoneName, caps,
};

use super::{Group, rate, resource, slots, spec, units};

impl Group {
    /// Creates idle instances, `user:a0` and so on, with requests that can never fit.
    fn create_idle_instances(&mut self, count: usize) {
        let acquires = (0..count).map(|n| self.acquire(&format!("user:a{n}"), caps::LOAD_MAX));
        let acquires = acquires.map(Command::Acquire).collect();
        self.apply(acquires);
    }

    /// The number of template changes that have not reached all instances yet.
    fn pending_changes(&self) -> usize {
        let is_change =
            |(key, _): &(RecordKey, Record)| matches!(key, RecordKey::TemplateChange(_));
        self.state.to_records().filter(is_change).count()
    }
}

/// A random rate limit, of which the lane `a` may use about half.
fn random_spec(rng: &mut StdRng) -> ResourceSpec {
    let algorithms = [Algorithm::SlidingWindow, Algorithm::TokenBucket, Algorithm::FixedWindow];
    let (quota, window_ms) = (rng.random_range(3..30_u64), rng.random_range(500..9_000));
    let ceiling = LaneSpec { max: [(units(), quota / 2 + 1)].into(), ..LaneSpec::default() };
    spec(rate(algorithms[rng.random_range(0..3_usize)], quota, window_ms), &[("a", ceiling)])
}

/// Each instance `user:zN` has a twin `twin:zN`, an ordinary resource that gets every change as a
/// direct put. Thousands of other instances use up each entry's work budget, so the sweep that
/// updates instances lags behind by many changes and period resets.
#[test]
fn a_lazily_updated_instance_behaves_like_a_directly_updated_resource() {
    const PREFIXES: [&str; 2] = ["user:z", "twin:z"];
    let (mut pending_changes_seen, mut granted) = (0, 0);
    for seed in 0..2 {
        let (mut group, mut rng) = (Group::new(), StdRng::seed_from_u64(seed));
        for round in 0..60 {
            let mut entry = Vec::new();
            if round == 0 || rng.random_bool(0.5) {
                let spec = random_spec(&mut rng);
                entry.push(group.put("user:*", &spec));
                entry.extend((0..30).map(|n| group.put(&format!("twin:z{n}"), &spec)));
            } else if rng.random_bool(0.3) {
                let calendar = Calendar { period: CalendarPeriod::Minute, zone: ZoneName::UTC };
                entry.push(Command::BeginPeriod(BeginPeriod {
                    calendar,
                    number: round,
                    remaining_ms: 9_000,
                }));
            }
            for _ in 0..4 {
                let (n, load) = (rng.random_range(0..30), rng.random_range(1..10));
                let lane = rng.random_bool(0.3).then(|| LaneName::new("a").unwrap());
                for name in PREFIXES {
                    let acquire = group.acquire(&format!("{name}{n}"), load);
                    entry.push(Command::Acquire(Acquire { lane: lane.clone(), ..acquire }));
                }
            }

            group.now = group.now.after_us(rng.random_range(0..400_000));
            let mut outcomes = group.apply(entry).outcomes;
            let mut releases = Vec::new();
            // The last 8 commands are the four pairs of acquires.
            for pair in outcomes.split_off(outcomes.len() - 8).chunks(2) {
                let [Ok(Reply::Acquired(lazy)), Ok(Reply::Acquired(eager))] = pair else {
                    assert_eq!(pair[0], pair[1], "seed {seed}, round {round}");
                    continue;
                };
                releases
                    .extend([lazy.id, eager.id].map(|id| Command::Release(Release::new(id, None))));
                granted += 1;
            }
            if round % 10 == 5 {
                pending_changes_seen += group.pending_changes();
                group.state.check().unwrap();
                group.state = State::from_records(group.state.to_records()).unwrap();
            }
            for n in 0..30 {
                let usage = |name| group.state.usage(&resource(&format!("{name}{n}")), group.now);
                let [lazy, eager] = PREFIXES.map(usage);
                assert!(
                    lazy.is_none() || lazy == eager,
                    "seed {seed}, round {round}: {lazy:?}, {eager:?}"
                );
            }
            group.apply(releases);
            if round == 0 {
                group.create_idle_instances(8_000);
            }
        }
    }
    assert!(
        pending_changes_seen > 20 && granted > 100,
        "{pending_changes_seen} pending changes, {granted} grants"
    );
}

#[test]
fn pending_template_changes_are_bounded() {
    let mut group = Group::new();
    let put = |group: &mut Group, quota| group.put("user:*", &spec(slots(quota, Cost::Load), &[]));
    let first = put(&mut group, 1);
    group.apply_one(first).unwrap();
    group.create_idle_instances(caps::WORK_PER_ENTRY_MAX + 1);

    let max_changes = caps::TEMPLATE_CHANGES_MAX as u64;
    // One change too many. All are in one entry, so none of them can reach every instance.
    let changes = (0..=max_changes).map(|n| put(&mut group, n + 2)).collect();
    let mut outcomes = group.apply(changes).outcomes;
    assert_eq!(outcomes.pop(), Some(Err(Refusal::TemplatesBusy)));
    assert!(outcomes.iter().all(Result::is_ok));
    // An instance already shows every accepted change, on top of version 1 from the first put.
    assert_eq!(group.state.resource(&resource("user:a999")).unwrap().version, max_changes + 1);

    // The first tick completes the oldest change.
    group.apply_one(Command::Tick).unwrap();
    let retry = put(&mut group, 1);
    group.apply_one(retry).unwrap();
}

#[test]
fn an_unused_instance_is_evicted_within_a_minute() {
    for start_ms in (0..17_000).step_by(2_000) {
        let mut group = Group::new();
        group.now = LogTime(start_ms * 1_000 + 1);
        let put = group.put("user:*", &spec(rate(Algorithm::TokenBucket, 10, 1_000), &[]));
        group.apply_one(put).unwrap();
        group.create_idle_instances(3_000);
        let acquire = Command::Acquire(group.acquire("user:z", 10));
        let Ok(Reply::Acquired(view)) = group.apply_one(acquire) else { panic!("rejected") };
        group.apply_one(Command::Release(Release::new(view.id, None))).unwrap();

        let deadline = group.now.after_ms(60_000);
        while let Some(tick) = group.state.next_tick().filter(|tick| *tick <= deadline) {
            let before = group.state.resources_len();
            group.now = tick;
            group.apply(Vec::new());
            assert!(before - group.state.resources_len() <= caps::WORK_PER_ENTRY_MAX);
        }
        assert_eq!((group.state.resources_len(), group.state.next_due()), (0, None));
    }
}

#[test]
fn lists_include_the_names_that_sort_before_templates() {
    use std::ops::Bound;

    let (mut group, names) = (Group::new(), ["%C3%A9", "%C3%BC", "+", "a"]);
    for name in names.into_iter().chain(["t:*"]) {
        let put = group.put(name, &spec(slots(1, Cost::One), &[]));
        group.apply_one(put).unwrap();
    }
    // A template is stored under a name that starts with `*`, which sorts between `%` and `+`.
    // Listing in pages of one must skip the template, and no other name.
    let next = |from: Bound<&_>| group.state.resources(from, 1).pop().map(|view| view.name);
    let pages = std::iter::successors(next(Bound::Unbounded), |name| next(Bound::Excluded(name)));
    assert_eq!(Vec::from_iter(pages), names.map(resource));
}
