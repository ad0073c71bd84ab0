//! Reads what is left of every limit that decides a request.

use std::borrow::Cow;

use crate::collections::live;
use crate::limit::Limit;
use crate::model::command::Acquire;
use crate::model::ids::ResourceId;
use crate::model::name::{DEFAULT_LANE, ResourceName};
use crate::model::outcome::LimitUsage;
use crate::model::payer::Payer;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::resource::ResourceRecord;

/// The usage of the limits that decide a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Quotas {
    /// The limits of the resource.
    pub limits: Vec<LimitUsage>,
    /// The ceilings of the request's lane.
    pub ceilings: Vec<LimitUsage>,
    /// The limits of the enforced budgets, each with the name of its budget.
    pub budgets: Vec<(ResourceName, LimitUsage)>,
}

impl State {
    /// The quotas of a request at log time `at`. A global budget is read from this group's copy.
    /// `None` if the name is no resource and matches no template. O(limits).
    #[must_use]
    pub fn quotas(&self, name: &ResourceName, acquire: &Acquire, at: LogTime) -> Option<Quotas> {
        let ((id, record), at) = (self.find_or_template(name)?, at.max(self.now()));
        let mut budgets: Vec<(ResourceName, LimitUsage)> = Vec::new();
        let Payer { lane, metadata, .. } = Payer::of(acquire);
        for name in record.spec.budgets.iter().filter_map(|it| it.expand(lane, metadata).ok()) {
            if let Ok(name) = ResourceName::new(&name)
                && budgets.iter().all(|(other, _)| *other != name)
                && let Some((id, budget)) = self.find_budget(&name)
            {
                let limits = self.limits_left(id, &budget, at);
                budgets.extend(limits.into_iter().map(|limit| (name.clone(), limit)));
            }
        }
        let ceilings = self.parts_usage(id, &record, lane.unwrap_or(&DEFAULT_LANE), at).ceilings;
        Some(Quotas { limits: self.limits_left(id, &record, at), ceilings, budgets })
    }

    fn find_budget(
        &self,
        name: &ResourceName,
    ) -> Option<(Option<ResourceId>, Cow<'_, ResourceRecord>)> {
        self.find_or_template(name).or_else(|| {
            let copy = self.records.resources.get(self.usable_copy(name.as_str())?)?;
            Some((None, Cow::Borrowed(&*copy.record)))
        })
    }

    fn limits_left(
        &self,
        id: Option<ResourceId>,
        record: &ResourceRecord,
        at: LogTime,
    ) -> Vec<LimitUsage> {
        let view = |limit: Limit<'_>| {
            let mut usage = limit.view(at);
            // A limit in debt has no free unit until the whole debt has drained.
            if usage.used > usage.capacity && usage.resets_in_ms.is_none() {
                let fits_in_ms = limit.fits_in_us(1, 0, at).map(|us| us.div_ceil(1000));
                usage.next_in_ms = usage.next_in_ms.max(fits_in_ms);
            }
            usage
        };
        record.limits_with(id.map_or(&live::NONE, |id| self.live(id))).map(view).collect()
    }
}
