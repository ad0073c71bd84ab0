//! No lane can stop the others. Each test also shows the fault at level 4.

use ratequeue_limiter::{
    Acquire, Algorithm, Applied, Command, Cost, EventKind, LEVEL_MAX, LEVEL_SHARING, LaneName,
    LaneSpec, LeaseId, LeaseState, LeaseView, LimitDraft, Load, Outcome, QueueSpec, Recharge,
    Refusal, Release, Reply, ResourceSpec, WaitMs,
};

use super::{Group, rate, resource, slots, spec, units};

const LEVELS: [u32; 2] = [LEVEL_SHARING, LEVEL_MAX];

fn paced(quota: u64, burst: u64, window_ms: u64) -> LimitDraft {
    LimitDraft {
        burst: Some(burst),
        overdraft: Some(true),
        ..rate(Algorithm::TokenBucket, quota, window_ms)
    }
}

fn capped(max: u64) -> LaneSpec {
    LaneSpec { max: [(units(), max)].into(), ..LaneSpec::default() }
}

fn grants(applied: Applied) -> Vec<(LeaseId, String)> {
    let grants = applied.events.into_iter().filter_map(|event| {
        let EventKind::Granted { lease, .. } = event.kind else { return None };
        Some((lease, event.lane?.to_string()))
    });
    grants.collect()
}

impl Group {
    fn enqueue(&mut self, lane: &str, load: u64) -> LeaseView {
        let acquire = Command::Acquire(self.wait(lane, load));
        let Ok(Reply::Acquired(view)) = self.decide(acquire) else { panic!("refused") };
        view
    }

    fn attempt(&mut self, lane: &str, load: u64) -> Outcome {
        let acquire = Acquire { wait_ms: WaitMs::NONE, ..self.wait(lane, load) };
        self.decide(Command::Acquire(acquire))
    }

    /// Returns the lanes of the next grants, each of which is released at once with this usage.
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

#[test]
fn a_late_grant_at_its_ceiling_delays_only_its_lane() {
    let outcomes = LEVELS.map(|level| {
        let mut group = Group::at_level(
            level,
            &spec(paced(90_000, 3_600, 60_000), &[("trial", capped(3_000))]),
        );
        let late = group.enqueue("trial", 100).id;
        group.now = group.now.after_ms(2_000);
        group.enqueue("trial", 2_900);
        group.now = group.now.after_ms(4_000);
        group.decide(Command::Recharge(Recharge { lease: late })).unwrap();

        let (usage, head) = (
            group.state.usage(&resource("api"), group.now),
            group.state.queue_head(&resource("api"), group.now),
        );
        let head = head.unwrap();
        assert_eq!((usage.unwrap().deferred, head.lease, head.is_deferred), (1, late, true));
        assert_eq!((head.ceilings, head.fits_in_ms), (vec![units()], Some(53_600)));
        let Err(Refusal::LimitExceeded(own)) = group.attempt("trial", 1) else {
            panic!("not refused")
        };
        assert!(own.retry_after_ms >= 53_600, "{own:?}");
        group.attempt("other", 100).is_ok()
    });
    assert_eq!(outcomes, [false, true]);
}

#[test]
fn a_new_lane_is_served_within_two_grants_after_refunds() {
    let served = LEVELS.map(|level| {
        let mut group = Group::at_level(level, &spec(slots(1, Cost::One), &[]));
        let first = group.enqueue("bulk", 8_000).id;
        (0..200).for_each(|_| _ = group.enqueue("bulk", 100));
        let release = Command::Release(Release::new(first, Some(Load::Scalar(100))));
        let (held, _) = grants(group.apply(vec![release])).remove(0);
        (0..50).for_each(|_| _ = group.enqueue("new", 100));
        let lanes = group.serve(vec![held], 40, 100);
        (lanes[..2].contains(&"new".to_owned()), lanes.iter().filter(|lane| *lane == "new").count())
    });
    assert!(!served[0].0 && served[1].0 && (18..=22).contains(&served[1].1), "{served:?}");
}

/// Fifty requests of 4,000 are in flight when the new lane arrives, and each then uses 300.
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
    assert!(served[0] < 60 && (135..=165).contains(&served[1]), "{served:?} of 300");
}

#[test]
fn a_mistaken_report_is_a_debt_of_at_most_one_quota() {
    let served = LEVELS.map(|level| {
        let mut group =
            Group::at_level(level, &spec(rate(Algorithm::TokenBucket, 1_000, 1_000), &[]));
        let first = group.enqueue("mistaken", 100).id;
        group.enqueue("other", 900);
        for lane in ["mistaken", "other"].repeat(60) {
            group.enqueue(lane, 100);
        }
        let release = Release::new(first, Some(Load::Scalar(1_798_000_000)));
        group.decide(Command::Release(release)).unwrap();
        group.serve(Vec::new(), 50, 100).iter().filter(|lane| *lane == "mistaken").count()
    });
    assert!(served[0] == 0 && (18..=26).contains(&served[1]), "{served:?} of 50");
}

#[test]
fn a_lane_with_few_waiters_joins_a_queue_that_another_has_filled() {
    let queued = LEVELS.map(|level| {
        let queue = QueueSpec { max_waiting: 100, ..QueueSpec::default() };
        let mut group =
            Group::at_level(level, &ResourceSpec { queue, ..spec(slots(1, Cost::One), &[]) });
        let mut fill = |lane: &str| {
            let is_queued = |_: &u32| {
                let acquire = Command::Acquire(group.wait(lane, 1));
                let outcome = group.decide(acquire);
                assert!(matches!(outcome, Ok(_) | Err(Refusal::QueueFull(_))), "{outcome:?}");
                outcome.is_ok()
            };
            (0..).take_while(is_queued).count()
        };
        let (bulk, first) = (fill("bulk"), fill("first"));
        [bulk, first, (0..20).map(|nth| fill(&format!("lane{nth}"))).sum()]
    });
    assert_eq!(queued, [[101, 0, 0], [101, 10, 90]]);
}

#[test]
fn a_lane_has_the_settings_of_its_longest_prefix() {
    let lanes = [
        ("*", capped(1)),
        ("pro:*", capped(2)),
        ("pro:eu:*", capped(3)),
        ("pro:eu:ann", capped(4)),
    ];
    let spec = spec(slots(100, Cost::One), &lanes);
    let mut group = Group::with(&spec);
    assert_eq!(group.put("api", &spec).level(), LEVEL_MAX);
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
