//! Record tables: a uniform interface to the containers of all kinds of records.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::collections::paged::{Id, Paged};
use crate::model::ids::ResourceId;
use crate::state::lanes::{Lane, LaneRecord};
use crate::state::resource::{Resource, ResourceRecord};
use crate::state::store::changes::Tracked;
use crate::state::store::packed::{Packed, ResourceTable};
use crate::state::store::records::{Meta, Record, RecordChanges, RecordKey};

/// A record whose kind does not match its key.
#[derive(Debug)]
pub struct WrongKind;

/// The type-erased records of one kind.
pub(crate) trait RecordTable {
    fn len(&self) -> usize;
    /// The first id at or after this one that has a record.
    fn id_from(&self, from: u64) -> Option<u64>;
    fn record(&self, id: u64) -> Option<Record>;
    /// Adds a stored record. Returns true if its key is a duplicate.
    fn load(
        &mut self,
        key: RecordKey,
        record: Record,
        changes: &mut RecordChanges,
    ) -> Result<bool, WrongKind>;
    fn rehash(&mut self, key: RecordKey, changes: &mut RecordChanges);
    /// Drains one record: `None` if it is missing, and `Some(None)` if the checkpoint has it
    /// already.
    fn carry(&mut self, id: u64, changes: &RecordChanges) -> Option<Option<Record>>;
}

/// The value of a record of some kind.
trait Value: Clone + Serialize + Into<Record> + TryFrom<Record, Error = WrongKind> {}

impl<T: Clone + Serialize + Into<Record> + TryFrom<Record, Error = WrongKind>> Value for T {}

/// The storage of one kind of record.
trait Container {
    type Value: Value;

    fn len(&self) -> usize;
    fn id_from(&self, from: u64) -> Option<u64>;
    fn at(&self, id: u64) -> Option<&Tracked<Self::Value>>;
    fn at_mut(&mut self, id: u64) -> Option<&mut Tracked<Self::Value>>;
    /// Inserts a record. Returns true if it replaced one.
    fn put(&mut self, id: u64, record: Tracked<Self::Value>) -> bool;
}

impl<C: Container> RecordTable for C {
    fn len(&self) -> usize {
        Container::len(self)
    }

    fn id_from(&self, from: u64) -> Option<u64> {
        Container::id_from(self, from)
    }

    fn record(&self, id: u64) -> Option<Record> {
        self.at(id).map(|record| (**record).clone().into())
    }

    fn load(
        &mut self,
        key: RecordKey,
        record: Record,
        changes: &mut RecordChanges,
    ) -> Result<bool, WrongKind> {
        let value = C::Value::try_from(record)?;
        Ok(self.put(key.id(), changes.load(key, value)))
    }

    fn rehash(&mut self, key: RecordKey, changes: &mut RecordChanges) {
        if let Some(record) = self.at_mut(key.id()) {
            changes.rehash(key, record);
        }
    }

    fn carry(&mut self, id: u64, changes: &RecordChanges) -> Option<Option<Record>> {
        self.at_mut(id).map(|record| changes.carry(record))
    }
}

impl<K: Id, T: Value> Container for Paged<K, Tracked<T>> {
    type Value = T;

    fn len(&self) -> usize {
        Self::len(self)
    }

    fn id_from(&self, from: u64) -> Option<u64> {
        self.first_from(from.into()).map(K::into)
    }

    fn at(&self, id: u64) -> Option<&Tracked<T>> {
        self.get(id.into())
    }

    fn at_mut(&mut self, id: u64) -> Option<&mut Tracked<T>> {
        self.get_mut(id.into())
    }

    fn put(&mut self, id: u64, record: Tracked<T>) -> bool {
        self.insert(id.into(), record).is_some()
    }
}

/// Implements [`Container`] for a type that keeps derived state next to its `record`.
macro_rules! with_derived_state {
    ($type:ty, $record:ty) => {
        impl<K: Id> Container for Paged<K, $type> {
            type Value = $record;

            fn len(&self) -> usize {
                Self::len(self)
            }

            fn id_from(&self, from: u64) -> Option<u64> {
                self.first_from(from.into()).map(K::into)
            }

            fn at(&self, id: u64) -> Option<&Tracked<$record>> {
                self.get(id.into()).map(|value| &value.record)
            }

            fn at_mut(&mut self, id: u64) -> Option<&mut Tracked<$record>> {
                self.get_mut(id.into()).map(|value| &mut value.record)
            }

            fn put(&mut self, id: u64, record: Tracked<$record>) -> bool {
                self.insert(id.into(), record.into()).is_some()
            }
        }
    };
}

with_derived_state!(Resource, ResourceRecord);
with_derived_state!(Lane, LaneRecord);

impl<K: Id, T: Value> Container for BTreeMap<K, Tracked<T>> {
    type Value = T;

    fn len(&self) -> usize {
        Self::len(self)
    }

    fn id_from(&self, from: u64) -> Option<u64> {
        self.range(K::from(from)..).next().map(|(id, _)| (*id).into())
    }

    fn at(&self, id: u64) -> Option<&Tracked<T>> {
        self.get(&id.into())
    }

    fn at_mut(&mut self, id: u64) -> Option<&mut Tracked<T>> {
        self.get_mut(&id.into())
    }

    fn put(&mut self, id: u64, record: Tracked<T>) -> bool {
        self.insert(id.into(), record).is_some()
    }
}

impl<T: Value> Container for Option<Tracked<T>> {
    type Value = T;

    fn len(&self) -> usize {
        usize::from(self.is_some())
    }

    fn id_from(&self, from: u64) -> Option<u64> {
        (from == 0 && self.is_some()).then_some(0)
    }

    fn at(&self, id: u64) -> Option<&Tracked<T>> {
        self.as_ref().filter(|_| id == 0)
    }

    fn at_mut(&mut self, id: u64) -> Option<&mut Tracked<T>> {
        self.as_mut().filter(|_| id == 0)
    }

    fn put(&mut self, _: u64, record: Tracked<T>) -> bool {
        self.replace(record).is_some()
    }
}

/// The meta record always exists, although it is a placeholder until it is loaded.
impl Container for Tracked<Meta> {
    type Value = Meta;

    fn len(&self) -> usize {
        1
    }

    fn id_from(&self, from: u64) -> Option<u64> {
        (from == 0).then_some(0)
    }

    fn at(&self, id: u64) -> Option<&Tracked<Meta>> {
        (id == 0).then_some(self)
    }

    fn at_mut(&mut self, id: u64) -> Option<&mut Tracked<Meta>> {
        (id == 0).then_some(self)
    }

    fn put(&mut self, _: u64, record: Tracked<Meta>) -> bool {
        let existed = !self.is_absent();
        *self = record;
        existed
    }
}

impl From<Packed> for Record {
    fn from(packed: Packed) -> Self {
        Self::Resource(packed.unpack())
    }
}

impl ResourceTable {
    /// Unpacks an instance, if it is packed. It counts as edited, so it is packed again later.
    pub fn unpack(&mut self, id: ResourceId, changes: &mut RecordChanges) {
        if let Some(packed) = self.packed.remove(id) {
            let mut record = packed.map(|packed| packed.unpack());
            changes.edit(id.key(), &mut record);
            self.unpacked.insert(id, record.into());
        }
    }
}

impl RecordTable for ResourceTable {
    fn len(&self) -> usize {
        self.count()
    }

    fn id_from(&self, from: u64) -> Option<u64> {
        let firsts = [self.unpacked.first_from(from.into()), self.packed.first_from(from.into())];
        firsts.into_iter().flatten().min().map(u64::from)
    }

    fn record(&self, id: u64) -> Option<Record> {
        self.unpacked.record(id).or_else(|| self.copy_packed(id.into()).map(Record::from))
    }

    fn load(
        &mut self,
        key: RecordKey,
        record: Record,
        changes: &mut RecordChanges,
    ) -> Result<bool, WrongKind> {
        let is_duplicate =
            self.unpacked.load(key, record, changes)? || self.packed.get(key.id().into()).is_some();
        self.pack(key.id().into());
        Ok(is_duplicate)
    }

    fn rehash(&mut self, key: RecordKey, changes: &mut RecordChanges) {
        self.unpacked.rehash(key, changes);
        self.pack(key.id().into());
    }

    fn carry(&mut self, id: u64, changes: &RecordChanges) -> Option<Option<Record>> {
        let packed = self.packed.get_mut(id.into()).map(|packed| changes.carry(packed));
        packed.or_else(|| self.unpacked.carry(id, changes))
    }
}
