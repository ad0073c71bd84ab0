//! Random membership changes and bootstraps, run through the real decision functions. The groups
//! are simulated: their voters, live nodes, leaders and joint configurations. No step may reduce
//! fault tolerance more than necessary. At the end of a sequence all nodes return, and every change
//! must complete.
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
type Seen = BTreeMap<&'static str, u64>;

/// Runs one random sequence per seed. As a coverage check, each case named in `enough` must occur
/// at least once per ten sequences on average. `test` is the test filter that a failure prints.
fn sequences(test: &str, enough: &[&str], run: impl Fn(&mut StdRng, &mut Seen)) {
    let setting = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let only = setting("RATEQUEUE_MEMBERS_SEED");
    let count = setting("RATEQUEUE_MEMBERS_SEQUENCES").unwrap_or(SEQUENCES);

    let mut seen = Seen::new();
    for seed in only.map_or(0..count, |only| only..only + 1) {
        let mut random = StdRng::seed_from_u64(seed);
        let ran = catch_unwind(AssertUnwindSafe(|| run(&mut random, &mut seen)));
        assert!(
            ran.is_ok(),
            "to reproduce: RATEQUEUE_MEMBERS_SEED={seed} cargo test -p ratequeue --lib {test}"
        );
    }

    println!("{seen:?}");
    for what in enough {
        let times = seen.get(what).copied().unwrap_or_default();
        assert!(
            only.is_some() || times * 10 >= count,
            "the case '{what}' occurred only {times} times in {count} sequences"
        );
    }
}
