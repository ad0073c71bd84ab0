//! Links over mutual TLS.

use std::fs;
use std::path::Path;

use ratequeue_test_clock::simulate;
use ratequeue_tls::issue::{Authority, Issued, authority};
use ratequeue_tls::{Certificates, Clients, Files, PortTls};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use super::super::handshake::{HandshakeError, LocalNode, server_handshake};
use super::super::registry::PeerRegistry;
use super::super::stream;
use super::*;

/// The validity period of the certificates.
const DAYS: u32 = 10;

/// A certificate authority, and a directory for the certificates that it issues.
struct Cluster {
    name: &'static str,
    dir: TempDir,
    authority: Authority,
}

impl Cluster {
    fn new(name: &'static str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let issued = authority(name, DAYS).unwrap();
        fs::write(dir.path().join("ca.crt"), &issued.certificate).unwrap();
        let authority = Authority::read(&issued.certificate, &issued.key).unwrap();
        Self { name, dir, authority }
    }

    /// Returns TLS settings that present `issued` and trust the authority in the directory `ca`.
    fn port(&self, issued: &Issued, ca: &Path) -> PortTls {
        let at = |name| self.dir.path().join(name);
        fs::write(at("crt"), &issued.certificate).unwrap();
        fs::write(at("key"), &issued.key).unwrap();
        let clients = Clients::Required(ca.join("ca.crt"));
        let files = Files { cert: at("crt"), key: at("key"), clients };
        let certificates = Certificates::read(files, None).unwrap();
        PortTls {
            certificates: Arc::new(certificates),
            cluster: self.name.to_owned(),
            is_plain_allowed: false,
        }
    }

    /// Returns TLS settings with a valid certificate for node `id`.
    fn node(&self, id: NodeId) -> PortTls {
        self.port(&self.authority.node(id, &[], DAYS).unwrap(), self.dir.path())
    }

    async fn start(&self, id: NodeId, service: Arc<dyn Service>) -> Link {
        start_with_tls(id, Some(self.node(id)), service).await
    }
}

async fn start_with_tls(node: NodeId, tls: Option<PortTls>, service: Arc<dyn Service>) -> Link {
    Link::start(LinkOptions { tls, ..options(node) }, service).await.unwrap()
}

/// Starts node 1 with the TLS settings `node1`, and returns the reason why it cannot reach `node2`.
async fn connect_failure(node1: Option<PortTls>, node2: &Link) -> String {
    let node1 = start_with_tls(1, node1, echo()).await;
    node1.set_peer(2, node2.address().to_string());
    down_reason(&node1, Channel::Control).await
}

#[tokio::test]
async fn every_channel_works_over_tls() {
    let cluster = Cluster::new("demo");
    let (node1, node2) = (cluster.start(1, echo()).await, cluster.start(2, echo()).await);
    node1.set_peer(2, node2.address().to_string());
    for channel in Channel::ALL {
        // Larger than one TLS record, and larger than the TLS buffer.
        let request = Bytes::from(vec![7; 200 * 1024]);
        let response =
            within_deadline(node1.call(2, channel, GROUP, request.clone(), DEADLINE)).await;
        assert_eq!(response.unwrap(), request, "{channel}");
    }
}

#[tokio::test]
async fn a_wrong_certificate_is_rejected_on_both_sides() {
    let cluster = Cluster::new("demo");
    let (ca, node2) = (cluster.dir.path(), cluster.start(2, echo()).await);

    let client = cluster.authority.client("ci", DAYS).unwrap();
    let other = Cluster::new("other");

    // Node 1 presents, in order: another node's certificate, a client certificate, one from another
    // authority, and one that is valid for 0 days.
    for (tls, expected) in [
        (cluster.node(3), "the certificate belongs to node 3, not node 1"),
        (cluster.port(&client, ca), "ratequeue://demo/client/ci, but only nodes may use"),
        (other.node(1), "signed by another CA"),
        (
            cluster.port(&cluster.authority.node(1, &[], 0).unwrap(), ca),
            "our certificate has expired",
        ),
    ] {
        let reason = connect_failure(Some(tls), &node2).await;
        assert!(reason.contains(expected), "{expected}: {reason}");
    }

    // The client also checks the server, whose certificate here belongs to another node.
    let wrong = start_with_tls(2, Some(cluster.node(3)), echo()).await;
    let reason = connect_failure(Some(cluster.node(1)), &wrong).await;
    assert!(reason.contains("the certificate belongs to node 3, not node 2"), "{reason}");
}

#[tokio::test]
async fn the_cluster_name_is_checked_as_well_as_the_authority() {
    let cluster = Cluster::new("demo");
    let node2 = cluster.start(2, echo()).await;
    let strict = PortTls { cluster: "stage".to_owned(), ..cluster.node(1) };
    let reason = connect_failure(Some(strict), &node2).await;
    assert!(reason.contains("another cluster: ratequeue://demo/node/2"), "{reason}");
}

#[tokio::test]
async fn plain_text_and_tls_interoperate_only_where_both_are_allowed() {
    let cluster = Cluster::new("demo");
    let tls_or_plain = |id| PortTls { is_plain_allowed: true, ..cluster.node(id) };

    let strict = cluster.start(2, echo()).await;
    let rejection = connect_failure(None, &strict).await;
    assert!(rejection.contains("the peer port requires TLS"), "{rejection}");
    let plain = start(2, echo()).await;
    let rejection = connect_failure(Some(cluster.node(1)), &plain).await;
    assert!(rejection.contains("started without certificates?"), "{rejection}");

    // A node that is being migrated to TLS accepts both. Each case pairs the TLS settings of node 1
    // with the node that it must reach.
    let switching = start_with_tls(2, Some(tls_or_plain(2)), echo()).await;
    for (node1, node2) in [
        (None, &switching),
        (Some(tls_or_plain(1)), &switching),
        (Some(cluster.node(1)), &switching),
        (Some(tls_or_plain(1)), &plain),
        (Some(tls_or_plain(1)), &strict),
    ] {
        let node1 = start_with_tls(1, node1, echo()).await;
        node1.set_peer(2, node2.address().to_string());
        call_until_ok(&node1, Channel::Log).await;
    }
}

/// A client that connects and closes at once, such as a health check, counts as a closed connection
/// rather than a failed handshake.
#[tokio::test]
async fn a_health_check_of_the_port_is_not_a_failed_handshake() {
    let cluster = Cluster::new("demo");
    let (node1, node2) = (cluster.node(1), cluster.node(2));
    let me = LocalNode {
        cluster: "demo".to_owned(),
        node: 2,
        incarnation: 1,
        feature_level: 0,
        peer_level_min: 0,
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();

    for is_secured in [false, true] {
        let tcp = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        let client_side = async {
            if is_secured {
                // The client completes the TLS handshake, and closes without sending anything.
                drop(ratequeue_tls::connect(&node1.certificates, tcp).await.unwrap());
            }
        };
        let server_side = async {
            let stream = stream::accept(accepted, Some(&node2)).await?;
            server_handshake(stream, &me, &PeerRegistry::new(CancellationToken::new()))
                .await
                .map(drop)
        };
        let (established, ()) =
            within_deadline(async { tokio::join!(server_side, client_side) }).await;
        assert!(established.as_ref().is_err_and(HandshakeError::is_closed), "{established:?}");
    }
}

#[tokio::test]
async fn a_stalled_tls_handshake_times_out() {
    simulate!();
    let node2 = Cluster::new("demo").start(2, echo()).await;
    let mut raw = raw::Raw::open(&node2).await;
    // The first three bytes of a TLS handshake record: its type and version.
    raw.send(&[0x16, 3, 1]).await;
    raw.closed().await;
}
