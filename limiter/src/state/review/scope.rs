//! Keeps a change from adding, removing or repricing a budget that its author may not administer.
//!
//! Suppose that a key administers `team/*`, and the template for those names has the budget
//! `tenant:{lane}`. The key may change limits. It may not drop the budget, whether by a patch, by an
//! override, by a narrower template or by deleting the template, because that needs `tenant:*`. Nor
//! may it change the prices, because a price of 0 would evade the budget too.
//!
//! The check compares a change with the definition that it replaces, so it is part of the command:
//! another change could come between an earlier check and this entry.

use crate::model::budget_entry::BudgetEntry;
use crate::model::condition::BudgetScope;
use crate::model::edit::Edit;
use crate::model::name::{NamePattern, ResourceName};
use crate::model::outcome::Refusal;
use crate::model::spec::ResourceSpec;
use crate::state::State;
use crate::state::resource::{Resource, ResourceRecord};

impl Edit {
    /// Returns true if the author may administer a name, or all names of a `match`.
    pub(super) fn may_administer(&self, names: &str) -> bool {
        administers(&self.attempt.scope, names)
    }

    pub(super) fn check_scope(
        &self,
        before: &ResourceSpec,
        after: &ResourceSpec,
    ) -> Result<(), Refusal> {
        self.attempt.scope.as_ref().map_or(Ok(()), |scope| check(scope, before, after))?;
        check_prices(&self.attempt.scope, before, after)
    }
}

/// The scope checks of commands below level 10. The submitting node made all other checks.
impl State {
    /// Checks a new spec of a resource, or of the template with this pattern.
    pub(crate) fn check_definition_scope(
        &self,
        scope: &BudgetScope,
        name: &ResourceName,
        pattern: Option<&NamePattern>,
        spec: &ResourceSpec,
    ) -> Result<(), Refusal> {
        let Some(scope) = scope else { return Ok(()) };
        let own = self.find_resource(name).and_then(|id| self.records.resources.get(id));
        match own.or_else(|| self.template_above(name, pattern)) {
            Some(before) => check(scope, &before.spec, spec),
            None => check(scope, &ResourceSpec::default(), spec),
        }
    }

    /// Checks a delete, but only if a template takes over.
    pub(crate) fn check_delete_scope(
        &self,
        scope: &BudgetScope,
        resource: &Resource,
    ) -> Result<(), Refusal> {
        let Some(scope) = scope else { return Ok(()) };
        let heir = self.template_above(&resource.name, resource.pattern());
        heir.map_or(Ok(()), |heir| check(scope, &resource.spec, &heir.spec))
    }
}

fn administers(scope: &BudgetScope, names: &str) -> bool {
    scope.as_ref().is_none_or(|scope| scope.iter().any(|pattern| pattern.covers(names)))
}

/// Checks the effect of a template's edit on a member, which may have any name and other budgets.
pub(super) fn check_member(
    scope: &BudgetScope,
    member: &ResourceRecord,
    after: &ResourceSpec,
) -> Result<(), Refusal> {
    if !administers(scope, member.name.as_str()) {
        let why = "a resource outside the scope of this API key has the template as its plan";
        return Err(Refusal::TemplateConflict(why.to_owned()));
    }
    scope.as_ref().map_or(Ok(()), |scope| check(scope, &member.spec, after))
}

/// Checks a change of prices, also one that a definition inherits from an edited template.
pub(super) fn check_prices(
    scope: &BudgetScope,
    before: &ResourceSpec,
    after: &ResourceSpec,
) -> Result<(), Refusal> {
    let Some(scope) = scope.as_ref().filter(|_| before.prices != after.prices) else {
        return Ok(());
    };
    let forbidden = before.budget_entries().find(|(entry, _)| !covers(scope, entry));
    forbidden.map_or(Ok(()), |(entry, _)| Err(Refusal::BudgetForbidden(entry.clone())))
}

/// Moving an entry to the other list counts as removing and adding it.
fn check(
    scope: &[NamePattern],
    before: &ResourceSpec,
    after: &ResourceSpec,
) -> Result<(), Refusal> {
    let mut changed = [(before, after), (after, before)].into_iter().flat_map(|(one, other)| {
        one.budget_entries().filter(move |entry| other.budget_entries().all(|kept| kept != *entry))
    });
    let forbidden = changed.find(|(entry, _)| !covers(scope, entry));
    forbidden.map_or(Ok(()), |(entry, _)| Err(Refusal::BudgetForbidden(entry.clone())))
}

/// Returns true if one pattern covers every name that an entry can produce.
fn covers(scope: &[NamePattern], entry: &BudgetEntry) -> bool {
    // Only the trailing `*` of a pattern can match this one.
    let names = entry.prefix().map_or_else(|| entry.to_string(), |prefix| format!("{prefix}*"));
    scope.iter().any(|pattern| pattern.covers(&names))
}
