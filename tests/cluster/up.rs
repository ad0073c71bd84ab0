//! `ratequeue cluster up`: a whole cluster on one machine.

use std::fs;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use crate::cluster::{Cluster, assert_failure};
use crate::harness::{concurrency, eventually, run};
use crate::machine_lock::MachineLock;

#[tokio::test]
async fn up_runs_a_whole_cluster_and_takes_it_down_again() {
    let _machine = MachineLock::shared();
    let cluster = Cluster::configured(3);
    let data = cluster.test_dir().path().join("up");
    let mut up = Command::new(env!("CARGO_BIN_EXE_ratequeue"));
    up.args(["cluster", "up", "--cluster"]).arg(&cluster.file).arg("--data").arg(&data);
    let mut up = up.stdout(std::process::Stdio::piped()).kill_on_drop(true).spawn().unwrap();

    let mut lines = BufReader::new(up.stdout.take().unwrap()).lines();
    let mut output = String::new();
    while !output.contains("Ctrl-C stops them") {
        let line = tokio::time::timeout(Duration::from_secs(30), lines.next_line()).await;
        output += &(line
            .expect("the cluster starts in time")
            .unwrap()
            .unwrap_or_else(|| panic!("cluster up exited early: {output}"))
            + "\n");
    }

    for member in cluster.members.values() {
        assert!(output.contains(&member.url()), "{output}");
        member.client.create(&format!("by-{}", member.id), concurrency(1)).await;
        member.client.granted(&format!("by-{}", member.id), json!({})).await;
    }

    let pids: Vec<Pid> = (1..=3).map(|id| pid_of(&data.join(format!("node-{id}")))).collect();
    let pid = Pid::from_raw(i32::try_from(up.id().unwrap()).unwrap()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
    let status = tokio::time::timeout(Duration::from_secs(30), up.wait())
        .await
        .expect("cluster up exits in time")
        .unwrap();

    assert_eq!(status.code(), Some(0));
    assert!(
        pids.iter().all(|pid| test_kill_process(*pid).is_err()),
        "a node is still running: {pids:?}"
    );
}

#[tokio::test]
async fn killing_up_stops_its_nodes() {
    let _machine = MachineLock::shared();
    let cluster = Cluster::configured(3);
    let data = cluster.test_dir().path().join("up");
    let mut up = Command::new(env!("CARGO_BIN_EXE_ratequeue"));
    up.args(["cluster", "up", "--cluster"]).arg(&cluster.file).arg("--data").arg(&data);
    let mut up = up.stdout(std::process::Stdio::null()).kill_on_drop(true).spawn().unwrap();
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
    let _machine = MachineLock::shared();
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
    let _machine = MachineLock::shared();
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
