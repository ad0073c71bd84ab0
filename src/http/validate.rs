//! Validates definitions without a node, for `resource apply --dry-run`. The handlers use the same
//! conversions, so both reach the same verdict.

use ratequeue_api::{Problem, ResourceConfig, ResourceDetail, TemplateConfig};
use ratequeue_limiter::{
    Command, Condition, NamePattern, PutResource, RequestId, ResourceName, ResourceSpec,
};

use super::convert;
use super::problem::Failure;
use crate::service::copies;

/// Fields of a response that are not settings. They are ignored in a definition.
pub const READ_ONLY: [&str; 7] =
    ["name", "version", "effective_index", "paused", "warnings", "template", "instances"];

/// Validates a resource, and returns the feature level that it needs.
///
/// # Errors
/// The problem that a node would respond with.
pub fn resource(name: &str, config: &ResourceConfig) -> Result<u32, Box<Problem>> {
    level(|request| put(request, ResourceName::new(name).map_err(bad_request)?, None, config))
}

/// Validates a template, and returns the feature level that it needs.
///
/// # Errors
/// The problem that a node would respond with.
pub fn template(name: &str, config: &TemplateConfig) -> Result<u32, Box<Problem>> {
    let (pattern, config) = config.clone().into_parts();
    level(|request| {
        let name = ResourceName::new(name).map_err(bad_request)?.of_template();
        put(request, name, Some(convert::template_pattern(&pattern)?), &config)
    })
}

/// Validates a definition against the placement that it gets.
///
/// # Errors
/// The problem that a node would respond with.
pub fn placed(config: &ResourceConfig, placement: &str) -> Result<(), Box<Problem>> {
    if config.regional_copies != Some(true) {
        return Ok(());
    }
    copies::check_placement(placement).map_err(|refusal| problem(refusal.into()))
}

/// Returns the settings that a node would report for a definition, with all defaults filled in, or
/// `None` if the definition is invalid.
pub fn normalized(config: &ResourceConfig) -> Option<ResourceDetail> {
    spec(config).as_ref().map(convert::settings)
}

/// Returns a definition as a node would store it, or `None` if it is invalid.
pub fn spec(config: &ResourceConfig) -> Option<ResourceSpec> {
    convert::existing_spec(config).ok()
}

fn put(
    request: RequestId,
    resource: ResourceName,
    pattern: Option<NamePattern>,
    config: &ResourceConfig,
) -> Result<Command, Failure> {
    let (spec, condition) = (convert::resource_spec(config)?, Condition::Any);
    Ok(Command::PutResource(PutResource { request, resource, spec, condition, pattern }))
}

fn level(command: impl FnOnce(RequestId) -> Result<Command, Failure>) -> Result<u32, Box<Problem>> {
    let command = RequestId::new("validate").map_err(bad_request).and_then(command);
    command.map(|command| command.level()).map_err(problem)
}

fn problem(failure: Failure) -> Box<Problem> {
    Box::new(Problem { request_id: None, ..failure.into_problem(String::new()) })
}

fn bad_request(why: impl std::fmt::Display) -> Failure {
    Failure::bad_request(format!("{why}."))
}
