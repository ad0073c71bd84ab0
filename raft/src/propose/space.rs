//! Polls the free disk space and derives the disk pressure from it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use ratequeue_storage::SpaceLimit;

use crate::caps;
use crate::checkpoint::slots::Slots;
use crate::replica::Replica;

/// The level of disk pressure, by the writes that are still accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskPressure {
    /// No writes are accepted.
    Gone,
    /// Only writes that end leases are accepted.
    Scarce,
    /// New leases and resources are rejected, to keep the reserve for the log and the next
    /// checkpoint.
    Low,
    /// All writes are accepted.
    Enough,
}

/// The disk space of a group on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskStatus {
    /// The disk pressure.
    pub room: DiskPressure,
    /// Free bytes.
    pub free_bytes: u64,
    /// The reserve, below which new leases and resources are rejected.
    pub reserve_bytes: u64,
}

/// Free space on the file system of a group's log and checkpoints.
pub(crate) struct Space {
    log_dir: PathBuf,
    replica: Arc<Replica>,
    slots: Arc<Slots>,
    last: Mutex<LastCheck>,
}

/// The cached result of the last check.
#[derive(Debug, Clone, Copy)]
struct LastCheck {
    room: DiskPressure,
    at: Option<Instant>,
}

impl Space {
    pub fn new(log_dir: PathBuf, replica: Arc<Replica>, slots: Arc<Slots>) -> Self {
        Self {
            log_dir,
            replica,
            slots,
            last: Mutex::new(LastCheck { room: DiskPressure::Enough, at: None }),
        }
    }

    /// Returns the record bytes that the reserve must cover: see [`Slots::pending_bytes`].
    pub fn pending_bytes(&self) -> u64 {
        self.slots.pending_bytes(&self.replica.machine.read().state)
    }

    /// Returns `None` if the free space cannot be read.
    pub fn status(&self) -> Option<DiskStatus> {
        let (free_bytes, limit) = self.measure()?;
        Some(DiskStatus { room: self.room(), free_bytes, reserve_bytes: limit.free_bytes_min })
    }

    /// Reads the free and the required bytes.
    fn measure(&self) -> Option<(u64, SpaceLimit)> {
        let free_bytes = self.slots.store().free_bytes_at(&self.log_dir).ok()?;
        let limit = SpaceLimit::for_checkpoints(self.pending_bytes(), self.slots.unused_bytes());
        Some((free_bytes, limit))
    }

    /// Returns the disk pressure, cached briefly. If the free space cannot be read, the last value
    /// is kept.
    pub fn room(&self) -> DiskPressure {
        let now = Instant::now();
        let mut last = self.last.lock();
        if last.at.is_some_and(|at| now.saturating_duration_since(at) < caps::SPACE_CHECK_INTERVAL)
        {
            return last.room;
        }

        last.at = Some(now);
        if let Some((free, limit)) = self.measure() {
            let room = match free {
                free if free < caps::FREE_BYTES_LAST => DiskPressure::Gone,
                free if free < caps::FREE_BYTES_SCARCE => DiskPressure::Scarce,
                free if limit.is_full(free, last.room < DiskPressure::Enough) => DiskPressure::Low,
                _ => DiskPressure::Enough,
            };
            if room != last.room {
                let (group, reserve) = (self.slots.group(), limit.free_bytes_min);
                tracing::warn!(%group, free, reserve, ?room, "disk space");
            }
            last.room = room;
        }
        last.room
    }
}
