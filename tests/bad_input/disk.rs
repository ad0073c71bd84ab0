//! On a full disk a node grants nothing new, but still releases leases. It recovers when space is
//! freed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use futures::future::join_all;
use serde_json::json;

use crate::harness::{Client, Start, TestDir, concurrency, eventually};

const MIB: u64 = 1024 * 1024;
/// The disk reserve of a node with little data: the free space below which it rejects new work.
const DISK_RESERVE: u64 = 64 * MIB;

/// A small, dedicated file system, unmounted when dropped.
struct SmallDisk {
    path: PathBuf,
    _dir: TestDir,
}

impl SmallDisk {
    /// Returns `None` if the tests that need a mount are turned off.
    fn mount() -> Option<Self> {
        if std::env::var_os("RATEQUEUE_TEST_NO_MOUNT").is_some_and(|value| value == "1") {
            return None;
        }
        let dir = TestDir::new();
        let path = dir.path().join("disk");
        fs::create_dir(&path).unwrap();

        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=128m", "ratequeue-test"])
            .arg(&path)
            .output();

        let mounted = mounted.expect("failed to run mount");
        assert!(
            mounted.status.success(),
            "a full disk is tested on a small tmpfs, which cannot be mounted here: {}. Run as root, or set \
             RATEQUEUE_TEST_NO_MOUNT=1 to skip this test",
            String::from_utf8_lossy(&mounted.stderr)
        );
        Some(Self { path, _dir: dir })
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a node that is being killed may still have files open.
        let _ = Command::new("umount").arg("-l").arg(&self.path).status();
    }
}

fn free_bytes(path: &Path) -> u64 {
    let stat = rustix::fs::statvfs(path).unwrap();
    stat.f_bavail * stat.f_frsize
}

/// Fills the disk until `left` bytes are free, and returns the path of the filler file.
fn fill(path: &Path, left: u64) -> PathBuf {
    let file = path.join("filler");
    let bytes =
        free_bytes(path).checked_sub(left).expect("the disk has less free space than requested");
    let zeros = vec![0; usize::try_from(bytes).unwrap()];
    fs::write(&file, zeros).unwrap();
    assert!(free_bytes(path) < left + MIB, "{}", free_bytes(path));
    file
}

#[tokio::test]
async fn slow_a_full_disk_rejects_new_work_and_recovers() {
    let Some(disk) = SmallDisk::mount() else { return };
    let node = Start::dev().data(&disk.path.join("data")).run().await;
    let client = &node.client;
    client.create("r", concurrency(3)).await;
    let (first, second) =
        (client.granted("r", json!({})).await, client.granted("r", json!({})).await);

    let filler = fill(&disk.path, DISK_RESERVE / 2);
    let full = eventually("the node detects the full disk", || async {
        let response = client.acquire("r", json!({})).await;
        match response.status {
            200 => client.release(&response.id()).await.is(200),
            _ => return Some(response),
        };
        None
    })
    .await;
    full.problem(507, "storage-full").assert_detail(&["disk"]);
    let resource = json!({"limits": concurrency(2)});
    client.put("/v1/resources/new", resource.clone()).await.problem(507, "storage-full");
    client.acquire("r", json!({"wait_ms": 60000})).await.problem(507, "storage-full");
    // Releases and reads still work.
    client.release(&first.id()).await.is(200);
    assert_eq!(client.lease(&second.id()).await.is(200).str("state"), "held");
    assert_eq!(client.stats("r").await["held"], 1);
    client.get("/healthz").await.is(200);

    fs::remove_file(filler).unwrap();
    let granted = eventually("the node accepts acquires again", || async {
        let response = client.acquire("r", json!({})).await;
        (response.status != 507).then_some(response)
    })
    .await;
    granted.is(200);
    // The name is reserved in the global group, which checks the disk separately and may recover a
    // moment later.
    let created = eventually("resources can be created again", || async {
        let response = client.put("/v1/resources/new", resource.clone()).await;
        (response.status != 507).then_some(response)
    })
    .await;
    created.is(201);
    client.release(&second.id()).await.is(200);
}

#[tokio::test]
async fn slow_a_disk_that_is_full_to_the_last_byte_loses_nothing() {
    let Some(disk) = SmallDisk::mount() else { return };
    let mut node = Start::dev().data(&disk.path.join("data")).run().await;
    let client = node.client.clone();
    client.create("r", concurrency(300)).await;
    let mut held = Vec::new();
    for _ in 0..100 {
        held.push(client.granted("r", json!({"ttl_ms": 900_000})).await.id());
    }

    // Leases 0 to 9 are released before the disk fills, and 10 to 49 while it is full. The rest
    // stay held.
    let mut released = held[..10].to_vec();
    for id in &released {
        client.release(id).await.is(200);
    }

    let filler = fill(&disk.path, 0);
    // A release may now fail or stop the node, but every acknowledged release must survive.
    for id in &held[10..50] {
        let path = format!("/v1/leases/{id}/release");
        let response = client.try_request(reqwest::Method::POST, &path, &[], Some(json!({}))).await;
        match response {
            Ok(response) if response.status == 200 => released.push(id.clone()),
            _ => break,
        }
    }

    fs::remove_file(filler).unwrap();
    // The node has either survived or exited. Restart it in both cases.
    if client
        .try_request(reqwest::Method::GET, "/readyz", &[], None)
        .await
        .is_ok_and(|response| response.status == 200)
    {
        node.kill().await;
    } else {
        assert_eq!(
            node.wait_for_exit().await.code(),
            Some(1),
            "a node must exit with code 1 after a disk failure"
        );
    }

    node.start_again().await;
    for id in &released {
        assert_eq!(client.lease(id).await.is(200).str("state"), "released");
    }

    for id in &held[50..] {
        assert_eq!(client.lease(id).await.is(200).str("state"), "held");
    }
}

#[tokio::test]
async fn slow_waiters_are_granted_below_the_disk_reserve_and_reads_fail_on_a_full_disk() {
    let Some(disk) = SmallDisk::mount() else { return };
    let node = Start::dev().data(&disk.path.join("data")).run().await;
    let client = &node.client;
    client.create("r", concurrency(1)).await;
    let holder = client.granted("r", json!({})).await.id();
    let body = json!({"wait_ms": 60_000, "hold_ms": 0, "ttl_ms": 4_000});
    let poll = || client.post_idempotent("/v1/resources/r/acquire", "waiter", body.clone());
    let waiter = poll().await.is(202).id();

    let filler = fill(&disk.path, DISK_RESERVE / 2);
    let is_full = async || (client.acquire("r", json!({})).await.status == 507).then_some(());
    eventually("the disk is below the reserve", is_full).await;
    poll().await.is(202);
    client.release(&holder).await.is(200);
    poll().await.is(200);

    // `fill` always writes the same file, so move the first filler aside to keep its space in use.
    fs::rename(filler, disk.path.join("first-filler")).unwrap();
    fill(&disk.path, MIB / 2);
    // Below 2 MiB of free space, the node cannot expire a lease. Reads of the granted lease succeed
    // until its TTL of 4 s has passed, and then fail.
    let failed_read = async || Some(client.lease(&waiter).await).filter(|read| read.status != 200);
    eventually("a read of the lease fails", failed_read).await.problem(507, "storage-full");
}

/// Adds files to the directory `fillers` until at most `left` bytes are free. It takes small steps,
/// because a node checks its disk only five times a second.
async fn fill_gradually(fillers: &Path, left: u64) {
    while let excess @ 1.. = free_bytes(fillers).saturating_sub(left) {
        let file = fillers.join(fs::read_dir(fillers).unwrap().count().to_string());
        fs::write(file, vec![0_u8; usize::try_from(excess.min(4 * MIB)).unwrap()]).unwrap();
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

/// Acquires leases with large metadata until the disk is full, and returns their ids.
async fn acquire_until_full(client: &Client) -> Vec<String> {
    let body = json!({"ttl_ms": 900_000, "metadata": {"job": "x".repeat(900)}});
    let mut held = Vec::new();
    loop {
        let response = client.acquire("r", body.clone()).await;
        if response.status != 200 {
            response.problem(507, "storage-full");
            return held;
        }
        held.push(response.id());
    }
}

/// Asserts that five leases are released and three expire on time, while acquires are rejected.
/// Takes the leases from the end of each list.
async fn assert_leases_end(client: &Client, held: &mut Vec<String>, expiring: &mut Vec<String>) {
    for _ in 0..5 {
        client.acquire("r", json!({})).await.problem(507, "storage-full");
        client.release(&held.pop().unwrap()).await.is(200);
    }
    let (mut due, mut wait_ms) = (Vec::new(), 0_u64);
    while due.len() < 3 {
        let lease = client.lease(&expiring.pop().unwrap()).await;
        if lease.body["state"] == "held" {
            wait_ms = wait_ms.max(lease.u64("expires_in_ms"));
            due.push(lease.id());
        }
    }
    tokio::time::sleep(Duration::from_millis(wait_ms + 1_500)).await;
    for id in &due {
        assert_eq!(client.lease(id).await.is(200).str("state"), "expired");
    }
    client.acquire("r", json!({})).await.problem(507, "storage-full");
}

#[tokio::test]
async fn slow_traffic_fills_the_disk_and_the_node_restarts_while_it_is_full() {
    let Some(disk) = SmallDisk::mount() else { return };
    let fillers = disk.path.join("fillers");
    fs::create_dir(&fillers).unwrap();
    // Each phase below lasts for longer than this interval.
    let start = Start::with(&["dev", "--checkpoint-interval", "2s"]);
    let mut node = start.data(&disk.path.join("data")).run().await;
    let client = node.client.clone();
    client.create("r", concurrency(100_000)).await;
    let mut expiring = Vec::new();
    for seconds in (1..=300_u64).rev() {
        expiring.push(client.granted("r", json!({"ttl_ms": seconds * 1_000})).await.id());
    }

    fill_gradually(&fillers, DISK_RESERVE + 12 * MIB).await;
    let mut held = join_all((0..16).map(|_| acquire_until_full(&client))).await.concat();
    assert!(held.len() >= 1_000, "the disk was full after only {} grants", held.len());

    // A checkpoint must leave 24 MiB to the log. Below 8 MiB, the log only ends leases.
    for left in [32 * MIB, 6 * MIB] {
        fill_gradually(&fillers, left).await;
        assert_leases_end(&client, &mut held, &mut expiring).await;
    }
    for is_graceful in [true, false] {
        if is_graceful {
            node.stop().await;
        } else {
            node.kill().await;
        }
        fill_gradually(&fillers, 6 * MIB).await;
        node.start_again().await;
        assert_leases_end(&client, &mut held, &mut expiring).await;
    }

    fs::remove_dir_all(&fillers).unwrap();
    let accepted = async || Some(client.acquire("r", json!({})).await).filter(|r| r.status != 507);
    eventually("the node accepts acquires again", accepted).await.is(200);
    node.stop().await;
}
