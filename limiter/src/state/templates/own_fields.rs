//! The stored state of definitions that follow templates. `inherit.rs` explains it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::definition::Definition;
use crate::model::level::LEVEL_EDITS;
use crate::model::name::{NamePattern, ResourceName};
use crate::model::outcome::Lineage;
use crate::model::stored::stored;

/// The name and the `match` of a template.
pub(crate) type Above = (ResourceName, NamePattern);

/// A name's own fields, and the templates that supply the others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct OwnFields {
    pub definition: Arc<Definition>,
    /// The template with the longest matching prefix.
    pub above: Option<Above>,
    pub plan: Option<ResourceName>,
    /// The template changes up to this number need not be followed.
    pub followed: u64,
    /// The number of the last edit of this name.
    pub edited: u64,
}
stored!(OwnFields: [definition, above] followed [edited] { 1: plan since LEVEL_EDITS });

/// The part of a template change that followers need. A change that has it does not apply to instances.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FollowerChange {
    /// The template's `match`; `None` for a plan.
    pub pattern: Option<NamePattern>,
    /// Its previous definition, with all that it inherited; `None` if it is new.
    pub before: Option<Arc<Definition>>,
    pub is_deleted: bool,
    /// For a deletion: the enclosing template.
    pub heir: Option<Above>,
}

/// The counters of a group's edits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Edits {
    /// The number of the last edit.
    pub last: u64,
    /// The number of the last edit that deleted a template or an override.
    pub last_delete: u64,
    /// The highest version of any definition.
    pub version: u64,
    /// The highest version of a deleted definition.
    pub deleted_version: u64,
}

impl OwnFields {
    pub fn lineage(&self) -> Lineage {
        let above = self.above.as_ref().map(|(name, _)| name.clone());
        Lineage { own: self.definition.clone(), plan: self.plan.clone(), above }
    }

    /// Returns true if a template with this `match` is at least as close as the one above `name`.
    pub fn yields_to(&self, name: &str, pattern: &NamePattern) -> bool {
        name.starts_with(pattern.prefix())
            && self
                .above
                .as_ref()
                .is_none_or(|(_, own)| own.prefix().len() <= pattern.prefix().len())
    }

    /// Lays the plan over the template above, given the definition of each.
    pub fn inherited(&self, of: impl Fn(&ResourceName) -> Arc<Definition>) -> Arc<Definition> {
        match (self.plan.as_ref().map(&of), self.above.as_ref().map(|(name, _)| of(name))) {
            (Some(plan), Some(above)) => Arc::new(plan.inheriting(&above)),
            (plan, above) => plan.or(above).unwrap_or_default(),
        }
    }
}
