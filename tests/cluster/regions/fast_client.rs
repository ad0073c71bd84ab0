//! The Rust client stays in its region for a fast global resource.

use std::time::Duration;

use futures::future::join_all;
use ratequeue_api::ExtendRequest;
use ratequeue_api::client::{Client, Report};
use ratequeue_test_clock::simulate;
use serde_json::json;

use super::{EU, US, local_regions};
use crate::harness::concurrency;

#[tokio::test]
async fn no_request_moves_a_client_to_the_global_leader() {
    simulate!();
    let cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    let leader = cluster.leader_of("global").await;
    // The client's region is that of the other node, which does not lead the global group.
    let local = 3 - leader;
    let body = json!({"placement": "global", "limits": concurrency(1_000)});
    cluster.at(local).create_fast("r", body).await;
    cluster.at(local).granted_fast("r", json!({})).await;

    let client =
        Client::new(&cluster.urls([local, leader]), None, Duration::from_secs(30)).unwrap();
    let work = async || {
        let lease = client.request("r").acquire().await;
        let id = lease.unwrap().id;
        client.extend(&id, &ExtendRequest::default()).await.unwrap();
        client.release_with(&id, &Report::default()).await.unwrap();
    };
    for _ in 0..2 {
        work().await;
        join_all([work(), work(), work()]).await;
        // The proxy uses one client both to read the definition and to acquire, so a read must not
        // redirect that client to the global leader either.
        client.resource("r").await.unwrap();
        work().await;
        client.stats("r").await.unwrap();
        client.leases("r", None, 1, None).await.unwrap();
        client.patch_resource("r", &json!({})).await.unwrap();
    }

    // Only a node that has received acquires exports this metric.
    let counts_acquires = async |id| {
        cluster.at(id).get("/metrics").await.text.contains("ratequeue_fast_misses_total{")
    };
    assert_eq!((counts_acquires(local).await, counts_acquires(leader).await), (true, false));
}
