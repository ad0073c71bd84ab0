//! Change tracking for incremental checkpoints, and the digest over all records.
//!
//! Every edit goes through [`ChangeTracker`]. Hashing is lazy, so a record that changes many times
//! between two digests is hashed once.
//!
//! [`ChangeTracker::freeze`] cuts a checkpoint in constant time. It is then drained in pieces
//! between entries, and a record that changes before it is drained is copied first.
//!
//! ```text
//!   generation 5        generation 6        generation 7
//!   --------- cut ----- earlier --- cut --- recent --- now
//!                |                   |
//!        a slot of this cut   a slot of this cut: what it lacks is in `recent`
//!        lacks `earlier` and `recent`
//! ```
//!
//! The caller states what the target slot holds: nothing ([`Extent::Full`]) or the checkpoint of an
//! earlier cut ([`Extent::Since`]). Two slots alternate, so two generations are tracked, and an older
//! slot must be written in full. Each record stores when it last changed and was last drained, so
//! an edit needs no search.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::mem;

use serde::Serialize;

use crate::model::hash::{Stored, stored_of};

/// A record with its hash and change-tracking state.
#[derive(Debug)]
pub(crate) struct Tracked<T> {
    value: T,
    /// Its contribution to the digest and the total size, as of its last hash.
    stored: Stored,
    /// The generation in which it changed last.
    changed: u32,
    /// The last checkpoint that included it.
    carried: u32,
    /// True if it has changed since it was hashed.
    stale: bool,
}

impl<T> Tracked<T> {
    /// A placeholder for a record that is not loaded yet. Generation 0 never occurs otherwise.
    pub fn absent(value: T) -> Self {
        Self { value, stored: Stored::default(), changed: 0, carried: 0, stale: false }
    }

    /// Changes how the record is kept in memory. Its stored form must stay the same.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Tracked<U> {
        let Self { value, stored, changed, carried, stale } = self;
        Tracked { value: convert(value), stored, changed, carried, stale }
    }

    /// Returns true if the present entry may have edited the record.
    pub fn is_stale(&self) -> bool {
        self.stale
    }

    pub fn is_absent(&self) -> bool {
        self.changed == 0
    }
}

impl<T> std::ops::Deref for Tracked<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.value
    }
}

/// The interval between two cuts. A slot lacks the changes of the generation that its cut began, and
/// of later ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CheckpointGeneration(pub(crate) u32);

/// The records that a checkpoint must contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// Every record: the slot is empty.
    Full,
    /// The records changed or removed since this generation began. The slot holds exactly the rest.
    Since(CheckpointGeneration),
}

/// The reason why no checkpoint was cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotCut {
    /// The previous checkpoint is still being drained.
    #[error("the last checkpoint is still being drained")]
    Draining,
    /// The changes since that generation are no longer tracked, so a full checkpoint is needed.
    #[error("the changes since that checkpoint are no longer tracked")]
    TooOld,
}

/// Tracks the changes to, and the digest of, records `R` with keys `K`.
#[derive(Debug)]
pub(crate) struct ChangeTracker<K, R> {
    digest: u64,
    /// The total size of all records and their keys.
    bytes: u64,
    /// The distinct keys whose hashes are out of date.
    stale: Vec<K>,
    /// The current generation.
    generation: u32,
    /// The distinct keys changed in this generation.
    recent: Vec<K>,
    /// Changed in the generation before.
    earlier: Vec<K>,
    cut: Option<Cut<K, R>>,
}

impl<K, R> Default for ChangeTracker<K, R> {
    fn default() -> Self {
        // Records that are loaded count as changed in generation 1.
        let (stale, recent, earlier) = (Vec::new(), Vec::new(), Vec::new());
        Self { digest: 0, bytes: 0, stale, generation: 2, recent, earlier, cut: None }
    }
}

/// A checkpoint that is being drained.
#[derive(Debug)]
struct Cut<K, R> {
    /// The first generation whose changes it includes; 0 for all records.
    since: u32,
    left: Left<K>,
    /// Copies, as of the cut, of the records that have changed since.
    aside: Vec<(K, Option<R>)>,
    /// Removed since the checkpoint was cut.
    removed: BTreeSet<K>,
}

/// The part of a checkpoint that remains to be drained, besides the copies.
#[derive(Debug)]
enum Left<K> {
    /// All records after this one, in the order of their keys.
    All(Option<K>),
    /// A prefix of `ChangeTracker::earlier`, which the next checkpoint may need too, and the keys
    /// of the generation before it.
    Changed { earlier: usize, oldest: Vec<K> },
}

/// The location of a checkpoint's next record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next<K> {
    /// Under this key, if it is still there.
    Key(K),
    /// Under the first key after this one.
    After(Option<K>),
}

impl<K: Copy + Ord + Debug + Serialize, R> ChangeTracker<K, R> {
    pub fn create<T>(&mut self, key: K, value: T) -> Tracked<T> {
        self.stale.push(key);
        self.recent.push(key);
        Tracked {
            value,
            stored: Stored::default(),
            changed: self.generation,
            carried: 0,
            stale: true,
        }
    }

    /// Tracks a record that was loaded from a slot.
    pub fn load<T: Serialize>(&mut self, key: K, value: T) -> Tracked<T> {
        let stored = stored_of(&(key, &value));
        self.replace(Stored::default(), stored);
        Tracked { value, stored, changed: self.generation - 1, carried: 0, stale: false }
    }

    pub fn edit<'a, T: Clone + Into<R>>(
        &mut self,
        key: K,
        tracked: &'a mut Tracked<T>,
    ) -> &'a mut T {
        debug_assert!(!tracked.is_absent(), "{key:?} is edited before it is loaded");
        if !tracked.stale {
            tracked.stale = true;
            self.stale.push(key);
            self.touch(key, tracked);
        }
        &mut tracked.value
    }

    pub fn remove<T: Clone + Into<R>>(&mut self, key: K, mut tracked: Tracked<T>) -> T {
        self.replace(tracked.stored, Stored::default());
        self.touch(key, &mut tracked);
        if let Some(cut) = &mut self.cut {
            cut.removed.insert(key);
        }
        tracked.value
    }

    /// Marks a record as changed in this generation, copying it first if a checkpoint still needs it.
    fn touch<T: Clone + Into<R>>(&mut self, key: K, tracked: &mut Tracked<T>) {
        if tracked.changed == self.generation {
            return;
        }
        if let Some(cut) = &mut self.cut
            && tracked.changed >= cut.since
            && tracked.carried != self.generation
        {
            tracked.carried = self.generation;
            cut.aside.push((key, Some(tracked.value.clone().into())));
        }
        tracked.changed = self.generation;
        self.recent.push(key);
    }

    pub fn stale_len(&self) -> usize {
        self.stale.len()
    }

    pub fn pop_stale(&mut self) -> Option<K> {
        self.stale.pop()
    }

    pub fn rehash<T: Serialize>(&mut self, key: K, tracked: &mut Tracked<T>) {
        if mem::take(&mut tracked.stale) {
            let stored = stored_of(&(key, &tracked.value));
            self.replace(tracked.stored, stored);
            tracked.stored = stored;
        }
    }

    /// Replaces a record's contribution to the digest and the size.
    fn replace(&mut self, was: Stored, is: Stored) {
        debug_assert!(self.bytes >= u64::from(was.bytes), "the size underflows");
        self.digest = self.digest.wrapping_sub(was.hash).wrapping_add(is.hash);
        self.bytes =
            self.bytes.saturating_sub(u64::from(was.bytes)).saturating_add(u64::from(is.bytes));
    }

    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The total size of all records and keys, as of their last hashes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Counts the records changed or removed since a generation began; `None` if it is too old.
    pub fn changed_since(&self, generation: CheckpointGeneration) -> Option<usize> {
        match self.generation.checked_sub(generation.0)? {
            0 => Some(self.recent.len()),
            1 => Some(self.recent.len().saturating_add(self.earlier.len())),
            _ => None,
        }
    }

    /// The current generation.
    pub fn generation(&self) -> CheckpointGeneration {
        CheckpointGeneration(self.generation)
    }

    /// Cuts a checkpoint, and begins a generation. All hashes must be fresh. O(1).
    pub fn freeze(&mut self, extent: Extent) -> Result<CheckpointGeneration, NotCut> {
        debug_assert!(self.stale.is_empty(), "a checkpoint is cut with stale hashes");
        if self.cut.is_some() {
            return Err(NotCut::Draining);
        }
        let since = match extent {
            Extent::Full => 0,
            Extent::Since(CheckpointGeneration(since))
                if since == self.generation || since + 1 == self.generation =>
            {
                since
            }
            Extent::Since(_) => return Err(NotCut::TooOld),
        };

        let begun = self.generation;
        self.generation += 1;
        let oldest = mem::replace(&mut self.earlier, mem::take(&mut self.recent));
        let left = match extent {
            Extent::Full => Left::All(None),
            Extent::Since(_) => Left::Changed {
                earlier: self.earlier.len(),
                oldest: if since == begun { Vec::new() } else { oldest },
            },
        };
        self.cut = Some(Cut { since, left, aside: Vec::new(), removed: BTreeSet::new() });
        Ok(CheckpointGeneration(self.generation))
    }

    /// Abandons the checkpoint being drained. Its slot must next be written in full.
    pub fn abandon(&mut self) {
        self.cut = None;
    }

    /// The location of the next record to drain. Keys may repeat, or have been copied already.
    pub fn next_frozen(&mut self) -> Option<Next<K>> {
        let cut = self.cut.as_mut()?;
        match &mut cut.left {
            Left::All(after) => Some(Next::After(*after)),
            Left::Changed { earlier, oldest } => {
                if *earlier > 0 {
                    *earlier -= 1;
                    return self.earlier.get(*earlier).copied().map(Next::Key);
                }
                oldest.pop().map(Next::Key)
            }
        }
    }

    /// Advances a full checkpoint to this key, or to its end for `None`.
    pub fn passed(&mut self, key: Option<K>) {
        let Some(cut) = &mut self.cut else { return };
        cut.left = match key {
            Some(key) => Left::All(Some(key)),
            None => Left::Changed { earlier: 0, oldest: Vec::new() },
        };
    }

    /// Returns a copy of the record unless this checkpoint already has it.
    pub fn carry<T: Clone + Into<R>>(&self, tracked: &mut Tracked<T>) -> Option<R> {
        // A record that changed after the cut was either copied then, or created after it.
        if tracked.carried == self.generation || tracked.changed == self.generation {
            return None;
        }
        tracked.carried = self.generation;
        Some(tracked.value.clone().into())
    }

    /// The first generation that the target slot lacks.
    pub fn since(&self) -> Option<CheckpointGeneration> {
        self.cut.as_ref().map(|cut| CheckpointGeneration(cut.since))
    }

    /// Returns true if a missing record was already gone at the cut.
    pub fn was_gone(&self, key: K) -> bool {
        self.cut.as_ref().is_some_and(|cut| !cut.removed.contains(&key))
    }

    pub fn take_aside(&mut self) -> Vec<(K, Option<R>)> {
        self.cut.as_mut().map(|cut| mem::take(&mut cut.aside)).unwrap_or_default()
    }

    /// Ends the checkpoint if nothing remains. Returns true if it is complete.
    pub fn finish(&mut self) -> bool {
        let is_done = |cut: &Cut<K, R>| {
            let nothing_left = match &cut.left {
                Left::All(_) => false,
                Left::Changed { earlier, oldest } => *earlier == 0 && oldest.is_empty(),
            };
            nothing_left && cut.aside.is_empty()
        };
        let done = self.cut.as_ref().is_none_or(is_done);
        if done {
            self.cut = None;
        }
        done
    }
}
