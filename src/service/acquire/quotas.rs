//! Reads the remaining quota that accompanies a grant or a rejection.
//!
//! It comes from this node's replica, so it is no part of a command's outcome or of the peer protocol.

use std::sync::Arc;

use ratequeue_limiter::{Acquire, LimitUsage, Metadata, Quotas, ResourceName};
use ratequeue_raft::Group;

/// The bytes that budgets may take in each of the two headers. nginx allows 4 KiB for all headers.
const BUDGETS_BYTES_MAX: usize = 1_280;
/// The usual bytes of a header item, apart from its two names.
const ITEM_BYTES: usize = 64;

/// Reads the quotas for the items of one response. Consecutive equal items share one read.
#[derive(Default)]
pub struct QuotaReader<'a> {
    last: Option<(&'a Acquire, Arc<Quotas>)>,
}

impl<'a> QuotaReader<'a> {
    /// Returns the quotas of a request on `resource`, which may be any member of its pool.
    pub fn of_resource(
        &mut self,
        group: &Group,
        resource: &ResourceName,
        acquire: &'a Acquire,
    ) -> Option<Arc<Quotas>> {
        if let Some((last, quotas)) = &self.last
            && (&last.resource, &last.lane) == (resource, &acquire.lane)
            && (quotas.budgets.is_empty() || payer(last) == payer(acquire))
        {
            return Some(Arc::clone(quotas));
        }
        let quotas = bounded(read(group, resource, acquire)?);
        self.last = (acquire.resource == *resource).then(|| (acquire, Arc::clone(&quotas)));
        Some(quotas)
    }

    /// Returns the quotas of a rejected request. For a pool those are only the budgets, because the
    /// limits of its members may have the same names.
    pub fn of_rejection(&mut self, group: &Group, acquire: &'a Acquire) -> Option<Arc<Quotas>> {
        if acquire.alternatives.is_empty() {
            return self.of_resource(group, &acquire.resource, acquire);
        }
        let mut all = Quotas::default();
        for member in std::iter::once(&acquire.resource).chain(&acquire.alternatives) {
            let mut budgets = read(group, member, acquire).unwrap_or_default().budgets;
            budgets.retain(|(name, _)| all.budgets.iter().all(|(other, _)| other != name));
            all.budgets.extend(budgets);
        }
        (!all.budgets.is_empty()).then(|| bounded(all))
    }
}

/// The parts of a request that select its budgets, besides a lane that is not the default one.
fn payer(acquire: &Acquire) -> (&Metadata, bool) {
    (&acquire.metadata, acquire.terms.as_ref().is_some_and(|terms| terms.names_default_lane))
}

fn read(group: &Group, resource: &ResourceName, acquire: &Acquire) -> Option<Quotas> {
    group.read_now(|state, now| state.quotas(resource, acquire, now))
}

/// Keeps the limits of budgets within [`BUDGETS_BYTES_MAX`], preferring the most exhausted ones.
fn bounded(mut quotas: Quotas) -> Arc<Quotas> {
    let bytes = |(budget, limit): &(ResourceName, LimitUsage)| {
        budget.as_str().len() + limit.name.as_str().len() + ITEM_BYTES
    };
    if quotas.budgets.iter().map(bytes).sum::<usize>() > BUDGETS_BYTES_MAX {
        quotas.budgets.sort_by_key(|(_, limit)| {
            let permille_left =
                limit.remaining.saturating_mul(1000).div_ceil(limit.capacity.max(1));
            (permille_left, std::cmp::Reverse(limit.next_in_ms))
        });
        let mut total = 0;
        quotas.budgets.retain(|item| {
            total += bytes(item);
            total <= BUDGETS_BYTES_MAX
        });
    }
    Arc::new(quotas)
}
