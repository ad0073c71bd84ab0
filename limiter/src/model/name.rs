//! Names supplied by clients. Their constructors validate them once.
//!
//! Resource names, lanes and patterns hold other text in percent-encoded form: the id `auth0|123` is
//! the name `auth0%7C123`. Each text has exactly one encoding and no other is valid, so comparing
//! names compares texts, and nothing needs to decode them.

use std::borrow::{Borrow, Cow};
use std::fmt;

use arcstr::ArcStr;
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::caps;
use crate::model::api_key::KeyId;
use crate::model::level::{LEVEL_ESCAPES, LEVEL_FAIRNESS, LEVEL_FIRST, LEVEL_NAMES, LEVEL_SHARING};

const LIMIT_NAME: &str = "a limit or dimension name";
const WHY_LIMIT_NAME: &str = "must be 1 to 32 characters of a-z 0-9 _, start with a letter, and not be one, load, line or queue";

/// An invalid name. The message states what is allowed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} {why}")]
pub struct BadName {
    what: &'static str,
    why: Cow<'static, str>,
}

macro_rules! name {
    ($(#[$doc:meta])* $type:ident, $check:ident, read: $check_read:ident) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $type(ArcStr);

        impl $type {
            /// Validates a name.
            ///
            /// # Errors
            /// [`BadName`] if the string is empty, too long, or contains an invalid character.
            pub fn new(text: &str) -> Result<Self, BadName> {
                $check(text)?;
                Ok(Self(ArcStr::from(text)))
            }

            /// The name as text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_str(Read($check_read)).map(Self)
            }
        }

        impl Borrow<str> for $type {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&*self.0, f)
            }
        }
    };
}

/// Deserializes and validates a name without an intermediate copy.
struct Read(fn(&str) -> Result<(), BadName>);

impl Visitor<'_> for Read {
    type Value = ArcStr;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<ArcStr, E> {
        let Self(check) = self;
        check(text).map_err(E::custom)?;
        Ok(ArcStr::from(text))
    }
}

name! {
    /// The name of a resource: 1 to 256 characters of `A-Z a-z 0-9 . _ : @ / + = ~ - [ ]`, and neither `.` nor `..`. Other characters are percent-encoded.
    ResourceName, check_resource_name, read: check_read_resource_name
}
name! {
    /// The name of a limit or of a dimension of a load map: `[a-z][a-z0-9_]{0,31}`; `one`, `load`, `line` and `queue` are reserved.
    LimitName, check_limit_name, read: check_read_limit_name
}
name! {
    /// An idempotency key, chosen by the client: 1 to 128 visible ASCII characters.
    RequestId, check_request_id, read: check_read_request_id
}

name! {
    /// The group in which a resource lives: the name of a region, or `global`. 1 to 63 characters of `a-z 0-9 -`.
    Placement, check_placement, read: check_placement
}

name! {
    /// A pattern for resource names, in which `*` matches any sequence. 1 to 256 characters.
    NamePattern, check_name_pattern, read: check_name_pattern
}
name! {
    /// The display name of an API key: 1 to 128 characters, without control characters.
    KeyName, check_key_name, read: check_key_name
}

name! {
    /// The name of a lane: 1 to 128 of the characters of a resource name.
    LaneName, check_lane_name, read: check_lane_name
}
name! {
    /// The subject of lane settings: a lane, or a prefix and `*` for each lane under it without its own.
    LaneKey, check_lane_key, read: check_lane_key
}
name! {
    /// The IANA name of a time zone. The core checks only its form.
    ZoneName, check_zone_name, read: check_zone_name
}

name! {
    /// The subject of a price: a dimension other than `spend`, `one` or `load`.
    PriceKey, check_price_key, read: check_price_key
}
name! {
    /// The resource or the lane of a row of daily usage, or the start of such a name.
    RowName, check_row_name, read: check_row_name
}

impl RowName {
    /// The resource and the lane of usage that has no row of its own. It sorts before all names.
    pub const OTHER: Self = Self(arcstr::literal!("(other)"));
    pub(crate) const EMPTY: Self = Self(ArcStr::new());
    /// A bound that sorts after all names.
    pub(crate) const LAST: Self = Self(arcstr::literal!("\u{10ffff}"));

    pub(crate) fn of_lane(lane: &LaneName) -> Self {
        Self(lane.0.clone())
    }

    pub(crate) fn pair(resource: &ResourceName, lane: &LaneName) -> (Self, Self) {
        (Self(resource.0.clone()), Self(lane.0.clone()))
    }
}

impl LaneName {
    /// The name of the lane of requests that name none.
    pub const DEFAULT: Self = Self(arcstr::literal!("default"));

    /// Returns true for the lane of requests that name none.
    #[must_use]
    pub fn is_default(&self) -> bool {
        self.as_str() == "default"
    }
}

impl LaneKey {
    /// The text before the `*` of a key that has one.
    #[must_use]
    pub fn prefix(&self) -> Option<&str> {
        self.as_str().strip_suffix('*')
    }

    /// The lowest feature level at which every member accepts the key's form.
    pub(crate) fn level(&self) -> u32 {
        if self.prefix().is_some_and(|prefix| !prefix.is_empty()) {
            LEVEL_FAIRNESS
        } else {
            LEVEL_SHARING
        }
    }

    /// The lane that the key names; `None` for a prefix.
    #[must_use]
    pub fn lane(&self) -> Option<LaneName> {
        self.prefix().is_none().then(|| LaneName(self.0.clone()))
    }

    /// Returns true if this is the same key, or a prefix of it.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self == other || self.prefix().is_some_and(|prefix| other.as_str().starts_with(prefix))
    }
}

impl LimitName {
    pub(crate) const SPEND: Self = Self(arcstr::literal!("spend"));
}

impl ZoneName {
    /// The default time zone.
    pub const UTC: Self = Self(arcstr::literal!("UTC"));
}

impl NamePattern {
    /// The pattern that matches every name.
    pub const ALL: Self = Self(arcstr::literal!("*"));

    /// Returns true if the pattern matches a name. O(pattern length x name length).
    #[must_use]
    pub fn covers(&self, name: &str) -> bool {
        let Some((prefix, rest)) = self.as_str().split_once('*') else {
            return self.as_str() == name;
        };
        let (middle, suffix) = rest.rsplit_once('*').unwrap_or(("", rest));
        let inner = name.strip_prefix(prefix).and_then(|name| name.strip_suffix(suffix));

        // The leftmost match of each part leaves the most for the later parts.
        let mut parts = middle.split('*');
        inner.is_some_and(|inner| {
            parts
                .try_fold(inner, |left, part| left.split_once(part).map(|(_, after)| after))
                .is_some()
        })
    }

    /// The literal prefix that all matching names share.
    #[must_use]
    pub fn prefix(&self) -> &str {
        self.as_str().split('*').next().unwrap_or_default()
    }

    /// Returns true if the pattern matches every name.
    #[must_use]
    pub fn covers_all(&self) -> bool {
        self.as_str().bytes().all(|c| c == b'*')
    }
}

fn check_placement(text: &str) -> Result<(), BadName> {
    const WHY: &str = "must be 1 to 63 characters of a-z 0-9 -";
    let allowed = text.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-');
    check("a placement", WHY, allowed && !text.is_empty() && text.len() <= caps::PLACEMENT_LEN_MAX)
}

fn is_resource_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "._:@/+=~-[]".contains(c)
}

/// Returns true if `name` is what [`ResourceName::encode`] makes of some text.
pub(super) fn is_encoded(name: &str) -> bool {
    name.chars().all(is_resource_name_char)
        || decode(name).is_some_and(|text| ResourceName::encode(&text) == name)
}

fn decode(name: &str) -> Option<String> {
    let mut parts = name.split('%');
    let mut bytes = Vec::from(parts.next()?);
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}

/// Returns the lowest feature level at which every member accepts the escapes in a name.
pub(crate) fn level_of_escapes(name: &str) -> u32 {
    if name.contains('%') { LEVEL_ESCAPES } else { LEVEL_FIRST }
}

fn check_name_pattern(text: &str) -> Result<(), BadName> {
    const WHY: &str = "must be 1 to 256 characters of a resource name, with * as a wildcard";
    let allowed = text.split('*').all(is_encoded);
    let len = 1..=caps::RESOURCE_NAME_LEN_MAX;
    check("a name pattern", WHY, allowed && len.contains(&text.len()))
}

fn check_lane_name(text: &str) -> Result<(), BadName> {
    const WHY: &str = "must be 1 to 128 characters of A-Z a-z 0-9 . _ : @ / + = ~ - [ ], \
        with exactly the other characters percent-encoded, as in auth0%7C123";
    let len = 1..=caps::LANE_NAME_LEN_MAX;
    check("a lane name", WHY, is_encoded(text) && len.contains(&text.len()))
}

fn check_lane_key(text: &str) -> Result<(), BadName> {
    if text == "*" { Ok(()) } else { check_lane_name(text.strip_suffix('*').unwrap_or(text)) }
}

fn check_price_key(text: &str) -> Result<(), BadName> {
    const WHY: &str = "must be one, load, or a dimension other than spend: 1 to 32 characters of \
        a-z 0-9 _ that start with a letter";
    let is_dimension = text != "spend" && check_limit_name(text).is_ok();
    check("the key of a price", WHY, is_dimension || matches!(text, "one" | "load"))
}

fn check_row_name(text: &str) -> Result<(), BadName> {
    check("a name", "must be at most 256 characters", text.len() <= caps::RESOURCE_NAME_LEN_MAX)
}

fn check_zone_name(text: &str) -> Result<(), BadName> {
    const WHY: &str = "must be an IANA name such as UTC or America/Los_Angeles";
    let allowed = text.chars().all(|c| c.is_ascii_alphanumeric() || "/_+-".contains(c));
    check("a time zone", WHY, allowed && (1..=caps::ZONE_NAME_LEN_MAX).contains(&text.len()))
}

/// Validates a stored resource name, which may be that of a template.
fn check_read_resource_name(text: &str) -> Result<(), BadName> {
    check_resource_name(text.strip_prefix('*').unwrap_or(text))
}

fn check_key_name(text: &str) -> Result<(), BadName> {
    const WHY: &str = "must be 1 to 128 characters without control characters";
    let len = 1..=caps::KEY_NAME_LEN_MAX;
    let allowed = !text.chars().any(char::is_control) && len.contains(&text.chars().count());
    check("the name of an API key", WHY, allowed)
}

fn check_resource_name(text: &str) -> Result<(), BadName> {
    const WHY: &str = "must be 1 to 256 characters of A-Z a-z 0-9 . _ : @ / + = ~ - [ ]";
    let why = match text.chars().find(|c| *c != '%' && !is_resource_name_char(*c)) {
        Some('*') if text.ends_with('*') => format!(
            "{WHY}: it has '*', as only the `match` of a template does. To define every name \
             with a prefix, use `ratequeue template create NAME --match 'PREFIX*'`, and to change \
             them, `ratequeue template set NAME`"
        ),
        Some(c) => {
            let escape = ResourceName::encode(c.encode_utf8(&mut [0; 4]));
            let in_path = ResourceName::encode(&escape);
            format!("{WHY}: it has {c:?}, which a name has as {escape} (in a path, {in_path})")
        }
        None if text.contains('%') && !is_encoded(text) => format!(
            "{WHY}: it has a '%' that is not the uppercase escape of another character, so it may \
             be encoded twice (in a path, write / as %2F)"
        ),
        None if text == "." || text == ".." => {
            format!("{WHY}, and not be . or .., which are special in URL paths")
        }
        None if text.is_empty() || text.len() > caps::RESOURCE_NAME_LEN_MAX => {
            format!("{WHY}: it has {} characters", text.len())
        }
        None => return Ok(()),
    };

    Err(BadName { what: "a resource name", why: why.into() })
}

/// Returns true for a name that level 1 accepts: `[A-Za-z0-9][A-Za-z0-9._:-]{0,127}`.
fn is_level_1_name(name: &str) -> bool {
    let mut chars = name.bytes();
    let first = chars.next().is_some_and(|c| c.is_ascii_alphanumeric());
    let rest = chars.all(|c| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'_' | b':' | b'-'));
    first && rest && name.len() <= caps::RESOURCE_NAME_LEN_LEVEL_1
}

impl ResourceName {
    /// Encodes any text as a lane name or as part of a resource name. Each UTF-8 byte of a character
    /// that names lack, including `%`, becomes `%` and two uppercase hexadecimal digits.
    #[must_use]
    pub fn encode(text: &str) -> String {
        let mut name = String::with_capacity(text.len());
        for byte in text.bytes() {
            match char::from(byte) {
                c if is_resource_name_char(c) => name.push(c),
                _ => name.push_str(&format!("%{byte:02X}")),
            }
        }
        name
    }

    /// The lowest feature level at which every member can decode the name.
    #[must_use]
    pub fn level(&self) -> u32 {
        if is_level_1_name(self.as_str()) {
            LEVEL_FIRST
        } else if self.as_str().contains('%') {
            LEVEL_ESCAPES
        } else if self.is_template() {
            LEVEL_SHARING
        } else {
            LEVEL_NAMES
        }
    }

    /// The name under which the template of this name is stored and reserved. It starts with `*`,
    /// so no client can write it.
    #[must_use]
    pub fn of_template(&self) -> Self {
        Self(format!("*{}", self.template_name()).into())
    }

    /// Returns true for a name made by [`ResourceName::of_template`].
    #[must_use]
    pub fn is_template(&self) -> bool {
        self.as_str().starts_with('*')
    }

    /// The name of a template as clients write it.
    #[must_use]
    pub fn template_name(&self) -> &str {
        self.as_str().strip_prefix('*').unwrap_or(self.as_str())
    }
}

/// Validates a new limit name. `queue` is reserved because responses list it among the limits.
fn check_limit_name(text: &str) -> Result<(), BadName> {
    check(LIMIT_NAME, WHY_LIMIT_NAME, text != "queue")?;
    check_read_limit_name(text)
}

/// Validates a stored limit name. Old logs may contain a limit named `queue`.
fn check_read_limit_name(text: &str) -> Result<(), BadName> {
    let mut chars = text.bytes();
    let first = chars.next().is_some_and(|c| c.is_ascii_lowercase());
    let rest = chars.all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'_');
    let free = !matches!(text, "one" | "load" | "line");
    check(
        LIMIT_NAME,
        WHY_LIMIT_NAME,
        first && rest && free && text.len() <= caps::LIMIT_NAME_LEN_MAX,
    )
}

impl RequestId {
    /// The request id of a lease without an idempotency key. It keeps the prefix that names its
    /// owner, and has a space, so that no client can send it.
    pub(crate) fn unkeyed(owner: Option<impl fmt::Display>, seq: u64) -> Self {
        Self(format!("{}: {seq}", owner.map_or_else(String::new, |owner| owner.to_string())).into())
    }

    /// The unkeyed request id with the same owner.
    pub(crate) fn without_key(&self, seq: u64) -> Self {
        let owner = self.as_str().split_once(':').map(|(owner, _)| owner);
        Self::unkeyed(owner.and_then(|owner| owner.parse::<KeyId>().ok()), seq)
    }
}

/// Validates a stored request id, which may come from [`RequestId::unkeyed`].
fn check_read_request_id(text: &str) -> Result<(), BadName> {
    check_request_id(text).or_else(|_| check_request_id(&text.replacen(": ", ":", 1)))
}

fn check_request_id(text: &str) -> Result<(), BadName> {
    const WHY: &str = "must be 1 to 128 visible ASCII characters";
    // Without an early exit, the compiler can vectorize the loop.
    let visible = text.bytes().fold(true, |visible, c| visible & c.is_ascii_graphic());
    check(
        "a request id",
        WHY,
        visible && !text.is_empty() && text.len() <= caps::REQUEST_ID_LEN_MAX,
    )
}

pub(super) fn check(what: &'static str, why: &'static str, ok: bool) -> Result<(), BadName> {
    if ok { Ok(()) } else { Err(BadName { what, why: why.into() }) }
}

pub(crate) static DEFAULT_LANE: LaneName = LaneName::DEFAULT;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_cover_names() {
        for (pattern, covered, not_covered) in [
            ("a", &["a"][..], &["", "aa", "b"][..]),
            ("*", &["a", "a/b"], &[]),
            ("openai-*", &["openai-", "openai-eu"], &["openai", "x-openai-eu"]),
            ("*-eu", &["a-eu", "-eu"], &["eu", "a-eu-1"]),
            ("a*a", &["aa", "aba"], &["a", "ab"]),
            ("a*b*c", &["abc", "axbxc", "abcbc"], &["acb", "abcx", "ac"]),
            ("*b*b*", &["bb", "abcb"], &["b", "abc"]),
            ("a**b", &["ab", "acb"], &["a", "b"]),
        ] {
            let of = NamePattern::new(pattern).unwrap();
            for name in covered {
                assert!(of.covers(name), "{pattern} {name}");
            }
            for name in not_covered {
                assert!(!of.covers(name), "{pattern} {name}");
            }
            assert_eq!(of.covers_all(), pattern == "*");
        }

        for bad in ["", "a b", "a?", "é*", &"*".repeat(257)] {
            assert!(NamePattern::new(bad).is_err(), "{bad}");
        }
        assert!(KeyName::new("café, 2nd floor").is_ok());
        assert!(KeyName::new("").is_err() && KeyName::new("a\nb").is_err());
    }

    #[test]
    fn each_text_has_one_valid_encoding() {
        let is_valid = |name: &str| {
            let valid = ResourceName::new(name).is_ok();
            assert_eq!(LaneName::new(name).is_ok(), valid, "{name}");
            assert_eq!(NamePattern::new(&format!("*{name}*")).is_ok(), valid, "{name}");
            valid
        };
        for c in ('\0'..='\u{900}').chain(['\u{1F680}', char::MAX]) {
            let text = format!("a{c}41");
            let name = ResourceName::encode(&text);
            assert!(is_valid(&name), "{name}");
            assert_eq!(name == text, is_resource_name_char(c), "{name}");
            assert_eq!(decode(&name), Some(text));
        }
        for bad in ["%41", "%2F", "%7c", "%", "%7", "%+7", "%C3", "%C0%80", "%ED%A0%80", "%é"] {
            assert!(!is_valid(bad), "{bad}");
        }
        assert!(NamePattern::new("a%C3*").is_err() && NamePattern::new("a%*7C").is_err());
        assert!(LaneName::new(&format!("{}%7C", "x".repeat(125))).is_ok());
        assert!(LaneName::new(&format!("{}%7C", "x".repeat(126))).is_err());
    }

    #[test]
    fn names_follow_their_grammar() {
        for good in ["a", "0", "openai-eu", "a.b_c:d-e", &"x".repeat(128)] {
            assert_eq!(ResourceName::new(good).unwrap().level(), 1, "{good}");
        }

        let wide = [
            "azure/gpt-4.1-ptu",
            "user@example.com",
            "a+b=c~[1]",
            "-a",
            ".a",
            "...",
            "/",
            &"x".repeat(256),
        ];

        for good in wide {
            assert_eq!(ResourceName::new(good).unwrap().level(), 2, "{good}");
        }

        for (bad, says) in [
            ("", "it has 0"),
            (".", "not be . or .."),
            ("..", "not be . or .."),
            ("a b", "it has ' '"),
            ("é", "it has 'é'"),
            ("a\0", "it has '\\0'"),
            ("a%2Fb", "encoded twice"),
            ("a?b", "it has '?'"),
            (&"x".repeat(257), "it has 257"),
        ] {
            let said = ResourceName::new(bad).unwrap_err().to_string();
            assert!(said.contains(says) && said.contains("1 to 256"), "{bad}: {said}");
        }

        for good in ["a", "tpm", "input_tokens", "r2", &"x".repeat(32)] {
            assert!(LimitName::new(good).is_ok(), "{good}");
        }

        for bad in ["", "A", "1a", "_a", "a-b", "one", "load", "line", "queue", &"x".repeat(33)] {
            assert!(LimitName::new(bad).is_err(), "{bad}");
        }

        let read = |text: &str| {
            let stored = postcard::to_stdvec(text).unwrap();
            let name = postcard::from_bytes::<LimitName>(&stored);
            name.inspect(|name| assert_eq!(postcard::to_stdvec(name).unwrap(), stored))
        };
        assert_eq!(read("queue").unwrap().as_str(), "queue", "an old log may hold it");
        assert!(read("line").is_err());
        for good in ["a", "eu-west-1", "global", &"x".repeat(63)] {
            assert!(Placement::new(good).is_ok(), "{good}");
        }

        for bad in ["", "A", "a.b", "a b", &"x".repeat(64)] {
            assert!(Placement::new(bad).is_err(), "{bad}");
        }

        for good in ["a", "!~", &"x".repeat(128)] {
            assert!(RequestId::new(good).is_ok(), "{good}");
        }

        for bad in ["", "a b", "é", "a\n", &"x".repeat(129)] {
            assert!(RequestId::new(bad).is_err(), "{bad}");
        }
    }
}
