//! Startup and shutdown of a node, which serves health checks throughout.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use crate::harness::{
    Client, Node, Start, Terminal, TestDir, concurrency, eventually, program_in_session,
    ratequeue_command, signal, url_in,
};
use reqwest::Method;
use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::Signal;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;
use tokio::time::timeout;

/// The deadline for an operation that should not block.
const DEADLINE: Duration = Duration::from_secs(10);

/// A node that is blocked while opening its data directory. Its identity file is replaced by a
/// named pipe, so it continues only when the test writes the identity to the pipe.
struct BlockedNode {
    start: Start,
    child: Child,
    client: Client,
    pipe: PathBuf,
    identity: Vec<u8>,
}

async fn start_blocked_node() -> BlockedNode {
    let start = Start::dev();
    let mut node = start.clone().run().await;
    node.stop().await;
    let pipe = start.data.join("identity.json");
    let identity = fs::read(&pipe).unwrap();
    fs::remove_file(&pipe).unwrap();
    mkfifoat(CWD, &pipe, Mode::RUSR | Mode::WUSR).unwrap();

    let listening = || start.stderr().lines().filter_map(listen_address).collect::<Vec<_>>();
    let before = listening().len();
    let child = start.process();
    let address =
        eventually("the node is listening", || async { listening().get(before).cloned() }).await;
    BlockedNode {
        client: Client::new(format!("http://{address}")),
        start: start.clone(),
        child,
        pipe,
        identity,
    }
}

/// Extracts the listen address from a log line.
fn listen_address(line: &str) -> Option<String> {
    let (_, rest) = line.split_once("opening the data directory address=")?;
    Some(rest.split(' ').next()?.to_owned())
}

#[tokio::test]
async fn health_checks_succeed_while_the_data_directory_is_opened() {
    let BlockedNode { start, mut child, client, pipe, identity } = start_blocked_node().await;
    client.get("/healthz").await.is(200);
    for path in ["/readyz", "/startupz", "/v1/resources", "/v1/cluster", "/metrics", "/none"] {
        let response = client.get(path).await;
        response.problem(503, "no-quorum").assert_detail(&["opening its data directory"]);
        assert_eq!(response.header("ratequeue-served-by"), Some("1"), "{path}");
    }
    let rejected = client.post_idempotent("/v1/resources/r/acquire", "mine", json!({})).await;
    assert_eq!(rejected.problem(503, "no-quorum").str("request_id"), "mine");

    fs::write(&pipe, identity).unwrap();
    eventually("the node is ready", || async {
        (client.get("/readyz").await.status == 200).then_some(())
    })
    .await;
    client.get("/startupz").await.is(200);
    client.create("r", concurrency(1)).await;
    signal(&child, Signal::TERM);
    let status = timeout(DEADLINE, child.wait()).await.expect("the node must exit").unwrap();
    assert_eq!(status.code(), Some(0), "{}", start.stderr());
}

#[tokio::test]
async fn sigterm_while_the_data_directory_is_opened_exits_cleanly() {
    for stop_signal in [Signal::TERM, Signal::INT] {
        let BlockedNode { start, mut child, client, .. } = start_blocked_node().await;
        client.get("/healthz").await.is(200);
        signal(&child, stop_signal);
        let status = timeout(DEADLINE, child.wait()).await.expect("the node must exit").unwrap();
        assert_eq!(status.code(), Some(0), "{}", start.stderr());
    }
}

/// Starts a single-node cluster with this drain time.
async fn start_with_drain(drain: &str) -> Node {
    let start = Start::with(&["node", "--id", "1", "--drain", drain]);
    let text = "name = \"demo\"\n[regions.here]\nnodes = [{ id = 1, http = \"127.0.0.1:7601\", peer = \"127.0.0.1:7701\" }]\n";
    let file = start.test_dir().file("cluster.toml", text);
    let node = start.env("RATEQUEUE_CLUSTER", file.to_str().unwrap()).run().await;
    node.client.create("r", concurrency(1)).await;
    node
}

#[tokio::test]
async fn a_stopping_node_fails_readiness_checks_before_it_stops_serving() {
    let mut node = start_with_drain("3s").await;
    node.signal(Signal::TERM);

    // Each probe opens a new connection, as a load balancer's does.
    let new_client = || Client::new(node.url());
    let unready = eventually("the readiness check fails", || async {
        let response = new_client()
            .try_request(Method::GET, "/readyz", &[], None)
            .await
            .expect("a draining node must accept connections");
        (response.status != 200).then_some(response)
    })
    .await;

    unready.problem(503, "shutting-down");
    let lease = new_client().granted("r", json!({})).await;
    new_client().release(&lease.id()).await.is(200);
    new_client().get("/healthz").await.is(200);
    assert_eq!(node.wait_for_exit().await.code(), Some(0));
}

#[tokio::test]
async fn a_second_signal_stops_a_draining_node_at_once() {
    let mut node = start_with_drain("1h").await;
    let lease = node.client.granted("r", json!({})).await;
    node.signal(Signal::TERM);

    eventually("the node starts draining", || async {
        (node.client.get("/readyz").await.status == 503).then_some(())
    })
    .await;

    // The exit code is 130, which is 128 plus the number of SIGINT.
    node.signal(Signal::INT);
    assert_eq!(
        timeout(DEADLINE, node.wait_for_exit()).await.expect("the node must exit at once").code(),
        Some(130)
    );
    node.start_again().await;

    assert_eq!(
        node.client.lease(&lease.id()).await.is(200).str("state"),
        "held",
        "the lease must survive the restart"
    );
}

/// Waits until a single node advertises `url`, both in its leader header and in the cluster view.
async fn wait_until_advertised(client: &Client, url: &str) {
    let is_advertised = || async {
        let view = client.get("/v1/cluster").await;
        let node = view.is(200).body["regions"]["local"]["nodes"][0]["http"].clone();
        let response = client.get("/v1/resources/r").await;
        (node == url && response.is(200).header("ratequeue-leader") == Some(url)).then_some(())
    };
    eventually(&format!("the node advertises {url}"), is_advertised).await;
}

#[tokio::test]
async fn a_restarted_node_advertises_its_new_address() {
    let mut node = Node::start().await;
    let client = node.client.clone();
    client.create("r", concurrency(1)).await;
    let first = client.url();
    wait_until_advertised(&client, &first).await;

    // The node listens on port 0, so it gets a different port after the restart.
    node.stop().await;
    node.start_again().await;
    assert_ne!(client.url(), first);
    wait_until_advertised(&client, &client.url()).await;
}

#[tokio::test]
async fn a_node_advertises_the_configured_address() {
    let start = Start::with(&["dev", "--advertise", "Box.example:7600"]);
    let node = start.run().await;
    node.client.create("r", concurrency(1)).await;
    wait_until_advertised(&node.client, "http://box.example:7600").await;
}

/// Fails if a dependency bypasses the `base2histogram` patch, because the unpatched crate computes
/// 26 MB of tables. See docs/internals/decisions/0043-base2histogram-patch.md.
#[tokio::test]
async fn a_node_uses_little_memory_after_startup() {
    // Fix the number of threads, because each uses memory and the default depends on the core
    // count.
    let node = Start::dev().env("TOKIO_WORKER_THREADS", "2").run().await;
    node.client.create("r", concurrency(1)).await;
    let memory = node.memory_mib();
    assert!(memory < 25, "{memory} MiB");
}

/// A name other than `localhost` may resolve to any address, so it counts as exposed.
#[tokio::test]
async fn a_node_that_listens_on_a_name_requires_keys() {
    let dir = TestDir::new();
    // The resolver maps this name to 127.0.0.1 on every machine.
    let name = "0x7f000001";
    let mut command = ratequeue_command();
    command.args(["dev", "--insecure", "--http", &format!("{name}:0"), "--data"]);
    command.arg(dir.path().join("data")).stdout(std::process::Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let line = timeout(DEADLINE, lines.next_line()).await.unwrap().unwrap().unwrap();
    Client::new(url_in(&line).unwrap()).get("/v1/keys").await.problem(401, "unauthenticated");
    child.kill().await.unwrap();
}

#[tokio::test]
async fn the_commands_in_the_startup_banner_work() {
    let start = Start::dev();
    let mut child = start.process();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let client = Client::new(url_in(&lines.next_line().await.unwrap().unwrap()).unwrap());
    // Run the banner's lines up to "Ctrl-C" as a shell script, in which `ratequeue` is the binary
    // under test. They create the resource `demo` and acquire a lease of it.
    let mut script = "ratequeue() { \"$0\" \"$@\"; }\n".to_owned();
    loop {
        let line = lines.next_line().await.unwrap().unwrap();
        if line.contains("Ctrl-C") {
            break;
        }
        script += &format!("{line}\n");
    }
    let mut shell = tokio::process::Command::new("sh");
    shell.args(["-ec", &script, env!("CARGO_BIN_EXE_ratequeue")]).env("no_proxy", "*");
    let output = shell.output().await.unwrap();
    assert!(output.status.success(), "{script}: {output:?}");

    assert_eq!(client.leases("demo", "held").await.len(), 1);
    assert_eq!(client.get("/v1/resources/demo").await.body["limits"]["rpm"]["cost"], "one");
    child.kill().await.unwrap();
}

#[tokio::test]
async fn a_node_in_a_terminal_stops_on_sighup() {
    let dir = TestDir::new();
    let mut command = program_in_session();
    command.args(["dev", "--http", "127.0.0.1:0", "--data"]).arg(dir.path().join("data"));
    let mut terminal = Terminal::run(command, 200, 50);
    terminal.shows("Ctrl-C stops it").await;
    terminal.signal(Signal::HUP);
    assert_eq!(terminal.wait_for_exit().await.code(), Some(0));
}
