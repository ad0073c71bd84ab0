//! Decides whether an edit may take effect, and computes its result, without changing anything.
//!
//! The same code serves the log entry of an edit and a dry run. [`State::review`] handles the edited
//! name. An edit of a template also affects instances and followers, which
//! [`State::continue_review`] examines in pieces: none may become invalid, or lose lasting usage.
//!
//! A log entry examines only a few names. If there are more, it is rejected as unreviewed. The node
//! then examines them outside the log, and proposes the edit again with [`Review::edits`]. That entry
//! examines only the definitions that have been edited since.

mod affected_names;
mod loss;
mod plan;
mod scope;
mod templates;

use std::sync::Arc;

use crate::caps;
use crate::model::condition::Condition;
use crate::model::definition::{Definition, Entries};
use crate::model::edit::{Change, Edit, Omitted};
use crate::model::hash::stored_of;
use crate::model::name::{NamePattern, ResourceName};
use crate::model::numbers::Bounds;
use crate::model::outcome::{Refusal, ResourceView};
use crate::model::patch::Patch;
use crate::model::spec::{InvalidResource, ResourceSpec};
use crate::state::State;
use crate::state::resource::ResourceRecord;
use crate::state::templates::OwnFields;

pub(crate) use affected_names::{AffectedNames, EditedTemplate};
use loss::DiscardPolicy;

/// The review of an edit. The edited name has been checked, but the other affected names may remain.
#[derive(Debug)]
pub struct Review {
    /// The number of the group's edits when the review began.
    pub edits: u64,
    /// The definition after a put or patch.
    pub result: Option<ResourceView>,
    /// True if the name gets its first definition.
    pub creates: bool,
    /// The own fields after a put or patch, unless they stay as they are.
    pub(crate) own: Option<OwnFields>,
    /// For a template: the names that the edit affects.
    pub(crate) affected: Option<AffectedNames>,
}

impl State {
    /// Checks an edit against the definition and the usage of its own name.
    ///
    /// # Errors
    /// The refusal that the edit would get.
    pub fn review(&self, edit: &Edit) -> Result<Review, Refusal> {
        let found = self.find_current(&edit.resource).map(|(_, record)| record);
        let found = found.as_deref();
        let pattern = edit.change.pattern().or(found.and_then(ResourceRecord::pattern));
        let above = match (edit.resource.is_template(), pattern) {
            (true, None) => None,
            (_, pattern) => self.template_above(&edit.resource, pattern).map(|it| &*it.record),
        };
        let discards = DiscardPolicy::of(edit);
        check_precondition(edit, found, above)?;
        if let Change::Put { pattern, .. } = &edit.change {
            let id = found.and_then(|_| self.find_resource(&edit.resource));
            self.check_pattern(id, &edit.resource, pattern.as_ref())?;
        }

        let mut review = match found.filter(|_| matches!(edit.change, Change::Delete { .. })) {
            Some(record) => self.review_delete(edit, record, above, &discards)?,
            None => self.review_definition(edit, found, above, pattern, &discards)?,
        };
        if edit.resource.is_template() && (review.own.is_some() || review.result.is_none()) {
            self.check_template_changes()?;
            review.affected = Some(self.affected_names(edit, pattern, &review, discards)?);
        }
        Ok(review)
    }

    fn review_delete(
        &self,
        edit: &Edit,
        record: &ResourceRecord,
        above: Option<&ResourceRecord>,
        discards: &DiscardPolicy,
    ) -> Result<Review, Refusal> {
        edit.check_scope(&record.spec, above.map_or(&Arc::default(), |it| &it.spec))?;
        let is_forced = edit.change == Change::Delete { force: true };
        if above.is_none() && !is_forced && record.pattern().is_some_and(|it| self.is_in_use(it)) {
            return Err(Refusal::TemplateInUse);
        }
        if let Some(above) = above.filter(|_| !edit.resource.is_template()) {
            let after = record.instance().is_none().then_some(&*above.spec);
            self.check_loss(record, after, discards)?;
        }
        let edits = self.records.meta.edits.last;
        Ok(Review { edits, result: None, creates: false, own: None, affected: None })
    }

    fn review_definition(
        &self,
        edit: &Edit,
        found: Option<&ResourceRecord>,
        above: Option<&ResourceRecord>,
        pattern: Option<&NamePattern>,
        discards: &DiscardPolicy,
    ) -> Result<Review, Refusal> {
        let (own, spec) = self.edited(edit, found, above)?;
        edit.check_scope(found.or(above).map_or(&Arc::default(), |it| &it.spec), &spec)?;
        self.check_calendars(&spec).map_err(Refusal::InvalidResource)?;
        if let Some(record) = found {
            self.check_loss(record, Some(&spec), discards)?;
        }

        let defined = found.filter(|record| record.instance().is_none());
        let is_same = defined.is_some_and(|record| {
            let plan = record.own().and_then(|own| own.plan.as_ref());
            (&*record.spec, plan) == (&spec, own.plan.as_ref())
                && record.definition().paths() == own.definition.paths()
        });
        let result = match defined.filter(|_| is_same) {
            Some(record) => record.view(self.now()),
            None => ResourceView {
                name: edit.resource.clone(),
                spec: Arc::new(spec),
                version: self.next_version(&edit.resource, defined, &own),
                effective_index: 0,
                paused: found.and_then(|record| record.paused(self.now())),
                template: None,
                pattern: pattern.cloned(),
                lineage: Some(own.lineage()),
            },
        };
        let (edits, creates) = (self.records.meta.edits.last, defined.is_none());
        let own = (!is_same).then_some(own);
        Ok(Review { edits, result: Some(result), creates, own, affected: None })
    }

    /// The own fields and the spec after a put or patch.
    fn edited(
        &self,
        edit: &Edit,
        found: Option<&ResourceRecord>,
        above: Option<&ResourceRecord>,
    ) -> Result<(OwnFields, ResourceSpec), Refusal> {
        let (Change::Put { plan, .. } | Change::Patch { plan, .. }) = &edit.change else {
            return Err(Refusal::ResourceNotFound);
        };
        let plan = match plan {
            Patch::Keep => found.and_then(|record| record.own()?.plan.clone()),
            Patch::Reset => None,
            Patch::Set(plan) => Some(self.check_plan(edit, plan, above).map(|()| plan.clone())?),
        };
        let mut own = OwnFields {
            above: above.and_then(ResourceRecord::as_above),
            plan,
            ..OwnFields::default()
        };
        let inherited = own.inherited(|template| self.full_definition(template));
        let has_parent = own.above.is_some() || own.plan.is_some();

        let before = match found {
            Some(record) if record.own().is_some() => record.definition(),
            Some(record) => {
                Arc::new(Arc::unwrap_or_clone(record.definition()).unset_empty_lists(&inherited))
            }
            None => Arc::default(),
        };
        let definition = match &edit.change {
            Change::Put { definition, omitted: Omitted::Kept, .. }
                if !has_parent && definition.limits == Entries::default() =>
            {
                return Err(invalid("limits", format!("must have {} limits", Bounds::LIMITS)));
            }
            Change::Put { definition, omitted: Omitted::Kept, .. } => definition.put_over(&before),
            Change::Put { definition, omitted: Omitted::Read(export), .. } => {
                let own = definition.put_back(export, has_parent.then_some(&*inherited));
                own.map_err(Refusal::InvalidResource)?
            }
            Change::Put { definition, .. } => definition.clone(),
            Change::Patch { follow, .. } if !follow.is_empty() && !has_parent => {
                return Err(invalid("follow", "needs a template or a plan to follow"));
            }
            Change::Patch { follow, patch, added, .. } => {
                let patch =
                    found.or(above).map_or(patch.clone(), |it| it.spec.keeping_bounds(patch));
                before
                    .patched(follow, &patch, added, &inherited)
                    .map_err(Refusal::InvalidResource)?
            }
            Change::Delete { .. } => Definition::default(),
        };
        own.definition = Arc::new(definition);
        let spec = resolve(&own, &inherited).map_err(|bad| self.explain(bad, &own))?;
        if let Some(ResourceRecord { spec: before, .. }) = found {
            let is_put = matches!(edit.change, Change::Put { .. });
            if is_put {
                before.check_bounds(&spec)
            } else {
                own.definition.check_pace(before, &spec)
            }
            .map_err(Refusal::InvalidResource)?;
        }
        self.check_joining(edit, &own, found, above, &spec)?;
        Ok((own, spec))
    }

    /// Adds the source of an invalid field to its error, if the field is inherited.
    fn explain(&self, mut bad: InvalidResource, own: &OwnFields) -> Refusal {
        let field = bad.field.split('.').next().unwrap_or_default();
        let sets = |definition: &Definition| {
            definition.paths().iter().any(|path| path.split('.').next() == Some(field))
        };
        let mut templates = own.plan.iter().chain(own.above.iter().map(|(name, _)| name));
        if let Some(template) = templates.find(|name| sets(&self.full_definition(name)))
            && !sets(&own.definition)
        {
            let template = template.template_name();
            bad.allowed += &format!(
                ". Give {field} a value, which may be empty: it now follows the template {template}"
            );
        }
        Refusal::InvalidResource(bad)
    }

    fn next_version(
        &self,
        name: &ResourceName,
        defined: Option<&ResourceRecord>,
        own: &OwnFields,
    ) -> u64 {
        if name.is_template() || own.above.is_some() {
            return self.highest_version() + 1;
        }
        defined.map_or(self.records.meta.edits.deleted_version, |record| record.version) + 1
    }

    /// The highest version that any definition has had. O(resources) until the group's first edit.
    pub(crate) fn highest_version(&self) -> u64 {
        let edits = self.records.meta.edits;
        if edits.last > 0 {
            return edits.version;
        }
        self.records.resources.iter().map(|(_, record)| record.version).max().unwrap_or(0)
    }
}

/// An instance may be evicted at any time. So a put that only creates treats it as absent, and a
/// patch treats it as present.
fn check_precondition(
    edit: &Edit,
    found: Option<&ResourceRecord>,
    above: Option<&ResourceRecord>,
) -> Result<(), Refusal> {
    let record = match &edit.change {
        Change::Put { .. } if edit.condition == Condition::Absent => {
            found.filter(|record| record.instance().is_none())
        }
        Change::Put { .. } => found,
        Change::Patch { .. } => Some(found.or(above).ok_or(Refusal::ResourceNotFound)?),
        Change::Delete { .. } => Some(found.ok_or(Refusal::ResourceNotFound)?),
    };
    edit.condition.check(record.map(|record| record.version))
}

/// Resolves own fields, and checks that they fit their record.
fn resolve(own: &OwnFields, inherited: &Definition) -> Result<ResourceSpec, InvalidResource> {
    let full = own.definition.inheriting(inherited);
    let spec = full.resolve()?;
    let own_bytes = stored_of(&*own.definition).bytes as usize;
    if own_bytes.max(stored_of(&full).bytes as usize) > caps::DEFINITION_BYTES_MAX {
        return Err(InvalidResource::new("lanes", "has too many settings, counting removed ones"));
    }
    if spec.feedback.adaptive {
        let counters = spec.limits.len() * caps::ADAPTIVE_LIMIT_BYTES;
        if stored_of(&spec).bytes as usize + own_bytes + counters > caps::RESOURCE_BYTES_MAX {
            let reason = "has too many settings for a resource with this many adaptive limits";
            return Err(InvalidResource::new("lanes", reason));
        }
    }
    Ok(spec)
}

fn invalid(field: &str, allowed: impl Into<String>) -> Refusal {
    Refusal::InvalidResource(InvalidResource::new(field, allowed))
}
