//! Rows of the table of rules that are drawn, and what must hold of any of them.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use ratequeue_api::ReleaseRequest;
use ratequeue_api::client::{Client, ClientError};
use serde_json::{Value, json};

use super::rules::{Fake, call};

/// All of a test are played at once, and each has up to ten descriptors.
const ROWS: u64 = 80;
const PATIENCE: Duration = Duration::from_secs(4);

const HELD: &str = "200 held";
const WAITING: &str = "202 waiting";
const RELEASED: &str = "200 released";
const HANG: &str = "hang";
/// Failures that may pass, after which nothing has happened.
const NO_EFFECT: [&str; 3] = ["503 no-quorum", "429 too-many-requests", "507 storage-full"];
/// Those after which it is not known.
const DOUBT: [&str; 7] =
    [HANG, "cut", "reset", "cut-body", "502 html", "503 made-up", "503 unknown-outcome"];

/// One to three, of which the last stays.
fn failures(dice: &mut StdRng) -> Vec<&'static str> {
    (0..dice.random_range(1..4))
        .map(|_| {
            let kind: &[&str] = if dice.random() { &NO_EFFECT } else { &DOUBT };
            *kind.choose(dice).unwrap()
        })
        .collect()
}

fn had_no_effect(replies: &[String]) -> bool {
    replies.iter().all(|reply| NO_EFFECT.contains(&reply.as_str()))
}

/// Three nodes. Each is well, or fails in one way after another, or has the caller wait for ever.
fn draw(seed: u64) -> Value {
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

/// Plays a row; gives its outcome.
async fn check(seed: u64) -> String {
    let row = draw(seed);
    let (fake, urls) = Fake::start(&row);
    let seen = call(&row, &fake, &urls, PATIENCE).await;
    let (outcome, replies) = (seen["outcome"].as_str().unwrap(), fake.replies("acquire"));
    let count = |wanted: &str| replies.iter().filter(|reply| *reply == wanted).count();
    let story = format!("seed {seed}: {row} gave {replies:?} and {seen:?}");

    assert!(["held", "unavailable", "wait-over"].contains(&outcome), "nothing is final: {story}");
    assert!(outcome != "held" || count(HELD) > 0, "only a grant is a lease: {story}");

    let says_so = seen.get("no_effect") == Some(&json!(true));
    assert!(had_no_effect(&replies) || !says_so, "a doubt stays: {story}");

    // Each hang takes half of the time that is left.
    let is_in_reach = count(WAITING) == 0 && count(HANG) <= 1;
    let one_is_well = ["a", "b", "c"].iter().any(|node| row[node]["acquire"][0] == HELD);
    assert!(outcome == "held" || !is_in_reach || !one_is_well, "one node is enough: {story}");
    outcome.to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acquire_reports_its_true_outcome_for_random_responses() {
    let rows = (0..ROWS).map(|seed| tokio::spawn(check(seed)));
    let outcomes = futures::future::try_join_all(rows).await.unwrap();
    assert_eq!(outcomes.iter().collect::<BTreeSet<_>>().len(), 3, "every outcome has come");
}

/// Releases at three nodes, most of which fail; gives whether it ended in doubt.
async fn check_release(seed: u64) -> bool {
    let mut dice = StdRng::seed_from_u64(seed);
    let mut row = json!({});
    for node in ["a", "b", "c"] {
        let replies = if dice.random_ratio(1, 5) { vec![RELEASED] } else { failures(&mut dice) };
        row[node] = json!({"release": replies});
    }

    let (fake, urls) = Fake::start(&row);
    let client = Client::new(&urls, None, PATIENCE).unwrap();
    let result = client.release("g.1", &ReleaseRequest::default()).await;
    let replies = fake.replies("release");
    let story = format!("seed {seed}: {row} gave {replies:?} and {result:?}");

    match result {
        Ok(_) => {
            assert_eq!(replies.last().unwrap(), RELEASED, "only a node releases: {story}");
            false
        }
        Err(ClientError::Unavailable(error)) => {
            assert!(had_no_effect(&replies) || !error.no_effect, "a doubt stays: {story}");
            !error.no_effect
        }
        Err(_) => panic!("nothing is final: {story}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_reports_its_true_outcome_for_random_responses() {
    let rows = (0..ROWS).map(|seed| tokio::spawn(check_release(seed)));
    let doubts = futures::future::try_join_all(rows).await.unwrap();
    assert!(doubts.contains(&true) && doubts.contains(&false), "every outcome has come");
}
