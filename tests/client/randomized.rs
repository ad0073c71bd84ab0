//! Randomized tests of the client's retries. Each test case is a random row in the format of
//! `sdk/conformance/rules.json`: a script of replies for each of three fake nodes. The tests check
//! invariants that hold for any script.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use ratequeue_api::client::{Client, ClientError, Report};
use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use super::rules::{Fake, run_acquire, run_rows};

/// Rows per test. They all run concurrently, and each uses up to ten file descriptors.
const ROWS: u64 = 80;
const RETRY_TIMEOUT: Duration = Duration::from_secs(4);

// The replies in a script: a status with a lease state or an error code, or a connection fault.
const HELD: &str = "200 held";
const WAITING: &str = "202 waiting";
const RELEASED: &str = "200 released";
const BUSY: &str = "429 too-many-requests";
const HANG: &str = "hang";
/// Transient failures that guarantee that the request had no effect.
const NO_EFFECT: [&str; 3] = ["503 no-quorum", BUSY, "507 storage-full"];
/// Failures that leave the request's effect unknown. `cut` closes the connection without a
/// response, and `cut-body` in the middle of the body. `made-up` is an unknown error code.
const UNKNOWN_EFFECT: [&str; 7] =
    [HANG, "cut", "reset", "cut-body", "502 html", "503 made-up", "503 unknown-outcome"];

/// Returns one to three random failures. A fake node repeats the last one.
fn failures(dice: &mut StdRng) -> Vec<&'static str> {
    (0..dice.random_range(1..4))
        .map(|_| {
            let kind: &[&str] = if dice.random() { &NO_EFFECT } else { &UNKNOWN_EFFECT };
            *kind.choose(dice).unwrap()
        })
        .collect()
}

fn had_no_effect(replies: &[String]) -> bool {
    replies.iter().all(|reply| NO_EFFECT.contains(&reply.as_str()))
}

/// Generates a row of three nodes. Each node grants, keeps the client waiting forever, hangs, or
/// plays a sequence of failures.
fn random_row(seed: u64) -> Value {
    let mut dice = StdRng::seed_from_u64(seed);
    let mut row = json!({"wait_ms": 100});
    for node in ["a", "b", "c"] {
        let replies = match dice.random_range(0..10) {
            0..3 => vec![HELD],
            3 => vec![WAITING],
            4 => vec![HANG],
            _ => failures(&mut dice),
        };
        row[node] = json!({"acquire": replies});
    }
    row
}

/// Runs the row of this seed, checks the invariants, and returns its outcome: `held`,
/// `unavailable`, `wait-over`, or `refused` after `too-many-requests`.
async fn check_acquire(seed: u64) -> String {
    let row = random_row(seed);
    let (fake, urls) = Fake::start(&row);
    let result = run_acquire(&row, &fake, &urls, RETRY_TIMEOUT).await;
    let (outcome, replies) = (result["outcome"].as_str().unwrap(), fake.replies("acquire"));
    let count = |wanted: &str| replies.iter().filter(|reply| *reply == wanted).count();
    let context = format!("seed {seed}: {row} gave {replies:?} and {result:?}");

    assert!(
        ["held", "unavailable", "wait-over"].contains(&outcome)
            || result["code"] == "too-many-requests" && count(BUSY) > 0,
        "unexpected outcome, although all failures were transient: {context}"
    );
    assert!(outcome != "held" || count(HELD) > 0, "held without a grant: {context}");

    let reports_no_effect = result.get("no_effect") == Some(&json!(true));
    assert!(had_no_effect(&replies) || !reports_no_effect, "wrongly reports no effect: {context}");

    // The client must reach a healthy node, unless another node has queued the request or several
    // attempts have hung. Each hang uses up half of the remaining retry timeout. In an overload,
    // the short wait is over after one.
    let hangs_max = usize::from(count(BUSY) == 0);
    let must_try_all_nodes = count(WAITING) == 0 && count(HANG) <= hangs_max;
    let has_healthy_node = ["a", "b", "c"].iter().any(|node| row[node]["acquire"][0] == HELD);
    assert!(
        outcome == "held" || !must_try_all_nodes || !has_healthy_node,
        "missed a healthy node: {context}"
    );
    outcome.to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acquire_reports_its_true_outcome_for_random_responses() {
    simulate!();
    let outcomes = run_rows((0..ROWS).map(check_acquire)).await;
    assert_eq!(outcomes.iter().collect::<BTreeSet<_>>().len(), 4, "every outcome must occur");
}

/// Sends a release to three nodes, most of which fail. Returns true if its effect is unknown.
async fn check_release(seed: u64) -> bool {
    let mut dice = StdRng::seed_from_u64(seed);
    let mut row = json!({});
    for node in ["a", "b", "c"] {
        let replies = if dice.random_ratio(1, 5) { vec![RELEASED] } else { failures(&mut dice) };
        row[node] = json!({"release": replies});
    }

    let (fake, urls) = Fake::start(&row);
    let client = Client::new(&urls, None, RETRY_TIMEOUT).unwrap();
    let result = client.release_with("g.1", &Report::default()).await;
    let replies = fake.replies("release");
    let context = format!("seed {seed}: {row} gave {replies:?} and {result:?}");

    match result {
        Ok(_) => {
            assert_eq!(replies.last().unwrap(), RELEASED, "Ok, but not released: {context}");
            false
        }
        Err(ClientError::Unavailable(error)) => {
            assert!(
                had_no_effect(&replies) || !error.no_effect,
                "wrongly reports no effect: {context}"
            );
            !error.no_effect
        }
        Err(_) => panic!("a permanent error after only transient failures: {context}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_reports_its_true_outcome_for_random_responses() {
    simulate!();
    let is_unknown = run_rows((0..ROWS).map(check_release)).await;
    assert!(is_unknown.contains(&true) && is_unknown.contains(&false), "every outcome must occur");
}
