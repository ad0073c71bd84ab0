//! Clusters with TLS on both the HTTP port and the peer port.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use ratequeue_api::AcquireRequest;
use ratequeue_api::client::{Client, Report};
use ratequeue_link::{CallRefused, Channel, Link, LinkOptions, Service};
use ratequeue_test_clock::simulate;
use ratequeue_tls::issue::{Authority, Issued, authority};
use ratequeue_tls::{Certificates, Clients, Files, PortTls};
use serde_json::json;

use crate::cluster::{Cluster, assert_failure, assert_success};
use crate::harness::{TestDir, concurrency, eventually, run};
use crate::load::Load;
use crate::member::Member;

const VALIDITY_DAYS: u32 = 2;

#[tokio::test]
async fn a_tls_cluster_bootstraps_and_survives_the_loss_of_its_leader() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    let certs = cluster.create_certificates().await;
    cluster.members.values_mut().for_each(|member| member.enable_tls(&certs));
    cluster.start().await;
    cluster.init().await;

    let created = cluster.at(1).create("r", concurrency(1)).await;
    let leader = created.headers["ratequeue-leader"].to_str().unwrap().to_owned();
    assert!(leader.starts_with("https://"), "{leader}");
    let view = cluster.at(1).get("/v1/cluster").await;
    assert_eq!(view.body["insecure"], json!([]));
    assert_invalid_peers_are_rejected(&cluster, &certs).await;

    let client = cluster.client();
    acquire_once(&client).await;
    let leader = cluster.leader().await;
    cluster.node_mut(leader).kill().await;
    acquire_once(&client).await;
    cluster.node_mut(leader).start().await;
    cluster.node(leader).ready().await;
    cluster.assert_converged(&[1, 2, 3]).await;
}

#[tokio::test]
async fn three_nodes_share_one_certificate_in_the_layout_of_a_kubernetes_secret() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    let certs = cluster.create_certificates().await;
    let (file, dir) = (cluster.file.to_str().unwrap(), certs.to_str().unwrap());
    assert_success(&run(&["cert", "node", "--shared", "--cluster", file, "--dir", dir], &[]).await);
    for member in cluster.members.values_mut() {
        fs::remove_file(certs.join(format!("node-{}.crt", member.id))).unwrap();
        member.enable_tls(&certs);
    }
    cluster.start().await;
    cluster.init().await;
    cluster.at(3).create("r", concurrency(1)).await;
    acquire_once(&cluster.client()).await;
    let metrics = cluster.at(2).get("/metrics").await.text;
    for role in ["http", "http_ca", "peer", "peer_ca"] {
        assert!(metrics.contains(&format!("seconds{{certificate=\"{role}\"}}")), "{role}");
    }

    // The certificate covers only the nodes that it lists.
    let unlisted = cluster.configure_node(4);
    unlisted.enable_tls(&certs);
    unlisted.spawn();
    assert_eq!(unlisted.wait_for_exit().await.code(), Some(2));
    assert!(
        unlisted.stderr().contains("node/3, not of ratequeue://test/node/4"),
        "{}",
        unlisted.stderr()
    );
}

#[tokio::test]
async fn automatic_bootstrap_trusts_the_peer_ca_if_it_signed_the_http_certificate() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    let certs = cluster.create_certificates().await;
    for member in cluster.members.values_mut() {
        member.enable_tls(&certs);
        let node_file = |extension| certs.join(format!("node-{}.{extension}", member.id));
        let files = [
            ("tls-cert", node_file("crt")),
            ("tls-key", node_file("key")),
            ("peer-cert", node_file("crt")),
            ("peer-key", node_file("key")),
            ("peer-ca", certs.join("ca.crt")),
        ];
        member.args = files.map(|(flag, path)| format!("--{flag}={}", path.display())).into();
        member.args.push("--form".to_owned());
    }
    cluster.start().await;
    for member in cluster.members.values() {
        member.ready().await;
    }
}

#[tokio::test]
async fn automatic_bootstrap_suggests_ratequeue_ca_if_it_cannot_verify_the_http_certificate() {
    simulate!();
    let (mut cluster, mut other) = (Cluster::configured(2), Cluster::configured(1));
    let (certs, foreign) = (cluster.create_certificates().await, other.create_certificates().await);
    let member = cluster.node_mut(1);
    member.enable_tls(&certs);
    for (flag, name) in [("tls-cert", "node-1.crt"), ("tls-key", "node-1.key")] {
        member.args.push(format!("--{flag}={}", foreign.join(name).display()));
    }
    member.args.push("--form".to_owned());
    member.spawn();
    let has_advice =
        || async { cluster.node(1).stderr().contains("with RATEQUEUE_CA").then_some(()) };
    eventually("the log suggests RATEQUEUE_CA", has_advice).await;
    assert!(!cluster.node(1).stderr().contains("--ca"));
}

async fn acquire_once(client: &Client) {
    let mut request = AcquireRequest::default();
    request.wait_ms = 10_000;
    let lease = client.request("r").options(request).acquire().await.unwrap();
    client.release_with(&lease.id, &Report::default()).await.unwrap();
}

/// Connects to node 1 as node 2 with various invalid certificates. Asserts that each attempt is
/// rejected with a reason, which node 1 also logs.
async fn assert_invalid_peers_are_rejected(cluster: &Cluster, certs: &Path) {
    let read = |name: &str| fs::read_to_string(certs.join(name)).unwrap();
    let ours = Authority::read(&read("ca.crt"), &read("ca.key")).unwrap();
    let other = authority("test", VALIDITY_DAYS).unwrap();
    let foreign = Authority::read(&other.certificate, &other.key).unwrap();
    // The connecting side trusts both CAs, but the node trusts only its own.
    let ca_bundle = read("ca.crt") + &other.certificate;

    // Each case has a certificate, the error that the connecting side gets, and node 1's log line.
    // The third certificate is valid for 0 days.
    for (identity, expected, logged) in [
        (
            ours.node(3, &[], VALIDITY_DAYS),
            "refused by the peer: the certificate belongs to node 3, not node 2",
            "refused the peer: the certificate belongs to node 3, not node 2",
        ),
        (
            ours.client("ci", VALIDITY_DAYS),
            "refused by the peer: the certificate belongs to ratequeue://test/client/ci",
            "refused the peer: the certificate belongs to ratequeue://test/client/ci",
        ),
        (
            ours.node(2, &[], 0),
            "the other side says that our certificate has expired",
            "its certificate has expired",
        ),
        (
            foreign.node(2, &[], VALIDITY_DAYS),
            "the other side says that our certificate is signed by another CA",
            "its certificate is signed by another CA",
        ),
    ] {
        let node = cluster.node(1);
        let reason = connection_error(node, Some((&identity.unwrap(), &ca_bundle))).await;
        assert!(reason.contains(expected), "{expected}: {reason}");
        let is_logged = || async { node.stderr().contains(logged).then_some(()) };
        eventually(&format!("the log contains {logged:?}"), is_logged).await;
    }

    let reason = connection_error(cluster.node(1), None).await;
    assert!(reason.contains("the peer port requires TLS"), "{reason}");
}

/// A peer service that rejects every request.
struct NullService;

impl Service for NullService {
    fn handle(
        &self,
        _from: u64,
        _channel: Channel,
        _group: &str,
        _request: bytes::Bytes,
    ) -> BoxFuture<'static, Result<bytes::Bytes, CallRefused>> {
        Box::pin(async { Err(CallRefused("nothing is served here".to_owned())) })
    }
}

/// Connects to a node as node 2, with an optional certificate and CA bundle, and returns the error.
async fn connection_error(node: &Member, identity: Option<(&Issued, &str)>) -> String {
    let dir = TestDir::new();
    let tls = identity.map(|(issued, ca_bundle)| {
        let cert = dir.file("crt", &issued.certificate);
        let key = dir.file("key", &issued.key);
        let clients = Clients::Required(dir.file("ca", ca_bundle));
        let certificates = Certificates::read(Files { cert, key, clients }, None);
        PortTls {
            certificates: Arc::new(certificates.unwrap()),
            cluster: "test".to_owned(),
            is_plain_allowed: false,
        }
    });

    let options = LinkOptions {
        cluster_id: "unknown".to_owned(),
        node: 2,
        incarnation: 1,
        feature_level: ratequeue_limiter::LEVEL_MAX,
        peer_level_min: 0,
        listen: "127.0.0.1:0".parse().unwrap(),
        tls,
    };
    let link = Link::start(options, Arc::new(NullService)).await.unwrap();
    let error = link.probe(1, &node.addresses.peer.to_string()).await.unwrap_err().to_string();
    link.shutdown().await;
    error
}

#[tokio::test]
async fn a_running_cluster_switches_to_tls_node_by_node() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    cluster.at(1).create("r", concurrency(1)).await;
    let load = Load::with_client(cluster.client(), "r", 1);

    // First, each node accepts both TLS and plaintext, so clients can keep using plaintext.
    let certs = cluster.create_certificates().await;
    for id in 1..=3 {
        let member = cluster.node_mut(id);
        member.stop().await;
        member.args = vec!["--certs".to_owned(), certs.to_str().unwrap().to_owned()];
        member.args.push("--insecure".to_owned());
        member.start().await;
        cluster.node(id).ready().await;
    }
    load.wait_for_grants(1).await;
    load.stop().await.assert_no_failures();

    // Then the clients switch to TLS, and the nodes stop accepting plaintext.
    cluster.members.values_mut().for_each(|member| member.enable_tls(&certs));
    let load = Load::with_client(cluster.client(), "r", 1);
    for id in 1..=3 {
        let member = cluster.node_mut(id);
        member.stop().await;
        member.start().await;
        cluster.node(id).ready().await;
    }
    load.wait_for_grants(1).await;
    load.stop().await.assert_no_failures();

    // Each node advertises its new URL shortly after it starts.
    eventually("every node advertises an https URL", || async {
        let view = cluster.at(1).get("/v1/cluster").await;
        let nodes = view.body["regions"]["eu"]["nodes"].as_array().unwrap();
        nodes
            .iter()
            .all(|node| node["http"].as_str().unwrap().starts_with("https://"))
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn nodes_and_commands_need_no_system_ca_store() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    let certs = cluster.create_certificates().await;
    let no_store = [("SSL_CERT_FILE", "/dev/null"), ("SSL_CERT_DIR", "/nonexistent")];
    for member in cluster.members.values_mut() {
        member.enable_tls(&certs);
        member.args.push("--form".to_owned());
        member.env.extend(no_store.map(|(name, value)| (name, value.to_owned())));
    }
    cluster.start().await;
    cluster.node(1).ready().await;

    let (url, ca) = (cluster.node(1).url(), certs.join("ca.crt"));
    assert_success(
        &run(&["resource", "list", "--url", &url, "--ca", ca.to_str().unwrap()], &no_store).await,
    );
    assert_failure(&run(&["resource", "list", "--url", &url], &no_store).await, 1, &["--ca"]);
}
