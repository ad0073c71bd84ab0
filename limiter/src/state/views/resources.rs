//! Reads of resources, templates and their usage. They never enter the log.

use std::borrow::Cow;
use std::ops::Bound;

use crate::collections::live::{self, Leases};
use crate::collections::prefixes::under;
use crate::model::ids::ResourceId;
use crate::model::name::{LimitName, NamePattern, ResourceName};
use crate::model::outcome::{LiveLeases, QueueHead, ResourceFilter, ResourceUsage, ResourceView};
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::resource::ResourceRecord;

/// The lowest name that sorts after those of templates. Only a name that starts with an escape sorts
/// before them.
const AFTER_TEMPLATES: &str = "+";

impl State {
    /// The live leases of a resource. A packed instance has none.
    pub(crate) fn live(&self, id: ResourceId) -> &Leases {
        self.records.resources.get(id).map_or(&live::NONE, |resource| &resource.live)
    }

    pub(crate) fn find_current(
        &self,
        name: &ResourceName,
    ) -> Option<(ResourceId, Cow<'_, ResourceRecord>)> {
        let id = self.find_resource(name)?;
        Some((id, self.current(id)?))
    }

    /// The names and ids of the resources with a prefix, without templates.
    fn named<'a>(
        &'a self,
        prefix: &'a str,
        from: Bound<&ResourceName>,
    ) -> impl Iterator<Item = (&'a ResourceName, &'a ResourceId)> + use<'a> {
        let from = from.map(ResourceName::as_str);
        let rest = match from {
            Bound::Included(name) | Bound::Excluded(name) if name >= AFTER_TEMPLATES => from,
            Bound::Included(_) | Bound::Excluded(_) | Bound::Unbounded => {
                Bound::Included(AFTER_TEMPLATES)
            }
        };
        let escaped = under(&self.indexes.names, prefix, from);
        let escaped = escaped.take_while(|(name, _)| name.as_str().starts_with('%'));
        escaped.chain(under(&self.indexes.names, prefix, rest))
    }

    /// A resource or a template by name. O(log n).
    #[must_use]
    pub fn resource(&self, name: &ResourceName) -> Option<ResourceView> {
        self.resource_at(name, self.now())
    }

    /// Like [`State::resource`], with the pause as of log time `at`.
    #[must_use]
    pub fn resource_at(&self, name: &ResourceName, at: LogTime) -> Option<ResourceView> {
        self.find_current(name).map(|(_, record)| record.view(at.max(self.now())))
    }

    /// Returns true if the resource or template exists. O(1) on average.
    #[must_use]
    pub fn has_resource(&self, name: &ResourceName) -> bool {
        let is_current = self.records.template_changes.is_empty();
        self.find_resource(name).is_some_and(|id| is_current || self.current(id).is_some())
    }

    /// Returns true if the resource exists and is an instance of a template.
    #[must_use]
    pub fn is_instance(&self, name: &ResourceName) -> bool {
        self.find_current(name).is_some_and(|(_, record)| record.instance().is_some())
    }

    /// The template with the longest `match` for a name, whether or not the resource exists.
    #[must_use]
    pub fn template_of(&self, name: &ResourceName) -> Option<ResourceView> {
        let template = self.template_for(name.as_str()).filter(|_| !name.is_template())?;
        Some(template.view(self.now()))
    }

    /// Up to `max` templates after the name `after`, in name order.
    #[must_use]
    pub fn templates(&self, after: Option<&ResourceName>, max: usize) -> Vec<ResourceView> {
        let after = after.map(ResourceName::of_template);
        let from = after.as_ref().map_or(Bound::Unbounded, |name| Bound::Excluded(name.as_str()));
        let ids = under(&self.indexes.names, "*", from).take(max);
        ids.filter_map(|(_, id)| Some(self.records.resources.get(*id)?.view(self.now()))).collect()
    }

    /// The number of instances of the template with this `match`. It lags while a new template
    /// takes over those of another.
    #[must_use]
    pub fn instances(&self, pattern: &NamePattern) -> u64 {
        self.indexes.instances.get(pattern).copied().unwrap_or(0)
    }

    /// Up to `max` resources in name order, from a name on.
    #[must_use]
    pub fn resources(&self, from: Bound<&ResourceName>, max: usize) -> Vec<ResourceView> {
        self.resources_at(from, max, self.now())
    }

    /// Like [`State::resources`], with the pauses as of log time `at`.
    #[must_use]
    pub fn resources_at(
        &self,
        from: Bound<&ResourceName>,
        max: usize,
        at: LogTime,
    ) -> Vec<ResourceView> {
        let records = self.named("", from).filter_map(|(_, id)| self.current(*id));
        records.take(max).map(|record| record.view(at.max(self.now()))).collect()
    }

    /// Examines up to `max` names from `from` on. Returns the resources that pass the filter, and
    /// the name to continue after, if there may be more.
    #[must_use]
    pub fn resources_matching(
        &self,
        filter: &ResourceFilter,
        from: Bound<&ResourceName>,
        max: usize,
        at: LogTime,
    ) -> (Vec<ResourceView>, Option<ResourceName>) {
        let template = filter.template.as_ref().map(ResourceName::of_template);
        let pattern = template.as_ref().map(|name| self.resource(name)?.pattern);
        let prefix = match &pattern {
            _ if template.as_ref().is_some_and(|name| self.members(name) > 0) => &filter.prefix,
            Some(None) => return (Vec::new(), None),
            Some(Some(pattern)) if pattern.prefix().starts_with(&filter.prefix) => pattern.prefix(),
            Some(Some(_)) | None => &filter.prefix,
        };

        let names: Vec<_> = self.named(prefix, from).take(max).collect();
        let views =
            names.iter().filter_map(|(_, id)| Some(self.current(**id)?.view(at.max(self.now()))));
        let views = views.filter(|view| {
            template.is_none() || view.template.as_ref().or(view.plan()) == template.as_ref()
        });
        let views = views.filter(|view| !filter.no_instances || view.template.is_none());
        let last = names.last().filter(|_| names.len() == max);
        (views.collect(), last.map(|(name, _)| (*name).clone()))
    }

    /// Examines up to `max` records from the number `from` on. Returns all but the idle instances,
    /// including templates, and the number to continue from. Its time does not depend on the number
    /// of packed instances.
    #[must_use]
    pub fn resources_unless_idle(&self, from: u64, max: usize) -> (Vec<ResourceView>, Option<u64>) {
        let table = &self.records.resources;
        let mut ids = std::iter::successors(table.first_from(from.into()), |id| {
            table.first_from(id.0.checked_add(1)?.into())
        });
        let view = |id| {
            let record = table.get(id)?;
            let is_idle = record.instance().is_some_and(|instance| instance.eviction.is_some());
            // Deleted resources and copies have no entry in the index.
            if is_idle || self.find_resource(&record.name) != Some(id) {
                return None;
            }
            Some(self.current(id)?.view(self.now()))
        };
        (ids.by_ref().take(max).filter_map(view).collect(), ids.next().map(u64::from))
    }

    /// The lease counts of up to `max` resources after the name `after`, in name order. O(log n)
    /// each.
    #[must_use]
    pub fn live_leases(&self, after: Option<&ResourceName>, max: usize) -> Vec<LiveLeases> {
        let names = self.named("", after.map_or(Bound::Unbounded, Bound::Excluded));
        let counts = names.filter_map(|(name, id)| {
            let live = self.live(*id);
            Some(LiveLeases {
                resource: name.clone(),
                pattern: self.current(*id)?.instance().map(|instance| instance.pattern.clone()),
                waiting: live.queue.total().count,
                waiting_load: u64::try_from(live.queue.total().load).unwrap_or(u64::MAX),
                held: u64::try_from(live.held.len()).unwrap_or(u64::MAX),
            })
        });
        counts.take(max).collect()
    }

    /// The number of resources, including instances.
    #[must_use]
    pub fn resources_len(&self) -> usize {
        self.indexes.names.len() - self.indexes.templates.len() - self.indexes.own.plans
    }

    /// The usage of a resource at log time `at`. O(limits).
    #[must_use]
    pub fn usage(&self, name: &ResourceName, at: LogTime) -> Option<ResourceUsage> {
        let (id, record) = self.find_current(name)?;
        let (live, at) = (self.live(id), at.max(self.now()));
        let total = live.queue.total();
        let oldest = live.queue.oldest().filter_map(|seq| self.records.leases.get(seq));
        let oldest = oldest.map(|lease| lease.arrived).min();

        Some(ResourceUsage {
            queue_depth: total.count,
            queue_duplicates: live.queue.duplicates(),
            queue_load: u64::try_from(total.load).unwrap_or(u64::MAX),
            oldest_wait_ms: oldest.map_or(0, |arrived| at.since_us(arrived) / 1000),
            held: u64::try_from(live.held.len()).unwrap_or(u64::MAX),
            skipped: live.queue.skipped() as u64,
            deferred: live.deferred.len() as u64,
            paused: record.paused(at),
            outage_ms: record.outage_ms(at),
            blocks: live.blocks.as_ref().map_or(0, |blocks| blocks.blocks),
            limits: record.limits_with(live).map(|limit| limit.view(at)).collect(),
        })
    }

    /// The next waiter or deferred lease of a resource, and what blocks it at log time `at`. If
    /// ceilings block every lane, it is the first by priority and arrival. O(log n + limits).
    #[must_use]
    pub fn queue_head(&self, name: &ResourceName, at: LogTime) -> Option<QueueHead> {
        let id = self.find_resource(name)?;
        let resource = self.records.resources.get(id)?.with_id(id);
        let capped = || resource.live.deferred.first().copied().or(resource.live.queue.head());
        let seq = resource.first_deferred().or_else(|| Self::head(&resource)).or_else(capped)?;
        let lease = self.records.leases.get(seq)?;
        let (at, load) = (at.max(self.now()), lease.load_in(&resource.spec));

        let (request, is_deferred) = (lease.request_with(seq, &load), lease.is_deferred());
        let (mut violated, mut ceilings) = self.exhausted(resource, request, at);
        // A deferred lease holds its slots already.
        let is_needed = |name: &LimitName| {
            !is_deferred || resource.spec.limits.get(name).is_some_and(|limit| limit.rule.is_rate())
        };
        violated.retain(is_needed);
        ceilings.retain(is_needed);
        let fits_at = if is_deferred {
            self.recharge_at(seq, at)
        } else {
            let parts =
                self.lane(id, lease.lane()).map(|lane| resource.parts(lane, at, self.level()));
            let ceiling = resource.ceiling_fit(&parts.unwrap_or_default(), &load, false);
            ceiling.max(self.shared_fit(resource, request, at)).time()
        };
        let needs =
            resource.limits().map(|limit| (limit.name.clone(), limit.needed(&load, self.level())));
        Some(QueueHead {
            lease: lease.id(seq),
            load: lease.load.clone(),
            priority: lease.priority,
            waited_ms: at.since_us(lease.arrived) / 1000,
            is_deferred,
            violated,
            lane: lease.named_lane().cloned(),
            ceilings,
            needs: needs.filter(|(name, needed)| *needed > 0 && is_needed(name)).collect(),
            fits_in_ms: fits_at.map(|fits_at| fits_at.in_ms(at)),
        })
    }
}
