//! The conditions under which a resource can be a budget.

use serde::{Deserialize, Serialize};

use crate::model::price::SPEND;
use crate::model::spec::{Grants, ResourceSpec};

/// The reason why a resource cannot be a budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Ineligible {
    #[error("it is the resource itself")]
    Itself,
    #[error("it has a concurrency limit")]
    Concurrency,
    #[error("it has fast grants")]
    FastGrants,
    #[error("it has lane settings")]
    Lanes,
    #[error("it has budgets of its own")]
    Budgets,
    #[error("it limits spend, and the resource has no prices")]
    NoPrices,
}

impl ResourceSpec {
    /// The reason why a resource with this spec cannot be a budget of another one, if any.
    #[must_use]
    pub fn ineligible_for(&self, resource: &Self) -> Option<Ineligible> {
        let lacks_prices = || resource.prices.is_empty() && self.counts(SPEND);
        self.ineligible().or_else(|| lacks_prices().then_some(Ineligible::NoPrices))
    }

    /// The reason why a resource with this spec cannot be a budget at all, if any.
    #[must_use]
    pub fn ineligible(&self) -> Option<Ineligible> {
        if self.limits.values().any(|limit| !limit.rule.is_rate()) {
            Some(Ineligible::Concurrency)
        } else if self.grants == Grants::Fast {
            Some(Ineligible::FastGrants)
        } else if !self.lanes.is_empty() {
            Some(Ineligible::Lanes)
        } else {
            self.budget_entries().next().map(|_| Ineligible::Budgets)
        }
    }
}
