//! The audit of logs with `SetUsage` commands, which overwrite the usage of a limit.

use ratequeue_limiter::{LaneKey, LaneName, LaneSpec, SetUsage};

use super::*;

fn name(limit: &str) -> LimitName {
    LimitName::new(limit).unwrap()
}

/// Returns a command that sets the usage of `limits` to `used`, for one lane or the whole resource.
fn set_usage(group: &mut Group, lane: Option<&str>, limits: &[&str], used: u64) -> Command {
    Command::SetUsage(SetUsage {
        request: group.next_request_id(),
        resource: api(),
        lane: lane.map(|lane| LaneName::new(lane).unwrap()),
        used: limits.iter().map(|limit| (name(limit), used)).collect(),
    })
}

#[test]
fn the_recount_restarts_from_the_usage_that_was_set() {
    // The whole quota is used, and the usage is then set to `used`. A forged grant of the whole
    // quota fits after a usage of 0, and breaches each rate limit after a usage of 1.
    for (used, breaches) in [(0, 0), (1, 1)] {
        let mut group = Group::new();
        let acquire = group.acquire(QUOTA);
        group.apply(0, vec![acquire]);
        let (lease, set) =
            (group.leases[0], set_usage(&mut group, None, &["window", "bucket"], used));
        group.apply(0, vec![Command::Release(Release::new(lease, None)), set]);

        let (load, priority, path) = (QUOTA, 5, GrantPath::Committed);
        group.forge_event(EventKind::Granted {
            lease,
            load,
            priority,
            fencing_token: 9,
            waited_us: 0,
            path,
        });
        assert_eq!(["window", "bucket"].map(|limit| group.report(limit).breaches), [breaches; 2]);
    }
}

#[test]
fn random_histories_that_set_the_usage_have_no_breach() {
    let mut usage_changes = 0;
    for seed in 0..60 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut group = Group::new();
        group.is_adaptive = seed % 3 == 0;
        let Command::PutResource(mut put) = group.put(rules(QUOTA, 1_000)) else { panic!() };
        let amounts = |units| [(name("window"), units), (name("bucket"), units)].into();
        // `*` has the settings of every lane other than `a`.
        for (lane, max, reserve) in [("*", 8, None), ("a", 16, Some(8))] {
            let (max, reserve) = (amounts(max), reserve.map(amounts).unwrap_or_default());
            put.spec.lanes.insert(
                LaneKey::new(lane).unwrap(),
                LaneSpec { max, reserve, ..LaneSpec::default() },
            );
        }
        group.apply(0, vec![Command::PutResource(put)]);

        for _ in 0..300 {
            let lane = ["a", "b", "c"][random.random_range(0..3)];
            let lease = group.leases.iter().rev().nth(random.random_range(0..6)).copied();
            let command = match (random.random_range(0..20), lease) {
                (0, _) => {
                    let limit = ["window", "bucket"][random.random_range(0..2)];
                    let lane = random.random_bool(0.5).then_some(lane);
                    set_usage(&mut group, lane, &[limit], random.random_range(0..=QUOTA))
                }
                (1..3, Some(lease)) => random_report(&mut random, lease),
                (3..11, Some(lease)) => {
                    let used = Load::Scalar(random.random_range(0..5));
                    Command::Release(Release::new(lease, Some(used)))
                }
                _ => {
                    let Command::Acquire(acquire) = group.acquire(random.random_range(1..4)) else {
                        panic!()
                    };
                    Command::Acquire(Acquire { lane: LaneName::new(lane).ok(), ..acquire })
                }
            };
            let decisions = group.apply(random.random_range(0..60_000), vec![command]);
            usage_changes += decisions
                .iter()
                .filter(|decision| matches!(decision.kind, DecisionKind::UsageSet { .. }))
                .count();
            group.state.check().unwrap();
        }
        assert_eq!(
            (group.audit.breaches(), group.state.defects()),
            ((0, &[][..]), 0),
            "seed {seed}"
        );
    }
    assert!(usage_changes > 500, "the usage was set only {usage_changes} times");
}
