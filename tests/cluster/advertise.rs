//! Nodes advertise their addresses to each other: set by flags, as IPv6 addresses or as host names.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::process::id as process_id;

use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use crate::addresses::Addresses;
use crate::cluster::{Cluster, REGION, assert_success};
use crate::harness::{concurrency, eventually};

/// Returns the first of this process's six port offsets, for tests that share an IP address with
/// other test processes.
fn first_port_offset() -> u64 {
    u64::from(process_id() % 1_500) * 6
}

/// Returns the HTTP and peer addresses that node `observer` reports for node `subject`.
async fn reported_addresses(cluster: &Cluster, observer: u64, subject: u64) -> Option<[String; 2]> {
    let view = cluster.node(observer).try_get("/v1/cluster").await?.body;
    let nodes = view["regions"][REGION]["nodes"].as_array()?.clone();
    let node = nodes.into_iter().find(|node| node["id"] == subject)?;
    let text = |field: &Value| field.as_str().map(str::to_owned);
    Some([text(&node["http"])?, text(&node["peer"])?])
}

/// A node restarts with addresses that differ from the cluster file, and every node learns them
/// from that node itself.
#[tokio::test]
async fn a_node_advertises_its_addresses_to_the_others() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    let moved = cluster.follower().await;
    let addresses = cluster.node(moved).addresses;
    let (http, peer) =
        (format!("localhost:{}", addresses.http.port()), format!("{}", addresses.peer));

    cluster.node_mut(moved).stop().await;
    cluster.node_mut(moved).args =
        ["--advertise-http", &http, "--advertise-peer", &peer].map(str::to_owned).into();
    cluster.node_mut(moved).start().await;
    let expected = [format!("http://{http}"), peer];
    for observer in 1..=3 {
        let is_reported = || async {
            (reported_addresses(&cluster, observer, moved).await? == expected).then_some(())
        };
        eventually(&format!("node {observer} reports the advertised addresses"), is_reported).await;
    }

    // The cluster file still has the old addresses, but has no effect: neither a repeated `init`
    // nor another node may overwrite what the node has advertised.
    assert_success(&cluster.cli(&["init"]).await);
    for observer in 1..=3 {
        assert_eq!(reported_addresses(&cluster, observer, moved).await.unwrap(), expected);
    }

    // Without the flags, the cluster file applies again.
    cluster.node_mut(moved).stop().await;
    cluster.node_mut(moved).args.clear();
    cluster.node_mut(moved).start().await;
    let expected = [format!("http://{}", addresses.http), addresses.peer.to_string()];
    for observer in 1..=3 {
        let is_reported = || async {
            (reported_addresses(&cluster, observer, moved).await? == expected).then_some(())
        };
        eventually(&format!("node {observer} reports the cluster file's addresses"), is_reported)
            .await;
    }
}

/// A peer address at which the node is unreachable is not recorded, and the node logs why.
#[tokio::test]
async fn an_unreachable_address_is_not_advertised() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    let moved = cluster.follower().await;
    let mut unused_address = cluster.node(moved).addresses.peer;
    unused_address.set_port(unused_address.port() + 5_000);
    cluster.node_mut(moved).stop().await;
    cluster.node_mut(moved).args = vec!["--advertise-peer".to_owned(), unused_address.to_string()];
    cluster.node_mut(moved).start().await;

    let message = format!(
        "node {moved} is not reachable as a node of this cluster at its peer address {unused_address}"
    );
    eventually("the node logs the reason", || async {
        cluster.node(moved).stderr().contains(&message).then_some(())
    })
    .await;
    let leader = cluster.leader().await;
    let known = [cluster.node(moved).url(), cluster.node(moved).addresses.peer.to_string()];
    assert_eq!(reported_addresses(&cluster, leader, moved).await.unwrap(), known);
    cluster.node(moved).ready().await;
}

/// Runs three nodes on `::1`. IPv6 has only this loopback address, so all tests share it.
#[tokio::test]
async fn a_cluster_over_ipv6_survives_the_loss_of_its_leader() {
    simulate!();
    let ip = IpAddr::from(Ipv6Addr::LOCALHOST);
    let first = first_port_offset();
    let nodes = (1..=3).map(|id| (id, REGION.to_owned(), Addresses::of(first + id, ip), None));
    let mut cluster = Cluster::of("test", ip, nodes.collect());
    cluster.start().await;
    cluster.init().await;
    cluster.at(1).create("r", concurrency(10)).await;
    let lease = cluster.at(2).granted("r", json!({"ttl_ms": 600_000})).await.id();

    let leader = cluster.leader().await;
    assert!(cluster.node(leader).url().starts_with("http://[::1]:"));
    for id in 1..=3 {
        let response = cluster.at(id).lease(&lease).await;
        assert_eq!(
            response.is(200).header("ratequeue-leader"),
            Some(cluster.node(leader).url().as_str())
        );
    }
    let status = assert_success(&cluster.cli(&["status"]).await);
    assert!(status.contains(REGION), "{status}");

    cluster.node_mut(leader).kill().await;
    let granted = cluster.client().request("r").key("over-ipv6").acquire().await;
    assert!(granted.is_ok(), "{granted:?}");
    cluster.node_mut(leader).start().await;
    cluster.assert_converged(&[1, 2, 3]).await;
}

/// A request is relayed to the other region by host name, and the response names that region's
/// leader.
#[tokio::test]
async fn regions_reach_each_other_by_name() {
    simulate!();
    // The IPv6 test uses the first three of the six port offsets.
    let (ip, first) = (IpAddr::from(Ipv4Addr::LOCALHOST), first_port_offset() + 3);
    let node = |id, region: &str| (id, region.to_owned(), Addresses::of(first + id, ip), None);
    let mut cluster = Cluster::of("test", ip, vec![node(1, "eu"), node(2, "us")]);
    let text = fs::read_to_string(&cluster.file).unwrap();
    fs::write(&cluster.file, text.replace("127.0.0.1", "localhost")).unwrap();
    cluster.start().await;
    cluster.init().await;

    let definition = json!({"placement": "us", "limits": concurrency(1)});
    cluster.at(1).put("/v1/resources/there", definition).await.is(201);
    let granted = cluster.at(1).granted("there", json!({})).await;
    let leader = format!("http://localhost:{}", cluster.node(2).addresses.http.port());
    assert_eq!(granted.header("ratequeue-leader"), Some(leader.as_str()));
}
