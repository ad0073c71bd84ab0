//! Checks that joining a plan does what it says, and takes away no cap or price.

use super::invalid;
use crate::model::definition::Definition;
use crate::model::edit::{Change, Edit, Omitted};
use crate::model::name::ResourceName;
use crate::model::outcome::Refusal;
use crate::model::price::SPEND;
use crate::model::spec::ResourceSpec;
use crate::state::State;
use crate::state::resource::ResourceRecord;

fn unsuitable(plan: &ResourceName, why: &str) -> Refusal {
    invalid("plan", format!("is {}, which {why}", plan.template_name()))
}

impl State {
    /// Checks that a template can be the plan of the edited name.
    pub(super) fn check_plan(
        &self,
        edit: &Edit,
        plan: &ResourceName,
        above: Option<&ResourceRecord>,
    ) -> Result<(), Refusal> {
        if edit.resource.is_template() {
            return Err(invalid("plan", "is only for resources"));
        }
        // A read of the member would show the settings of a template outside the key's scope.
        let is_allowed = |it: &&ResourceRecord| {
            plan.is_template() && it.pattern().is_none_or(|all| edit.may_reach(all.as_str()))
        };
        let record = self.template_named(plan).filter(is_allowed);
        let record = record.ok_or_else(|| unsuitable(plan, "is no template of this placement"))?;

        let lacks = |it: &ResourceSpec| {
            [it.budgets.is_empty(), it.shadow_budgets.is_empty(), it.prices.is_empty()]
        };
        let hides = |above: &ResourceRecord| {
            lacks(&record.spec).into_iter().zip(lacks(&above.spec)).any(|it| it == (true, false))
        };
        if record.own().is_none() && above.is_some_and(hides) {
            let why = "was stored below feature level 10, and so would take away budgets or prices. Apply its file again first";
            return Err(unsuitable(plan, why));
        }
        Ok(())
    }

    /// Checks the limits of a name that gets another plan. `own` and `after` are the result of the edit.
    pub(super) fn check_joining(
        &self,
        edit: &Edit,
        plan: &ResourceName,
        own: &Definition,
        (before, after): (Option<&ResourceSpec>, &ResourceSpec),
    ) -> Result<(), Refusal> {
        // Such a put spells out the limits that it wants.
        if let Change::Put { definition, omitted, .. } = &edit.change
            && (definition.limits.is_complete() || matches!(omitted, Omitted::Read { .. }))
        {
            return Ok(());
        }
        if own.limits.is_complete() && self.full_definition(plan).limits != Default::default() {
            let why = "would have no effect on the limits, because this name sets them all itself. \
                Add \"follow\": [\"limits\"] to a patch, or --follow limits on the command line";
            return Err(unsuitable(plan, why));
        }

        let removed = edit.change.removed_limits();
        let mut caps = before.into_iter().flat_map(|spec| &spec.limits).filter(|(name, limit)| {
            limit.cost.dimension().is_some_and(|it| it.as_str() == SPEND) && !removed.contains(name)
        });
        match caps.next().filter(|_| !after.counts(SPEND)) {
            Some((name, _)) => Err(unsuitable(
                plan,
                &format!(
                    "has no limit on spend, and so would lift the cap {name}. Give the plan such a \
                     limit, or also set limits.{name} to null"
                ),
            )),
            None => Ok(()),
        }
    }
}
