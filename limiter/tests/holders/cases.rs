//! Edge cases of block holders that neither the golden scripts nor the random runs reach.
//!
//! A *report* is the command with which a holder opens and closes blocks and settles permits. To
//! *adopt* a permit is to turn it into a lease before it is settled.

use std::collections::BTreeMap;

use ratequeue_limiter::{
    Acquire, Adopt, Command, Cost, FastRequest, Grants, Holder, HolderId, KeyId, Kind, LEVEL_MAX,
    LaneName, LeaseId, LeaseSpec, LimitDraft, LimitName, Load, LogTime, Metadata, Miss,
    PutResource, QueueSpec, Report, RequestId, ResourceName, ResourceSpec, State, SyncBlocks, caps,
    next_epoch,
};

const ID: HolderId = HolderId { node: 1, process: 1 };
const OWNER: KeyId = KeyId(0xabc);

/// A resource with fast grants and many slots, and a holder that has a block of the maximum size.
struct Fixture {
    state: State,
    holder: Holder,
    index: u64,
}

fn resource_name() -> ResourceName {
    ResourceName::new("api").unwrap()
}

/// Builds an acquire whose idempotency key is `key`, prefixed with its owner.
fn acquire(key: impl std::fmt::Display) -> Acquire {
    Acquire::new(RequestId::new(&format!("{OWNER}:{key}")).unwrap(), resource_name())
}

/// Copies a state by serializing its records and loading them again.
fn restored_copy(state: &State) -> State {
    let stored = state.to_records().map(|record| postcard::to_stdvec(&record).unwrap());
    State::from_records(stored.map(|bytes| postcard::from_bytes(&bytes).unwrap())).unwrap()
}

impl Fixture {
    fn new() -> Self {
        let slots = LimitDraft {
            kind: Some(Kind::Concurrency),
            quota: Some(1 << 40),
            ..Default::default()
        };
        let limits = BTreeMap::from([(LimitName::new("slots").unwrap(), slots)]);
        let spec = ResourceSpec::new(limits, QueueSpec::default(), LeaseSpec::default()).unwrap();
        let (state, holder) = (State::at_level(LEVEL_MAX), Holder::new(ID, resource_name()));
        let mut fixture = Self { state, holder, index: 0 };
        fixture.apply(Command::PutResource(PutResource::new(
            RequestId::new("put").unwrap(),
            resource_name(),
            spec.with_grants(Grants::Fast).unwrap(),
        )));

        // A failed request makes the holder ask for a block, which the test enlarges. The holder
        // finds the block in the state when it builds its second report.
        assert_eq!(fixture.grant(&acquire("first")), Err(Miss::NoBlock));
        let mut sync = fixture.report(Some(1));
        sync.opens[0].units = vec![(Cost::One, caps::BLOCK_PERMITS_MAX)];
        fixture.apply(Command::SyncBlocks(sync));
        assert_eq!(fixture.report(Some(2)).items(), 0);
        fixture
    }

    fn apply(&mut self, command: Command) {
        self.apply_at(self.state.now(), command);
    }

    fn apply_at(&mut self, at: LogTime, command: Command) {
        self.index += 1;
        self.state.apply(self.index, at, vec![command]).outcomes.remove(0).unwrap();
    }

    fn grant(&mut self, acquire: &Acquire) -> Result<LeaseId, Miss> {
        let request = FastRequest { acquire, owner: Some(OWNER), call: 1, is_keyed: true };
        self.holder.grant(&self.state, request, (0, LogTime(0))).map(|view| view.id)
    }

    /// Builds the holder's next report. With a `salt`, the random seed for a block's lease ids, the
    /// holder may ask for a block. With `None`, it stops granting and closes its blocks.
    fn report(&mut self, salt: Option<u128>) -> SyncBlocks {
        let mut report = Report::new(ID);
        self.holder.report(&self.state, 0, salt, &mut report);
        report.sync
    }

    fn blocks(&self) -> u64 {
        self.state.usage(&resource_name(), self.state.now()).unwrap().blocks
    }
}

#[test]
fn reports_fit_the_size_limit_and_close_a_block_only_once_it_is_settled() {
    let padded = |prefix: usize, len: usize| format!("{prefix:a<len$}");
    let dimension = |nth| (LimitName::new(&format!("d{}", padded(nth, 31))).unwrap(), 1 << 48);
    let large = Acquire {
        load: Load::Map((0..16).map(dimension).collect::<BTreeMap<_, _>>().into()),
        metadata: Metadata::new((0..8).map(|nth| (padded(nth, 32), padded(nth, 90))).collect())
            .unwrap(),
        lane: LaneName::new(&padded(1, caps::LANE_NAME_LEN_MAX)).ok(),
        ..acquire("large")
    };
    for template in [acquire("small"), large] {
        let mut fixture = Fixture::new();
        for nth in 0..caps::BLOCK_PERMITS_MAX {
            fixture.grant(&Acquire { request: acquire(nth).request, ..template.clone() }).unwrap();
        }
        assert_eq!(fixture.grant(&acquire("more")), Err(Miss::NoBlock));

        // Enough reports to settle all permits, if each holds a little over 100 of them.
        for _ in 0..caps::BLOCK_PERMITS_MAX / 100 {
            let sync = fixture.report(None);
            assert!(postcard::to_stdvec(&sync).unwrap().len() <= caps::SYNC_BYTES_MAX);
            let settled = (fixture.state.leases_live() + sync.settles.len()) as u64;
            assert!(sync.closes.is_empty() || settled == caps::BLOCK_PERMITS_MAX);
            fixture.apply(Command::SyncBlocks(sync));
        }
        assert_eq!(
            (fixture.state.leases_live() as u64, fixture.blocks()),
            (caps::BLOCK_PERMITS_MAX, 0)
        );
        // Even without blocks, the holder is kept until `BLOCK_DEMAND_US` after its last request.
        assert!(!fixture.holder.is_finished(caps::BLOCK_DEMAND_US - 1));
        assert!(fixture.holder.is_finished(caps::BLOCK_DEMAND_US));
    }
}

#[test]
fn a_holder_does_not_reuse_a_block_that_it_has_closed() {
    let mut fixture = Fixture::new();
    let earlier = restored_copy(&fixture.state);
    fixture.grant(&acquire("a")).unwrap();
    let close = fixture.report(None);
    fixture.apply(Command::SyncBlocks(close));
    fixture.report(None);
    assert!(!fixture.holder.has_blocks());

    // The replica falls back to a state in which the block is still open.
    fixture.state = earlier;
    fixture.report(Some(3));
    assert_eq!(fixture.grant(&acquire("b")), Err(Miss::NoBlock));
}

/// A permit becomes a lease without its idempotency key if a committed acquire has taken that key
/// (`duplicate`), or if it is adopted (`adopted`). It then gets an internal request id, which must
/// still name its owner, and must be one that no client can send.
#[test]
fn a_lease_without_its_idempotency_key_keeps_its_owner() {
    let mut fixture = Fixture::new();
    let (duplicate, adopted) =
        (fixture.grant(&acquire("a")).unwrap(), fixture.grant(&acquire("b")).unwrap());
    fixture.apply(Command::Acquire(acquire("a")));
    fixture.apply(Command::Adopt(Adopt { lease: adopted, owner: Some(OWNER) }));
    let sync = fixture.report(None);
    fixture.apply(Command::SyncBlocks(sync));

    let state = restored_copy(&fixture.state);
    for lease in [duplicate, adopted] {
        let request = state.request(lease).unwrap().as_str();
        assert!(request.starts_with(&format!("{OWNER}:")), "{request}");
        assert!(RequestId::new(request).is_err(), "a client can send {request}");
    }
}

/// The group is restored from a backup that has the block, but neither of its two permits. A
/// restore begins a new *epoch*, in which lease numbers continue after `first`. Only the permit
/// `kept` is adopted afterwards.
#[test]
fn blocks_expire_after_a_restore_from_a_backup() {
    let mut fixture = Fixture::new();
    let backup = restored_copy(&fixture.state);
    let (kept, lost) =
        (fixture.grant(&acquire("a")).unwrap(), fixture.grant(&acquire("b")).unwrap());
    fixture.state = backup;
    let first = next_epoch(fixture.state.highest_number());
    fixture.state.begin_epoch(first);

    fixture.apply(Command::Adopt(Adopt { lease: kept, owner: Some(OWNER) }));
    fixture.apply(Command::Acquire(acquire("c")));
    let held = fixture.state.held(&resource_name(), None, 9, LogTime(0)).unwrap();
    // The adopted lease keeps its number, and the new lease is the first of the new epoch.
    assert_eq!(held.iter().map(|view| view.id.seq).collect::<Vec<_>>(), [kept.seq, first + 1]);
    while let Some(due) = fixture.state.next_due() {
        fixture.apply_at(due, Command::Tick);
        fixture.state.check().unwrap();
    }
    // The block is removed after 67 s: 2 s of validity, a grace period of 5 s, and the default TTL
    // of 60 s for any permits that it granted.
    assert_eq!((fixture.blocks(), fixture.state.now()), (0, LogTime(67_000_000)));
    assert!(
        !fixture.state.is_unsettled(lost, Some(OWNER)) && fixture.state.is_of_earlier_epoch(lost)
    );
}

#[test]
fn the_expiry_of_many_blocks_is_spread_over_several_log_entries() {
    let (mut fixture, blocks) = (Fixture::new(), 3 * caps::WORK_PER_ENTRY_MAX as u64 / 4);
    // Obtain a report that opens a block, and replay it under many holder ids.
    let mut other_holder = Holder::new(ID, resource_name());
    let request = FastRequest { acquire: &acquire("a"), owner: None, call: 1, is_keyed: false };
    other_holder.grant(&fixture.state, request, (0, LogTime(0))).unwrap_err();
    let mut report = Report::new(ID);
    other_holder.report(&fixture.state, 0, Some(9), &mut report);
    for process in 2..=blocks {
        let holder = HolderId { process, ..ID };
        fixture.apply(Command::SyncBlocks(SyncBlocks { holder, ..report.sync.clone() }));
    }
    assert_eq!(fixture.blocks(), blocks);

    // Each block has two timers, and timers may use only half of an entry's work budget. So it
    // takes three entries to end all blocks.
    for _ in 0..3 {
        assert!(fixture.state.next_due().is_some());
        fixture.apply_at(LogTime(100_000_000), Command::Tick);
    }
    assert_eq!((fixture.blocks(), fixture.state.next_due()), (0, None));
}
