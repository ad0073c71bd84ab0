//! Fairness under a concurrency limit. Lanes must share slot time by weight, starting with the
//! first request to a new resource. A *hold* is the time for which one lease occupies a slot.

mod run;
mod workload;

use ratequeue_limiter::{LEVEL_FAIRNESS, LEVEL_MAX, Load};

use crate::fairness::TOLERANCE;
use run::Run;
use workload::{Tenant, Workload, tokens};

/// The lengths of the measured intervals, in multiples of the longest hold.
const INTERVALS: [f64; 4] = [5.0, 15.0, 50.0, 150.0];

/// Returns the largest error of any share in the intervals that start at `from_s`, divided by the
/// allowed error. A result above 1 is unfair.
///
/// A slot cannot be preempted, so the allowed error is the tolerance plus two holds per slot.
fn share_error(workload: &Workload, mut run: Run<'_>, from_s: f64) -> f64 {
    let (hold_s, mut error) = (workload.longest_hold_s(), 0.0_f64);
    for length_s in INTERVALS.map(|holds| holds * hold_s) {
        run = run.until(from_s + length_s);
        for (tenant, share) in workload.shares().into_iter().enumerate() {
            let allowed = TOLERANCE * share * length_s + 2.0 * hold_s * workload.slots as f64;
            let used = run.slot_time(tenant, from_s, from_s + length_s);
            error = error.max((used - share * length_s).abs() / allowed);
        }
    }
    error
}

/// The share error on a new resource, measured from the time at which all tenants have started.
fn cold_start_error(workload: &Workload, level: u32) -> f64 {
    share_error(workload, Run::new(workload, level), workload.start_s())
}

/// Random workloads in which every tenant always has waiters.
fn workloads() -> impl Iterator<Item = Workload> {
    (1..=crate::fairness::seeds()).map(Workload::random).map(|mut workload| {
        // With equal hold times, all slots are freed at the same instant, before their workers
        // acquire again. Extra workers keep every tenant's queue from running empty.
        if workload.spread == 0.0 {
            workload.tenants.iter_mut().for_each(|tenant| tenant.workers += workload.slots);
        }
        workload
    })
}

fn assert_fair(workloads: impl Iterator<Item = Workload>, error: impl Fn(&Workload) -> f64) {
    let errors = workloads.map(|workload| (error(&workload), workload));
    let unfair = errors.filter(|(error, _)| *error > 1.0);
    let unfair: Vec<_> = unfair.map(|(error, it)| format!("error x{error:.2}: {it:?}")).collect();
    assert!(unfair.is_empty(), "{} workloads are unfair:\n{}", unfair.len(), unfair.join("\n"));
}

/// Two slots, for a paid tenant (index 0) with weight 10, and a free tenant (index 1) with weight 1
/// that starts just after it. Every hold takes 0.3 s.
fn paid_and_free() -> Workload {
    let paid = Tenant { weight: 10, workers: 5, load: Load::Scalar(1), hold_s: 0.3, start_s: 0.0 };
    let free = Tenant { weight: 1, workers: 2, start_s: 0.1, ..paid.clone() };
    Workload::two_slots(Some(6_000), [paid, free])
}

/// Two slots, for a batch tenant (index 0) with small loads, and one chat worker (index 1) with a
/// large load. Both hold a slot equally long.
fn batch_and_chat(load: fn(u64) -> Load) -> Workload {
    let batch = Tenant { weight: 1, workers: 8, load: load(40), hold_s: 4.0, start_s: 0.0 };
    let chat = Tenant { workers: 1, load: load(1_500), start_s: 1.0, ..batch.clone() };
    Workload::two_slots(None, [batch, chat])
}

/// The largest number of consecutive grants to the first tenant.
fn longest_streak(run: &Run<'_>) -> usize {
    run.holds.split(|hold| hold.tenant != 0).map(<[_]>::len).max().unwrap()
}

#[test]
fn lanes_get_their_shares_from_a_cold_start() {
    assert_fair(workloads(), |workload| cold_start_error(workload, LEVEL_MAX));
}

/// The feature level is raised from 5 during the run. The measurement starts two minutes later,
/// once the turns that were scheduled with level 5's predictions are over. Workloads with short
/// holds are skipped, because they would need too many leases to get there.
#[test]
fn lanes_with_waiters_and_held_leases_get_their_shares_after_an_upgrade() {
    assert_fair(workloads().filter(|it| it.longest_hold_s() >= 2.0), |workload| {
        // The time of the upgrade, in holds after all tenants have started.
        let holds = [0.01, 1.5, 20.0][workload.seed as usize % 3];
        let at_s = workload.start_s() + holds * workload.longest_hold_s();
        share_error(workload, Run::new(workload, LEVEL_FAIRNESS).upgraded_at(at_s), at_s + 120.0)
    });
}

#[test]
fn an_upgrade_serves_a_lane_that_level_5_has_starved() {
    for (workload, by_s) in [(paid_and_free(), 12.0), (batch_and_chat(tokens), 20.0)] {
        // Returns true if the second tenant gets a slot before `by_s`.
        let served = |run: Run<'_>| run.until(by_s).slot_time(1, 0.0, by_s) > 0.0;
        assert!(!served(Run::new(&workload, LEVEL_FAIRNESS)));
        assert!(served(Run::new(&workload, LEVEL_FAIRNESS).upgraded_at(10.0)), "{workload:?}");
    }
}

#[test]
fn level_5_is_detected_as_unfair_with_and_without_a_rate_limit() {
    for has_rate in [false, true] {
        let mut workloads = workloads().filter(|it| it.rpm.is_some() == has_rate);
        assert!(workloads.any(|workload| cold_start_error(&workload, LEVEL_FAIRNESS) > 2.0));
    }
}

/// The expected sum of state digests was recorded with release 0.3.0.
#[test]
fn slots_replay_at_level_5_as_they_did_in_its_release() {
    let digests = (1..=30).map(Workload::random).map(|workload| {
        Run::new(&workload, LEVEL_FAIRNESS).until(20.0 * workload.longest_hold_s()).state.digest()
    });
    assert_eq!(digests.fold(0, u64::wrapping_add), 16_414_344_224_362_606_592);
}

#[test]
fn a_low_weight_lane_gets_its_share_when_a_high_weight_lane_starts() {
    let mut workload = paid_and_free();
    // In the second case, the tenant with weight 1 starts first, and so has the resource's first
    // waiter.
    for (paid_start_s, free_workers) in [(0.0, 2), (0.2, 3)] {
        (workload.tenants[0].start_s, workload.tenants[1].workers) = (paid_start_s, free_workers);
        // The free tenant's grants. In 27.6 s, two slots serve 184 holds of 0.3 s. Its share is
        // 1/11 of those, about 17.
        let grants = |level| Run::new(&workload, level).until(28.0).slot_time(1, 0.4, 28.0) / 0.3;
        assert!(grants(LEVEL_FAIRNESS) < 1.0);
        assert!((14.0..19.0).contains(&grants(LEVEL_MAX)), "{} of 184", grants(LEVEL_MAX));
    }
}

#[test]
fn slow_first_leases_do_not_starve_another_lane() {
    let workload = Workload { warm_up_s: 30.0, ..paid_and_free() };
    let run = Run::new(&workload, LEVEL_MAX).until(90.0);
    let grants = run.slot_time(1, 40.0, 90.0) / 0.3;
    // In 50 s, two slots serve 333 holds of 0.3 s. The free tenant's share is 1/11, about 30.
    assert!((25.0..35.0).contains(&grants), "{grants} of 333");
}

#[test]
fn a_large_load_does_not_wait_longer_for_a_slot() {
    let workload = batch_and_chat(tokens);
    let streak = |level| longest_streak(&Run::new(&workload, level).until(300.0));
    assert!(streak(LEVEL_FAIRNESS) > 25);
    // The batch takes both slots before the chat worker acquires again. A FIFO queue would give the
    // batch 8 consecutive grants.
    assert!(streak(LEVEL_MAX) <= 4, "{}", streak(LEVEL_MAX));
}

#[test]
fn scalar_loads_with_only_a_concurrency_limit_keep_the_grant_order_of_level_5() {
    let workload = batch_and_chat(Load::Scalar);
    let order =
        |run: Run<'_>| -> Vec<_> { run.until(600.0).holds.iter().map(|it| it.tenant).collect() };
    let expected = order(Run::new(&workload, LEVEL_FAIRNESS));
    assert_eq!(order(Run::new(&workload, LEVEL_MAX)), expected);
    assert_eq!(order(Run::new(&workload, LEVEL_FAIRNESS).upgraded_at(50.0)), expected);
}
