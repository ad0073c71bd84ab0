//! Validates definitions without a node, for `resource apply --dry-run`. The handlers use the same
//! conversions, so both reach the same verdict.

use ratequeue_api::{Problem, ResourceConfig};
use ratequeue_limiter::{Command, Condition, PutResource, RequestId, ResourceName};

use super::convert;
use super::problem::Failure;

/// Fields of a response that are not settings. They are ignored in a definition.
pub const READ_ONLY: [&str; 7] =
    ["name", "version", "effective_index", "paused", "warnings", "template", "instances"];

/// Validates a resource, and returns the feature level that it needs.
///
/// # Errors
/// The problem that a node would respond with.
pub fn resource(name: &str, config: &ResourceConfig) -> Result<u32, Box<Problem>> {
    level(|request| {
        let resource = ResourceName::new(name).map_err(bad_request)?;
        let spec = convert::resource_spec(config)?;
        Ok(Command::PutResource(PutResource { request, resource, spec, condition: Condition::Any }))
    })
}

fn level(command: impl FnOnce(RequestId) -> Result<Command, Failure>) -> Result<u32, Box<Problem>> {
    let command = RequestId::new("validate").map_err(bad_request).and_then(command);
    command.map(|command| command.level()).map_err(|failure| {
        Box::new(Problem { request_id: None, ..failure.into_problem(String::new()) })
    })
}

fn bad_request(why: impl std::fmt::Display) -> Failure {
    Failure::bad_request(format!("{why}."))
}
