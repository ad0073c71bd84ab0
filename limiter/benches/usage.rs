//! Measures reading one tenant's usage among 10,000 and among 1,000,000 daily rows.
//!
//! `cargo bench -p ratequeue-limiter --bench usage`. Each tenant has ten days on four resources. Both
//! sizes are read in turn, for another tenant each time. It exits with 1 if the ratio of the medians
//! misses its target.

#![allow(clippy::disallowed_types, clippy::unwrap_used, clippy::indexing_slicing, missing_docs)]

use std::process::ExitCode;
use std::time::{Duration, Instant};

use ratequeue_limiter::{
    Acquire, BeginPeriod, Calendar, Command, Kind, LEVEL_MAX, LaneName, LimitDraft, LimitName,
    LogTime, PutResource, Release, Reply, RequestId, ResourceName, ResourceSpec, State,
    UsageFilter,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const MODELS: [&str; 4] = ["a", "b", "c", "d"];
const DAYS: i64 = 10;
const ROWS_PER_TENANT: usize = 40;
const READS: usize = 10_001;
/// The rows that a node examines under one lock.
const CHUNK: usize = 64;
const TARGET: f64 = 3.0;

fn lane(nth: usize) -> Option<LaneName> {
    LaneName::new(&format!("tenant-{nth}")).ok()
}

fn put(model: &str) -> Command {
    let slot =
        LimitDraft { kind: Some(Kind::Concurrency), quota: Some(1), ..LimitDraft::default() };
    let limits = [(LimitName::new("slots").unwrap(), slot)].into();
    let spec = ResourceSpec::new(limits, Default::default(), Default::default()).unwrap();
    Command::PutResource(PutResource::new(
        RequestId::new(model).unwrap(),
        ResourceName::new(model).unwrap(),
        ResourceSpec { usage_days: 35, ..spec },
    ))
}

fn acquire(day: i64, model: &str, tenant: usize) -> Command {
    Command::Acquire(Acquire {
        lane: lane(tenant),
        ..Acquire::new(
            RequestId::new(&format!("{day}-{model}-{tenant}")).unwrap(),
            ResourceName::new(model).unwrap(),
        )
    })
}

fn with_rows(rows: usize) -> State {
    let (mut state, mut index) = (State::at_level(LEVEL_MAX), 0);
    let mut apply = |command| {
        index += 1;
        state.apply(index, LogTime(index * 100_000), vec![command]).outcomes.remove(0).unwrap()
    };
    MODELS.into_iter().for_each(|model| drop(apply(put(model))));
    for day in 0..DAYS {
        let (calendar, number) = (Calendar::UTC_DAYS, day * 86_400);
        apply(Command::BeginPeriod(BeginPeriod { calendar, number, remaining_ms: 0 }));
        for (tenant, model) in (0..rows / ROWS_PER_TENANT).flat_map(|n| MODELS.map(|it| (n, it))) {
            if let Reply::Acquired(lease) = apply(acquire(day, model, tenant)) {
                apply(Command::Release(Release::new(lease.id, None)));
            }
        }
    }
    assert_eq!(state.usage_rows(), rows);
    state
}

fn read(state: &State, turn: usize) -> Duration {
    let lane = lane(turn * 7_919 % (state.usage_rows() / ROWS_PER_TENANT));
    let filter = UsageFilter { prefix: String::new(), lane, from: 0, to: 30 };
    let begun = Instant::now();
    let (mut rows, mut after) = state.daily_usage(&filter, None, CHUNK);
    while let Some(key) = after {
        let (more, next) = state.daily_usage(&filter, Some(&key), CHUNK);
        rows.extend(more);
        after = next;
    }
    assert_eq!(rows.len(), ROWS_PER_TENANT);
    begun.elapsed()
}

fn main() -> ExitCode {
    let states = [10_000, 1_000_000].map(with_rows);
    let mut turns: Vec<_> = (0..READS).map(|n| states.each_ref().map(|it| read(it, n))).collect();
    let [small, large] = [0, 1].map(|side| {
        turns.sort_by_key(|turn| turn[side]);
        turns[READS / 2][side]
    });
    let ratio = large.div_duration_f64(small);
    println!(
        "one tenant among 10,000 and 1,000,000 rows: {small:.1?} and {large:.1?}, ratio {ratio:.2} (target {TARGET})"
    );
    if ratio <= TARGET { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
