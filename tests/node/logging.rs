//! A node whose standard error is blocked or fails.

use std::fs::File;
use std::io::{Read, Write};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ratequeue_test_clock::simulate;
use rustix::fs::{Mode, OFlags};
use serde_json::json;

use crate::harness::{Node, Start, bare_client, concurrency, eventually};

/// A named pipe that is read only on request.
struct Pipe(File);

impl Pipe {
    /// Starts a node whose standard error is a new pipe.
    async fn with_node() -> (Self, Node) {
        let start = Start::dev();
        let path = start.test_dir().path().join("pipe");
        assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
        let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let pipe = rustix::fs::open(&path, flags, Mode::empty()).unwrap();
        (Self(pipe.into()), start.after(&format!("exec 2>'{}'", path.display())).run().await)
    }

    fn fill(&self) {
        while (&self.0).write(b"\n").is_ok() {}
    }

    fn read(&self) -> String {
        let mut bytes = Vec::new();
        (&self.0).read_to_end(&mut bytes).unwrap_err();
        String::from_utf8(bytes).unwrap()
    }
}

#[tokio::test]
async fn a_node_serves_and_stops_while_its_log_is_blocked_and_keeps_its_audit_records() {
    simulate!();
    let (pipe, mut node) = Pipe::with_node().await;
    pipe.fill();
    let sent = Instant::now();
    let creating = node.client.create("r", concurrency(1));
    tokio::time::timeout(Duration::from_secs(30), creating).await.expect("the node responds");
    assert!(sent.elapsed() >= Duration::from_secs(1), "the response waits for its record");
    node.client.granted("r", json!({})).await;

    let log = Mutex::new(String::new());
    eventually("the record is written", async || {
        let mut log = log.lock();
        *log += &pipe.read();
        log.contains(r#""path":"/v1/resources/r""#).then_some(())
    })
    .await;

    pipe.fill();
    node.stop().await;
}

#[tokio::test]
async fn lost_audit_records_are_counted() {
    // Writes to a pipe without a reader fail.
    let (pipe, node) = Pipe::with_node().await;
    drop(pipe);
    node.client.create("r", concurrency(1)).await;
    eventually("the metric counts the record", async || {
        let response = bare_client().get(node.url() + "/metrics").send().await.unwrap();
        let text = response.text().await.unwrap();
        text.contains("ratequeue_stderr_lines_lost_total{kind=\"audit\"} 1\n").then_some(())
    })
    .await;
}
