//! A map from ASCII prefixes to ids, with longest-prefix lookups.

use std::collections::BTreeMap;
use std::ops::Bound;

/// Ids by prefix.
#[derive(Debug, Default)]
pub(crate) struct Prefixes<Id>(BTreeMap<String, Id>);

impl<Id: Copy> Prefixes<Id> {
    pub fn insert(&mut self, prefix: &str, id: Id) {
        self.0.insert(prefix.to_owned(), id);
    }

    pub fn remove(&mut self, prefix: &str) {
        self.0.remove(prefix);
    }

    pub fn get(&self, prefix: &str) -> Option<Id> {
        self.0.get(prefix).copied()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// The longest prefix of `name`, with its id.
    pub fn longest(&self, mut name: &str) -> Option<(&str, Id)> {
        // Any prefix of the name is also a prefix of the greatest key that is not above it.
        loop {
            let mut up_to = self.0.range::<str, _>((Bound::Unbounded, Bound::Included(name)));
            let (key, id) = up_to.next_back()?;
            let common = key.bytes().zip(name.bytes()).take_while(|(a, b)| a == b).count();
            if common == key.len() {
                return Some((key, *id));
            }
            name = name.get(..common)?;
        }
    }

    /// The ids of the prefixes that start with `prefix`.
    pub fn under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = Id> {
        under(&self.0, prefix, Bound::Unbounded).map(|(_, id)| *id)
    }
}

/// The entries of a map whose keys start with `prefix`, from a key on.
pub(crate) fn under<'a, K: Ord + std::borrow::Borrow<str>, V>(
    map: &'a BTreeMap<K, V>,
    prefix: &'a str,
    from: Bound<&str>,
) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V> {
    let from = match from {
        Bound::Included(key) | Bound::Excluded(key) if key >= prefix => from,
        Bound::Included(_) | Bound::Excluded(_) | Bound::Unbounded => Bound::Included(prefix),
    };
    let entries = map.range::<str, _>((from, Bound::Unbounded));
    entries.take_while(move |(key, _)| (*key).borrow().starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_longest_prefix() {
        let mut prefixes = Prefixes::default();
        for (id, prefix) in (1..).zip(["user:", "user:a", "user:ab", "team"]) {
            prefixes.insert(prefix, id);
        }
        let id = |prefixes: &Prefixes<u64>, name| prefixes.longest(name).map(|(_, id)| id);
        let found =
            ["user:abc", "user:ac", "user:b", "user:", "user", "z"].map(|n| id(&prefixes, n));
        assert_eq!(found, [Some(3), Some(2), Some(1), Some(1), None, None]);
        assert!(prefixes.under("user:a").eq([2, 3]));
        prefixes.insert("", 5);
        assert_eq!(id(&prefixes, "z"), Some(5));
    }
}
