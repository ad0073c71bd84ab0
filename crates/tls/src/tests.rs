//! TLS handshakes, and the issuing, loading and reloading of certificates.
//!
//! A *subject* is the identity in a certificate, such as `ratequeue://demo/node/1`. The *peer port*
//! connects the nodes of a cluster, and requires mutual TLS.

use std::fs;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyPair, PKCS_ECDSA_P256_SHA256, SanType};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::issue::{Authority, Issued, Place, authority};
use crate::{Certificates, Clients, Files, Role, Subject, accept, connect, reason};

/// The validity period of the certificates. Tests use 0 days for an expired certificate.
const DAYS: u32 = 10;

/// A directory with a certificate authority and the certificates that it issues.
struct Directory {
    dir: TempDir,
    authority: Authority,
}

impl Directory {
    fn new(cluster: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let issued = authority(cluster, DAYS).unwrap();
        fs::write(dir.path().join("ca.crt"), &issued.certificate).unwrap();
        let authority = Authority::read(&issued.certificate, &issued.key).unwrap();
        Self { dir, authority }
    }

    fn node(&self, id: u64, days: u32) -> Issued {
        let hosts = [Place::Name("localhost".to_owned()), Place::Ip([127, 0, 0, 1].into())];
        self.authority.node(id, &hosts, days).unwrap()
    }

    /// Installs `issued` as the certificate and key files, replacing the previous ones.
    fn write(&self, issued: &Issued) {
        fs::write(self.dir.path().join("crt"), &issued.certificate).unwrap();
        fs::write(self.dir.path().join("key"), &issued.key).unwrap();
    }

    /// Returns the file paths. `clients` selects whether a client must present a certificate.
    fn files(&self, clients: fn(std::path::PathBuf) -> Clients) -> Files {
        let path_of = |name| self.dir.path().join(name);
        Files { cert: path_of("crt"), key: path_of("key"), clients: clients(path_of("ca.crt")) }
    }

    /// Returns the certificates for a node's peer port.
    fn peer(&self, id: u64, days: u32) -> Certificates {
        self.write(&self.node(id, days));
        Certificates::read(self.files(Clients::Required), None).unwrap()
    }
}

/// Returns the server end and the client end of a loopback connection.
async fn socket_pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let opened = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (listener.accept().await.unwrap().0, opened)
}

/// Connects two sides. Returns the peer's subject as the server sees it, and as the client sees it.
async fn handshake(
    server: &Certificates,
    client: &Certificates,
) -> (io::Result<Option<Subject>>, io::Result<Option<Subject>>) {
    let (server_socket, client_socket) = socket_pair().await;
    let accepting = async {
        let mut stream = accept(server, server_socket).await?;
        stream.write_all(b"x").await?;
        stream.flush().await?;
        // `ends` is the expiry of the peer's certificate.
        assert!(stream.ends().is_some_and(|ends| ends > SystemTime::now()));
        Ok(stream.subjects().pop())
    };
    let connecting = async {
        let mut stream = connect(client, client_socket).await?;
        // Only a successful read proves that the server has accepted the client's certificate.
        stream.read_u8().await?;
        Ok(stream.subjects().pop())
    };
    tokio::time::timeout(Duration::from_secs(10), async { tokio::join!(accepting, connecting) })
        .await
        .unwrap()
}

#[tokio::test]
async fn peers_learn_each_others_subject() {
    let directory = Directory::new("demo");
    let (node1, node2) = (directory.peer(1, DAYS), directory.peer(2, DAYS));
    let (by_server, by_client) = handshake(&node1, &node2).await;
    assert_eq!(by_server.unwrap(), Some(Subject::node("demo", 2)));
    assert_eq!(by_client.unwrap(), Some(Subject::node("demo", 1)));
}

#[tokio::test]
async fn prefers_x25519() {
    let directory = Directory::new("demo");
    let node = directory.peer(1, DAYS);
    let (server_socket, client_socket) = socket_pair().await;
    let (server, _client) =
        tokio::join!(accept(&node, server_socket), connect(&node, client_socket));
    let server = server.unwrap();
    let group = server.session().negotiated_key_exchange_group().map(|group| group.name());
    assert_eq!(group, Some(rustls::NamedGroup::X25519));
}

#[tokio::test]
async fn both_sides_report_why_a_handshake_failed() {
    let directory = Directory::new("demo");
    let (node1, expired) = (directory.peer(1, DAYS), directory.peer(2, 0));
    let foreign = Directory::new("demo").peer(2, DAYS);
    let client = directory.authority.client("ci", DAYS).unwrap();
    directory.write(&client);
    let client = Certificates::read(directory.files(Clients::Required), None).unwrap();

    let failure_reason =
        |result: io::Result<Option<Subject>>| reason(&result.unwrap_err()).unwrap();
    // Each case has the certificates of the server and the client, and the reason that each side
    // must report. In the last case, the server presents a client certificate.
    for (server, client, by_server, by_client) in [
        (&node1, &expired, "its certificate has expired", "our certificate has expired"),
        (&expired, &node1, "our certificate has expired", "its certificate has expired"),
        (
            &foreign,
            &node1,
            "our certificate is signed by another CA",
            "its certificate is signed by another CA",
        ),
        (
            &client,
            &node1,
            "UnsupportedCertificate",
            "its certificate has the wrong extended key usage",
        ),
    ] {
        let (server, client) = handshake(server, client).await;
        let (server, client) = (failure_reason(server), failure_reason(client));
        assert!(server.contains(by_server) && client.contains(by_client), "{server}; {client}");
    }

    // A client certificate passes the handshake. Checking its role is left to the application.
    let (by_server, _) = handshake(&node1, &client).await;
    let role = Role::Client("ci".to_owned());
    assert_eq!(by_server.unwrap().unwrap().role, role, "the server must see the client's role");
}

#[test]
fn rejects_a_missing_mismatched_or_foreign_certificate() {
    let directory = Directory::new("demo");
    let node = directory.node(1, DAYS);
    let read = |owner| Certificates::read(directory.files(Clients::Required), owner).map(drop);
    let read_error = |owner| read(owner).unwrap_err().to_string();

    // The files are missing at first. Once written, they are valid for node 1, but not for node 2.
    assert!(read_error(None).contains("crt: No such file"), "{}", read_error(None));
    directory.write(&node);
    read(Some(Subject::node("demo", 1))).unwrap();
    let other = read_error(Some(Subject::node("demo", 2)));
    assert!(other.contains("ratequeue://demo/node/1, not of ratequeue://demo/node/2"), "{other}");

    // In order: the key of another certificate, an unparsable certificate, and one from another CA.
    directory.write(&Issued { key: directory.node(1, DAYS).key, ..node.clone() });
    assert!(read_error(None).contains("does not match the certificate"), "{}", read_error(None));
    directory.write(&Issued { certificate: "x".to_owned(), ..node });
    assert!(read_error(None).contains("no certificate found"), "{}", read_error(None));
    directory.write(&Directory::new("demo").node(1, DAYS));
    assert!(read_error(None).contains("is not signed by the CA"), "{}", read_error(None));
}

/// A key on a curve that is not supported.
const P521_KEY: &str = "-----BEGIN EC PRIVATE KEY-----
MFACAQEEQgAVMhqgb9CydtEO8nMR0eAEv/2t25Hti+X/hHz5+cfxQul+3yl7qXn0
/La9ikDGZCIYFJaqjLKE5OQ25K0sgwFWe6AHBgUrgQQAIw==
-----END EC PRIVATE KEY-----
";

#[test]
fn an_error_names_the_faulty_file_and_the_cause() {
    let directory = Directory::new("demo");
    let Issued { certificate, key } = directory.node(1, DAYS);
    let path_of = |name| directory.dir.path().join(name);
    let der = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap().to_vec();
    let reversed = fs::read_to_string(path_of("ca.crt")).unwrap() + &certificate;
    let legacy = key.replacen("KEY-----\n", "KEY-----\nProc-Type: 4,ENCRYPTED\n\n", 1);
    let request = certificate.replace("CERTIFICATE", "CERTIFICATE REQUEST");

    // Each case has the file to overwrite, its faulty content, and a part of the expected error.
    for (name, content, cause) in [
        ("key", key.replace("PRIVATE", "ENCRYPTED PRIVATE").into(), "encrypted with a password"),
        ("key", legacy.into(), "encrypted with a password"),
        ("key", P521_KEY.into(), "unsupported type, such as ECDSA P-521"),
        ("key", KeyPair::from_pem(&key).unwrap().serialize_der(), "DER or PKCS #12, not PEM"),
        ("key", certificate.clone().into(), "the file holds a certificate"),
        ("key", Vec::new(), "the file is empty"),
        ("crt", der.clone(), "DER or PKCS #12, not PEM"),
        ("crt", reversed.into(), "wrong order: the key's certificate is number 2"),
        ("crt", key.clone().into(), "the file holds a private key"),
        ("crt", key.replace("PRIVATE KEY", "CERTIFICATE").into(), "not a valid X.509"),
        ("crt", request.into(), "a certificate request"),
        ("crt", vec![b'a'; 5 << 20], "4 MiB"),
        ("ca.crt", der, "DER or PKCS #12, not PEM"),
    ] {
        directory.write(&Issued { certificate: certificate.clone(), key: key.clone() });
        fs::write(path_of(name), content).unwrap();
        let owner = Some(Subject::node("demo", 1));
        let error = Certificates::read(directory.files(Clients::Required), owner).unwrap_err();
        let error = error.to_string();
        assert!(error.starts_with(&format!("{}: ", path_of(name).display())), "{cause}: {error}");
        assert!(error.contains(cause), "{cause}: {error}");
    }
}

#[test]
fn reads_pem_with_indentation_a_bom_crlf_or_utf16() {
    let directory = Directory::new("demo");
    let Issued { certificate, key } = directory.node(1, DAYS);
    let encodings: [fn(&str) -> Vec<u8>; 3] = [
        |pem| pem.lines().flat_map(|line| ["    ", line, "\n"]).collect::<String>().into(),
        |pem| format!("\u{feff}{}", pem.replace('\n', "\r\n")).into(),
        |pem| format!("\u{feff}{pem}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
    ];
    for encode in encodings {
        let files = directory.files(Clients::Required);
        fs::write(&files.cert, encode(&certificate)).unwrap();
        fs::write(&files.key, encode(&key)).unwrap();
        Certificates::read(files, Some(Subject::node("demo", 1))).unwrap();
    }
}

#[test]
fn a_node_certificate_needs_the_key_usages_of_its_port() {
    let (directory, node) = (Directory::new("demo"), Subject::node("demo", 1));
    let read = |usage, clients: fn(std::path::PathBuf) -> Clients| {
        let mut params = CertificateParams::default();
        params.subject_alt_names = vec![SanType::URI(node.to_string().try_into().unwrap())];
        params.extended_key_usages = vec![usage];
        directory.write(&directory.authority.sign(params).unwrap());
        let read = Certificates::read(directory.files(clients), Some(node.clone()));
        read.map(drop).map_err(|error| error.to_string())
    };
    // Every port needs `serverAuth`. A port with mutual TLS also needs `clientAuth`.
    read(ExtendedKeyUsagePurpose::ServerAuth, Clients::Optional).unwrap();
    let error = read(ExtendedKeyUsagePurpose::ServerAuth, Clients::Required).unwrap_err();
    assert!(error.contains("crt lacks the extended key usage clientAuth"), "{error}");
    let error = read(ExtendedKeyUsagePurpose::ClientAuth, Clients::Optional).unwrap_err();
    assert!(error.contains("crt lacks the extended key usage serverAuth"), "{error}");
}

#[test]
fn the_expiry_is_that_of_the_signing_ca_in_a_bundle() {
    let directory = Directory::new("demo");
    // The certificate (`chain_ms`) expires after 2 days, and its CA (`ca_ms`) after 10.
    let single_ca = directory.peer(1, 2).expiry();
    assert!(single_ca.ca_ms > Some(single_ca.chain_ms));

    let path = directory.dir.path().join("ca.crt");
    // Add two unrelated CAs to the bundle. One expires earlier, and the other later.
    let others = [0, 2 * DAYS].map(|days| authority("demo", days).unwrap().certificate);
    fs::write(&path, others.concat() + &fs::read_to_string(&path).unwrap()).unwrap();
    assert_eq!(directory.peer(1, 2).expiry().ca_ms, single_ca.ca_ms);
}

/// Changed files are reloaded only after two consecutive polls find the same contents.
#[tokio::test]
async fn reloads_changed_files_unless_they_are_invalid() {
    let directory = Directory::new("demo");
    let certificates = directory.peer(1, DAYS);
    let mut seen = certificates.seen();
    let first = certificates.server();

    directory.write(&Issued { certificate: "broken".to_owned(), key: String::new() });
    certificates.poll(&mut seen).await;
    certificates.poll(&mut seen).await;
    assert!(Arc::ptr_eq(&first, &certificates.server()), "invalid files must be ignored");

    directory.write(&directory.node(1, DAYS));
    certificates.poll(&mut seen).await;
    assert!(
        Arc::ptr_eq(&first, &certificates.server()),
        "changed files must not be loaded at the first poll"
    );
    certificates.poll(&mut seen).await;
    let renewed = certificates.server();
    assert!(!Arc::ptr_eq(&first, &renewed), "the renewed certificate must be loaded");

    directory.write(&Directory::new("demo").node(1, DAYS));
    certificates.poll(&mut seen).await;
    certificates.poll(&mut seen).await;
    assert!(
        Arc::ptr_eq(&renewed, &certificates.server()),
        "another CA's certificate must be ignored"
    );
}

#[tokio::test]
async fn a_valid_certificate_is_replaced_only_by_a_valid_one() {
    let directory = Directory::new("demo");
    let certificates = directory.peer(1, DAYS);
    let mut seen = certificates.seen();
    let first = certificates.server();
    let mut for_servers = CertificateParams::default();
    for_servers.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let for_servers = directory.authority.sign(for_servers).unwrap();
    let for_clients = directory.authority.client("ci", DAYS).unwrap();
    // In order: an expired certificate, one for servers only, and one for clients only.
    for invalid in [directory.node(1, 0), for_servers, for_clients] {
        directory.write(&invalid);
        certificates.poll(&mut seen).await;
        certificates.poll(&mut seen).await;
        assert!(Arc::ptr_eq(&first, &certificates.server()), "an invalid certificate was loaded");
    }

    // If the current certificate has already expired, replacing it cannot make things worse.
    let certificates = directory.peer(1, 0);
    let (mut seen, first) = (certificates.seen(), certificates.server());
    directory.write(&directory.node(1, 0));
    certificates.poll(&mut seen).await;
    certificates.poll(&mut seen).await;
    assert!(!Arc::ptr_eq(&first, &certificates.server()));
}

#[test]
fn all_generated_keys_are_p256() {
    let directory = Directory::new("demo");
    let client = directory.authority.client("ci", DAYS).unwrap();
    for issued in [authority("demo", DAYS).unwrap(), directory.node(1, DAYS), client] {
        assert_eq!(KeyPair::from_pem(&issued.key).unwrap().algorithm(), &PKCS_ECDSA_P256_SHA256);
    }
}

/// Data that has already arrived must be readable without more input on the socket, whatever the
/// sizes of the writes and the reads.
#[tokio::test]
async fn buffered_records_are_read_without_further_input() {
    let node = Directory::new("demo").peer(1, DAYS);
    let (server_socket, client_socket) = socket_pair().await;
    let (mut server, mut client) =
        tokio::try_join!(accept(&node, server_socket), connect(&node, client_socket)).unwrap();
    let sent: Vec<u8> = (0..=250).cycle().take(40_000).collect();

    for (write_len, read_len) in [(100, 7), (100, 40_000), (40_000, 7), (40_000, 40_000)] {
        let writing = async {
            for part in sent.chunks(write_len) {
                client.write_all(part).await.unwrap();
            }
            client.flush().await.unwrap();
        };
        let mut received = vec![0; sent.len()];
        let reading = async {
            for part in received.chunks_mut(read_len) {
                server.read_exact(part).await.unwrap();
            }
        };
        let both = async { tokio::join!(writing, reading) };
        tokio::time::timeout(Duration::from_secs(10), both).await.unwrap();
        assert!(received == sent, "writes of {write_len} bytes, reads of {read_len} bytes");
    }

    client.shutdown().await.unwrap();
    assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn a_forged_record_after_a_valid_one_fails_the_read_immediately() {
    let node = Directory::new("demo").peer(1, DAYS);
    let (server_socket, client_socket) = socket_pair().await;
    client_socket.set_nodelay(true).unwrap();
    // A second handle to the client's socket, which bypasses TLS.
    let mut forger = client_socket.into_std().unwrap();
    let client_socket = TcpStream::from_std(forger.try_clone().unwrap()).unwrap();
    let (mut server, mut client) =
        tokio::try_join!(accept(&node, server_socket), connect(&node, client_socket)).unwrap();

    client.write_all(b"good").await.unwrap();
    client.flush().await.unwrap();
    // A record header (23 for application data, version 3.3, length 20 * 256), then 5,120 bytes.
    // That is more than the library reads together with the good record.
    forger.write_all(&[&[23, 3, 3, 20, 0][..], &[0; 5_120]].concat()).unwrap();

    let mut received = Vec::new();
    let read =
        tokio::time::timeout(Duration::from_secs(10), server.read_to_end(&mut received)).await;
    assert_eq!(read.unwrap().unwrap_err().kind(), io::ErrorKind::InvalidData);
    assert_eq!(received, b"good");
}

#[test]
fn a_ca_key_must_match_one_of_the_certificates() {
    let [old, new] = ["old", "new"].map(|cluster| authority(cluster, DAYS).unwrap());
    let mismatch = Authority::read(&new.certificate, &old.key);
    assert!(matches!(mismatch, Err(crate::issue::IssueError::OtherKey)), "{mismatch:?}");

    let both = old.certificate + &new.certificate;
    assert_eq!(Authority::read(&both, &old.key).unwrap().cluster, "old");
    assert_eq!(Authority::read(&both, &new.key).unwrap().cluster, "new");
}
