//! Lease ids.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::model::ids::LeaseSeq;

/// The id of a lease within its group, written as 20 characters. The tag keeps a guessed or
/// mistyped id from naming another lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaseId {
    /// Increases with every accepted acquire of the group.
    pub seq: u64,
    /// A hash of the request id that created the lease.
    pub tag: u32,
}

impl LeaseId {
    pub(crate) fn number(self) -> LeaseSeq {
        LeaseSeq(self.seq)
    }
}

/// The text is not a lease id: 20 characters of `0-9 a-z` without `i l o u`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a lease id is 20 characters of 0-9 and a-z without i, l, o and u")]
pub struct BadLeaseId;

/// Crockford's base 32, lower case.
const DIGITS: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
/// 96 bits are 19.2 digits of 5 bits.
const LEN: usize = 20;

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bits = u128::from(self.seq) << 32 | u128::from(self.tag);
        let mut text = [b'0'; LEN];
        for c in text.iter_mut().rev() {
            *c = DIGITS.get((bits & 31) as usize).copied().unwrap_or(b'0');
            bits >>= 5;
        }
        f.write_str(str::from_utf8(&text).unwrap_or_default())
    }
}

impl FromStr for LeaseId {
    type Err = BadLeaseId;

    fn from_str(text: &str) -> Result<Self, BadLeaseId> {
        if text.len() != LEN {
            return Err(BadLeaseId);
        }

        let mut bits: u128 = 0;
        for c in text.bytes() {
            let digit = DIGITS
                .iter()
                .zip(0u128..)
                .find_map(|(d, n)| (*d == c).then_some(n))
                .ok_or(BadLeaseId)?;
            bits = bits << 5 | digit;
        }

        let seq = u64::try_from(bits >> 32).map_err(|_| BadLeaseId)?;
        let tag = u32::try_from(bits & u128::from(u32::MAX)).map_err(|_| BadLeaseId)?;
        Ok(Self { seq, tag })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_ids_round_trip_as_text() {
        for (seq, tag) in
            [(0, 0), (1, 2), (u64::MAX, u32::MAX), (0x0123_4567_89ab_cdef, 0xdead_beef)]
        {
            let id = LeaseId { seq, tag };
            assert_eq!(id.to_string().len(), 20);
            assert_eq!(id.to_string().parse(), Ok(id));
        }

        for bad in [
            "",
            "0",
            "zzzzzzzzzzzzzzzzzzzz",
            "0000000000000000000i",
            "000000000000000000000",
            "0000000000000000000\u{e9}",
        ] {
            assert_eq!(bad.parse::<LeaseId>(), Err(BadLeaseId), "{bad}");
        }
    }
}
