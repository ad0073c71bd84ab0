//! The state's memory use per object, including its name. With a million resources, each additional
//! byte costs a megabyte.
//!
//! The bounds are regression thresholds just above the measured sizes. The state retains an ended
//! lease, or the response to a put, for 60 s. Tests evict them with ticks at later log times, often
//! in steps of 61 s.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

use std::collections::BTreeMap;

use ratequeue_limiter::{
    Acquire, Algorithm, BeginPeriod, Calendar, ClaimName, CloseBlock, Command, Cost, Extent,
    Grants, HolderId, Kind, LEVEL_MAX, LaneName, LeaseId, LeaseSpec, LimitDraft, LimitName, Load,
    LogTime, NamePattern, OpenBlock, Placement, PutResource, QueueSpec, RequestId, ResourceName,
    ResourceSpec, Settle, State, SyncBlocks, WaitMs, caps,
};

/// The number of objects of each kind that a test creates.
const OBJECTS: u64 = 10_000;

/// The limits of a typical resource: a rate of requests, and a token bucket.
fn limits() -> BTreeMap<LimitName, LimitDraft> {
    let requests = LimitDraft {
        kind: Some(Kind::Rate),
        quota: Some(500),
        window_ms: Some(60_000),
        ..LimitDraft::default()
    };
    let tokens = LimitDraft {
        algorithm: Some(Algorithm::TokenBucket),
        quota: Some(100_000),
        burst: Some(100_000),
        ..requests.clone()
    };
    let name = |name| LimitName::new(name).unwrap();
    BTreeMap::from([(name("requests"), requests), (name("tokens"), tokens)])
}

fn put(name: &str, limits: BTreeMap<LimitName, LimitDraft>) -> Command {
    let queue = QueueSpec { max_waiting: 1_000_000, ..QueueSpec::default() };
    Command::PutResource(PutResource::new(
        RequestId::new(&format!("0123456789abcdef-{name}")).unwrap(),
        ResourceName::new(name).unwrap(),
        ResourceSpec::new(limits, queue, LeaseSpec::default()).unwrap(),
    ))
}

/// A single concurrency limit.
fn slots(quota: u64) -> BTreeMap<LimitName, LimitDraft> {
    let slots =
        LimitDraft { kind: Some(Kind::Concurrency), quota: Some(quota), ..LimitDraft::default() };
    BTreeMap::from([(LimitName::new("slots").unwrap(), slots)])
}

fn acquire(resource: &str, nth: u64) -> Command {
    Command::Acquire(Acquire {
        wait_ms: WaitMs::new(60_000).unwrap(),
        ..Acquire::new(
            RequestId::new(&format!("0123456789abcdef0123-{nth:08}")).unwrap(),
            ResourceName::new(resource).unwrap(),
        )
    })
}

/// Applies `OBJECTS` commands, one per entry and all at the log time `at`, and returns the state's
/// growth in bytes per object. A command usually creates one object. Ticks expire and evict objects
/// instead, so their result can be negative.
fn bytes_per_object(state: &mut State, at: LogTime, command: impl Fn(u64) -> Command) -> i64 {
    let allocations = allocation_counter::measure(|| {
        for nth in 0..OBJECTS {
            let outcome = state.apply(nth + 1, at, vec![command(nth)]).outcomes.remove(0);
            assert!(outcome.is_ok(), "{outcome:?}");
        }
        state.digest();
    });
    allocations.bytes_current / i64::try_from(OBJECTS).unwrap()
}

/// Takes two checkpoints, which frees the tracking of earlier changes. Returns the resulting change
/// in bytes per object.
fn bytes_after_checkpoints(state: &mut State) -> i64 {
    let allocations = allocation_counter::measure(|| {
        for _ in 0..2 {
            state.freeze(Extent::Full).unwrap();
            state.abandon();
        }
    });
    allocations.bytes_current / i64::try_from(OBJECTS).unwrap()
}

/// Asserts that `bytes` is within `bound`, and at most 50 below it, so that the bound stays tight.
fn assert_size(what: &str, bytes: i64, bound: i64) {
    println!("{what}: {bytes} bytes");
    assert!((bound - 50..=bound).contains(&bytes), "{what} takes {bytes} bytes, not {bound}");
}

#[test]
fn a_resource_stays_within_its_memory_bound_once_its_put_is_evicted() {
    let mut state = State::new();
    let new_bytes =
        bytes_per_object(&mut state, LogTime(0), |nth| put(&format!("r-{nth:08}"), limits()));
    assert_size("a new resource", new_bytes, 694);

    let later = LogTime(2 * caps::REMEMBERED_US_MIN);
    let change_in_bytes = bytes_per_object(&mut state, later, |_| Command::Tick);
    assert_size("an idle resource", new_bytes + change_in_bytes, 410);
}

/// Returns the bytes per object after the state is stored and loaded again.
fn bytes_loaded(state: &State) -> i64 {
    let stored: Vec<_> =
        state.to_records().map(|pair| postcard::to_stdvec(&pair).unwrap()).collect();
    let mut loaded = None;
    let allocations = allocation_counter::measure(|| {
        let records = stored.iter().map(|bytes| postcard::from_bytes(bytes).unwrap());
        loaded = Some(State::from_records(records).unwrap());
    });
    allocations.bytes_current / i64::try_from(OBJECTS).unwrap()
}

#[test]
fn a_loaded_resource_stays_within_its_memory_bound() {
    let mut state = State::new();
    bytes_per_object(&mut state, LogTime(0), |nth| put(&format!("r-{nth:08}"), limits()));
    assert_size("a loaded new resource", bytes_loaded(&state), 664);
    bytes_per_object(&mut state, LogTime(2 * caps::REMEMBERED_US_MIN), |_| Command::Tick);
    assert_size("a loaded resource", bytes_loaded(&state), 348);
}

#[test]
fn an_idle_instance_takes_at_most_200_bytes_plus_its_name() {
    let Command::PutResource(mut template) = put("users", limits()) else { panic!("not a put") };
    template.resource = template.resource.of_template();
    template.pattern = NamePattern::new("user:*").ok();
    // A window of an hour outlasts the retention of the leases.
    let hourly = |limit: LimitDraft| LimitDraft { window_ms: Some(3_600_000), ..limit };
    let limits = limits().into_iter().map(|(name, limit)| (name, hourly(limit))).collect();
    template.spec = ResourceSpec::new(limits, QueueSpec::default(), LeaseSpec::default()).unwrap();
    let mut state = State::at_level(LEVEL_MAX);
    // The log of a cluster that has run for about 200 days.
    let start = LogTime(1 << 44);
    state.apply(1, start, vec![Command::PutResource(template)]);

    // Each acquire creates an instance. The ticks then expire its lease, and evict it.
    let name = |nth| format!("user:{nth:08}");
    let mut bytes = bytes_per_object(&mut state, start, |nth| acquire(&name(nth), nth));
    for minutes in 1..=2 {
        bytes += bytes_per_object(&mut state, start.after_ms(minutes * 61_000), |_| Command::Tick);
    }
    bytes += bytes_after_checkpoints(&mut state);

    assert_eq!((state.resources_len() as u64, state.leases_live()), (OBJECTS, 0));
    let bound = 200 + i64::try_from(name(0).len()).unwrap();
    assert_size("an idle instance", bytes, bound);
    assert_size("a loaded instance", bytes_loaded(&state), bound);
}

#[test]
fn a_name_reservation_stays_within_its_memory_bound() {
    let claim = |nth| {
        let resource = ResourceName::new(&format!("r-{nth:08}")).unwrap();
        Command::Claim(ClaimName::new(resource, Placement::new("eu").unwrap()))
    };
    assert_size("a reserved name", bytes_per_object(&mut State::new(), LogTime(0), claim), 210);
}

#[test]
fn a_lease_stays_within_its_memory_bound_in_every_stage() {
    // One lease is acquired before the measurement. With a quota of 1, all others wait behind it.
    for (quota, what, bound) in [(OBJECTS + 1, "a held lease", 438), (1, "a waiting lease", 466)] {
        let mut state = State::new();
        state.apply(1, LogTime(0), vec![put("api", slots(quota)), acquire("api", OBJECTS)]);
        let live = bytes_per_object(&mut state, LogTime(0), |nth| acquire("api", nth));
        assert_size(what, live, bound);

        // After 60 s, the held leases have expired and the waiting ones have timed out.
        let change_in_bytes = bytes_per_object(&mut state, LogTime(60_000_000), |_| Command::Tick);
        assert_size("an ended lease", live + change_in_bytes, 366);
    }
}

/// The table of leases allocates pages of 64 consecutive lease numbers, and a block reserves one
/// number per permit. In the worst case only one permit of each block is used, so each lease has a
/// page to itself. Evicting the lease must free that page.
#[test]
fn a_lease_among_unused_permits_takes_one_page_until_it_is_evicted() {
    let Command::PutResource(mut put) = put("api", slots(1 << 20)) else { panic!("not a put") };
    put.spec = put.spec.with_grants(Grants::Fast).unwrap();
    let mut state = State::at_level(LEVEL_MAX);
    state.apply(0, LogTime(0), vec![Command::PutResource(put)]);

    // Each report settles the first permit of the previous block, closes that block, and opens the
    // next. A block's id is the lease number of its first permit. The first report settles nothing,
    // so there are `OBJECTS - 1` leases.
    let sync = |nth: u64| {
        let Command::Acquire(acquire) = acquire("api", nth) else { panic!("not an acquire") };
        let mut sync = SyncBlocks::new(HolderId { node: 1, process: 1 });
        sync.opens.extend((nth + 1 < OBJECTS).then(|| OpenBlock {
            resource: acquire.resource.clone(),
            sent_us: 0,
            salt: nth.into(),
            units: vec![(Cost::One, caps::BLOCK_PERMITS_MAX)],
            ttl_ms: 1_000,
        }));
        if let Some(block) = nth.checked_sub(1).map(|last| last * caps::BLOCK_PERMITS_MAX + 1) {
            let lease = LeaseId { seq: block, tag: 0 };
            sync.settles.push(Settle { lease, acquire, ttl_ms: 1_000, call: 1 });
            sync.closes.push(CloseBlock { block, granted: 1 });
        }
        Command::SyncBlocks(sync)
    };
    let mut bytes = bytes_per_object(&mut state, LogTime(0), sync);
    assert_eq!(state.leases_live() as u64, OBJECTS - 1);
    assert_size("a lease among unused permits", bytes, 1_030);

    for minutes in 1..=2 {
        bytes +=
            bytes_per_object(&mut state, LogTime(0).after_ms(minutes * 61_000), |_| Command::Tick);
    }
    bytes += bytes_after_checkpoints(&mut state);
    assert_size("an evicted lease", bytes, 50);
}

#[test]
fn a_usage_row_takes_at_most_300_bytes_plus_its_names() {
    for (dimensions, bound) in [(2, 210), (16, 300)] {
        let Command::PutResource(mut put) = put("api", slots(OBJECTS)) else { panic!("not a put") };
        put.spec.usage_days = 35;
        let day = BeginPeriod { calendar: Calendar::UTC_DAYS, number: 0, remaining_ms: 1_000_000 };
        let mut state = State::at_level(LEVEL_MAX);
        state.apply(0, LogTime(0), vec![Command::PutResource(put), Command::BeginPeriod(day)]);

        let units = |n| (LimitName::new(&format!("d{n:02}")).unwrap(), 10_000_000_000);
        let load = Load::Map((0..dimensions).map(units).collect::<BTreeMap<_, _>>().into());
        // Each acquire has its own lane, and so creates its own row of daily usage.
        let mut bytes = bytes_per_object(&mut state, LogTime(0), |nth| {
            let Command::Acquire(acquire) = acquire("api", nth) else { panic!("not an acquire") };
            let lane = LaneName::new(&format!("{nth:08}")).ok();
            Command::Acquire(Acquire { lane, load: load.clone(), ..acquire })
        });
        // The leases expire within a minute, and are then retained for ten minutes in case their
        // usage is reported late.
        for minutes in [1, 11] {
            bytes += bytes_per_object(&mut state, LogTime(0).after_ms(minutes * 61_000), |_| {
                Command::Tick
            });
        }
        bytes += bytes_after_checkpoints(&mut state);

        assert_eq!(state.usage_rows() as u64, OBJECTS);
        // The bytes of the resource name, the lane name and the name of each dimension.
        let names = 3 + 8 + 3 * dimensions;
        assert_size("a row", bytes - names, bound);
        assert_size("a loaded row", bytes_loaded(&state) - names, bound);
    }
}
