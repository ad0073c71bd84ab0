//! Commands on resources: put, patch, delete, pause and resume. A retry of a successful command
//! returns the stored response, and is not applied again.

use std::collections::BTreeMap;

use super::lanes::Lanes;
use super::limit::TrackedLimit;
use super::{Model, Pause, RememberedRequest, Resource, Response};
use crate::steps::{
    BillingChange, Change, Command, Condition, Cost, DAYS, Kind, Lane, LaneChange, Limit, Spec,
    TrueUp,
};

impl Model {
    /// Applies a change, or returns the stored response if `request` is a retry.
    pub(super) fn change_once(&mut self, request: u64, command: &Command) -> Response {
        if let Some(request_record) =
            self.remembered.iter().find(|request_record| request_record.request == request)
        {
            return if request_record.command == *command {
                request_record.response.clone()
            } else {
                Response::Conflict
            };
        }

        if self.lease_of_request(request).is_some() {
            return Response::Conflict;
        }

        let response = self.change(command);
        if matches!(response, Response::Put { .. } | Response::Patched { .. } | Response::Deleted) {
            self.remembered.push(RememberedRequest {
                request,
                command: command.clone(),
                response: response.clone(),
                at: self.now,
                renewed: false,
            });
        }

        response
    }

    fn change(&mut self, command: &Command) -> Response {
        match command {
            Command::Put { resource, spec, condition, .. } => self.put(resource, spec, *condition),
            Command::Patch { resource, limit, change, condition, .. } => {
                let found = self.find(resource).filter(|id| self.resources[*id].template.is_none());
                let Some(id) = found else {
                    let template = self.template_for(resource);
                    return template.map_or(Response::NoResource, |_| Response::IsInstance);
                };
                if let Some(conflict) = self.wrong_version(Some(id), *condition) {
                    return conflict;
                }
                let mut spec = self.resources[id].spec.clone();
                if !apply_patch(&mut spec, limit, change)
                    || !spec.has_valid_lanes()
                    || !spec.has_valid_grants()
                {
                    return Response::Invalid;
                }
                self.replace_spec(id, spec);
                Response::Patched { version: self.resources[id].version }
            }
            Command::Delete { resource, force, .. } => self.delete(resource, *force),
            Command::Pause { resource, for_ms, .. } => {
                let until = for_ms.map_or(u64::MAX, |ms| self.now + ms * 1000);
                self.change_pause(resource, |resource| resource.pause.manual_until = until)
            }
            Command::Resume { resource, .. } => self.change_pause(resource, |resource| {
                resource.pause = Pause::default();
                resource.limits.values_mut().for_each(TrackedLimit::forget_feedback);
            }),
            _ => unreachable!("not a change"),
        }
    }

    fn put(&mut self, name: &'static str, spec: &Spec, condition: Condition) -> Response {
        let found = self.find(name).filter(|id| !self.resources[*id].is_evicted);
        // A put on an instance counts as a creation, because it creates an override.
        let created = found.is_none_or(|id| self.resources[id].template.is_some());
        let conflict = self.wrong_version(found, condition);
        if let Some(conflict) = conflict.filter(|_| !created || condition != Condition::Absent) {
            return conflict;
        }

        let id = found.unwrap_or_else(|| self.create(name, spec));
        if self.resources[id].template.take().is_some() {
            self.covered_cases.push("override");
        }
        if created || self.level == 1 || self.resources[id].spec != *spec {
            self.replace_spec(id, spec.clone());
        }
        Response::Put { created, version: self.resources[id].version }
    }

    /// Creates a resource without limits, or revives an evicted instance with its usage.
    pub(super) fn create(&mut self, name: &'static str, spec: &Spec) -> usize {
        let id = self.find(name).unwrap_or_else(|| {
            self.resources.push(Resource {
                name,
                spec: spec.clone(),
                limits: BTreeMap::new(),
                version: 0,
                deleted: false,
                pause: Pause::default(),
                lanes: Lanes::default(),
                template: None,
                is_evicted: false,
                rank: 0,
                is_changed: false,
                changed_in: 0,
            });
            self.resources.len() - 1
        });
        self.resources_created += 1;
        let resource = &mut self.resources[id];
        (resource.version, resource.is_evicted, resource.rank) = (0, false, self.resources_created);
        id
    }

    /// Deletes a resource. An override reverts to its template instead. The instances of a deleted
    /// template move to a broader template, or are deleted too if there is none.
    fn delete(&mut self, name: &str, force: bool) -> Response {
        let found = self.find(name).filter(|id| !self.resources[*id].is_evicted);
        let Some(id) = found else { return Response::NoResource };
        let instances = self.instances(id);
        let fallback = self.fallback_template(name);
        if !force && fallback.is_none() && instances.iter().any(|id| self.has_leases(*id)) {
            return Response::TemplateInUse;
        }

        match self.template_for(name).filter(|_| self.resources[id].template.is_none()) {
            Some(template) => {
                self.covered_cases.push("reverted");
                self.adopt_template(id, template);
                self.resources[id].changed_in = self.entries;
            }
            None => self.resources[id].deleted = true,
        }
        for &instance in &instances {
            let Some(fallback) = fallback else {
                self.resources[instance].deleted = true;
                continue;
            };
            self.adopt_template(instance, fallback);
            self.resources[instance].changed_in = self.entries;
        }
        self.forget_calendars();
        self.advance(id);
        instances.into_iter().for_each(|id| self.advance_with_dependents(id));
        Response::Deleted
    }

    /// Applies a new spec and version to a resource, and to its instances if it is a template.
    fn replace_spec(&mut self, id: usize, spec: Spec) {
        self.respec(id, spec);
        self.resources[id].version += 1;
        self.resources[id].changed_in = self.entries;
        self.advance(id);
        self.apply_template(id);
        self.forget_calendars();
    }

    fn change_pause(
        &mut self,
        resource: &'static str,
        change: impl FnOnce(&mut Resource),
    ) -> Response {
        let Some(id) = self.find_or_instantiate(resource) else { return Response::NoResource };
        change(&mut self.resources[id]);
        self.grant_waiters(id);
        Response::Patched { version: self.resources[id].version }
    }

    /// Returns the rejection if the resource `found` does not meet a command's version condition.
    fn wrong_version(&self, found: Option<usize>, condition: Condition) -> Option<Response> {
        let version = found.map(|id| self.resources[id].version);
        let is_match = match condition {
            Condition::Any => true,
            Condition::Absent => version.is_none(),
            Condition::Version(wanted) => version == Some(wanted),
        };
        (!is_match).then_some(Response::WrongVersion(version))
    }

    /// Moves each limit with lasting usage that `spec` lacks to the first free name that has the same
    /// cost and period. The charges of leases go with it.
    fn rename_limits(&mut self, id: usize, spec: &Spec) {
        let meaning = |limit: &Limit| match limit.kind {
            Kind::Concurrency => None,
            Kind::Fixed(zone) => Some((limit.cost, limit.window_ms, Some(zone))),
            Kind::Window | Kind::Bucket => Some((limit.cost, limit.window_ms, None)),
        };
        let limits = &mut self.resources[id].limits;
        let stays = |name: &str| {
            let both = limits.get(name).zip(spec.limits.get(name));
            both.is_some_and(|(old, new)| meaning(&old.spec) == meaning(new))
        };
        let mut free: Vec<_> = spec.limits.iter().filter(|(name, _)| !stays(name)).collect();
        let mut moves = Vec::new();
        for (old, limit) in limits.iter().filter(|(name, _)| !stays(name)) {
            let Some((cost, window_ms, _)) = meaning(&limit.spec) else { continue };
            let heir = free.iter().position(|(_, new)| meaning(new) == meaning(&limit.spec));
            if let Some(nth) = heir.filter(|_| cost == Cost::Spend || window_ms >= DAYS.0) {
                moves.push((*old, *free.remove(nth).0));
            }
        }

        move_entries(limits, &moves);
        for lease in self.leases.iter_mut().filter(|lease| lease.resource == id) {
            move_entries(&mut lease.charges, &moves);
        }
        self.covered_cases.extend(moves.iter().map(|_| "limit renamed"));
    }

    /// Carries the usage over to a new spec. The caller must then call `advance`.
    pub(super) fn respec(&mut self, id: usize, spec: Spec) {
        let blocks = self.blocks.iter_mut().filter(|block| block.resource == id);
        blocks.for_each(|block| block.is_overdrawn = true);
        if self.level > 9 {
            self.rename_limits(id, &spec);
        }
        let resource = &mut self.resources[id];
        resource.limits.retain(|name, _| spec.limits.contains_key(name));
        for (name, limit) in &spec.limits {
            // From level 4 on, a rate limit whose cost changes starts again without usage.
            let starts_unused = |known: &TrackedLimit| {
                self.level > 3 && known.spec.cost != limit.cost && limit.kind != Kind::Concurrency
            };
            if let Some(known) = resource.limits.get_mut(name).filter(|known| !starts_unused(known))
            {
                known.respec(limit.clone(), self.now, self.level);
                if self.level > 3 {
                    known.cap_backlog(self.now);
                }
            } else {
                self.limits_created += 1;
                resource.limits.insert(
                    name,
                    TrackedLimit::new(limit.clone(), self.limits_created, self.now, self.level),
                );
            }
        }

        resource.spec = spec;
        resource.is_changed = true;
        self.has_dated_rows |= self.level > 9 && self.uses(DAYS);
        self.respec_lanes(id);
    }
}

/// Moves entries from their old to their new names, all at once.
fn move_entries<T>(map: &mut BTreeMap<&'static str, T>, moves: &[(&'static str, &'static str)]) {
    let moved: Vec<_> =
        moves.iter().filter_map(|(old, new)| Some((*new, map.remove(old)?))).collect();
    map.extend(moved);
}

fn patch_billing(spec: &mut Spec, change: BillingChange) {
    let billing = &mut spec.billing;
    match change {
        BillingChange::Budgets(entries) => billing.budgets = entries,
        BillingChange::ShadowBudgets(entries) => billing.shadow_budgets = entries,
        BillingChange::Price(key, Some(price)) => _ = billing.prices.insert(key, price),
        BillingChange::Price(key, None) => _ = billing.prices.remove(key),
        BillingChange::NoPrices => billing.prices.clear(),
        BillingChange::UsageDays(days) => billing.usage_days = days,
        BillingChange::FailFast(is_on) => spec.fail_fast = is_on,
    }
}

/// Applies a patch. `name` is the limit that it refers to, if any. Returns false if the result is
/// invalid.
fn apply_patch(spec: &mut Spec, name: &'static str, change: &Change) -> bool {
    if let Change::ClaimMs(claim_ms) = change {
        // `None` restores the default.
        spec.claim_ms = claim_ms.unwrap_or(5_000);
        return true;
    }

    if let Change::Billing(change) = change {
        patch_billing(spec, change.clone());
        // A resource may have at most four budgets, including shadow budgets.
        return spec.billing.entries() <= 4;
    }

    if let Change::Fast(is_fast) = change {
        spec.is_fast = *is_fast;
        return true;
    }

    if let Change::Lane(key, change) = change {
        let set = |amounts: &mut BTreeMap<_, _>, units: Option<u64>| match units {
            Some(units) => _ = amounts.insert(name, units),
            None => _ = amounts.remove(name),
        };
        let lane = spec.lanes.entry(key).or_insert(Lane::UNCONFIGURED);
        match *change {
            LaneChange::Weight(weight) => lane.weight = weight,
            LaneChange::Max(units) => set(&mut lane.max, units),
            LaneChange::Reserve(units) => set(&mut lane.reserve, units),
            LaneChange::Remove => _ = spec.lanes.remove(key),
        }
        return true;
    }

    let known = spec.limits.get_mut(name);
    match (known, change) {
        (_, Change::Remove) => _ = spec.limits.remove(name),
        (_, Change::ClaimMs(_) | Change::Lane(..) | Change::Fast(_) | Change::Billing(_)) => {
            unreachable!("handled above")
        }
        (_, Change::Feedback(..)) => unreachable!("the model has no adaptive resources"),
        (None, Change::Add(limit)) => _ = spec.limits.insert(name, limit.clone()),
        (None, _) => return false,
        (Some(known), Change::Add(limit)) => {
            // The patch mentions overdraft only to turn it on.
            let overdraft = limit.overdraft || (known.overdraft && limit.kind == Kind::Bucket);
            *known = Limit { overdraft, ..limit.clone() };
        }
        (Some(known), Change::Quota(quota)) => known.quota = *quota,
        (Some(known), Change::Cost(cost)) => known.cost = *cost,
        (Some(known), Change::Window(window_ms)) => {
            known.window_ms = *window_ms;
            if let Kind::Fixed(_) = known.kind {
                known.kind = Kind::Window;
            }
            return known.kind != Kind::Concurrency;
        }
        (Some(known), Change::Burst(burst)) => {
            known.burst = *burst;
            return burst.is_none() || known.kind == Kind::Bucket;
        }
    }

    debug_assert!(
        spec.limits
            .values()
            .all(|limit| limit.kind != Kind::Concurrency || limit.true_up == TrueUp::Both)
    );
    !spec.limits.is_empty()
}
