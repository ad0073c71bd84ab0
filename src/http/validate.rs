//! Resolves definitions without a node, for the command line. The handlers use the same conversions.

use ratequeue_api::{Problem, Resource, ResourceView};
use ratequeue_limiter::{Change, Definition, InvalidResource, Omitted, Refusal, ResourceSpec};

use super::convert;
use super::problem::Failure;

/// Fields of a response that are not settings. They are ignored in a definition.
pub const READ_ONLY: [&str; 8] = [
    "name",
    "version",
    "effective_index",
    "paused",
    "warnings",
    "template",
    "follows",
    "instances",
];

/// Returns a definition as a node would store it, or `None` if it is invalid.
pub fn spec(config: &Resource) -> Option<ResourceSpec> {
    convert::existing_spec(config).ok()
}

/// Returns the settings and the own fields that a put with `replace` would give a name. `parents` are
/// the definitions that it inherits from, the closest first.
///
/// # Errors
/// The problem that a node would respond with.
pub fn resolved(config: &Resource, parents: &[Definition]) -> Result<ResourceView, Box<Problem>> {
    let Change::Put { definition, omitted, .. } =
        convert::put(config, None, true).map_err(problem)?
    else {
        return Err(problem(Failure::bad_request("The request is not a put.")));
    };
    let inherited = inherited(parents);
    let invalid = |bad| problem(Refusal::InvalidResource(bad).into());
    let own = match omitted {
        Omitted::Read(export) => {
            let inherited = Some(&inherited).filter(|_| !parents.is_empty());
            definition.put_back(&export, inherited).map_err(invalid)?
        }
        Omitted::Kept | Omitted::Inherited => definition.clone(),
    };
    let spec = own.inheriting(&inherited).resolve().map_err(invalid)?;
    let mut view = convert::settings(&spec);
    view.own = definition.paths();
    Ok(view)
}

/// Returns the spec of a name with these own fields and `parents`.
///
/// # Errors
/// The result is invalid.
pub fn inheriting(
    own: &Definition,
    parents: &[Definition],
) -> Result<ResourceSpec, InvalidResource> {
    own.inheriting(&inherited(parents)).resolve()
}

fn inherited(parents: &[Definition]) -> Definition {
    parents.iter().rfold(Definition::default(), |below, it| it.inheriting(&below))
}

fn problem(failure: Failure) -> Box<Problem> {
    let mut problem = failure.into_problem(String::new());
    problem.request_id = None;
    Box::new(problem)
}
