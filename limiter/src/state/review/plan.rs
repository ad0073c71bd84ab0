//! Checks an edit that assigns a plan: the plan must take effect, and must remove no cap or price.

use super::invalid;
use crate::model::edit::{Change, Edit, Omitted};
use crate::model::name::{LimitName, ResourceName};
use crate::model::outcome::Refusal;
use crate::model::price::SPEND;
use crate::model::spec::{LimitSpec, ResourceSpec};
use crate::state::State;
use crate::state::resource::ResourceRecord;
use crate::state::templates::OwnFields;

fn unsuitable(plan: &ResourceName, why: &str) -> Refusal {
    invalid("plan", format!("is {}, which {why}", plan.template_name()))
}

/// The limits on spend.
fn caps(spec: &ResourceSpec) -> impl Iterator<Item = (&LimitName, &LimitSpec)> {
    spec.limits.iter().filter(|(_, it)| it.counts_spend())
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
            plan.is_template() && it.pattern().is_none_or(|all| edit.may_administer(all.as_str()))
        };
        let record = self.template_named(plan).filter(is_allowed);
        let missing = "is not a template in the placement of this resource. A plan needs the same placement as its members";
        let record = record.ok_or_else(|| unsuitable(plan, missing))?;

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

    /// Checks the limits of a name whose edit names a plan. `own` and `after` are the result of the edit.
    pub(super) fn check_joining(
        &self,
        edit: &Edit,
        own: &OwnFields,
        found: Option<&ResourceRecord>,
        above: Option<&ResourceRecord>,
        after: &ResourceSpec,
    ) -> Result<(), Refusal> {
        let Some(plan) = edit.change.plan() else { return Ok(()) };
        let is_new = found.and_then(|record| record.own()?.plan.as_ref()) != Some(plan);
        let mut before = found.or(above).map(|record| &*record.spec);
        match &edit.change {
            // The result of a read shows the caps that its author expects.
            Change::Put { omitted: Omitted::Read(export), .. } => before = Some(&export.spec),
            Change::Put { definition, .. } if definition.limits.is_complete() => {
                let mut caps = self.template_named(plan).into_iter().flat_map(|it| caps(&it.spec));
                let is_kept = |cap| after.limits.values().any(|limit| limit.counts_like(cap));
                if let Some((name, _)) = caps.find(|(_, cap)| !is_kept(cap)) {
                    let why = format!(
                        "has the cap {name}, but these limits would replace it. Give them such a cap, \
                         or omit them and add single limits with `set` or a patch"
                    );
                    return Err(unsuitable(plan, &why));
                }
            }
            _ if is_new
                && own.definition.limits.is_complete()
                && self.full_definition(plan).limits != Default::default() =>
            {
                let why = "would have no effect on the limits, because this name sets them all itself. \
                    Add \"follow\": [\"limits\"] to a patch, or --follow limits on the command line";
                return Err(unsuitable(plan, why));
            }
            Change::Put { .. } | Change::Patch { .. } | Change::Delete { .. } => {}
        }

        let removed = edit.change.removed_limits();
        let lifted = before.into_iter().flat_map(caps).find(|(name, _)| !removed.contains(name));
        match lifted.filter(|_| is_new && !after.counts(SPEND)) {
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
