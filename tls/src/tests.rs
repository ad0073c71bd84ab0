use std::fs;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyPair, PKCS_ECDSA_P256_SHA256};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::issue::{Authority, Issued, Place, authority};
use crate::{Certificates, Clients, Files, Role, Subject, accept, connect, reason};

const DAYS: u32 = 10;

/// A folder with an authority, and certificates that it signs.
struct Folder {
    dir: TempDir,
    authority: Authority,
}

impl Folder {
    fn new(cluster: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let issued = authority(cluster, DAYS).unwrap();
        fs::write(dir.path().join("ca.crt"), &issued.certificate).unwrap();
        let authority = Authority::read(&issued.certificate, &issued.key).unwrap();
        Self { dir, authority }
    }

    fn node(&self, id: u64, days: u32) -> Issued {
        let places = [Place::Name("localhost".to_owned()), Place::Ip([127, 0, 0, 1].into())];
        self.authority.node(id, &places, days).unwrap()
    }

    fn write(&self, issued: &Issued) {
        fs::write(self.dir.path().join("crt"), &issued.certificate).unwrap();
        fs::write(self.dir.path().join("key"), &issued.key).unwrap();
    }

    fn files(&self, clients: fn(std::path::PathBuf) -> Clients) -> Files {
        let at = |name| self.dir.path().join(name);
        Files { cert: at("crt"), key: at("key"), clients: clients(at("ca.crt")) }
    }

    /// The certificates of a node, for other nodes.
    fn peer(&self, id: u64, days: u32) -> Certificates {
        self.write(&self.node(id, days));
        Certificates::read(self.files(Clients::Required), None).unwrap()
    }
}

/// Both ends of a connection.
async fn sockets() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let opened = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (listener.accept().await.unwrap().0, opened)
}

/// What both sides of a stream have come to: whom the server has met, and whom the client has.
async fn meet(
    server: &Certificates,
    client: &Certificates,
) -> (io::Result<Option<Subject>>, io::Result<Option<Subject>>) {
    let (left, right) = sockets().await;
    let accepting = async {
        let mut stream = accept(server, left).await?;
        stream.write_all(b"x").await?;
        stream.flush().await?;
        assert!(stream.ends().is_some_and(|ends| ends > SystemTime::now()));
        Ok(stream.subject())
    };
    let connecting = async {
        let mut stream = connect(client, right).await?;
        // Only now has the server looked at the certificate.
        stream.read_u8().await?;
        Ok(stream.subject())
    };
    tokio::time::timeout(Duration::from_secs(10), async { tokio::join!(accepting, connecting) })
        .await
        .unwrap()
}

#[tokio::test]
async fn nodes_meet_and_know_each_other() {
    let folder = Folder::new("demo");
    let (one, two) = (folder.peer(1, DAYS), folder.peer(2, DAYS));
    let (by_server, by_client) = meet(&one, &two).await;
    assert_eq!(by_server.unwrap(), Some(Subject::node("demo", 2)));
    assert_eq!(by_client.unwrap(), Some(Subject::node("demo", 1)));
}

#[tokio::test]
async fn keys_are_exchanged_in_the_cheapest_way_that_both_know() {
    let folder = Folder::new("demo");
    let node = folder.peer(1, DAYS);
    let (left, right) = sockets().await;
    let (server, _client) = tokio::join!(accept(&node, left), connect(&node, right));
    let server = server.unwrap();
    let group = server.session().negotiated_key_exchange_group().map(|group| group.name());
    assert_eq!(group, Some(rustls::NamedGroup::X25519));
}

#[tokio::test]
async fn who_is_refused_is_told_why_by_both_sides() {
    let folder = Folder::new("demo");
    let (one, expired) = (folder.peer(1, DAYS), folder.peer(2, 0));
    let foreign = Folder::new("demo").peer(2, DAYS);
    let client = folder.authority.client("ci", DAYS).unwrap();
    folder.write(&client);
    let client = Certificates::read(folder.files(Clients::Required), None).unwrap();

    let words = |met: io::Result<Option<Subject>>| reason(&met.unwrap_err()).unwrap();
    for (server, client, by_server, by_client) in [
        (&one, &expired, "its certificate has expired", "our certificate has expired"),
        (&expired, &one, "our certificate has expired", "its certificate has expired"),
        (
            &foreign,
            &one,
            "our certificate is signed by another CA",
            "its certificate is signed by another CA",
        ),
        (&client, &one, "", "extended key usage"),
    ] {
        let (server, client) = meet(server, client).await;
        let (server, client) = (words(server), words(client));
        assert!(server.contains(by_server) && client.contains(by_client), "{server}; {client}");
    }

    let (by_server, _) = meet(&one, &client).await;
    let role = Role::Client("ci".to_owned());
    assert_eq!(by_server.unwrap().unwrap().role, role, "who it is, is for the caller to look at");
}

#[test]
fn what_cannot_be_used_is_refused_with_the_file_that_is_wrong() {
    let folder = Folder::new("demo");
    let node = folder.node(1, DAYS);
    let read = |owner| Certificates::read(folder.files(Clients::Required), owner).map(drop);
    let refused = |owner| read(owner).unwrap_err().to_string();

    assert!(refused(None).contains("crt: No such file"), "{}", refused(None));
    folder.write(&node);
    read(Some(Subject::node("demo", 1))).unwrap();
    let other = refused(Some(Subject::node("demo", 2)));
    assert!(other.contains("ratequeue://demo/node/1, not of ratequeue://demo/node/2"), "{other}");

    folder.write(&Issued { key: folder.node(1, DAYS).key, ..node.clone() });
    assert!(refused(None).contains("does not match the certificate"), "{}", refused(None));
    folder.write(&Issued { certificate: "x".to_owned(), ..node });
    assert!(refused(None).contains("no certificate found"), "{}", refused(None));
    folder.write(&Folder::new("demo").node(1, DAYS));
    assert!(refused(None).contains("is not signed by the CA"), "{}", refused(None));
}

#[tokio::test]
async fn changed_files_count_for_new_streams_and_broken_ones_do_not() {
    let folder = Folder::new("demo");
    let certificates = folder.peer(1, DAYS);
    let mut seen = certificates.seen();
    let first = certificates.server();

    folder.write(&Issued { certificate: "broken".to_owned(), key: String::new() });
    certificates.poll(&mut seen).await;
    certificates.poll(&mut seen).await;
    assert!(Arc::ptr_eq(&first, &certificates.server()), "it stays");

    folder.write(&folder.node(1, DAYS));
    certificates.poll(&mut seen).await;
    assert!(Arc::ptr_eq(&first, &certificates.server()), "it may be half written");
    certificates.poll(&mut seen).await;
    let renewed = certificates.server();
    assert!(!Arc::ptr_eq(&first, &renewed), "it was read");

    folder.write(&Folder::new("demo").node(1, DAYS));
    certificates.poll(&mut seen).await;
    certificates.poll(&mut seen).await;
    assert!(Arc::ptr_eq(&renewed, &certificates.server()), "it is of another authority");
}

#[tokio::test]
async fn a_certificate_that_counts_is_replaced_only_by_one_that_counts() {
    let folder = Folder::new("demo");
    let certificates = folder.peer(1, DAYS);
    let mut seen = certificates.seen();
    let first = certificates.server();
    let mut for_servers = CertificateParams::default();
    for_servers.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let for_servers = folder.authority.sign(for_servers).unwrap();
    let for_clients = folder.authority.client("ci", DAYS).unwrap();
    for worse in [folder.node(1, 0), for_servers, for_clients] {
        folder.write(&worse);
        certificates.poll(&mut seen).await;
        certificates.poll(&mut seen).await;
        assert!(Arc::ptr_eq(&first, &certificates.server()), "others would refuse it");
    }

    // One that has ended loses nothing.
    let certificates = folder.peer(1, 0);
    let (mut seen, first) = (certificates.seen(), certificates.server());
    folder.write(&folder.node(1, 0));
    certificates.poll(&mut seen).await;
    certificates.poll(&mut seen).await;
    assert!(!Arc::ptr_eq(&first, &certificates.server()));
}

#[test]
fn all_keys_are_of_p256() {
    let folder = Folder::new("demo");
    let client = folder.authority.client("ci", DAYS).unwrap();
    for issued in [authority("demo", DAYS).unwrap(), folder.node(1, DAYS), client] {
        assert_eq!(KeyPair::from_pem(&issued.key).unwrap().algorithm(), &PKCS_ECDSA_P256_SHA256);
    }
}

#[tokio::test]
async fn records_that_came_together_are_all_read_while_nothing_more_comes() {
    let node = Folder::new("demo").peer(1, DAYS);
    let (left, right) = sockets().await;
    let (mut server, mut client) =
        tokio::try_join!(accept(&node, left), connect(&node, right)).unwrap();
    let sent: Vec<u8> = (0..=250).cycle().take(40_000).collect();

    for (write_len, read_len) in [(100, 7), (100, 40_000), (40_000, 7), (40_000, 40_000)] {
        let writing = async {
            for part in sent.chunks(write_len) {
                client.write_all(part).await.unwrap();
            }
            client.flush().await.unwrap();
        };
        let mut came = vec![0; sent.len()];
        let reading = async {
            for part in came.chunks_mut(read_len) {
                server.read_exact(part).await.unwrap();
            }
        };
        let both = async { tokio::join!(writing, reading) };
        tokio::time::timeout(Duration::from_secs(10), both).await.unwrap();
        assert!(came == sent, "written by {write_len}, read by {read_len}");
    }

    client.shutdown().await.unwrap();
    assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn a_forged_record_behind_a_good_one_is_an_error_at_once() {
    let node = Folder::new("demo").peer(1, DAYS);
    let (left, right) = sockets().await;
    right.set_nodelay(true).unwrap();
    let mut forger = right.into_std().unwrap();
    let right = TcpStream::from_std(forger.try_clone().unwrap()).unwrap();
    let (mut server, mut client) =
        tokio::try_join!(accept(&node, left), connect(&node, right)).unwrap();

    client.write_all(b"good").await.unwrap();
    client.flush().await.unwrap();
    // Application data of 5,120 bytes: more than the library reads together with the good record.
    forger.write_all(&[&[23, 3, 3, 20, 0][..], &[0; 5_120]].concat()).unwrap();

    let mut came = Vec::new();
    let read = tokio::time::timeout(Duration::from_secs(10), server.read_to_end(&mut came)).await;
    assert_eq!(read.unwrap().unwrap_err().kind(), io::ErrorKind::InvalidData);
    assert_eq!(came, b"good");
}
