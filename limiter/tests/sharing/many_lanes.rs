//! Changes, period resets and the upgrade from feature level 4 on a resource with thousands of
//! lanes. A *sweep* updates a bounded number of lanes in each log entry, but the change must be
//! enforced on every lane at once.

use std::collections::BTreeMap;

use ratequeue_limiter::{
    Acquire, Algorithm, BeginPeriod, Command, EventKind, Extent, LEVEL_MAX, LEVEL_SHARING,
    LaneName, LaneSpec, RecordKey, Refusal, Release, Reply, ResourceSpec, State, WaitMs, caps,
};

use super::{Group, rate, resource, spec, units};

/// More lanes than one log entry can update.
const LANES: u64 = 4_500;

/// A resource on which every lane may use `max` units per calendar minute.
fn spec_with_lane_ceiling(max: u64) -> ResourceSpec {
    let lane = LaneSpec { max: [(units(), max)].into(), ..LaneSpec::default() };
    spec(rate(Algorithm::FixedWindow, 1 << 40, 0), &[("*", lane)])
}

impl Group {
    /// Builds the command that begins a calendar minute. A higher `number` resets the usage.
    fn begin_period(&self, number: i64) -> Command {
        let calendar = self.state.periods().keys().next().unwrap().clone();
        Command::BeginPeriod(BeginPeriod { calendar, number, remaining_ms: 60_000 })
    }

    /// A group with many lanes that have a ceiling of 10. Each has used 6, and waits for 6 more.
    fn with_many_lanes(level: u32) -> Self {
        let mut group = Self::at_level(level, &spec_with_lane_ceiling(10));
        group.apply(vec![group.begin_period(1)]);
        let lanes = (0..2 * LANES)
            .map(|nth| Command::Acquire(group.waiting_acquire(&format!("l{}", nth / 2), 6)));
        let lanes = lanes.collect();
        group.apply(lanes);
        group
    }

    /// Applies an entry to the state and to a reloaded copy, and asserts that they agree. Returns
    /// the lane of each grant, and the number of lanes that the entry changed.
    fn apply_and_compare(&mut self, commands: Vec<Command>) -> (Vec<LaneName>, usize) {
        let mut copy = State::from_records(self.state.to_records()).unwrap();
        // Start a checkpoint and abandon it, so that the next one has only this entry's changes.
        let generation = self.state.freeze(Extent::Full).unwrap().generation;
        self.state.abandon();
        let applied = self.apply(commands.clone());
        assert_eq!(copy.apply(self.index, self.now, commands), applied);
        assert_eq!(copy.digest(), self.state.digest());
        self.state.check().unwrap();

        let mut changed = Vec::new();
        self.state.freeze(Extent::Since(generation)).unwrap();
        while self.state.drain(512, &mut changed) {}
        let grants = applied
            .events
            .into_iter()
            .filter(|event| matches!(event.kind, EventKind::Granted { .. }));
        let changed = changed.iter().filter(|(key, _)| matches!(key, RecordKey::Lane(_)));
        (grants.filter_map(|event| event.lane).collect(), changed.count())
    }

    /// Applies commands and then ticks until no work is left over. Returns the grants by lane.
    fn apply_until_idle(&mut self, mut commands: Vec<Command>) -> BTreeMap<LaneName, u64> {
        let mut granted = BTreeMap::new();
        loop {
            let (lanes, changed) = self.apply_and_compare(std::mem::take(&mut commands));
            assert!(changed <= caps::WORK_PER_ENTRY_MAX, "an entry changes {changed} lanes");
            lanes.into_iter().for_each(|lane| *granted.entry(lane).or_default() += 1);
            if self.state.next_due().is_none_or(|due| due > self.now) {
                return granted;
            }
        }
    }

    /// Builds an acquire with the highest priority that does not wait.
    fn acquire_in_last_lane(&mut self, load: u64) -> Command {
        let last = self.waiting_acquire(&format!("l{}", LANES - 1), load);
        Command::Acquire(Acquire {
            wait_ms: WaitMs::NONE,
            priority: ratequeue_limiter::Priority::new(0).unwrap(),
            ..last
        })
    }

    /// The used and the remaining units of the last lane's ceiling.
    fn last_lane_usage(&self) -> (u64, u64) {
        let lane = LaneName::new(&format!("l{}", LANES - 1)).unwrap();
        let ceiling =
            &self.state.lane_limits(&resource("api"), &lane, self.now).unwrap().ceilings[0];
        (ceiling.used, ceiling.remaining)
    }
}

fn assert_one_grant_per_lane(granted: &BTreeMap<LaneName, u64>) {
    assert_eq!((granted.len() as u64, granted.values().sum()), (LANES, LANES));
}

#[test]
fn a_change_applies_to_a_lane_before_the_sweep_reaches_it() {
    let mut group = Group::with_many_lanes(LEVEL_MAX);
    let put = group.put("api", &spec_with_lane_ceiling(7));
    group.apply_and_compare(vec![put]);
    // The lane has used 6, and has 1 left under the new ceiling of 7.
    assert_eq!(group.last_lane_usage(), (6, 1));
    let acquire = group.acquire_in_last_lane(2);
    assert!(matches!(group.apply_one(acquire), Err(Refusal::LimitExceeded(_))));

    // A ceiling of 12 fits each lane's second load of 6.
    let put = group.put("api", &spec_with_lane_ceiling(12));
    assert_one_grant_per_lane(&group.apply_until_idle(vec![put]));
    assert_eq!(group.last_lane_usage(), (12, 0));
}

/// Each lane's waiter would fit under the ceiling of 12, but not under the final ceiling of 11.
#[test]
fn raising_and_lowering_a_ceiling_during_a_pause_grants_no_waiter() {
    let mut group = Group::with_many_lanes(LEVEL_MAX);
    let pause = ratequeue_limiter::Pause::new(group.next_request_id(), resource("api"));
    let put = group.put("api", &spec_with_lane_ceiling(12));
    assert!(group.apply_until_idle(vec![Command::Pause(pause), put]).is_empty());
    let resume =
        ratequeue_limiter::Resume { request: group.next_request_id(), resource: resource("api") };
    let put = group.put("api", &spec_with_lane_ceiling(11));
    assert!(group.apply_until_idle(vec![put, Command::Resume(resume)]).is_empty());
}

#[test]
fn a_reset_reaches_every_lane() {
    let mut group = Group::with_many_lanes(LEVEL_MAX);
    assert_one_grant_per_lane(&group.apply_until_idle(vec![group.begin_period(2)]));
    assert_eq!(group.last_lane_usage(), (6, 4));
}

#[test]
fn lanes_keep_their_usage_through_the_upgrade() {
    let mut group = Group::with_many_lanes(LEVEL_SHARING);
    assert!(group.apply_until_idle(vec![Command::RaiseLevel(LEVEL_MAX)]).is_empty());
    assert_eq!(group.last_lane_usage(), (6, 4));

    // A change during the upgrade visits every lane once.
    let mut group = Group::with_many_lanes(LEVEL_SHARING);
    let put = group.put("api", &spec_with_lane_ceiling(11));
    assert!(group.apply_and_compare(vec![Command::RaiseLevel(LEVEL_MAX), put]).0.is_empty());
    assert_eq!(group.last_lane_usage(), (6, 5));
    assert_one_grant_per_lane(&group.apply_until_idle(vec![group.begin_period(2)]));
}

/// An idle lane still counts toward the maximum while its ceiling has usage in the current minute.
#[test]
fn a_lane_beyond_the_maximum_number_is_rejected_until_the_reset() {
    let mut group = Group::with_resource(&spec_with_lane_ceiling(10));
    group.apply(vec![group.begin_period(1)]);
    for nth in 0..caps::LANES_PER_RESOURCE_MAX {
        let acquire = Command::Acquire(group.waiting_acquire(&format!("l{nth}"), 1));
        let Ok(Reply::Acquired(view)) = group.apply_one(acquire) else { panic!("rejected") };
        group.apply_one(Command::Release(Release::new(view.id, None))).unwrap();
    }
    group.now = group.now.after_ms(15_000);
    let acquire = Command::Acquire(group.waiting_acquire("new", 1));
    assert_eq!(
        group.apply_one(acquire.clone()),
        // 45 s of the minute remain.
        Err(Refusal::NoLaneSpace { retry_after_ms: 45_000 })
    );
    group.apply(vec![group.begin_period(2)]);
    assert!(group.apply_one(acquire).is_ok());
}
