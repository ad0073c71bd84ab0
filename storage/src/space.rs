//! Free space and the disk reserve, which rejects new work before the disk is full.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::caps;

/// Returns the bytes available to unprivileged processes on the file system of `path`.
///
/// # Errors
/// If `statvfs` fails.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Measures free space. Tests substitute their own function.
#[derive(Clone)]
pub struct SpaceProbe(Arc<Probe>);

type Probe = dyn Fn(&Path) -> io::Result<u64> + Send + Sync;

impl SpaceProbe {
    /// Creates a probe that calls `free`.
    pub fn new(free: impl Fn(&Path) -> io::Result<u64> + Send + Sync + 'static) -> Self {
        Self(Arc::new(free))
    }

    /// Returns the free bytes on the file system of `path`.
    ///
    /// # Errors
    /// As [`free_bytes`].
    pub fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        (self.0)(path)
    }
}

impl Default for SpaceProbe {
    fn default() -> Self {
        Self::new(free_bytes)
    }
}

impl fmt::Debug for SpaceProbe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SpaceProbe").finish_non_exhaustive()
    }
}

/// Returns the free space needed to checkpoint `bytes` of records into a file with `unused_bytes`,
/// including what must remain for the log.
pub fn checkpoint_bytes(bytes: u64, unused_bytes: u64) -> u64 {
    let written = bytes.saturating_mul(caps::STATE_BYTES_FACTOR);
    if written.saturating_add(caps::STATE_EMPTY_BYTES) <= unused_bytes {
        return caps::STATE_FREE_BYTES_LAST;
    }
    written.saturating_sub(unused_bytes).saturating_add(caps::STATE_FREE_BYTES_MIN)
}

/// The disk reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpaceLimit {
    /// New work is rejected below this many free bytes.
    pub free_bytes_min: u64,
}

impl SpaceLimit {
    /// Computes the reserve: [`caps::FREE_BYTES_MIN`] plus space to checkpoint `pending_bytes` of
    /// records into a file with `unused_bytes`. With less, the log could not be purged.
    pub fn for_checkpoints(pending_bytes: u64, unused_bytes: u64) -> Self {
        let written = pending_bytes.saturating_mul(caps::STATE_BYTES_FACTOR);
        // The minimum reserve covers a small checkpoint, for which the file may already have space.
        let unused = unused_bytes.min(written.saturating_add(caps::STATE_FREE_BYTES_MIN));
        let reserve = caps::FREE_BYTES_MIN.saturating_add(written);
        Self { free_bytes_min: reserve.saturating_sub(unused) }
    }

    /// Returns true if `free_bytes` is too low. To avoid flapping, a disk that was `full_before`
    /// must exceed the reserve by a quarter of the minimum reserve.
    pub fn is_full(&self, free_bytes: u64, full_before: bool) -> bool {
        let margin =
            if full_before { self.free_bytes_min.min(caps::FREE_BYTES_MIN) / 4 } else { 0 };
        free_bytes < self.free_bytes_min.saturating_add(margin)
    }
}

#[cfg(test)]
mod tests {
    use super::{SpaceLimit, checkpoint_bytes};

    const MIB: u64 = 1024 * 1024;

    #[test]
    fn the_full_threshold_has_hysteresis() {
        let limit = SpaceLimit { free_bytes_min: 100 };
        assert!(!limit.is_full(100, false));
        assert!(limit.is_full(99, false));
        assert!(limit.is_full(124, true));
        assert!(!limit.is_full(125, true));
    }

    #[test]
    fn the_reserve_covers_the_bytes_that_the_slots_lack() {
        let reserve = |lacking, unused| SpaceLimit::for_checkpoints(lacking, unused).free_bytes_min;
        assert_eq!(reserve(0, 0), 64 * MIB);
        assert_eq!(reserve(0, 500 * MIB), 40 * MIB);
        assert_eq!(reserve(100 * MIB, 0), 264 * MIB);
        assert_eq!(reserve(100 * MIB, 50 * MIB), 214 * MIB);
        assert_eq!(reserve(100 * MIB, 500 * MIB), 40 * MIB);
        assert_eq!(reserve(u64::MAX, 0), u64::MAX);
    }

    #[test]
    fn a_checkpoint_needs_less_free_space_when_its_file_has_unused_bytes() {
        assert_eq!(checkpoint_bytes(0, 0), 24 * MIB);
        assert_eq!(checkpoint_bytes(10 * MIB, 0), 44 * MIB);
        assert_eq!(checkpoint_bytes(10 * MIB, 8 * MIB), 36 * MIB);
        assert_eq!(checkpoint_bytes(10 * MIB, 28 * MIB), 12 * MIB);
        assert_eq!(checkpoint_bytes(u64::MAX, 0), u64::MAX);
    }
}
