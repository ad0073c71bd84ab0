//! The parts of a request that select its budgets.

use crate::model::billing::BillTerms;
use crate::model::budget_entry::{BudgetEntry, Unnamed};
use crate::model::command::Acquire;
use crate::model::name::{DEFAULT_LANE, LaneName};
use crate::model::numbers::Metadata;
use crate::model::outcome::BudgetFault;

/// A view of an acquire, or of a waiting lease.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Payer<'a> {
    /// `None` if the request names no lane, not even the default one.
    pub lane: Option<&'a LaneName>,
    pub metadata: &'a Metadata,
    pub terms: &'a BillTerms,
}

impl<'a> Payer<'a> {
    pub fn new(
        lane: Option<&'a LaneName>,
        metadata: &'a Metadata,
        terms: Option<&'a BillTerms>,
    ) -> Self {
        let terms = terms.unwrap_or(BillTerms::NONE);
        Self { lane: lane.or(terms.names_default_lane.then_some(&DEFAULT_LANE)), metadata, terms }
    }

    pub fn of(acquire: &'a Acquire) -> Self {
        Self::new(acquire.lane.as_ref(), &acquire.metadata, acquire.terms.as_deref())
    }

    /// The name of its budget under an entry; `None` if another lease has charged that budget.
    pub fn budget(self, entry: &BudgetEntry) -> Option<Result<String, BudgetFault>> {
        let name = entry.expand(self.lane, self.metadata).map_err(|why| match why {
            Unnamed::Missing(field) => BudgetFault::Missing { field },
            Unnamed::Empty => BudgetFault::BadName,
        });
        let mut paid = self.terms.paid.iter().flatten();
        (!paid.any(|paid| name.as_deref() == Ok(paid.as_str()))).then_some(name)
    }
}
