//! The command that puts, patches or deletes a definition from level 10.

use serde::{Deserialize, Serialize};

use crate::model::budget_entry::BudgetEntry;
use crate::model::condition::{BudgetScope, Condition};
use crate::model::definition::{Definition, Export, Paths};
use crate::model::level::LEVEL_EDITS;
use crate::model::name::{LaneKey, LimitName, NamePattern, RequestId, ResourceName};
use crate::model::patch::{Patch, ResourcePatch};
use crate::model::spec::Cost;
use crate::model::stored::stored;

/// Changes the definition of a resource or template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Edit {
    /// The idempotency key.
    pub request: RequestId,
    /// The resource or template.
    pub resource: ResourceName,
    /// The change.
    pub change: Change,
    /// The precondition.
    pub condition: Condition,
    /// True if the change may drop lasting usage, or the pause of an instance.
    pub discard_usage: bool,
    /// The part that may differ between the attempts of one request.
    pub attempt: EditAttempt,
}
stored!(Edit: [request, resource, change] condition [attempt] { 1: discard_usage since LEVEL_EDITS });

/// The fields that the submitting node adds to an [`Edit`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditAttempt {
    /// The number of the name's reservation, which a new definition needs; otherwise 0.
    pub claim: u64,
    /// A new resource issues only fencing tokens above this one.
    pub fencing_token: u64,
    /// The budgets that the change may add or remove.
    pub scope: BudgetScope,
    /// [`crate::Review::edits`], if the node has reviewed the names that the change affects.
    pub reviewed: Option<u64>,
}

/// The three kinds of [`Edit`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Creates or replaces a definition.
    Put {
        /// The `match` of a template; `None` for a resource or a plan.
        pattern: Option<NamePattern>,
        /// The fields that the request gives.
        definition: Definition,
        /// The meaning of the omitted fields.
        omitted: Omitted,
        /// The template to follow as a plan.
        plan: Patch<ResourceName>,
    },
    /// Changes single fields. An instance becomes an override.
    Patch {
        /// The own fields to drop first, so that they are inherited again.
        follow: Paths,
        /// The fields to set.
        patch: ResourcePatch,
        /// The budgets to add to the result.
        added: Added,
        /// The template to follow as a plan.
        plan: Patch<ResourceName>,
    },
    /// Deletes a definition or an instance.
    Delete {
        /// If true, a template is deleted even while its instances have leases.
        force: bool,
    },
}

/// The budgets that a patch adds. The inherited ones go on following their template.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of ResourceSpec")]
pub struct Added {
    pub budgets: Vec<BudgetEntry>,
    pub shadow_budgets: Vec<BudgetEntry>,
}

/// The meaning of the fields that a put omits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Omitted {
    /// Budgets, prices, lanes, `usage_days` and `regional_copies` stay as they are.
    Kept,
    /// All omitted fields are inherited.
    Inherited,
    /// The put sends back the result of a read. Omitted fields are inherited, and the values that were
    /// edited since the read take effect: see [`Definition::put_back`].
    Read(Box<Export>),
}

impl Edit {
    /// An edit without a precondition, which discards no usage.
    #[must_use]
    pub fn new(request: RequestId, resource: ResourceName, change: Change) -> Self {
        let (condition, attempt) = Default::default();
        Self { request, resource, change, condition, discard_usage: false, attempt }
    }
}

impl Change {
    /// The `match` of a template that is put.
    #[must_use]
    pub fn pattern(&self) -> Option<&NamePattern> {
        match self {
            Self::Put { pattern, .. } => pattern.as_ref(),
            Self::Patch { .. } | Self::Delete { .. } => None,
        }
    }

    /// The plan that the change names.
    #[must_use]
    pub fn plan(&self) -> Option<&ResourceName> {
        match self {
            Self::Put { plan, .. } | Self::Patch { plan, .. } => plan.value(),
            Self::Delete { .. } => None,
        }
    }

    /// Returns true if the change turns `regional_copies` on.
    #[must_use]
    pub fn enables_copies(&self) -> bool {
        match self {
            Self::Put { omitted: Omitted::Read(export), .. } => export.spec.regional_copies,
            Self::Put { definition, .. } => definition.regional_copies.or(false),
            Self::Patch { patch, .. } => patch.regional_copies.or(false),
            Self::Delete { .. } => false,
        }
    }

    /// The budgets and shadow budgets that the change names.
    pub(crate) fn budgets(&self) -> Vec<BudgetEntry> {
        match self {
            Self::Put { omitted: Omitted::Read(export), .. } => {
                [&export.spec.budgets[..], &export.spec.shadow_budgets].concat()
            }
            Self::Put { definition, .. } => {
                [&definition.budgets.entries[..], &definition.shadow_budgets.entries].concat()
            }
            Self::Patch { patch, added, .. } => {
                let set = [patch.budgets.or(Vec::new()), patch.shadow_budgets.or(Vec::new())];
                [&set.concat()[..], &added.budgets, &added.shadow_budgets].concat()
            }
            Self::Delete { .. } => Vec::new(),
        }
    }

    /// The limits that the change removes by name.
    pub(crate) fn removed_limits(&self) -> Vec<LimitName> {
        let Self::Patch { patch, .. } = self else { return Vec::new() };
        patch.limits.iter().filter(|(_, it)| it.is_none()).map(|(name, _)| name.clone()).collect()
    }
}

/// The usage or the pauses that an edit would discard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The first name that would lose something.
    pub resource: ResourceName,
    /// The usage that it would lose.
    pub usage: Vec<Lost>,
    /// True if it would lose a manual pause.
    pub is_paused: bool,
    /// The number of further names that would lose something.
    pub others: u64,
}

/// The usage that one limit, or a ceiling in it, would lose.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lost {
    /// The limit.
    pub limit: LimitName,
    /// The lanes that would lose their ceiling; `None` for the limit itself.
    pub lanes: Option<LaneKey>,
    /// The cost of the limit.
    pub cost: Cost,
    /// The units. For a prefix of lanes, this is an upper bound.
    pub units: u64,
}
