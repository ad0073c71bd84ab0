//! A one-hour jump of the wall clock has no effect: no lease expires early or late, and no window
//! refills. A jump to another month resets a budget only until the clock is corrected.
//!
//! The node runs under libfaketime, which shifts its wall clock but not its monotonic clock.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::harness::billing::stable_day;
use crate::harness::{ApiResponse, Client, Node, Start, eventually, sleep_until};
use ratequeue_test_clock::{bound, simulate};
use serde_json::json;

/// The lease TTL and the rate window.
const PERIOD: Duration = Duration::from_secs(4);
/// The most by which a wait may end late.
const TOLERANCE: Duration = Duration::from_secs(1);
const HOUR_S: i64 = 3600;

/// Returns the path of libfaketime, preferring its thread-safe variant.
fn libfaketime_path() -> PathBuf {
    let dirs =
        fs::read_dir("/usr/lib").unwrap().map(|entry| entry.unwrap().path().join("faketime"));
    let mut found: Vec<PathBuf> = dirs
        .flat_map(|dir| ["libfaketimeMT.so.1", "libfaketime.so.1"].map(|name| dir.join(name)))
        .filter(|path| path.exists())
        .collect();
    assert!(!found.is_empty(), "libfaketime is missing: run scripts/setup.sh test");
    found.remove(0)
}

/// A node whose wall clock is shifted by the offset in a file.
struct ShiftedNode {
    node: Node,
    offset_file: PathBuf,
}

impl ShiftedNode {
    async fn start() -> Self {
        let start = Start::dev();
        let offset_file = start.test_dir().file("offset", "+0\n");
        let start = start
            .env("LD_PRELOAD", libfaketime_path().to_str().unwrap())
            .env("FAKETIME_TIMESTAMP_FILE", offset_file.to_str().unwrap())
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .env("DONT_FAKE_MONOTONIC", "1")
            .env("FAKETIME_NO_CACHE", "1")
            .env("RATEQUEUE_LOG", "debug");
        Self { node: start.run().await, offset_file }
    }

    /// Shifts the node's wall clock to `seconds` from real time, and waits until the timestamps in
    /// its log are shifted too.
    async fn jump(&self, seconds: i64) {
        write_offset(&self.offset_file, seconds);
        eventually("the node's wall clock has jumped", || async {
            // Make the node log a line.
            self.node.client.get("/readyz").await.is(200);
            self.node.client.acquire("log", json!({})).await;
            // A tolerance of ten minutes is enough to tell offsets apart that differ by an hour.
            let error_s = (last_log_time(&self.node.stderr()) - now_s() - seconds).abs();
            (error_s < 600).then_some(())
        })
        .await;
    }
}

/// Replaces the offset file atomically, because the node rereads it whenever it reads the clock.
fn write_offset(file: &Path, seconds: i64) {
    let new = file.with_extension("new");
    fs::write(&new, format!("{seconds:+}\n")).unwrap();
    fs::rename(new, file).unwrap();
}

fn now_s() -> i64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    i64::try_from(now.as_secs()).unwrap()
}

/// Returns the timestamp of a log's last line, in Unix seconds.
fn last_log_time(log: &str) -> i64 {
    let times = log.lines().rev().filter_map(|line| log_time(line.split_whitespace().next()?));
    times.into_iter().next().expect("the log has a line with a timestamp")
}

/// Parses a timestamp such as `2026-01-31T23:59:59.123456Z` into Unix seconds.
fn log_time(text: &str) -> Option<i64> {
    let (date, time) = text.strip_suffix('Z')?.split_once('T')?;
    let date: Vec<i64> = date.split('-').map(|part| part.parse().ok()).collect::<Option<_>>()?;
    let time: Vec<i64> =
        time.split('.').next()?.split(':').map(|part| part.parse().ok()).collect::<Option<_>>()?;
    let ([year, month, day], [hours, minutes, seconds]) =
        (date[..].try_into().ok()?, time[..].try_into().ok()?);
    // Count the days since 1970-01-01, as in Howard Hinnant's `days_from_civil`. Years begin in
    // March, so that a leap day is the last day of its year.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let days: i64 =
        365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day - 719_469;
    Some(((days * 24 + hours) * 60 + minutes) * 60 + seconds)
}

#[test]
fn parses_log_timestamps() {
    assert_eq!(log_time("1970-01-01T00:00:01.5Z"), Some(1));
    assert_eq!(log_time("2024-02-29T12:00:00.000000Z"), Some(1_709_208_000));
    assert_eq!(log_time("2000-03-01T00:00:00Z"), Some(951_868_800));
}

/// Creates `lease` for leases that expire, `wait` for waiters, and the rate-limited `window` and
/// `bucket`, which refill after [`PERIOD`].
async fn create_resources(client: &Client) {
    let period_ms = u64::try_from(PERIOD.as_millis()).unwrap();
    client.create("lease", json!({"slots": {"kind": "concurrency", "quota": 3}})).await;
    client.create("wait", json!({"slots": {"kind": "concurrency", "quota": 1}})).await;
    client
        .create("window", json!({"rpm": {"kind": "rate", "quota": 5, "window_ms": period_ms}}))
        .await;
    let bucket =
        json!({"kind": "rate", "algorithm": "token_bucket", "quota": 1, "window_ms": period_ms});
    client.create("bucket", json!({"rpm": bucket})).await;
}

fn duration_field(response: &ApiResponse, field: &str) -> Duration {
    Duration::from_millis(response.u64(field))
}

/// Starts leases, waiters and rate windows, shifts the clock, and asserts that each ends on time.
/// `jumps` are the successive offsets from real time, in seconds.
async fn assert_jumps_have_no_effect(jumps: [i64; 2]) {
    let shifted = ShiftedNode::start().await;
    let client = &shifted.node.client;
    create_resources(client).await;
    let start = Instant::now();
    let ttl = json!({"ttl_ms": 4000});
    let expiring = client.granted("lease", ttl.clone()).await;
    let long_lease = client.granted("lease", json!({"ttl_ms": 900_000})).await;
    // Exhaust the other three resources, so that the acquires below must wait.
    client.granted("window", json!({"load": 5})).await;
    client.granted("bucket", json!({})).await;
    client.granted("wait", json!({"ttl_ms": 900_000})).await;
    let long_waiter = client.waiting("wait", json!({"wait_ms": 60_000})).await;
    let short_waiter = {
        let client = client.clone();
        tokio::spawn(async move { client.acquire("wait", json!({"wait_ms": 4000})).await })
    };
    let rate_waiters = ["window", "bucket"].map(|name| {
        let client = client.clone();
        tokio::spawn(async move {
            (client.granted(name, json!({"wait_ms": 60_000})).await, Instant::now())
        })
    });
    let mut reads_before_expiry = 0;
    for jump in jumps {
        shifted.jump(jump).await;
        if start.elapsed() < PERIOD {
            let lease = client.lease(&expiring.id()).await;
            // Check again, because the TTL may have ended during the read.
            if start.elapsed() < PERIOD {
                reads_before_expiry += 1;
                assert_eq!(lease.str("state"), "held", "the lease expired early");
                assert!(duration_field(&lease, "expires_in_ms") <= PERIOD);
            }
        }
        assert_eq!(client.lease(&long_lease.id()).await.str("state"), "held");
        assert_eq!(client.lease(&long_waiter.id()).await.str("state"), "waiting");
    }
    assert!(
        reads_before_expiry > 0,
        "the machine was too slow to read the lease before its TTL ended"
    );

    for task in rate_waiters {
        let (granted, at) = task.await.unwrap();
        assert!(at - start >= PERIOD, "a rate limit refilled early: {:?}", at - start);
        assert!(
            at - start < bound(PERIOD + TOLERANCE),
            "a rate limit refilled late: {:?}",
            at - start
        );
        assert!(duration_field(&granted, "waited_ms") < bound(PERIOD + TOLERANCE));
    }
    short_waiter.await.unwrap().problem(429, "wait-timeout");
    assert!(start.elapsed() >= PERIOD);
    let path = format!("/v1/leases/{}", expiring.id());
    eventually("the lease expires", || async {
        (client.get(&path).await.str("state") == "expired").then_some(())
    })
    .await;
    assert!(start.elapsed() < bound(PERIOD + TOLERANCE));
    sleep_until(start + PERIOD).await;
    assert_eq!(client.lease(&long_lease.id()).await.str("state"), "held");
    // The long lease has lost less than a minute of its TTL.
    assert!(client.lease(&long_lease.id()).await.u64("expires_in_ms") > 900_000 - 60_000);
    client.release(&expiring.id()).await.problem(410, "lease-expired");
}

#[tokio::test]
async fn slow_a_forward_jump_of_the_wall_clock_has_no_effect() {
    simulate!();
    assert_jumps_have_no_effect([HOUR_S, 2 * HOUR_S]).await;
}

#[tokio::test]
async fn slow_a_backward_jump_of_the_wall_clock_has_no_effect() {
    simulate!();
    assert_jumps_have_no_effect([-HOUR_S, -2 * HOUR_S]).await;
}

/// The wall clock jumps while the node is down.
#[tokio::test]
async fn slow_a_restart_after_a_clock_jump_expires_nothing() {
    simulate!();
    let mut shifted = ShiftedNode::start().await;
    let client = shifted.node.client.clone();
    create_resources(&client).await;
    let long_lease = client.granted("lease", json!({"ttl_ms": 900_000})).await;
    for jump in [HOUR_S, -HOUR_S] {
        shifted.node.kill().await;
        write_offset(&shifted.offset_file, jump);
        shifted.node.start_again().await;
        shifted.jump(jump).await;
        let lease = client.lease(&long_lease.id()).await;
        assert_eq!(lease.str("state"), "held");
        assert!(
            (900_000 - 60_000..=900_000).contains(&lease.u64("expires_in_ms")),
            "{}",
            lease.text
        );
    }
}

#[tokio::test]
async fn slow_monthly_spend_returns_after_a_start_with_a_wrong_clock() {
    simulate!();
    stable_day().await;
    let mut shifted = ShiftedNode::start().await;
    let client = shifted.node.client.clone();
    let cap = json!({"kind": "rate", "quota": 10_000_000, "period": "month", "cost": "spend"});
    let template = json!({"match": "tenant:*", "limits": {"cap": cap}});
    client.put("/v1/templates/tenants", template).await.is(201);
    let is_dated = async || {
        let usage = client.get("/v1/resources/tenant:acme/usage").await;
        (usage.body["resets_in_ms"]["cap"].as_u64() > Some(1_000)).then_some(())
    };
    client.granted("tenant:acme", json!({"load": {"spend": 10_000_000}})).await;
    eventually("the month has begun", is_dated).await;

    for (days, used) in [(40, 0), (0, 10_000_000)] {
        shifted.node.kill().await;
        write_offset(&shifted.offset_file, days * 24 * HOUR_S);
        shifted.node.start_again().await;
        let follows = async || (client.cap_used("tenant:acme").await == used).then_some(());
        eventually("the budget follows the clock", follows).await;
    }
}
