//! Locks and atomics. Unit tests substitute those of `modelled`, to check the real code under every
//! thread interleaving.

#[cfg(test)]
pub(crate) mod modelled;

#[cfg(test)]
pub(crate) use modelled::{AtomicBool, AtomicU64, AtomicUsize, Mutex, MutexGuard, RwLock};
#[cfg(not(test))]
pub(crate) use {
    parking_lot::{Mutex, MutexGuard, RwLock},
    std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize},
};
