//! The record of a resource, and the derived state stored next to it.

use std::num::NonZeroU64;
use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::collections::index;
use crate::collections::live::{Leases, LiveLeases};
use crate::limit::gate::Gate;
use crate::limit::{Counter, Fit, Limit};
use crate::model::feedback::PauseView;
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::level::{LEVEL_BLOCK_CAP, LEVEL_EDITS, Level};
use crate::model::load::Load;
use crate::model::name::{NamePattern, ResourceName};
use crate::model::outcome::{Refusal, ResourceView};
use crate::model::spec::{Cost, ResourceSpec};
use crate::model::stored::stored;
use crate::model::time::LogTime;
use crate::state::copies::BudgetCopy;
use crate::state::feedback::pause::{INDEFINITE, PauseState, fit_after};
use crate::state::lanes::LaneClock;
use crate::state::lanes::standing::Fairness;
use crate::state::lease::{LeaseRecord, Presence};
use crate::state::store::changes::Tracked;
use crate::state::stored::resource::StoredResource;
use crate::state::templates::{Instance, OwnFields};

/// A resource. Its stored form is in `state/stored/`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "StoredResource")]
pub struct ResourceRecord {
    pub(crate) name: ResourceName,
    pub(crate) version: u64,
    pub(crate) effective_index: u64,
    /// The spec, usually shared with other resources.
    pub(crate) spec: Arc<ResourceSpec>,
    /// One for each limit of the spec, in its order.
    pub(crate) counters: Box<[Counter]>,
    pub(crate) limits_made: u32,
    /// The queue position from which to search for waiters that a change has made impossible.
    pub(crate) sweep: Option<Box<(u8, LeaseSeq)>>,
    /// True while its leases are being ended after a delete. The name is already free.
    pub(crate) deleted: bool,
    /// `None` unless the resource has been paused or throttled since its last resume.
    pub(crate) pause: Option<Box<PauseState>>,
    /// `None` for an ordinary resource without own fields, lanes in use or a recall.
    pub(crate) sharing: Option<Box<Sharing>>,
}

/// The state of a resource that only templates, instances, copies, lanes, blocks and own fields need.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Sharing {
    pub role: Role,
    pub lanes: Option<LaneClock>,
    /// The end of the last recall that a rejection caused. No block opens until then.
    pub recalled_until: LogTime,
    /// `None` for an instance, a copy, or a definition from below level 10.
    pub own: Option<Box<OwnFields>>,
}
stored!(Sharing: [role] lanes [] {
    1: recalled_until since LEVEL_BLOCK_CAP,
    2: own since LEVEL_EDITS,
});

/// The origin of the spec of a resource.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Role {
    /// A resource with a definition, or a plan.
    #[default]
    Ordinary,
    Template(NamePattern),
    Instance(Instance),
    /// A region's copy of a global budget.
    Copy(Box<BudgetCopy>),
}

impl ResourceRecord {
    /// A new record, which has no spec yet.
    pub(crate) fn without_limits(name: ResourceName, effective_index: u64, role: Role) -> Self {
        let mut record = Self {
            name,
            version: 0,
            effective_index,
            spec: Arc::default(),
            counters: Box::default(),
            limits_made: 0,
            sweep: None,
            deleted: false,
            pause: None,
            sharing: None,
        };
        record.edit_sharing(|sharing| sharing.role = role);
        record
    }

    pub(crate) fn instance(&self) -> Option<&Instance> {
        if let Role::Instance(instance) = &self.sharing.as_ref()?.role {
            Some(instance)
        } else {
            None
        }
    }

    pub(crate) fn instance_mut(&mut self) -> Option<&mut Instance> {
        if let Role::Instance(instance) = &mut self.sharing.as_mut()?.role {
            Some(instance)
        } else {
            None
        }
    }

    pub(crate) fn own(&self) -> Option<&OwnFields> {
        self.sharing.as_ref()?.own.as_deref()
    }

    pub(crate) fn is_plan(&self) -> bool {
        self.name.is_template() && self.pattern().is_none()
    }

    /// The `match`, if the resource is a template and not a plan.
    pub(crate) fn pattern(&self) -> Option<&NamePattern> {
        if let Role::Template(pattern) = &self.sharing.as_ref()?.role {
            Some(pattern)
        } else {
            None
        }
    }

    pub(crate) fn lane_clock(&self) -> Option<&LaneClock> {
        self.sharing.as_ref()?.lanes.as_ref()
    }

    pub(crate) fn lane_clock_mut(&mut self) -> Option<&mut LaneClock> {
        self.sharing.as_mut()?.lanes.as_mut()
    }

    pub(crate) fn recalled_until(&self) -> LogTime {
        self.sharing.as_ref().map_or(LogTime(0), |sharing| sharing.recalled_until)
    }

    /// The state that its lanes share from level 5.
    pub(crate) fn fairness(&self) -> Option<&Fairness> {
        self.lane_clock()?.fairness.as_deref()
    }

    pub(crate) fn fairness_mut(&mut self) -> Option<&mut Fairness> {
        self.lane_clock_mut()?.fairness.as_deref_mut()
    }

    /// Returns true while some lanes have yet to follow a change or a reset.
    pub(crate) fn is_sweeping_lanes(&self) -> bool {
        self.fairness().is_some_and(|fairness| fairness.sweep.is_some())
    }

    /// Edits [`Sharing`], which is stored only while it differs from its default.
    pub(crate) fn edit_sharing(&mut self, change: impl FnOnce(&mut Sharing)) {
        change(self.sharing.get_or_insert_default());
        self.sharing.take_if(|sharing| **sharing == Sharing::default());
    }

    /// The time from which the last pause no longer lengthens the next one.
    pub(crate) fn backoff_until(&self) -> LogTime {
        let until = |pause: &PauseState| pause.until().after_ms(caps::BACKOFF_MEMORY_MS + 1);
        self.pause.as_deref().map_or(LogTime(0), until)
    }

    /// The time at which the last pause ends.
    pub(crate) fn pause_fit(&self) -> Fit {
        fit_after(self.paused_until())
    }

    /// The limits with what the blocks among `live` reserve.
    pub(crate) fn limits_with<'a>(
        &'a self,
        live: &'a Leases,
    ) -> impl Iterator<Item = Limit<'a>> + Clone {
        self.limits().map(|limit| Limit { reserved: live.reserved(limit.spec), ..limit })
    }

    /// The limits, in name order, as if no block reserved anything.
    pub(crate) fn limits(&self) -> impl Iterator<Item = Limit<'_>> + Clone {
        let limits = self.spec.limits.iter().zip(&self.counters);
        limits.map(|((name, spec), counter)| Limit { name, spec, counter, reserved: 0 })
    }

    /// The limits with mutable counters.
    pub(crate) fn limits_mut(&mut self) -> impl Iterator<Item = Limit<'_, &mut Counter>> {
        let limits = self.spec.limits.iter().zip(&mut self.counters);
        limits.map(|((name, spec), counter)| Limit { name, spec, counter, reserved: 0 })
    }

    /// The gates of the limits that have one.
    pub(crate) fn gates(&self) -> impl Iterator<Item = &Gate> {
        self.counters.iter().filter_map(|counter| counter.gate.as_deref())
    }

    /// The end of the last pause, which may be in the past.
    pub(crate) fn paused_until(&self) -> LogTime {
        self.pause.as_ref().map_or(LogTime(0), |pause| pause.until())
    }

    pub(crate) fn paused(&self, now: LogTime) -> Option<PauseView> {
        self.pause.as_ref()?.view(now)
    }

    /// The time at which the `Resumed` event of the active pause is due.
    pub(crate) fn resumes_at(&self) -> Option<LogTime> {
        let pause = self.pause.as_ref().filter(|pause| pause.is_active)?;
        Some(pause.until()).filter(|until| *until != INDEFINITE)
    }

    pub(crate) fn view(&self, now: LogTime) -> ResourceView {
        ResourceView {
            name: self.name.clone(),
            spec: self.spec.clone(),
            version: self.version,
            effective_index: self.effective_index,
            paused: self.paused(now),
            template: self.instance().map(|instance| instance.template.clone()),
            pattern: self.instance().map(|instance| &instance.pattern).or(self.pattern()).cloned(),
            lineage: self.own().map(OwnFields::lineage),
        }
    }

    /// Returns the refusal for a load that can never be granted.
    pub(crate) fn impossible(&self, load: &Load) -> Option<Refusal> {
        let scalar = matches!(load, Load::Scalar(_));
        for limit in self.limits() {
            if let (true, Cost::Dimension(dimension)) = (scalar, &limit.spec.cost) {
                return Some(Refusal::DimensionNeeded {
                    limit: limit.name.clone(),
                    dimension: dimension.clone(),
                });
            }
        }

        let (cost, limit) = self
            .limits()
            .map(|limit| (limit.cost(load), limit))
            .find(|(cost, limit)| *cost > limit.spec.max_cost())?;
        let capacity = limit.spec.max_cost();
        Some(Refusal::LoadExceedsCapacity { limit: limit.name.clone(), cost, capacity })
    }
}

/// A resource in memory: its record and its derived state.
#[derive(Debug)]
pub(crate) struct Resource {
    pub record: Tracked<ResourceRecord>,
    pub live: LiveLeases,
    /// Its key in `Indexes::due`, plus 1 so that it takes 8 bytes.
    due: Option<NonZeroU64>,
}

impl Resource {
    pub fn with_id(&self, id: ResourceId) -> ResourceRef<'_> {
        ResourceRef { id, resource: self }
    }

    /// The limits, in name order.
    pub fn limits(&self) -> impl Iterator<Item = Limit<'_>> + Clone {
        self.record.limits_with(&self.live)
    }

    pub fn fits(&self, load: &Load, now: LogTime, level: Level) -> bool {
        self.paused_until() <= now
            && self.limits().all(|limit| limit.fits(limit.needed(load, level), now))
    }

    /// The time at which it is scheduled.
    pub fn due(&self) -> Option<LogTime> {
        self.due.map(|due| LogTime(due.get() - 1))
    }

    /// Sets that time. The last instant of log time stands for never.
    pub fn set_due(&mut self, due: Option<LogTime>) {
        self.due = due.and_then(|due| NonZeroU64::new(due.0.wrapping_add(1)));
    }

    /// Returns true if the resource needs advancing.
    pub fn is_due(&self, now: LogTime) -> bool {
        self.is_left_over() || self.due().is_some_and(|due| due <= now)
    }

    /// Returns true if any lease is queued or deferred.
    pub fn has_waiting(&self) -> bool {
        self.live.has_waiting()
    }

    /// Appends a waiting lease to the queue.
    pub fn push_waiter(&mut self, seq: LeaseSeq, lease: &LeaseRecord) {
        let queue = &mut self.live.queue;
        queue.push(lease.priority, seq, lease.load.total());
        if lease.pool().is_some() && lease.resource_name != self.record.name {
            queue.mark_duplicate(seq);
        }
        if lease.tries_in(&self.record.name) {
            let lane = index::hash(lease.lane().as_str());
            queue.flagged.get_or_insert_default().insert(lease.priority, seq, lane);
        }
        for (name, units) in lease.load_in(&self.record.spec).dimensions() {
            if self.record.spec.counts(name.as_str()) {
                queue.dimensions.entry(name.clone()).or_default().push(lease.priority, seq, units);
            }
        }
        if lease.client.presence == Presence::Skipped {
            queue.skip(lease.priority, seq);
        }
    }

    /// Returns true if the work allowance has left work unfinished.
    pub fn is_left_over(&self) -> bool {
        self.deleted || self.sweep.is_some() || self.is_sweeping_lanes()
    }
}

/// A resource together with its id, by which its lanes are found.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResourceRef<'a> {
    pub id: ResourceId,
    pub resource: &'a Resource,
}

impl Deref for ResourceRef<'_> {
    type Target = Resource;
    fn deref(&self) -> &Resource {
        self.resource
    }
}

impl From<Tracked<ResourceRecord>> for Resource {
    fn from(record: Tracked<ResourceRecord>) -> Self {
        Self { record, live: LiveLeases::default(), due: None }
    }
}

impl Deref for Resource {
    type Target = ResourceRecord;
    fn deref(&self) -> &ResourceRecord {
        &self.record
    }
}
