//! Random membership changes and bootstraps, run through the real decision functions. The Raft
//! groups are simulated: their voters, live nodes, leaders and joint configurations. No step may
//! reduce fault tolerance more than necessary. At the end of a sequence, all failed nodes recover,
//! and every change must complete.
//!
//! `RATEQUEUE_MEMBERS_SEED` reruns a single sequence, and `RATEQUEUE_MEMBERS_SEQUENCES` sets the
//! number of sequences.
//!
//! ```text
//!   cluster.rs    the simulated cluster: its nodes, its groups and their status reports
//!   changes.rs    membership requests, and the steps that the leaders take
//!   members.rs    sequences of membership changes, and their invariants
//!   bootstrap.rs  sequences of bootstrap attempts with conflicting cluster files
//! ```
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods
)]

mod bootstrap;
mod changes;
pub(super) mod cluster;
mod members;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use rand::SeedableRng;
use rand::rngs::StdRng;

/// The number of sequences per run.
const SEQUENCES: u64 = 2_000;

/// The number of times that each case occurred in a run.
type Coverage = BTreeMap<&'static str, u64>;

/// Runs one random sequence per seed. As a coverage check, each case named in `required_cases` must
/// occur at least once per ten sequences on average. A failure prints `test` as the test filter.
fn run_sequences(test: &str, required_cases: &[&str], run: impl Fn(&mut StdRng, &mut Coverage)) {
    let env_number =
        |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let only_seed = env_number("RATEQUEUE_MEMBERS_SEED");
    let count = env_number("RATEQUEUE_MEMBERS_SEQUENCES").unwrap_or(SEQUENCES);

    let mut coverage = Coverage::new();
    for seed in only_seed.map_or(0..count, |only_seed| only_seed..only_seed + 1) {
        let mut random = StdRng::seed_from_u64(seed);
        let result = catch_unwind(AssertUnwindSafe(|| run(&mut random, &mut coverage)));
        assert!(
            result.is_ok(),
            "to reproduce: RATEQUEUE_MEMBERS_SEED={seed} cargo test -p ratequeue --lib {test}"
        );
    }

    println!("{coverage:?}");
    for case in required_cases {
        let times = coverage.get(case).copied().unwrap_or_default();
        assert!(
            only_seed.is_some() || times * 10 >= count,
            "the case '{case}' occurred only {times} times in {count} sequences"
        );
    }
}
