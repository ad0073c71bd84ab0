//! Isolation between lanes: no lane can block the others. Where feature level 4 behaves
//! differently, a test runs at both levels and asserts both results.

use std::collections::BTreeMap;

use ratequeue_limiter::{
    Acquire, Algorithm, Applied, Command, Cost, EventKind, LEVEL_FAIRNESS, LEVEL_MAX,
    LEVEL_SHARING, LaneKey, LaneName, LaneSpec, LeaseId, LeaseSpec, LeaseState, LeaseView,
    LimitDraft, LimitName, Load, Outcome, Priority, QueueSpec, Recharge, Refusal, Release, Reply,
    ResourceSpec, TrueUp, WaitMs,
};

use super::{Group, rate, resource, slots, spec, units};

/// Feature level 4 and the current level. `LEVELS.map` returns the results in this order, so index
/// 0 is the old behavior and index 1 the current one.
const LEVELS: [u32; 2] = [LEVEL_SHARING, LEVEL_MAX];

/// A token bucket that, once it is full, also grants a load larger than its burst.
fn overdraft_bucket(quota: u64, burst: u64, window_ms: u64) -> LimitDraft {
    LimitDraft {
        burst: Some(burst),
        overdraft: Some(true),
        ..rate(Algorithm::TokenBucket, quota, window_ms)
    }
}

fn lane_with_ceiling(max: u64) -> LaneSpec {
    LaneSpec { max: [(units(), max)].into(), ..LaneSpec::default() }
}

/// Returns the lease and the lane of each grant that an entry made.
fn grants(applied: Applied) -> Vec<(LeaseId, String)> {
    let grants = applied.events.into_iter().filter_map(|event| {
        let EventKind::Granted { lease, .. } = event.kind else { return None };
        Some((lease, event.lane?.to_string()))
    });
    grants.collect()
}

/// The requests of one lane: their estimated load, their real usage and their duration.
#[derive(Clone, Copy)]
struct Workload {
    lane: &'static str,
    load: u64,
    used: u64,
    duration_ms: u64,
}

impl Workload {
    fn new(lane: &'static str, load: u64, used: u64, duration_ms: u64) -> Self {
        Self { lane, load, used, duration_ms }
    }
}

impl Group {
    /// Applies an acquire that may wait, and returns its lease, whether held or waiting.
    fn enqueue(&mut self, lane: &str, load: u64) -> LeaseView {
        let acquire = Command::Acquire(self.waiting_acquire(lane, load));
        let Ok(Reply::Acquired(view)) = self.apply_one(acquire) else { panic!("rejected") };
        view
    }

    /// Applies an acquire that does not wait.
    fn try_acquire(&mut self, lane: &str, load: u64) -> Outcome {
        let acquire = Acquire { wait_ms: WaitMs::NONE, ..self.waiting_acquire(lane, load) };
        self.apply_one(Command::Acquire(acquire))
    }

    /// Advances the time by `ms` without releasing any lease. Returns the lane of each grant.
    fn run_for(&mut self, ms: u64) -> Vec<String> {
        let (until, mut lanes) = (self.now.after_ms(ms), Vec::new());
        while let Some(due) = self.state.next_due().filter(|due| *due <= until) {
            self.now = due.max(self.now);
            lanes.extend(grants(self.apply(vec![Command::Tick])).into_iter().map(|(_, lane)| lane));
        }
        lanes
    }

    /// Runs twelve workers for each workload, which acquire and release in a loop for `ms`. Returns
    /// the number of grants for each workload.
    fn saturate(&mut self, workloads: [Workload; 2], ms: u64) -> [u64; 2] {
        let (until, mut counts) = (self.now.after_ms(ms), [0; 2]);
        let mut running = BTreeMap::new();
        let workers = workloads.repeat(12).into_iter();
        let mut commands: Vec<_> = workers
            .map(|workload| Command::Acquire(self.waiting_acquire(workload.lane, workload.load)))
            .collect();
        while self.now < until {
            for (lease, lane) in grants(self.apply(commands)) {
                let nth = usize::from(lane != workloads[0].lane);
                counts[nth] += 1;
                running
                    .insert((self.now.after_ms(workloads[nth].duration_ms), lease), workloads[nth]);
            }
            let end = running.keys().next().map(|(end, _)| *end);
            self.now = end.into_iter().chain(self.state.next_due()).min().unwrap().max(self.now);
            commands = match running.first_entry().filter(|first| first.key().0 <= self.now) {
                Some(first) => {
                    let ((_, lease), workload) = first.remove_entry();
                    let release = Release::new(lease, Some(Load::Scalar(workload.used)));
                    let next = self.waiting_acquire(workload.lane, workload.load);
                    vec![Command::Release(release), Command::Acquire(next)]
                }
                None => vec![Command::Tick],
            };
        }
        counts
    }

    /// Returns the lanes of the next `count` grants. Releases the `held` leases and each new grant
    /// at once, with the usage `used`.
    fn serve(&mut self, mut held: Vec<LeaseId>, count: usize, used: u64) -> Vec<String> {
        let mut lanes = Vec::new();
        while lanes.len() < count {
            let command = match held.pop() {
                Some(lease) => Command::Release(Release::new(lease, Some(Load::Scalar(used)))),
                None => {
                    self.now = self.state.next_due().unwrap();
                    Command::Tick
                }
            };
            for (lease, lane) in grants(self.apply(vec![command])) {
                held.insert(0, lease);
                lanes.push(lane);
            }
        }
        lanes.truncate(count);
        lanes
    }
}

/// A grant that reaches its client late must be charged again (`Recharge`). Until that charge fits,
/// the lease is *deferred*, and waits at the head of the queue.
#[test]
fn a_deferred_lease_blocked_by_its_lanes_ceiling_does_not_delay_other_lanes() {
    let other_lane_granted = LEVELS.map(|level| {
        let mut group = Group::at_level(
            level,
            &spec(overdraft_bucket(90_000, 3_600, 60_000), &[("trial", lane_with_ceiling(3_000))]),
        );
        let late = group.enqueue("trial", 100).id;
        group.now = group.now.after_ms(2_000);
        group.enqueue("trial", 2_900);
        group.now = group.now.after_ms(4_000);
        group.apply_one(Command::Recharge(Recharge { lease: late })).unwrap();

        let (usage, head) = (
            group.state.usage(&resource("api"), group.now),
            group.state.queue_head(&resource("api"), group.now),
        );
        let head = head.unwrap();
        assert_eq!((usage.unwrap().deferred, head.lease, head.is_deferred), (1, late, true));
        // The ceiling is a bucket that refills 50 units per second. Its burst is 120, a thirtieth
        // of the limit's. 4 s after the load of 2,900, it still has 2,700 in use. The deferred 100
        // fit when only 20 are in use, which takes (2,700 - 20) / 50 = 53.6 s.
        assert_eq!((head.ceilings, head.fits_in_ms), (vec![units()], Some(53_600)));
        let Err(Refusal::LimitExceeded(blocked)) = group.try_acquire("trial", 1) else {
            panic!("not rejected")
        };
        assert!(blocked.retry_after_ms >= 53_600, "{blocked:?}");
        group.try_acquire("other", 100).is_ok()
    });
    // At level 4, the deferred lease blocks the other lane too.
    assert_eq!(other_lane_granted, [false, true]);
}

#[test]
fn a_new_lane_is_served_within_two_grants_after_refunds() {
    let served = LEVELS.map(|level| {
        let mut group = Group::at_level(level, &spec(slots(1, Cost::One), &[]));
        let first = group.enqueue("bulk", 8_000).id;
        (0..200).for_each(|_| _ = group.enqueue("bulk", 100));
        // This refunds 7,900 units to `bulk`, as much as 79 of its waiting requests.
        let release = Command::Release(Release::new(first, Some(Load::Scalar(100))));
        let (held, _) = grants(group.apply(vec![release])).remove(0);
        (0..50).for_each(|_| _ = group.enqueue("new", 100));
        let lanes = group.serve(vec![held], 40, 100);
        (lanes[..2].contains(&"new".to_owned()), lanes.iter().filter(|lane| *lane == "new").count())
    });
    // Each result is (`new` got one of the first two grants, its number of grants out of 40). At
    // level 4 (`served[0]`), `new` has to wait. At the current level, it gets about half.
    assert!(!served[0].0 && served[1].0 && (18..=22).contains(&served[1].1), "{served:?}");
}

/// Fifty requests with a load of 4,000 are in flight when the new lane arrives. Each then reports a
/// usage of only 300.
#[test]
fn refunds_of_earlier_grants_do_not_shut_out_a_new_lane() {
    let served = LEVELS.map(|level| {
        let mut group =
            Group::at_level(level, &spec(rate(Algorithm::SlidingWindow, 200_000, 1_000), &[]));
        let leases: Vec<_> = (0..600).map(|_| group.enqueue("bulk", 4_000).id).collect();
        (0..600).for_each(|_| _ = group.enqueue("new", 4_000));
        let (mut held, mut lanes) = (leases[..50].to_vec(), Vec::new());
        while lanes.len() < 300 {
            let release = Release::new(held.remove(0), Some(Load::Scalar(300)));
            for (lease, lane) in grants(group.apply(vec![Command::Release(release)])) {
                held.push(lease);
                lanes.push(lane);
            }
        }
        lanes.iter().filter(|lane| *lane == "new").count()
    });
    // `new` gets less than a fifth of the grants at level 4, and about half at the current level.
    assert!(served[0] < 60 && (135..=165).contains(&served[1]), "{served:?} of 300");
}

#[test]
fn a_huge_usage_report_penalizes_its_lane_by_at_most_one_quota() {
    let served = LEVELS.map(|level| {
        let mut group =
            Group::at_level(level, &spec(rate(Algorithm::TokenBucket, 1_000, 1_000), &[]));
        let first = group.enqueue("mistaken", 100).id;
        group.enqueue("other", 900);
        for lane in ["mistaken", "other"].repeat(60) {
            group.enqueue(lane, 100);
        }
        let release = Release::new(first, Some(Load::Scalar(1_798_000_000)));
        group.apply_one(Command::Release(release)).unwrap();
        group.serve(Vec::new(), 50, 100).iter().filter(|lane| *lane == "mistaken").count()
    });
    // At level 4, the lane `mistaken` starves. At the current level, `other` first gets one quota
    // (10 requests), and then the lanes alternate. That leaves `mistaken` about 20 of the 50
    // grants.
    assert!(served[0] == 0 && (18..=26).contains(&served[1]), "{served:?} of 50");
}

#[test]
fn a_lane_with_few_waiters_joins_a_queue_that_another_has_filled() {
    let accepted = LEVELS.map(|level| {
        let queue = QueueSpec { max_waiting: 100, ..QueueSpec::default() };
        let mut group =
            Group::at_level(level, &ResourceSpec { queue, ..spec(slots(1, Cost::One), &[]) });
        // Acquires in a lane until the queue is full for it. Returns the number of accepted
        // requests.
        let mut fill = |lane: &str| {
            let is_accepted = |_: &u32| {
                let acquire = Command::Acquire(group.waiting_acquire(lane, 1));
                let outcome = group.apply_one(acquire);
                assert!(matches!(outcome, Ok(_) | Err(Refusal::QueueFull(_))), "{outcome:?}");
                outcome.is_ok()
            };
            (0..).take_while(is_accepted).count()
        };
        let (bulk, first) = (fill("bulk"), fill("first"));
        [bulk, first, (0..20).map(|nth| fill(&format!("lane{nth}"))).sum()]
    });
    // Each row has the requests accepted from `bulk`, from `first`, and from the 20 other lanes.
    // `bulk` gets the slot and all 100 places in the queue. At level 4 (first row), no other lane
    // can join. At the current level, each lane may still have a tenth of `max_waiting` (10), until
    // the queue has twice its size (100 + 10 + 90).
    assert_eq!(accepted, [[101, 0, 0], [101, 10, 90]]);
}

/// The request in the lane `large` fits that lane's reserve in `rpm`. But it never fits in the
/// `units` limit, because the lane `bulk` has a higher priority and leaves too little.
#[test]
fn a_blocked_large_request_does_not_stall_another_lane_with_a_reserve() {
    let served = LEVELS.map(|level| {
        let rpm = LimitName::new("rpm").unwrap();
        let requests = LimitDraft { cost: Some(Cost::One), ..overdraft_bucket(600, 600, 3_000) };
        let tokens = rate(Algorithm::TokenBucket, 30_000, 3_000);
        let limits = [(rpm.clone(), requests), (units(), tokens)].into();
        let reserving = LaneSpec { reserve: [(rpm, 60)].into(), ..LaneSpec::default() };
        let lanes = ["large", "small"].map(|it| (LaneKey::new(it).unwrap(), reserving.clone()));
        let spec = ResourceSpec::new(limits, QueueSpec::default(), LeaseSpec::default()).unwrap();
        let mut group = Group::at_level(level, &spec.with_lanes(lanes.into()).unwrap());
        for _ in 0..200 {
            let priority = Priority::new(0).unwrap();
            let urgent =
                Command::Acquire(Acquire { priority, ..group.waiting_acquire("bulk", 1_000) });
            group.apply_one(urgent).unwrap();
        }
        group.enqueue("large", 10_000);
        (0..100).for_each(|_| _ = group.enqueue("small", 200));

        group.run_for(9_000).iter().filter(|lane| *lane == "small").count()
    });
    // At level 4, all 100 requests of `small` are granted. At the current level, its reserve of a
    // tenth of `rpm` entitles it to a tenth of `units`: 1,000 per second, and a burst of 3,000.
    // With loads of 200, that is 45 requests in 9 s, plus up to 15 from the burst.
    assert!(served[0] == 100 && (45..=62).contains(&served[1]), "{served:?}");
}

/// Each lane reports the usage of one request with a load of 1,000. The lane `rival` used all of
/// it. The lane `failed` used 0 or 1, as if its request had failed early. No later lease is
/// released, so the order of the grants depends only on the usage that the limiter predicts from
/// those reports.
#[test]
fn one_small_usage_report_does_not_give_a_lane_extra_grants() {
    for used in [0, 1] {
        let mut group = Group::with_resource(&spec(overdraft_bucket(10_000, 1_000, 1_000), &[]));
        for (lane, used) in [("rival", 1_000), ("failed", used)] {
            group.enqueue(lane, 0);
            group.now = group.now.after_ms(1_000);
            let lease = group.enqueue(lane, 1_000).id;
            let release = Release::new(lease, Some(Load::Scalar(used)));
            group.apply_one(Command::Release(release)).unwrap();
        }
        ["failed", "rival"].repeat(128).into_iter().for_each(|it| _ = group.enqueue(it, 1_000));
        let lanes = group.run_for(6_000);
        let rival = lanes.iter().filter(|lane| *lane == "rival").count();
        // The bucket admits 10 requests per second, so `rival` should get about half of 60 grants.
        assert!((25..=31).contains(&rival), "{rival} of {} after a report of {used}", lanes.len());
    }
}

#[test]
fn usage_that_a_limit_does_not_refund_earns_no_extra_grants() {
    let limit =
        LimitDraft { true_up: Some(TrueUp::None), ..overdraft_bucket(30_000, 2_000, 2_000) };
    let mut group = Group::with_resource(&spec(limit, &[]));
    let workloads =
        [Workload::new("frugal", 1_000, 50, 10), Workload::new("exact", 1_000, 1_000, 10)];
    let [frugal, exact] = group.saturate(workloads, 20_000);
    // `frugal` uses only 50 of each 1,000, but is not refunded the rest. So both lanes should get
    // half of the 300 requests that the bucket admits in 20 s.
    assert!(frugal.abs_diff(exact) <= 4 && exact > 140, "{frugal} and {exact}");
}

/// One lane holds each slot for 1 s and the other for 50 ms. The size of their loads must not
/// matter, because the rate limit is never reached.
#[test]
fn lanes_get_equal_slot_time_when_concurrency_is_the_binding_limit() {
    for (long_load, short_load) in [(4_000, 200), (200, 200), (200, 4_000)] {
        let mut spec = spec(rate(Algorithm::SlidingWindow, 1 << 40, 60_000), &[]);
        let only_slots = super::spec(slots(8, Cost::One), &[]).limits.remove(&units()).unwrap();
        spec.limits.insert(LimitName::new("slots").unwrap(), only_slots);
        let long = Workload::new("long", long_load, long_load, 1_000);
        let short = Workload::new("short", short_load, short_load, 50);
        let [long, short] = Group::with_resource(&spec).saturate([long, short], 120_000);
        // Each lane should hold four of the eight slots on average. Its total slot time divided by
        // 1,200 ms (a hundredth of the run) is that average in hundredths of a slot, so about 400.
        let slots = [long * 1_000, short * 50].map(|ms| ms / 1_200);
        assert!(slots.iter().all(|it| (360..=440).contains(it)), "{slots:?} hundredths");
    }
}

#[test]
fn a_lane_has_the_settings_of_its_longest_prefix() {
    let lanes = [
        ("*", lane_with_ceiling(1)),
        ("pro:*", lane_with_ceiling(2)),
        ("pro:eu:*", lane_with_ceiling(3)),
        ("pro:eu:ann", lane_with_ceiling(4)),
    ];
    let spec = spec(slots(100, Cost::One), &lanes);
    let mut group = Group::with_resource(&spec);
    // Settings for a prefix such as `pro:*` need feature level 5.
    assert_eq!(group.put("api", &spec).level(), LEVEL_FAIRNESS);
    for (lane, max) in
        [("pro", 1), ("pro:", 2), ("pro:a", 2), ("pro:b", 2), ("pro:eu:bob", 3), ("pro:eu:ann", 4)]
    {
        let held = (0..).take_while(|_| group.enqueue(lane, 1).state() == LeaseState::Held).count();
        let limits =
            group.state.lane_limits(&resource("api"), &LaneName::new(lane).unwrap(), group.now);
        let ceiling = &limits.unwrap().ceilings[0];
        assert_eq!((held as u64, ceiling.used, ceiling.remaining), (max, max, 0), "{lane}");
    }
}
