//! Fairness, reserves and the bound on lanes.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{
    Acquire, Algorithm, Command, Cost, Event, EventKind, LaneSpec, LeaseId, LeaseState, LimitDraft,
    Load, Priority, Refusal, Release, Reply, State, WaitMs, caps,
};

use super::{Group, rate, resource, slots, spec, units};

/// A resource with one slot, so that each release yields the next grant.
struct SingleSlot {
    group: Group,
    /// The lease that holds the slot.
    current: Grant,
}

#[derive(Debug, Clone)]
struct Grant {
    lease: LeaseId,
    lane: String,
    load: u64,
}

fn grant_of(event: &Event) -> Option<Grant> {
    let EventKind::Granted { lease, load, .. } = event.kind else { return None };
    Some(Grant { lease, lane: event.lane.as_ref()?.to_string(), load })
}

impl SingleSlot {
    fn new(weights: &[(&str, u64)]) -> Self {
        let lane = |weight| LaneSpec { weight, ..LaneSpec::default() };
        let lanes: Vec<_> = weights.iter().map(|(name, weight)| (*name, lane(*weight))).collect();
        let mut group = Group::with_resource(&spec(slots(1, Cost::One), &lanes));
        let first = Command::Acquire(group.waiting_acquire("first", 1));
        let current = group.apply(vec![first]).events.iter().find_map(grant_of).unwrap();
        Self { group, current }
    }

    fn enqueue(&mut self, lane: &str, load: u64) -> LeaseId {
        let acquire = Command::Acquire(self.group.waiting_acquire(lane, load));
        let Ok(Reply::Acquired(view)) = self.group.apply_one(acquire) else { panic!("rejected") };
        view.id
    }

    /// Releases the current lease, and returns the grant that follows.
    fn next_grant(&mut self, used: Option<u64>) -> Grant {
        let release = Command::Release(Release::new(self.current.lease, used.map(Load::Scalar)));
        self.current = self.group.apply(vec![release]).events.iter().find_map(grant_of).unwrap();
        self.current.clone()
    }
}

#[test]
fn a_new_lane_overtakes_a_backlog_within_two_grants() {
    let mut api = SingleSlot::new(&[]);
    (0..10_100).for_each(|_| _ = api.enqueue("bulk", 7));
    for round in 0..20 {
        (0..round % 3).for_each(|_| _ = api.next_grant(None));
        api.group.state = State::from_records(api.group.state.to_records()).unwrap();
        let lease = api.enqueue(&format!("new{round}"), 7);
        let grants = (1..).find(|_| api.next_grant(None).lease == lease).unwrap();
        println!("granted with grant {grants}");
        assert!(grants <= 2, "the new lane had to wait for {grants} grants");
    }
}

/// The first case has exact estimates. In the other two, one lane declares a tenth of its real
/// usage, and the other lane declares twice its real usage.
#[test]
fn lanes_share_the_reported_usage_by_weight() {
    for percents in [[100, 100], [1_000, 50], [50, 1_000]] {
        // Each lane's real usage, as a percentage of its declared load.
        let percent = BTreeMap::from([("gold", percents[0]), ("free", percents[1])]);
        let (mut api, mut rng) = (SingleSlot::new(&[("gold", 3)]), StdRng::seed_from_u64(1));
        let mut load =
            |lane: &str| rng.random_range(1_u64..if lane == "gold" { 100 } else { 20 }) * 2;
        for lane in ["gold", "free"].repeat(5) {
            api.enqueue(lane, load(lane));
        }

        let (mut totals, mut used) = (BTreeMap::<String, u64>::new(), None);
        for _ in 0..20_000 {
            let grant = api.next_grant(used);
            api.enqueue(&grant.lane, load(&grant.lane));
            let actual = grant.load * percent[grant.lane.as_str()] / 100;
            *totals.entry(grant.lane).or_default() += actual;
            used = Some(actual);
        }
        let permille = totals["gold"] * 1_000 / totals["free"];
        println!("{percents:?}: {totals:?}, {permille} to 1000");
        // The weights are 3 to 1, and the tolerance is 2 %.
        assert!((2_940..=3_060).contains(&permille), "{percents:?}: {totals:?}");
    }
}

/// While two lanes both have waiters, their granted loads per weight differ by at most
/// `largest_a / weight_a + largest_b / weight_b`, where `largest` is a lane's largest load. During
/// the test, lanes become idle and active again, and some waiters cancel.
#[test]
fn the_fairness_bound_holds_for_random_loads() {
    const NAMES: [&str; 4] = ["a", "b", "c", "d"];
    for seed in 0..200 {
        let mut rng = StdRng::seed_from_u64(seed);
        let weights = NAMES.map(|name| (name, [1, 2, 5, 100][rng.random_range(0..4_usize)]));
        let largest = NAMES.map(|_| [1, 10, 100][rng.random_range(0..3_usize)]);
        // The load per weight, times 100 so that the division is exact for every weight.
        let weighted_load =
            |lane: usize, load: u64| i64::try_from(load * 100 / weights[lane].1).unwrap();
        let (mut api, mut queues) = (SingleSlot::new(&weights), NAMES.map(|_| Vec::new()));
        // For each pair of lanes, the largest lead of the first over the second in any interval
        // that ends now.
        let mut leads = [[0_i64; 4]; 4];

        for _ in 0..1_000 {
            let lane: usize = rng.random_range(0..4);
            match rng.random_range(0..20) {
                // A burst of requests arrives.
                0 => (0..rng.random_range(1..30)).for_each(|_| {
                    let load = if rng.random_bool(0.3) { largest[lane] } else { 1 };
                    queues[lane].push(api.enqueue(NAMES[lane], rng.random_range(1..=load)));
                }),
                // The lane's first waiter cancels.
                1 if !queues[lane].is_empty() => {
                    let cancel = Release::new(queues[lane].remove(0), None);
                    api.group.apply_one(Command::Release(cancel)).unwrap();
                }
                _ if queues.iter().all(Vec::is_empty) => {}
                _ => {
                    let grant = api.next_grant(None);
                    let winner = NAMES.iter().position(|name| *name == grant.lane).unwrap();
                    assert_eq!(queues[winner].remove(0), grant.lease);
                    for other in
                        (0..4).filter(|other| *other != winner && !queues[*other].is_empty())
                    {
                        leads[winner][other] += weighted_load(winner, grant.load);
                        leads[other][winner] =
                            (leads[other][winner] - weighted_load(winner, grant.load)).max(0);
                        let bound = weighted_load(winner, largest[winner])
                            + weighted_load(other, largest[other]);
                        assert!(leads[winner][other] <= bound, "seed {seed}: {leads:?}, {bound}");
                    }
                }
            }
            // The bound applies only while both lanes have waiters, so an idle lane starts over.
            for idle in (0..4).filter(|lane| queues[*lane].is_empty()) {
                leads[idle] = [0; 4];
                leads.iter_mut().for_each(|lead| lead[idle] = 0);
            }
        }
    }
}

/// Ten requests of load 1 always wait, each in a lane that has never been used.
#[test]
fn a_stream_of_new_lanes_does_not_starve_a_large_request() {
    let mut api = SingleSlot::new(&[]);
    let large = api.enqueue("old", 100);
    (0..9).for_each(|n| _ = api.enqueue(&format!("early{n}"), 1));
    // Each of the ten competing lanes may get a load of 100 before the large request is granted.
    let grants = (1..=1_001).find(|n| {
        api.enqueue(&format!("new{n}"), 1);
        api.next_grant(None).lease == large
    });
    assert!(grants.is_some(), "the large request was overtaken by a load of over 10 x 100");
}

/// The lane `chat` reserves a fifth of the limit, and requests exactly that at the lowest priority.
#[test]
fn a_reserve_is_granted_at_once_while_the_rest_is_saturated() {
    let bucket = rate(Algorithm::TokenBucket, 100, 1_000);
    let paced = LimitDraft { burst: Some(10), overdraft: Some(true), ..bucket.clone() };
    // Each case has the limit, the load of a competing request, the number of requests in `chat`,
    // and the interval between them.
    for (limit, rival_load, requests, interval_ms) in [
        (slots(100, Cost::Load), 1, 20, 100),
        (rate(Algorithm::FixedWindow, 100, 0), 1, 20, 100),
        (rate(Algorithm::SlidingWindow, 100, 1_000), 1, 200, 51),
        (rate(Algorithm::SlidingWindow, 100, 1_000), 80, 200, 51),
        (bucket.clone(), 1, 200, 50),
        (bucket, 80, 200, 50),
        (paced.clone(), 1, 200, 50),
        (paced, 80, 200, 50),
    ] {
        let lane = LaneSpec { reserve: [(units(), 20)].into(), ..LaneSpec::default() };
        let mut group = Group::with_resource(&spec(limit.clone(), &[("chat", lane)]));
        let priority = Priority::new(0).unwrap();
        let backlog =
            (0..1_500).map(|_| Acquire { priority, ..group.waiting_acquire("urgent", rival_load) });
        let backlog = backlog.map(Command::Acquire).collect();
        group.apply(backlog);

        for nth in 0..requests {
            let at = group.now.after_ms(interval_ms);
            while let Some(due) = group.state.next_due().filter(|due| *due < at) {
                group.now = due;
                group.apply(Vec::new());
            }
            group.now = at;
            let (priority, wait_ms) = (Priority::new(9).unwrap(), WaitMs::NONE);
            let acquire = Acquire { priority, wait_ms, ..group.waiting_acquire("chat", 1) };
            let outcome = group.apply_one(Command::Acquire(acquire));
            assert!(outcome.is_ok(), "{limit:?}, request {nth}: {outcome:?}");
        }
        // The configured lane `chat` is listed first, and `urgent` second.
        let urgent = &group.state.lane_usage(&resource("api"), 1)[1];
        // `urgent` must get the unreserved 80 units: once in the first two cases, whose limits free
        // nothing during the test, and otherwise every second for 10 s, less a tolerance of 10 %.
        let min_urgent_load = if interval_ms == 100 { 80 } else { 720 };
        assert!(
            urgent.queue_depth > 0 && urgent.held * rival_load >= min_urgent_load,
            "{limit:?}: {urgent:?}"
        );
    }
}

#[test]
fn the_number_of_lanes_is_bounded() {
    let mut group =
        Group::with_resource(&spec(slots(1, Cost::One), &[("known", LaneSpec::default())]));
    let lanes = 0..caps::LANES_PER_RESOURCE_MAX;
    let acquires =
        lanes.map(|n| Command::Acquire(group.waiting_acquire(&format!("l{n}"), 1))).collect();
    let Ok(Reply::Acquired(last)) = group.apply(acquires).outcomes.pop().unwrap() else {
        panic!("the last lane was rejected")
    };

    // Returns `Ok(true)` if the request is queued.
    let acquire = |group: &mut Group, lane| {
        let acquire = Command::Acquire(group.waiting_acquire(lane, 1));
        group.apply_one(acquire).map(
            |reply| matches!(reply, Reply::Acquired(view) if view.state() == LeaseState::Waiting),
        )
    };
    let rejection = acquire(&mut group, "new").unwrap_err();
    assert_eq!(rejection, Refusal::TooManyLanes);
    assert!(rejection.to_string().contains("at most 200000 per resource"), "{rejection}");

    group.apply_one(Command::Release(Release::new(last.id, None))).unwrap();
    // `new` takes the place of the cancelled lane, so the bound is reached again. It does not apply
    // to a lane in use, to a configured lane, or to the default lane.
    for lane in ["new", "l7", "known", "default"] {
        assert_eq!(acquire(&mut group, lane), Ok(true), "{lane}");
    }
}
