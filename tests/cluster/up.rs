//! `ratequeue cluster up` and `cluster demo`: a whole cluster on one machine.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::cluster::{Cluster, assert_failure};
use crate::harness::{Client, TestDir, concurrency, eventually, ratequeue_command, run};

#[tokio::test]
async fn up_runs_a_whole_cluster_and_takes_it_down_again() {
    let cluster = Cluster::configured(3);
    let data = cluster.test_dir().path().join("up");
    let mut up = ratequeue_command();
    up.args(["cluster", "up", "--cluster"]).arg(&cluster.file).arg("--data").arg(&data);
    let (up, output) = start(&mut up, "Ctrl-C stops them").await;

    let urls = [1, 2, 3].map(|id| cluster.node(id).url()).join(",");
    assert!(output.contains(&format!("export RATEQUEUE_URL='{urls}'")), "{output}");
    for member in cluster.members.values() {
        assert!(output.contains(&member.url()), "{output}");
        member.client.create(&format!("by-{}", member.id), concurrency(1)).await;
        member.client.granted(&format!("by-{}", member.id), json!({})).await;
    }

    let pids: Vec<Pid> = (1..=3).map(|id| pid_of(&data.join(format!("node-{id}")))).collect();
    stop(up, Signal::TERM, &pids).await;
}

#[tokio::test]
async fn up_restarts_a_cluster_that_has_a_key() {
    let cluster = Cluster::configured(1);
    let data = cluster.test_dir().path().join("up");
    let mut up = ratequeue_command();
    up.args(["cluster", "up", "--cluster"]).arg(&cluster.file).arg("--data").arg(&data);
    let (first, _) = start(&mut up, "Ctrl-C stops them").await;
    let reader = cluster.at(1).scoped("read", &["*"]).await;
    stop(first, Signal::TERM, &[]).await;

    let (second, _) = start(&mut up, "Ctrl-C stops them").await;
    cluster.at(1).get("/v1/resources").await.problem(401, "unauthenticated");
    reader.get("/v1/resources").await.is(200);
    stop(second, Signal::TERM, &[]).await;
}

/// Starts a command, and returns it with its output up to the line that has `ready`.
async fn start(command: &mut Command, ready: &str) -> (Child, String) {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut output = String::new();
    while !output.contains(ready) {
        let line = tokio::time::timeout(Duration::from_secs(30), lines.next_line()).await;
        let Some(line) = line.expect("the cluster starts in time").unwrap() else {
            panic!("the command exited early: {output}{:?}", child.wait_with_output().await);
        };
        output += &(line + "\n");
    }
    (child, output)
}

/// Sends a signal to the command, and checks that it and its nodes stop cleanly.
async fn stop(command: Child, signal: Signal, nodes: &[Pid]) {
    let pid = Pid::from_raw(i32::try_from(command.id().unwrap()).unwrap()).unwrap();
    kill_process(pid, signal).unwrap();
    let ended = tokio::time::timeout(Duration::from_secs(30), command.wait_with_output()).await;
    let ended = ended.expect("the command exits in time").unwrap();

    assert_eq!(ended.status.code(), Some(0));
    assert!(!String::from_utf8_lossy(&ended.stderr).contains("killing it"), "{ended:?}");
    assert!(
        nodes.iter().all(|pid| test_kill_process(*pid).is_err()),
        "a node is still running: {nodes:?}"
    );
}

#[tokio::test]
async fn the_demo_spends_in_every_placement_and_leaves_nothing_even_with_a_frozen_region() {
    let temp_dir = TestDir::new();
    let mut demo = ratequeue_command();
    demo.args(["cluster", "demo", "--http", "127.0.0.1:0"]).env("TMPDIR", temp_dir.path());
    // The settings of the user's own cluster must not reach the demo's nodes.
    demo.env("RATEQUEUE_CERTS", temp_dir.path().join("missing"));
    let (demo, output) = start(&mut demo, "Ctrl-C stops the nodes").await;
    let after = |text: &'static str| {
        output.split(text).skip(1).map(|rest| rest.split([' ', ',']).next().unwrap())
    };
    let client = Client::new(after("listens on ").next().unwrap().to_owned());
    let pids: Vec<Pid> =
        after("kill -STOP ").map(|pid| Pid::from_raw(pid.parse().unwrap()).unwrap()).collect();
    assert_eq!(pids.len(), 3, "{output}");

    for (name, placement) in
        [("openai-eu", "eu-west-1"), ("openai-us", "us-east-1"), ("embeddings", "global")]
    {
        assert_eq!(client.get(&format!("/v1/resources/{name}")).await.body["placement"], placement);
        eventually("a tenant spends on the resource", || async {
            let rows = client.get(&format!("/v1/usage?lane=search&prefix={name}")).await.body;
            (rows["items"][0]["spend"].as_u64() > Some(0)).then_some(())
        })
        .await;
    }
    assert_eq!(client.get("/v1/resources/tenant:search").await.body["regional_copies"], true);

    kill_process(pids[1], Signal::STOP).unwrap();
    eventually("only the frozen region is unreachable", || async {
        let view = client.get("/v1/cluster").await.body;
        let reaches = |region: &str| view["regions"][region]["reachable"] == true;
        (!reaches("us-east-1") && reaches("ap-south-1")).then_some(())
    })
    .await;

    let directories = || fs::read_dir(temp_dir.path()).unwrap().count();
    assert_eq!(directories(), 1);
    stop(demo, Signal::INT, &pids).await;
    assert_eq!(directories(), 0);
}

#[tokio::test]
async fn the_demo_names_the_port_that_is_taken() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let output = run(&["cluster", "demo", "--http", &address], &[]).await;
    assert_failure(&output, 1, &[&address, "in use", "--http"]);
}

#[tokio::test]
async fn killing_up_stops_its_nodes() {
    let cluster = Cluster::configured(3);
    let data = cluster.test_dir().path().join("up");
    let mut up = ratequeue_command();
    up.args(["cluster", "up", "--cluster"]).arg(&cluster.file).arg("--data").arg(&data);
    let mut up = up.stdout(Stdio::null()).spawn().unwrap();
    for member in cluster.members.values() {
        member.ready().await;
    }
    let pids: Vec<Pid> = (1..=3).map(|id| pid_of(&data.join(format!("node-{id}")))).collect();

    up.kill().await.unwrap();
    eventually("all nodes have exited", || async {
        (!pids.iter().any(|pid| is_running(*pid))).then_some(())
    })
    .await;
    for id in 1..=3 {
        let log = fs::read_to_string(data.join(format!("node-{id}.log"))).unwrap();
        assert!(!log.contains("panicked"), "{log}");
    }
}

#[tokio::test]
async fn up_names_the_port_that_is_taken_and_starts_nothing() {
    let cluster = Cluster::configured(3);
    let data = cluster.test_dir().path().join("up");
    let (file, data) = (cluster.file.to_str().unwrap(), data.to_str().unwrap());
    let url = cluster.node(2).url();
    let address = url.strip_prefix("http://").unwrap();

    let _taken = std::net::TcpListener::bind(address).unwrap();
    let output = run(&["cluster", "up", "--cluster", file, "--data", data], &[]).await;
    assert_failure(
        &output,
        1,
        &[
            "node 2 cannot listen on its http address",
            address,
            "in use",
            "ratequeue cluster status",
        ],
    );
    assert!(!Path::new(data).exists(), "the data directory was created");
}

/// Returns true if a process is running. An exited process stays in the process table as a zombie
/// until it is reaped.
fn is_running(pid: Pid) -> bool {
    let stat =
        fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, state)| !state.starts_with('Z'))
}

/// Returns the process that has locked a data directory.
fn pid_of(data: &Path) -> Pid {
    let text = fs::read_to_string(data.join("lock")).unwrap();
    Pid::from_raw(text.trim().parse().unwrap()).unwrap()
}

#[tokio::test]
async fn up_suggests_another_directory_when_its_own_belongs_to_another_cluster() {
    let mut earlier = Cluster::formed(1).await;
    earlier.node_mut(1).stop().await;
    let cluster = Cluster::configured(3);
    let data = earlier.test_dir().path().to_str().unwrap();
    assert_failure(
        &cluster.cli(&["up", "--data", data]).await,
        1,
        &["its own directory with --data"],
    );
}
