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
use crate::state::review::{AffectedNames, EditedTemplate, Review};
use crate::state::store::records::RecordKey;
use crate::state::templates::TemplateChange;
use crate::state::templates::{Edits, FollowerChange, OwnFields};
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

        let Review { result, creates, own, affected, .. } = review;
        let Some(result) = result else {
            return self.delete_reviewed(entry, found.ok_or(Refusal::ResourceNotFound)?, affected);
        };
        let (periods, version) = (self.periods_before(affected.as_ref()), self.highest_version());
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
            self.redefine(entry, id, OwnFields { edited, ..own }, result.spec, result.version)?;
            affected
                .map_or(Ok(()), |affected| self.publish_edit(entry, id, &affected, &periods))?;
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
        affected: Option<AffectedNames>,
    ) -> Outcome {
        let (periods, record) =
            (self.periods_before(affected.as_ref()), self.records.resource(id)?);
        if record.instance().is_none() {
            let version = record.version;
            let has_relatives =
                affected.is_some() || self.template_for(record.name.as_str()).is_some();
            let edits = self.count_edit(self.highest_version());
            edits.deleted_version = edits.deleted_version.max(version);
            if has_relatives {
                edits.last_delete = edits.last;
            }
        }
        let before = affected.as_ref().map(|affected| self.full_definition(&affected.template));
        let record = self.records.resource(id)?;
        let (template, pattern) = (record.name.clone(), record.pattern().cloned());
        let heir = pattern.as_ref().and_then(|pattern| self.heir_of(pattern)?.as_above());

        // The sweep that the deletion starts must find these changes.
        if let Some(affected) = &affected {
            self.redefine_nested(entry, affected)?;
            let version = self.take_version();
            let follower_change = FollowerChange { pattern, before, is_deleted: true, heir };
            self.publish_follower_change(entry, &template, follower_change, version, &periods);
            self.publish_templates(entry, affected, version, &periods);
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
    fn periods_before(&self, affected: Option<&AffectedNames>) -> Periods {
        let Some(affected) = affected else { return Periods::new() };
        let named = self.template_named(&affected.template).map(|it| self.periods_of(&it.spec));
        let above = affected.templates.get(&affected.template).and_then(|it| it.own.above.as_ref());
        let above = above.and_then(|(name, _)| self.template_named(name));
        named.or(above.map(|it| self.periods_of(&it.spec))).unwrap_or_default()
    }

    fn redefine(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        own: OwnFields,
        spec: Arc<ResourceSpec>,
        version: u64,
    ) -> Result<(), Refusal> {
        let spec = self.specs.share(spec);
        self.set_own(id, Some(OwnFields { followed: self.records.meta.template_changes, ..own }))?;
        self.with_resource(entry, id, Legacy::Skips, |state, entry| {
            Ok(state.replace_spec(entry, id, spec, Some(version))?)
        })
    }

    /// Updates the templates nested in an edited one, and records the changes for their instances.
    fn redefine_nested(
        &mut self,
        entry: &mut Entry,
        affected: &AffectedNames,
    ) -> Result<(), Refusal> {
        for (name, next) in
            affected.templates.iter().filter(|(name, _)| **name != affected.template)
        {
            let EditedTemplate { own, spec, .. } = next;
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

    /// Propagates the put or patch of a template to all names under it.
    fn publish_edit(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        affected: &AffectedNames,
        periods: &Periods,
    ) -> Result<(), Refusal> {
        self.record_template_change(entry, id, periods.clone())?;
        self.redefine_nested(entry, affected)?;
        if affected.templates.keys().any(|name| self.range_of_followers(name).is_some()) {
            let version = self.take_version();
            self.publish_templates(entry, affected, version, periods);
        }
        entry.work_left = self.sweep_templates(entry, entry.work_left);
        Ok(())
    }

    fn publish_templates(
        &mut self,
        entry: &Entry,
        affected: &AffectedNames,
        version: u64,
        periods: &Periods,
    ) {
        let changed =
            affected.templates.iter().filter(|(_, it)| it.before.as_ref() != Some(&it.after));
        for (name, EditedTemplate { before, spec, .. }) in changed {
            let pattern = self.template_named(name).and_then(|it| it.pattern().cloned());
            let follower_change =
                FollowerChange { pattern, before: before.clone(), is_deleted: false, heir: None };
            let periods = periods.clone().into_iter().chain(self.periods_of(spec)).collect();
            self.publish_follower_change(entry, name, follower_change, version, &periods);
        }
    }

    /// Records a change for the followers of a template, if it may have any.
    fn publish_follower_change(
        &mut self,
        entry: &Entry,
        template: &ResourceName,
        follower_change: FollowerChange,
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
            follower_change: Some(Box::new(follower_change)),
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
