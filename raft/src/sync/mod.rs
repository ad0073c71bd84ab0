//! Locks and atomics of what threads share without a channel. In unit tests they are those of
//! `modelled`, so that every order of two or three threads can be tried on the real code.

#[cfg(test)]
pub(crate) mod modelled;

#[cfg(test)]
pub(crate) use modelled::{AtomicBool, AtomicU64, AtomicUsize, Mutex, MutexGuard, RwLock};
#[cfg(not(test))]
pub(crate) use {
    parking_lot::{Mutex, MutexGuard, RwLock},
    std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize},
};
