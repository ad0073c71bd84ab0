//! Rows of the table of rules that are drawn, and what must hold of any of them.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::rules::{Fake, call};

/// All are played at once, and each has up to ten descriptors.
const ROWS: u64 = 80;
const PATIENCE: Duration = Duration::from_secs(4);

const HELD: &str = "200 held";
const WAITING: &str = "202 waiting";
const HANG: &str = "hang";
/// Failures that may pass, after which nothing has happened.
const NO_EFFECT: [&str; 3] = ["503 no-quorum", "429 too-many-requests", "507 storage-full"];
/// Those after which it is not known.
const DOUBT: [&str; 7] =
    [HANG, "cut", "reset", "cut-body", "502 html", "503 made-up", "503 unknown-outcome"];

/// Three nodes. Each is well, or fails in one way after another, or has the caller wait for ever.
fn draw(seed: u64) -> Value {
    let mut dice = StdRng::seed_from_u64(seed);
    let mut row = json!({"wait_ms": 100});
    for node in ["a", "b", "c"] {
        let replies = match dice.random_range(0..10) {
            0..3 => vec![HELD],
            3 => vec![WAITING],
            4 => vec![HANG],
            _ => (0..dice.random_range(1..4))
                .map(|_| {
                    let kind: &[&str] = if dice.random() { &NO_EFFECT } else { &DOUBT };
                    *kind.choose(&mut dice).unwrap()
                })
                .collect(),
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
    let (outcome, replies) = (seen["outcome"].as_str().unwrap(), fake.replies());
    let count = |wanted: &str| replies.iter().filter(|reply| *reply == wanted).count();
    let story = format!("seed {seed}: {row} gave {replies:?} and {seen:?}");

    assert!(["held", "unavailable", "wait-over"].contains(&outcome), "nothing is final: {story}");
    assert!(outcome != "held" || count(HELD) > 0, "only a grant is a lease: {story}");

    let nothing_happened = replies.iter().all(|reply| NO_EFFECT.contains(&reply.as_str()));
    let says_so = seen.get("no_effect") == Some(&json!(true));
    assert!(nothing_happened || !says_so, "a doubt stays: {story}");

    // Each hang takes half of the time that is left.
    let is_in_reach = count(WAITING) == 0 && count(HANG) <= 1;
    let one_is_well = ["a", "b", "c"].iter().any(|node| row[node]["acquire"][0] == HELD);
    assert!(outcome == "held" || !is_in_reach || !one_is_well, "one node is enough: {story}");
    outcome.to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whatever_nodes_reply_the_caller_is_told_the_truth() {
    let rows = (0..ROWS).map(|seed| tokio::spawn(check(seed)));
    let outcomes = futures::future::try_join_all(rows).await.unwrap();
    assert_eq!(outcomes.iter().collect::<BTreeSet<_>>().len(), 3, "every outcome has come");
}
