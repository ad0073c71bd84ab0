//! Model-based tests. They apply random commands to the limiter (the *core*) and to a naive model,
//! compare the results, and check every invariant after every step.
//!
//! `RATEQUEUE_MODEL_SEQUENCES` (10,000), `RATEQUEUE_MODEL_COMMANDS` (80) and `RATEQUEUE_MODEL_SEED`
//! (1) configure the run. A failure prints its seed, and its steps after shrinking.
//!
//! ```text
//!   steps/      random steps, described independently of the state
//!   naive/      the model: the expected outcome of each command
//!   run.rs      applies the steps to the model and to the core, and compares them
//!   compare.rs  the comparison of outcomes and events
//!   state.rs    the state's invariants and views
//!   billing.rs  bills, budgets and daily usage
//!   history/    invariants of the event history, independent of the model
//!   adaptive/   adaptive resources and the lanes of feature level 5, which are checked against
//!               bounds instead of the model
//!   kinds.rs    the cases that a long run must cover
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

mod adaptive;
mod billing;
mod compare;
mod history;
mod kinds;
mod naive;
mod run;
mod state;
mod steps;
#[path = "../twins/mod.rs"]
mod twins;

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use kinds::{BILLING_KINDS, KINDS, Tally};
use run::run;
use steps::Step;

/// Runs a sequence of steps, and returns how often each kind of case occurred.
type Check<'a> = &'a dyn Fn(&[Step]) -> Result<Tally, String>;

/// Runs a sequence of steps, and converts a panic into an error so that it can be shrunk too.
fn run_catching_panics(steps: &[Step], check: Check<'_>) -> Result<Tally, String> {
    catch_unwind(AssertUnwindSafe(|| check(steps))).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        Err(format!(
            "panic: {}",
            text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string))
                .unwrap_or_default()
        ))
    })
}

/// Shrinks a failing sequence: removes steps and commands for as long as it still fails.
fn shrink(mut steps: Vec<Step>, check: Check<'_>) -> Vec<Step> {
    loop {
        let before = steps.iter().map(|step| 1 + step.commands.len()).sum::<usize>();
        let mut at = 0;
        while at < steps.len() {
            let mut shorter = steps.clone();
            shorter.remove(at);
            if run_catching_panics(&shorter, check).is_err() { steps = shorter } else { at += 1 }
        }

        for at in 0..steps.len() {
            let mut command = 0;
            while command < steps[at].commands.len() {
                let mut shorter = steps.clone();
                shorter[at].commands.remove(command);
                if run_catching_panics(&shorter, check).is_err() {
                    steps = shorter
                } else {
                    command += 1
                }
            }
        }

        if steps.iter().map(|step| 1 + step.commands.len()).sum::<usize>() == before {
            return steps;
        }
    }
}

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// Returns true for the tenth of the seeds that also run with twins: copies of the state that are
/// continually rebuilt and checkpointed, and must stay equal to it. They are slow.
fn with_twins(seed: u64) -> bool {
    seed % 20 < 2
}

/// Shrinks a failing sequence, and panics with its steps and the command that reproduces it.
fn report_failure(error: &str, steps: Vec<Step>, check: Check<'_>, seed: u64, commands: usize) {
    let shrunk = shrink(steps, check);
    let error = run_catching_panics(&shrunk, check).err().unwrap_or(error.to_owned());
    let list: Vec<_> = shrunk.iter().map(|step| format!("  {step:?}")).collect();
    let variables = format!(
        "RATEQUEUE_MODEL_SEED={seed} RATEQUEUE_MODEL_SEQUENCES=1 RATEQUEUE_MODEL_COMMANDS={commands}"
    );
    panic!(
        "{error}\n{}\nagain: {variables} cargo test -p ratequeue-limiter --test model",
        list.join("\n")
    );
}

/// Runs the sequence of each seed. A run of at least 500 sequences must also cover each of `kinds`,
/// on average once per 500 sequences.
fn check_sequences(
    seeds: impl Iterator<Item = u64>,
    steps_of: impl Fn(u64, usize) -> Vec<Step>,
    check: impl Fn(&[Step], u64) -> Result<Tally, String>,
    kinds: &[&str],
) {
    let commands = usize::try_from(env_number("RATEQUEUE_MODEL_COMMANDS", 80)).unwrap();
    let (mut total, mut count) = (Tally::new(), 0);

    for seed in seeds {
        let (steps, check) = (steps_of(seed, commands), |steps: &[Step]| check(steps, seed));
        match run_catching_panics(&steps, &check) {
            Ok(tally) => {
                tally.into_iter().for_each(|(kind, n)| *total.entry(kind).or_default() += n)
            }
            Err(error) => report_failure(&error, steps, &check, seed, commands),
        }
        count += 1;
    }

    println!("{total:?}");
    // Check the coverage: the run proves little unless each case occurred.
    for kind in kinds.iter().filter(|_| count >= 500) {
        let seen = total.get(kind).copied().unwrap_or(0);
        assert!(
            seen * 500 >= count,
            "a case occurred only {seen} times in {count} sequences: {kind}"
        );
    }
}

/// Returns the seeds for a test that runs `1 / divisor` of the configured number of sequences,
/// rounded up.
fn seeds(divisor: u64) -> Range<u64> {
    let first = env_number("RATEQUEUE_MODEL_SEED", 1);
    first..first + env_number("RATEQUEUE_MODEL_SEQUENCES", 10_000).div_ceil(divisor)
}

/// Runs every second sequence, starting with the first (`from` is 0) or the second (1), so that two
/// tests share the work.
fn check_against_the_model(from: usize) {
    let check = |steps: &[Step], seed| {
        run(steps, steps::level(seed), with_twins(seed)).map(|(tally, _)| tally)
    };
    check_sequences(seeds(1).skip(from).step_by(2), steps::steps, check, &KINDS);
}

#[test]
fn nightly_random_commands_agree_with_the_model_on_odd_seeds() {
    check_against_the_model(0);
}

#[test]
fn random_commands_agree_with_the_model_on_even_seeds() {
    check_against_the_model(1);
}

#[test]
fn billing_and_early_rejection_agree_with_the_model() {
    let check = |steps: &[Step], seed| {
        run(steps, ratequeue_limiter::LEVEL_MAX, with_twins(seed)).map(|(tally, _)| tally)
    };
    check_sequences(seeds(20), steps::billing_steps, check, BILLING_KINDS);
}

/// A group stays at the level of the previous release until all its nodes are upgraded.
#[test]
fn billing_agrees_with_the_model_at_the_previous_level() {
    let level = ratequeue_limiter::LEVEL_SERVED_MIN;
    let check = |steps: &[Step], seed| run(steps, level, with_twins(seed)).map(|(tally, _)| tally);
    let steps = |seed, commands| steps::billing_steps_at(level, seed, commands);
    check_sequences(seeds(40), steps, check, &[]);
}

#[test]
fn billing_agrees_with_the_model_under_lanes_and_paces() {
    let check = |steps: &[Step], seed| adaptive::run(steps, with_twins(seed));
    check_sequences(seeds(20), steps::tenant_steps, check, &adaptive::tenants::KINDS);
}

#[test]
fn early_rejection_agrees_with_the_outcome_of_waiting() {
    let check = |steps: &[Step], seed| adaptive::run(steps, with_twins(seed));
    check_sequences(seeds(20), steps::fail_fast_steps, check, &adaptive::early_rejection::KINDS);
}

/// Regression seeds for rare cases with lane reserves, which only longer runs have reached.
#[test]
fn regression_seeds_with_lane_reserves_pass() {
    adaptive::run(&steps::tenant_steps(7369, 80), false).unwrap();
    adaptive::run(&steps::fail_fast_steps(5318, 80), false).unwrap();
}

#[test]
fn nightly_adaptive_resources_admit_neither_too_much_nor_too_little() {
    let check = |steps: &[Step], seed| adaptive::run(steps, with_twins(seed));
    check_sequences(seeds(8), steps::adaptive_steps, check, &adaptive::KINDS);
}

#[test]
fn nightly_lanes_stay_within_their_bounds() {
    let check = |steps: &[Step], seed| adaptive::run(steps, with_twins(seed));
    check_sequences(seeds(4), steps::lane_steps, check, &["deferred", "recharged", "withdrawn"]);
}

#[test]
fn nightly_lanes_in_use_survive_an_upgrade_from_level_4() {
    let check =
        |steps: &[Step], _| adaptive::run_from(ratequeue_limiter::LEVEL_SHARING, steps, true);
    check_sequences(seeds(20), steps::upgrade_steps, check, &["deferred", "withdrawn"]);
}

/// Runs sequences that start at `level` and upgrade to the highest feature level halfway.
fn check_upgrade_from(level: u32) {
    let check = |steps: &[Step], seed| adaptive::run_from(level, steps, with_twins(seed));
    let steps = |seed, commands| steps::pinned_steps(level, seed, commands);
    check_sequences(seeds(20), steps, check, &["deferred", "withdrawn"]);
}

#[test]
fn resources_in_use_survive_an_upgrade_from_level_5() {
    check_upgrade_from(ratequeue_limiter::LEVEL_PACE);
}

#[test]
fn resources_in_use_survive_an_upgrade_from_level_6() {
    check_upgrade_from(ratequeue_limiter::LEVEL_NOISE);
}

/// Replays fixed sequences at levels 1 to 4, and compares the sums of their state digests. The
/// expected sums come from the limiter of commit 082aae7, and for level 4 from release 0.2.0.
#[test]
fn earlier_levels_replay_as_they_did_in_the_last_release() {
    let sums = [1, 2, 3, 4].map(|level| {
        let digests = (1..=300).map(|seed| run(&steps::steps_at(level, seed, 80), level, false));
        digests.map(|result| result.unwrap().1).fold(0, u64::wrapping_add)
    });
    assert_eq!(
        sums,
        [
            6_685_961_706_620_063_012,
            10_057_852_995_905_601_470,
            6_873_271_261_636_370_103,
            4_422_800_144_149_864_511
        ]
    );
}

/// Replays 640 fixed sequences at a feature level, and sums their state digests.
fn sum_of_digests(level: u32) -> u64 {
    let digests = (1..=640)
        .map(|seed| adaptive::digests(level, &steps::pinned_steps(level, seed, 80)).unwrap());
    digests.fold(0, u64::wrapping_add)
}

/// The expected sum of state digests was computed by the rules of release 0.3.0.
#[test]
fn level_5_replays_as_it_did_in_its_release() {
    assert_eq!(sum_of_digests(ratequeue_limiter::LEVEL_PACE), 15_612_752_784_212_427_988);
}

/// The expected sum of state digests was computed by the rules of release 0.4.0.
#[test]
fn level_6_replays_as_it_did_in_its_release() {
    assert_eq!(sum_of_digests(ratequeue_limiter::LEVEL_NOISE), 2_888_818_903_337_653_527);
}

/// The expected sum of state digests was computed by the rules of release 0.5.0.
#[test]
fn level_7_replays_as_it_did_in_its_release() {
    assert_eq!(sum_of_digests(ratequeue_limiter::LEVEL_REGIONS), 17_186_958_073_980_594_214);
}

/// The expected sum of state digests was computed by the rules of release 0.6.0.
#[test]
fn level_8_replays_as_it_did_in_its_release() {
    assert_eq!(sum_of_digests(ratequeue_limiter::LEVEL_REMOVALS), 3_680_918_939_549_489_030);
}

/// The expected sum of state digests was computed by the rules of release 0.7.0.
#[test]
fn level_9_replays_as_it_did_in_its_release() {
    assert_eq!(sum_of_digests(ratequeue_limiter::LEVEL_RECOVERY), 496_422_018_277_420_974);
}

/// The expected sum of state digests was computed by the rules of release 0.8.0.
#[test]
fn level_10_replays_as_it_did_in_its_release() {
    assert_eq!(sum_of_digests(ratequeue_limiter::LEVEL_EDITS), 12_815_303_121_777_590_116);
}
