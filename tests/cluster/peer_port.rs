//! Unknown clients on the peer port get no data and do not disturb the cluster.

use std::time::{Duration, Instant};

use ratequeue_test_clock::simulate;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::cluster::Cluster;
use crate::harness::{concurrency, eventually};
use crate::load::{Limits, Load};

const LIMITS: Limits = Limits { slots: 5, rate: 10, window: Duration::from_millis(50) };
const IDLE_CONNECTIONS: usize = 100;

/// Opens a raw TCP connection to a node's peer port.
async fn connect_to_peer_port(cluster: &Cluster, id: u64) -> TcpStream {
    TcpStream::connect(cluster.node(id).addresses.peer).await.unwrap()
}

/// Sends `bytes` and waits for the node to close the connection. Returns the length of its
/// response.
async fn send_until_closed(cluster: &Cluster, id: u64, bytes: &[u8]) -> usize {
    let mut stream = connect_to_peer_port(cluster, id).await;
    // The node may close the connection before everything is sent.
    let _ = stream.write_all(bytes).await;
    let mut response = Vec::new();
    let closed =
        tokio::time::timeout(Duration::from_secs(10), stream.read_to_end(&mut response)).await;
    // A reset also counts as closed.
    assert!(
        closed.is_ok(),
        "node {id} did not close a connection that sent {} bytes of garbage",
        bytes.len()
    );
    response.len()
}

#[tokio::test]
async fn garbage_at_the_peer_port_changes_nothing() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    cluster.at(1).create("work", LIMITS.json()).await;
    let load = Load::start(&cluster.urls([1, 2, 3]), "work", 8);
    load.wait_for_grants(20).await;
    let start = Instant::now();
    // A multiplicative hash gives repeatable bytes that look random.
    let noise: Vec<u8> =
        (0..100_000_u32).map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes()[3]).collect();
    let oversized_frame = [&u32::MAX.to_le_bytes()[..], &[0; 64]].concat();
    for id in 1..=3 {
        for bytes in
            [&noise[..], &oversized_frame, b"GET / HTTP/1.1\r\nHost: a\r\n\r\n", &[0; 64], b"RQ"]
        {
            assert!(
                send_until_closed(&cluster, id, bytes).await < 2_048,
                "an unknown client got more than a short rejection"
            );
        }
    }
    load.wait_for_grants(20).await;

    // Hold connections open without sending anything.
    let mut idle_connections = Vec::new();
    for _ in 0..IDLE_CONNECTIONS {
        for id in 1..=3 {
            idle_connections.push(connect_to_peer_port(&cluster, id).await);
        }
    }
    load.wait_for_grants(20).await;
    let follower = cluster.follower().await;
    cluster.node_mut(follower).kill().await;
    cluster.node_mut(follower).start().await;
    cluster.node(follower).ready().await;
    cluster.wait_caught_up(follower).await;
    load.wait_for_grants(20).await;
    drop(idle_connections);

    let history = load.stop().await;
    println!(
        "garbage: {} grants, longest gap {:.0?}",
        history.grants.len(),
        history.longest_gap(start, Instant::now())
    );
    history.assert_no_failures();
    history.assert_within_limits(LIMITS);
    cluster.assert_converged(&[1, 2, 3]).await;
}

#[tokio::test]
async fn a_node_of_another_cluster_cannot_connect() {
    simulate!();
    let mut ours = Cluster::formed(3).await;
    let mut theirs = Cluster::formed(3).await;
    let (our_node, their_node) = (ours.follower().await, theirs.follower().await);
    // Our node listens on the peer address of their node, so their leader connects to it.
    ours.node_mut(our_node).kill().await;
    theirs.node_mut(their_node).kill().await;
    let peer_address = theirs.node(their_node).addresses.peer.to_string();
    ours.node_mut(our_node).args = vec!["--peer".to_owned(), peer_address];
    ours.node_mut(our_node).start().await;
    for nth in 0..20 {
        theirs.at(theirs.leader().await).create(&format!("theirs-{nth}"), concurrency(1)).await;
    }
    let leader = theirs.leader().await;
    eventually("the other cluster's leader is rejected", || async {
        let log = theirs.node(leader).stderr() + &ours.node(our_node).stderr();
        log.contains("another cluster").then_some(())
    })
    .await;
    let listed = ours.at(our_node).get("/v1/resources").await;
    assert_eq!(listed.is(200).body["items"], json!([]), "a foreign resource was replicated");

    ours.node_mut(our_node).kill().await;
    ours.node_mut(our_node).args.clear();
    ours.node_mut(our_node).start().await;
    theirs.node_mut(their_node).start().await;
    for cluster in [&ours, &theirs] {
        cluster.node(1).ready().await;
        cluster.assert_converged(&[1, 2, 3]).await;
    }
    ours.at(our_node).get("/v1/resources/theirs-0").await.problem(404, "resource-not-found");
    theirs.at(their_node).get("/v1/resources/theirs-0").await.is(200);
}
