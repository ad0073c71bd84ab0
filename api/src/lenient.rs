//! Deserializers that let responses of a newer server be read into this version's types.
//!
//! Some types appear in both requests and responses. They reject unknown fields, which is right
//! for a request, so a response reads them through these functions.

use serde::de::{Deserialize, DeserializeOwned, Deserializer, Error, Visitor};
use serde_json::{Map, Value};

/// A JSON object that hides the fields that the target struct does not declare.
struct KnownFields(Map<String, Value>);

impl<'de> Deserializer<'de> for KnownFields {
    type Error = serde_json::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        Value::Object(self.0).deserialize_any(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        mut self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        self.0.retain(|name, _| fields.contains(&name.as_str()));
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

fn known<T: DeserializeOwned>(value: Value) -> serde_json::Result<T> {
    if let Value::Object(fields) = value {
        T::deserialize(KnownFields(fields))
    } else {
        T::deserialize(value)
    }
}

/// Reads a struct, ignoring unknown fields.
pub(crate) fn object<'de, D: Deserializer<'de>, T: DeserializeOwned>(d: D) -> Result<T, D::Error> {
    known(Value::deserialize(d)?).map_err(D::Error::custom)
}

/// Reads an optional value. One that this version cannot represent becomes `None`.
pub(crate) fn optional<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    d: D,
) -> Result<Option<T>, D::Error> {
    Ok(known(Value::deserialize(d)?).ok())
}

/// Reads a list, skipping the items that this version cannot represent.
pub(crate) fn list<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    d: D,
) -> Result<Vec<T>, D::Error> {
    Ok(Vec::deserialize(d)?.into_iter().filter_map(|item| known(item).ok()).collect())
}

/// An enum with a variant that stands in for unknown values.
pub(crate) trait Fallback: DeserializeOwned {
    const FALLBACK: Self;
}

/// Reads an enum. An unknown value becomes its [`Fallback`].
pub(crate) fn variant<'de, D: Deserializer<'de>, T: Fallback>(d: D) -> Result<T, D::Error> {
    Ok(T::deserialize(Value::String(String::deserialize(d)?)).unwrap_or(T::FALLBACK))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{from_value, json};

    use crate::key::{KeyAction, KeyScope, KeyView};
    use crate::{Lease, LeaseState, Problem, Resource, ResourceView};

    #[test]
    fn a_resource_with_future_fields_is_read_but_a_request_with_them_is_not() {
        let limits = json!({
            "tpm": {"kind": "rate", "quota": 5, "window_ms": 9, "future": 1},
            "day": {"kind": "calendar", "quota": 7},
        });
        let view = json!({
            "name": "r", "placement": "eu", "version": 1, "effective_index": 2, "future": 1,
            "limits": limits, "queue": {"max_waiting": 3, "future": 1}, "lease": {"future": 1},
        });

        let view: ResourceView = from_value(view).unwrap();
        assert_eq!((view.limits["tpm"].quota, view.queue.max_waiting), (5, 3));
        assert_eq!(view.limits["day"].kind, "calendar");
        assert!(from_value::<Resource>(json!({"limits": {"tpm": limits["tpm"]}})).is_err());
    }

    #[test]
    fn unknown_enum_values_are_tolerated() {
        let lease: Lease = from_value(json!({"id": "a", "resource": "r", "state": "x"})).unwrap();
        assert_eq!(lease.state, LeaseState::Rejected);

        let problem = json!({
            "type": "/problems/x", "title": "X", "status": 409, "code": "x", "detail": "", "state": "x",
        });
        assert_eq!(from_value::<Problem>(problem).unwrap().state, None);

        let scopes = json!([{"action": "x"}, {"action": "read", "future": 1}]);
        let key = json!({"id": "i", "name": "n", "scopes": scopes, "created_at_ms": 1});
        assert_eq!(from_value::<KeyView>(key).unwrap().scopes, [KeyScope::on_all(KeyAction::Read)]);
    }
}
