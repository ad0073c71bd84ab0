//! The parts of requests that concern regional copies of global budgets.

use std::time::Duration;

use ratequeue_api::cluster::{ReportView, ReportsView};
use ratequeue_limiter::{
    BudgetFault, BudgetRefusal, Change, InvalidResource, Refusal, ResourceName, ResourceSpec,
};
use ratequeue_raft::{Applied, Group, SubmitError};

use super::Service;
use super::error::{Cause, ServiceError};
use super::lists::ask_other_regions;
use crate::config::GLOBAL;
use crate::node::Member;
use crate::node::copies::OVERDUE;
use crate::node::peer_calls::{PeerAnswer, PeerCall};

/// Checks that a resource with this placement may have `regional_copies`.
///
/// # Errors
/// The placement is a region.
pub fn check_placement(placement: &str) -> Result<(), Refusal> {
    if placement == GLOBAL {
        return Ok(());
    }
    let allowed = format!("needs the placement global, not {placement}");
    Err(Refusal::InvalidResource(InvalidResource::new("regional_copies", allowed)))
}

/// Like [`check_placement`], if a change turns the setting on.
///
/// # Errors
/// It does, and the placement is a region.
pub fn check_change(change: &Change, placement: &str) -> Result<(), Refusal> {
    if change.enables_copies() { check_placement(placement) } else { Ok(()) }
}

/// Returns the budget that a decision did not find, if that is a global one with copies.
pub fn missing_copy(member: &Member, group: &Group, applied: &Applied) -> Option<ResourceName> {
    let Err(Refusal::Budget(refusal)) = &applied.outcome else { return None };
    let is_missing = refusal.fault == BudgetFault::NotFound && member.keeps_copies(group);
    let name = ResourceName::new(&refusal.budget).ok().filter(|_| is_missing)?;
    has_copies(member, &name)?.then_some(name)
}

/// Returns the setting of a global budget, or `None` if there is no such budget.
fn has_copies(member: &Member, name: &ResourceName) -> Option<bool> {
    let budget = member.global.read(|state| state.resource(name).or(state.template_of(name)))?;
    Some(budget.spec.regional_copies)
}

/// Corrects the error for a budget that a region did not find, if it exists in the global group.
pub fn explain_missing_setting(member: &Member, error: &mut ServiceError) {
    if let Cause::Refused(Refusal::Budget(refusal)) = &*error.cause
        && refusal.fault == BudgetFault::NotFound
        && error.group.as_ref().is_some_and(|group| group.name() != GLOBAL)
        && let Ok(name) = ResourceName::new(&refusal.budget)
        && has_copies(member, &name) == Some(false)
    {
        *error.cause = Cause::BudgetWithoutCopies(name);
    }
}

/// The warning for a change of a budget with copies while a region is unreachable.
pub fn unaware_region(region: &str) -> String {
    format!(
        "Region {region} is unreachable. Until it reconnects, it does not learn of this change, and \
         keeps granting from its copy of the budget."
    )
}

/// Returns the reason why a budget has no copy although it was sent a view, unless it has one now.
pub fn why_missing(member: &Member, name: &ResourceName) -> Option<ServiceError> {
    if member.region.read(|state| state.copy_of(name).is_some()) {
        return None;
    }
    if member.region.read(|state| state.has_copy_space())
        && member.global.read(|state| state.has_instance_space(name))
    {
        // This node's replica is older than an evicted copy, so the client should try another node.
        return Some(SubmitError::NoQuorum.into());
    }
    let (budget, fault) = (name.to_string(), BudgetFault::TooManyInstances);
    Some(Refusal::Budget(Box::new(BudgetRefusal { budget, fault })).into())
}

impl Service {
    /// Warns about each region that cannot learn of a change, if the budget has or had copies.
    pub fn unaware_regions(
        &self,
        before: Option<&ResourceSpec>,
        after: &ResourceSpec,
    ) -> Vec<String> {
        let has_copies = after.regional_copies || before.is_some_and(|spec| spec.regional_copies);
        let Some(Member { regions, .. }) = self.node.member().filter(|_| has_copies) else {
            return Vec::new();
        };
        let lost = regions.others().into_iter().filter(|region| regions.contact(region).lost);
        lost.map(|region| unaware_region(&region)).collect()
    }

    /// Returns the age of this region's unconfirmed report.
    ///
    /// # Errors
    /// This node has not joined a cluster.
    pub(super) fn report_age(&self) -> Result<Duration, ServiceError> {
        Ok(self.node.joined_member()?.report_age())
    }

    /// Collects the age of each region's unconfirmed report.
    ///
    /// # Errors
    /// This node has not joined a cluster.
    pub async fn reports(&self) -> Result<ReportsView, ServiceError> {
        let member = self.node.joined_member()?;
        let age_in =
            |answer| if let PeerAnswer::ReportAge(age) = answer { Some(age) } else { None };
        let mut ages = ask_other_regions(member, &PeerCall::ReportAge, age_in).await;
        ages.push((Some(member.report_age()), member.region.name().to_owned()));
        ages.sort_by(|(_, one), (_, other)| one.cmp(other));
        let items = ages.into_iter().map(|(age, region)| ReportView {
            region,
            age_ms: age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            overdue: age.is_none_or(|age| age > OVERDUE),
        });
        Ok(ReportsView { items: items.collect() })
    }
}
