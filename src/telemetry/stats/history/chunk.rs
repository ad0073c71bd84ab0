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

use super::bucket::{Bucket, Column, Fill};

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
            visit(self.numbers(*first, *length), &bucket);
            rest = after;
        }
    }

    /// Like [`Self::for_each_run`], but faster, because it decodes only one column.
    pub fn for_each_value(&self, column: Column, mut visit: impl FnMut(Range<u64>, u64)) {
        let mut rest = &*self.runs;
        while let [first, length, values @ ..] = rest
            && let Some((value, after)) = decode_column(values, column, self.limits.len())
        {
            visit(self.numbers(*first, *length), value);
            rest = after;
        }
    }

    fn numbers(&self, first: u8, length: u8) -> Range<u64> {
        let first = self.page * PAGE_BUCKETS + u64::from(first);
        first..first + u64::from(length)
    }
}

/// Returns one value of a run, and the bytes after the run.
fn decode_column(bytes: &[u8], column: Column, limits: usize) -> Option<(u64, &[u8])> {
    let (mask, values) = take_from_bytes::<u16>(bytes).ok()?;
    let from_column = mask >> column as usize;
    let left = from_column.count_ones() as usize;
    let rest = skip_varints(values, mask.count_ones() as usize - left)?;
    let value = if from_column & 1 == 1 { take_from_bytes(rest).ok()?.0 } else { 0 };
    Some((value, skip_varints(rest, left + limits * Fill::FIELDS)?))
}

fn skip_varints(mut bytes: &[u8], mut count: usize) -> Option<&[u8]> {
    while count > 0 {
        // Only the last byte of a varint has its high bit clear.
        count -= usize::from(*bytes.split_off_first()? < 0x80);
    }
    Some(bytes)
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

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn a_single_column_has_the_values_that_were_appended() {
        let mut random = StdRng::seed_from_u64(1);
        let mut draw = || random.random::<u64>().unbounded_shr(random.random_range(0..128));
        for limits in 0..4 {
            let names: Arc<[_]> = vec![LimitName::new("rpm").unwrap(); limits].into();
            let (mut chunks, mut appended) = (Vec::new(), Vec::new());
            for number in 0..PAGE_BUCKETS {
                let fills = vec![Fill { of_capacity: 300, of_quota: 0, units: draw() }; limits];
                let values = std::array::from_fn(|_| draw());
                let bucket = Bucket { values, limits: Arc::clone(&names), fills };
                append(&mut chunks, number, &bucket);
                appended.push(bucket);
            }
            for column in [Column::QueueDepth, Column::Granted, Column::LoadUsed] {
                let mut read = Vec::new();
                chunks[0].for_each_value(column, |run, value| read.extend(run.map(|_| value)));
                assert_eq!(read, appended.iter().map(|it| it[column]).collect::<Vec<_>>());
            }
        }
    }
}
