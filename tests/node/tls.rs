//! A node that serves TLS: certificate reloads, and clients that stall during the handshake.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::future::join_all;
use ratequeue_test_clock::simulate;
use ratequeue_tls::issue::{Authority, Place};
use reqwest::Method;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::harness::{Client, Node, Start, TestDir, concurrency, eventually, run};

/// The deadline for an operation that other clients must not delay.
const DEADLINE: Duration = Duration::from_secs(5);
/// The first bytes of a TLS handshake.
const PARTIAL_HANDSHAKE: [u8; 3] = [0x16, 3, 1];
/// The number of clients that stall after those bytes, which exceeds the node's connection limit.
const STALLED_CLIENTS: usize = 400;

/// Creates a CA and a certificate for `ratequeue dev`, and returns their directory. With `force`,
/// it overwrites existing files.
async fn create_certificates(dir: &TestDir, force: bool) -> PathBuf {
    let certs = dir.path().join("certs");
    for subcommand in [["ca", "--name", "dev"], ["node", "--id", "1"]] {
        let mut args = vec!["cert"];
        args.extend(subcommand);
        args.extend(["--dir", certs.to_str().unwrap()]);
        args.extend(force.then_some("--force"));
        let output = run(&args, &[]).await;
        assert!(output.status.success(), "{output:?}");
    }
    certs
}

async fn start_tls_node(certs: &Path) -> Node {
    let node = Start::dev().certs(certs).run().await;
    assert!(node.url().starts_with("https://"), "{}", node.url());
    node
}

#[tokio::test]
async fn reloaded_certificates_apply_to_new_connections() {
    simulate!();
    let dir = TestDir::new();
    let certs = create_certificates(&dir, false).await;
    let node = start_tls_node(&certs).await;
    let connected_client = node.client.clone();
    connected_client.create("r", concurrency(1)).await;

    // The node keeps its current certificate if the new file is invalid.
    dir.file("certs/node-1.crt", "broken");
    let is_logged = || async { node.stderr().contains("cannot be used").then_some(()) };
    eventually("the node logs the invalid certificate", is_logged).await;
    Client::trusting(node.url(), &certs.join("ca.crt")).get("/healthz").await.is(200);

    // Replace the CA too, so that only a client that trusts the new CA accepts the new certificate.
    let old_ca_client = Client::trusting(node.url(), &certs.join("ca.crt"));
    create_certificates(&dir, true).await;
    let new_ca_client = Client::trusting(node.url(), &certs.join("ca.crt"));
    let is_served = || async {
        new_ca_client.try_request(Method::GET, "/healthz", &[], None).await.is_ok().then_some(())
    };
    eventually("the node serves the new certificate", is_served).await;
    assert!(
        old_ca_client.try_request(Method::GET, "/healthz", &[], None).await.is_err(),
        "the old certificate must no longer be served"
    );
    // A connection from before the reload keeps working.
    connected_client.granted("r", json!({})).await;
}

#[tokio::test]
async fn bench_uses_tls_and_verifies_the_certificate() {
    let (dir, other) = (TestDir::new(), TestDir::new());
    let certs = create_certificates(&dir, false).await;
    let node = start_tls_node(&certs).await;
    let url = node.url();
    let bench = async |certs: &Path, call: &str| {
        let ca = format!("--ca={}", certs.join("ca.crt").display());
        let args = ["bench", "load", "--time=200ms", "--warm-up=0", "--url", &url, call, &ca];
        run(&args, &[]).await
    };

    let measured = bench(&certs, "--call=release").await;
    assert!(measured.status.success(), "{measured:?}");

    // `--call=null` creates no resource first, so the first handshake is the benchmark's own.
    let rejected = bench(&create_certificates(&other, false).await, "--call=null").await;
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("certificate"), "{rejected:?}");
}

#[tokio::test]
async fn stalled_handshakes_do_not_lock_out_other_clients() {
    simulate!();
    let dir = TestDir::new();
    let certs = create_certificates(&dir, false).await;
    let node = Start::dev().certs(&certs).after("ulimit -n 256").run().await;
    let address = node.client.address();

    let start = Instant::now();
    let stalled = join_all((0..STALLED_CLIENTS).map(|_| async {
        let mut stream = TcpStream::connect(&address).await.unwrap();
        // The node may already have evicted this connection for a newer one.
        let _ = stream.write_all(&PARTIAL_HANDSHAKE).await;
        stream
    }));
    let stalled = timeout(DEADLINE * 2, stalled).await.expect("all connections must be accepted");
    for _ in 0..10 {
        let client = Client::trusting(node.url(), &certs.join("ca.crt"));
        timeout(DEADLINE, client.get("/healthz"))
            .await
            .expect("a new client must get a response")
            .is(200);
    }

    let closed = stalled.into_iter().map(|mut stream| async move {
        let mut rest = Vec::new();
        let _ = timeout(DEADLINE * 3, stream.read_to_end(&mut rest))
            .await
            .expect("the node must close a stalled connection");
    });
    join_all(closed).await;
    println!("the node closed {STALLED_CLIENTS} stalled handshakes in {:.1?}", start.elapsed());
}

#[tokio::test]
async fn an_expired_certificate_is_reported_to_clients_and_in_the_log() {
    simulate!();
    let dir = TestDir::new();
    let certs = create_certificates(&dir, false).await;
    let read = |name: &str| std::fs::read_to_string(certs.join(name)).unwrap();
    let authority = Authority::read(&read("ca.crt"), &read("ca.key")).unwrap();
    let node = start_tls_node(&certs).await;

    // A running node keeps its valid certificate if the new one, valid for 0 days, has expired.
    let expired = authority.node(1, &[Place::Ip([127, 0, 0, 1].into())], 0).unwrap();
    dir.file("certs/node-1.key", &expired.key);
    dir.file("certs/node-1.crt", &expired.certificate);
    let is_logged = || async { node.stderr().contains("node-1.crt has expired").then_some(()) };
    eventually("the node logs the expired certificate", is_logged).await;
    let ca = certs.join("ca.crt");
    Client::trusting(node.url(), &ca).get("/healthz").await.is(200);

    // A node that starts with only an expired certificate still serves it.
    let start = Start::dev().certs(&certs);
    let mut process = start.process();
    let mut stdout = BufReader::new(process.stdout.take().unwrap()).lines();
    let line = timeout(DEADLINE, stdout.next_line()).await.unwrap().unwrap().unwrap();
    let url = line.split([' ', ',']).find(|word| word.starts_with("https://")).unwrap();
    assert!(start.stderr().contains("the certificate has expired"), "{}", start.stderr());

    let env = [("RATEQUEUE_URL", url.to_owned()), ("RATEQUEUE_CA", ca.display().to_string())];
    let env = env.each_ref().map(|(name, value)| (*name, value.as_str()));
    let output = run(&["resource", "list"], &env).await;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(stderr.contains("the node's certificate has expired"), "{stderr}");
}

#[tokio::test]
async fn plain_http_on_a_tls_port_gets_an_error_that_suggests_https() {
    let dir = TestDir::new();
    let certs = create_certificates(&dir, false).await;
    let node = start_tls_node(&certs).await;

    let plain = Client::new(node.url().replace("https", "http"));
    let response = plain.get("/v1/resources").await;
    response.is(400);
    assert!(response.text.contains("takes TLS only: ask https://127.0.0.1"), "{}", response.text);

    // This temporary directory is deleted at once, which gives the path of a missing CA file.
    let other = create_certificates(&TestDir::new(), false).await;
    let (ca, url) = (certs.join("ca.crt"), node.url());
    let list = ["resource", "list", "--url", &url];
    let output = run(&[&list[..], &["--ca", ca.to_str().unwrap()]].concat(), &[]).await;
    assert!(output.status.success(), "{output:?}");
    let missing = other.join("ca.crt");
    // The CLI explains each mistake: no CA, a wrong address, plain HTTP, and a missing CA file.
    for (url, ca, expected) in [
        (url.clone(), None, "pass the cluster's ca.crt with --ca or RATEQUEUE_CA"),
        (url.replace("127.0.0.1", "127.0.0.2"), Some(&ca), "Connection refused"),
        (url.replace("https", "http"), None, "takes TLS only: ask https://"),
        (url.clone(), Some(&missing), "No such file"),
    ] {
        let ca = ca.map(|ca| ("RATEQUEUE_CA", ca.to_str().unwrap()));
        let output = run(&["resource", "list", "--url", &url], ca.as_slice()).await;
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && stderr.contains(expected), "{expected}: {stderr}");
    }
}

#[tokio::test]
async fn sighup_reloads_the_certificates_and_the_node_keeps_running() {
    let dir = TestDir::new();
    let certs = create_certificates(&dir, false).await;
    let node = start_tls_node(&certs).await;

    // Run the systemd unit's reload command. The certificate files are unchanged, so only its
    // signal can cause the reload.
    let unit = include_str!("../../packaging/ratequeue.service");
    let reload = unit.lines().find_map(|line| line.strip_prefix("ExecReload=")).unwrap();
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", reload]).env("MAINPID", node.pid().to_string());
    assert!(shell.status().unwrap().success());
    eventually("the node reloads its certificates", async || {
        node.stderr().contains("reloaded certificates").then_some(())
    })
    .await;
    Client::trusting(node.url(), &certs.join("ca.crt")).get("/readyz").await.is(200);
}

#[tokio::test]
async fn errors_never_quote_a_private_key() {
    let dir = TestDir::new();
    let certs = create_certificates(&dir, false).await;
    let key = std::fs::read_to_string(certs.join("node-1.key")).unwrap();
    let path = |path: PathBuf| path.display().to_string();
    let (cert, valid_key) = (path(certs.join("node-1.crt")), path(certs.join("node-1.key")));
    let one_line = path(dir.file("one-line", &key.replace('\n', " ")));
    let truncated = path(dir.file("truncated", &key[..150]));
    let data = path(dir.path().join("data"));

    // Each case has a certificate file, a key file and the expected error. The last passes the key
    // itself instead of its path.
    for (cert, key_file, cause) in [
        (&cert, &one_line, "no private key found: the file has no line breaks"),
        (&one_line, &valid_key, "no certificate found: the file has no line breaks"),
        (&cert, &truncated, "malformed or truncated"),
        (&cert, &key, "PEM text given instead of a file name"),
    ] {
        let env = [("RATEQUEUE_TLS_CERT", cert.as_str()), ("RATEQUEUE_TLS_KEY", key_file)];
        let output = run(&["dev", "--http", "127.0.0.1:0", "--data", &data], &env).await;
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains(cause), "{error}");
        // The key must appear neither as text nor as a list of bytes.
        assert!(!error.contains(&key[30..50]) && !error.contains('['), "{error}");
    }
}
