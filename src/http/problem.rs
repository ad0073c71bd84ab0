//! Maps every error to an `application/problem+json` response.

use std::sync::Arc;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use ratequeue_api::error::EARMARK;
use ratequeue_api::{ErrorCode, Problem};
use ratequeue_limiter::caps::EARMARK_RETRY_MS;
use ratequeue_limiter::{
    Blocked, BudgetFault, BudgetRefusal, ClaimView, LeaseState, OutOfBounds, PauseCause, Quotas,
    Refusal, ResourceName, SPEND,
};
use ratequeue_raft::{ChangeError, Group, NodeId, SubmitError};

use super::convert;
use super::loss;
use super::response::{DecidedBy, log_index};
use crate::auth::NotAdmitted;
use crate::cluster::Refused;
use crate::document::amounts;
use crate::node::EVENT_STREAMS_MAX;
use crate::node::overload::Shed;
use crate::node::peer_calls::Verdict;
use crate::node::slow_reads::{NotRead, READS_MAX};
use crate::service::{Cause, Denied, ServiceError};

const IS_TEMPLATE: &str = " A template has that name: use /v1/templates or the `ratequeue template` \
    commands for it, or name one of its instances.";

/// The parts of a release that a client may drop in order to end its lease.
const REPORT_PARTS: [&str; 6] =
    ["billed", "observed", "estimated_part", "spend", "estimated_spend", "paid"];

/// The retry delay that a busy node suggests.
const BUSY_RETRY_MS: u64 = 1_000;

/// An error response. [`render`] writes its body once the request id is known.
#[derive(Debug, Clone)]
pub struct Failure {
    problem: Box<Problem>,
    /// The log index of the rejection, if any.
    index: Option<u64>,
    /// The group that rejected the request, if any.
    pub group: Option<Group>,
    /// The request was relayed to a region that does not own the resource.
    is_wrong_region: bool,
    /// The connection closes after the response.
    closes: bool,
    /// The remaining quota of a rejected acquire.
    pub quotas: Option<Arc<Quotas>>,
}

impl Failure {
    pub fn new(code: ErrorCode, detail: impl Into<String>) -> Self {
        Problem::new(code, detail).into()
    }

    pub fn status(&self) -> u16 {
        self.problem.status
    }

    pub fn unknown_outcome() -> Self {
        SubmitError::UnknownOutcome.into()
    }

    fn paused(what: &str, retry_after_ms: u64) -> Self {
        let detail = format!("{what} {}", retry_hint(retry_after_ms));
        Self::new(ErrorCode::Paused, detail).retry_after(retry_after_ms)
    }

    pub fn into_problem(self, request_id: String) -> Problem {
        let mut problem = *self.problem;
        problem.request_id = Some(request_id);
        problem
    }

    pub fn code(&self) -> ErrorCode {
        self.problem.code
    }

    pub fn bad_request(detail: impl Into<String>) -> Self {
        let failure = Self::new(ErrorCode::BadRequest, detail);
        // Each check of a report, also one in the log, begins its message with the part at fault.
        let first = failure.problem.detail.split([' ', ':', '.']).next();
        match REPORT_PARTS.into_iter().find(|part| first == Some(part)) {
            Some(part) => failure.in_field(part),
            None => failure,
        }
    }

    pub fn about(mut self, resource: &str) -> Self {
        self.problem.resource = Some(resource.to_owned());
        self
    }

    /// Names the field that is at fault.
    fn in_field(mut self, field: &str) -> Self {
        self.problem.field = Some(field.to_owned());
        self
    }

    /// Adds the fields that describe a refusal to a program.
    fn describing(mut self, refusal: &Refusal) -> Self {
        let problem = &mut *self.problem;
        if let Refusal::LoadExceedsCapacity { limit, cost, capacity } = refusal {
            (problem.limit, problem.cost) = (Some(limit.to_string()), Some(*cost));
            problem.capacity = Some(*capacity);
        } else if let Refusal::UsageLoss(loss) = refusal {
            problem.affected = Some(loss.resource.to_string());
        } else if let Refusal::FollowerConflict { follower, .. } = refusal {
            problem.affected = Some(follower.template_name().to_owned());
        } else if let Refusal::InvalidResource(bad) = refusal {
            return self.in_field(&bad.field);
        } else if let Refusal::DimensionNeeded { .. }
        | Refusal::Unpriced(_)
        | Refusal::Uncounted(_) = refusal
        {
            return self.in_field("load");
        }
        self
    }

    pub fn lease_not_found() -> Self {
        let detail = "No lease has this id, or it ended more than a minute ago and was evicted.";
        Self::new(ErrorCode::LeaseNotFound, detail)
    }

    pub fn shutting_down() -> Self {
        let detail = "This node is stopping. A waiter keeps its position for 15 s: retry with the same \
    Idempotency-Key.";
        Self::new(ErrorCode::ShuttingDown, detail)
    }

    fn unhealthy(why: &str) -> Self {
        Self::new(ErrorCode::NoQuorum, format!("This node is unhealthy: {why}. Use another node."))
    }

    pub fn too_many_connections() -> Self {
        let detail = "This node has reached its connection limit, and every connection is busy. The \
    request had no effect: retry shortly or at another node.";
        Self::busy(detail)
    }

    pub fn too_many_calls() -> Self {
        let detail = "This node has reached its limit of concurrent requests. The request had no \
    effect: retry shortly or at another node.";
        Self::busy(detail)
    }

    /// Builds the 429 for an acquire that was not admitted in time. Its connection closes, because a node can
    /// leave only a new connection unread.
    pub fn shed(Shed { retry_after }: Shed) -> Self {
        let detail = "This node is overloaded, and the acquire's turn did not come in time. The request \
    had no effect: retry after retry_after_ms.";
        let retry_after_ms = u64::try_from(retry_after.as_millis()).unwrap_or(BUSY_RETRY_MS);
        Self { closes: true, ..Self::busy(detail).retry_after(retry_after_ms) }
    }

    pub fn retry_after(mut self, ms: u64) -> Self {
        self.problem.retry_after_ms = Some(ms);
        self
    }

    /// Builds a 429 for a temporary overload.
    pub fn busy(detail: impl Into<String>) -> Self {
        Self::new(ErrorCode::TooManyRequests, detail).retry_after(BUSY_RETRY_MS)
    }

    fn too_many_streams() -> Self {
        let detail = format!(
            "This node has reached its limit of {EVENT_STREAMS_MAX} event streams. Close \
    some, or use another node."
        );
        Self::busy(detail)
    }

    fn blocked(code: ErrorCode, what: &str, blocked: &Blocked) -> Self {
        let violated = convert::violated(blocked);
        let why = match blocked.pause {
            Some(PauseCause::Manual) => " The resource is paused.",
            Some(PauseCause::Throttled) => " The resource is paused after a 429 from the provider.",
            None if !blocked.ceilings.is_empty() => " Its lane has reached its max.",
            None if blocked.is_behind_deferred => " A late grant waits to be charged again first.",
            None if blocked.is_reserved => " What is left is reserved for other lanes.",
            None => "",
        };
        let detail = format!(
            "{what}{why} Blocked by: {}. {}",
            violated.join(", "),
            retry_hint(blocked.retry_after_ms)
        );
        let mut failure = Self::new(code, detail);
        failure.problem.violated = Some(violated);
        failure.problem.retry_after_ms = Some(blocked.retry_after_ms);
        failure
    }

    /// Classifies the error for a node that relayed the request.
    fn verdict(&self) -> Verdict {
        let code = self.code();
        match self.status() {
            _ if self.is_wrong_region => Verdict::WrongRegion,
            // The resource is here, even if its budget is missing.
            _ if self.problem.budget.is_some() => Verdict::Refused,
            _ if code == ErrorCode::ResourceNotFound => Verdict::NotFound,
            _ if code == ErrorCode::TemplateNotFound => Verdict::NotFound,
            503 => Verdict::Unavailable { no_effect: code.no_effect() },
            507 => Verdict::StorageFull,
            _ => Verdict::Refused,
        }
    }

    fn with_state(code: ErrorCode, state: LeaseState, detail: &str) -> Self {
        let mut failure = Self::new(code, detail);
        failure.problem.state = Some(convert::lease_state(state));
        failure
    }
}

const TOO_MANY_RESOURCES: &str =
    "This group has reached its maximum number of resources. Delete some.";
const TOO_MANY_SECRETS: &str = "The key has the maximum number of previous secrets. Wait until one expires, or \
    rotate it with overlap_ms 0, which invalidates them all.";
const LAST_ADMINISTRATOR: &str = "This is the last valid API key with the cluster scope. Create another one first \
    (`ratequeue key create NAME --admin`), then revoke this one.";
const TOO_MANY_LEASES: &str = "This group has reached its maximum number of leases. Release some.";
const DIMENSION_HINT: &str = "Correct the load, or set the limit's \"cost\" to \"load\" to count \
    all dimensions, or to \"one\" to count requests.";
const COST_HINT: &str = "If this limit should count requests, set its \"cost\" to \"one\".";
const NOT_NOW: &str = "The lease cannot be granted now, and wait_ms is 0.";
const NOT_IN_TIME: &str = "The lease cannot be granted within its wait, so it was not queued.";
const PAUSED: &str = "The resource is paused and wait_ms is 0.";
const PAUSED_TOO_LONG: &str = "The resource is paused for longer than the request may wait.";
const QUEUE_FULL: &str = "The lease cannot be granted now, and the queue is full.";
const WAITED: &str = "The wait timed out before the lease could be granted.";
const LEASE_OF_BEFORE: &str = "This lease no longer exists. It ended, or it was acquired after the backup from \
    which the cluster was restored. Stop its work and acquire again.";
const MOVED: &str = "The resource was deleted during the change. The request had no effect: retry.";
const TEMPLATE_IN_USE: &str = "Instances of the template have leases. Wait until they have ended, or \
    end them by deleting with force=true.";
const DELETED: &str = "The resource was deleted while the lease waited.";

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        Self {
            problem: Box::new(problem),
            index: None,
            group: None,
            is_wrong_region: false,
            closes: false,
            quotas: None,
        }
    }
}

impl From<OutOfBounds> for Failure {
    fn from(bad: OutOfBounds) -> Self {
        Self::bad_request(format!("{bad}."))
    }
}

impl From<Refusal> for Failure {
    #[expect(clippy::too_many_lines, reason = "one arm for each refusal")]
    fn from(refusal: Refusal) -> Self {
        let text = format!("{refusal}.");
        let failure = match &refusal {
            Refusal::ResourceNotFound => {
                Self::new(ErrorCode::ResourceNotFound, "No resource has this name.")
            }
            Refusal::InvalidResource(_) => Self::new(ErrorCode::InvalidResource, text),
            Refusal::VersionConflict { version: Some(version) } => Self::new(
                ErrorCode::VersionConflict,
                format!("The resource exists with version {version}."),
            ),
            Refusal::VersionConflict { version: None } => {
                Self::new(ErrorCode::VersionConflict, "The resource does not exist.")
            }
            Refusal::TooManyResources => Self::new(ErrorCode::TooManyRequests, TOO_MANY_RESOURCES),
            Refusal::TooManyLeases => Self::new(ErrorCode::TooManyRequests, TOO_MANY_LEASES),
            Refusal::LimitExceeded(blocked) => {
                Self::blocked(ErrorCode::LimitExceeded, NOT_NOW, blocked)
            }
            Refusal::Paused { retry_after_ms } => Self::paused(PAUSED, *retry_after_ms),
            Refusal::QueueFull(blocked) => Self::blocked(ErrorCode::QueueFull, QUEUE_FULL, blocked),
            Refusal::WaitTimeout(blocked) => Self::blocked(ErrorCode::WaitTimeout, WAITED, blocked),
            Refusal::LoadExceedsCapacity { limit, .. } if limit.as_str() == SPEND => {
                Self::new(ErrorCode::LoadExceedsCapacity, text)
            }
            Refusal::LoadExceedsCapacity { .. } => {
                Self::new(ErrorCode::LoadExceedsCapacity, format!("{text} {COST_HINT}"))
            }
            Refusal::DimensionNeeded { .. } | Refusal::Malformed(_) | Refusal::Unpriced(_) => {
                Self::bad_request(text)
            }
            Refusal::Uncounted(_) => Self::bad_request(format!("{text} {DIMENSION_HINT}")),
            Refusal::Internal(_) => {
                tracing::error!("{refusal}");
                Self::new(
                    ErrorCode::UnknownOutcome,
                    format!("Internal error: {text} Please report this bug."),
                )
            }
            Refusal::IdempotencyConflict => Self::new(
                ErrorCode::IdempotencyConflict,
                "This Idempotency-Key was used for another request. Use a new key for each new request.",
            ),
            Refusal::LeaseNotFound => Self::lease_not_found(),
            Refusal::LeaseExpired => Self::with_state(
                ErrorCode::LeaseExpired,
                LeaseState::Expired,
                "The lease expired before it was released or extended. Stop the work that relies on it.",
            ),
            Refusal::LeaseNotHeld(state) => {
                Self::with_state(ErrorCode::LeaseNotHeld, *state, "The lease is not held.")
            }
            Refusal::LeaseNotWaiting(state) => {
                let detail = match state == &LeaseState::Held {
                    true => "This lease has been granted, so it was not cancelled.",
                    false => "This lease has already ended.",
                };
                Self::with_state(ErrorCode::LeaseNotWaiting, *state, detail)
            }
            Refusal::PauseConflict => Self::new(
                ErrorCode::PauseConflict,
                "The resource was paused in the meantime, and that pause was left unchanged.",
            ),
            Refusal::LeaseEnded(state) => Self::with_state(
                ErrorCode::LeaseEnded,
                *state,
                "The lease of this request has ended. Acquire again with a new Idempotency-Key.",
            ),
            Refusal::ResourceExists => {
                Self::new(ErrorCode::PlacementConflict, "A resource of this name exists.")
            }
            Refusal::ClaimOutdated { .. } | Refusal::NamePast(_) => {
                Self::new(ErrorCode::NoQuorum, MOVED)
            }
            Refusal::ResourceDeleted => Self::new(ErrorCode::ResourceDeleted, DELETED),
            Refusal::KeyNotFound => Self::new(ErrorCode::NotFound, "No API key has this id."),
            Refusal::TooManyKeys => Self::new(
                ErrorCode::TooManyRequests,
                "The cluster has the maximum number of API keys. Revoke some.",
            ),
            Refusal::TooManySecrets => Self::new(ErrorCode::TooManyRequests, TOO_MANY_SECRETS),
            Refusal::LastAdministrator => Self::new(ErrorCode::Forbidden, LAST_ADMINISTRATOR),
            // Another client created the first key, so this request now needs one.
            Refusal::KeysExist => Denied::Unauthenticated.into(),
            Refusal::LaneQueueFull { lane, blocked } => {
                let what = format!("The lease cannot be granted now, and lane {lane} is full.");
                Self::blocked(ErrorCode::QueueFull, &what, blocked)
            }
            // Clients treat `too-many-requests` as an outage, and may proceed without a limit.
            Refusal::TooManyLanes | Refusal::TooManyInstances => {
                Self::new(ErrorCode::QueueFull, text).retry_after(BUSY_RETRY_MS)
            }
            Refusal::NoLaneSpace { retry_after_ms } => {
                Self::new(ErrorCode::QueueFull, text).retry_after(*retry_after_ms)
            }
            Refusal::ClaimConflict(other) => overlap(other),
            Refusal::TemplateConflict(_)
            | Refusal::FollowerConflict { .. }
            | Refusal::TooManyTemplates => Self::new(ErrorCode::TemplateConflict, text),
            Refusal::UsageLoss(loss) => {
                Self::new(ErrorCode::UsageWouldBeLost, loss::describe(loss))
            }
            Refusal::TemplateInUse => Self::new(ErrorCode::TemplateInUse, TEMPLATE_IN_USE),
            Refusal::TemplatesBusy | Refusal::Unreviewed => {
                Self::busy(format!("{text} Retry shortly."))
            }
            // The service turns a patch of an instance into a put, unless it has just changed.
            Refusal::IsInstance { .. } => Self::new(ErrorCode::NoQuorum, MOVED),
            Refusal::MemberNotFound(name) => not_found(name).about(name.as_str()),
            Refusal::Budget(refusal) => over_budget(refusal, None),
            Refusal::BudgetForbidden(entry) => Self::new(
                ErrorCode::Forbidden,
                format!(
                    "The request would add or remove the budget {entry}, change the prices that it is \
    charged, or delete a definition that has it, so the API key needs the scope `resources` on every name that this entry can produce."
                ),
            ),
        };
        failure.describing(&refusal)
    }
}

/// Suggests a delay, rounded up to a unit that suits it.
fn retry_hint(ms: u64) -> String {
    let units = [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes"), (1_000, "s")];
    let (length, unit) =
        units.into_iter().find(|(length, _)| ms >= 3 * length).unwrap_or((1, "ms"));
    format!("Retry in about {} {unit}.", ms.div_ceil(length))
}

/// Explains a rejection by a budget of a resource in `group`.
fn over_budget(BudgetRefusal { budget, fault }: &BudgetRefusal, group: Option<&Group>) -> Failure {
    let text = || format!("Budget {budget}: {}.", fault.refusal());
    let mut failure = match fault {
        BudgetFault::LimitExceeded(blocked) => {
            let what =
                format!("Budget {budget} cannot fit the request, which never waits for a budget.");
            Failure::blocked(ErrorCode::LimitExceeded, &what, blocked)
        }
        BudgetFault::Paused { retry_after_ms } => {
            Failure::paused(&format!("Budget {budget} is paused."), *retry_after_ms)
        }
        BudgetFault::TooManyInstances => {
            Failure::new(ErrorCode::QueueFull, text()).retry_after(BUSY_RETRY_MS)
        }
        // The fault does not include what the limit counts, so its name decides.
        BudgetFault::LoadExceedsCapacity { limit, .. }
            if limit.as_str().starts_with(amounts::NAME_PREFIX) =>
        {
            let detail = format!("{} Spend is in millionths of the currency.", text());
            Failure::new(ErrorCode::LoadExceedsCapacity, detail)
        }
        BudgetFault::LoadExceedsCapacity { .. } => {
            Failure::new(ErrorCode::LoadExceedsCapacity, text())
        }
        BudgetFault::DimensionNeeded { .. } | BudgetFault::BadName => Failure::bad_request(text()),
        BudgetFault::Missing { field } => Failure::bad_request(text()).in_field(field),
        BudgetFault::NoPrice(_) => Failure::bad_request(text()).in_field("prices"),
        BudgetFault::Earmarked(limits) => {
            let detail = format!(
                "Budget {budget} fits the request, but running requests have earmarked the rest of it. \
    Retry with a new Idempotency-Key when one of them may have ended."
            );
            let mut failure = Failure::new(ErrorCode::LimitExceeded, detail);
            failure.problem.violated =
                Some(limits.iter().map(|limit| format!("{EARMARK}{limit}")).collect());
            failure.retry_after(EARMARK_RETRY_MS)
        }
        BudgetFault::NotFound => {
            let placement = group.map_or("of the resource", Group::name);
            let detail = format!(
                "Budget {budget} is not a resource and matches no template in the placement \
    {placement}. A budget must have the same placement as its resource, or be global with \
    regional_copies."
            );
            Failure::new(ErrorCode::ResourceNotFound, detail)
        }
        BudgetFault::Ineligible(why) => {
            let detail = format!("budgets names {budget}, which cannot be a budget: {why}.");
            Failure::new(ErrorCode::InvalidResource, detail)
        }
    };
    failure.problem.budget = Some(budget.to_string());
    failure.describing(&fault.refusal())
}

fn not_found(name: &ResourceName) -> Failure {
    if name.is_template() {
        let detail = format!("No template is named {}.", name.template_name());
        return Failure::new(ErrorCode::TemplateNotFound, detail);
    }
    Failure::new(ErrorCode::ResourceNotFound, format!("No resource is named {name}."))
}

/// Explains a name or a `match` that overlaps another one with a different placement.
fn overlap(other: &ClaimView) -> Failure {
    let (name, place) = (other.resource.template_name(), &other.placement);
    let what = match &other.pattern {
        Some(pattern) => format!("the template {name} ({pattern})"),
        None => format!("the resource {name}"),
    };
    let detail = format!(
        "placement must be {place}, that of {what}. A template and every name that it matches have \
    the same placement."
    );
    Failure::new(ErrorCode::PlacementConflict, detail)
}

impl From<ServiceError> for Failure {
    fn from(error: ServiceError) -> Self {
        let ServiceError { cause, resource, group, index, quotas, names_template } = error;
        let is_wrong_region = matches!(*cause, Cause::WrongRegion);
        let failure = caused(*cause, resource.as_ref(), group.as_ref());
        let mut failure = Self { index, group, is_wrong_region, quotas, ..failure };
        if names_template {
            failure.problem.detail += IS_TEMPLATE;
        }
        let named = resource.map(|resource| resource.template_name().to_owned());
        failure.problem.resource = failure.problem.resource.take().or(named);
        failure
    }
}

#[expect(clippy::too_many_lines, reason = "one arm for each cause")]
fn caused(cause: Cause, resource: Option<&ResourceName>, group: Option<&Group>) -> Failure {
    if let (Cause::Refused(Refusal::ResourceNotFound), Some(name)) = (&cause, resource) {
        return not_found(name);
    }
    let name = resource.map_or("It", ResourceName::template_name);
    match cause {
        Cause::Refused(Refusal::Budget(refusal)) => over_budget(&refusal, group),
        Cause::RejectedEarly(Refusal::LimitExceeded(blocked)) => {
            Failure::blocked(ErrorCode::LimitExceeded, NOT_IN_TIME, &blocked)
        }
        Cause::RejectedEarly(Refusal::Paused { retry_after_ms }) => {
            Failure::paused(PAUSED_TOO_LONG, retry_after_ms)
        }
        Cause::Refused(refusal) | Cause::RejectedEarly(refusal) => refusal.into(),
        Cause::BudgetWithoutCopies(budget) => {
            let detail = format!(
                "Budget {budget} is global and does not have regional_copies, so a resource in the \
    placement {} cannot use it. Add that setting to the budget, or to its template.",
                group.map_or("of a region", Group::name)
            );
            let mut failure = Failure::new(ErrorCode::ResourceNotFound, detail);
            failure.problem.budget = Some(budget.to_string());
            failure.in_field("regional_copies")
        }
        Cause::GrantExpired(lease) => {
            let mut failure = Failure::from(Refusal::LeaseEnded(LeaseState::Expired));
            if let Some(group) = group {
                failure.problem.lease = Some(format!("{}.{lease}", group.name()));
            }
            failure
        }
        Cause::Unavailable(error) => error.into(),
        Cause::NotRead(not_read) => not_read.into(),
        Cause::LeaseBeforeRestore => Failure::new(ErrorCode::LeaseNotFound, LEASE_OF_BEFORE),
        Cause::BackupError(skipped) => {
            let what = "This node cannot copy its state now";
            Failure::new(
                ErrorCode::NoQuorum,
                format!("{what} ({skipped}): retry, or use another node."),
            )
        }
        Cause::TooManyStreams => Failure::too_many_streams(),
        Cause::ShuttingDown => Failure::shutting_down(),
        Cause::Unhealthy(why) => Failure::unhealthy(&why),
        Cause::NotJoined => Failure::new(
            ErrorCode::NoQuorum,
            "This node is not part of a cluster yet: start the other nodes and run `ratequeue cluster init`.",
        ),
        Cause::RegionUnreachable(region) => Failure::new(
            ErrorCode::NoQuorum,
            format!(
                "Region {region}, which owns this resource, cannot be reached from this node. The \
    request had no effect: retry, or use a node in that region."
            ),
        ),
        Cause::RegionLost(region) => Failure::new(
            ErrorCode::UnknownOutcome,
            format!(
                "A node in {region} failed before it responded. Retry with the same \
    Idempotency-Key to learn the outcome."
            ),
        ),
        Cause::Shed(shed) => Failure::shed(shed),
        Cause::WrongRegion | Cause::Moving => Failure::new(
            ErrorCode::NoQuorum,
            "The resource is being moved. The request had no effect: retry shortly.",
        ),
        Cause::LivesElsewhere { here, wanted } => Failure::new(
            ErrorCode::PlacementConflict,
            format!(
                "{name} lives in {here}, and a placement cannot be changed. Create one with a new name in \
    {wanted}, and move the clients to it."
            ),
        ),
        Cause::BeingCreated { here, wanted } => Failure::new(
            ErrorCode::PlacementConflict,
            format!(
                "{name} is being created in {here}. If that does not complete, it can be created \
    in {wanted} in 10 s."
            ),
        ),
        Cause::PlacementMismatch(ref members) => mismatch(&cause, members),
        Cause::NoPlacement { wanted, places } => Failure::new(
            ErrorCode::InvalidResource,
            format!("placement is {wanted:?}: must be one of {}.", places.join(", ")),
        ).in_field("placement"),
        Cause::PlacementRequired(places) => Failure::new(
            ErrorCode::InvalidResource,
            format!(
                "placement is required in a cluster of several regions, and cannot be changed later: \
                 one of {}.",
                places.join(", ")
            ),
        ).in_field("placement"),
        Cause::NoRegion(none) => Failure::bad_request(format!("{none}.")),
        Cause::BadPlacement(bad) => Failure::bad_request(format!("{bad}.")),
        Cause::UpgradeUnfinished { missing } => unfinished_upgrade(missing),
        Cause::UnexpectedReply => Failure::new(
            ErrorCode::UnknownOutcome,
            "Internal error: unexpected reply. Please report this bug.",
        ),
        Cause::Change(Refused::Change(error)) => unchanged(error),
        Cause::Change(Refused::Submit(error)) => unchanged(ChangeError::Submit(error)),
        Cause::Change(refused) => Failure::bad_request(format!("{refused}.")),
        Cause::Denied(denied) => denied.into(),
        Cause::InvalidNode { node, why } => Failure::bad_request(format!("Node {node}: {why}.")),
        Cause::NotForThisNode(text) => Failure::bad_request(text),
    }
}

fn unfinished_upgrade(missing: Option<NodeId>) -> Failure {
    let step = missing.map_or_else(
        || "Start every node with this version".to_owned(),
        |node| {
            format!(
                "Node {node} has not connected: start it with this version. If it is lost, \
    `ratequeue doctor` names the next step"
            )
        },
    );
    let detail = format!(
        "The cluster serves no clients until its upgrade is finished. {step}. The request had no effect."
    );
    Failure::new(ErrorCode::FeatureNotEnabled, detail)
}

fn mismatch(cause: &Cause, members: &[(ResourceName, String)]) -> Failure {
    let pair = members.first().and_then(|(first, at)| {
        let (other, other_at) = members.iter().find(|(_, other_at)| other_at != at)?;
        Some(format!(", but {first} is in {at} and {other} is in {other_at}"))
    });
    let detail = format!("{cause}{}.", pair.unwrap_or_default());
    let mut failure = Failure::new(ErrorCode::PlacementMismatch, detail);
    let placements = members.iter().map(|(name, at)| (name.to_string(), at.clone()));
    failure.problem.placements = Some(placements.collect());
    failure
}

/// Maps a failed membership change or leadership transfer.
fn unchanged(error: ChangeError) -> Failure {
    match error {
        ChangeError::Submit(SubmitError::NotLeader { leader }) => {
            let leader =
                leader.map_or_else(|| "unknown".to_owned(), |leader| format!("node {leader}"));
            Failure::new(
                ErrorCode::NoQuorum,
                format!(
                    "This request must be sent to the leader of the group, currently {leader}."
                ),
            )
        }
        ChangeError::Submit(error) => error.into(),
        ChangeError::NotTaken { .. } => Failure::new(
            ErrorCode::UnknownOutcome,
            format!("{error}: check the current leader and retry."),
        ),
        ChangeError::InProgress
        | ChangeError::Refused(_)
        | ChangeError::FewerLosses { .. }
        | ChangeError::NoMajority { .. } => Failure::bad_request(format!("{error}.")),
    }
}

impl From<SubmitError> for Failure {
    fn from(error: SubmitError) -> Self {
        match error {
            SubmitError::NoQuorum | SubmitError::NotLeader { .. } => Self::new(
                ErrorCode::NoQuorum,
                "The group has no leader with a quorum. The request had no effect: retry here or \
    at another node.",
            ),
            SubmitError::UnknownOutcome => Self::new(
                ErrorCode::UnknownOutcome,
                "The leader failed before it responded. Retry with the same Idempotency-Key to \
    learn the outcome.",
            ),
            SubmitError::ShuttingDown => Self::shutting_down(),
            SubmitError::Overloaded => Self::new(
                ErrorCode::TooManyRequests,
                "This node has too many pending requests. The request had no effect: retry shortly.",
            ),
            SubmitError::FeatureNotEnabled { behind } => {
                let who = behind.map_or_else(
                    || "A member of the group".to_owned(),
                    |node| format!("Node {node}"),
                );
                let detail = format!(
                    "{who} runs an older version, has a lower --feature-level-max, or has not connected \
    yet. The request had no effect. The feature is enabled automatically once every node supports \
    it: GET /v1/cluster/nodes shows the feature_level_max of each."
                );
                Self::new(ErrorCode::FeatureNotEnabled, detail)
            }
            SubmitError::StorageFull => Self::new(
                ErrorCode::StorageFull,
                "The disk of this node is nearly full, so nothing new is granted. The node \
    recovers automatically once space is freed.",
            ),
        }
    }
}

impl From<Denied> for Failure {
    fn from(denied: Denied) -> Self {
        match denied {
            // One message for every cause, so that it reveals nothing about the key.
            Denied::Unauthenticated => Self::new(
                ErrorCode::Unauthenticated,
                "Missing or invalid API key. Send `Authorization: Bearer <API key>`; an administrator \
                 creates one with `ratequeue key create`. A node saves a first key as admin-key in its data \
                 directory.",
            ),
            Denied::Expired(_) => Self::new(
                ErrorCode::Unauthenticated,
                format!("{denied}. Create a new one with `ratequeue key create`."),
            ),
            Denied::RotationOfExpired(_) => Self::bad_request(format!(
                "{denied}. Create a new key with `ratequeue key create`."
            )),
            Denied::Forbidden(action) => {
                let scope = convert::key_action(action).as_str();
                let detail = format!("The API key needs the scope `{scope}` for this request.");
                Self::new(ErrorCode::Forbidden, detail)
            }
            Denied::NotAdmitted(NotAdmitted::Requests) => Self::busy(
                "The API key has too many requests in flight on this node. The request had no \
                 effect; retry shortly or use another node.",
            ),
            Denied::NotAdmitted(NotAdmitted::Streams(max)) => Self::busy(format!(
                "The API key has {max} event streams open on this node, the limit for one key. \
                 Close some or use another node."
            )),
            Denied::NotAdmitted(NotAdmitted::Rate(wait)) => {
                let wait_ms = u64::try_from(wait.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX);
                let detail = "The API key exceeded its requests_per_s. The request had no effect; \
                              retry after retry_after_ms.";
                Self::busy(detail).retry_after(wait_ms.max(1))
            }
            Denied::SecretAlreadyReturned(id) => Self::new(
                ErrorCode::IdempotencyConflict,
                format!(
                    "This request already succeeded, and only its first response contained the \
                     secret of key {id}. Rotate or replace the key, using a new Idempotency-Key."
                ),
            ),
        }
    }
}

impl From<NotRead> for Failure {
    fn from(not_read: NotRead) -> Self {
        match not_read {
            NotRead::Busy => {
                let detail = format!(
                    "This node already has {READS_MAX} such reads queued. Retry shortly or at another node."
                );
                Self::busy(detail)
            }
            // The panic has been logged.
            NotRead::Died => {
                Self::new(ErrorCode::UnknownOutcome, "The read failed. Please report this bug.")
            }
        }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let status =
            StatusCode::from_u16(self.problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = status.into_response();

        // If the rest of the request is unread, the connection cannot be reused.
        if self.closes || matches!(self.code(), ErrorCode::BodyTooLarge | ErrorCode::HeadTooLarge) {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        let extensions = response.extensions_mut();
        extensions.insert(self.verdict());
        self.group.clone().map(|group| extensions.insert(DecidedBy(group)));
        extensions.insert(self);
        response
    }
}

/// Writes the body of an error response, now that the request id is known.
pub fn render(response: &mut Response, request_id: &str) {
    let Some(failure) = response.extensions_mut().remove::<Failure>() else { return };
    let index = failure.index;
    let problem = failure.into_problem(request_id.to_owned());

    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    if let Some(index) = index {
        log_index(headers, index);
    }
    if problem.status == StatusCode::UNAUTHORIZED.as_u16() {
        headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    if let Some(ms) = problem.retry_after_ms {
        headers.insert(header::RETRY_AFTER, HeaderValue::from(ms.div_ceil(1000)));
    }
    // Serializing a problem cannot fail.
    let text = serde_json::to_vec(&problem).unwrap_or_default();
    *response.body_mut() = axum::body::Body::from(text);
}
