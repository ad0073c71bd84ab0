//! One replica over a real store and a real log, and the operations and faults that tests apply to
//! it.
//!
//! A group keeps its two newest checkpoints in two *slots*, and overwrites them in turn.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use ratequeue_limiter::{
    Acquire, Command, Cost, LEVEL_MAX, LimitName, LimitSpec, LogTime, PutResource, RequestId,
    ResourceName, ResourceSpec, Rule, State, TtlMs, WaitMs,
};
use ratequeue_storage::{
    Entry, GroupName, Header, LogId, LogOptions, LogStore, ReadLimit, Slot, SlotError, SpaceProbe,
    StateOptions, StateStore,
};
use tempfile::TempDir;

use super::super::incoming::Incoming;
use super::super::{CheckpointError, Slots};
use crate::checkpoint::load;
use crate::format::batch::{self, EntryBatch};
use crate::format::membership;
use crate::format::record::{self, StateSink};
use crate::replica::checkpoint_trigger::{CheckpointPolicy, CheckpointTrigger};
use crate::replica::clock::{LogClock, SystemClock};
use crate::replica::{Machine, Replica};
use crate::sync::AtomicBool;

/// Creates a temporary directory, in memory if possible, because these tests do not test the disk.
fn temp_data_dir() -> TempDir {
    let memory = PathBuf::from("/dev/shm");
    tempfile::Builder::new()
        .tempdir_in(if memory.is_dir() { memory } else { std::env::temp_dir() })
        .unwrap()
}

/// A checkpoint store on a disk whose free space the test controls.
pub(super) struct Disk {
    pub(super) dir: TempDir,
    pub(super) free: Arc<AtomicU64>,
    pub(super) store: StateStore,
}

impl Disk {
    pub(super) fn new() -> Self {
        let (dir, free) = (temp_data_dir(), Arc::new(AtomicU64::new(u64::MAX)));
        let store = Self::open(&dir, &free);
        Self { dir, free, store }
    }

    fn open(dir: &TempDir, free: &Arc<AtomicU64>) -> StateStore {
        let free = Arc::clone(free);
        let space = SpaceProbe::new(move |_| Ok(free.load(Ordering::SeqCst)));
        let options = StateOptions { pause: Duration::ZERO, cache_bytes: 4 * 1024 * 1024, space };
        StateStore::open(dir.path().join("state"), options).unwrap().0
    }
}

/// One replica of a group, and its expected state.
pub(super) struct Node<'a> {
    disk: &'a Disk,
    group: GroupName,
    pub(super) log: LogStore,
    pub(super) replica: Arc<Replica>,
    pub(super) slots: Arc<Slots>,
    /// The expected state: the result of all entries, including those received in a snapshot.
    expected: State,
    /// The index of the last log entry.
    index: u64,
    /// The number of times that each case has occurred, for the coverage check.
    pub(super) counts: BTreeMap<&'static str, u64>,
}

/// Returns the command for the log entry at `index`: usually a put or an acquire.
fn random_commands(index: u64, random: &mut StdRng) -> Vec<Command> {
    // Some sequences raise the feature level, which migrates their slots to separate databases.
    if index > 8 && random.random_ratio(1, 40) {
        return vec![Command::RaiseLevel(LEVEL_MAX)];
    }
    let resource = ResourceName::new(&format!("r{}", random.random_range(0..4))).unwrap();
    let limit = LimitSpec::new(Rule::Concurrency { quota: 2 }, Cost::One);
    let spec = ResourceSpec {
        limits: BTreeMap::from([(LimitName::new("slots").unwrap(), limit)]),
        ..ResourceSpec::default()
    };

    let request = RequestId::new(&format!("q{index}")).unwrap();
    let put = PutResource::new(request.clone(), resource.clone(), spec);

    let acquire = Acquire {
        wait_ms: WaitMs::new(5_000).unwrap(),
        ttl_ms: Some(TtlMs::new(20_000).unwrap()),
        ..Acquire::new(request, resource)
    };

    vec![if random.random_ratio(1, 3) {
        Command::PutResource(put)
    } else {
        Command::Acquire(acquire)
    }]
}

impl<'a> Node<'a> {
    /// Starts an empty replica. `number` names its group, so that many replicas can share a disk.
    pub(super) fn new(disk: &'a Disk, number: u64) -> Self {
        let group = GroupName::new(format!("g{number}")).unwrap();
        let (log, replica, slots) = Self::start(disk, &group);
        let node = Self {
            disk,
            group,
            log,
            replica,
            slots,
            expected: State::new(),
            index: 0,
            counts: BTreeMap::new(),
        };

        // A log begins with entry 0.
        node.append(batch::encode(LogTime(0), &[]).unwrap());
        node
    }

    /// Loads the replica from disk, as `Group::open` does.
    fn start(disk: &Disk, group: &GroupName) -> (LogStore, Arc<Replica>, Arc<Slots>) {
        let path = disk.dir.path().join(format!("log-{group}"));
        let (log, _) = LogStore::open(path, LogOptions::default()).unwrap();
        let Ok(loaded) = load::load(&disk.store, group, &log, LEVEL_MAX).unwrap() else {
            panic!("no slot is intact")
        };
        let (checkpoints, _requests) = CheckpointTrigger::new(CheckpointPolicy::default());
        let clock = Arc::new(LogClock::new(Arc::new(SystemClock::default()), loaded.time));
        let replica =
            Replica::new(group.to_string(), 1, loaded.machine, clock, checkpoints, 0, LEVEL_MAX);
        let slots = Slots::new(disk.store.clone(), group.clone(), loaded.slots, LEVEL_MAX, true);
        (log, Arc::new(replica), slots)
    }

    fn count(&mut self, case: &'static str) {
        *self.counts.entry(case).or_default() += 1;
    }

    fn id(index: u64) -> LogId {
        LogId { term: 1, node: 1, index }
    }

    /// Appends and applies one to five random entries.
    pub(super) fn apply(&mut self, random: &mut StdRng) {
        for _ in 0..random.random_range(1..6) {
            self.index += 1;
            let (stamp, commands) =
                (LogTime(self.index * 700_000), random_commands(self.index, random));
            let payload = batch::encode(stamp, &commands).unwrap();
            self.append(payload);
            self.expected.apply(self.index, stamp, commands.clone());
            self.replica.apply(Self::id(self.index), EntryBatch { stamp, commands });
        }
        self.count("applied");
    }

    fn append(&self, payload: Bytes) {
        let (done, waiting) = std::sync::mpsc::channel();
        let entry = Entry { id: Self::id(self.index), payload };
        self.log.append(vec![entry], Box::new(move |result| done.send(result).unwrap())).unwrap();
        waiting.recv().unwrap().unwrap();
    }

    /// Writes a checkpoint in steps of three records, and purges the log if that succeeds.
    pub(super) fn checkpoint(&mut self) {
        let result = self.slots.checkpoint(&self.replica, &self.log, 3, &AtomicBool::new(false));
        self.count(if result.is_ok() { "checkpoints" } else { "deferred by a full disk" });
        match result {
            Ok(_) => self.purge(),
            // The writer detects an inconsistent checkpoint and returns an error. That must never
            // happen, so only a full disk is an acceptable error here.
            Err(error) => assert!(error.is_deferred() && self.is_full(), "{error}"),
        }
    }

    /// Returns true while the test limits the free space.
    pub(super) fn is_full(&self) -> bool {
        self.disk.free.load(Ordering::SeqCst) < u64::MAX
    }

    /// Purges the log up to the older slot, as the group does after every checkpoint.
    fn purge(&self) {
        let purged = self.log.state().purged;
        if let Some(upto) = self.slots.older().and_then(|older| older.applied)
            && Some(upto) > purged
        {
            self.log.purge(upto).unwrap();
        }
    }

    /// Simulates a crash in the middle of a checkpoint, and restarts.
    pub(super) fn kill(&mut self, random: &mut StdRng) {
        if let Ok((mut open, extent)) = self.slots.open(Some(super::super::Size::default())) {
            let mut machine = self.replica.machine.write();
            // Write up to two batches of records, and never commit the slot.
            machine.state.freeze(extent).unwrap();
            let mut records = Vec::new();
            for _ in 0..random.random_range(0..3) {
                machine.state.drain(2, &mut records);
            }
            for (key, record) in records {
                let (kind, id) = record::stored_key(key);
                match record {
                    Some(record) => {
                        open.writer.put(kind, id, &record::encode(&record).unwrap()).unwrap()
                    }
                    None => open.writer.delete(kind, id).unwrap(),
                }
            }
        }

        self.count("killed");
        self.restart();
    }

    /// Reloads the replica from disk, replays its log, and asserts that it has the expected state.
    pub(super) fn restart(&mut self) {
        self.log.close().unwrap();
        let (log, replica, slots) = Self::start(self.disk, &self.group);
        (self.log, self.replica, self.slots) = (log, replica, slots);
        let from = self.replica.machine.read().applied.map_or(0, |applied| applied.index + 1);
        let limit = ReadLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
        for entry in self.log.read_bounded(from..self.index + 1, limit).unwrap() {
            self.replica.apply(entry.id, batch::decode(&entry.payload).unwrap());
        }
        assert_eq!(
            self.replica.machine.write().state.digest(),
            self.expected.digest(),
            "after a restart"
        );
    }

    /// Receives a snapshot, which is at random interrupted, incomplete, discarded or installed.
    pub(super) fn receive(&mut self, random: &mut StdRng) {
        let Ok(mut incoming) = self.slots.receive() else {
            assert!(self.is_full());
            return;
        };
        let ahead = random.random_range(0..4);
        let mut leader = State::from_records(self.expected.to_records()).unwrap();
        let mut entries = Vec::new();
        for index in self.index + 1..=self.index + ahead {
            let (stamp, commands) = (LogTime(index * 700_000), random_commands(index, random));
            leader.apply(index, stamp, commands.clone());
            entries.push((stamp, commands));
        }

        let records: Vec<_> = leader.to_records().collect();
        let is_complete = random.random_ratio(1, 2);
        let sent = if is_complete { records.len() } else { random.random_range(0..=records.len()) };
        // Some transfers omit a record, but still run to their end.
        let omits_record = !is_complete && random.random_ratio(2, 3);
        let omitted = omits_record.then(|| random.random_range(0..records.len()));
        let sent = if omitted.is_some() { records.len() } else { sent };
        for (nth, (key, record)) in records[..sent].iter().enumerate() {
            if omitted == Some(nth) {
                continue;
            }
            let (kind, id) = record::stored_key(*key);
            if incoming.record(kind, id, &record::encode(record).unwrap()).is_err() {
                assert!(self.is_full());
                return;
            }
        }
        let membership =
            membership::encode_stored(&self.replica.machine.read().membership).unwrap();
        let applied = Some(Self::id(self.index + ahead));
        let (records, digest) = (records.len() as u64, leader.digest());
        let sent_header =
            Header { applied, membership, records, digest, sequence: 0, received: true };

        if omitted.is_some() {
            self.count("incomplete");
            let error = incoming.finish(&sent_header).expect_err("the snapshot lacks a record");
            assert!(matches!(error, CheckpointError::Slot(SlotError::Mismatch { .. })), "{error}");
            return;
        }
        if !is_complete || random.random_ratio(1, 3) {
            self.count("aborted");
            if is_complete {
                // The snapshot has arrived intact, but openraft discards it.
                drop(incoming.finish(&sent_header).map(drop));
            } else {
                self.abort_transfer(incoming);
            }
            return;
        }
        let Ok(received) = incoming.finish(&sent_header) else {
            panic!("a complete snapshot was rejected")
        };
        match received.commit() {
            Ok((header, state, guard)) => {
                self.count("installed");
                let membership = self.replica.machine.read().membership.clone();
                self.replica.replace(Machine { state, applied: header.applied, membership });
                drop(guard);
                self.index += ahead;
                for (index, (stamp, commands)) in (self.index + 1 - ahead..).zip(entries) {
                    self.expected.apply(index, stamp, commands);
                }
                self.log.purge(Self::id(self.index)).unwrap();
            }
            Err(error) => assert!(error.is_deferred() && self.is_full(), "{error}"),
        }
    }

    /// Aborts a snapshot transfer while another thread is trying to begin a checkpoint.
    fn abort_transfer(&self, incoming: Incoming) {
        let (slots, has_started) = (Arc::clone(&self.slots), Arc::new(AtomicBool::new(false)));
        let started_flag = Arc::clone(&has_started);
        let checkpointer = std::thread::spawn(move || {
            started_flag.store(true, Ordering::SeqCst);
            loop {
                match slots.open(Some(super::super::Size::default())) {
                    Err(CheckpointError::Busy) => std::hint::spin_loop(),
                    other => return other.map(drop),
                }
            }
        });

        while !has_started.load(Ordering::SeqCst) {
            std::hint::spin_loop();
        }

        drop(incoming);
        let opened = checkpointer.join().unwrap();
        let is_disk_full = opened.as_ref().is_err_and(CheckpointError::is_disk_full);
        assert!(opened.is_ok() || (is_disk_full && self.is_full()), "{opened:?}");
    }

    /// Asserts that the log has all entries after some slot that verifies, or has never been
    /// purged.
    pub(super) fn check(&self, step: &str) {
        let first = self.log.state().first_index();
        let mut is_continuous = first == 0;
        for slot in Slot::ALL {
            match self.disk.store.read_slot(&self.group, slot, &mut StateSink::default()) {
                Ok(header) => {
                    is_continuous |= first <= header.applied.map_or(0, |applied| applied.index) + 1
                }
                Err(SlotError::Empty) => {}
                Err(error) => {
                    panic!("after {step}: slot {slot} is committed but unreadable: {error}")
                }
            }
        }

        assert!(is_continuous, "after {step}: the log does not continue from any intact slot");
        if let Some(newest) = self.slots.newest() {
            let header = self.disk.store.header(&self.group, newest.slot);
            assert_eq!(
                header.as_ref(),
                Ok(&newest.header),
                "after {step}: the newest slot's header differs between disk and memory"
            );
        }
    }
}
