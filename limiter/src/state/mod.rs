//! The state of one group: its records, their indexes, and reads. Decisions are made in `lease/` and
//! `commands/`.
//!
//! | Module | Subject |
//! |---|---|
//! | `resource`, `lease` | The two main records |
//! | `admission` | The terms of a request, whether it fits, and whose turn it is |
//! | `lanes`, `templates`, `calendar` | Sharing a limit |
//! | `review` | The result of an edit, and whether it may take effect |
//! | `bill`, `daily` | The spend and the budgets of a lease; usage by day and month |
//! | `copies` | Regional copies of global budgets |
//! | `feedback` | Pauses and the adaptive pace |
//! | `blocks` | Capacity reserved for fast grants |
//! | `names` | The catalog of resource names |
//! | `schedule` | The timed work |
//! | `store`, `stored` | Tables, indexes and checkpoints; the stored forms of records |
//! | `views` | Reads |
//! | `check` | The invariants, as checks that tests run after every step |

pub(crate) mod admission;
pub(crate) mod bill;
pub(crate) mod blocks;
pub(crate) mod calendar;
pub(crate) mod capacity;
pub(crate) mod check;
pub(crate) mod copies;
pub(crate) mod daily;
pub(crate) mod feedback;
pub(crate) mod lanes;
pub(crate) mod lease;
pub(crate) mod names;
pub(crate) mod recovery;
pub(crate) mod resource;
pub(crate) mod respec;
pub(crate) mod review;
pub(crate) mod schedule;
pub(crate) mod store;
pub(crate) mod stored;
pub(crate) mod templates;
pub(crate) mod views;
pub(crate) mod violation;

use std::collections::BTreeMap;

use crate::caps;
use crate::collections::shared::Shared;
use crate::model::definition::Definition;
use crate::model::event::{BucketChange, Event, EventKind, QueueCounts};
use crate::model::level::{LEVEL_FIRST, Level};
use crate::model::name::LaneName;
use crate::model::spec::ResourceSpec;
use crate::model::time::LogTime;
use crate::state::resource::Resource;
use crate::state::store::changes::{CheckpointGeneration, Extent, NotCut};
use crate::state::store::indexes::Indexes;
use crate::state::store::records::{Record, RecordKey, Records};
use crate::state::violation::InvariantViolation;

/// The state of one group. It changes by [`State::apply`] only.
#[derive(Debug)]
pub struct State {
    pub(crate) records: Records,
    pub(crate) indexes: Indexes,
    /// Recently used specs, for sharing. Not replicated.
    pub(crate) specs: Shared<ResourceSpec>,
    /// Recently used own fields, for sharing. Not replicated.
    pub(crate) definitions: Shared<Definition>,
    /// Invariant violations since the process started. Not replicated.
    pub(crate) defects: u64,
}

/// A checkpoint that was cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cut {
    /// Records in the state.
    pub records: u64,
    /// Their digest.
    pub digest: u64,
    /// The generation that the cut began. Its slot lacks the changes from then on.
    pub generation: CheckpointGeneration,
}

/// The context shared by the commands of one entry.
#[derive(Debug)]
pub(crate) struct Entry {
    pub index: u64,
    pub now: LogTime,
    pub events: Vec<Event>,
    /// The remaining work allowance: leases that the entry may still end or grant besides those that
    /// its commands name.
    pub work_left: usize,
    /// Invariant violations outside any command.
    pub violations: Vec<String>,
    /// Below level 4, a command sets this to have its resource advanced on exit.
    pub advance_on_exit: bool,
    /// Unused units of the current release that exceeded their bucket's backlog, by counter id.
    pub surplus: BTreeMap<u32, u64>,
    /// Changes to token buckets, which go with the next event.
    pub buckets: Vec<BucketChange>,
}

impl Entry {
    pub fn new(index: u64, now: LogTime) -> Self {
        Self {
            index,
            now,
            events: Vec::new(),
            work_left: caps::WORK_PER_ENTRY_MAX,
            violations: Vec::new(),
            advance_on_exit: false,
            surplus: [].into(),
            buckets: Vec::new(),
        }
    }

    /// Records an event. The resource must already reflect it.
    pub fn emit(&mut self, resource: &Resource, kind: EventKind) {
        self.emit_in(resource, None, kind);
    }

    /// Records an event about a request in a lane.
    pub fn emit_in(&mut self, resource: &Resource, lane: Option<&LaneName>, kind: EventKind) {
        let standing = (!resource.deleted && resource.copy().is_none()).then(|| QueueCounts {
            queue_depth: resource.live.queue.total().count,
            queue_duplicates: resource.live.queue.duplicates(),
            held: u64::try_from(resource.live.held.len()).unwrap_or(u64::MAX),
        });
        let pattern = resource.instance().map(|instance| instance.pattern.clone());
        let (resource, lane) = (resource.name.clone(), lane.cloned());
        // The vector keeps its allocation for the next event.
        let buckets =
            if self.buckets.is_empty() { Box::default() } else { self.buckets.drain(..).collect() };
        self.events.push(Event { resource, standing, lane, pattern, kind, buckets });
    }

    /// Records an invariant violation that no command can report.
    pub fn note(&mut self, violation: InvariantViolation) {
        self.violations.push(violation.0.to_owned());
    }
}

impl Default for State {
    fn default() -> Self {
        Self::new()
    }
}

impl State {
    /// An empty state at the beginning of log time.
    #[must_use]
    pub fn new() -> Self {
        Self::seeded(0)
    }

    /// Creates an empty state with a hash seed. A secret per-process seed keeps clients from
    /// choosing colliding names.
    #[must_use]
    pub fn seeded(seed: u64) -> Self {
        Self {
            records: Records::new(),
            indexes: Indexes::seeded(seed),
            specs: Shared::default(),
            definitions: Shared::default(),
            defects: 0,
        }
    }

    /// The feature level.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        self.level().0
    }

    pub(crate) fn level(&self) -> Level {
        Level(self.records.features.as_ref().map_or(LEVEL_FIRST, |features| features.level))
    }

    /// Log time of the last applied entry.
    #[must_use]
    pub fn now(&self) -> LogTime {
        self.records.meta.now
    }

    /// Counts the invariant violations since the process started. Each one is a bug: its command
    /// was refused with [`crate::Refusal::Internal`], or its timed work was skipped.
    #[must_use]
    pub fn defects(&self) -> u64 {
        self.defects
    }

    /// An order-independent hash over all records: equal on all replicas that applied the same
    /// entries.
    pub fn digest(&mut self) -> u64 {
        self.records.rehash();
        self.records.changes.digest()
    }

    /// Records in the state.
    #[must_use]
    pub fn records(&self) -> u64 {
        u64::try_from(self.records.len()).unwrap_or(u64::MAX)
    }

    /// The size of all records and keys, without checkpoint envelopes. It may lag by up to
    /// [`crate::caps::STALE_RECORDS_MAX`] changes. O(1).
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.records.changes.bytes()
    }

    /// Counts the records changed or removed since a generation began; `None` if a full checkpoint is
    /// needed. O(1).
    #[must_use]
    pub fn changed_since(&self, generation: CheckpointGeneration) -> Option<u64> {
        let changed = self.records.changes.changed_since(generation)?;
        Some(u64::try_from(changed).unwrap_or(u64::MAX))
    }

    /// The current generation. A slot that was just loaded or cut lacks exactly the changes from this
    /// generation on.
    #[must_use]
    pub fn checkpoint_generation(&self) -> CheckpointGeneration {
        self.records.changes.generation()
    }

    /// Cuts a checkpoint for [`State::drain`], in time independent of the size of the state.
    ///
    /// # Errors
    /// [`NotCut`] if the previous one is still being drained, or the generation is too old.
    pub fn freeze(&mut self, extent: Extent) -> Result<Cut, NotCut> {
        let (records, digest) = (self.records(), self.digest());
        let generation = self.records.freeze(extent)?;
        Ok(Cut { records, digest, generation })
    }

    /// Abandons the checkpoint being drained, if any.
    pub fn abandon(&mut self) {
        self.records.changes.abandon();
    }

    /// Appends about `max` records as they were at the cut, each at most once, with `None` for
    /// removed ones. A removal may name a record that the slot never held.
    /// Returns false when the checkpoint is complete.
    pub fn drain(&mut self, max: usize, out: &mut Vec<(RecordKey, Option<Record>)>) -> bool {
        self.records.drain(max, out)
    }

    /// All records, in key order. For tests and small states; a checkpoint drains instead.
    pub fn to_records(&self) -> impl Iterator<Item = (RecordKey, Record)> {
        self.records.iter()
    }
}
