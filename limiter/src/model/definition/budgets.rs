//! The lists of budgets in a definition, which replace the inherited ones or add to them.

use serde::{Deserialize, Serialize};

use super::layer::{Layer, Paths, child};
use crate::model::budget_entry::BudgetEntry;
use crate::model::patch::Patch;

/// The budgets or the shadow budgets of a definition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budgets {
    /// True if the inherited entries do not apply.
    is_complete: bool,
    pub(crate) entries: Vec<BudgetEntry>,
}

impl Budgets {
    /// A list that has exactly these entries, whatever it would inherit.
    #[must_use]
    pub fn complete(entries: Vec<BudgetEntry>) -> Self {
        Self { is_complete: true, entries }
    }

    /// Appends the entries that neither this list nor the inherited one has.
    pub(super) fn add(&mut self, added: &[BudgetEntry], inherited: &Self) {
        for entry in added {
            if !self.over(inherited).entries.contains(entry) {
                self.entries.push(entry.clone());
            }
        }
    }
}

impl From<&Patch<Vec<BudgetEntry>>> for Budgets {
    fn from(patch: &Patch<Vec<BudgetEntry>>) -> Self {
        Self { is_complete: *patch != Patch::Keep, entries: patch.or(Vec::new()) }
    }
}

impl Layer for Budgets {
    fn over(&self, below: &Self) -> Self {
        if self.is_complete {
            return self.clone();
        }
        let added = self.entries.iter().filter(|entry| !below.entries.contains(entry));
        Self { entries: below.entries.iter().chain(added).cloned().collect(), ..*below }
    }

    fn changes_from(&self, other: &Self) -> Self {
        if self == other { Self::default() } else { self.clone() }
    }

    fn list(&self, path: &str, paths: &mut Vec<String>) -> bool {
        match self.is_complete {
            true => paths.push(path.to_owned()),
            false => paths.extend(self.entries.iter().map(|entry| child(path, entry))),
        }
        self.is_complete
    }

    fn select(&self, path: &str, listed: &Paths) -> Self {
        if listed.contains(path) {
            return self.clone();
        }
        let added = self.entries.iter().filter(|entry| listed.contains(&child(path, entry)));
        Self { is_complete: false, entries: added.cloned().collect() }
    }

    fn reopen(&mut self, path: &str, paths: &Paths, _: &Self) {
        if paths.contains(path) {
            *self = Self::default();
        }
        self.entries.retain(|entry| self.is_complete || !paths.contains(&child(path, entry)));
    }

    fn has_field(&self, path: &str) -> bool {
        !self.is_complete && self.entries.iter().any(|entry| entry.to_string() == path)
    }
}
