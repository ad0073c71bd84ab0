//! Lenient JSON reading with bounded memory, and paths such as `choices.*.text`.

use serde_json::{Map, Value};

/// The largest count, and the largest sum of a load.
pub const COUNT_MAX: u64 = (1 << 53) - 1;
/// Bounds the size of a parsed tree, which can be many times that of its text.
const NODES_MAX: usize = 200_000;

/// Incrementally extracts selected top-level members of a JSON object, and skips the others
/// without buffering them. A member that cannot be parsed does not affect its siblings.
#[derive(Debug)]
pub struct Members {
    wanted: Vec<&'static str>,
    member_bytes_max: usize,
    found: Map<String, Value>,
    state: State,
    /// The text of the current key or value.
    text: Vec<u8>,
    nodes: usize,
    depth: usize,
    in_string: bool,
    escaped: bool,
    /// The position in `text` at which the content of the latest string starts.
    string_start: usize,
    /// True while that string is left out because of its size.
    drops_string: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Start,
    Key,
    Keep(&'static str),
    Skip,
    Complete,
    NotAnObject,
}

impl Members {
    /// Keeps the members at which `paths` start. One that reaches `member_bytes_max` within a string,
    /// such as an encoded image, has that string empty. Otherwise it is skipped.
    pub fn new(paths: impl Iterator<Item = &'static str>, member_bytes_max: usize) -> Self {
        let mut wanted: Vec<_> = paths.filter_map(|path| path.split('.').next()).collect();
        wanted.sort_unstable();
        wanted.dedup();
        Self {
            wanted,
            member_bytes_max,
            found: Map::new(),
            state: State::Start,
            text: Vec::new(),
            nodes: 0,
            depth: 0,
            in_string: false,
            escaped: false,
            string_start: 0,
            drops_string: false,
        }
    }

    /// Returns the bytes that follow the object, once it is complete.
    pub fn push<'a>(&mut self, mut bytes: &'a [u8]) -> Option<&'a [u8]> {
        loop {
            bytes = self.pass_plain(bytes);
            match (self.state, bytes.first()) {
                (State::Complete, _) => return Some(bytes),
                (State::NotAnObject, _) | (_, None) => return None,
                (State::Start, Some(b'{')) => self.state = State::Key,
                (State::Start, Some(byte)) if byte.is_ascii_whitespace() => {}
                (State::Start, Some(_)) => self.state = State::NotAnObject,
                (State::Key | State::Keep(_) | State::Skip, Some(byte)) => self.step(*byte),
            }
            bytes = bytes.get(1..)?;
        }
    }

    /// Returns the selected members if the input was a complete object, and starts over.
    pub fn take(&mut self) -> Option<Value> {
        let (found, state) = (std::mem::take(&mut self.found), self.state);
        (self.state, self.text, self.nodes) = (State::Start, Vec::new(), 0);
        (self.depth, self.in_string, self.escaped, self.drops_string) = (0, false, false, false);
        (state == State::Complete).then_some(Value::Object(found))
    }

    /// Consumes the leading bytes for which [`Self::step`] would change no state, and returns the rest.
    fn pass_plain<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let end = if self.in_string && !self.escaped {
            memchr::memchr2(b'"', b'\\', bytes)
        } else if !self.in_string && self.state == State::Skip && self.depth > 0 {
            bytes.iter().position(|byte| matches!(byte, b'"' | b'[' | b']' | b'{' | b'}'))
        } else {
            return bytes;
        };
        let is_kept = self.state != State::Skip && !self.drops_string;
        let most = if is_kept { self.member_bytes_max - self.text.len() } else { usize::MAX };
        let (plain, rest) = bytes.split_at(end.unwrap_or(bytes.len()).min(most));
        if is_kept {
            self.text.extend_from_slice(plain);
        }
        rest
    }

    fn step(&mut self, byte: u8) {
        if self.in_string {
            self.in_string = self.escaped || byte != b'"';
            self.escaped = !self.escaped && byte == b'\\';
            self.drops_string &= self.in_string;
        } else {
            match byte {
                b':' if self.state == State::Key => return self.end_key(),
                b',' if self.depth == 0 => return self.end_value(State::Key),
                b'}' if self.depth == 0 => return self.end_value(State::Complete),
                b'"' => (self.in_string, self.string_start) = (true, self.text.len() + 1),
                b'{' | b'[' => (self.depth, self.nodes) = (self.depth + 1, self.nodes + 1),
                b'}' | b']' => self.depth = self.depth.saturating_sub(1),
                b',' => self.nodes += 1,
                _ => {}
            }
        }
        if self.state == State::Skip || self.drops_string {
            return;
        }
        if self.text.len() < self.member_bytes_max {
            self.text.push(byte);
        } else if self.in_string && self.string_start < self.text.len() {
            self.text.truncate(self.string_start);
            self.drops_string = true;
        } else {
            (self.state, self.text) = (State::Skip, Vec::new());
        }
    }

    fn end_key(&mut self) {
        let key = serde_json::from_slice::<String>(&self.text).unwrap_or_default();
        let wanted = self.wanted.iter().find(|name| **name == key);
        self.state = wanted.map_or(State::Skip, |name| State::Keep(name));
        self.text.clear();
    }

    fn end_value(&mut self, next: State) {
        if let State::Keep(key) = self.state {
            let parsed = (self.nodes <= NODES_MAX).then(|| serde_json::from_slice(&self.text).ok());
            // A value that is too complex, or has an unpaired surrogate, still has a size.
            let as_text = || Value::String(String::from_utf8_lossy(&self.text).into_owned());
            self.found.insert(key.to_owned(), parsed.flatten().unwrap_or_else(as_text));
        }
        (self.state, self.nodes) = (next, 0);
        self.text.clear();
    }
}

/// Returns the values at a path, without nulls.
pub fn select<'a>(root: &'a Value, path: &str) -> Vec<&'a Value> {
    if root.is_null() {
        return Vec::new();
    }
    if path.is_empty() {
        return vec![root];
    }
    match path.split_once('.').unwrap_or((path, "")) {
        ("*", rest) => {
            root.as_array().into_iter().flatten().flat_map(|each| select(each, rest)).collect()
        }
        (key, rest) => root.get(key).map_or_else(Vec::new, |member| select(member, rest)),
    }
}

pub fn strings<'a>(root: &'a Value, path: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    select(root, path).into_iter().filter_map(Value::as_str)
}

/// Returns true if a string at one of `paths` contains one of `parts`.
pub fn contains(root: &Value, paths: &[String], parts: &[String]) -> bool {
    let mut texts = paths.iter().flat_map(|path| strings(root, path));
    texts.any(|text| parts.iter().any(|part| text.contains(part)))
}

/// Returns the integer from 0 to [`COUNT_MAX`] at a path.
pub fn count(root: &Value, path: &str) -> Option<u64> {
    select(root, path).first()?.as_u64().filter(|n| *n <= COUNT_MAX)
}

pub fn counts(root: &Value, paths: &[String]) -> impl Iterator<Item = u64> {
    paths.iter().filter_map(|path| count(root, path))
}

/// Parses a count in decimal digits.
pub fn parse_count(text: &str) -> Option<u64> {
    text.parse().ok().filter(|n| is_digits(text) && *n <= COUNT_MAX)
}

pub fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};
    use serde_json::json;

    use super::*;

    fn random_value(rng: &mut StdRng, depth: u32) -> Value {
        let parts = ["\"", "\\", "{", "]", ",", ":", "\n", "é", "a long run of plain text"];
        let text = |rng: &mut StdRng| -> String {
            (0..rng.random_range(0..8)).map(|_| *parts.choose(rng).unwrap()).collect()
        };
        let size = 0..rng.random_range(0..4);
        match rng.random_range(0..if depth == 0 { 2 } else { 4 }) {
            0 => rng.random::<u32>().into(),
            1 => text(rng).into(),
            2 => size.map(|_| random_value(rng, depth - 1)).collect(),
            _ => size.map(|_| (text(rng), random_value(rng, depth - 1))).collect(),
        }
    }

    fn read(body: &Value, member_bytes_max: usize, chunk: usize) -> Option<Value> {
        let mut members = Members::new(["b", "d"].into_iter(), member_bytes_max);
        body.to_string().as_bytes().chunks(chunk).for_each(|part| _ = members.push(part));
        members.take()
    }

    #[test]
    fn selects_the_same_members_as_a_parser_however_the_text_is_cut() {
        for seed in 0..500 {
            let rng = &mut StdRng::seed_from_u64(seed);
            let [a, b, c, d] = [(); 4].map(|()| random_value(rng, 3));
            let body = json!({"a": a, "b": b, "c": c, "d": d});
            for chunk in [1, 7, usize::MAX] {
                assert_eq!(read(&body, usize::MAX, chunk), Some(json!({"b": b, "d": d})), "{seed}");
            }
        }
    }

    #[test]
    fn a_large_member_loses_its_long_string_or_is_skipped() {
        let body = json!({"b": ["x".repeat(100), 1], "d": vec![1; 100]});
        for chunk in [1, 7, usize::MAX] {
            assert_eq!(read(&body, 50, chunk), Some(json!({"b": ["", 1]})));
        }
    }
}
