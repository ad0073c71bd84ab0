//! The conditions under which a change of a definition may take effect.

use serde::de::{Error, SeqAccess};
use serde::{Deserialize, Serialize};

use crate::model::name::NamePattern;
use crate::model::stored::{Anchor, next};

/// The precondition of a change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// No precondition.
    #[default]
    Any,
    /// The resource must not exist (`If-None-Match: *`).
    Absent,
    /// The resource must exist (`If-Match: *`).
    Present,
    /// The resource must have this version (`If-Match: "7"`).
    Version(u64),
}

impl<'de> Anchor<'de> for Condition {
    fn finish<A: SeqAccess<'de>>(tag: u64, rest: &mut A) -> Result<Self, A::Error> {
        match tag {
            0 => Ok(Self::Any),
            1 => Ok(Self::Absent),
            2 => Ok(Self::Present),
            3 => next(rest).map(Self::Version),
            _ => Err(Error::custom("invalid condition tag")),
        }
    }
}

/// The patterns of the names that the author of a change may administer; `None` for all. A retry may
/// have another scope.
pub type BudgetScope = Option<Vec<NamePattern>>;
