//! Extensible stored forms.
//!
//! Values are stored, sent and hashed as positional postcard bytes, which must never change:
//! released data has to load, and replicas of two versions have to compute the same digest. A type
//! gains a field by declaring it as an *extension* in [`stored!`], with a number and a feature
//! level. Extensions are omitted at their default, so a value that uses none keeps its bytes, and
//! with them its request hash and its level.
//!
//! ```text
//!   no extension:   fields...                                 anchor  fields...
//!   otherwise:      fields...  MARKER  (number value)...  0   anchor  fields...
//! ```
//!
//! The anchor is an original field whose first varint was never [`MARKER`] in released data. An
//! unknown number is an error: feature levels keep such values away from older replicas.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::{Error, IntoDeserializer, SeqAccess};

use crate::model::ids::ResourceId;
use crate::model::time::LogTime;

/// Announces extensions, in place of the anchor's first varint.
pub(crate) const MARKER: u64 = u64::MAX;

/// Implements `Serialize`, `Deserialize` and `Extensible` for a struct.
///
/// `Type: [fields before] anchor [fields after] { number: field since LEVEL, ... }`. Every field
/// must be listed. The original fields are frozen, and numbers (1 to 255) are never reused.
macro_rules! stored {
    ($type:ident: [$($before:ident),*] $anchor:ident [$($after:ident),*]
        { $($number:literal: $field:ident since $level:expr),+ $(,)? }) => {
        const _: () = {
            use serde::de::{Error, SeqAccess, Visitor};
            use serde::ser::SerializeTuple;
            use $crate::model::stored::{Anchor, Extensible, MARKER, is_default, next};

            impl Extensible for $type {
                fn extension_level(&self) -> u32 {
                    let level = $crate::model::level::LEVEL_FIRST;
                    $(let level = if is_default(&self.$field) { level } else { level.max($level) };)+
                    level
                }
            }

            impl serde::Serialize for $type {
                fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                    let Self { $($before,)* $anchor, $($after,)* $($field),+ } = self;
                    // Postcard does not store the length of a tuple.
                    let mut form = to.serialize_tuple(usize::MAX)?;
                    $(form.serialize_element($before)?;)*
                    if $anchor.is_marker() $(|| !is_default($field))+ {
                        form.serialize_element(&MARKER)?;
                        $(if !is_default($field) {
                            form.serialize_element::<(u8, _)>(&($number, $field))?;
                        })+
                        form.serialize_element(&0_u8)?;
                    }
                    form.serialize_element($anchor)?;
                    $(form.serialize_element($after)?;)*
                    form.end()
                }
            }

            struct Form;

            impl<'de> Visitor<'de> for Form {
                type Value = $type;

                fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                    f.write_str(stringify!($type))
                }

                fn visit_seq<A: SeqAccess<'de>>(self, mut form: A) -> Result<$type, A::Error> {
                    $(let $before = next(&mut form)?;)*
                    $(let mut $field = Default::default();)+
                    let $anchor = match next(&mut form)? {
                        MARKER => loop {
                            match next::<u8, A>(&mut form)? {
                                0 => break next(&mut form)?,
                                $($number => $field = next(&mut form)?,)+
                                n => return Err(Error::custom(format!("unknown extension {n}"))),
                            }
                        },
                        first => Anchor::finish(first, &mut form)?,
                    };
                    $(let $after = next(&mut form)?;)*
                    Ok($type { $($before,)* $anchor, $($after,)* $($field),+ })
                }
            }

            impl<'de> serde::Deserialize<'de> for $type {
                fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                    from.deserialize_tuple(usize::MAX, Form)
                }
            }
        };
    };
}
pub(crate) use stored;

/// A type declared with [`stored!`].
pub(crate) trait Extensible {
    /// The highest feature level among the extensions in use, excluding those of nested values.
    fn extension_level(&self) -> u32;
}

/// A field that can be decoded after its first varint has been consumed.
pub(crate) trait Anchor<'de>: Sized {
    /// Decodes the rest of the value.
    fn finish<A: SeqAccess<'de>>(first: u64, rest: &mut A) -> Result<Self, A::Error>;

    /// Returns true if the value itself starts with [`MARKER`], and must be escaped.
    fn is_marker(&self) -> bool {
        false
    }
}

impl<'de> Anchor<'de> for u64 {
    fn finish<A: SeqAccess<'de>>(first: u64, _: &mut A) -> Result<Self, A::Error> {
        Ok(first)
    }

    fn is_marker(&self) -> bool {
        *self == MARKER
    }
}

impl<'de> Anchor<'de> for u32 {
    fn finish<A: SeqAccess<'de>>(first: u64, _: &mut A) -> Result<Self, A::Error> {
        Self::try_from(first).map_err(Error::custom)
    }
}

impl<'de> Anchor<'de> for ResourceId {
    fn finish<A: SeqAccess<'de>>(first: u64, _: &mut A) -> Result<Self, A::Error> {
        Ok(Self(first))
    }

    fn is_marker(&self) -> bool {
        self.0 == MARKER
    }
}

impl<'de> Anchor<'de> for LogTime {
    fn finish<A: SeqAccess<'de>>(first: u64, _: &mut A) -> Result<Self, A::Error> {
        Ok(Self(first))
    }

    fn is_marker(&self) -> bool {
        self.0 == MARKER
    }
}

impl<'de, T: Deserialize<'de>> Anchor<'de> for Option<T> {
    fn finish<A: SeqAccess<'de>>(first: u64, rest: &mut A) -> Result<Self, A::Error> {
        match first {
            0 => Ok(None),
            1 => next(rest).map(Some),
            _ => Err(Error::custom("invalid option tag")),
        }
    }
}

impl<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>> Anchor<'de> for BTreeMap<K, V> {
    fn finish<A: SeqAccess<'de>>(len: u64, rest: &mut A) -> Result<Self, A::Error> {
        (0..len).map(|_| next(rest)).collect()
    }
}

/// Decodes an enum without data from its tag.
pub(crate) fn unit_variant<'de, T: Deserialize<'de>, E: Error>(tag: u64) -> Result<T, E> {
    T::deserialize(u32::try_from(tag).map_err(E::custom)?.into_deserializer())
}

/// Decodes the next element of a stored form.
pub(crate) fn next<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(
    form: &mut A,
) -> Result<T, A::Error> {
    form.next_element()?.ok_or_else(|| Error::custom("truncated value"))
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Clone, Default, PartialEq)]
    struct Sample {
        name: String,
        count: u64,
        flag: bool,
        early: Option<u8>,
        late: u32,
    }
    stored!(Sample: [name] count [flag] { 1: early since 4, 2: late since 5 });

    fn round_trip(sample: &Sample) -> Vec<u8> {
        let bytes = postcard::to_stdvec(&(sample, 9_u8)).unwrap();
        assert_eq!(postcard::from_bytes::<(Sample, u8)>(&bytes).unwrap(), (sample.clone(), 9));
        bytes
    }

    #[test]
    fn extensions_cost_nothing_at_their_default() {
        let plain = Sample { name: "a".into(), count: 300, flag: true, ..Sample::default() };
        assert_eq!(round_trip(&plain), postcard::to_stdvec(&("a", 300_u64, true, 9_u8)).unwrap());
        assert_eq!(plain.extension_level(), 1);
        round_trip(&Sample { count: MARKER, ..plain });
    }

    #[test]
    fn extensions_are_numbered_and_set_the_level() {
        let late = Sample { late: 7, ..Sample::default() };
        assert_eq!(round_trip(&late)[11..], [2, 7, 0, 0, 0, 9]);
        let both = Sample { early: Some(3), ..late };
        assert_eq!(round_trip(&both)[11..], [1, 1, 3, 2, 7, 0, 0, 0, 9]);
        assert_eq!(both.extension_level(), 5);
        assert_eq!(Sample { late: 0, ..both }.extension_level(), 4);
    }

    #[test]
    fn an_unknown_extension_is_an_error() {
        let mut bytes = round_trip(&Sample { late: 7, ..Sample::default() });
        bytes[11] = 3;
        assert!(postcard::from_bytes::<Sample>(&bytes).is_err());
    }
}
