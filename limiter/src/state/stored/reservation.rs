//! The stored form of a name reservation.

use std::fmt;

use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::model::level::LEVEL_SHARING;
use crate::model::name::{NamePattern, Placement, ResourceName};
use crate::model::stored::{next, stored};
use crate::model::time::LogTime;
use crate::state::names::NameReservation;

/// An impossible log index that marks a released reservation. Its number and release time follow.
const PAST: u64 = u64::MAX;
/// Elements of the longest form of a claim.
const CLAIM_ELEMENTS_MAX: usize = 7;

/// The time of a reservation, which anchors the record's extensions.
struct Extended {
    at: LogTime,
    pattern: Option<NamePattern>,
}
stored!(Extended: [] at [] { 1: pattern since LEVEL_SHARING });

impl Serialize for NameReservation {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { resource, placement, number, at, fencing_token, past, pattern } = self;
        let at = Extended { at: *at, pattern: pattern.clone() };
        match past {
            None => (resource, placement, number, at, fencing_token).serialize(serializer),
            Some(past) => {
                (resource, placement, PAST, number, past, at, fencing_token).serialize(serializer)
            }
        }
    }
}

impl<'de> Deserialize<'de> for NameReservation {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(CLAIM_ELEMENTS_MAX, ClaimForm)
    }
}

struct ClaimForm;

impl<'de> Visitor<'de> for ClaimForm {
    type Value = NameReservation;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a claim")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut form: A) -> Result<NameReservation, A::Error> {
        let (resource, placement): (ResourceName, Placement) = (next(&mut form)?, next(&mut form)?);
        let first: u64 = next(&mut form)?;
        let (number, past) =
            if first == PAST { (next(&mut form)?, Some(next(&mut form)?)) } else { (first, None) };
        let (Extended { at, pattern }, fencing_token) = (next(&mut form)?, next(&mut form)?);
        Ok(NameReservation { resource, placement, number, at, fencing_token, past, pattern })
    }
}
