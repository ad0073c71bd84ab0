//! Seeded workloads with `max_tokens`, run in simulated time through the proxy's token estimates
//! and the limiter's state machine. The provider either counts only the prompt against its quota,
//! or reserves `max_tokens` too, and the proxy must find out which.
//!
//! Each metric is `(name, value, target)`. A test passes if 95 % of its seeds meet all targets.
#![expect(clippy::cast_possible_truncation, reason = "the simulation rounds small numbers")]

#[path = "../../../../limiter/tests/pace/harness/mod.rs"]
#[expect(dead_code, reason = "the limiter's simulations use the rest")]
mod harness;
mod provider;
mod resource;
mod run;

use harness::dice::Dice;
use harness::seeds::{Target, check_seeds, quantile};
use provider::{Accounting, MINUTE, Provider};
use run::{END, Scenario, Shape};

const SEEDS: u32 = 100;
/// The time in seconds by which the first request of each process has its response.
const WARM_UP: f64 = 20.0;

/// Draws a scenario whose workload asks for `demand` times the quota of tokens.
fn draw(dice: &mut Dice, reserves_max_tokens: bool, demand: f64) -> Scenario {
    let is_azure = dice.flip();
    let accounting = match (reserves_max_tokens, is_azure) {
        (false, _) => Accounting::Prompt,
        (true, false) => Accounting::Larger,
        (true, true) => Accounting::Sum,
    };
    let (prompt, max_tokens) =
        (dice.log_uniform(100.0..4_000.0), dice.pick(&[256.0, 1_024.0, 4_096.0, 16_000.0]));
    let jobs_per_minute = dice.log_uniform(30.0..300.0);
    let tpm = (jobs_per_minute * accounting.charge(prompt, max_tokens)).round();
    let burst_gap = dice.uniform(10.0..MINUTE);
    Scenario {
        provider: Provider::new(is_azure, accounting, dice.flip(), tpm),
        has_quotas: dice.flip(),
        processes: dice.pick(&[1, 1, 4]),
        prompt,
        spread: dice.pick(&[0.02, 0.5]),
        max_tokens,
        latency: dice.log_uniform(0.5..10.0),
        shape: dice.pick(&[Shape::Workers, Shape::Steady, Shape::Bursts(burst_gap)]),
        jobs_per_minute: demand * jobs_per_minute,
        from: WARM_UP,
        seed: dice.seed(),
    }
}

#[test]
fn slow_a_provider_that_counts_only_the_prompt_causes_no_wait() {
    check_seeds("a provider that counts only the prompt", SEEDS, |dice| {
        let demand = dice.uniform(0.1..0.95);
        let scenario = draw(dice, false, demand);
        let unlimited = run::unlimited(&scenario);
        // A preset keeps the last 5 % of a quota free, so skip a scenario that needs them.
        (unlimited.busiest_minute() <= 0.95 * scenario.provider.tpm).then_some(())?;

        let runs = [run::limited(&scenario), unlimited];
        let [wait, unlimited_wait] = runs.each_ref().map(|run| quantile(run.waits(WARM_UP), 0.99));
        // A stalled worker starts no further jobs, so a stall may barely change the p99 wait. It
        // does lower the number of completed jobs.
        let [jobs, unlimited_jobs] =
            runs.map(|run| run.sent.iter().filter(|sent| sent.is_ok).count());
        let metrics = vec![
            ("added p99 wait", wait - unlimited_wait, Target::AtMost(2.0)),
            ("% of the jobs", 100.0 * jobs as f64 / unlimited_jobs as f64, Target::AtLeast(95.0)),
        ];
        Some((scenario, metrics))
    });
}

#[test]
fn nightly_a_provider_that_reserves_max_tokens_is_saturated_with_few_rejections() {
    check_seeds("a provider that reserves max_tokens", SEEDS, |dice| {
        let demand = dice.log_uniform(1.3..3.0);
        let scenario = Scenario { from: 0.0, ..draw(dice, true, demand) };

        let run = run::limited(&scenario);
        let after_two_minutes = || run.sent.iter().filter(|sent| sent.at >= 2.0 * MINUTE);
        let charged: f64 =
            after_two_minutes().filter(|sent| sent.is_ok).map(|sent| sent.charge).sum();
        let used = 100.0 * charged / (scenario.provider.tpm * (END / MINUTE - 2.0));
        let rejected = after_two_minutes().filter(|sent| !sent.is_ok).count() as f64;
        let rejected = 100.0 * rejected / after_two_minutes().count().max(1) as f64;
        let metrics = vec![
            ("% of the quota", used, Target::AtLeast(90.0)),
            ("% rejected", rejected, Target::AtMost(1.0)),
        ];
        Some((scenario, metrics))
    });
}
