//! Tests of the adaptive pace, in simulated time. A resource must use nearly all of the provider's
//! real quota with few rejections, even if its configured quotas are wrong. It must not delay
//! traffic that stays below the real quota.
//!
//! *Noise* means rejections that do not depend on the request rate, as from a busy provider. A
//! *cut* is a reduction of the pace. Quotas are `[requests, tokens]` per minute, and times are in
//! seconds. The last two arguments of `run` are the length of the run in minutes and the seed.
//!
//! Run with `--nocapture` to see the metrics.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::cast_possible_truncation)]
#![allow(clippy::float_arithmetic, clippy::disallowed_types, missing_docs)]

mod harness;
mod outage;
mod provider;
mod run;
mod scenario;
mod sweep;

use std::ops::Range;

use harness::group::preset;
use provider::Algorithm::{Bucket, Fixed, Sliding};
use provider::{MINUTE, Provider, RetryAfter};
use ratequeue_limiter::ResourceSpec;
use run::{History, Workload, run, run_with};

/// An open quota: none is configured, so only the pace limits requests.
const OPEN_QUOTA: f64 = f64::INFINITY;
/// Wrongly configured quotas, as multiples of the real quota.
const WRONG_FACTORS: [f64; 3] = [2.0, 10.0, OPEN_QUOTA];

/// A preset whose quotas are `factor` times the provider's.
fn scaled_preset(provider: &Provider, factor: f64) -> ResourceSpec {
    preset(provider.quotas.map(|quota| quota * factor))
}

/// Enough workers to saturate the provider with jobs of 500 tokens. Responses take 0.3 s for an
/// even `seed`, and 3 s for an odd one.
fn saturating(provider: &Provider, seed: u64) -> Workload {
    let per_minute = provider.quotas[0].min(provider.quotas[1] / 500.0);
    Workload::saturating((per_minute as u32 / 4).clamp(20, 500), [0.3, 3.0][seed as usize % 2])
}

/// Providers that send no rate limit headers. Each kind comes with a small, a medium and a large
/// request quota, and with a binding token quota.
fn providers() -> impl Iterator<Item = Provider> {
    let kinds = [
        (Bucket(2.0), RetryAfter::None),
        (Bucket(MINUTE), RetryAfter::None),
        (Bucket(MINUTE), RetryAfter::Exact),
        (Sliding, RetryAfter::None),
        (Sliding, RetryAfter::Exact),
        (Fixed(17.0), RetryAfter::None),
        (Fixed(41.0), RetryAfter::Minute),
    ];
    kinds.into_iter().flat_map(|(algorithm, retry_after)| {
        [[120.0, 1e10], [600.0, 1e10], [2_400.0, 1e10], [5_000.0, 150_000.0]].map(|quotas| {
            Provider::new(algorithm, 0)
                .with(|it| (it.quotas, it.retry_after) = (quotas, retry_after))
        })
    })
}

/// Collects the runs that miss their targets, so that a failure shows all of them.
#[derive(Default)]
struct Misses(Vec<String>);

impl Misses {
    /// Records a miss if, during `minutes`, less than `min_used` percent of the quota was used, or
    /// more than `max_rejected` percent of the requests were rejected.
    fn check_targets(
        &mut self,
        label: &str,
        history: &History,
        minutes: Range<u32>,
        min_used: f64,
        max_rejected: f64,
    ) {
        let actual = (history.used_percent(&minutes), history.rejected_percent(&minutes));
        let line = format!(
            "{label}, minutes {minutes:?}: {:.0} % used, {:.1} % rejected",
            actual.0, actual.1
        );
        println!("{line}");
        if actual.0 < min_used || actual.1 > max_rejected {
            self.0.push(format!("{line}; {:?}", history.accepted_per_minute()));
        }
    }

    fn assert_none(self) {
        assert!(self.0.is_empty(), "missed:\n{}", self.0.join("\n"));
    }
}

fn label(provider: &Provider, factor: f64) -> String {
    let Provider { algorithm, retry_after, quotas, .. } = provider;
    format!("{algorithm:?} {retry_after:?} {quotas:?}, configured x{factor}")
}

#[test]
fn a_correctly_configured_quota_is_used_without_rejections() {
    let mut misses = Misses::default();
    for (seed, provider) in (0..).zip(providers()) {
        for has_headers in [false, true] {
            // A bucket that holds two seconds of quota cannot report a meaningful `remaining` per
            // minute.
            let has_headers = has_headers && provider.algorithm != Bucket(2.0);
            let provider = provider.clone().with(|it| it.has_headers = has_headers);
            let (spec, workload) = (scaled_preset(&provider, 1.0), saturating(&provider, seed));
            let history = run(&spec, provider.clone(), workload, 8, seed);
            misses.check_targets(&label(&provider, 1.0), &history, 2..8, 90.0, 1.0);
            assert_eq!(history.failed_jobs(), 0, "{provider:?}");
        }
    }
    misses.assert_none();
}

#[test]
fn large_loads_use_the_quota_too() {
    let mut misses = Misses::default();
    for (algorithm, has_headers) in [(Bucket(MINUTE), true), (Sliding, true), (Sliding, false)] {
        for tpm in [500_000.0, 1_100_000.0] {
            let provider = Provider::new(algorithm, 0)
                .with(|it| (it.quotas, it.has_headers) = ([500.0, tpm], has_headers));
            let workload = Workload { tokens: |_| 30_000.0, ..Workload::saturating(20, 14.0) };
            let history = run(&scaled_preset(&provider, 1.0), provider.clone(), workload, 30, 0);
            misses.check_targets(&label(&provider, 1.0), &history, 2..30, 90.0, 1.0);
        }
    }
    misses.assert_none();
}

#[test]
fn the_pace_follows_the_quota_in_the_headers_up_and_down() {
    let mut misses = Misses::default();
    for (seed, provider) in (0..).zip(providers().filter(|it| it.algorithm != Bucket(2.0))) {
        for factor in [2.0, 0.5] {
            let quota_change = (6.0 * MINUTE, factor);
            let provider = provider
                .clone()
                .with(|it| (it.has_headers, it.quota_change) = (true, quota_change));
            let (spec, workload) =
                (scaled_preset(&provider, OPEN_QUOTA), saturating(&provider, seed));
            let history = run(&spec, provider.clone(), workload, 12, seed);
            let label = format!("{}, then x{factor}", label(&provider, OPEN_QUOTA));
            misses.check_targets(&label, &history, 2..6, 90.0, 1.0);
            // A window that was filled under the old quota stays full for a while.
            let from = if matches!(provider.algorithm, Bucket(_)) { 6 } else { 8 };
            misses.check_targets(&label, &history, from..12, 90.0, 1.0);
            assert_eq!(history.failed_jobs(), 0, "{label}");
        }
    }
    misses.assert_none();
}

/// Asserts that the pace converges on the provider's quota from rejections alone, when the
/// configured quotas are `factor` times too high.
fn assert_rejections_find_the_quota(factor: f64) {
    let mut misses = Misses::default();
    for (seed, provider) in (0..).zip(providers()) {
        // Each kind of provider has four quotas. Adding `seed / 4` makes each quota meet both fast
        // and slow responses.
        let (spec, workload) =
            (scaled_preset(&provider, factor), saturating(&provider, seed + seed / 4));
        let minutes = if provider.quotas[0] == 2_400.0 { 15 } else { 60 };
        let history = run(&spec, provider.clone(), workload, minutes, seed);
        let min_used = if provider.retry_after == RetryAfter::Minute { 75.0 } else { 85.0 };
        misses.check_targets(&label(&provider, factor), &history, 2..8, min_used, 4.0);
        misses.check_targets(&label(&provider, factor), &history, 2..minutes, min_used, 4.0);
    }
    misses.assert_none();
}

#[test]
fn nightly_rejections_find_a_quota_that_is_configured_twice_too_high() {
    assert_rejections_find_the_quota(2.0);
}

#[test]
fn nightly_rejections_find_a_quota_that_is_configured_ten_times_too_high() {
    assert_rejections_find_the_quota(10.0);
}

#[test]
fn rejections_find_a_quota_that_is_not_configured() {
    assert_rejections_find_the_quota(OPEN_QUOTA);
}

/// Without configured quotas or headers, the limiter cannot see whether the provider limits
/// requests or tokens.
#[test]
fn a_small_request_or_token_quota_is_found_despite_a_retry_after_of_a_minute() {
    // Both allow 48 jobs a minute: the first by its tokens, and the second by its requests.
    for quotas in [[500.0, 24_000.0], [48.0, 1e10]] {
        for minutes in [8, 30] {
            let shares = (0..40).map(|seed| {
                let provider = Provider::new(Fixed(1.5 * seed as f64), 0)
                    .with(|it| (it.quotas, it.retry_after) = (quotas, RetryAfter::Minute));
                let spec = scaled_preset(&provider, OPEN_QUOTA);
                let history = run(&spec, provider, Workload::saturating(20, 2.0), minutes, seed);
                assert!(history.rejected_percent(&(2..minutes)) <= 4.0, "{quotas:?}, seed {seed}");
                history.used_percent(&(2..minutes)).round() as u32
            });
            let mut shares: Vec<_> = shares.collect();
            shares.sort_unstable();
            println!("{quotas:?}, {minutes} minutes: {shares:?}");
            // One extra rejection pauses a short run for a sixth of its measured time, so two of
            // the 40 runs may use less than 75 % of the quota. `shares[2]` is the third lowest.
            assert!(shares[2] >= 75, "{quotas:?}, {minutes} minutes: {shares:?}");
        }
    }
}

/// A nearly full token window still accepts small requests, so its rejections look like noise.
#[test]
fn a_small_window_of_tokens_is_found_with_few_rejections() {
    let rejected = (0..60).map(|seed| {
        let provider = Provider::new(Sliding, 0).with(|it| it.quotas = [500.0, 23_000.0]);
        let spec = scaled_preset(&provider, WRONG_FACTORS[seed as usize % 3]);
        run(&spec, provider, Workload::saturating(20, 1.3), 8, seed).rejected_percent(&(2..8))
    });
    let mut rejected: Vec<_> = rejected.collect();
    rejected.sort_by(f64::total_cmp);
    // Only the five worst of the 60 runs may exceed 4 %.
    assert!(rejected[54] <= 4.0, "over five runs exceed 4 % rejections: {rejected:.1?}");
}

#[test]
fn the_pace_adapts_to_a_provider_that_allows_no_burst() {
    let mut misses = Misses::default();
    for (seed, rpm) in [(0, 120), (1, 600)] {
        for factor in [1.0, 2.0, OPEN_QUOTA] {
            let provider = Provider::new(Bucket(0.0), rpm);
            let history = run(
                &scaled_preset(&provider, factor),
                provider.clone(),
                saturating(&provider, seed),
                20,
                seed,
            );
            misses.check_targets(
                &label(&provider, factor),
                &history,
                2..20,
                if factor == 1.0 { 90.0 } else { 75.0 },
                4.0,
            );
        }
    }
    misses.assert_none();
}

#[test]
fn nightly_random_rejections_do_not_throttle() {
    let mut misses = Misses::default();
    for (seed, provider) in (0..).zip(providers().filter(|it| it.retry_after == RetryAfter::None)) {
        for factor in [1.0, WRONG_FACTORS[seed as usize % 3]] {
            let provider = provider.clone().with(|it| it.noise_share = 0.02);
            let (spec, workload) = (scaled_preset(&provider, factor), saturating(&provider, seed));
            let history = run(&spec, provider.clone(), workload, 15, seed);
            // The limit of 6 % rejections is the usual 4 % plus the 2 % of noise.
            misses.check_targets(&label(&provider, factor), &history, 2..15, 85.0, 6.0);
        }
    }
    misses.assert_none();
}

#[test]
fn the_pace_survives_an_outage() {
    let mut misses = Misses::default();
    for (seed, provider) in (0..).zip(providers().filter(|it| it.retry_after == RetryAfter::None)) {
        for factor in [1.0, WRONG_FACTORS[seed as usize % 3]] {
            let provider = provider.clone().with(|it| it.outage = 4.0 * MINUTE..6.0 * MINUTE);
            let (spec, workload) = (scaled_preset(&provider, factor), saturating(&provider, seed));
            let history = run(&spec, provider.clone(), workload, 12, seed);
            misses.check_targets(&label(&provider, factor), &history, 8..12, 85.0, 4.0);
            // By the second minute of the outage, the limiter must have almost stopped sending.
            let requests_in_second_minute = history.within(&(5..6)).count();
            assert!(
                requests_in_second_minute <= 12,
                "{requests_in_second_minute} requests to a provider that is down"
            );
        }
    }
    misses.assert_none();
}

/// At a high rate, many requests are in flight, and streaks of rejections often occur by chance.
#[test]
fn noise_does_not_mask_an_outage_and_costs_little_at_a_high_rate() {
    for (seed, noise_retry_after) in [(0, None), (1, Some(2.0))] {
        let provider = Provider::new(Bucket(MINUTE), 20_000).with(|it| {
            (it.noise_share, it.noise_retry_after, it.outage) =
                (0.2, noise_retry_after, 5.0 * MINUTE..7.0 * MINUTE);
        });
        let (spec, workload) = (scaled_preset(&provider, 1.0), Workload::saturating(100, 2.0));
        let unlimited = run_with(None, provider.clone(), workload.clone(), 5, seed);
        let history = run(&spec, provider, workload, 7, seed);
        // Before the outage, the limiter completes at least 90 % as many jobs as a run without it.
        assert!(
            history.completed_jobs(&(0..5)) >= 0.9 * unlimited.completed_jobs(&(0..5)),
            "{:?}",
            history.accepted_per_minute()
        );
        // By the second minute of the outage, the limiter must have almost stopped sending.
        let requests_in_second_minute = history.within(&(6..7)).count();
        assert!(
            requests_in_second_minute <= 30,
            "{requests_in_second_minute} requests to a provider that is down"
        );
    }
}

/// At 300 s the quota drops to a tenth, so real rejections with a `Retry-After` of a minute appear
/// among the noise. The resource must begin a pause of that length within 30 s.
#[test]
fn noise_does_not_mask_a_long_retry_after() {
    let provider = Provider::new(Fixed(0.0), 600).with(|it| {
        (it.noise_share, it.noise_retry_after, it.retry_after) =
            (0.2, Some(1.0), RetryAfter::Minute);
        it.quota_change = (5.0 * MINUTE, 0.1);
    });
    let history =
        run(&scaled_preset(&provider, 1.0), provider, Workload::saturating(10, 2.0), 7, 0);
    let gaps: Vec<_> =
        history.sent.windows(2).filter(|sent| sent[1].at - sent[0].at > 59.0).collect();
    let paused_at = gaps.first().unwrap()[0].at;
    assert!((300.0..330.0).contains(&paused_at), "paused at {paused_at} s");
}

#[test]
fn the_pace_recovers_from_an_outage_after_a_burst() {
    let mut misses = Misses::default();
    // The workers send their first burst at time 0. The outage lasts from `from` until 180 s.
    for from in [20.0, 60.0, 75.0] {
        let provider = Provider::new(Sliding, 0)
            .with(|it| (it.quotas, it.outage) = ([500.0, 40_000.0], from..180.0));
        let history =
            run(&scaled_preset(&provider, 1.0), provider, Workload::saturating(20, 2.0), 8, 0);
        misses.check_targets(&format!("from {from} s"), &history, 5..8, 88.0, 1.0);
    }
    misses.assert_none();
}

/// The tokens of a rejected request are refunded. If they admitted the next request at once, the
/// provider would reject that too, and jobs would run out of retries.
#[test]
fn the_refund_for_a_rejected_request_does_not_admit_the_next_one() {
    for algorithm in [Bucket(MINUTE), Sliding] {
        let provider = Provider::new(algorithm, 0).with(|it| it.quotas = [5_000.0, 40_000.0]);
        let history =
            run(&scaled_preset(&provider, 2.0), provider, Workload::saturating(20, 2.0), 5, 0);
        assert!(history.failed_jobs() <= 2, "{algorithm:?}: {} jobs failed", history.failed_jobs());
    }
}

/// The headers report a quota of 60 for one minute, and then stop. A minute later, the real quota
/// rises to 600.
#[test]
fn a_limit_that_is_no_longer_reported_does_not_hold_the_pace_down() {
    let provider = Provider::new(Sliding, 60).with(|it| {
        (it.has_headers, it.headers_until, it.quota_change) = (true, MINUTE, (2.0 * MINUTE, 10.0));
    });
    let history = run(&preset([OPEN_QUOTA; 2]), provider, Workload::saturating(50, 1.0), 30, 0);
    let mut misses = Misses::default();
    misses.check_targets("ten times the stated limit", &history, 22..30, 85.0, 4.0);
    misses.assert_none();
}

#[test]
fn a_quota_that_changes_without_headers_is_found_again() {
    let mut misses = Misses::default();
    for algorithm in [Bucket(2.0), Sliding] {
        for factor in [2.0, 0.5] {
            let provider =
                Provider::new(algorithm, 300).with(|it| it.quota_change = (30.0 * MINUTE, factor));
            let history = run(
                &scaled_preset(&provider, OPEN_QUOTA),
                provider.clone(),
                saturating(&provider, 0),
                60,
                0,
            );
            // The quota changes in minute 30. The pace has 12 minutes to rise, or 2 to fall.
            let from = if factor > 1.0 { 42 } else { 32 };
            misses.check_targets(
                &format!("{algorithm:?} then x{factor}"),
                &history,
                from..60,
                85.0,
                4.0,
            );
        }
    }
    misses.assert_none();
}

/// The arrival times of eight bursts, 70 seconds apart. Each has 528 jobs, 88 % of a quota of 600.
fn bursts(from: f64) -> Vec<f64> {
    (0..8).flat_map(|nth| (0..528).map(move |_| from + 70.0 * f64::from(nth))).collect()
}

#[test]
fn a_workload_below_the_quota_never_waits() {
    // 528 evenly spaced jobs a minute, for ten minutes.
    let steady: Vec<f64> = (0..5_280).map(|nth| f64::from(nth) * MINUTE / 528.0).collect();
    for algorithm in [Bucket(MINUTE), Sliding] {
        for (jobs, has_headers) in
            [(bursts(0.0), false), (bursts(0.0), true), (steady.clone(), true)]
        {
            let provider = Provider::new(algorithm, 600).with(|it| it.has_headers = has_headers);
            let count = jobs.len();
            let history =
                run(&scaled_preset(&provider, 1.0), provider, Workload::of_jobs(jobs), 11, 0);
            assert_eq!(history.sent.len(), count);
            assert!(
                history.sent.iter().all(|sent| sent.is_ok && sent.waited == 0.0),
                "{algorithm:?}"
            );
        }
    }
}

#[test]
fn bursts_start_at_once_when_the_quota_is_learned() {
    for has_headers in [true, false] {
        let provider = Provider::new(Sliding, 600).with(|it| it.has_headers = has_headers);
        // The first jobs teach the limiter the quota. With headers, one response is enough. Without
        // them, it takes a backlog that causes rejections.
        let mut jobs = vec![0.0; if has_headers { 1 } else { 2_000 }];
        jobs.extend(bursts(10.0 * MINUTE));
        let history =
            run(&scaled_preset(&provider, OPEN_QUOTA), provider, Workload::of_jobs(jobs), 20, 0);
        assert_eq!(history.within(&(10..20)).count(), 8 * 528);
        let late = history.within(&(10..20)).filter(|sent| !sent.is_ok || sent.waited > 0.0);
        assert_eq!(late.count(), 0, "headers: {has_headers}");
    }
}

#[test]
fn a_cold_start_ramps_up_gradually() {
    let provider = Provider::new(Bucket(MINUTE), 100_000);
    let jobs = vec![5.0 * MINUTE; 1_000];
    let history =
        run(&scaled_preset(&provider, OPEN_QUOTA), provider, Workload::of_jobs(jobs), 6, 0);
    let sent_by =
        |seconds| history.sent.iter().filter(|sent| sent.at < 5.0 * MINUTE + seconds).count();
    // With open quotas, a new resource admits four requests at once and then one a second. Each
    // success raises that rate.
    assert_eq!(sent_by(0.9), 4);
    assert_eq!(sent_by(15.0), 1_000);
}

#[test]
fn a_rejection_in_a_quiet_hour_does_not_throttle_the_next_busy_one() {
    let mut misses = Misses::default();
    // One job arrives every 10 s until the minute `busy_from`, when 200 workers start.
    for (factor, busy_from) in [(1.0, 31), (1.0, 60), (OPEN_QUOTA, 60)] {
        let outage = 30.0 * MINUTE..30.5 * MINUTE;
        let provider = Provider::new(Bucket(MINUTE), 1_200).with(|it| it.outage = outage);
        let workload = Workload {
            jobs: (0..busy_from * 6).map(|nth| f64::from(nth) * 10.0).collect(),
            workers: vec![f64::from(busy_from) * MINUTE; 200],
            ..Workload::saturating(0, 1.0)
        };
        let history = run(&scaled_preset(&provider, factor), provider, workload, busy_from + 1, 0);
        // Check that the outage did cause rejections.
        assert!(history.rejected_percent(&(30..31)) > 25.0);
        misses.check_targets(&format!("x{factor}"), &history, busy_from..busy_from + 1, 85.0, 4.0);
    }
    misses.assert_none();
}

/// After 20 minutes the size of the jobs changes, so that the other quota becomes binding: the
/// token quota for jobs of 5,000 tokens, and the request quota for jobs of 100.
#[test]
fn the_pace_recovers_when_the_other_limit_becomes_binding() {
    let smaller: fn(f64) -> f64 = |at| if at < 20.0 * MINUTE { 5_000.0 } else { 100.0 };
    let larger: fn(f64) -> f64 = |at| if at < 20.0 * MINUTE { 100.0 } else { 5_000.0 };
    let mut misses = Misses::default();
    for (tokens, mix) in [(smaller, "smaller"), (larger, "larger")] {
        // The configured quotas are open, or 2 and 10 times too high, or 10 and 2 times.
        for quotas in [[OPEN_QUOTA; 2], [1_200.0, 5e6], [6_000.0, 1e6]] {
            let provider = Provider::new(Sliding, 0).with(|it| it.quotas = [600.0, 500_000.0]);
            let workload = Workload { tokens, ..Workload::saturating(50, 1.0) };
            let history = run(&preset(quotas), provider, workload, 35, 0);
            misses.check_targets(&format!("{quotas:?}, {mix} loads"), &history, 24..35, 85.0, 4.0);
        }
    }
    misses.assert_none();
}

#[test]
fn a_preset_admits_no_more_than_its_quota_in_any_minute() {
    // The provider's quota is larger, smaller, or enforced over seconds.
    for (algorithm, rpm) in [(Bucket(MINUTE), 5_000), (Sliding, 250), (Bucket(2.0), 500)] {
        let provider = Provider::new(algorithm, rpm).with(|it| it.noise_share = 0.02);
        let history = run(&preset([500.0, 1e9]), provider, Workload::saturating(900, 1.0), 10, 0);
        let shortest_span =
            history.sent.windows(501).map(|sent| sent[500].at - sent[0].at).reduce(f64::min);
        assert!(
            shortest_span.unwrap() >= MINUTE,
            "{algorithm:?}: 501 requests in {shortest_span:?} s"
        );
    }
}

#[test]
fn a_saturated_resource_grants_evenly_after_its_first_burst() {
    let provider = Provider::new(Bucket(MINUTE), 600);
    let history =
        run(&scaled_preset(&provider, 1.0), provider, Workload::saturating(900, 1.0), 10, 0);
    let sent: Vec<_> = history.within(&(2..10)).collect();
    let longest_gap = sent.windows(2).map(|sent| sent[1].at - sent[0].at).fold(0.0, f64::max);
    assert!(longest_gap < 2.0, "{longest_gap} s without a grant");
}

/// The first requests reach the provider 0.4 s late, because their clients have to connect. The
/// provider's bucket therefore starts to refill later than the limiter's.
#[test]
fn a_small_bucket_tolerates_requests_that_arrive_late() {
    let mut misses = Misses::default();
    for rpm in 2..=40 {
        let provider = Provider::new(Bucket(MINUTE), rpm).with(|it| {
            (it.has_headers, it.reset, it.connects_at) = (true, provider::Reset::Full, 0.4);
        });
        let (spec, label) = (scaled_preset(&provider, OPEN_QUOTA), label(&provider, OPEN_QUOTA));
        let history = run(&spec, provider, Workload::saturating(2, 1.0), 10, rpm.into());
        misses.check_targets(&label, &history, 0..10, 90.0, 0.0);
    }
    misses.assert_none();
}
