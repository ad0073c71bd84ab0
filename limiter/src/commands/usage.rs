//! The command with which an administrator corrects the usage of a limit or of a lane's ceiling.
//!
//! For example, a client reports 1,000,000 tokens by mistake, which spends a monthly limit and the
//! ceiling of its lane. One command sets the limit to 4,000, and another the lane to 300.
//!
//! The command may lower the usage of a reserve, but never raises it. A limit must count at least what
//! its reserves count, or else too little is withheld from the other lanes.

use crate::caps;
use crate::lease::access::Legacy;
use crate::limit::Debt;
use crate::limit::part::{Part, PartKind};
use crate::model::command::SetUsage;
use crate::model::event::{EventKind, UsageChange};
use crate::model::hash::hash_of;
use crate::model::ids::{LaneId, ResourceId};
use crate::model::level::Level;
use crate::model::name::{LaneName, LimitName};
use crate::model::numbers::scale;
use crate::model::outcome::{Outcome, Refusal, Reply};
use crate::model::spec::ResourceSpec;
use crate::model::time::LogTime;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

impl State {
    pub(crate) fn set_usage(&mut self, entry: &mut Entry, set: &SetUsage) -> Outcome {
        let body = hash_of(&("set usage", set));
        self.once(entry, set.request.clone(), body, |state, entry| {
            // A rejected command must not leave a new instance behind.
            if state.resolve(entry, &set.resource)?.is_none()
                && let Some(template) = state.template_for(set.resource.as_str())
            {
                check(&template.spec, set, state.level())?;
            }
            let id = state.resolve_or_instantiate(entry, &set.resource)?;
            state.with_resource(entry, id, Legacy::Advances, |state, entry| {
                check(&state.records.resource(id)?.spec, set, state.level())?;
                if let Some(lane) = &set.lane {
                    state.open_lane(entry.now, id, lane)?;
                }
                for (limit, used) in &set.used {
                    match &set.lane {
                        Some(lane) => state.set_ceiling(entry.now, id, lane, limit, *used)?,
                        None => state.set_limit(entry, id, limit, *used)?,
                    }
                    let event = EventKind::UsageSet { limit: limit.clone(), used: *used };
                    entry.emit_in(state.records.resource(id)?, set.lane.as_ref(), event);
                }
                Ok(())
            })?;
            state.resource_reply(id).map(Reply::Patched)
        })
    }

    /// Sets the usage of a limit, and scales that of its reserves down to the same sum. O(reserves).
    fn set_limit(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        name: &LimitName,
        used: u64,
    ) -> Result<(), InvariantViolation> {
        let (now, (counter, debt)) = (entry.now, self.counter_of(id, name)?);
        let record = self.records.edit_resource(id)?;
        for limit in record.limits_mut().filter(|limit| limit.name == name) {
            limit.counter.set_used(limit.spec.rule, used, debt, now);
            entry.buckets.extend(limit.bucket_change(UsageChange::Set(used)));
        }

        let spec = record.spec.clone();
        let reserving = spec.lanes.iter().filter(|(_, lane)| lane.reserve.contains_key(name));
        let lanes: Vec<_> =
            reserving.filter_map(|(key, _)| self.lane_id(id, &key.lane()?)).collect();
        let mut sum = 0_u64;
        for lane in &lanes {
            self.edit_parts(*lane, counter, |part| {
                let own =
                    (part.kind == PartKind::Reserve).then(|| part.counter.used(part.rule, now));
                sum = sum.saturating_add(own.unwrap_or(0));
            });
        }
        for lane in lanes.into_iter().filter(|_| sum > used) {
            self.edit_parts(lane, counter, |part| {
                if !part.is_ceiling() {
                    let most = scale(part.counter.used(part.rule, now), used, sum);
                    part.counter.lower_to(part.rule, most, now);
                }
            });
        }
        Ok(())
    }

    /// Sets the usage of an open lane's ceiling, and lowers that of its reserve to the same.
    fn set_ceiling(
        &mut self,
        now: LogTime,
        id: ResourceId,
        lane: &LaneName,
        limit: &LimitName,
        used: u64,
    ) -> Result<(), InvariantViolation> {
        let (counter, debt) = self.counter_of(id, limit)?;
        let edited = self.lane_id(id, lane).and_then(|lane| {
            self.edit_parts(lane, counter, |part| match part.kind {
                PartKind::Ceiling => part.set_used(used, debt, now),
                PartKind::Reserve | PartKind::Proportion => {
                    part.counter.lower_to(part.rule, used, now);
                }
            })
        });
        edited.ok_or_else(|| InvariantViolation::new("the lane to set is missing"))
    }

    /// The id of a limit's counter, and the debt that it can have.
    fn counter_of(
        &self,
        id: ResourceId,
        name: &LimitName,
    ) -> Result<(u32, Debt), InvariantViolation> {
        let limit = self.records.resource(id)?.limits().find(|limit| limit.name == name);
        let missing = || InvariantViolation::new("the limit to set is missing");
        limit.map(|limit| (limit.counter.id, limit.spec.debt(self.level()))).ok_or_else(missing)
    }

    /// Runs `change` on a lane's parts of the limit with this counter.
    fn edit_parts(
        &mut self,
        id: LaneId,
        counter: u32,
        change: impl FnMut(&mut Part),
    ) -> Option<()> {
        self.catch_up_lane(id, None);
        let lane = self.records.lanes.get_mut(id)?;
        let record = self.records.changes.edit(id.key(), &mut lane.record);
        let parts = record.standing.as_mut()?.parts.iter_mut();
        parts.filter(|part| part.counter.id == counter).for_each(change);

        let (resource, name) = (record.resource, record.name.clone());
        self.records.resources.get_mut(resource)?.live.lanes.as_mut()?.changed.push(id);
        self.recount_reserves(resource, &name, id);
        Some(())
    }
}

/// Checks that the command names only rate limits, or only ceilings in them, within their quotas.
/// Spend may exceed its quota.
fn check(spec: &ResourceSpec, set: &SetUsage, level: Level) -> Result<(), Refusal> {
    for (name, used) in &set.used {
        let uncapped = set.lane.as_ref().filter(|lane| !spec.lane(lane).max.contains_key(name));
        let problem = match (spec.limits.get(name), uncapped) {
            (None, _) => "is not a limit of this resource".to_owned(),
            (Some(limit), _) if !limit.rule.is_rate() => {
                "is a concurrency limit: release its leases instead".to_owned()
            }
            (Some(_), Some(lane)) => format!("has no max for the lane {lane}"),
            (Some(limit), None) => {
                let most = match limit.debt(level) {
                    Debt::Capped => limit.rule.quota().max(limit.rule.capacity()),
                    Debt::Full => caps::LOAD_MAX,
                };
                if *used <= most {
                    continue;
                }
                format!("must be at most {most}")
            }
        };
        return Err(Refusal::Malformed(format!("used: {name} {problem}")));
    }
    Ok(())
}
