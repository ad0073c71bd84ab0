//! Unknown clients on the peer port get no data and do not disturb the cluster.

use std::time::{Duration, Instant};

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::cluster::Cluster;
use crate::harness::{concurrency, eventually};
use crate::load::{Limits, Load};
use crate::turn::Turn;

const LIMITS: Limits = Limits { slots: 5, rate: 50, window: Duration::from_millis(50) };
const FLOOD: usize = 100;

/// Opens a raw TCP connection to a node's peer port.
async fn stranger(cluster: &Cluster, id: u64) -> TcpStream {
    TcpStream::connect(cluster.node(id).place.peer).await.unwrap()
}

/// Sends `bytes` and waits for the node to close the connection. Returns the length of its
/// response.
async fn refused(cluster: &Cluster, id: u64, bytes: &[u8]) -> usize {
    let mut stream = stranger(cluster, id).await;
    // The node may close the connection before everything is sent.
    let _ = stream.write_all(bytes).await;
    let mut answer = Vec::new();
    let ended =
        tokio::time::timeout(Duration::from_secs(10), stream.read_to_end(&mut answer)).await;
    // A reset also counts as closed.
    assert!(
        ended.is_ok(),
        "node {id} did not close a connection that sent {} bytes of garbage",
        bytes.len()
    );
    answer.len()
}

#[tokio::test]
async fn garbage_at_the_peer_port_changes_nothing() {
    let _turn = Turn::shared();
    let mut cluster = Cluster::formed(3).await;
    cluster.at(1).create("work", LIMITS.json()).await;
    let load = Load::start(&cluster.urls([1, 2, 3]), "work", 8);
    load.wait_for_grants(20).await;
    let begun = Instant::now();
    let noise: Vec<u8> =
        (0..100_000_u32).map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes()[3]).collect();
    let length = [&u32::MAX.to_le_bytes()[..], &[0; 64]].concat();
    for id in 1..=3 {
        for bytes in [&noise[..], &length, b"GET / HTTP/1.1\r\nHost: a\r\n\r\n", &[0; 64], b"RQ"] {
            assert!(
                refused(&cluster, id, bytes).await < 2_048,
                "an unknown client gets at most a short rejection"
            );
        }
    }
    load.wait_for_grants(20).await;

    // Hold connections open without sending anything.
    let mut flood = Vec::new();
    for _ in 0..FLOOD {
        for id in 1..=3 {
            flood.push(stranger(&cluster, id).await);
        }
    }
    load.wait_for_grants(20).await;
    let follower = cluster.follower().await;
    cluster.node_mut(follower).kill().await;
    cluster.node_mut(follower).start().await;
    cluster.node(follower).ready().await;
    cluster.wait_caught_up(follower).await;
    load.wait_for_grants(20).await;
    drop(flood);

    let history = load.stop().await;
    println!(
        "garbage: {} grants, longest gap {:.0?}",
        history.grants.len(),
        history.longest_gap(begun, Instant::now())
    );
    history.assert_no_failures();
    history.assert_within_limits(LIMITS);
    cluster.assert_converged(&[1, 2, 3]).await;
}

#[tokio::test]
async fn a_node_of_another_cluster_cannot_connect() {
    let _turn = Turn::shared();
    let mut ours = Cluster::formed(3).await;
    let mut theirs = Cluster::formed(3).await;
    let (a, b) = (ours.follower().await, theirs.follower().await);
    // Our node listens on the peer address of their node, so their leader connects to it.
    ours.node_mut(a).kill().await;
    theirs.node_mut(b).kill().await;
    let place = theirs.node(b).place.peer.to_string();
    ours.node_mut(a).args = vec!["--peer".to_owned(), place];
    ours.node_mut(a).start().await;
    for nth in 0..20 {
        theirs.at(theirs.leader().await).create(&format!("theirs-{nth}"), concurrency(1)).await;
    }
    let leader = theirs.leader().await;
    eventually("the other cluster's leader is rejected", || async {
        let log = theirs.node(leader).log() + &ours.node(a).log();
        log.contains("another cluster").then_some(())
    })
    .await;
    let seen = ours.at(a).get("/v1/resources").await;
    assert_eq!(seen.is(200).body["items"], json!([]), "no foreign resource was replicated");

    ours.node_mut(a).kill().await;
    ours.node_mut(a).args.clear();
    ours.node_mut(a).start().await;
    theirs.node_mut(b).start().await;
    for cluster in [&ours, &theirs] {
        cluster.node(1).ready().await;
        cluster.assert_converged(&[1, 2, 3]).await;
    }
    ours.at(a).get("/v1/resources/theirs-0").await.problem(404, "resource-not-found");
    theirs.at(b).get("/v1/resources/theirs-0").await.is(200);
}
