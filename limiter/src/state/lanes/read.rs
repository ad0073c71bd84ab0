//! Reads of lanes. None of them visits all lanes of a resource.

use std::borrow::Cow;
use std::cmp::Reverse;

use crate::collections::live;
use crate::limit::part::PartKind;
use crate::limit::{Limit, part};
use crate::model::ids::ResourceId;
use crate::model::lane::LaneUsage;
use crate::model::name::{LaneName, ResourceName};
use crate::model::numbers::scale;
use crate::model::outcome::{LaneLimits, LimitUsage};
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::lanes::{Lane, parts};
use crate::state::resource::ResourceRecord;

impl State {
    /// The configured lanes of a resource, then up to `busiest` others by their number of leases.
    /// Empty while it has no lanes. O(configured lanes + `busiest`).
    #[must_use]
    pub fn lane_usage(&self, name: &ResourceName, busiest: usize) -> Vec<LaneUsage> {
        let Some((id, record)) = self.find_current(name) else { return Vec::new() };
        let usage = |name: LaneName, lane: Option<&Lane>| LaneUsage {
            weight: record.spec.lane(&name).weight,
            queue_depth: lane.map_or(0, |lane| lane.queue.waiting()),
            held: lane.map_or(0, |lane| lane.held),
            name,
        };
        let configured = record.spec.lanes.keys().filter_map(|key| key.lane());
        let configured = configured.map(|name| usage(name.clone(), self.lane(id, &name)));

        let order = self.live(id).lanes.as_deref().into_iter();
        let busy = order.clone().flat_map(|order| &order.busiest).map(|(_, id)| id);
        let idle = order.flat_map(|order| &order.all).filter_map(|id| self.records.lanes.get(*id));
        let others = busy.filter_map(|id| self.records.lanes.get(*id));
        let others = others.chain(idle.filter(|lane| lane.ranked == 0));
        let others = others.filter(|lane| !record.spec.lanes.contains_key(lane.name.as_str()));
        let mut others: Vec<_> = others.take(busiest).collect();
        others.sort_unstable_by_key(|lane| (Reverse(lane.ranked), &lane.name));
        configured
            .chain(others.into_iter().map(|lane| usage(lane.name.clone(), Some(lane))))
            .collect()
    }

    /// The usage of a lane's ceilings and reserves at log time `at`, also if the lane or the instance
    /// is not in use. `None` if the name is no resource and matches no template. O(limits).
    #[must_use]
    pub fn lane_limits(
        &self,
        name: &ResourceName,
        lane: &LaneName,
        at: LogTime,
    ) -> Option<LaneLimits> {
        let (id, record) = self.find_or_template(name)?;
        Some(self.parts_usage(id, &record, lane, at.max(self.now())))
    }

    /// The usage of a resource's limits, and of one lane's parts of them, like
    /// [`State::lane_limits`].
    #[must_use]
    pub fn limits_and_lane(
        &self,
        name: &ResourceName,
        lane: &LaneName,
        at: LogTime,
    ) -> Option<(Vec<LimitUsage>, LaneLimits)> {
        let ((id, record), at) = (self.find_or_template(name)?, at.max(self.now()));
        let limits = record.limits_with(id.map_or(&live::NONE, |id| self.live(id)));
        let limits = limits.map(|limit| limit.view(at)).collect();
        Some((limits, self.parts_usage(id, &record, lane, at)))
    }

    /// The id and the record of a resource. An instance that is not in use has no id, and the record
    /// of its template.
    pub(crate) fn find_or_template(
        &self,
        name: &ResourceName,
    ) -> Option<(Option<ResourceId>, Cow<'_, ResourceRecord>)> {
        if let Some((id, record)) = self.find_current(name) {
            return Some((Some(id), record));
        }
        let mut record = (*self.template_for(name.as_str())?.record).clone();
        record.enter_periods(&record.missed_periods(self.periods()));
        Some((None, Cow::Owned(record)))
    }

    pub(crate) fn parts_usage(
        &self,
        id: Option<ResourceId>,
        record: &ResourceRecord,
        lane: &LaneName,
        at: LogTime,
    ) -> LaneLimits {
        let settings = record.spec.lane(lane);
        if settings.max.is_empty() && settings.reserve.is_empty() {
            return LaneLimits::default();
        }
        let unused = || parts::convert(&[], record, settings, |_| None, at, self.level());
        let in_use = id.and_then(|id| self.lane(id, lane));
        let parts =
            in_use.map_or_else(unused, |lane| lane.parts_under(record, None, at, self.level()));

        let of_kind = |kind| -> Vec<LimitUsage> {
            let views = parts.iter().filter(|part| part.kind == kind).filter_map(|part| {
                let whole = record.limits().find(|whole| whole.counter.id == part.counter.id)?;
                let quota = match kind {
                    PartKind::Reserve => {
                        let base = whole.reserve_base(|| record.sum_reserves(&whole).0);
                        scale(part.rule.quota(), whole.pace(), base).max(1)
                    }
                    PartKind::Ceiling | PartKind::Proportion => part.rule.quota(),
                };
                let spec = part::spec_of(whole.spec, quota, record.spec.feedback);
                Some(
                    Limit { name: whole.name, spec: &spec, counter: &part.counter, reserved: 0 }
                        .view(at),
                )
            });
            views.collect()
        };
        LaneLimits { ceilings: of_kind(PartKind::Ceiling), reserves: of_kind(PartKind::Reserve) }
    }
}
