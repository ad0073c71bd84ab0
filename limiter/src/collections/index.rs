//! A hash index that maps a name to a number with one cache miss.
//!
//! It uses linear hashing (W. Litwin, 1980): the table grows and shrinks one bucket at a time, so
//! no operation waits for a full rehash. Only hashes and numbers are stored, and the caller
//! compares the name. The index is derived and never iterated, so its order cannot affect a
//! decision.

use std::hash::Hasher;

use siphasher::sip::SipHasher13;
use smallvec::SmallVec;

/// The average bucket length at which the table grows. It shrinks at a quarter of that.
const BUCKET_LEN: usize = 3;
/// Buckets per allocation, which bounds the copying when the table grows.
const SEGMENT_LEN: usize = 1024;

/// Finds numbers by the hash of a name.
#[derive(Debug, Default)]
pub(crate) struct Index {
    segments: Vec<Vec<Bucket>>,
    buckets: usize,
    len: usize,
    seed: u64,
}

/// One cache line, for up to four entries.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Bucket(SmallVec<[Entry; 4]>);

/// A number and its truncated hash. Packed so that four fit in a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(Rust, packed(4))]
struct Entry {
    hash: u32,
    id: u64,
}

/// Hashes a name identically on every replica.
pub(crate) fn hash(name: &str) -> u64 {
    keyed(0, name)
}

fn keyed(key: u64, name: &str) -> u64 {
    let mut hasher = SipHasher13::new_with_keys(key, 0);
    hasher.write(name.as_bytes());
    hasher.finish()
}

/// The bucket that bucket `n` is split from and merged back into.
fn origin(n: usize) -> usize {
    n.checked_ilog2().map_or(0, |bits| n - (1 << bits))
}

impl Index {
    /// Creates an empty index. A secret per-process seed keeps clients from choosing colliding
    /// names.
    pub fn seeded(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    /// The hash of a name in this index.
    pub fn hash(&self, name: &str) -> u64 {
        keyed(self.seed, name)
    }

    /// The first number under `hash` that `is` accepts.
    pub fn find(&self, hash: u64, is: impl Fn(u64) -> bool) -> Option<u64> {
        let hash = short(hash);
        let Bucket(entries) = self.bucket(bucket_of(hash, self.buckets))?;
        entries.iter().filter(|entry| entry.hash == hash).map(|entry| entry.id).find(|id| is(*id))
    }

    pub fn insert(&mut self, hash: u64, id: u64) {
        if self.len >= self.buckets * BUCKET_LEN {
            self.grow();
        }
        self.push(Entry { hash: short(hash), id });
        self.len += 1;
    }

    pub fn remove(&mut self, hash: u64, id: u64) {
        let sought = Entry { hash: short(hash), id };
        let at = bucket_of(sought.hash, self.buckets);
        let Some(Bucket(entries)) = self.bucket_mut(at) else { return };
        let Some(found) = entries.iter().position(|entry| *entry == sought) else { return };
        entries.swap_remove(found);
        self.len -= 1;
        // Removing one entry can free two buckets.
        while self.buckets > 1 && self.len < self.buckets * BUCKET_LEN / 4 {
            self.shrink();
        }
    }

    fn bucket(&self, at: usize) -> Option<&Bucket> {
        self.segments.get(at / SEGMENT_LEN)?.get(at % SEGMENT_LEN)
    }

    fn bucket_mut(&mut self, at: usize) -> Option<&mut Bucket> {
        self.segments.get_mut(at / SEGMENT_LEN)?.get_mut(at % SEGMENT_LEN)
    }

    fn push(&mut self, entry: Entry) {
        if let Some(Bucket(entries)) = self.bucket_mut(bucket_of(entry.hash, self.buckets)) {
            entries.push(entry);
        }
    }

    /// Splits one bucket in two.
    fn grow(&mut self) {
        let from = origin(self.buckets);
        match self.segments.last_mut().filter(|segment| segment.len() < SEGMENT_LEN) {
            Some(segment) => segment.push(Bucket::default()),
            None => self.segments.push(vec![Bucket::default()]),
        }
        self.buckets += 1;
        let Bucket(entries) = self.bucket_mut(from).map(std::mem::take).unwrap_or_default();
        entries.into_iter().for_each(|entry| self.push(entry));
    }

    /// Merges the last bucket into its origin.
    fn shrink(&mut self) {
        let Some(Bucket(entries)) = self.segments.last_mut().and_then(Vec::pop) else { return };
        self.segments.pop_if(|segment| segment.is_empty());
        self.buckets -= 1;
        entries.into_iter().for_each(|entry| self.push(entry));
    }
}

/// Truncates a hash to the bits that an entry stores.
fn short(hash: u64) -> u32 {
    u32::try_from(hash >> 32).unwrap_or(0)
}

/// Maps a hash to one of `buckets` buckets.
fn bucket_of(hash: u32, buckets: usize) -> usize {
    let mask = buckets.next_power_of_two() - 1;
    let at = usize::try_from(hash).unwrap_or(0) & mask;
    if at < buckets { at } else { origin(at) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_entry_is_found_while_it_grows_and_shrinks() {
        let mut index = Index::seeded(7);
        for round in 0..3 {
            for id in 0..2_000 {
                index.insert(hash(&format!("{id}")), id);
                // A second entry with the same hash.
                index.insert(hash(&format!("{id}")), id + 1_000_000);
                assert_eq!(
                    index.find(hash(&format!("{}", id / 2)), |found| found == id / 2),
                    Some(id / 2)
                );
            }
            for id in 0..2_000 - 500 * round {
                index.remove(hash(&format!("{id}")), id);
                index.remove(hash(&format!("{id}")), id + 1_000_000);
                assert_eq!(index.find(hash(&format!("{id}")), |_| true), None);
            }
            for id in 2_000 - 500 * round..2_000 {
                let of = hash(&format!("{id}"));
                assert_eq!(index.find(of, |found| found >= 1_000_000), Some(id + 1_000_000));
                index.remove(of, id);
                index.remove(of, id + 1_000_000);
            }
            assert_eq!((index.len, index.buckets), (0, 1));
        }
    }
}
