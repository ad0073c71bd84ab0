//! Finds the line of a value. The parsers report positions only in errors, so this parses the text
//! again and fails on purpose at the value.

use std::cell::Cell;
use std::fmt;

use ratequeue_input::text::line_at;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::Format;
use super::tree::{yaml_line, yaml_options};

/// Returns the line of the key or list item at `path`.
pub(super) fn line(text: &str, format: Format, path: &[&str]) -> Option<usize> {
    let found = &Cell::new(false);
    let search = Search { path: Some(path).filter(|path| !path.is_empty())?, found };
    let line = match format {
        Format::Json => {
            search.deserialize(&mut serde_json::Deserializer::from_str(text)).err()?.line()
        }
        Format::Toml => {
            let error = search.deserialize(toml::Deserializer::parse(text).ok()?).err()?;
            line_at(text.as_bytes(), error.span()?.start)
        }
        Format::Yaml => {
            let result =
                serde_saphyr::with_deserializer_from_str_with_options(text, yaml_options(), |d| {
                    search.deserialize(d)
                });
            yaml_line(&result.err()?)?
        }
    };
    found.get().then_some(line)
}

/// Descends along a path. With an empty path, it fails at whatever it reads.
#[derive(Clone, Copy)]
struct Search<'a> {
    path: &'a [&'a str],
    found: &'a Cell<bool>,
}

impl<'de> DeserializeSeed<'de> for Search<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, d: D) -> Result<(), D::Error> {
        self.found.set(self.path.is_empty());
        d.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Search<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list or an object")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<(), A::Error> {
        let (index, path) = self.path.split_first().ok_or_else(|| A::Error::custom("found"))?;
        for _ in 0..index.parse::<usize>().map_err(A::Error::custom)? {
            access.next_element::<IgnoredAny>()?;
        }
        access.next_element_seed(Self { path, ..self }).map(drop)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<(), A::Error> {
        let (wanted, path) = self.path.split_first().ok_or_else(|| A::Error::custom("found"))?;
        while let Some(key) = access.next_key::<String>()? {
            if key == *wanted {
                return access.next_value_seed(Self { path, ..self });
            }
            access.next_value::<IgnoredAny>()?;
        }
        Ok(())
    }
}
