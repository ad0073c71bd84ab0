//! Locks and atomics that are [loom](https://docs.rs/loom) preemption points if created within
//! [`in_every_order`], and plain otherwise, so that all unit tests share one build.
//!
//! Loom's own atomics treat `SeqCst` as `AcqRel` and report false positives. These use locks, which
//! models `SeqCst` exactly, and they reject weaker orderings.
#![allow(clippy::unwrap_used)]

use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use loom::thread::JoinHandle;

/// Loom's usual stack is too small for sled.
const STACK_WORDS: usize = 128 * 1024;

thread_local! {
    /// All threads of a model run on one OS thread.
    static IS_MODEL: Cell<bool> = const { Cell::new(false) };
}

/// Runs `model` under every interleaving with at most `preemptions_max` preemptions.
pub fn in_every_order(preemptions_max: usize, model: impl Fn() + Send + Sync + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(preemptions_max);
    let model = Arc::new(model);
    IS_MODEL.set(true);
    builder.check(move || {
        let model = Arc::clone(&model);
        spawn(move || model()).join().unwrap();
    });
    IS_MODEL.set(false);
}

/// Spawns a thread in a model.
pub fn spawn<T: Send + 'static>(run: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    loom::thread::Builder::new().stack_size(STACK_WORDS).spawn(run).unwrap()
}

/// A lock that also serializes readers in a model.
#[derive(Debug)]
pub struct RwLock<T> {
    value: parking_lot::RwLock<T>,
    turn: Option<loom::sync::Mutex<()>>,
}

pub type Mutex<T> = RwLock<T>;
pub type MutexGuard<'a, T> = Guard<'a, parking_lot::RwLockWriteGuard<'a, T>>;

impl<T> RwLock<T> {
    pub fn new(value: T) -> Self {
        Self { value: value.into(), turn: IS_MODEL.get().then(loom::sync::Mutex::default) }
    }

    pub fn read(&self) -> Guard<'_, parking_lot::RwLockReadGuard<'_, T>> {
        Guard { _turn: self.turn(), value: self.value.read() }
    }

    pub fn write(&self) -> MutexGuard<'_, T> {
        Guard { _turn: self.turn(), value: self.value.write() }
    }

    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.write()
    }

    /// Skips the model's lock while panicking, so that a second panic in `drop` hides no assertion.
    fn turn(&self) -> Option<loom::sync::MutexGuard<'_, ()>> {
        self.turn.as_ref().filter(|_| !std::thread::panicking()).map(|turn| turn.lock().unwrap())
    }
}

impl<T: Default> Default for RwLock<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

/// Field order matters: the value must be unlocked before the next thread gets its turn.
pub struct Guard<'a, G> {
    value: G,
    _turn: Option<loom::sync::MutexGuard<'a, ()>>,
}

impl<G: Deref> Deref for Guard<'_, G> {
    type Target = G::Target;

    fn deref(&self) -> &Self::Target {
        &self.value
    }
}

impl<G: DerefMut> DerefMut for Guard<'_, G> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.value
    }
}

#[derive(Debug, Default)]
pub struct Atomic<T>(Mutex<T>);

pub type AtomicBool = Atomic<bool>;
pub type AtomicU64 = Atomic<u64>;
pub type AtomicUsize = Atomic<usize>;

impl<T: Copy> Atomic<T> {
    pub fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    pub fn load(&self, order: Ordering) -> T {
        *self.lock(order)
    }

    pub fn store(&self, value: T, order: Ordering) {
        *self.lock(order) = value;
    }

    pub fn swap(&self, value: T, order: Ordering) -> T {
        std::mem::replace(&mut self.lock(order), value)
    }

    fn lock(&self, order: Ordering) -> MutexGuard<'_, T> {
        assert_eq!(order, Ordering::SeqCst, "the model supports only SeqCst");
        self.0.lock()
    }
}
