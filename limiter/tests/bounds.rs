//! Bounds that only a very large number of leases can reach.
//!
//! The state retains ended leases, and the responses to *changes* (commands such as a put), so that
//! a retried request gets its original response. It evicts them after a minute, or *early* if there
//! are too many. At feature level 1, leases and changes share one bound.

use std::collections::BTreeMap;

use ratequeue_limiter::{
    Acquire, Applied, Command, Cost, Extent, Kind, LEVEL_MAX, LeaseId, LeaseSpec, LimitDraft,
    LimitName, Load, LogTime, Metadata, PutResource, QueueSpec, RecordKey, Release, Reply,
    RequestId, ResourceName, ResourceSpec, State, TtlMs, Withdraw, caps,
};

/// The number of acquires in one log entry.
const BATCH: u64 = 1_000;

/// The state of one Raft group, with its last log index and the log time of its next entry.
struct Group {
    state: State,
    index: u64,
    now: LogTime,
}

impl Group {
    /// Creates a group at feature level 1 that has the resource `api`.
    fn new() -> Self {
        let mut group = Self { state: State::new(), index: 0, now: LogTime(0) };
        group.apply(vec![Self::put("put", Cost::One)]);
        group.now = LogTime(1);
        group
    }

    /// Builds a put of the resource `api`, with the largest possible concurrency limit.
    fn put(request: &str, cost: Cost) -> Command {
        let slots = LimitDraft {
            kind: Some(Kind::Concurrency),
            quota: Some(caps::LOAD_MAX),
            cost: Some(cost),
            ..LimitDraft::default()
        };
        let limits = BTreeMap::from([(LimitName::new("slots").unwrap(), slots)]);
        Command::PutResource(PutResource::new(
            RequestId::new(request).unwrap(),
            ResourceName::new("api").unwrap(),
            ResourceSpec::new(limits, QueueSpec::default(), LeaseSpec::default()).unwrap(),
        ))
    }

    fn apply(&mut self, commands: Vec<Command>) -> Applied {
        self.index += 1;
        self.state.apply(self.index, self.now, commands)
    }

    /// Builds an acquire with the request id `r<n>`. It does not wait, and has a TTL of one second.
    fn acquire(n: u64) -> Command {
        Command::Acquire(Acquire {
            ttl_ms: Some(TtlMs::new(1_000).unwrap()),
            ..Acquire::new(
                RequestId::new(&format!("r{n}")).unwrap(),
                ResourceName::new("api").unwrap(),
            )
        })
    }

    /// Submits the acquires with these request numbers, and returns the leases of those that
    /// succeed.
    fn acquire_all(&mut self, numbers: std::ops::Range<u64>) -> Vec<LeaseId> {
        let applied = self.apply(numbers.map(Self::acquire).collect());
        let held = applied.outcomes.iter().filter_map(|outcome| match outcome {
            Ok(Reply::Acquired(view)) => Some(view.id),
            _ => None,
        });
        held.collect()
    }

    fn release(&mut self, leases: Vec<LeaseId>) {
        self.apply(
            leases.into_iter().map(|lease| Command::Release(Release::new(lease, None))).collect(),
        );
    }

    /// The number of retained records of ended leases and of changes.
    fn retained(&self) -> u64 {
        // The group and the resource have one record each. The rest are leases and changes.
        self.state.records() - 2 - self.state.leases_live() as u64
    }
}

/// At most a million ended leases are retained. The oldest are evicted first, and early evictions
/// are counted. The bound holds after each entry, even one in which a thousand leases expire.
#[test]
fn nightly_at_most_a_million_ended_leases_are_retained() {
    let max_retained = caps::REMEMBERED_MAX as u64;
    let mut group = Group::new();
    for batch in 0..=max_retained / BATCH {
        let leases = group.acquire_all(batch * BATCH..(batch + 1) * BATCH);
        assert_eq!(leases.len() as u64, BATCH);
        group.release(leases);
        assert!(group.retained() <= max_retained);
    }

    assert_eq!(group.retained(), max_retained);
    // The loop ended one batch more than the bound. That batch's worth of the oldest leases was
    // evicted, and so was the change that created the resource.
    assert_eq!(group.state.forgotten_early(), BATCH + 1);
    assert_eq!(
        group.acquire_all(BATCH..BATCH + 1),
        [],
        "a retry of a retained lease's request was granted again"
    );

    // Requests whose leases were evicted count as new, and are granted again.
    let granted_again = group.acquire_all(0..BATCH);
    assert_eq!(granted_again.len() as u64, BATCH, "the oldest leases were not evicted");
    // Acquire two more batches with unused request ids, and let all three batches expire.
    let held = group.acquire_all(max_retained * 2..max_retained * 2 + 2 * BATCH);
    assert_eq!(held.len() as u64, 2 * BATCH);
    group.now = LogTime(2_000_000);

    while group.state.next_due().is_some_and(|due| due <= group.now) {
        group.apply(vec![Command::Tick]);
        assert!(group.retained() <= max_retained);
        let overdue = group.state.next_due().filter(|due| *due <= group.now);
        assert!(
            overdue.is_none() || group.state.next_tick() == overdue,
            "the tick for overdue work is delayed"
        );
    }

    assert_eq!(group.state.leases_live(), 0);
    // Each of the `3 * BATCH` expired leases evicted one more record.
    assert_eq!(group.state.forgotten_early(), 4 * BATCH + 1);
    group.state.check().unwrap();
}

/// If lease traffic evicted the responses to changes, a retried change would run again.
#[test]
fn ended_leases_do_not_evict_changes() {
    let mut group = Group::new();
    group.apply(vec![Command::RaiseLevel(LEVEL_MAX)]);
    for batch in 0..=caps::REMEMBERED_MAX as u64 / BATCH {
        let leases = group.acquire_all(batch * BATCH..(batch + 1) * BATCH);
        group.release(leases);
    }
    assert_eq!(group.state.forgotten_early(), BATCH);
    // `created: true` is the retained response. A put that ran again would replace the resource.
    let retry = group.apply(vec![Group::put("put", Cost::One)]).outcomes.remove(0);
    assert!(matches!(retry, Ok(Reply::Put { created: true, .. })), "{retry:?}");
}

#[test]
fn the_cost_of_held_leases_may_exceed_64_bits() {
    let mut group = Group::new();
    group.apply(vec![Command::RaiseLevel(LEVEL_MAX)]);
    let heavy = |n: u64| {
        let Command::Acquire(acquire) = Group::acquire(n) else { unreachable!("an acquire") };
        Command::Acquire(Acquire { load: Load::Scalar(caps::LOAD_MAX), ..acquire })
    };
    // Each lease costs 1 when it is granted. The put then makes it cost its load of 2^53, so the
    // 2,304 leases cost more than 2^64 = 2,048 * 2^53 in total.
    group.apply((0..2_304).map(heavy).collect());
    group.apply(vec![Group::put("count-load", Cost::Load)]);

    // Release 2,048 leases. The other 256 still exceed the quota of 2^53, so nothing is granted.
    let held = group.state.held(&ResourceName::new("api").unwrap(), None, 2_048, group.now);
    group.release(held.unwrap().iter().map(|view| view.id).collect());
    assert_eq!(group.state.leases_live(), 256);
    assert_eq!(group.acquire_all(9_000..9_001), []);
    group.state.check().unwrap();
}

/// Ended leases are also bounded in bytes. The oldest lose their metadata, but are still retained.
#[test]
fn the_oldest_large_leases_lose_their_metadata() {
    let mut group = Group::new();
    group.apply(vec![Command::RaiseLevel(LEVEL_MAX)]);
    let large = |n: u64| {
        let Command::Acquire(mut acquire) = Group::acquire(n) else { unreachable!("an acquire") };
        acquire.metadata =
            Metadata::new((0..4).map(|key| (format!("key-{key}"), "x".repeat(250))).collect())
                .unwrap();
        Command::Acquire(acquire)
    };

    // Each lease has four metadata values of 250 bytes. End 20 batches more than fit in the bound.
    let bytes = 4 * 250;
    let batches = caps::REMEMBERED_BYTES_MAX / bytes / BATCH + 20;
    let mut ended = Vec::new();

    for batch in 0..batches {
        let applied = group.apply((batch * BATCH..(batch + 1) * BATCH).map(large).collect());
        let leases = applied.outcomes.iter().map(|outcome| match outcome {
            Ok(Reply::Acquired(view)) => view.id,
            other => panic!("not granted: {other:?}"),
        });
        let leases: Vec<_> = leases.collect();
        ended.extend(leases.iter().copied());
        group.release(leases);
    }

    let metadata_len = |lease: LeaseId| group.state.lease(lease, group.now).unwrap().metadata.len();
    assert_eq!((metadata_len(ended[0]), metadata_len(ended[ended.len() - 1])), (0, 4));
    let kept = ended.iter().filter(|lease| metadata_len(**lease) > 0).count() as u64;
    assert!(kept * bytes <= caps::REMEMBERED_BYTES_MAX, "{kept} leases have kept their metadata");
    // A loose lower bound: a little under half of the leases whose metadata alone would fit.
    assert!(kept > (batches - 40) * BATCH / 2, "only {kept} leases have kept their metadata");
    assert_eq!(group.state.forgotten_early(), 0);
    group.state.check().unwrap();
}

/// Names and request ids are indexed by hash and compared by text. A state with hundreds of leases
/// must load from its records in any order.
#[test]
fn records_load_in_any_order() {
    let mut group = Group::new();
    let mut leases = group.acquire_all(0..500);
    group.release(leases.split_off(250));
    let mut records: Vec<_> = group.state.to_records().collect();
    records.reverse();
    let mut rebuilt = State::from_records(records.clone()).unwrap();

    assert_eq!(rebuilt.digest(), group.state.digest());
    assert_eq!(rebuilt.next_due(), group.state.next_due());
    rebuilt.check().unwrap();
    records.push(records[0].clone());
    assert!(State::from_records(records.clone()).is_err(), "a duplicate record was accepted");
    // The records are reversed, so this drops those of the group and the resource, which are last.
    records.truncate(100);

    assert!(
        State::from_records(records).is_err(),
        "the state loaded without the records of the resource and the group"
    );
}

/// At full load, most leases are created and evicted between two checkpoints. If a checkpoint
/// recorded a deletion for each of them, the deletions would cost more than its actual contents.
#[test]
fn a_checkpoint_omits_leases_created_and_evicted_since_the_last() {
    let mut group = Group::new();
    let checkpoint = |group: &mut Group, extent| {
        let mut records = Vec::new();
        let frozen = group.state.freeze(extent).unwrap();
        while group.state.drain(100, &mut records) {}
        (frozen.generation, records)
    };
    let kept = group.acquire_all(0..1);
    let (before, _) = checkpoint(&mut group, Extent::Full);

    let leases = group.acquire_all(1..BATCH);
    group.release(leases.into_iter().chain(kept).collect());
    group.now = LogTime(2 * caps::REMEMBERED_US_MIN);
    while group.retained() > 0 {
        group.apply(vec![Command::Tick]);
    }

    // Only two records of the first checkpoint are deleted: the retained response to the put, and
    // the lease `kept`. The other 999 leases must not appear.
    let (_, records) = checkpoint(&mut group, Extent::Since(before));
    let deleted = records.iter().filter(|(_, record)| record.is_none()).map(|(key, _)| *key);
    assert_eq!(deleted.collect::<Vec<_>>(), [RecordKey::RememberedRequest(1), RecordKey::Lease(1)]);
}

/// The markers of cancelled keys leave half of the retained changes to real ones, and expire.
#[test]
fn markers_fill_only_their_part_of_the_retained_changes() {
    let withdraw = |n| {
        let Command::Acquire(acquire) = Group::acquire(n) else { panic!("not an acquire") };
        Command::Withdraw(Box::new(Withdraw { acquire, is_shared: false }))
    };
    let (mut group, max) = (Group::new(), caps::MARKERS_MAX as u64);
    group.apply(vec![Command::RaiseLevel(LEVEL_MAX)]);
    for batch in 0..=max / BATCH {
        group.apply((batch * BATCH..(batch + 1) * BATCH).map(withdraw).collect());
    }
    assert!(!group.state.has_marker_space());
    // The put is retained too, so the last of these has no marker.
    assert_eq!(group.acquire_all(max - BATCH..max).len(), 1);

    group.now = LogTime(120_000_000);
    for _ in 0..BATCH {
        group.apply(vec![Command::Tick]);
    }
    assert!(group.state.has_marker_space());
}
