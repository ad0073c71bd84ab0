//! Converts a JSON tree to a typed value, accepting equivalent notations.
//!
//! - A number with an integer value, such as `2000.0`, is an integer.
//! - `null` in a field of a struct means the default. In a map it remains an error.
//! - In a file, a field that ends in `_ms` takes a duration such as `"1m"`, and may then omit the
//!   suffix. Any other integer takes an amount such as `"90k"`.

use std::borrow::Cow;
use std::fmt;

use ratequeue_input::{duration, number};
use ratequeue_limiter::caps::DURATION_MS_MAX;
use serde::de::value::StrDeserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Unexpected,
    Visitor,
};
use serde_json::{Map, Value};

/// The largest float that counts as an integer. Above it, parsing may already have rounded.
const EXACT_FLOAT_MAX: f64 = 1e15;

/// The notations that are accepted in addition to integral floats.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    null_is_default: bool,
    /// Durations and amounts may be text.
    text: bool,
}

impl Rules {
    pub const FILE: Self = Self { null_is_default: true, text: true };
    pub const BODY: Self = Self { null_is_default: true, text: false };
    /// In a merge patch, `null` differs from an absent field.
    pub const PATCH: Self = Self { null_is_default: false, text: false };
    /// A merge patch on the command line.
    pub const SETTINGS: Self = Self { null_is_default: false, text: true };

    /// Returns true if an integer may be text, such as `90k`.
    pub fn has_text(self) -> bool {
        self.text
    }
}

/// A value that does not fit its type.
#[derive(Debug, thiserror::Error)]
pub struct Mismatch {
    /// The keys and list indexes that lead to the value.
    pub path: Vec<String>,
    pub message: String,
}

impl Mismatch {
    /// Moves the value under a key.
    pub fn under(mut self, key: impl ToString) -> Self {
        self.path.insert(0, key.to_string());
        self
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let colon = if self.path.is_empty() { "" } else { ": " };
        write!(f, "{}{colon}{}", self.path.join("."), self.message)
    }
}

impl Error for Mismatch {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self { path: Vec::new(), message: message.to_string() }
    }

    // serde calls `null` a "unit value".
    fn invalid_type(found: Unexpected<'_>, expected: &dyn serde::de::Expected) -> Self {
        Self::custom(serde_json::Error::invalid_type(found, expected))
    }
}

/// Converts a tree.
pub fn convert<T: DeserializeOwned>(value: &Value, rules: Rules) -> Result<T, Mismatch> {
    T::deserialize(Relaxed { value, rules, unit: Unit::Count })
}

#[derive(Clone, Copy)]
struct Relaxed<'de> {
    value: &'de Value,
    rules: Rules,
    unit: Unit,
}

/// The meaning of text in place of an integer, which depends on its key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Count,
    /// A key such as `window`.
    Duration,
    /// A key such as `window_ms`, which also takes a number without a unit.
    Milliseconds,
}

impl<'de> Relaxed<'de> {
    fn entries(
        self,
        map: &'de Map<String, Value>,
        fields: &'static [&'static str],
    ) -> Entries<'de> {
        Entries { rest: map.iter(), fields, rules: self.rules, current: None }
    }
}

impl<'de> Deserializer<'de> for Relaxed<'de> {
    type Error = Mismatch;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.value {
            Value::Null => visitor.visit_unit(),
            Value::Bool(value) => visitor.visit_bool(*value),
            Value::Number(number) => match (integer(self.value), number.as_i64()) {
                (Some(n), _) => visitor.visit_u64(n),
                (None, Some(n)) => visitor.visit_i64(n),
                (None, None) => visitor.visit_f64(number.as_f64().unwrap_or(f64::NAN)),
            },
            Value::String(text) if self.unit != Unit::Count => {
                let plain = number::parse(text).ok().filter(|_| self.unit == Unit::Milliseconds);
                let ms = plain.map_or_else(|| duration::parse_ms(text, DURATION_MS_MAX), Ok);
                visitor.visit_u64(ms.map_err(|why| Mismatch::custom(format!("{text:?}: {why}")))?)
            }
            Value::String(text) => visitor.visit_borrowed_str(text),
            Value::Array(items) => visitor.visit_seq(Items(items.iter().enumerate(), self.rules)),
            Value::Object(map) => visitor.visit_map(self.entries(map, &[])),
        }
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        let text = self.value.as_str().filter(|_| self.rules.text && self.unit == Unit::Count);
        match text.map(number::amount) {
            Some(Ok(amount)) => visitor.visit_u64(amount),
            Some(Err(_)) | None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        match self.value.as_object() {
            Some(map) => visitor.visit_map(self.entries(map, fields)),
            None if self.value.is_array() => {
                Err(Mismatch::invalid_type(Unexpected::Seq, &"an object"))
            }
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        if self.value.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        self.value.deserialize_enum(name, variants, visitor).map_err(Mismatch::custom)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        // `RawValue` identifies itself to serde_json by this name.
        if name.starts_with("$serde_json") {
            return self.value.deserialize_newtype_struct(name, visitor).map_err(Mismatch::custom);
        }
        visitor.visit_newtype_struct(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 f32 f64 char str string bytes byte_buf unit unit_struct
        seq tuple tuple_struct map identifier ignored_any
    }
}

#[expect(clippy::cast_possible_truncation, reason = "the float is integral and in range")]
fn integer(value: &Value) -> Option<u64> {
    let is_exact = |n: &f64| n.fract() == 0.0 && (0.0..=EXACT_FLOAT_MAX).contains(n);
    value.as_u64().or_else(|| value.as_f64().filter(is_exact).map(|n| n as u64))
}

struct Items<'de>(std::iter::Enumerate<std::slice::Iter<'de, Value>>, Rules);

impl<'de> SeqAccess<'de> for Items<'de> {
    type Error = Mismatch;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Mismatch> {
        let Some((index, value)) = self.0.next() else { return Ok(None) };
        let item = Relaxed { value, rules: self.1, unit: Unit::Count };
        seed.deserialize(item).map(Some).map_err(|error| error.under(index))
    }
}

struct Entries<'de> {
    rest: serde_json::map::Iter<'de>,
    /// The fields of the target struct. A map has none.
    fields: &'static [&'static str],
    rules: Rules,
    current: Option<(&'de str, Relaxed<'de>)>,
}

impl<'de> Entries<'de> {
    /// Returns the field that a key sets: `window = "1m"` sets `window_ms`.
    fn field(&self, key: &'de str, value: &Value) -> Result<Cow<'de, str>, Mismatch> {
        if !self.rules.text || self.fields.contains(&key) {
            return Ok(key.into());
        }
        let field = format!("{key}_ms");
        match (self.fields.contains(&field.as_str()), value.is_string() || value.is_null()) {
            (false, _) => Ok(key.into()),
            (true, true) => Ok(field.into()),
            (true, false) => Err(Mismatch::custom(format!(
                "expected a duration with a unit, such as \"1m\". For milliseconds, use {field}"
            ))),
        }
    }
}

impl<'de> MapAccess<'de> for Entries<'de> {
    type Error = Mismatch;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Mismatch> {
        let Self { fields, rules, .. } = *self;
        let is_default = |key: &str, value: &Value| {
            rules.null_is_default && value.is_null() && fields.contains(&key)
        };
        let Some((key, value)) = self.rest.find(|(key, value)| !is_default(key, value)) else {
            return Ok(None);
        };
        let field = self.field(key, value).map_err(|error| error.under(key))?;
        let is_duration = rules.text && field.ends_with("_ms") && fields.contains(&&*field);
        let unit = match (is_duration, field == key.as_str()) {
            (false, _) => Unit::Count,
            (true, false) => Unit::Duration,
            (true, true) => Unit::Milliseconds,
        };
        self.current = Some((key, Relaxed { value, rules, unit }));
        let read = seed.deserialize(StrDeserializer::<Mismatch>::new(&field));
        read.map(Some).map_err(|error| error.under(key))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Mismatch> {
        let (key, value) = self.current.take().ok_or_else(|| Mismatch::custom("no key"))?;
        seed.deserialize(value).map_err(|error| error.under(key))
    }
}
