//! The load of an acquire.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::de::{Error, SeqAccess};
use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::name::LimitName;
use crate::model::numbers::Bounds;
use crate::model::spec::Cost;
use crate::model::stored::{Anchor, next};

/// The dimensions that have two spellings.
const ALIASES: [(&str, &str); 2] = [("input", "input_tokens"), ("output", "output_tokens")];

/// Looks a dimension up by its name, or else by its other spelling.
pub(crate) fn find_dimension<K: Borrow<str>>(map: &BTreeMap<K, u64>, name: &str) -> Option<u64> {
    // In so small a map, comparing for equality is quicker than searching.
    let find = |name: &str| map.iter().find(|(key, _)| (*key).borrow() == name).map(|(_, n)| *n);
    find(name).or_else(|| {
        let (short, long) = ALIASES.into_iter().find(|pair| name == pair.0 || name == pair.1)?;
        find(if name == short { long } else { short })
    })
}

/// The weight of a request: one number, or one per dimension.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Load {
    /// One number, 0 to 2^53.
    Scalar(u64),
    /// A number for each dimension; their sum, 0 to 2^53, is the scalar load.
    Map(Arc<BTreeMap<LimitName, u64>>),
}

impl<'de> Anchor<'de> for Load {
    fn finish<A: SeqAccess<'de>>(tag: u64, rest: &mut A) -> Result<Self, A::Error> {
        match tag {
            0 => next(rest).map(Self::Scalar),
            1 => next(rest).map(Self::Map),
            _ => Err(Error::custom("invalid load tag")),
        }
    }
}

/// A load that is out of bounds.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadLoad {
    /// The number, or the sum of the map, is over 2^53.
    #[error("a load, or the sum of a load map, must be {}", Bounds::LOAD)]
    TooLarge,
    /// More than 16 dimensions.
    #[error("a load map has at most {} dimensions", caps::DIMENSIONS_PER_LOAD_MAX)]
    TooManyDimensions,
}

/// A load of which no limit counts any dimension.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error(
    "no limit counts any dimension in load ({}). The limits count: {}",
    .given.join(", "),
    .counted.join(", ")
)]
pub struct Uncounted {
    /// The dimensions of the load.
    pub given: Vec<String>,
    /// The dimensions that the limits count.
    pub counted: Vec<String>,
}

impl Load {
    /// Checks the documented bounds.
    ///
    /// # Errors
    /// [`BadLoad`] names the violated bound.
    pub fn validate(&self) -> Result<(), BadLoad> {
        if let Self::Map(map) = self
            && map.len() > caps::DIMENSIONS_PER_LOAD_MAX
        {
            return Err(BadLoad::TooManyDimensions);
        }
        if Bounds::LOAD.contains(self.total()) { Ok(()) } else { Err(BadLoad::TooLarge) }
    }

    /// The scalar load: the number, or the sum of the map.
    #[must_use]
    pub fn total(&self) -> u64 {
        match self {
            Self::Scalar(n) => *n,
            Self::Map(map) => map.values().fold(0, |sum, n| sum.saturating_add(*n)),
        }
    }

    /// Renames `input` and `output` to `input_tokens` and `output_tokens` where only the long name
    /// is known, so that clients need not know which spelling a resource uses.
    pub(crate) fn aliased(&self, is_known: impl Fn(&str) -> bool) -> Self {
        self.renamed(ALIASES, is_known)
    }

    /// The reverse of [`Load::aliased`], where only the short name is known.
    pub(crate) fn shortened(&self, is_known: impl Fn(&str) -> bool) -> Self {
        self.renamed(ALIASES.map(|(short, long)| (long, short)), is_known)
    }

    fn renamed(&self, pairs: [(&str, &str); 2], is_known: impl Fn(&str) -> bool) -> Self {
        let mut load = self.clone();
        let Self::Map(map) = &mut load else { return load };
        for (old, new) in pairs {
            let find = |name: &str| map.keys().find(|key| key.as_str() == name).cloned();
            if is_known(new)
                && let (Some(from), None) = (find(old), find(new))
                && !is_known(old)
                && let Ok(to) = LimitName::new(new)
            {
                let map = Arc::make_mut(map);
                let units = map.remove(&from);
                map.extend(units.map(|units| (to, units)));
            }
        }
        load
    }

    /// Raises each dimension of a map to its units in `most`. A number stays as it is.
    pub(crate) fn raised_to(&self, most: &Self) -> Self {
        let mut load = self.clone();
        let Self::Map(map) = &mut load else { return load };
        let is_known = |name: &str| map.contains_key(name);
        let most = most.aliased(is_known).shortened(is_known);
        for (name, units) in most.dimensions() {
            let own = Arc::make_mut(map).entry(name.clone()).or_default();
            *own = units.max(*own);
        }
        load
    }

    /// Subtracts the dimensions of `part` from those of a map.
    pub(crate) fn less(&self, part: &Self) -> Self {
        let rest = self.dimensions().map(|(name, units)| {
            (name.clone(), units.saturating_sub(part.dimension(name.as_str()).unwrap_or(0)))
        });
        Self::Map(Arc::new(rest.collect()))
    }

    /// The entries of a map; none for a scalar.
    pub fn dimensions(&self) -> impl Iterator<Item = (&LimitName, u64)> {
        let map = match self {
            Self::Map(map) => Some(map.iter()),
            Self::Scalar(_) => None,
        };
        map.into_iter().flatten().map(|(name, units)| (name, *units))
    }

    /// The units of a dimension in either spelling, if the load has it.
    pub(crate) fn dimension(&self, name: &str) -> Option<u64> {
        if let Self::Map(map) = self { find_dimension(map, name) } else { None }
    }

    /// Returns false if the load omits the dimension that `cost` counts.
    #[must_use]
    pub fn mentions(&self, cost: &Cost) -> bool {
        match (cost, self) {
            (Cost::One | Cost::Load, _) => true,
            (Cost::Dimension(name), Self::Map(map)) => map.contains_key(name),
            (Cost::Dimension(_), Self::Scalar(_)) => false,
        }
    }

    /// The cost under a limit. A missing dimension costs 0.
    #[must_use]
    pub fn cost(&self, cost: &Cost) -> u64 {
        match (cost, self) {
            (Cost::One, _) => 1,
            (Cost::Load, _) => self.total(),
            (Cost::Dimension(name), Self::Map(map)) => map.get(name).copied().unwrap_or(0),
            (Cost::Dimension(_), Self::Scalar(_)) => 0,
        }
    }
}
