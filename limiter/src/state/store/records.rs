//! The state as keyed records, which is how checkpoints and snapshots store it.
//!
//! `kinds!` declares every kind of record with its table (`table.rs`). Hashing, draining, loading
//! and counting are generic over that list. Ids are never reused.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::collections::paged::Paged;
use crate::model::api_key::ApiKey;
use crate::model::daily::RegionRemoval;
use crate::model::ids::{BlockId, LaneId, LeaseSeq, ResourceId, RowId};
use crate::model::level::{
    Features, LEVEL_BUDGETS, LEVEL_COPIES, LEVEL_DELETE_USAGE, LEVEL_EDITS, LEVEL_FEEDBACK,
    LEVEL_MONTHS, LEVEL_REMOVALS, LEVEL_RESTORES, LEVEL_SHARING,
};
use crate::model::name::RequestId;
use crate::model::outcome::{Reply, ResourceView};
use crate::model::recovery::Recovery;
use crate::model::stored::stored;
use crate::model::time::LogTime;
use crate::state::blocks::Block;
use crate::state::calendar::Calendars;
use crate::state::copies::{Receipts, Reports};
use crate::state::daily::gaps::Gaps;
use crate::state::daily::row::UsageRecord;
use crate::state::lanes::{Lane, LaneRecord};
use crate::state::lease::LeaseRecord;
use crate::state::names::{Catalog, NameReservation};
use crate::state::resource::{Resource, ResourceRecord};
use crate::state::store::changes::{
    ChangeTracker, CheckpointGeneration, Extent, Next, NotCut, Tracked,
};
use crate::state::store::packed::ResourceTable;
use crate::state::store::table::{RecordTable, WrongKind};
use crate::state::templates::{Edits, TemplateChange};
use crate::state::violation::{Inconsistent, InvariantViolation};

/// Declares the kinds of records as `Kind(id, if there are several) holds Type on table`. Their
/// order is hashed, so a new kind must come last.
macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident $(($id:ident: $number:ty))? holds $value:ident on $table:ident;)+) => {
        /// The key of a record.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum RecordKey {
            $($(#[$doc])* $kind $(($number))?,)+
        }

        /// The value of a record.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Record {
            $(#[doc = concat!("Of [`RecordKey::", stringify!($kind), "`].")] $kind($value),)+
        }

        /// A kind of records, in the order of their keys.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Kind {
            $($kind,)+
        }

        impl Kind {
            const ALL: &[Self] = &[$(Self::$kind),+];

            /// The key of a record of this kind. A singleton has the id 0.
            fn key(self, id: u64) -> RecordKey {
                match self {
                    $(Self::$kind => RecordKey::$kind $((<$number>::from(id)))?,)+
                }
            }
        }

        impl RecordKey {
            fn kind(self) -> Kind {
                match self {
                    $(Self::$kind { .. } => Kind::$kind,)+
                }
            }

            /// The id of the record; 0 for a singleton.
            pub(crate) fn id(self) -> u64 {
                match self {
                    $(Self::$kind $(($id))? => kinds!(@id $($id)?),)+
                }
            }
        }

        impl Records {
            fn table(&self, kind: Kind) -> &dyn RecordTable {
                match kind {
                    $(Kind::$kind => &self.$table,)+
                }
            }

            fn table_mut(&mut self, kind: Kind) -> (&mut dyn RecordTable, &mut RecordChanges) {
                let table: &mut dyn RecordTable = match kind {
                    $(Kind::$kind => &mut self.$table,)+
                };
                (table, &mut self.changes)
            }
        }

        $(impl From<$value> for Record {
            fn from(value: $value) -> Self {
                Self::$kind(value)
            }
        }

        impl TryFrom<Record> for $value {
            type Error = WrongKind;
            fn try_from(record: Record) -> Result<Self, WrongKind> {
                if let Record::$kind(value) = record { Ok(value) } else { Err(WrongKind) }
            }
        })+
    };
    (@id) => { 0 };
    (@id $id:ident) => { $id };
}

kinds! {
    /// The group's time and counters.
    Meta holds Meta on meta;
    /// A resource.
    Resource(id: u64) holds ResourceRecord on resources;
    /// A lease in any stage.
    Lease(seq: u64) holds LeaseRecord on leases;
    /// The retained response to a change.
    RememberedRequest(id: u64) holds RememberedRequest on remembered;
    /// The catalog's counters. Absent until they are needed.
    Catalog holds Catalog on catalog;
    /// A current or released name reservation.
    Claim(id: u64) holds NameReservation on claims;
    /// The feature level. Absent until it is raised.
    Features holds Features on features;
    /// An API key.
    ApiKey(id: u64) holds ApiKey on api_keys;
    /// A lane that is in use.
    Lane(id: u64) holds LaneRecord on lanes;
    /// A change of a template that some instances have yet to follow.
    TemplateChange(number: u64) holds TemplateChange on template_changes;
    /// The current calendar generations. Absent until a fixed window is defined.
    Calendars holds Calendars on calendars;
    /// A block of fast grants, by the lease number of its first permit.
    Block(seq: u64) holds Block on blocks;
    /// A row of daily or monthly usage.
    Usage(id: u64) holds UsageRecord on usage;
}

impl ResourceId {
    pub fn key(self) -> RecordKey {
        RecordKey::Resource(self.0)
    }
}

impl LeaseSeq {
    pub fn key(self) -> RecordKey {
        RecordKey::Lease(self.0)
    }
}

impl LaneId {
    pub fn key(self) -> RecordKey {
        RecordKey::Lane(self.0)
    }
}

impl BlockId {
    pub fn key(self) -> RecordKey {
        RecordKey::Block(self.0)
    }
}

impl RowId {
    pub fn key(self) -> RecordKey {
        RecordKey::Usage(self.0)
    }
}

/// The tracker of all records.
pub(crate) type RecordChanges = ChangeTracker<RecordKey, Record>;

/// All records of a group. They are edited through `changes` only.
#[derive(Debug)]
pub(crate) struct Records {
    pub meta: Tracked<Meta>,
    pub resources: ResourceTable,
    pub leases: Paged<LeaseSeq, Tracked<LeaseRecord>>,
    pub remembered: Paged<u64, Tracked<RememberedRequest>>,
    pub catalog: Option<Tracked<Catalog>>,
    pub claims: Paged<u64, Tracked<NameReservation>>,
    pub features: Option<Tracked<Features>>,
    pub api_keys: BTreeMap<u64, Tracked<ApiKey>>,
    pub lanes: Paged<LaneId, Lane>,
    pub template_changes: BTreeMap<u64, Tracked<TemplateChange>>,
    pub calendars: Option<Tracked<Calendars>>,
    pub blocks: BTreeMap<BlockId, Tracked<Block>>,
    pub usage: Paged<RowId, Tracked<UsageRecord>>,
    pub changes: RecordChanges,
    /// The counters at recent cuts, by the generation that each began. A slot has no later record.
    cuts: VecDeque<(CheckpointGeneration, Meta)>,
}

/// The cuts that are tracked: those of both slots, and the one being drained.
const CUTS_KNOWN: usize = 3;

impl Records {
    /// The records of a group at the beginning of log time.
    pub fn new() -> Self {
        let mut changes = RecordChanges::default();
        let meta = changes.create(RecordKey::Meta, Meta::default());
        Self { meta, ..Self::unloaded(changes) }
    }

    /// An empty set, without even the meta record, for loading.
    pub fn unloaded(changes: RecordChanges) -> Self {
        Self {
            meta: Tracked::absent(Meta::default()),
            resources: ResourceTable::default(),
            leases: Paged::default(),
            remembered: Paged::default(),
            catalog: None,
            claims: Paged::default(),
            features: None,
            api_keys: BTreeMap::new(),
            lanes: Paged::default(),
            template_changes: BTreeMap::new(),
            calendars: None,
            blocks: BTreeMap::new(),
            usage: Paged::default(),
            changes,
            cuts: VecDeque::new(),
        }
    }

    pub fn len(&self) -> usize {
        Kind::ALL.iter().map(|kind| self.table(*kind).len()).sum()
    }

    /// Adds a stored record. Returns true if its key is a duplicate.
    pub fn load(&mut self, key: RecordKey, record: Record) -> Result<bool, Inconsistent> {
        let (table, changes) = self.table_mut(key.kind());
        table
            .load(key, record, changes)
            .map_err(|WrongKind| Inconsistent(format!("the record of {key:?} has the wrong kind")))
    }

    /// Rehashes all changed records.
    pub fn rehash(&mut self) {
        while let Some(key) = self.changes.pop_stale() {
            let (table, changes) = self.table_mut(key.kind());
            table.rehash(key, changes);
        }
        debug_assert_eq!(self.changes.stale_len(), 0, "all hashes are fresh");
    }

    /// All records, in key order.
    pub fn iter(&self) -> impl Iterator<Item = (RecordKey, Record)> {
        let keys = std::iter::successors(self.key_after(None), |key| self.key_after(Some(*key)));
        keys.filter_map(|key| self.table(key.kind()).record(key.id()).map(|record| (key, record)))
    }

    /// The key after this one, or the first key for `None`. O(log n).
    fn key_after(&self, key: Option<RecordKey>) -> Option<RecordKey> {
        let first_of =
            |kind: Kind, from: u64| self.table(kind).id_from(from).map(|id| kind.key(id));
        let Some(key) = key else { return Kind::ALL.iter().find_map(|kind| first_of(*kind, 0)) };

        let same = key.id().checked_add(1).and_then(|from| first_of(key.kind(), from));
        let mut later = Kind::ALL.iter().filter(|kind| **kind > key.kind());
        same.or_else(|| later.find_map(|kind| first_of(*kind, 0)))
    }

    /// Cuts a checkpoint, and begins a generation.
    pub fn freeze(&mut self, extent: Extent) -> Result<CheckpointGeneration, NotCut> {
        let generation = self.changes.freeze(extent)?;
        if self.cuts.len() == CUTS_KNOWN {
            self.cuts.pop_front();
        }
        self.cuts.push_back((generation, (*self.meta).clone()));
        Ok(generation)
    }

    /// Returns true if a record is known to have been created after the cut that began a generation.
    fn is_made_since(&self, generation: CheckpointGeneration, key: RecordKey) -> bool {
        self.cuts.iter().find(|(begun, _)| *begun == generation).is_some_and(
            |(_, then)| match key {
                RecordKey::Lease(seq) | RecordKey::Block(seq) => seq > then.leases_made,
                RecordKey::RememberedRequest(id) => id > then.requests_remembered,
                RecordKey::Resource(id) => id > then.resources_made,
                RecordKey::Lane(id) => id > then.lanes_made,
                RecordKey::Usage(id) => id > then.rows_made,
                RecordKey::TemplateChange(number) => number > then.template_changes,
                RecordKey::Meta
                | RecordKey::Calendars
                | RecordKey::Catalog
                | RecordKey::Claim(_)
                | RecordKey::Features
                | RecordKey::ApiKey(_) => false,
            },
        )
    }

    /// Appends about `max` records of the checkpoint. Returns false when it is complete.
    pub fn drain(&mut self, max: usize, out: &mut Vec<(RecordKey, Option<Record>)>) -> bool {
        out.append(&mut self.changes.take_aside());
        let since = self.changes.since();
        for _ in 0..max {
            let key = match self.changes.next_frozen() {
                Some(Next::Key(key)) => key,
                Some(Next::After(key)) => {
                    let next = self.key_after(key);
                    self.changes.passed(next);
                    let Some(next) = next else { break };
                    next
                }
                None => break,
            };

            let (table, changes) = self.table_mut(key.kind());
            match table.carry(key.id(), changes) {
                Some(Some(record)) => out.push((key, Some(record))),
                Some(None) => {}
                // Most leases are created and evicted between two checkpoints, so the slot never
                // had them.
                None if since.is_some_and(|since| self.is_made_since(since, key)) => {}
                None if self.changes.was_gone(key) => out.push((key, None)),
                None => {}
            }
        }
        !self.changes.finish()
    }

    /// A resource that must exist.
    pub fn resource(&self, id: ResourceId) -> Result<&Resource, InvariantViolation> {
        self.resources.get(id).ok_or_else(|| InvariantViolation::new("a resource is missing"))
    }

    /// The record of a resource that must exist, for editing.
    pub fn edit_resource(
        &mut self,
        id: ResourceId,
    ) -> Result<&mut ResourceRecord, InvariantViolation> {
        let resource = self.resources.get_mut(id);
        let resource = resource.ok_or_else(|| InvariantViolation::new("a resource is missing"))?;
        Ok(self.changes.edit(id.key(), &mut resource.record))
    }

    /// A resource that must exist, for editing its derived state.
    pub fn resource_mut(&mut self, id: ResourceId) -> Result<&mut Resource, InvariantViolation> {
        self.resources.get_mut(id).ok_or_else(|| InvariantViolation::new("a resource is missing"))
    }

    /// A lease that must exist.
    pub fn lease(&self, seq: LeaseSeq) -> Result<&LeaseRecord, InvariantViolation> {
        self.leases
            .get(seq)
            .map(|lease| &**lease)
            .ok_or_else(|| InvariantViolation::new("an indexed lease is missing"))
    }

    /// The record of a lease that must exist, for editing.
    pub fn edit_lease(&mut self, seq: LeaseSeq) -> Result<&mut LeaseRecord, InvariantViolation> {
        let lease = self.leases.get_mut(seq);
        let lease = lease.ok_or_else(|| InvariantViolation::new("an indexed lease is missing"))?;
        Ok(self.changes.edit(seq.key(), lease))
    }

    /// A lease together with its resource, for editing.
    pub fn lease_mut(&mut self, seq: LeaseSeq) -> Result<EditLease<'_>, InvariantViolation> {
        self.place_mut(seq, None)
    }

    /// A lease together with a resource in whose queue it waits, or with its own for `None`.
    pub fn place_mut(
        &mut self,
        seq: LeaseSeq,
        id: Option<ResourceId>,
    ) -> Result<EditLease<'_>, InvariantViolation> {
        let Some(lease) = self.leases.get_mut(seq) else {
            return Err(InvariantViolation::new("an indexed lease is missing"));
        };
        let Some(resource) = self.resources.get_mut(id.unwrap_or(lease.resource)) else {
            return Err(InvariantViolation::new("a resource is missing"));
        };
        Ok(EditLease { lease, resource, meta: &mut self.meta, changes: &mut self.changes })
    }
}

/// The records that a lease transition edits.
pub(crate) struct EditLease<'a> {
    pub lease: &'a mut Tracked<LeaseRecord>,
    pub resource: &'a mut Resource,
    pub meta: &'a mut Tracked<Meta>,
    pub changes: &'a mut RecordChanges,
}

/// The group's time and counters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Meta {
    /// Log time of the last applied entry.
    pub(crate) now: LogTime,
    pub(crate) leases_made: u64,
    pub(crate) resources_made: u64,
    pub(crate) requests_remembered: u64,
    pub(crate) fencing_token: u64,
    /// The number of leases and changes evicted early because there were too many.
    pub(crate) forgotten_early: u64,
    pub(crate) lanes_made: u64,
    /// The number of the last template change that had instances to reach.
    pub(crate) template_changes: u64,
    pub(crate) rows_made: u64,
    /// The number of times that usage went to a daily overflow row.
    pub(crate) usage_overflow: u64,
    pub(crate) usage_gaps: Gaps,
    pub(crate) reports: Reports,
    pub(crate) receipts: Receipts,
    /// The day to which undated usage was last moved.
    pub(crate) first_date: Option<i32>,
    /// In the global group: the removed regions, earliest first.
    pub(crate) removals: Vec<RegionRemoval>,
    /// In the global group: the lost nodes and the restored regions.
    pub(crate) recovery: Recovery,
    pub(crate) edits: Edits,
}
stored!(Meta: [] now [leases_made, resources_made, requests_remembered, fencing_token, forgotten_early] {
    1: lanes_made since LEVEL_SHARING,
    2: template_changes since LEVEL_SHARING,
    3: rows_made since LEVEL_BUDGETS,
    4: usage_overflow since LEVEL_BUDGETS,
    5: usage_gaps since LEVEL_MONTHS,
    6: reports since LEVEL_COPIES,
    7: receipts since LEVEL_COPIES,
    8: first_date since LEVEL_DELETE_USAGE,
    9: removals since LEVEL_REMOVALS,
    10: recovery since LEVEL_RESTORES,
    11: edits since LEVEL_EDITS,
});

/// The retained response to a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RememberedRequest {
    pub(crate) request: RequestId,
    pub(crate) body: u64,
    pub(crate) at: LogTime,
    pub(crate) reply: ChangeReply,
    /// True once `at` has been moved past a gap in the log.
    pub(crate) renewed: bool,
}
stored!(RememberedRequest: [request, body] at [reply] { 1: renewed since LEVEL_FEEDBACK });

/// A [`Reply`] that takes little memory for the usual changes. It is stored as one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Reply", into = "Reply")]
pub(crate) enum ChangeReply {
    Put { created: bool, resource: Arc<ResourceView> },
    Patched(Arc<ResourceView>),
    Other(Box<Reply>),
}

impl From<Reply> for ChangeReply {
    fn from(reply: Reply) -> Self {
        if let Reply::Put { created, resource } = reply {
            Self::Put { created, resource }
        } else if let Reply::Patched(resource) = reply {
            Self::Patched(resource)
        } else {
            Self::Other(Box::new(reply))
        }
    }
}

impl From<ChangeReply> for Reply {
    fn from(reply: ChangeReply) -> Self {
        match reply {
            ChangeReply::Put { created, resource } => Self::Put { created, resource },
            ChangeReply::Patched(resource) => Self::Patched(resource),
            ChangeReply::Other(reply) => *reply,
        }
    }
}
