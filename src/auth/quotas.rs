//! How much of a node one API key may take.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use ratequeue_limiter::KeyId;

/// What a node has room for, of which one key leaves a quarter to others.
#[derive(Debug)]
pub struct KeyQuotas {
    of_one: u32,
    taken: Mutex<BTreeMap<KeyId, u32>>,
}

impl KeyQuotas {
    pub fn of(room: u32) -> Self {
        Self { of_one: room - room / 4, taken: Mutex::default() }
    }

    /// One more for a key, until it is dropped; `None` when the key has its share.
    pub fn take(self: &Arc<Self>, id: KeyId) -> Option<KeyQuota> {
        let mut taken = self.taken.lock();
        let own = taken.entry(id).or_default();
        if *own >= self.of_one {
            return None;
        }
        *own += 1;
        Some(KeyQuota { shares: Arc::clone(self), id })
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.taken.lock().is_empty()
    }
}

/// A part of what a node has room for, taken with a key.
#[derive(Debug)]
pub struct KeyQuota {
    shares: Arc<KeyQuotas>,
    id: KeyId,
}

impl Drop for KeyQuota {
    fn drop(&mut self) {
        let mut taken = self.shares.taken.lock();
        let Some(own) = taken.get_mut(&self.id) else { return };
        *own -= 1;
        if *own == 0 {
            taken.remove(&self.id);
        }
    }
}
