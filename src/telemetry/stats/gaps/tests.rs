use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use ratequeue_raft::JournalEntry;

use super::*;

fn batch(index: u64, at: Instant, stamp_ms: Option<u64>, entry_source: EntrySource) -> EventBatch {
    let (stamp, what) = (stamp_ms.map(|ms| LogTime(ms * 1_000)), JournalEntry::Events(Vec::new()));
    EventBatch { index, at, stamp, entry_source, what, texts: Default::default() }
}

/// Returns the times of a node whose sampling is up to date.
fn on_time(start: Instant, now: Instant) -> Times {
    Times { start, now, unsampled: (now - start).as_secs() }
}

/// Returns the indexes of the late ones among a follower's entries, which are numbered from 1.
/// Each has its timestamp, or `None` for a new leader, and its arrival in milliseconds.
fn late(caught_up_at: u64, entries: impl IntoIterator<Item = (Option<u64>, u64)>) -> Vec<u64> {
    let (mut gaps, start) = (Gaps::default(), Instant::now());
    gaps.catch_up(caught_up_at);
    let batches = entries.into_iter().zip(1..).map(|((stamp_ms, at_ms), index)| {
        batch(index, start + Duration::from_millis(at_ms), stamp_ms, EntrySource::Follower)
    });
    batches
        .filter(|batch| gaps.observe(batch, on_time(start, batch.at), false) != Arrival::OnTime)
        .map(|it| it.index)
        .collect()
}

#[test]
fn entries_up_to_the_barrier_are_late() {
    assert_eq!(late(2, [(Some(0), 0), (Some(30_000), 1), (Some(30_010), 11)]), [1, 2]);
}

#[test]
fn a_nodes_own_entry_ends_its_lag_only_while_it_leads() {
    let own = batch(1, Instant::now(), Some(0), EntrySource::Leader);
    for leads in [false, true] {
        let mut gaps = Gaps::default();
        // No other node adds this entry to the exported counters.
        assert_eq!(gaps.observe(&own, on_time(own.at, own.at), leads), Arrival::OnTime);
        assert_eq!(gaps.is_behind(), !leads);
    }
}

#[test]
fn a_lag_that_grows_slowly_is_noticed_at_one_second() {
    assert_eq!(late(0, (0..6).map(|n| (Some(n * 100), n * 400))), [5, 6]);
}

#[test]
fn drift_and_the_clock_of_a_new_leader_are_no_lag() {
    assert!(late(0, (0..1_000).map(|hour| (Some(hour * 3_600_000), hour * 3_601_000))).is_empty());
    assert!(late(0, [(Some(0), 0), (None, 60_000), (Some(10), 60_010)]).is_empty());
}

#[test]
fn a_delayed_event_moves_to_the_next_sample_unless_it_belongs_to_a_gap() {
    let (mut gaps, start) = (Gaps { gap_until: 5, ..Gaps::default() }, Instant::now());
    let mut place = |decided, unsampled| {
        let at = start + Duration::from_secs(decided);
        gaps.place(&batch(1, at, Some(0), EntrySource::Leader), Times { start, now: at, unsampled })
    };
    assert_eq!([4, 5, 6].map(|decided| place(decided, 5)), [4, 5, 6]);
    assert_eq!([4, 5, 6].map(|decided| place(decided, 6)), [4, 6, 6]);
}

/// The simulation's step, in milliseconds like all its times.
const STEP: u64 = 10;
const END: u64 = 120_000;
/// The silence after which a leader counts as lost.
const ELECTION: u64 = 300;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Suspension,
    Restart,
    Partition,
    /// The group has no leader.
    Election,
}

/// An entry of the group's log.
#[derive(Debug, Clone, Copy)]
struct Entry {
    /// The true time of its decision.
    decided: u64,
    /// `None` for the first entry of a leader.
    stamp: Option<u64>,
    is_own: bool,
}

/// One node of a group. Its tasks use [`Gaps`] as those of `Stats` do, but run in any order.
struct Node {
    zero: Instant,
    /// The second in which the process started.
    start_s: u64,
    gaps: Gaps,
    unsampled: u64,
    /// The entries that are applied, and those of them that are not counted yet.
    applied: usize,
    journal: Vec<(EventBatch, Entry)>,
    /// The number of entries that a read barrier waits for.
    barrier: Option<usize>,
    /// The last contact with a leader, or as leader with a majority.
    contact: u64,
    /// The true times of the events that count in each second.
    counted: BTreeMap<u64, Vec<u64>>,
}

impl Node {
    fn start(zero: Instant, now: u64, applied: usize) -> Self {
        let (gaps, unsampled, journal, barrier, contact, counted) = Default::default();
        let start_s = now / 1_000;
        let mut node =
            Self { zero, start_s, gaps, unsampled, applied, journal, barrier, contact, counted };
        node.gaps.skip(node.times(now));
        node.gaps.miss_events(node.times(now));
        node
    }

    fn instant(&self, ms: u64) -> Instant {
        self.zero + Duration::from_millis(ms)
    }

    fn times(&self, now: u64) -> Times {
        let (start, unsampled) = (self.instant(self.start_s * 1_000), self.unsampled);
        Times { start, now: self.instant(now), unsampled }
    }

    /// Applies up to `count` entries. Only its own does the node date correctly.
    fn apply(&mut self, log: &[Entry], count: usize, now: u64) {
        for entry in log.iter().skip(self.applied).take(count) {
            self.applied += 1;
            let (at, source) = match entry.is_own {
                true => (entry.decided, EntrySource::Leader),
                false => (now, EntrySource::Follower),
            };
            let index = u64::try_from(self.applied).unwrap_or_default();
            self.journal.push((batch(index, self.instant(at), entry.stamp, source), *entry));
        }
    }

    fn count(&mut self, now: u64, leads: bool) {
        let times = self.times(now);
        for (batch, entry) in std::mem::take(&mut self.journal) {
            match self.gaps.observe(&batch, times, leads) {
                Arrival::OnTime if entry.stamp.is_none() => {}
                Arrival::OnTime => {
                    let second = self.start_s + self.gaps.place(&batch, times);
                    self.counted.entry(second).or_default().push(entry.decided);
                }
                Arrival::Late(_) => self.gaps.miss_events(times),
            }
        }
    }

    fn catch_up(&mut self, committed: usize) {
        if !self.gaps.is_behind() {
            self.barrier = None;
        } else if self.applied >= *self.barrier.get_or_insert(committed) {
            self.gaps.catch_up(u64::try_from(self.applied).unwrap_or_default());
            self.barrier = None;
        }
    }

    /// Returns the second that is due with its events, unless it is a gap.
    fn sample(&mut self, now: u64, leads: bool) -> Option<(u64, Vec<u64>)> {
        let times = Some(self.times(now)).filter(|times| times.now >= times.due())?;
        if times.must_skip(false) {
            self.gaps.skip(times);
            self.unsampled = times.second();
            self.count(now, leads);
            return None;
        }
        self.count(now, leads);
        if now > self.contact + ELECTION {
            self.gaps.fall_behind();
        }
        self.unsampled += 1;
        let second = self.start_s + times.unsampled;
        let events = self.counted.remove(&second).unwrap_or_default();
        (!self.gaps.is_gap(times.unsampled)).then_some((second, events))
    }
}

/// The log and the faults of a run, and the seconds that the node recorded.
#[derive(Default)]
struct Run {
    log: Vec<Entry>,
    faults: Vec<(Fault, Range<u64>)>,
    /// The time at which the node applied each entry.
    arrivals: Vec<u64>,
    recorded: BTreeMap<u64, Vec<u64>>,
}

fn draw_faults(rng: &mut StdRng) -> Vec<(Fault, Range<u64>)> {
    let kinds = [Fault::Suspension, Fault::Restart, Fault::Partition, Fault::Election];
    let (mut faults, mut end) = (Vec::new(), 0);
    while end < END {
        let start = end + rng.random_range(1..1_500) * STEP;
        let longest = if rng.random() { 250 } else { 800 };
        end = start + rng.random_range(1..longest) * STEP;
        faults.extend(kinds.get(rng.random_range(0..kinds.len())).map(|kind| (*kind, start..end)));
    }
    faults
}

fn simulate(seed: u64) -> Run {
    let (mut rng, zero) = (StdRng::seed_from_u64(seed), Instant::now());
    let mut run = Run { faults: draw_faults(&mut rng), ..Run::default() };
    let (mut node, mut log_time) = (Node::start(zero, 0, 0), 0);
    // `None` while the group has no leader.
    let mut is_leader = None;
    for now in (0..END / STEP).map(|step| step * STEP) {
        let current = run.faults.iter().find(|(_, time)| time.contains(&now));
        let (fault, since) = current.map_or((None, 0), |(fault, time)| (Some(*fault), time.start));
        let is_lost = fault.is_some() && is_leader == Some(true);
        if fault == Some(Fault::Election) || (is_lost && now >= since + ELECTION) {
            is_leader = None;
        } else if is_leader.is_none() {
            let is_own = fault.is_none() && node.applied == run.log.len() && rng.random();
            is_leader = Some(is_own);
            run.log.push(Entry { decided: now, stamp: None, is_own });
        } else if !is_lost {
            log_time += STEP;
            let entry =
                Entry { decided: now, stamp: Some(log_time), is_own: is_leader == Some(true) };
            run.log.extend(rng.random_bool(0.2).then_some(entry));
        }

        if fault == Some(Fault::Restart) {
            // It replays its own entries, which are not counted.
            let replayed = run.log.iter().rposition(|entry| entry.is_own).map_or(0, |at| at + 1);
            node = Node::start(zero, now, node.applied.max(replayed));
            is_leader = is_leader.filter(|is_leader| !is_leader);
        }
        if matches!(fault, Some(Fault::Suspension | Fault::Restart)) {
            continue;
        }
        let mut tasks = ["replicate", "count", "catch up", "sample"];
        tasks.shuffle(&mut rng);
        for task in tasks {
            let leads = is_leader == Some(true) && now <= node.contact + ELECTION;
            match task {
                "replicate" if fault.is_none() && rng.random() => {
                    node.contact = now;
                    node.apply(&run.log, rng.random_range(1..50), now);
                }
                // What was committed before an election still arrives.
                "replicate" if fault == Some(Fault::Election) => node.apply(&run.log, 50, now),
                "count" if rng.random_bool(0.2) => node.count(now, leads),
                "catch up" if fault.is_none() => node.catch_up(run.log.len()),
                "sample" => run.recorded.extend(node.sample(now, leads)),
                _ => {}
            }
        }
        run.arrivals.resize(node.applied, now);
    }
    run
}

#[test]
fn a_second_is_recorded_with_its_own_events_or_is_a_gap() {
    for seed in 0..200 {
        let Run { log, faults, arrivals, recorded } = simulate(seed);
        let counted: BTreeSet<_> = recorded.values().flatten().collect();
        for second in 0..END / 1_000 - 2 {
            let (begin, end) = (second * 1_000, (second + 1) * 1_000);
            let is_near = |time: &Range<u64>| time.start < end + 500 && begin < time.end + 2_500;
            let near: Vec<_> = faults.iter().filter(|(_, time)| is_near(time)).collect();
            let context = format!("seed {seed}, second {second}, near {near:?}");
            let Some(events) = recorded.get(&second) else {
                assert!(second == 0 || !near.is_empty(), "a gap without a cause: {context}");
                continue;
            };

            // A delay of less than a second may move an event to the next one.
            let earliest = begin.saturating_sub(1_000);
            let strays: Vec<_> = events.iter().filter(|at| !(earliest..end).contains(at)).collect();
            assert!(strays.is_empty(), "events of another time, {strays:?}: {context}");
            // A fault that begins later than this is noticed only after the sample.
            let noticed = end + 250 - ELECTION;
            let is_next_gap = !recorded.contains_key(&(second + 1));
            let is_missing = |(entry, arrival): &(&Entry, &u64)| {
                let has_moved_to_gap =
                    is_next_gap && (end..entry.decided + 1_000).contains(*arrival);
                entry.stamp.is_some() && !counted.contains(&entry.decided) && !has_moved_to_gap
            };
            let first = log.partition_point(|entry| entry.decided < begin);
            let missing: Vec<_> = log
                .iter()
                .zip(&arrivals)
                .skip(first)
                .take_while(|(entry, _)| entry.decided < noticed)
                .filter(is_missing)
                .collect();
            assert!(missing.is_empty(), "events are missing, {missing:?}: {context}");
        }
    }
}
