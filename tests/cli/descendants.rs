//! `ratequeue acquire`, and the processes that its command starts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::Child;

use super::{held_count, node_with_one_slot};
use crate::harness::{Node, eventually, ratequeue_command, signal};

/// Writes its process id to the file `$1`, and runs until the file `end` exists or the test's
/// directory is gone. With a second argument, it survives SIGTERM, and creates that file.
const WORKER: &str = r#"
[ -z "$2" ] || trap "touch $2" TERM
echo $$ >"$1.new" && mv "$1.new" "$1"
while [ -e worker.sh ] && [ ! -e end ]; do sleep 0.05; done
"#;

/// Runs a script under a lease, in a new process group and in the directory of `worker.sh`.
fn acquire(node: &Node, flags: &[&str], script: &str) -> Child {
    node.test_dir().file("worker.sh", WORKER);
    let mut command = ratequeue_command();
    command.args(["acquire", "r", "--url", &node.url()]).args(flags);
    command.args(["--", "sh", "-c", script]).current_dir(node.test_dir().path());
    let log = fs::File::create(file(node, "log")).unwrap();
    command.process_group(0).stdout(Stdio::null()).stderr(log).spawn().unwrap()
}

fn file(node: &Node, name: &str) -> PathBuf {
    node.test_dir().path().join(name)
}

async fn read(node: &Node, name: &str) -> String {
    eventually(name, async || fs::read_to_string(file(node, name)).ok()).await
}

async fn worker(node: &Node, name: &str) -> Pid {
    Pid::from_raw(read(node, name).await.trim().parse().unwrap()).unwrap()
}

/// Also returns true for a process that has exited, and has not been reaped.
fn exists(pid: Pid) -> bool {
    Path::new(&format!("/proc/{}", pid.as_raw_nonzero())).exists()
}

async fn exit_code(child: &mut Child) -> Option<i32> {
    let status = tokio::time::timeout(std::time::Duration::from_secs(30), child.wait()).await;
    status.expect("acquire exits").unwrap().code()
}

async fn wait_until_it_lingers(node: &Node) {
    let has_reported =
        async || read(node, "log").await.contains("waiting for process").then_some(());
    eventually("acquire waits for a descendant", has_reported).await;
}

#[tokio::test]
async fn sigterm_reaches_all_descendants_and_the_lease_outlasts_them() {
    let node = node_with_one_slot().await;
    let script = "(setsid sh worker.sh orphan &); sh worker.sh slow signaled; true";
    let mut child = acquire(&node, &[], script);
    let (orphan, slow) = (worker(&node, "orphan").await, worker(&node, "slow").await);
    signal(&child, Signal::TERM);

    read(&node, "signaled").await;
    wait_until_it_lingers(&node).await;
    assert!(!exists(orphan) && exists(slow));
    assert_eq!(held_count(&node.client).await, 1);
    node.test_dir().file("end", "");
    assert_eq!(exit_code(&mut child).await, Some(143));
    assert!(!exists(slow));
    assert_eq!(held_count(&node.client).await, 0);
}

#[tokio::test]
async fn a_lost_lease_kills_the_descendants_that_ignore_sigterm() {
    let node = node_with_one_slot().await;
    let flags = ["--ttl", "3s", "--grace", "500ms"];
    let mut child = acquire(&node, &flags, "sh worker.sh slow signaled; true");
    let slow = worker(&node, "slow").await;
    let leases = node.client.leases("r", "held").await;
    node.client.release(leases[0]["id"].as_str().unwrap()).await.is(200);

    assert_eq!(exit_code(&mut child).await, Some(76));
    assert!(!exists(slow));
}

#[tokio::test]
async fn after_ctrl_c_a_background_process_keeps_the_lease_until_a_second_one() {
    let node = node_with_one_slot().await;
    let mut child = acquire(&node, &[], "trap 'exit 1' INT; sh worker.sh background & wait");
    let background = worker(&node, "background").await;
    let group = Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap();
    kill_process_group(group, Signal::INT).unwrap();

    wait_until_it_lingers(&node).await;
    assert_eq!(held_count(&node.client).await, 1);
    kill_process_group(group, Signal::INT).unwrap();
    assert_eq!(exit_code(&mut child).await, Some(1));
    assert!(!exists(background));
}

#[tokio::test]
async fn a_command_that_ends_by_itself_may_leave_a_daemon_and_leaves_no_zombie() {
    let node = node_with_one_slot().await;
    let script = "(sh worker.sh daemon &); (sh worker.sh brief &); sh worker.sh main; exit 143";
    let mut child = acquire(&node, &[], script);
    let (daemon, brief) = (worker(&node, "daemon").await, worker(&node, "brief").await);
    kill_process(brief, Signal::TERM).unwrap();
    eventually("the orphan is reaped", async || (!exists(brief)).then_some(())).await;

    kill_process(worker(&node, "main").await, Signal::TERM).unwrap();
    assert_eq!(exit_code(&mut child).await, Some(143));
    assert!(exists(daemon));
    assert_eq!(held_count(&node.client).await, 0);
}

#[tokio::test]
async fn a_child_from_before_the_command_is_neither_signaled_nor_awaited() {
    let node = node_with_one_slot().await;
    node.test_dir().file("worker.sh", WORKER);
    let script = r#"sh worker.sh earlier & exec "$0" acquire r --url "$1" -- sh worker.sh main"#;
    let mut command = tokio::process::Command::new("sh");
    command.args(["-c", script, env!("CARGO_BIN_EXE_ratequeue"), &node.url()]);
    let mut child = command.current_dir(node.test_dir().path()).kill_on_drop(true).spawn().unwrap();
    let earlier = worker(&node, "earlier").await;
    worker(&node, "main").await;

    signal(&child, Signal::TERM);
    assert_eq!(exit_code(&mut child).await, Some(143));
    assert!(exists(earlier));
}
