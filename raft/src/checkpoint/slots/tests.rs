//! Random sequences of every operation that writes the slots, over a real store and a real log.
//! After every step, at least one slot must verify, and the log must have all entries after it.
//! Every restart must recover the state that results from applying all entries.
//!
//! A group keeps its two newest checkpoints in two *slots*, and overwrites them in turn. A snapshot
//! from the leader is written to a slot too.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod bloat;
mod node;
mod races;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use node::{Disk, Node};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{Command, LogTime, State};

use super::*;
use crate::error::Outdated;

/// The number of sequences per run, and of steps per sequence.
const SEQUENCES: u64 = 2_000;
const STEPS: usize = 16;
/// The number of sequences that share one store.
const SEQUENCES_PER_STORE: u64 = 40;

/// Runs the random sequence for `seed`, and adds the cases that occurred to `coverage`.
fn run_sequence(disk: &Disk, seed: u64, coverage: &mut BTreeMap<&'static str, u64>) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut node = Node::new(disk, seed);
    for _ in 0..STEPS {
        let step = match random.random_range(0..12) {
            0..=3 => {
                node.apply(&mut random);
                "apply"
            }
            4..=6 => {
                node.checkpoint();
                "checkpoint"
            }
            7..=8 => {
                node.receive(&mut random);
                "receive"
            }
            9 => {
                node.kill(&mut random);
                "kill"
            }
            10 => {
                node.restart();
                "restart"
            }
            _ => {
                let free = if node.is_full() { u64::MAX } else { 1_000_000 };
                disk.free.store(free, Ordering::SeqCst);
                "a change of free space"
            }
        };
        node.check(step);
    }

    disk.free.store(u64::MAX, Ordering::SeqCst);
    node.checkpoint();
    node.restart();
    node.check("the end");
    node.log.close().unwrap();
    for (case, n) in node.counts {
        *coverage.entry(case).or_default() += n;
    }
}

/// Runs every second sequence, so that two tests share the work.
fn run_sequences(first_seed: u64) {
    let setting = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let (only_seed, count) = (
        setting("RATEQUEUE_SLOTS_SEED"),
        setting("RATEQUEUE_SLOTS_SEQUENCES").unwrap_or(SEQUENCES),
    );

    let mut coverage = BTreeMap::new();
    let mut disk = Disk::new();
    for seed in (first_seed..count)
        .step_by(2)
        .filter(|seed| only_seed.is_none_or(|only_seed| only_seed == *seed))
    {
        // This test sees only every second seed, so the remainder is 0 or 1 once per store.
        if seed % SEQUENCES_PER_STORE < 2 {
            disk = Disk::new();
        }
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            run_sequence(&disk, seed, &mut coverage)
        }));
        assert!(
            outcome.is_ok(),
            "to reproduce: RATEQUEUE_SLOTS_SEED={seed} cargo test -p ratequeue-raft slots"
        );
    }

    println!("{coverage:?}");
    // The run proves little unless each case occurred at least once per four sequences.
    for case in [
        "applied",
        "checkpoints",
        "deferred by a full disk",
        "killed",
        "aborted",
        "incomplete",
        "installed",
    ] {
        let seen = coverage.get(case).copied().unwrap_or_default();
        assert!(
            only_seed.is_some() || seen * 4 >= count,
            "only {seen} times in {count} sequences: {case}"
        );
    }
}

#[test]
fn nightly_one_slot_stays_intact_with_odd_seeds() {
    run_sequences(1);
}

#[test]
fn slow_one_slot_stays_intact_with_even_seeds() {
    run_sequences(0);
}

/// A snapshot with a feature level that this node does not support must not become a checkpoint.
#[test]
fn a_snapshot_of_a_higher_feature_level_is_rejected() {
    let disk = Disk::new();
    // The node supports feature levels up to 2, and the snapshot has level 3.
    let slots = Slots::new(
        disk.store.clone(),
        GroupName::new("g".to_owned()).unwrap(),
        SlotTable::default(),
        2,
        false,
    );

    let mut state = State::default();
    state.apply(1, LogTime(1), vec![Command::RaiseLevel(3)]);
    let mut incoming = slots.receive().unwrap();
    let records: Vec<_> = state.to_records().collect();

    for (key, record) in &records {
        let (kind, id) = record::stored_key(*key);
        incoming.record(kind, id, &record::encode(record).unwrap()).unwrap();
    }

    let header = Header {
        applied: None,
        membership: Vec::new(),
        records: records.len() as u64,
        digest: incoming.digest(),
        sequence: 0,
        received: true,
    };

    let result = incoming.finish(&header);
    assert!(
        matches!(result, Err(CheckpointError::Outdated(Outdated { level: 3, level_max: 2 }))),
        "{result:?}"
    );
    assert!(slots.newest().is_none());
}

#[test]
fn a_slot_that_fails_a_read_is_reported_and_overwritten_first() {
    let (disk, mut random) = (Disk::new(), StdRng::seed_from_u64(1));
    let mut node = Node::new(&disk, 0);
    for _ in 0..2 {
        node.apply(&mut random);
        node.checkpoint();
    }
    assert!(!node.slots.needs_rewrite(&node.replica, &node.log));

    // Erase the newest slot directly in the store, so that the group still believes it is intact.
    let (lost, older) = (node.slots.newest().unwrap(), node.slots.older());
    drop(disk.store.begin_empty(node.slots.group(), lost.slot, Layout::Shared).unwrap());
    for _ in 0..2 {
        assert!(node.slots.pages(&lost).any(|page| page.is_err()));
    }
    // The slot counts as one error, although two reads have failed.
    assert_eq!(node.slots.read_errors(), 1);
    assert_eq!(node.slots.older(), None, "the log must not be purged");
    assert!(node.slots.needs_rewrite(&node.replica, &node.log));

    node.checkpoint();
    let rewritten = node.slots.newest().unwrap();
    assert_eq!((rewritten.slot, node.slots.older()), (lost.slot, older));
    assert!(node.slots.pages(&rewritten).all(|page| page.is_ok()));
    assert!(!node.slots.needs_rewrite(&node.replica, &node.log));
    node.restart();
}
