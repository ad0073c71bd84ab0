//! The operations on a partial definition, written once for each of its three shapes: a single
//! setting, a map, and a group of named fields.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use serde::de::DeserializeOwned;
use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

use crate::model::patch::Patch;

/// Paths of fields, such as `limits.rpm.quota`.
pub type Paths = BTreeSet<String>;

/// A part of a definition. Its default sets nothing.
pub(super) trait Layer: Clone + Default + PartialEq {
    /// Fills the unset fields of this layer from the one below.
    fn over(&self, below: &Self) -> Self;

    /// The settings that differ from those of `other`. Both must set every field.
    fn changes_from(&self, other: &Self) -> Self;

    /// Appends the paths of the fields that the layer sets. Returns true if it sets every field.
    fn list(&self, path: &str, paths: &mut Vec<String>) -> bool;

    /// Undoes [`Layer::list`]: keeps the listed parts of a layer that sets every field.
    fn select(&self, path: &str, listed: &Paths) -> Self;

    /// Unsets the given paths, so that they follow `below`.
    fn reopen(&mut self, path: &str, paths: &Paths, below: &Self);

    /// Returns true if a path, relative to this layer, names one of its fields or entries.
    fn has_field(&self, path: &str) -> bool;
}

pub(super) fn child(path: &str, name: impl Display) -> String {
    if path.is_empty() { name.to_string() } else { format!("{path}.{name}") }
}

/// The rest of each path that lies under `path`.
fn under<'a>(path: &'a str, paths: &'a Paths) -> impl Iterator<Item = &'a str> {
    paths.iter().filter_map(move |other| other.strip_prefix(path)?.strip_prefix('.'))
}

/// Returns true if `path` is listed as a whole.
pub(super) fn is_whole(path: &str, listed: &Paths) -> bool {
    listed.contains(path) && under(path, listed).next().is_none()
}

impl<T: Clone + PartialEq> Layer for Patch<T> {
    fn over(&self, below: &Self) -> Self {
        if *self == Self::Keep { below.clone() } else { self.clone() }
    }

    fn changes_from(&self, other: &Self) -> Self {
        if self == other { Self::Keep } else { self.clone() }
    }

    fn list(&self, path: &str, paths: &mut Vec<String>) -> bool {
        paths.extend((*self != Self::Keep).then(|| path.to_owned()));
        *self != Self::Keep
    }

    fn select(&self, path: &str, listed: &Paths) -> Self {
        if listed.contains(path) { self.clone() } else { Self::Keep }
    }

    fn reopen(&mut self, path: &str, paths: &Paths, _: &Self) {
        if paths.contains(path) {
            *self = Self::Keep;
        }
    }

    fn has_field(&self, _: &str) -> bool {
        false
    }
}

/// The limits, lanes, prices or lane amounts of a definition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entries<K: Ord, V> {
    /// True if the inherited entries do not apply.
    pub(super) is_complete: bool,
    /// `None` removes an inherited entry. The values are boxed because most maps have one or two.
    pub(super) entries: BTreeMap<K, Option<Box<V>>>,
}

impl<K: Ord, V> Default for Entries<K, V> {
    fn default() -> Self {
        Self { is_complete: false, entries: BTreeMap::new() }
    }
}

impl<K: Ord, V> Entries<K, V> {
    /// A map that has exactly these entries, whatever it would inherit.
    pub fn complete(entries: impl IntoIterator<Item = (K, V)>) -> Self {
        let entries = entries.into_iter().map(|(key, value)| (key, Some(Box::new(value))));
        Self { is_complete: true, entries: entries.collect() }
    }

    /// Returns true if the inherited entries do not apply.
    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// The entries that are not removed.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.entries.iter().filter_map(|(key, value)| Some((key, value.as_deref()?)))
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key)?.as_deref()
    }

    /// Forgets the removals of entries that are not inherited.
    pub(super) fn forget_removals(&mut self, inherited: &Self) {
        let is_needed = |key: &K| !self.is_complete && inherited.get(key).is_some();
        self.entries.retain(|key, value| value.is_some() || is_needed(key));
    }
}

impl<K: Clone + Ord + Display + DeserializeOwned, V: Layer> Layer for Entries<K, V> {
    fn over(&self, below: &Self) -> Self {
        if self.is_complete {
            return self.clone();
        }
        let mut merged = below.clone();
        for (key, value) in &self.entries {
            let value = match (value, below.get(key)) {
                (Some(value), Some(inherited)) => Some(Box::new(value.over(inherited))),
                (Some(_) | None, _) => value.clone(),
            };
            merged.entries.insert(key.clone(), value);
        }
        merged
    }

    fn changes_from(&self, other: &Self) -> Self {
        let removed = other.iter().filter(|(key, _)| self.get(key).is_none());
        let changed = self.iter().filter(|(key, value)| other.get(key) != Some(value));
        let changed = changed.map(|(key, value)| {
            let change = other.get(key).map_or_else(|| value.clone(), |it| value.changes_from(it));
            (key.clone(), Some(Box::new(change)))
        });
        let entries = removed.map(|(key, _)| (key.clone(), None)).chain(changed).collect();
        Self { is_complete: false, entries }
    }

    fn list(&self, path: &str, paths: &mut Vec<String>) -> bool {
        paths.extend(self.is_complete.then(|| path.to_owned()));
        let (start, mut is_whole) = (paths.len(), self.is_complete);
        for (key, value) in &self.entries {
            match value {
                Some(value) => is_whole &= value.list(&child(path, key), paths),
                None => paths.push(child(path, key)),
            }
        }
        if is_whole {
            paths.truncate(start);
        }
        is_whole
    }

    fn select(&self, path: &str, listed: &Paths) -> Self {
        if is_whole(path, listed) {
            return self.clone();
        }
        let is_complete = listed.contains(path);
        let selected =
            self.iter().map(|(key, value)| (key, value.select(&child(path, key), listed)));
        let selected = selected.filter(|(_, value)| is_complete || *value != V::default());
        let selected = selected.map(|(key, value)| (key.clone(), Some(Box::new(value))));
        // A listed path that leads to no entry stands for a removal.
        let is_entry = |rest: &str| {
            self.has_field(rest)
                || rest.rsplit_once('.').is_some_and(|(outer, _)| self.has_field(outer))
        };
        let removed = under(path, listed).filter(|rest| !is_entry(rest));
        let removed =
            removed.filter_map(|key| K::deserialize(StrDeserializer::<Error>::new(key)).ok());
        Self { is_complete, entries: selected.chain(removed.map(|key| (key, None))).collect() }
    }

    fn reopen(&mut self, path: &str, paths: &Paths, below: &Self) {
        if paths.contains(path) {
            *self = Self::default();
        }
        if under(path, paths).next().is_none() {
            return;
        }
        if std::mem::take(&mut self.is_complete) {
            below.iter().for_each(|(key, _)| _ = self.entries.entry(key.clone()).or_default());
        }
        self.entries.retain(|key, value| {
            let path = child(path, key);
            let Some(value) = value else { return !paths.contains(&path) };
            value.reopen(&path, paths, below.get(key).unwrap_or(&V::default()));
            **value != V::default()
        });
    }

    fn has_field(&self, path: &str) -> bool {
        let leads_to = |(key, value): (&K, &Option<Box<V>>)| {
            leads_to(path, &key.to_string(), value.as_deref().unwrap_or(&V::default()))
        };
        self.entries.iter().any(leads_to)
    }
}

/// Returns true if `path` is `name`, or goes on from there to a field of `layer`.
pub(super) fn leads_to(path: &str, name: &str, layer: &impl Layer) -> bool {
    let rest = path.strip_prefix(name);
    rest == Some("")
        || rest.and_then(|it| it.strip_prefix('.')).is_some_and(|it| layer.has_field(it))
}

/// Implements [`Layer`] for a struct whose fields are layers. `over` may have its own function.
macro_rules! layer {
    ($type:ident { $($field:ident),+ }) => {
        layer!($type { $($field),+ } |top: &$type, below: &$type| $type {
            $($field: top.$field.over(&below.$field)),+
        });
    };
    ($type:ident { $($field:ident),+ } $over:expr) => {
        impl Layer for $type {
            fn over(&self, below: &Self) -> Self {
                ($over)(self, below)
            }

            fn changes_from(&self, other: &Self) -> Self {
                Self { $($field: self.$field.changes_from(&other.$field)),+ }
            }

            fn list(&self, path: &str, paths: &mut Vec<String>) -> bool {
                let start = paths.len();
                let is_whole = $(self.$field.list(&child(path, stringify!($field)), paths))&+;
                if is_whole && !path.is_empty() {
                    paths.truncate(start);
                    paths.push(path.to_owned());
                }
                is_whole
            }

            fn select(&self, path: &str, listed: &Paths) -> Self {
                if is_whole(path, listed) {
                    return self.clone();
                }
                Self { $($field: self.$field.select(&child(path, stringify!($field)), listed)),+ }
            }

            fn reopen(&mut self, path: &str, paths: &Paths, below: &Self) {
                if paths.contains(path) {
                    *self = Self::default();
                }
                $(self.$field.reopen(&child(path, stringify!($field)), paths, &below.$field);)+
            }

            fn has_field(&self, path: &str) -> bool {
                $(leads_to(path, stringify!($field), &self.$field))||+
            }
        }
    };
}
pub(super) use layer;
