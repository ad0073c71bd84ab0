//! The steps of a put, patch or delete, which resources and templates share.

use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use ratequeue_api::{Resource, ResourcePatch};
use ratequeue_limiter::{
    Change, Condition, Edit, NamePattern, RequestId, ResourceName, ResourceSpec, ResourceView,
};
use ratequeue_raft::Group;
use serde::Deserialize;

use super::{respond, respond_in};
use crate::http::extract::{BufferedRequest, Precondition, RequestKey, ResourcePath};
use crate::http::problem::Failure;
use crate::http::{convert, money, preset_burst};
use crate::service::{Attempt, Service, budget_warnings, warnings};

/// The body of a request that takes no fields.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Empty {}

/// Builds the response for a resource or template of a group, with these warnings.
pub type Render = fn(&ResourceView, &Group, Vec<String>) -> Response;

/// Declares the query parameters of an edit. `serde(flatten)` cannot share them, because it does not
/// work with `deny_unknown_fields`.
macro_rules! edit_params {
    ($name:ident { $($(#[$doc:meta])* $field:ident),* }) => {
        #[derive(Debug, Clone, Copy, Default, Deserialize, utoipa::IntoParams)]
        #[serde(deny_unknown_fields, default)]
        #[into_params(parameter_in = Query)]
        pub struct $name {
            /// Returns the result or the error of the change, without making it.
            pub dry_run: bool,
            /// Lets the change discard the usage of limits on `spend` and of windows of a day or more,
            /// and the pauses of instances.
            pub discard_usage: bool,
            $($(#[$doc])* pub $field: bool,)*
        }
    };
}

edit_params!(EditParams {});
edit_params!(PutParams {
    /// Takes the body as the whole truth: an omitted field follows the template, or has its default.
    /// Only the plan is kept.
    replace
});
edit_params!(DeleteTemplateParams {
    /// Deletes the template even while its instances have leases.
    force
});

/// The name that a request edits, with its idempotency key and its precondition.
pub struct Target {
    name: ResourceName,
    key: RequestId,
    precondition: Precondition,
}

impl FromRequestParts<Service> for Target {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, service: &Service) -> Result<Self, Failure> {
        let ResourcePath(name) = ResourcePath::from_request_parts(parts, service).await?;
        let RequestKey(key) = RequestKey::from_request_parts(parts, service).await?;
        Ok(Self {
            name,
            key,
            precondition: Precondition::from_request_parts(parts, service).await?,
        })
    }
}

impl Target {
    /// The template of the same name.
    pub fn template(self) -> Self {
        Self { name: self.name.of_template(), ..self }
    }

    /// Tries a change with each condition until one holds. A command carries only one version, and
    /// `If-Match` may list several. An idempotency conflict also moves on, because the original request
    /// may have succeeded with a later one.
    async fn attempt<T, F: Future<Output = Attempt<T>>>(
        &self,
        change: &Change,
        discard_usage: bool,
        submit: impl Fn(Edit) -> F,
    ) -> Attempt<T> {
        let edit = Edit::new(self.key.clone(), self.name.clone(), change.clone());
        let with = |condition| submit(Edit { condition, discard_usage, ..edit.clone() });
        let mut result = with(self.precondition.first).await;
        for condition in &self.precondition.others {
            if !result.as_ref().is_err_and(|error| error.is_conflict()) {
                break;
            }
            result = with(*condition).await;
        }
        result
    }
}

/// Puts a resource, or a template with this `match`.
pub async fn put(
    service: &Service,
    target: Target,
    (pattern, body): (Option<NamePattern>, &Resource),
    params: PutParams,
    request: BufferedRequest,
    render: Render,
) -> Result<Response, Failure> {
    let change = convert::put(body, pattern, params.replace);
    let mut change = change.map_err(|failure| failure.about(target.name.template_name()))?;
    convert::note_copy(&mut change, body, &target.name);
    let (context, placement) = (request.into_context(), body.placement.as_deref());
    money::check_put(service, &target.name, change.pattern(), body, &context).await?;
    let before = service.applied_spec(&target.name);
    let submit = |edit| service.put(edit, placement, params.dry_run, &context);
    let routed = target.attempt(&change, params.discard_usage, submit).await?;
    let unusable = budget_warnings::unusable(service, &routed, |put| &put.resource).await;
    Ok(respond_in(routed, |put, group| {
        let without_cost = body.limits.iter().filter(|(_, limit)| limit.cost.is_none());
        let view = &put.resource;
        let mut warnings = warnings::of_definition(&view.spec, without_cost.map(|(name, _)| name));
        warnings.extend(preset_burst::warnings(body));
        warnings.extend(of_change(service, group, before.as_deref(), view));
        warnings.extend(unusable);
        let status = if put.created { StatusCode::CREATED } else { StatusCode::OK };
        (status, render(view, group, warnings)).into_response()
    }))
}

/// Patches a resource or a template.
pub async fn patch(
    service: &Service,
    target: Target,
    params: EditParams,
    request: BufferedRequest,
    render: Render,
) -> Result<Response, Failure> {
    let mut body: ResourcePatch = request.json_with_money()?;
    let before = if preset_burst::affects(&body) {
        service.local_spec(&target.name).await
    } else {
        service.applied_spec(&target.name)
    };
    let of_bursts = before.as_ref().map(|spec| preset_burst::resolve_patch(&mut body, spec));
    let change = convert::merge_patch(&body);
    let change = change.map_err(|failure| failure.about(target.name.template_name()))?;

    let (context, placement) = (request.into_context(), body.placement.as_deref());
    money::check_patch(service, &target.name, &body, &context).await?;
    let submit = |edit| service.patch(edit, placement, params.dry_run, &context);
    let routed = target.attempt(&change, params.discard_usage, submit).await?;
    let unusable = budget_warnings::unusable(service, &routed, |view| view).await;
    Ok(respond_in(routed, |view, group| {
        // A patch that sets `kind` defines the limit; one that sets only a quota does not.
        let without_cost = body.limits.iter().filter_map(|(name, limit)| {
            let limit = limit.as_ref()?;
            let is_default = limit.cost.as_ref().map_or(limit.kind.is_some(), Option::is_none);
            is_default.then_some(name)
        });
        let mut warnings = warnings::of_definition(&view.spec, without_cost);
        if let Change::Patch { patch, .. } = &change {
            warnings.extend(warnings::unscaled_bursts(&view.spec, patch));
        }
        warnings.extend(of_bursts.unwrap_or_default());
        warnings.extend(of_change(service, group, before.as_deref(), &view));
        warnings.extend(unusable);
        render(&view, group, warnings)
    }))
}

/// The warnings that puts and patches share.
fn of_change(
    service: &Service,
    group: &Group,
    before: Option<&ResourceSpec>,
    after: &ResourceView,
) -> Vec<String> {
    let mut warnings = warnings::short_windows(&after.spec, group.distance_margin_ms());
    warnings.extend(budget_warnings::ineligible_cap(after));
    warnings.extend(service.unaware_regions(before, &after.spec));
    warnings
}

/// Deletes a resource or a template.
pub async fn delete(
    service: &Service,
    target: Target,
    params: DeleteTemplateParams,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let Empty {} = request.json()?;
    if target.precondition.first == Condition::Absent {
        return Err(Failure::bad_request("If-None-Match is not valid for DELETE; use If-Match."));
    }
    let (context, change) = (request.into_context(), Change::Delete { force: params.force });
    let submit = |edit| service.delete(edit, params.dry_run, &context);
    let routed = target.attempt(&change, params.discard_usage, submit).await?;
    Ok(respond(routed, |(), _| StatusCode::NO_CONTENT.into_response()))
}
