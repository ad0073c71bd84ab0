//! Strict deserializers for JSON objects. By default serde also accepts an array of the fields in
//! order, and keeps only the last of duplicate keys.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};

/// Returns true for a field that a body omits.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A value that must be a JSON object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Object<T>(pub T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        T::deserialize(OnlyObject(d)).map(Self)
    }
}

/// Wraps a deserializer and its visitor so that they accept only an object. It passes on the field
/// names of a struct, which the server needs to tell a `null` field from a `null` map entry.
struct OnlyObject<T>(T);

impl<'de, D: Deserializer<'de>> Deserializer<'de> for OnlyObject<D> {
    type Error = D::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_map(OnlyObject(visitor))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.0.deserialize_struct(name, fields, OnlyObject(visitor))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for OnlyObject<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }
    fn visit_map<A: MapAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.0.visit_map(access)
    }
}

/// Reads a field that is an object.
pub(crate) fn object<'de, D: Deserializer<'de>, T: Deserialize<'de>>(d: D) -> Result<T, D::Error> {
    Object::deserialize(d).map(|Object(value)| value)
}

/// Reads a field that is an object or `null`.
pub(crate) fn optional<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    d: D,
) -> Result<Option<T>, D::Error> {
    patched(d).map(Option::flatten)
}

/// Reads a field of a merge patch, which is an object or `null` when present.
pub(crate) fn patched<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    d: D,
) -> Result<Option<Option<T>>, D::Error> {
    let value: Option<Object<T>> = Option::deserialize(d)?;
    Ok(Some(value.map(|Object(value)| value)))
}

/// Reads a map.
///
/// # Errors
/// A key is duplicated, which would silently discard a value, or a value is invalid.
pub fn unique<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    d: D,
) -> Result<BTreeMap<String, T>, D::Error> {
    struct Values<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for Values<T> {
        type Value = BTreeMap<String, T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }
        fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Self::Value, A::Error> {
            let mut values = BTreeMap::new();
            while let Some(name) = access.next_key::<String>()? {
                if values.contains_key(&name) {
                    return Err(A::Error::custom(format!("{name} is given twice")));
                }
                values.insert(name, access.next_value()?);
            }
            Ok(values)
        }
    }

    d.deserialize_map(Values(PhantomData))
}

/// Reads a map of objects.
pub(crate) fn map<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    d: D,
) -> Result<BTreeMap<String, T>, D::Error> {
    let map: BTreeMap<String, Object<T>> = unique(d)?;
    Ok(map.into_iter().map(|(name, Object(value))| (name, value)).collect())
}

/// Reads a field that may be absent, but not `null`.
pub(crate) fn given<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    d: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(d).map(Some)
}

/// Like [`given`], for a [`map`].
pub(crate) fn given_map<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    d: D,
) -> Result<Option<BTreeMap<String, T>>, D::Error> {
    map(d).map(Some)
}

/// Reads a map whose values are objects or `null`.
pub(crate) fn patched_map<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    d: D,
) -> Result<BTreeMap<String, Option<T>>, D::Error> {
    let map: BTreeMap<String, Option<Object<T>>> = unique(d)?;
    Ok(map.into_iter().map(|(name, value)| (name, value.map(|Object(value)| value))).collect())
}

#[cfg(test)]
mod tests {
    use crate::{AcquireRequest, Resource, ResourcePatch};

    use super::Object;

    #[test]
    fn rejects_an_array_in_place_of_an_object() {
        assert!(serde_json::from_str::<Object<AcquireRequest>>("{}").is_ok());
        assert!(serde_json::from_str::<Object<AcquireRequest>>("[]").is_err());
        let limit = r#"{"kind":"concurrency","quota":1}"#;
        let array = r#"["concurrency",null,1]"#;

        for (limit, queue, good) in [
            (limit, "{}", true),
            (limit, r#"{"max_waiting":1}"#, true),
            (limit, "[1,1]", false),
            (array, "{}", false),
        ] {
            let text = format!(r#"{{"limits":{{"a":{limit}}},"queue":{queue}}}"#);
            assert_eq!(serde_json::from_str::<Resource>(&text).is_ok(), good, "{text}");
            assert_eq!(serde_json::from_str::<ResourcePatch>(&text).is_ok(), good, "{text}");
        }

        assert!(
            serde_json::from_str::<ResourcePatch>(
                r#"{"limits":{"a":null},"queue":null,"lease":null}"#
            )
            .is_ok()
        );
    }
}
