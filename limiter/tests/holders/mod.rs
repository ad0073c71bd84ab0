//! Simulates fast grants: real block holders run on replicas of the state, under random faults. All
//! grants are checked against the limits in *true time*, the simulation's own exact clock.
//!
//! A holder sends *reports* to the leader, which open and close its blocks and settle its permits.
//! Reports are delayed, duplicated and lost. Nodes are partitioned and restarted, their clocks
//! drift by up to 500 ppm, and log time (the leader's clock) stops while there is no leader.
//!
//! Random faults rarely coincide with the expiry of a block, so the test also targets that moment.
//! It partitions a holder that has just received a block, and then changes, pauses or saturates the
//! resource. It sends requests to the holder in the block's last microseconds, and after the block
//! has expired.
//!
//! `RATEQUEUE_HOLDERS_RUNS` sets the number of seeds (default 150), and `RATEQUEUE_HOLDERS_SEED`
//! the first seed (default 1).
//!
//! ```text
//!   setup.rs    the limits and the traffic generated from a seed
//!   world.rs    true time, the log and the schedule
//!   nodes.rs    replicas, holders and their faults
//!   clients.rs  acquires, releases and extends
//!   changes.rs  changes to the resource, and their delayed responses
//!   paces.rs    quotas that the provider reports, and the recall of blocks after a pace cut
//!   judge.rs    the check that all grants together stay within the limits
//!   cases.rs    edge cases that no random run reaches
//!   share.rs    the share of fast grants without faults
//! ```

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]
#![allow(clippy::wildcard_enum_match_arm)]
#![allow(clippy::disallowed_methods, reason = "a test may read its own settings")]

mod cases;
mod changes;
mod clients;
mod judge;
mod nodes;
mod paces;
mod setup;
mod share;
mod world;

use std::collections::BTreeMap;

use world::World;

/// The situations that a default run must cover, each at least once per 20 seeds on average.
///
/// - A *held response* is the response to a change, delayed until no holder can use old settings.
/// - An *adoption* turns a permit that is not settled yet into a lease, because its client uses it.
/// - A *write-off* charges the rest of a block whose holder has stopped reporting.
/// - A *cut* is a reduction of the pace.
const SITUATIONS: [&str; 18] = [
    "fast grant",
    "committed grant",
    "grant in a block's last microsecond",
    "grant without the leader",
    "grant during a held response",
    "grant that overtakes a waiter",
    "grant that fills a limit",
    "held response",
    "repeated key",
    "adoption",
    "settle after an adoption",
    "write-off",
    "refunded write-off",
    "usage credited to a settle",
    "restart",
    "delete",
    "cut",
    "block recalled by a cut",
];

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

#[test]
fn holders_stay_within_the_limits_in_true_time() {
    let first = env_number("RATEQUEUE_HOLDERS_SEED", 1);
    let runs = env_number("RATEQUEUE_HOLDERS_RUNS", 150);
    let mut total: BTreeMap<&str, u64> = BTreeMap::new();
    for seed in first..first + runs {
        let Ok(tally) = std::panic::catch_unwind(|| World::new(seed).run()) else {
            panic!(
                "to reproduce: RATEQUEUE_HOLDERS_SEED={seed} RATEQUEUE_HOLDERS_RUNS=1 \
                 cargo test -p ratequeue-limiter --test simulations holders::"
            );
        };
        tally.into_iter().for_each(|(situation, n)| *total.entry(situation).or_default() += n);
    }

    println!("{total:?}");
    for situation in SITUATIONS.iter().filter(|_| runs >= 150) {
        let seen = total.get(situation).copied().unwrap_or(0);
        assert!(seen * 20 >= runs, "covered only {seen} times in {runs} runs: {situation}");
    }
}
