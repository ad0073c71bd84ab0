//! Tests of the history, from recording through its files to a query.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_api::series::ResourceSeries;
use ratequeue_limiter::{Cost, LimitName, LimitUsage, NamePattern, ResourceName, ResourceUsage};

use super::files::Files;
use super::table::SERIES_MAX;
use super::{RangeQuery, SortBy, Tier};
use crate::telemetry::stats::activities::Activities;
use crate::telemetry::stats::activity::Second;
use crate::telemetry::stats::{Pinned, Stats, shown};

const GROUP: &str = "local";
/// The start of an hour.
const START_S: u64 = 1_800_000_000;
const DAY_S: u64 = 86_400;

fn name(text: &str) -> ResourceName {
    ResourceName::new(text).unwrap()
}

fn limit(name: &str, used: u64, quota: u64) -> LimitUsage {
    LimitUsage {
        name: LimitName::new(name).unwrap(),
        quota,
        capacity: quota,
        used,
        quota_used: used,
        remaining: quota - used,
        cost: Cost::Load,
        window_ms: None,
        pace: None,
        pace_cause: None,
        provider_limit: None,
        debited: 0,
        reserved: 0,
        next_in_ms: None,
        resets_in_ms: None,
    }
}

fn query(tier: Tier, sort: SortBy, names: &[&str]) -> RangeQuery {
    let (names, buckets) =
        (names.iter().copied().map(name).collect(), tier.retention_s / tier.step_s);
    RangeQuery { names, readable: None, sort, max: 10, tier, buckets }
}

/// The history of one process, with a clock that the test sets.
struct Process {
    stats: Stats,
    files: Files,
}

impl Process {
    fn start(data: &Path, start_s: u64) -> Self {
        let stats = Stats { start_s, ..Stats::new(Pinned::default()) };
        Self { stats, files: Files::new(data.join("history")) }
    }

    fn add(&self, name: &ResourceName, second: u64, usage: &ResourceUsage, happened: &Second) {
        self.stats.of(GROUP, |Activities { history, .. }| {
            history.admit(name, None);
            history.add(Some(name), second, usage, Some(happened));
        });
        self.stats.sampled.store(second + 1 - self.stats.start_s, Ordering::Relaxed);
    }

    /// Records a second in which the grants, the queue and the usage of a limit all have this value.
    fn record(&self, resource: &str, second: u64, value: u64) {
        let limits = vec![limit("tpm", value, 1_000)];
        let usage = ResourceUsage { queue_depth: value, limits, ..Default::default() };
        let mut happened = Second::default();
        happened.counts.granted = value;
        self.stats.of(GROUP, |group| group.history.expire(second));
        self.add(&name(resource), second, &usage, &happened);
    }

    fn save(&mut self) {
        self.files.save(&self.stats, &[GROUP.to_owned()], 0).unwrap();
    }

    fn series(&self, tier: Tier) -> ResourceSeries {
        let (query, end) = (query(tier, SortBy::Name, &["r"]), self.stats.range_end(tier));
        self.stats.range(GROUP, &query, end).pop().map(|one| one.series).unwrap_or_default()
    }

    fn granted(&self, tier: Tier) -> Vec<u32> {
        self.series(tier).granted.iter().flatten().copied().collect()
    }
}

fn files(data: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(data.join("history")).unwrap().map(|entry| entry.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

fn assert_matches(process: &Process, tier: Tier, ledger: &BTreeMap<u64, u64>) {
    let (series, end) = (process.series(tier), process.stats.range_end(tier));
    let numbers = end - tier.retention_s / tier.step_s..end;
    for (at, number) in numbers.enumerate() {
        let values = ledger.range(number * tier.step_s..(number + 1) * tier.step_s).map(|it| *it.1);
        let (peak, sum) = (values.clone().max(), values.clone().reduce(|sum, value| sum + value));
        assert_eq!(series.granted[at].map(u64::from), sum, "{tier:?} {at}");
        assert_eq!(series.queue_depth[at].map(u64::from), peak, "{tier:?} {at}");
        assert_eq!(series.quota_used["tpm"][at], peak);
        assert_eq!(series.utilization["tpm"][at], peak.map(|peak| shown(peak) / 1_000.0));
        if tier != Tier::SECONDS {
            assert_eq!(series.recorded_s[at].unwrap_or_default() as usize, values.count());
        }
    }
}

#[test]
fn every_tier_matches_a_ledger_through_gaps_restarts_and_crashes() {
    for seed in 0..4 {
        let (data, mut random) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(seed));
        let (mut now, mut value) = (START_S, 0);
        let mut process = Process::start(data.path(), now);
        let (mut ledger, mut saved) = (BTreeMap::new(), BTreeMap::new());
        for _ in 0..40 {
            for _ in 0..random.random_range(20..500) {
                if random.random_bool(0.1) {
                    value = random.random_range(0..2) * random.random_range(0..1_000);
                }
                process.record("r", now, value);
                ledger.insert(now, value);
                now += 1 + u64::from(random.random_bool(0.02));
            }
            // A process records before it has loaded its files.
            process.files.load(&process.stats, &[GROUP.to_owned()]).unwrap();
            Tier::ALL.into_iter().for_each(|tier| assert_matches(&process, tier, &ledger));
            if random.random_bool(0.7) {
                process.save();
                saved.clone_from(&ledger);
            }
            now += [0, 3, 200, 5_000, 7 * DAY_S][random.random_range(0..5)];
            if random.random_bool(0.5) {
                (process, ledger) = (Process::start(data.path(), now), saved.clone());
            }
        }
    }
}

#[test]
fn a_coarse_bucket_has_the_percentiles_of_all_its_waits_and_only_current_limits() {
    let process = Process::start(Path::new("unused"), START_S);
    for second in 0..20 {
        let names = if second < 15 { ["a", "b"] } else { ["b", "c"] };
        let limits = names.map(|name| limit(name, 20 - second, 100)).into();
        let mut happened = Second::default();
        if second < 10 {
            happened.waits.record(second);
        }
        process.add(
            &name("r"),
            START_S + second,
            &ResourceUsage { limits, ..Default::default() },
            &happened,
        );
    }
    let series = process.series(Tier::TEN_SECONDS);
    assert!(series.wait_p50_ms.ends_with(&[Some(4), None]));
    assert!(series.wait_p99_ms.ends_with(&[Some(9), None]));
    assert!(series.quota_used.keys().eq(["b", "c"]));
    assert!(series.quota_used["b"].ends_with(&[Some(20), Some(10)]));
    assert!(series.quota_used["c"].ends_with(&[None, Some(5)]));
}

#[test]
fn twelve_idle_hours_take_under_two_kilobytes() {
    let data = tempfile::tempdir().unwrap();
    let mut process = Process::start(data.path(), START_S);
    (0..DAY_S / 2).for_each(|second| process.record("r", START_S + second, 0));
    process.save();
    let bytes: usize = files(data.path()).values().map(Vec::len).sum();
    assert!(bytes < 2_000, "{bytes}");
    assert_eq!(process.granted(Tier::TEN_SECONDS), [0; 2_160]);
}

#[test]
fn ever_new_names_expire_from_memory_and_disk() {
    let data = tempfile::tempdir().unwrap();
    let mut process = Process::start(data.path(), START_S);
    for day in 0..80 {
        process.record(&format!("r{day}"), START_S + day * DAY_S, 1);
        process.stats.of(GROUP, |group| group.remove(&name(&format!("r{day}"))));
        process.save();
    }
    // A page of hours covers five days.
    let kept = process.stats.of(GROUP, |group| group.history.series.len());
    assert!((31..=36).contains(&kept), "{kept}");
    assert_eq!(files(data.path()).len(), 7 + 2 + 1 + 1);
}

#[test]
fn a_corrupt_file_costs_only_its_own_page() {
    let data = tempfile::tempdir().unwrap();
    let mut process = Process::start(data.path(), START_S);
    process.record("r", START_S, 3);
    process.record("r", START_S + 200, 4);
    process.save();
    let path = data.path().join(format!("history/local.1.{}", START_S / 120));
    let intact = fs::read(&path).unwrap();
    // One entry `r` without a template, one chunk with its page and the limit `tpm`, and one run.
    let golden =
        b"\x01\x01\x01r\0\x01\xc0\xc3\x93\x07\x01\x03tpm\x09\0\x01\x31\x03\x01\x03\x03\x03\x03";
    assert_eq!(&intact[8..], golden);

    let granted = |bytes: &[u8]| {
        fs::write(&path, bytes).unwrap();
        let mut process = Process::start(data.path(), START_S + 300);
        process.files.load(&process.stats, &[GROUP.to_owned()]).unwrap();
        assert_eq!(process.granted(Tier::HOURS), [7]);
        process.granted(Tier::SECONDS)
    };
    assert_eq!(granted(&intact), [3, 4]);
    for at in 0..intact.len() {
        let mut flipped = intact.clone();
        flipped[at] ^= 1 << (at % 8);
        assert_eq!([granted(&flipped), granted(&intact[..at])], [[4], [4]], "byte {at}");
    }
}

#[test]
fn the_files_yield_to_the_disk_reserve_and_return_afterwards() {
    let data = tempfile::tempdir().unwrap();
    let mut process = Process::start(data.path(), START_S);
    (0..500).for_each(|second| process.record("r", START_S + second, second));
    process.save();
    let before = files(data.path());
    let error = process.files.save(&process.stats, &[GROUP.to_owned()], u64::MAX).unwrap_err();
    assert_eq!((error.kind(), files(data.path()).len()), (std::io::ErrorKind::StorageFull, 0));
    process.save();
    assert_eq!(files(data.path()), before);
}

#[test]
fn a_clock_that_was_set_back_does_not_double_the_seconds() {
    let data = tempfile::tempdir().unwrap();
    for start_s in [START_S + 50, START_S] {
        let mut process = Process::start(data.path(), start_s);
        (0..200).for_each(|second| process.record("r", start_s + second, 5));
        process.save();
        assert_eq!(process.granted(Tier::SECONDS), [5; 200]);
    }
}

#[test]
fn a_start_with_a_clock_that_is_behind_keeps_the_later_pages() {
    let data = tempfile::tempdir().unwrap();
    for start_s in [START_S, START_S - 400 * DAY_S] {
        let mut process = Process::start(data.path(), start_s);
        process.record("r", start_s, 5);
        process.save();
    }
    let mut corrected = Process::start(data.path(), START_S + 60);
    corrected.save();
    corrected.record("r", START_S + 60, 2);
    assert_eq!(corrected.granted(Tier::HOURS).iter().sum::<u32>(), 7);
    assert_eq!(files(data.path()).len(), Tier::ALL.len());
}

#[test]
fn long_ranges_sort_by_the_whole_range_and_include_deleted_resources() {
    let process = Process::start(Path::new("unused"), START_S);
    for (resource, second, value) in
        [("gone", 0, 7), ("night", 0, 90), ("night", 9_000, 0), ("day", 9_000, 5)]
    {
        process.record(resource, START_S + second, value);
    }
    process.stats.of(GROUP, |group| group.remove(&name("gone")));
    let names = |query: &RangeQuery| -> Vec<String> {
        let ranked = process.stats.range(GROUP, query, process.stats.range_end(query.tier));
        ranked.iter().map(|one| one.name.to_string()).collect()
    };
    for sort in [SortBy::QueueDepth, SortBy::Granted, SortBy::Utilization] {
        assert_eq!(names(&query(Tier::TEN_SECONDS, sort, &[])), ["day", "night"]);
        let mut long = query(Tier::FIVE_MINUTES, sort, &[]);
        assert_eq!(names(&long), ["night", "gone", "day"]);
        long.readable = Some(vec![NamePattern::new("d*").unwrap()]);
        assert_eq!(names(&long), ["day"]);
    }
}

#[test]
fn a_crowd_of_instances_displaces_no_named_resource_and_no_small_template() {
    let mut group = Activities::default();
    let mut quiet: BTreeSet<_> = (0..SERIES_MAX).map(|n| name(&format!("named{n}"))).collect();
    quiet.iter().for_each(|name| group.add(name, None, 0));
    group.add(&name("model:a"), NamePattern::new("model:*").ok().as_ref(), 0);
    quiet.insert(name("model:a"));
    let users = NamePattern::new("a*").unwrap();
    for n in 0..30_000 {
        let (user, second) = (name(&format!("a{n}")), n / 1_000 * 600);
        group.add(&user, Some(&users), second);
        group.busy(&user, second);
        group.maintain_history(second, START_S);
    }
    assert!(quiet.iter().all(|name| group.history.contains(name)));
    assert!(group.history.contains(&name("a29000")), "the busiest instance has a series");
    assert_eq!(group.history.series.len(), 2 * SERIES_MAX);
}

#[test]
fn new_resources_do_not_erase_last_nights_batch_even_after_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let mut process = Process::start(data.path(), START_S);
    (0..24).for_each(|step| process.record("r", START_S + step * 300, step));
    process.save();
    let mut process = Process::start(data.path(), START_S + DAY_S / 2);
    process.save();
    process.stats.of(GROUP, |group| {
        for second in [600, 1_200, 1_800] {
            for new in (0..SERIES_MAX).map(|n| name(&format!("a{second}-{n}"))) {
                group.add(&new, None, second);
                group.busy(&new, second);
                group.sample(Some(&new), second, process.stats.start_s, &ResourceUsage::default());
            }
            group.maintain_history(second, process.stats.start_s);
        }
        assert!(group.history.contains(&name("a1800-0")));
    });
    assert_eq!(process.granted(Tier::FIVE_MINUTES), (0..24).collect::<Vec<_>>());
}

#[test]
fn an_evicted_instance_is_idle_in_a_long_range_and_an_outage_is_a_gap() {
    let process = Process::start(Path::new("unused"), START_S);
    process.record("r", START_S + 300, 9);
    for second in (0..900).chain(1_200..1_250) {
        let usage = ResourceUsage::default();
        process.stats.of(GROUP, |group| group.sample(None, second, START_S, &usage));
    }
    process.stats.sampled.store(1_250, Ordering::Relaxed);
    let series = process.series(Tier::FIVE_MINUTES);
    assert!(series.granted.ends_with(&[None, Some(9), Some(0), None, Some(0)]));
    assert!(series.recorded_s.ends_with(&[None, Some(300), Some(300), None, Some(50)]));
    assert!(series.quota_used["tpm"].ends_with(&[Some(9), None, None, None]));
}

#[test]
fn resources_without_a_series_get_one_when_others_are_deleted() {
    let mut group = Activities::default();
    let names: Vec<_> = (0..SERIES_MAX + 500).map(|n| name(&format!("n{n:04}"))).collect();
    for name in &names {
        group.add(name, None, 0);
        group.sample(Some(name), 0, START_S, &ResourceUsage::default());
    }
    names.iter().take(700).for_each(|name| group.remove(name));
    group.maintain_history(10, START_S);
    assert_eq!(group.history.names(), names[700..]);
    group.add(&name("new"), None, 10);
    assert!(group.history.contains(&name("new")));
}

#[test]
fn an_instance_keeps_its_series_through_an_eviction_and_as_an_override() {
    let process = Process::start(Path::new("unused"), START_S);
    let pattern = NamePattern::new("r*").unwrap();
    process.stats.of(GROUP, |group| {
        for (second, template) in [(0, Some(&pattern)), (20, Some(&pattern)), (40, None)] {
            group.remove(&name("r"));
            group.maintain_history(second, START_S);
            group.add(&name("r"), template, second);
            group.count(&name("r"), second, true, |counts| counts.granted += 1);
            group.sample(Some(&name("r")), second, START_S, &ResourceUsage::default());
        }
    });
    process.stats.sampled.store(41, Ordering::Relaxed);
    assert_eq!(process.granted(Tier::SECONDS), [1; 3]);
}

/// Returns random values for `seconds` of a resource with three limits and about 100 grants a second.
fn busy(random: &mut StdRng, seconds: u64) -> (ResourceUsage, Second) {
    let mut about = |mean: u64| random.random_range(mean / 2..mean * 3 / 2);
    let limits = [("rpm", 10_000), ("slots", 500), ("tpm", 20_000_000)];
    let limits = limits.map(|(name, quota)| limit(name, about(quota / 2), quota)).into();
    let usage =
        ResourceUsage { queue_depth: about(300), held: about(250), limits, ..Default::default() };
    let mut happened = Second::default();
    happened.waits.record(about(3_000));
    let counts = &mut happened.counts;
    [counts.granted, counts.released] = [100 * seconds; 2].map(&mut about);
    [counts.expired, counts.timed_out, counts.throttled] = [4 * seconds; 3].map(&mut about);
    [counts.load_reserved, counts.load_used] = [200_000 * seconds; 2].map(&mut about);
    (usage, happened)
}

/// Fills every retained bucket of 1,000 resources, in the data directory `RATEQUEUE_DATA`.
#[test]
#[ignore = "writes the input of scripts/bench/time_series.py"]
fn a_month_of_busy_resources() {
    let data = PathBuf::from(std::env::var_os("RATEQUEUE_DATA").unwrap());
    let (now_s, mut random) = (Stats::new(Pinned::default()).start_s, StdRng::seed_from_u64(1));
    let mut process = Process::start(&data, now_s - 36 * DAY_S);
    for resource in (0..SERIES_MAX).map(|n| name(&format!("r{n}"))) {
        let mut second = process.stats.start_s;
        while second < now_s {
            let is_retained = |tier: &Tier| tier.pages(now_s).contains(&tier.page_of(second));
            let step_s = Tier::ALL.into_iter().find(is_retained).unwrap_or(Tier::HOURS).step_s;
            let (usage, happened) = busy(&mut random, step_s);
            process.add(&resource, second, &usage, &happened);
            second += step_s - second % step_s;
        }
        process.stats.of(GROUP, |group| group.history.expire(now_s));
    }
    process.save();
    assert!(files(&data).len() >= 37);
}
