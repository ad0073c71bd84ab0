//! Log time across failovers.
//!
//! *Log time* is the group's replicated clock, in microseconds. The leader stamps each entry with
//! it. `state.now()` is the stamp of the last applied entry, and `read_now` also passes the node's
//! estimate of the current log time.

use std::time::{Duration, Instant};

use ratequeue_limiter::{LogTime, Phase};
use ratequeue_raft::Woken;
use ratequeue_test_clock::{bound, simulate};

use super::{acquire_on_leader, start_three_nodes};
use crate::common::*;

#[tokio::test]
async fn log_time_advances_across_failovers_and_is_never_ahead_of_real_time() {
    simulate!();
    let started = Instant::now();
    let mut cluster = start_three_nodes().await;
    cluster.submit(put("api", 1)).await.outcome.unwrap();
    let mut last_applied = LogTime(0);
    let log_time_lag =
        |now: LogTime| started.elapsed().checked_sub(Duration::from_micros(now.0)).unwrap();
    // Log time starts with the group, so it already lags by the time taken to open the storage.
    let initial_lag = log_time_lag(cluster.group(cluster.leader().await).read_now(|_, now| now));

    for round in 0..3 {
        let leader = cluster.leader().await;
        for n in 0..30 {
            cluster.submit(put("api", n + 2 + round * 50)).await.outcome.unwrap();
            let (applied, estimate) =
                cluster.group(leader).read_now(|state, now| (state.now(), now));
            let real_us = u64::try_from(started.elapsed().as_micros()).unwrap();
            assert!(applied >= last_applied && estimate.0 <= real_us);
            last_applied = applied;
        }
        cluster.kill(leader);
        cluster.leader().await;
        cluster.open(leader).await;
    }

    // At each failover, log time may fall behind by one replication delay. It must keep advancing
    // while there is no leader.
    let final_lag = log_time_lag(cluster.group(cluster.leader().await).read_now(|_, now| now));
    assert!(
        final_lag < initial_lag + bound(Duration::from_millis(500)),
        "{final_lag:?}, at first {initial_lag:?}"
    );
}

/// Between any two entries, log time advances by no more than real time, even if different leaders
/// stamped them.
#[tokio::test]
async fn between_any_two_entries_no_more_log_time_passes_than_real_time() {
    simulate!();
    let mut cluster = start_three_nodes().await;
    let started = Instant::now();
    let elapsed_us = || u64::try_from(started.elapsed().as_micros()).unwrap();
    // For each entry, in microseconds: the real time before it, its log time, and the real time
    // after it.
    let mut entries = Vec::new();

    for round in 0..4_u64 {
        // A follower's log clock lags by the delay with which it receives entries.
        cluster.network.set_delay(Duration::from_millis(round * 4));
        let leader = cluster.leader().await;
        for n in 0..20 {
            let real_before = elapsed_us();
            let submitted =
                cluster.group(leader).submit_local(put("api", 1 + n + round * 50)).await;
            if submitted.is_ok() {
                let now = cluster.group(leader).read(|state| state.now());
                entries.push((real_before, now.0, elapsed_us()));
            }
        }
        cluster.kill(leader);
        cluster.leader().await;
        cluster.open(leader).await;
    }

    assert!(entries.len() > 50);
    for (n, (real_before, earlier_log_time, _)) in entries.iter().enumerate() {
        for (_, later_log_time, real_after) in &entries[n..] {
            assert!(later_log_time >= earlier_log_time, "log time went back");
            assert!(
                later_log_time - earlier_log_time <= real_after - real_before,
                "{} us of log time in {} us",
                later_log_time - earlier_log_time,
                real_after - real_before
            );
        }
    }
}

#[tokio::test]
async fn leases_expire_after_a_failover_without_any_request() {
    simulate!();
    let mut cluster = start_three_nodes().await;
    cluster.submit(put("api", 1)).await.outcome.unwrap();
    let started = Instant::now();
    // "a" holds the only slot with a TTL of 1.5 s, and "b" waits for it.
    cluster.submit(acquire_for("api", "a", 0, 1_500)).await.outcome.unwrap();
    let waiting = acquire_on_leader(&cluster, "b").await;
    cluster.kill(cluster.leader().await);
    let leader = cluster.leader().await;
    let mut attachment = cluster.group(leader).attach(waiting, 0);
    assert_eq!(
        within_deadline("granted", attachment.ended_waiting()).await,
        Woken::NoLongerWaiting
    );
    assert!(started.elapsed() >= Duration::from_millis(1_500), "{:?}", started.elapsed());
    assert!(is_held(&lease(cluster.group(leader), waiting).unwrap()));
}

/// A restarted node's log clock lags by the time for which the group was idle. If that node leads
/// and reports a lease's remaining time, the next leader must not expire the lease any earlier.
#[tokio::test]
async fn a_successor_honors_the_time_left_that_a_restarted_leader_reported() {
    simulate!();
    let mut cluster = start_three_nodes().await;
    cluster.submit(put("api", 1)).await.outcome.unwrap();
    let held = acquire_on_leader(&cluster, "a").await;
    tokio::time::sleep(Duration::from_millis(1_500)).await;

    let first_leader = cluster.leader().await;
    let restarted = cluster.followers(first_leader)[0];
    cluster.kill(restarted);
    cluster.open(restarted).await;

    // Makes `node` the leader, and returns lower and upper bounds on the expiry that it reports.
    let expiry_reported_by = async |node| {
        within_deadline("the transfer", async {
            while !cluster.group(node).is_leader() {
                let _ = cluster.group(cluster.leader().await).transfer_leadership(Some(node)).await;
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        })
        .await;
        let before = Instant::now();
        let view = cluster.group(node).read_lease(held).await.unwrap().view.unwrap();
        let Phase::Held(grant) = view.phase else { panic!("{view:?}") };
        let time_left = Duration::from_millis(grant.expires_in_ms);
        (before + time_left, Instant::now() + time_left + Duration::from_millis(1))
    };
    let (promised_expiry, _) = expiry_reported_by(restarted).await;
    let (_, actual_expiry) = expiry_reported_by(first_leader).await;
    assert!(
        actual_expiry >= promised_expiry,
        "the lease expires {:?} early",
        promised_expiry - actual_expiry
    );
}
