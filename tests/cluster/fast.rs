//! Fast grants when the block holder stops, dies or is far from the leader.
//!
//! The holder is the node that grants from a block of reserved capacity. It settles each grant
//! afterwards, which records the grant in the log.

use std::time::{Duration, Instant};

use ratequeue_test_clock::{bound, simulate};
use serde_json::json;

use crate::cluster::{Cluster, GLOBAL, stdout};
use crate::harness::{concurrency, eventually, run};
use crate::regions::{EU, US, local_regions};

/// Starts three nodes with the fast resource `r`, and returns the ids of the leader and a follower.
async fn fast_cluster() -> (Cluster, u64, u64) {
    let cluster = Cluster::formed(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    cluster.at(leader).create_fast("r", json!({"limits": concurrency(1_000)})).await;
    (cluster, leader, follower)
}

#[tokio::test]
async fn a_lease_outlives_a_holder_that_could_not_settle_it() {
    simulate!();
    let (mut cluster, _, holder) = fast_cluster().await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != holder).collect();
    cluster.at(holder).granted_fast("r", json!({})).await;

    // The holder needs no quorum while its block is valid.
    for id in &others {
        cluster.node_mut(*id).kill().await;
    }
    let lease = cluster.at(holder).acquire("r", json!({"metadata": {"lost": "yes"}})).await;
    assert_eq!(lease.is(200).body["fast"], true);
    cluster.node_mut(holder).kill().await;
    for id in &others {
        cluster.node_mut(*id).start().await;
    }

    // The grant never reached the log. The leader adopts the lease, but cannot know its metadata.
    let client = cluster.at(cluster.leader().await);
    let adopted = client.lease(&lease.id()).await;
    assert_eq!((adopted.is(200).str("state"), &adopted.body["metadata"]), ("held", &json!({})));
    assert_eq!(adopted.u64("fencing_token"), lease.u64("fencing_token"));
    client.release(&lease.id()).await.is(200);
}

#[tokio::test]
async fn a_pause_returns_only_after_a_stalled_holder_can_no_longer_grant() {
    simulate!();
    let (cluster, leader, holder) = fast_cluster().await;
    cluster.at(holder).granted_fast("r", json!({})).await;
    cluster.node(holder).suspend();
    cluster.at(leader).post("/v1/resources/r/pause", json!({})).await.is(200);
    assert_grants_nothing(&cluster, holder).await;
}

#[tokio::test]
async fn a_retried_change_also_waits_for_a_stalled_holder() {
    simulate!();
    let (cluster, leader, holder) = fast_cluster().await;
    cluster.at(holder).granted_fast("r", json!({})).await;
    cluster.node(holder).suspend();

    let (api, smaller) = (cluster.at(leader), json!({"limits": concurrency(1), "grants": "fast"}));
    // Retry the PUT as soon as the first one has changed the version. Whichever of the two returns
    // first, the holder must have stopped granting by then.
    let repeat = async {
        while api.get("/v1/resources/r").await.body["version"] == 1 {}
        api.put("/v1/resources/r", smaller.clone()).await
    };
    let first_response = tokio::select! {
        response = api.put("/v1/resources/r", smaller.clone()) => response,
        response = repeat => response,
    };
    first_response.is(200);
    assert_grants_nothing(&cluster, holder).await;
}

/// Suspends the other nodes and resumes the holder, so that it cannot learn of a change. Asserts
/// that the holder then rejects an acquire.
async fn assert_grants_nothing(cluster: &Cluster, holder: u64) {
    let others = (1..=3).filter(|id| *id != holder);
    others.for_each(|id| cluster.node(id).suspend());
    cluster.node(holder).signal(rustix::process::Signal::CONT);
    let response = cluster.at(holder).post("/v1/resources/r/acquire", json!({})).await;
    assert!(!response.is_success(), "{}", response.body);
}

/// As behind a round-robin balancer. A release that waited for a batch would take about 20 ms.
#[tokio::test]
async fn releases_at_another_node_do_not_wait_for_a_batch_of_settles() {
    simulate!();
    let (cluster, leader, follower) = fast_cluster().await;
    let (holder, other) = (cluster.at(leader), cluster.at(follower));
    let mut times = Vec::new();
    for _ in 0..61 {
        let lease = holder.granted_fast("r", json!({})).await;
        let since = Instant::now();
        other.release(&lease.id()).await.is(200);
        times.push(since.elapsed());
    }
    times.sort();
    assert!(times[30] < bound(Duration::from_millis(14)), "{times:?}");
}

#[tokio::test]
async fn a_holder_returns_its_blocks_on_shutdown() {
    simulate!();
    let (mut cluster, leader, holder) = fast_cluster().await;
    let lease = cluster.at(holder).granted_fast("r", json!({})).await;
    cluster.node_mut(holder).stop().await;

    // Had the holder not closed its block on shutdown, the block would keep some of the slots
    // reserved for over a minute.
    let client = cluster.at(leader);
    let patch = json!({"grants": "committed", "limits": concurrency(2)});
    client.patch("/v1/resources/r", patch).await.is(200);
    assert_eq!(client.leases("r", "held").await[0]["id"], lease.body["id"]);
    client.granted("r", json!({})).await;
}

#[tokio::test]
async fn a_fast_global_resource_keeps_its_clients_in_their_region() {
    simulate!();
    let cluster = local_regions(&[(EU, 2), (US, 2)]).await;
    let body = json!({"placement": "global", "limits": concurrency(1_000)});
    cluster.at(1).create_fast("r", body).await;

    for region in [EU, US] {
        eventually("responses name the region's leader", || async {
            let leader = cluster.at(cluster.leader_of(region).await).url();
            let client = cluster.at(cluster.ids_in(region)[0]);
            let lease = client.granted_fast("r", json!({})).await;
            assert!(lease.id().starts_with(GLOBAL));
            let released = client.release(&lease.id()).await;
            // Clients follow this header, so it must not name the leader of the global group.
            let named = [&lease, released.is(200)].map(|it| it.header("ratequeue-leader"));
            (named == [Some(leader.as_str()); 2]).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn doctor_warns_while_a_holder_cannot_settle() {
    simulate!();
    let (mut cluster, _, holder) = fast_cluster().await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != holder).collect();
    let url = cluster.node(holder).url();
    let warns = async || {
        let report = stdout(&run(&["doctor", "--url", &url], &[]).await);
        report.contains(&format!("node {holder} has failed to settle fast grants"))
    };

    // Without a quorum the holder cannot even close its block.
    cluster.at(holder).granted_fast("r", json!({})).await;
    for id in &others {
        cluster.node_mut(*id).kill().await;
    }
    eventually("doctor warns", || async { warns().await.then_some(()) }).await;
    for id in &others {
        cluster.node_mut(*id).start().await;
    }
    eventually("the warning ends", || async { (!warns().await).then_some(()) }).await;
}
