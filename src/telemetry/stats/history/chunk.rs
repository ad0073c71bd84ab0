//! The encoding of buckets, which is the same in memory and on disk.
//!
//! Buckets are numbered from the Unix epoch, and 120 of them form a *page*. A *chunk* has the buckets
//! of one resource in one page, as *runs* of equal buckets:
//!
//! ```text
//!  | first bucket in the page: u8 | length: u8 | mask of nonzero values | those values | fills |
//! ```
//!
//! All numbers after the length are varints. An idle resource needs one run of about ten bytes for
//! each page, and a gap needs nothing. A change of the limits' names starts another chunk.

use std::ops::Range;
use std::sync::Arc;

use postcard::take_from_bytes;
use ratequeue_limiter::LimitName;
use serde::{Deserialize, Serialize};

use super::bucket::{Bucket, Fill};

/// Number of buckets in a page.
pub(super) const PAGE_BUCKETS: u64 = 120;

/// The encoded buckets of one resource in one page.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Chunk {
    pub page: u64,
    pub limits: Arc<[LimitName]>,
    runs: Vec<u8>,
    /// The offset of the last run, if this process wrote it.
    #[serde(skip)]
    last_run: Option<usize>,
}

/// Appends a bucket to chunks in time order.
pub(super) fn append(chunks: &mut Vec<Chunk>, number: u64, bucket: &Bucket) {
    let page = number / PAGE_BUCKETS;
    if chunks.last().is_none_or(|last| last.page != page || last.limits != bucket.limits) {
        if let Some(complete) = chunks.last_mut() {
            // `shrink_to_fit` would let the allocator keep a block that is half used.
            complete.runs = complete.runs.clone();
        }
        let limits = Arc::clone(&bucket.limits);
        chunks.reserve_exact(1);
        chunks.push(Chunk { page, limits, runs: Vec::new(), last_run: None });
    }
    if let (Some(chunk), Ok(slot)) = (chunks.last_mut(), u8::try_from(number % PAGE_BUCKETS)) {
        chunk.push(slot, bucket);
    }
}

impl Chunk {
    pub fn bytes(&self) -> usize {
        self.runs.len()
    }

    fn push(&mut self, slot: u8, bucket: &Bucket) {
        let start = self.runs.len();
        self.runs.extend([slot, 1]);
        let mask = bucket.values.iter().rfold(0, |mask, value| mask << 1 | u16::from(*value > 0));
        self.write(&mask);
        bucket.values.iter().filter(|value| **value > 0).for_each(|value| self.write(value));
        bucket.fills.iter().for_each(|fill| self.write(fill));

        let (before, new) = self.runs.split_at_mut(start);
        if let Some([first, length, values @ ..]) =
            self.last_run.and_then(|at| before.get_mut(at..))
            && *first + *length == slot
            && new.get(2..) == Some(values)
        {
            *length += 1;
            self.runs.truncate(start);
        } else {
            self.last_run = Some(start);
        }
    }

    fn write(&mut self, value: &impl Serialize) {
        // Writing integers to a vector cannot fail.
        let _ = postcard::to_io(value, &mut self.runs);
    }

    /// Calls `visit` with the bucket numbers and the values of each run. Stops at a malformed run.
    pub fn for_each_run(&self, mut visit: impl FnMut(Range<u64>, &Bucket)) {
        let (limits, fills) = (Arc::clone(&self.limits), vec![Fill::default(); self.limits.len()]);
        let (mut bucket, mut rest) = (Bucket { limits, fills, ..Bucket::default() }, &*self.runs);
        while let [first, length, values @ ..] = rest
            && let Ok(after) = decode(values, &mut bucket)
        {
            let first = self.page * PAGE_BUCKETS + u64::from(*first);
            visit(first..first + u64::from(*length), &bucket);
            rest = after;
        }
    }
}

/// Reads the values of a run, and returns the bytes after them.
fn decode<'a>(bytes: &'a [u8], bucket: &mut Bucket) -> postcard::Result<&'a [u8]> {
    let (mask, mut rest) = take_from_bytes::<u16>(bytes)?;
    for (column, value) in bucket.values.iter_mut().enumerate() {
        (*value, rest) = if mask >> column & 1 == 1 { take_from_bytes(rest)? } else { (0, rest) };
    }
    for fill in &mut bucket.fills {
        (*fill, rest) = take_from_bytes(rest)?;
    }
    Ok(rest)
}
