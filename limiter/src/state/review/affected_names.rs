//! The templates, followers and instances that an edit of a template affects.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use super::loss::DiscardPolicy;
use super::scope::{check_member, check_prices};
use super::{Review, resolve};
use crate::caps;
use crate::collections::prefixes::under;
use crate::model::condition::BudgetScope;
use crate::model::definition::Definition;
use crate::model::edit::{Edit, Loss};
use crate::model::ids::ResourceId;
use crate::model::name::{NamePattern, ResourceName};
use crate::model::outcome::Refusal;
use crate::model::spec::{InvalidResource, ResourceSpec};
use crate::state::State;
use crate::state::resource::ResourceRecord;
use crate::state::templates::{Above, OwnFields};

/// The names that an edit of a template affects, and the progress of their review.
#[derive(Debug)]
pub(crate) struct AffectedNames {
    pub template: ResourceName,
    /// The templates that change, by name. A deleted one is not among them.
    pub templates: BTreeMap<ResourceName, EditedTemplate>,
    /// The prefix of the followers that may be affected.
    prefix: String,
    pattern: Option<NamePattern>,
    /// For a deletion: the enclosing template, if any.
    heir: Option<Above>,
    /// True if an instance may lose usage or a pause. Otherwise only followers are examined.
    has_instances: bool,
    discards: DiscardPolicy,
    scope: BudgetScope,
    /// The last name that was examined.
    after: Option<ResourceName>,
    loss: Option<Loss>,
    /// Recent followers with their new specs. The members of a plan mostly have the same own fields.
    known: Vec<(OwnFields, Arc<ResourceSpec>)>,
}

/// A template after an edit.
#[derive(Debug)]
pub(crate) struct EditedTemplate {
    pub own: OwnFields,
    pub spec: Arc<ResourceSpec>,
    /// Its definition with the inherited fields, before and after the edit.
    pub before: Option<Arc<Definition>>,
    pub after: Arc<Definition>,
}

/// The size of [`AffectedNames::known`].
const KNOWN_MAX: usize = 8;

impl AffectedNames {
    fn is_delete(&self) -> bool {
        !self.templates.contains_key(&self.template)
    }

    /// The template that will be above a name or a prefix, in place of `above`.
    fn above(&self, name: &str, above: Option<Above>) -> Option<Above> {
        let own = OwnFields { above, ..OwnFields::default() };
        match self.pattern.as_ref().filter(|pattern| own.yields_to(name, pattern)) {
            Some(_) if self.is_delete() => self.heir.clone(),
            Some(pattern) => Some((self.template.clone(), pattern.clone())),
            None => own.above,
        }
    }

    fn definition(&self, state: &State, template: &ResourceName) -> Arc<Definition> {
        let changed = self.templates.get(template);
        changed.map_or_else(|| state.full_definition(template), |it| it.after.clone())
    }
}

impl State {
    /// Computes the new state of an edited template, and of those nested in it. O(nested templates).
    pub(super) fn affected_names(
        &self,
        edit: &Edit,
        pattern: Option<&NamePattern>,
        review: &Review,
        discards: DiscardPolicy,
    ) -> Result<AffectedNames, Refusal> {
        let (template, heir) = (&edit.resource, pattern.and_then(|it| self.heir_of(it)));
        let mut affected = AffectedNames {
            template: template.clone(),
            templates: BTreeMap::new(),
            prefix: pattern.map(|it| it.prefix().to_owned()).unwrap_or_default(),
            pattern: pattern.cloned(),
            heir: heir.and_then(|heir| heir.as_above()),
            has_instances: false,
            discards,
            scope: edit.attempt.scope.clone(),
            after: None,
            loss: None,
            known: Vec::new(),
        };
        if let Some((own, result)) = review.own.as_ref().zip(review.result.as_ref()) {
            let before = (!review.creates).then(|| self.full_definition(template));
            let after =
                Arc::new(own.definition.inheriting(&own.inherited(|it| self.full_definition(it))));
            let edited_template =
                EditedTemplate { own: own.clone(), spec: result.spec.clone(), before, after };
            affected.templates.insert(template.clone(), edited_template);
        }
        let Some(pattern) = pattern else { return Ok(affected) };

        // An enclosing template comes before those under it.
        let nested = self.indexes.templates.under(pattern.prefix());
        let nested = nested.filter_map(|id| self.records.resources.get(id));
        for record in nested.filter(|record| record.name != *template) {
            let edited_template =
                self.edited_template(&affected, record).map_err(|bad| conflict(record, &bad))?;
            if let Some(edited_template) = &edited_template {
                check_prices(&affected.scope, &record.spec, &edited_template.spec)?;
            }
            affected.templates.extend(edited_template.map(|it| (record.name.clone(), it)));
        }

        let spec_of = |name| self.template_named(name).map(|record| &*record.spec);
        let loses = |before: Option<&ResourceSpec>, after| {
            before.is_some_and(|before| affected.discards.may_lose(before, after, self.level()))
        };
        let heir = heir.map(|heir| &*heir.spec);
        affected.has_instances = !matches!(affected.discards, DiscardPolicy::All)
            && ((affected.is_delete() && heir.is_none_or(|heir| loses(spec_of(template), heir)))
                || affected
                    .templates
                    .iter()
                    .any(|(name, it)| loses(spec_of(name).or(heir), &it.spec)));
        if affected.templates.keys().any(|name| self.indexes.own.members.contains_key(name)) {
            affected.prefix.clear();
        }
        Ok(affected)
    }

    /// Computes a nested template after an edit of an enclosing one; `None` if it is unchanged.
    fn edited_template(
        &self,
        affected: &AffectedNames,
        record: &ResourceRecord,
    ) -> Result<Option<EditedTemplate>, InvalidResource> {
        let Some((old, pattern)) = record.own().zip(record.pattern()) else { return Ok(None) };
        let mut own =
            OwnFields { above: affected.above(pattern.prefix(), old.above.clone()), ..old.clone() };
        let parent = own.above.as_ref().map(|(name, _)| name);
        if own.above == old.above && parent.is_none_or(|it| !affected.templates.contains_key(it)) {
            return Ok(None);
        }

        let before = self.full_definition(&record.name);
        let inherited = own.inherited(|template| affected.definition(self, template));
        if affected.is_delete() && own.above != old.above {
            // It takes over the fields of the deleted template.
            let deleted = self.template_named(&affected.template).map(ResourceRecord::definition);
            let folded = own.definition.inheriting(&deleted.unwrap_or_default());
            let is_exact = folded.inheriting(&inherited) == *before;
            own.definition = if is_exact { Arc::new(folded) } else { before.clone() };
        }
        let after = Arc::new(own.definition.inheriting(&inherited));
        if own == *old && after == before {
            return Ok(None);
        }
        let spec = Arc::new(resolve(&own, &inherited)?);
        self.check_calendars(&spec)?;
        own.definition.check_pace(&record.spec, &spec)?;
        Ok(Some(EditedTemplate { own, spec, before: Some(before), after }))
    }

    /// Examines up to `max` more of the names that an edit affects. Returns true after the last one.
    ///
    /// # Errors
    /// The refusal that the edit would get.
    pub fn continue_review(&self, review: &mut Review, max: usize) -> Result<bool, Refusal> {
        let Some(affected) = &mut review.affected else { return Ok(true) };
        let names = match affected.has_instances {
            true => &self.indexes.names,
            // The followers of a deleted template keep their specs.
            false if affected.is_delete() => return Ok(true),
            false if affected.pattern.is_none() && self.members(&affected.template) == 0 => {
                return Ok(true);
            }
            false => &self.indexes.own.followers,
        };
        let from =
            affected.after.as_ref().map_or(Bound::Unbounded, |it| Bound::Excluded(it.as_str()));
        let prefix = affected.prefix.clone();
        let piece: Vec<_> = under(names, &prefix, from).take(max).collect();
        piece.iter().try_for_each(|(_, id)| self.examine(affected, **id))?;
        affected.after = piece.last().map(|(name, _)| (*name).clone());
        if piece.len() == max { Ok(false) } else { affected.finish().map(|()| true) }
    }

    /// Completes a review within a log entry. `reviewed` is the number of the last edit that an earlier
    /// review has seen, if there was one.
    pub(crate) fn finish_review(
        &self,
        review: &mut Review,
        reviewed: Option<u64>,
    ) -> Result<(), Refusal> {
        let max = caps::REVIEWED_PER_COMMAND_MAX;
        let Some((affected, reviewed)) = review.affected.as_mut().zip(reviewed) else {
            return if self.continue_review(review, max)? {
                Ok(())
            } else {
                Err(Refusal::Unreviewed)
            };
        };
        let since = self.indexes.own.edited.range((reviewed.saturating_add(1), ResourceId(0))..);
        let since: Vec<_> = since.map(|(_, id)| *id).take(max).collect();
        let mut records = since.iter().filter_map(|id| self.records.resources.get(*id));
        if since.len() == max
            || self.records.meta.edits.last_delete > reviewed
            || records.any(|record| self.invalidates_review(affected, record))
        {
            return Err(Refusal::Unreviewed);
        }
        since.into_iter().try_for_each(|id| self.examine(affected, id))?;
        affected.finish()
    }

    /// Returns true for a template whose own edit may have changed a name that the review has already examined.
    fn invalidates_review(&self, affected: &AffectedNames, record: &ResourceRecord) -> bool {
        let prefix = record.pattern().map_or("", NamePattern::prefix);
        let mut plans =
            self.indexes.own.members.keys().filter_map(|name| self.template_named(name));
        record.name.is_template()
            && (prefix.starts_with(&affected.prefix)
                || affected.prefix.starts_with(prefix)
                || plans
                    .any(|plan| plan.pattern().is_some_and(|it| it.prefix().starts_with(prefix))))
    }

    /// Checks one instance or follower, and adds its loss to the review.
    fn examine(&self, affected: &mut AffectedNames, id: ResourceId) -> Result<(), Refusal> {
        let Some(record) = self.current(id).filter(|it| !it.name.is_template()) else {
            return Ok(());
        };
        let spec = match (record.instance(), record.own()) {
            (Some(instance), _) => {
                let own = Some((instance.template.clone(), instance.pattern.clone()));
                affected.above(record.name.as_str(), own).and_then(|(template, _)| {
                    let changed = affected.templates.get(&template).map(|it| it.spec.clone());
                    changed.or_else(|| Some(self.template_named(&template)?.spec.clone()))
                })
            }
            (None, Some(own)) if !affected.is_delete() => {
                let invalid = |bad| conflict(&record, &bad);
                let spec = self.follower_spec(affected, &record, own);
                let is_plan_edited =
                    own.plan.as_ref().is_some_and(|it| affected.templates.contains_key(it));
                if is_plan_edited {
                    check_member(&affected.scope, &record, spec.as_ref().unwrap_or(&record.spec))?;
                }
                let spec = spec.map_err(invalid)?;
                check_prices(&affected.scope, &record.spec, &spec)?;
                own.definition.check_pace(&record.spec, &spec).map_err(invalid)?;
                Some(spec)
            }
            (None, _) => return Ok(()),
        };
        if let Some(loss) = self.loss(&record, spec.as_deref(), &affected.discards) {
            match &mut affected.loss {
                Some(first) => first.others += 1,
                None => affected.loss = Some(loss),
            }
        }
        Ok(())
    }

    fn follower_spec(
        &self,
        affected: &mut AffectedNames,
        record: &ResourceRecord,
        own: &OwnFields,
    ) -> Result<Arc<ResourceSpec>, InvalidResource> {
        let above = affected.above(record.name.as_str(), own.above.clone());
        let own = OwnFields { above, followed: 0, edited: 0, ..own.clone() };
        let mut parents = own.plan.iter().chain(own.above.iter().map(|(name, _)| name));
        if !parents.any(|name| affected.templates.contains_key(name)) {
            return Ok(record.spec.clone());
        }
        if let Some((_, spec)) = affected.known.iter().find(|(known, _)| *known == own) {
            return Ok(spec.clone());
        }
        let spec = Arc::new(resolve(&own, &own.inherited(|it| affected.definition(self, it)))?);
        self.check_calendars(&spec)?;
        affected.known.truncate(KNOWN_MAX - 1);
        affected.known.insert(0, (own, spec.clone()));
        Ok(spec)
    }
}

impl AffectedNames {
    fn finish(&mut self) -> Result<(), Refusal> {
        self.loss.take().map_or(Ok(()), |loss| Err(Refusal::UsageLoss(loss.into())))
    }
}

fn conflict(record: &ResourceRecord, bad: &InvalidResource) -> Refusal {
    let kind = if record.name.is_template() { "template" } else { "resource" };
    let name = record.name.template_name();
    let why = format!(
        "the {kind} {name} follows this template, and would become invalid: {bad}. Change {name} first"
    );
    Refusal::FollowerConflict { follower: record.name.clone(), why }
}
