//! Measures the cost of reserves and of many lanes.
//!
//! `cargo bench -p ratequeue-limiter --bench lanes`. Each figure compares two sizes in turn, in one
//! run, and is the median of the turns. It exits with 1 if a ratio misses its target.

#![allow(clippy::disallowed_types, clippy::unwrap_used, clippy::indexing_slicing, missing_docs)]

use std::collections::BTreeMap;
use std::hint::black_box;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use ratequeue_limiter::{
    Acquire, Algorithm, BeginPeriod, CalendarPeriod, Command, EventKind, FeedbackSpec, Keepalive,
    Kind, LEVEL_MAX, LaneKey, LaneName, LaneSpec, LeaseId, LeaseSpec, LimitDraft, LimitName,
    LogTime, PutResource, QueueSpec, Release, Reply, RequestId, ResourceName, ResourceSpec, State,
    WaitMs, caps,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const TURNS: usize = 11;
const QUOTA: u64 = 6_400;

struct Group {
    state: State,
    index: u64,
    now: LogTime,
    /// The time spent applying entries, and their number.
    spent: (Duration, u32),
    waiting: BTreeMap<LeaseId, LaneName>,
    granted: Vec<(LeaseId, LaneName)>,
}

fn api() -> ResourceName {
    ResourceName::new("api").unwrap()
}

fn units() -> LimitName {
    LimitName::new("units").unwrap()
}

fn lane(nth: u64) -> LaneName {
    LaneName::new(&format!("lane-{nth}")).unwrap()
}

fn spec(limit: LimitDraft, lanes: BTreeMap<LaneKey, LaneSpec>) -> ResourceSpec {
    let queue = QueueSpec { max_wait_ms: caps::DURATION_MS_MAX, ..QueueSpec::default() };
    let limit = LimitDraft { kind: Some(Kind::Rate), ..limit };
    let spec = ResourceSpec::new([(units(), limit)].into(), queue, LeaseSpec::default());
    spec.unwrap().with_lanes(lanes).unwrap()
}

impl Group {
    fn with(spec: ResourceSpec) -> Self {
        let (index, now, spent, waiting, granted) = Default::default();
        let mut group =
            Self { state: State::at_level(LEVEL_MAX), index, now, spent, waiting, granted };
        group.put(spec);
        group
    }

    fn request(&self) -> RequestId {
        RequestId::new(&format!("r{}", self.index)).unwrap()
    }

    fn put(&mut self, spec: ResourceSpec) -> Duration {
        let request = self.request();
        self.apply(Command::PutResource(PutResource::new(request, api(), spec)))
    }

    fn acquire(&mut self, lane: LaneName) -> Duration {
        let request = self.request();
        self.apply(Command::Acquire(Acquire {
            wait_ms: WaitMs::new(caps::DURATION_MS_MAX).unwrap(),
            lane: Some(lane),
            ..Acquire::new(request, api())
        }))
    }

    fn apply(&mut self, command: Command) -> Duration {
        self.index += 1;
        let begun = Instant::now();
        let applied = black_box(self.state.apply(self.index, self.now, vec![command]));
        let took = begun.elapsed();
        self.spent = (self.spent.0 + took, self.spent.1 + 1);
        let _: &Reply = applied.outcomes[0].as_ref().unwrap();
        for event in applied.events {
            if let (EventKind::Queued { lease, .. }, Some(lane)) = (&event.kind, &event.lane) {
                self.waiting.insert(*lease, lane.clone());
            } else if let (EventKind::Granted { lease, .. }, Some(lane)) = (event.kind, event.lane)
            {
                self.waiting.remove(&lease);
                self.granted.push((lease, lane));
            }
        }
        took
    }

    /// Runs a saturated window in which every grant is released and replaced. Returns the mean time
    /// of an entry.
    fn window(&mut self) -> Duration {
        self.spent = Default::default();
        for _ in 0..6 {
            let until = self.now.after_ms(10_000);
            let leases = self.waiting.keys().copied().collect();
            self.apply(Command::Keepalive(Keepalive { leases }));
            while self.now < until {
                match self.granted.pop() {
                    Some((lease, lane)) => {
                        self.apply(Command::Release(Release::new(lease, None)));
                        self.acquire(lane);
                    }
                    None => {
                        self.now =
                            self.state.next_tick().map_or(until, |at| at.clamp(self.now, until));
                        self.apply(Command::Tick);
                    }
                }
            }
        }
        self.spent.0 / self.spent.1
    }

    /// Returns the times of the entries, from one that took `first` until no work is left over.
    fn steps_from(&mut self, first: Duration) -> Vec<Duration> {
        let mut steps = vec![first];
        while self.state.next_due().is_some_and(|due| due <= self.now) {
            steps.push(self.apply(Command::Tick));
        }
        steps
    }
}

/// 1,000 waiters in 64 lanes, each of which may reserve 1/128 of the limit.
fn saturated(algorithm: Algorithm, adaptive: bool, has_reserves: bool) -> Group {
    let limit = LimitDraft {
        algorithm: Some(algorithm),
        quota: Some(QUOTA),
        window_ms: Some(60_000),
        ..LimitDraft::default()
    };
    let reserve = has_reserves.then(|| (units(), QUOTA / 128)).into_iter().collect();
    let settings = LaneSpec { reserve, ..LaneSpec::default() };
    let lanes = (0..64).map(|nth| (LaneKey::new(lane(nth).as_str()).unwrap(), settings.clone()));
    let feedback = FeedbackSpec { adaptive, ..FeedbackSpec::default() };
    let mut group = Group::with(spec(limit, lanes.collect()).with_feedback(feedback).unwrap());
    // Spread over a window, so that every segment of every reserve is in use.
    for nth in 0..QUOTA {
        group.now = group.now.after_us(60_000_000 / QUOTA);
        group.acquire(lane(nth % 64));
    }
    group.granted.clear();
    while group.waiting.len() < 1_000 {
        group.acquire(lane(group.index % 64));
        group.granted.clear();
    }
    group.window();
    group
}

/// The same, but another limit binds, which the lanes do not reserve.
fn saturated_elsewhere(algorithm: Algorithm, has_reserves: bool) -> Group {
    let limit = |quota| LimitDraft {
        kind: Some(Kind::Rate),
        algorithm: Some(algorithm),
        quota: Some(quota),
        window_ms: Some(60_000),
        ..LimitDraft::default()
    };
    let mut group = saturated(algorithm, false, has_reserves);
    let reserve = has_reserves.then(|| (units(), QUOTA / 32)).into_iter().collect();
    let settings = LaneSpec { reserve, ..LaneSpec::default() };
    let lanes = (0..64).map(|nth| (LaneKey::new(lane(nth).as_str()).unwrap(), settings.clone()));
    let limits = [(units(), limit(4 * QUOTA)), (LimitName::new("other").unwrap(), limit(QUOTA))];
    let queue = QueueSpec { max_wait_ms: caps::DURATION_MS_MAX, ..QueueSpec::default() };
    let spec = ResourceSpec::new(limits.into(), queue, LeaseSpec::default()).unwrap();
    group.put(spec.with_lanes(lanes.collect()).unwrap());
    group.window();
    group
}

fn monthly(ceiling: u64) -> ResourceSpec {
    let (algorithm, period) = (Some(Algorithm::FixedWindow), Some(CalendarPeriod::Month));
    let limit = LimitDraft { algorithm, period, quota: Some(1 << 40), ..LimitDraft::default() };
    let settings = LaneSpec { max: [(units(), ceiling)].into(), ..LaneSpec::default() };
    spec(limit, [(LaneKey::new("*").unwrap(), settings)].into())
}

/// Returns the time of each step of a change, a read and a reset with so many lanes.
fn steps_with(lanes: u64) -> [Vec<Duration>; 3] {
    let mut group = Group::with(monthly(1_000));
    let calendar = group.state.periods().keys().next().unwrap().clone();
    let begin = |number| {
        Command::BeginPeriod(BeginPeriod {
            calendar: calendar.clone(),
            number,
            remaining_ms: 1 << 31,
        })
    };
    group.apply(begin(1));
    for nth in 0..lanes {
        group.acquire(lane(nth));
        let (lease, _) = group.granted.pop().unwrap();
        group.apply(Command::Release(Release::new(lease, None)));
    }

    let first = group.put(monthly(2_000));
    let change = group.steps_from(first);
    let begun = Instant::now();
    black_box((group.state.lane_usage(&api(), 20), group.state.usage(&api(), group.now)));
    let read = begun.elapsed();
    let first = group.apply(begin(2));
    [change, vec![read], group.steps_from(first)]
}

fn median(times: impl Iterator<Item = Duration>) -> Duration {
    let mut times: Vec<_> = times.collect();
    times.sort();
    times[times.len() / 2]
}

/// Prints two times, and returns true if their ratio is at most the target.
fn report(what: &str, [small, large]: [Duration; 2], target: f64) -> bool {
    let ratio = large.div_duration_f64(small);
    println!("{what}: {small:.1?} and {large:.1?}, ratio {ratio:.2} (target {target})");
    ratio <= target
}

/// Returns the median time of a decision in each of two groups.
fn decisions(mut groups: [Group; 2]) -> [Duration; 2] {
    let turns: Vec<_> = (0..TURNS).map(|_| groups.each_mut().map(Group::window)).collect();
    [0, 1].map(|side| median(turns.iter().map(|turn| turn[side])))
}

fn main() -> ExitCode {
    let mut is_met = true;
    for (name, algorithm, adaptive) in [
        ("sliding window", Algorithm::SlidingWindow, false),
        ("token bucket", Algorithm::TokenBucket, false),
        ("adaptive bucket", Algorithm::TokenBucket, true),
    ] {
        let times = decisions([false, true].map(|it| saturated(algorithm, adaptive, it)));
        is_met &= report(&format!("a decision with 0 and 64 reserves, {name}"), times, 3.0);
        if !adaptive {
            let times = decisions([false, true].map(|it| saturated_elsewhere(algorithm, it)));
            is_met &= report("the same while another limit binds", times, 3.0);
        }
    }

    // Every turn takes the same steps. The median of each removes the machine's own pauses, which
    // would otherwise decide the longest of several hundred.
    let turns: Vec<_> = (0..5).map(|_| [2_000, 200_000].map(steps_with)).collect();
    for (nth, what) in ["a change", "a read", "a reset"].into_iter().enumerate() {
        let longest = [0, 1].map(|side| {
            let time = |step: usize| median(turns.iter().map(|turn| turn[side][nth][step]));
            (0..turns[0][side][nth].len()).map(time).max().unwrap()
        });
        let what = format!("the longest step of {what} with 2,000 and 200,000 lanes");
        is_met &= report(&what, longest, 2.0);
    }
    if is_met { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
