//! Carries out a put, patch or delete of a definition from level 10. `state/review/` decides it.

use std::ops::Bound;
use std::sync::Arc;

use crate::collections::prefixes::under;
use crate::lease::access::Legacy;
use crate::model::edit::{Change, Edit};
use crate::model::hash::hash_of;
use crate::model::ids::ResourceId;
use crate::model::name::{NamePattern, ResourceName};
use crate::model::outcome::{Outcome, Refusal, Reply};
use crate::model::spec::ResourceSpec;
use crate::state::calendar::Periods;
use crate::state::resource::Role;
use crate::state::review::{Reach, Review, Successor};
use crate::state::store::records::RecordKey;
use crate::state::templates::TemplateChange;
use crate::state::templates::{Edits, Own, Succession};
use crate::state::{Entry, State};

impl State {
    pub(crate) fn edit(&mut self, entry: &mut Entry, edit: &Edit) -> Outcome {
        let Edit { request, resource, change, condition, discard_usage, .. } = edit;
        let body = hash_of(&("edit", request, resource, change, condition, discard_usage));
        self.once(entry, request.clone(), body, |state, entry| state.decide_edit(entry, edit))
    }

    pub(super) fn decide_edit(&mut self, entry: &mut Entry, edit: &Edit) -> Outcome {
        let found = self.resolve(entry, &edit.resource)?;
        let is_put = matches!(edit.change, Change::Put { .. });
        let is_fenced = !self.has_own_spec(&edit.resource) && edit.attempt.claim <= self.fence();
        let outdated = Refusal::ClaimOutdated { fence: self.fence() };
        if is_put && is_fenced {
            return Err(outdated);
        }
        let mut review = self.review(edit)?;
        if review.creates && is_fenced {
            return Err(outdated);
        }
        self.finish_review(&mut review, edit.attempt.reviewed)?;

        let Review { result, creates, own, reach, .. } = review;
        let Some(result) = result else {
            return self.delete_reviewed(entry, found.ok_or(Refusal::ResourceNotFound)?, reach);
        };
        let (periods, version) = (self.periods_before(reach.as_ref()), self.highest_version());
        let id = match found {
            Some(id) => id,
            None => {
                let role = result.pattern.clone().map_or(Role::Ordinary, Role::Template);
                self.create_resource(entry, edit.resource.clone(), role)?
            }
        };
        if let Some(own) = own {
            if creates && found.is_some() {
                self.detach_from_template(id)?;
            }
            let edited = self.count_edit(version.max(result.version)).last;
            self.redefine(entry, id, Own { edited, ..own }, result.spec, result.version)?;
            reach.map_or(Ok(()), |reach| self.publish_edit(entry, id, &reach, &periods))?;
        }
        if creates {
            self.raise_fencing_token(edit.attempt.fencing_token);
        }
        let resource = self.resource_reply(id)?;
        Ok(if is_put {
            Reply::Put { created: creates, resource }
        } else {
            Reply::Patched(resource)
        })
    }

    fn delete_reviewed(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        reach: Option<Reach>,
    ) -> Outcome {
        let (periods, record) = (self.periods_before(reach.as_ref()), self.records.resource(id)?);
        if record.instance().is_none() {
            let version = record.version;
            let has_relatives =
                reach.is_some() || self.template_for(record.name.as_str()).is_some();
            let edits = self.count_edit(self.highest_version());
            edits.deleted_version = edits.deleted_version.max(version);
            if has_relatives {
                edits.last_delete = edits.last;
            }
        }
        let before = reach.as_ref().map(|reach| self.full_definition(&reach.template));
        let record = self.records.resource(id)?;
        let (template, pattern) = (record.name.clone(), record.pattern().cloned());
        let heir = pattern.as_ref().and_then(|pattern| self.heir_of(pattern)?.as_above());

        // The sweep that the deletion starts must find these changes.
        if let Some(reach) = &reach {
            self.redefine_nested(entry, reach)?;
            let version = self.take_version();
            let succession = Succession { pattern, before, is_deleted: true, heir };
            self.publish_succession(entry, &template, succession, version, &periods);
            self.publish_successors(entry, reach, version, &periods);
        }
        self.set_own(id, None)?;
        self.delete_resolved(entry, id, periods)?;
        entry.work_left = self.sweep_templates(entry, entry.work_left);
        Ok(Reply::Deleted)
    }

    /// Counts an edit, after which no definition has a version above this one.
    fn count_edit(&mut self, version: u64) -> &mut Edits {
        let edits = &mut self.records.changes.edit(RecordKey::Meta, &mut self.records.meta).edits;
        (edits.last, edits.version) = (edits.last + 1, version);
        edits
    }

    fn take_version(&mut self) -> u64 {
        let edits = &mut self.records.changes.edit(RecordKey::Meta, &mut self.records.meta).edits;
        edits.version += 1;
        edits.version
    }

    /// The periods that the instances and followers under the edited templates count now.
    fn periods_before(&self, reach: Option<&Reach>) -> Periods {
        let Some(reach) = reach else { return Periods::new() };
        let named = self.template_named(&reach.template).map(|it| self.periods_of(&it.spec));
        let above = reach.successors.get(&reach.template).and_then(|it| it.own.above.as_ref());
        let above = above.and_then(|(name, _)| self.template_named(name));
        named.or(above.map(|it| self.periods_of(&it.spec))).unwrap_or_default()
    }

    fn redefine(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        own: Own,
        spec: Arc<ResourceSpec>,
        version: u64,
    ) -> Result<(), Refusal> {
        let spec = self.specs.share(spec);
        self.set_own(id, Some(Own { followed: self.records.meta.template_changes, ..own }))?;
        self.with_resource(entry, id, Legacy::Skips, |state, entry| {
            Ok(state.replace_spec(entry, id, spec, Some(version))?)
        })
    }

    /// Updates the templates under an edited one, and has their instances follow.
    fn redefine_nested(&mut self, entry: &mut Entry, reach: &Reach) -> Result<(), Refusal> {
        for (name, next) in reach.successors.iter().filter(|(name, _)| **name != reach.template) {
            let Successor { own, spec, .. } = next;
            let id = self.find_resource(name).ok_or(Refusal::ResourceNotFound)?;
            let record = self.records.resource(id)?;
            if record.spec == *spec && record.definition() == own.definition {
                self.set_own(id, Some(own.clone()))?;
                continue;
            }
            let (periods, version) = (self.periods_of(&record.spec), self.take_version());
            self.redefine(entry, id, own.clone(), spec.clone(), version)?;
            self.record_template_change(entry, id, periods)?;
        }
        Ok(())
    }

    /// Has everything under a template follow its put or patch.
    fn publish_edit(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        reach: &Reach,
        periods: &Periods,
    ) -> Result<(), Refusal> {
        self.record_template_change(entry, id, periods.clone())?;
        self.redefine_nested(entry, reach)?;
        if reach.successors.keys().any(|name| self.range_of_followers(name).is_some()) {
            let version = self.take_version();
            self.publish_successors(entry, reach, version, periods);
        }
        entry.work_left = self.sweep_templates(entry, entry.work_left);
        Ok(())
    }

    fn publish_successors(
        &mut self,
        entry: &Entry,
        reach: &Reach,
        version: u64,
        periods: &Periods,
    ) {
        let changed =
            reach.successors.iter().filter(|(_, it)| it.before.as_ref() != Some(&it.after));
        for (name, Successor { before, spec, .. }) in changed {
            let pattern = self.template_named(name).and_then(|it| it.pattern().cloned());
            let succession =
                Succession { pattern, before: before.clone(), is_deleted: false, heir: None };
            let periods = periods.clone().into_iter().chain(self.periods_of(spec)).collect();
            self.publish_succession(entry, name, succession, version, &periods);
        }
    }

    /// Records a change for the followers of a template, if it may have any.
    fn publish_succession(
        &mut self,
        entry: &Entry,
        template: &ResourceName,
        succession: Succession,
        version: u64,
        periods: &Periods,
    ) {
        let Some(pattern) = self.range_of_followers(template) else { return };
        self.push_template_change(TemplateChange {
            template: template.clone(),
            pattern,
            spec: None,
            version,
            index: entry.index,
            at: entry.now,
            periods: periods.clone(),
            sweeps_all: false,
            swept: None,
            heir: None,
            succession: Some(Box::new(succession)),
        });
    }

    /// A pattern that matches all followers of a template, unless it has none.
    fn range_of_followers(&self, template: &ResourceName) -> Option<NamePattern> {
        if self.members(template) > 0 {
            return Some(NamePattern::ALL);
        }
        let pattern = self.template_named(template)?.pattern()?;
        let mut followers = under(&self.indexes.own.followers, pattern.prefix(), Bound::Unbounded);
        followers.next().map(|_| pattern.clone())
    }
}
