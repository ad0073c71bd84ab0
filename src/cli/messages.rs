//! Converts client errors to exit codes and messages for the command line.

use ratequeue_api::client::ClientError;
use ratequeue_api::{ErrorCode, Problem};

use super::duration;
use super::output::printable;
use crate::exit::{Exit, Failed};

/// Builds the error that a node would respond with.
pub fn rejection(problem: Problem) -> ClientError {
    ClientError::Problem(Box::new(problem))
}

pub fn failed(error: ClientError) -> Failed {
    let (exit, text) = match &error {
        ClientError::Configuration(_) => (Exit::Usage, error.to_string()),
        ClientError::WaitOver(_) => (Exit::WaitRanOut, error.to_string()),
        ClientError::Unavailable(failure) if failure.why().contains("Connection refused") => {
            let advice = "Start a node with `ratequeue dev`, or set --url or RATEQUEUE_URL";
            (Exit::Unavailable, format!("{error}. {advice}"))
        }
        ClientError::Unavailable(_) | ClientError::Foreign(..) => {
            (Exit::Unavailable, error.to_string())
        }
        ClientError::Problem(problem) => (exit(problem), text(problem)),
    };
    Failed::new(exit, text)
}

/// Like [`failed`], for an acquire that was allowed to wait. Returns `None` unless the resource
/// rejected it early.
pub fn failed_fast(error: &ClientError) -> Option<Failed> {
    let ClientError::Problem(problem) = error else { return None };
    (is_blocked(problem) && problem.budget.is_none()).then(|| {
        let (what, retry) = (blocked(problem), retry(problem));
        let text = format!("{what} It cannot be granted within the wait.{retry}");
        Failed::new(exit(problem), printable(&text))
    })
}

fn is_blocked(problem: &Problem) -> bool {
    matches!(problem.code, ErrorCode::LimitExceeded | ErrorCode::Paused)
}

/// Names the cause of a 429. The server's detail explains `wait_ms`, which is --wait here.
fn blocked(problem: &Problem) -> String {
    let violated = problem.violated.as_deref().filter(|_| problem.code == ErrorCode::LimitExceeded);
    let cause = match (violated, &problem.budget) {
        (Some(limits), Some(budget)) => {
            format!(": blocked by {} of the budget {budget}", limits.join(", "))
        }
        (None, Some(budget)) => format!(": blocked by the budget {budget}"),
        (Some(limits), None) => format!(": blocked by {}", limits.join(", ")),
        (None, None) => String::new(),
    };
    format!("{} ({}){cause}.", problem.title, problem.code_name())
}

fn retry(problem: &Problem) -> String {
    let delay = problem.retry_after_ms.map(duration::rough);
    delay.map(|delay| format!(" Retry in about {delay}.")).unwrap_or_default()
}

fn exit(problem: &Problem) -> Exit {
    use ErrorCode::{
        Forbidden, LimitExceeded, Paused, QueueFull, TooManyRequests, Unauthenticated, Unknown,
        WaitTimeout,
    };

    if matches!(problem.code, Unauthenticated | Forbidden) {
        return Exit::NotAllowed;
    }
    // An unknown 429 also means "not now".
    let is_temporary =
        matches!(problem.code, WaitTimeout | LimitExceeded | QueueFull | Paused | TooManyRequests)
            || (problem.code == Unknown && problem.status == 429);
    if is_temporary { Exit::WaitRanOut } else { Exit::Refused }
}

fn text(problem: &Problem) -> String {
    // The title "Malformed request" would blame a request that the user did not write.
    let what = if problem.code == ErrorCode::BadRequest {
        format!("rejected ({}): {}", problem.code.as_str(), problem.detail)
    } else if problem.code == ErrorCode::LimitExceeded && problem.budget.is_some() {
        blocked(problem) + &retry(problem)
    } else if is_blocked(problem) {
        blocked(problem)
    } else if problem.code == ErrorCode::Unauthenticated
        && let Some(rest) = problem.detail.strip_prefix(&format!("{}. ", problem.title))
    {
        format!("{} ({}): {rest}", problem.title, problem.code_name())
    } else {
        problem.to_string()
    };
    let what = printable(&what);
    match advice(problem) {
        Some(advice) => format!("{what} {advice}"),
        None => what,
    }
}

/// Suggests a command or flag.
fn advice(problem: &Problem) -> Option<&'static str> {
    use ErrorCode::{LeaseNotFound, ResourceNotFound, Unauthenticated};

    let code = problem.code;
    let field = problem.field.as_deref().unwrap_or_default();
    if problem.budget.is_some() && field == "lane" {
        Some("Pass the tenant with --lane.")
    } else if problem.budget.is_some() && field.starts_with("metadata.") {
        Some("Pass the value with --metadata KEY=VALUE.")
    } else if problem.budget.is_some() {
        let exists = field == "regional_copies";
        (code == ResourceNotFound && !exists).then_some(
            "Create the budget with `ratequeue template create` or `ratequeue resource create`.",
        )
    } else if code == ResourceNotFound {
        Some(
            "Run `ratequeue resource list` to see all resources, or `ratequeue resource create` to add one.",
        )
    } else if code == ErrorCode::TemplateNotFound {
        Some("Run `ratequeue template list` to see all templates.")
    } else if code == ErrorCode::TemplateInUse {
        Some("Use --force to delete it anyway.")
    } else if code == LeaseNotFound {
        Some("Run `ratequeue lease list RESOURCE` to see its leases.")
    } else if is_blocked(problem) {
        Some("Use --wait with a time above zero, such as 30s, to wait in the queue.")
    } else if code == Unauthenticated {
        Some("Pass a valid key with --api-key or RATEQUEUE_API_KEY.")
    } else {
        None
    }
}
