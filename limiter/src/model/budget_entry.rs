//! An entry of `budgets`, from which each request gets the name of its budget.
//!
//! `member:{lane}:{metadata.user=batch}` gives the user `ann` of the lane `acme` the budget
//! `member:acme:ann`. A request without a user gets `member:acme:batch`, and one without a lane gets none.
//!
//! Below level 10, an entry had at most one placeholder, whose fallback was `default` and was not written.
//! Such an entry keeps that stored form, and so its meaning. Any other is stored behind [`MARK`].

use std::fmt;

use arcstr::ArcStr;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::caps;
use crate::model::level::{LEVEL_BUDGETS, LEVEL_EDITS};
use crate::model::name::{BadName, LaneName, ResourceName, check, is_encoded};
use crate::model::numbers::Metadata;

/// Begins the stored form of an entry that needs level 10. No name has this character.
const MARK: char = '!';
const DEFAULT: &str = "default";
const DEFAULT_END: &str = "=default}";
const WHY: &str = "must be a resource name, or the start of one followed by {lane} or \
    {metadata.KEY}, such as tenant:{lane}. A placeholder may have a fallback, as in \
    {lane=default}, and a character such as : must separate it from the next one";

/// An entry of `budgets`: a resource name, which may have placeholders after a prefix.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BudgetEntry(ArcStr);

/// The reason why an entry gives a request no name.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Unnamed {
    /// The request lacks this field, `lane` or `metadata.KEY`.
    Missing(String),
    Empty,
}

/// A placeholder, and the text between it and the next one.
struct Placeholder<'a> {
    /// `lane` or `metadata.KEY`.
    field: &'a str,
    fallback: Option<&'a str>,
    after: &'a str,
    is_last: bool,
}

impl BudgetEntry {
    /// Parses an entry as users write it.
    ///
    /// # Errors
    /// [`BadName`] if the text is no entry.
    pub fn new(text: &str) -> Result<Self, BadName> {
        let short = text.strip_suffix(DEFAULT_END).map(|start| format!("{start}}}"));
        let stored = match short.filter(|short| is_short_form(short)) {
            Some(short) => short,
            None if text.contains('{') || text.starts_with(MARK) => format!("{MARK}{text}"),
            None => text.to_owned(),
        };
        Self::of_stored(&stored)
    }

    fn of_stored(stored: &str) -> Result<Self, BadName> {
        let entry = Self(stored.into());
        let is_valid = match stored.strip_prefix(MARK) {
            Some(text) => is_long_form(text) && entry.placeholders().all(|it| it.is_valid()),
            None => is_short_form(stored) || ResourceName::new(stored).is_ok(),
        };
        check("a budget", WHY, is_valid).map(|()| entry)
    }

    fn text(&self) -> &str {
        self.0.strip_prefix(MARK).unwrap_or(&self.0)
    }

    fn is_marked(&self) -> bool {
        self.0.starts_with(MARK)
    }

    fn placeholders(&self) -> impl Iterator<Item = Placeholder<'_>> {
        let mut parts = self.text().split('{').skip(1).peekable();
        std::iter::from_fn(move || {
            let (inner, after) = parts.next()?.split_once('}')?;
            let (field, fallback) = match inner.rsplit_once('=') {
                _ if !self.is_marked() => (inner, Some(DEFAULT)),
                Some((field, fallback)) => (field, Some(fallback)),
                None => (inner, None),
            };
            Some(Placeholder { field, fallback, after, is_last: parts.peek().is_none() })
        })
    }

    /// The text before the first placeholder; `None` for a plain name.
    #[must_use]
    pub fn prefix(&self) -> Option<&str> {
        self.text().split_once('{').map(|(prefix, _)| prefix)
    }

    /// The lowest feature level at which every member can decode the entry.
    #[must_use]
    pub fn level(&self) -> u32 {
        if self.is_marked() { LEVEL_EDITS } else { LEVEL_BUDGETS }
    }

    /// The text without any fallback.
    #[must_use]
    pub fn without_fallbacks(&self) -> String {
        let start = self.prefix().unwrap_or(self.text()).to_owned();
        self.placeholders().fold(start, |text, it| format!("{text}{{{}}}{}", it.field, it.after))
    }

    /// The fields without a fallback, each `lane` or `metadata.KEY`.
    pub fn required(&self) -> impl Iterator<Item = &str> {
        self.placeholders().filter(|it| it.fallback.is_none()).map(|it| it.field)
    }

    /// The name that a request without a lane and without metadata gets, if fallbacks give it one.
    #[must_use]
    pub fn fallback_name(&self) -> Option<String> {
        self.prefix().and_then(|_| self.expand(None, &Metadata::default()).ok())
    }

    /// The name of a request's budget, which may be too long. Metadata is plain text, so it is encoded
    /// here, as the client has encoded the lane.
    ///
    /// # Errors
    /// The request lacks a value that has no fallback, or has an empty one.
    pub(crate) fn expand(
        &self,
        lane: Option<&LaneName>,
        metadata: &Metadata,
    ) -> Result<String, Unnamed> {
        let mut name = String::with_capacity(self.0.len() + caps::LANE_NAME_LEN_MAX / 4);
        name.push_str(self.prefix().unwrap_or(self.text()));
        for placeholder in self.placeholders() {
            let key = placeholder.field.strip_prefix("metadata.");
            let encoded = key.and_then(|key| metadata.get(key)).map(|it| ResourceName::encode(it));
            let given = if key.is_some() { encoded.as_deref() } else { lane.map(LaneName::as_str) };
            match given.or(placeholder.fallback) {
                None => return Err(Unnamed::Missing(placeholder.field.to_owned())),
                Some("") => return Err(Unnamed::Empty),
                Some(value) => placeholder.write(value, &mut name),
            }
        }
        Ok(name)
    }
}

impl Placeholder<'_> {
    /// The character that ends the value in a name, if another value follows.
    fn separator(&self) -> Option<char> {
        self.after.chars().next().filter(|_| !self.is_last)
    }

    fn is_valid(&self) -> bool {
        let is_separator = |c: char| !c.is_ascii_alphanumeric() && c != '%';
        is_field(self.field)
            && self.fallback.is_none_or(|name| LaneName::new(name).is_ok())
            && is_encoded(self.after)
            && (self.is_last || self.separator().is_some_and(is_separator))
    }

    /// Appends a value and the text after it. A separator within the value is escaped, so that no two
    /// combinations of values give one name. A name cannot have `%3A`, so that text is encoded again.
    fn write(&self, value: &str, name: &mut String) {
        match self.separator().filter(|separator| value.contains([*separator, '%'])) {
            Some(separator) => {
                let escape = format!("%25{:02X}", u32::from(separator));
                name.push_str(&value.replace("%25", "%2525").replace(separator, &escape));
            }
            None => name.push_str(value),
        }
        name.push_str(self.after);
    }
}

fn is_field(field: &str) -> bool {
    let is_key = |key: &str| {
        !key.is_empty() && !key.chars().any(|c| c.is_control() || matches!(c, '{' | '}'))
    };
    field == "lane" || field.strip_prefix("metadata.").is_some_and(is_key)
}

/// Splits an entry at its first placeholder, if it has a valid prefix and length.
fn after_prefix(text: &str) -> Option<&str> {
    let (prefix, rest) = text.split_once('{')?;
    let fits = (1..caps::RESOURCE_NAME_LEN_MAX).contains(&prefix.len())
        && text.len() <= caps::BUDGET_ENTRY_LEN_MAX;
    (fits && is_encoded(prefix)).then_some(rest)
}

/// Returns true for a prefix and one placeholder without a fallback.
fn is_short_form(text: &str) -> bool {
    after_prefix(text).and_then(|rest| rest.strip_suffix('}')).is_some_and(is_field)
}

/// Returns true for a prefix and placeholders that are all closed.
fn is_long_form(text: &str) -> bool {
    after_prefix(text).is_some_and(|rest| rest.split('{').all(|part| part.contains('}')))
}

impl fmt::Display for BudgetEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.strip_suffix('}').filter(|_| !self.is_marked()) {
            Some(start) => write!(f, "{start}{DEFAULT_END}"),
            None => f.write_str(self.text()),
        }
    }
}

impl fmt::Debug for BudgetEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.to_string(), f)
    }
}

impl Serialize for BudgetEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for BudgetEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::of_stored(&String::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    fn expand(entry: &str, lane: Option<&str>, user: Option<&str>) -> Result<String, Unnamed> {
        let lane = lane.map(|text| LaneName::new(&ResourceName::encode(text)).unwrap());
        let pairs = BTreeMap::from_iter(user.map(|user| ("user".to_owned(), user.to_owned())));
        BudgetEntry::new(entry).unwrap().expand(lane.as_ref(), &Metadata::new(pairs).unwrap())
    }

    #[test]
    fn a_missing_value_needs_a_fallback() {
        let missing = |field: &str| Err(Unnamed::Missing(field.to_owned()));
        let entry = "m:{lane}:{metadata.user=batch}/day";
        assert_eq!(expand(entry, Some("acme"), Some("a:n n")).unwrap(), "m:acme:a:n%20n/day");
        assert_eq!(expand(entry, Some("default"), None).unwrap(), "m:default:batch/day");
        assert_eq!(expand(entry, None, Some("ann")), missing("lane"));
        assert_eq!(expand(entry, Some("acme"), Some("")), Err(Unnamed::Empty));
        assert_eq!(expand("m:{metadata.user}", Some("acme"), None), missing("metadata.user"));
        assert_eq!(expand("t:{lane=default}", None, None).unwrap(), "t:default");
        assert_eq!(expand("t:{lane}", Some("a:%b"), None).unwrap(), "t:a:%25b");
    }

    #[test]
    fn no_two_combinations_of_values_give_one_name() {
        let pieces = ["", "a", ":", "%", "%3A", "%25", "3A", "é"];
        let values = pieces.iter().flat_map(|one| pieces.map(|other| format!("{one}{other}")));
        let values: BTreeSet<_> = values.filter(|value| !value.is_empty()).collect();
        for entry in ["m:{lane}:{metadata.user}", "m:{metadata.user}:a:{lane}:"] {
            let mut names = BTreeSet::new();
            for (lane, user) in values.iter().flat_map(|it| values.iter().map(move |to| (it, to))) {
                let name = expand(entry, Some(lane), Some(user)).unwrap();
                assert!(names.insert(ResourceName::new(&name).unwrap()), "{name}");
            }
        }
    }

    #[test]
    fn an_entry_from_before_level_10_reads_with_its_fallback() {
        for (stored, text) in [
            ("team", "team"),
            ("t:{lane}", "t:{lane=default}"),
            ("t:{metadata.a=b}", "t:{metadata.a=b=default}"),
            ("!t:{lane}", "t:{lane}"),
            ("!t:{lane=none}", "t:{lane=none}"),
            ("!t:{lane=default}:{metadata.a=default}", "t:{lane=default}:{metadata.a=default}"),
        ] {
            let (bytes, entry) =
                (postcard::to_stdvec(stored).unwrap(), BudgetEntry::new(text).unwrap());
            assert_eq!(postcard::to_stdvec(&entry).unwrap(), bytes);
            assert_eq!(postcard::from_bytes::<BudgetEntry>(&bytes).unwrap().to_string(), text);
            assert_eq!(entry.level() == LEVEL_EDITS, stored.starts_with(MARK));
        }
    }

    #[test]
    fn a_malformed_entry_is_rejected() {
        for text in [
            "{lane}",
            "!t:{lane}",
            "!t",
            "t:{lane",
            "t:{lane}}",
            "t:{{lane}}",
            "t:{user}",
            "t:{lane=}",
            "t:{lane=a b}",
            "t:{metadata.}",
            "t:{lane}{metadata.a}",
            "t:{lane}x{metadata.a}",
        ] {
            assert!(BudgetEntry::new(text).is_err(), "{text}");
        }
    }
}
