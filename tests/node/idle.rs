//! An idle node writes no log entries and uses almost no CPU.

use std::fs;
use std::time::{Duration, Instant};

use crate::harness::{Client, Node, concurrency, eventually, rate, sleep_until};
use serde_json::json;

const MEASUREMENT_TIME: Duration = Duration::from_secs(5);
/// A tenth of one core. This only detects a thread that spins, which needs no wakeups.
/// `scripts/bench/promises.py` measures the CPU time of an idle node.
const CPU_MAX: Duration = Duration::from_millis(500);
/// The maximum number of wakeups of all threads.
const WAKEUPS_MAX: u64 = 200;

/// A process's cumulative CPU use.
#[derive(Debug, Clone, Copy)]
struct CpuUsage {
    /// The CPU time of all threads.
    cpu: Duration,
    /// The number of times that a thread was scheduled.
    wakeups: u64,
}

impl CpuUsage {
    fn of(node: &Node) -> Self {
        let mut used = Self { cpu: Duration::ZERO, wakeups: 0 };
        for task in fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap() {
            // The fields are nanoseconds on a CPU, nanoseconds waiting for one, and times
            // scheduled. A thread may have exited since it was listed.
            let Ok(text) = fs::read_to_string(task.unwrap().path().join("schedstat")) else {
                continue;
            };
            let numbers: Vec<u64> =
                text.split_whitespace().map(|number| number.parse().unwrap()).collect();
            used.cpu += Duration::from_nanos(numbers[0]);
            used.wakeups += numbers[2];
        }
        used
    }

    fn since(self, before: Self) -> Self {
        Self {
            cpu: self.cpu.saturating_sub(before.cpu),
            wakeups: self.wakeups.saturating_sub(before.wakeups),
        }
    }
}

/// Runs every kind of operation, and leaves no lease held or waiting.
async fn run_workload(client: &Client) {
    client.create("slots", concurrency(2)).await;
    // The window is 31 days, so these charges do not expire during the test.
    client.create("tokens", rate(1_000_000, 2_678_400_000)).await;
    for number in 0..100 {
        let name = format!("r{number}");
        client.create(&name, rate(10, 1000)).await;
        let lease = client.granted(&name, json!({"load": 10})).await;
        client.release(&lease.id()).await.is(200);
        client.granted("tokens", json!({"load": 7, "ttl_ms": 100})).await;
    }

    client.granted("slots", json!({"ttl_ms": 100})).await;
    let long = client.granted("slots", json!({"ttl_ms": 900_000})).await;
    let waited = client.granted("slots", json!({"wait_ms": 60_000})).await;
    let waiter = client.waiting("slots", json!({})).await;
    client.release(&waiter.id()).await.is(200);
    client.release(&waited.id()).await.is(200);

    eventually("the leases with a short TTL have expired", || async {
        (client.stats("tokens").await["held"] == 0).then_some(())
    })
    .await;
    assert_eq!(client.stats("slots").await["held"], 1);
    client.release(&long.id()).await.is(200);
}

#[tokio::test]
async fn an_idle_node_does_nothing() {
    let node = Node::start().await;
    run_workload(&node.client).await;
    // Check that the counters work, because zeros would pass the bounds below.
    let after_workload = CpuUsage::of(&node);
    assert!(
        after_workload.wakeups > WAKEUPS_MAX && after_workload.cpu > Duration::ZERO,
        "{after_workload:?}"
    );
    // Writes that continue after the last response must not count as idle activity.
    eventually("background activity has stopped", || async {
        let before = CpuUsage::of(&node);
        sleep_until(Instant::now() + Duration::from_millis(500)).await;
        (CpuUsage::of(&node).since(before).wakeups < WAKEUPS_MAX / 10).then_some(())
    })
    .await;

    let index = node.client.applied_index().await;
    let before = CpuUsage::of(&node);
    sleep_until(Instant::now() + MEASUREMENT_TIME).await;
    let used = CpuUsage::of(&node).since(before);
    let group = node.client.group().await;
    let indexes = (&group["applied_index"], &group["last_log_index"]);
    assert_eq!(indexes, (&json!(index), &json!(index)), "the idle node appended log entries");
    assert!(used.cpu <= CPU_MAX && used.wakeups <= WAKEUPS_MAX, "in {MEASUREMENT_TIME:?} {used:?}");
    println!("in {MEASUREMENT_TIME:?} {used:?}");
}
