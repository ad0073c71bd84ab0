//! Tracks which database holds each slot.
//!
//! Releases up to 0.2.0 keep all slots in one shared database, and can read nothing else. A slot
//! moves to a separate database by being written there in full:
//!
//! ```text
//!  state/db            eu/0  eu/1         (eu/0) eu/1          deleted
//!  state/slots/eu.0                 -->    eu/0          -->   eu/0
//!  state/slots/eu.1                                            eu/1
//! ```
//!
//! The separate database counts once it has a header, and hides the slot's tree in the shared one.
//! Until then that tree is untouched, so an interrupted move loses nothing. The shared database is
//! deleted when all its trees are hidden.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::database::Database;
use super::db::{io_error, read_header};
use super::slot::Slot;
use super::{SlotError, StateError};
use crate::group::GroupName;
use crate::keys;

/// The database that holds a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// One database for all slots, which releases up to 0.2.0 can read. Corruption of one slot can
    /// destroy the others.
    Shared,
    /// A database for this slot alone.
    Separate,
}

/// A slot of a group.
pub(super) type SlotId = (GroupName, Slot);

/// All databases of a store.
pub(super) struct Databases {
    pub(super) shared: Arc<Database>,
    /// The parent of the separate databases.
    dir: PathBuf,
    cache_bytes: u64,
    /// Never locked across I/O, because the proposer reads it.
    places: Mutex<BTreeMap<SlotId, Place>>,
    /// Held while a tree is added to the shared database, and while that database is taken away.
    pub(super) shared_change: Mutex<()>,
}

/// The copies of one slot.
#[derive(Default)]
struct Place {
    separate: Option<Arc<Database>>,
    /// The separate database has a header, although perhaps a corrupt one.
    has_header: bool,
    has_shared_tree: bool,
}

impl Place {
    fn is_shared(&self) -> bool {
        self.has_shared_tree && !self.has_header
    }
}

impl Databases {
    pub(super) fn new(state_dir: &Path, cache_bytes: u64) -> Self {
        Self {
            shared: Arc::new(Database::new(state_dir.to_path_buf(), cache_bytes)),
            dir: state_dir.join(keys::DIR_SLOTS),
            // A node has two groups with two slots each.
            cache_bytes: cache_bytes / 4,
            places: Mutex::default(),
            shared_change: Mutex::default(),
        }
    }

    /// Opens the existing databases. Quarantines corrupt ones in `data_dir`, and returns the new
    /// path of the last.
    pub(super) fn load(&self, data_dir: &Path) -> Result<Option<PathBuf>, StateError> {
        let mut moved_aside = self.shared.load(data_dir)?;
        let trees = self.shared.current.read().db.as_ref().map(|db| db.tree_names());
        for id in trees.iter().flatten().filter_map(|name| keys::parse_tree_name(name)) {
            self.add_shared_tree(&id);
        }

        let io = |error| io_error("listing the slots", &error);
        for entry in fs::read_dir(&self.dir).map_err(io)? {
            let name = entry.map_err(io)?.file_name();
            let Some(id) = name.to_str().and_then(keys::parse_slot_dir_name) else { continue };
            let database = self.get(&id, Layout::Separate);
            moved_aside = database.load(data_dir)?.or(moved_aside);
            let header = database.with_tree(&keys::tree_name(&id.0, id.1), read_header);
            self.set_header(&id, !matches!(header, Ok(None | Some(Err(SlotError::Empty)))));
        }
        Ok(moved_aside)
    }

    /// Returns the layout from which a slot is read.
    pub(super) fn layout(&self, id: &SlotId) -> Layout {
        match self.places.lock().get(id) {
            Some(place) if place.separate.is_some() && !place.is_shared() => Layout::Separate,
            Some(_) | None => Layout::Shared,
        }
    }

    /// Returns the database from which a slot is read.
    pub(super) fn of(&self, id: &SlotId) -> Arc<Database> {
        self.get(id, self.layout(id))
    }

    /// Returns the slot's database in this layout. It need not exist on disk.
    pub(super) fn get(&self, id: &SlotId, layout: Layout) -> Arc<Database> {
        if layout == Layout::Shared {
            return Arc::clone(&self.shared);
        }
        let dir = self.dir.join(keys::slot_dir_name(&id.0, id.1));
        let mut places = self.places.lock();
        let separate = &mut places.entry(id.clone()).or_default().separate;
        Arc::clone(separate.get_or_insert_with(|| Arc::new(Database::new(dir, self.cache_bytes))))
    }

    /// Returns the slot's separate database, if it ever had one.
    pub(super) fn separate(&self, id: &SlotId) -> Option<Arc<Database>> {
        self.places.lock().get(id)?.separate.clone()
    }

    /// Returns true if the slot keeps the shared database from being deleted.
    pub(super) fn is_shared(&self, id: &SlotId) -> bool {
        self.places.lock().get(id).is_some_and(Place::is_shared)
    }

    pub(super) fn all(&self) -> Vec<Arc<Database>> {
        let places = self.places.lock();
        let separate = places.values().filter_map(|place| place.separate.clone());
        separate.chain([Arc::clone(&self.shared)]).collect()
    }

    /// Records whether the slot's separate database has a header.
    pub(super) fn set_header(&self, id: &SlotId, has_header: bool) {
        self.places.lock().entry(id.clone()).or_default().has_header = has_header;
    }

    pub(super) fn add_shared_tree(&self, id: &SlotId) {
        self.places.lock().entry(id.clone()).or_default().has_shared_tree = true;
    }

    pub(super) fn forget_shared_trees(&self) {
        self.places.lock().values_mut().for_each(|place| place.has_shared_tree = false);
    }

    /// Deletes the shared database if no slot is read from it any more.
    pub(super) fn remove_shared_if_unused(&self) -> Result<(), StateError> {
        let _change = self.shared_change.lock();
        let is_used = self.places.lock().values().any(Place::is_shared);
        if is_used || !self.shared.exists()? {
            return Ok(());
        }
        self.forget_shared_trees();
        self.shared.remove()?;
        tracing::info!("every checkpoint has its own database now; deleted the shared one");
        Ok(())
    }
}
