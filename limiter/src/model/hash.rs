//! Hashes the stored form of a value without allocating it, for digests and request bodies.

use std::hash::Hasher;

use postcard::ser_flavors::Flavor;
use serde::Serialize;
use siphasher::sip::SipHasher13;

/// The hash and size of a stored value. Packed to 12 bytes, because every record has one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(Rust, packed(4))]
pub(crate) struct Stored {
    pub hash: u64,
    pub bytes: u32,
}

/// A buffered postcard sink that feeds a hasher.
struct Hashed {
    hasher: SipHasher13,
    bytes: [u8; 128],
    len: usize,
    /// Bytes already hashed.
    before: usize,
}

impl Hashed {
    fn flush(&mut self) {
        self.hasher.write(self.bytes.get(..self.len).unwrap_or_default());
        self.before += self.len;
        self.len = 0;
    }
}

impl Flavor for &mut Hashed {
    type Output = Stored;

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        if self.len == self.bytes.len() {
            self.flush();
        }
        if let Some(place) = self.bytes.get_mut(self.len) {
            *place = byte;
            self.len += 1;
        }
        Ok(())
    }

    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        if self.len + bytes.len() > self.bytes.len() {
            self.flush();
        }
        match self.bytes.get_mut(self.len..self.len + bytes.len()) {
            Some(place) => {
                place.copy_from_slice(bytes);
                self.len += bytes.len();
            }
            None => {
                self.hasher.write(bytes);
                self.before += bytes.len();
            }
        }
        Ok(())
    }

    fn finalize(self) -> postcard::Result<Stored> {
        self.flush();
        Ok(Stored {
            hash: self.hasher.finish(),
            bytes: u32::try_from(self.before).unwrap_or(u32::MAX),
        })
    }
}

/// Hashes and measures a value. Serialization cannot fail; if it did, it would on every replica.
pub(crate) fn stored_of(value: &impl Serialize) -> Stored {
    let mut hashed = Hashed { hasher: SipHasher13::new(), bytes: [0; 128], len: 0, before: 0 };
    // Borrowed, because the serializer would otherwise move the buffer twice.
    postcard::serialize_with_flavor(value, &mut hashed).unwrap_or_default()
}

/// The hash of a value, as [`stored_of`].
pub(crate) fn hash_of(value: &impl Serialize) -> u64 {
    stored_of(value).hash
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_the_hash_and_size_of_the_stored_bytes() {
        for len in [0, 1, 100, 126, 127, 128, 129, 300, 1000] {
            let value = ("a".repeat(len), vec![7_u8; len], u128::MAX, "b".repeat(200));
            let bytes = postcard::to_stdvec(&value).unwrap();
            let mut hasher = SipHasher13::new();
            hasher.write(&bytes);
            let stored =
                Stored { hash: hasher.finish(), bytes: u32::try_from(bytes.len()).unwrap() };
            assert_eq!(stored_of(&value), stored, "{len}");
        }
    }
}
