//! A waiting lease is cancelled after 15 s unless a request is attached to it.
//!
//! An *attached* request is a client's open request for the lease. While one exists, the node logs
//! keepalives for the lease.

use std::time::{Duration, Instant};

use crate::common::*;
use ratequeue_limiter::{Call, Command, Detach, EventKind, LeaseState};
use ratequeue_raft::caps;
use ratequeue_test_clock::{bound, simulate};

/// Three leases wait. `early` never has a request attached, `abandoned` loses its request, and
/// `attached` keeps it. Only `attached` survives.
#[tokio::test]
async fn slow_only_leases_with_an_attached_request_are_kept_alive() {
    simulate!();
    let dir = tempfile::tempdir().unwrap();
    let opened = Instant::now();
    let group = open_alone(dir.path()).await;
    group.submit_local(put("api", 1)).await.unwrap().outcome.unwrap();
    acquired(&group, acquire("api", "held")).await;
    let early = acquired(&group, acquire("api", "early")).await;

    // Wait until the new leader has renewed all waiting leases for the last time.
    let last_renewal = caps::RENEW_WAITERS_AFTER[1];
    tokio::time::sleep(last_renewal + Duration::from_millis(500)).await;
    let started = Instant::now();
    let attached = acquired(&group, acquire("api", "kept")).await;
    let Command::Acquire(acquire) = acquire("api", "left") else { unreachable!() };
    // A `Call` is an acquire with an id for the attempt, here 7, by which `Detach` refers to it.
    let abandoned = acquired(&group, Command::Call(Call::new(acquire, 7))).await;
    let mut events = group.events(None);
    let attachment = group.attach(attached.id, 0);

    // If a client disconnects between two keepalives, its lease does not get the second keepalive.
    let disconnecting = group.attach(abandoned.id, 0);
    tokio::time::sleep(Duration::from_millis(200)).await;
    drop(disconnecting);
    let detach = Command::Detach(Detach { calls: vec![(abandoned.id, 7)], for_good: false });
    group.submit_local(detach).await.unwrap().outcome.unwrap();
    let queued = started.elapsed();

    let mut next_ended = async || {
        loop {
            let batches = events.next(usize::MAX).await.unwrap();
            for event in batches.iter().flat_map(|batch| events_of(batch)) {
                if let EventKind::Ended { lease, state, .. } = event.kind {
                    return (lease, state);
                }
            }
        }
    };

    // `early` ends 15 s after the last renewal, and `abandoned` 15 s after it was queued.
    assert_eq!(within_deadline("cancelled", next_ended()).await, (early.id, LeaseState::Cancelled));
    let took = opened.elapsed();
    assert!(took >= last_renewal + Duration::from_secs(15), "{took:?}");
    assert_eq!(
        within_deadline("cancelled", next_ended()).await,
        (abandoned.id, LeaseState::Cancelled)
    );
    let took = started.elapsed();
    assert!(
        took >= Duration::from_secs(15) && took < bound(queued + Duration::from_secs(16)),
        "{took:?}"
    );
    assert!(group.read(|state| state.is_waiting(attached.id)));
    drop(attachment);
}
