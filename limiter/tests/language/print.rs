//! Formats outcomes, events and views for the golden scripts. Each takes one short line, in which
//! leases are labelled with their request keys.
//!
//! In the output, `@N` is a log index, and a line that starts with `  . ` is an event.

use std::collections::BTreeMap;
use std::fmt::Display;

use ratequeue_limiter::{
    BillView, BlockEvent, Blocked, BudgetEvent, ClaimView, Cost, Event, EventKind, FeedbackSpec,
    GrantPath, Grants, LaneAmounts, LaneLimits, LeaseId, LeaseView, LimitName, Load, Outcome,
    PaceCause, PauseView, Phase, Placement, Refusal, Reply, ResourceUsage, ResourceView, Rule,
    TrueUp, Units, caps,
};

/// More events than this are counted rather than listed.
const EVENTS_LISTED_MAX: usize = 12;

/// The label of each lease in a script's output.
#[derive(Default)]
pub struct Labels(BTreeMap<LeaseId, String>);

/// Formats microseconds in the largest of `s`, `ms` and `us` that is exact.
pub fn time(us: u64) -> String {
    match us {
        us if us.is_multiple_of(1_000_000) => format!("{}s", us / 1_000_000),
        us if us.is_multiple_of(1_000) => format!("{}ms", us / 1_000),
        us => format!("{us}us"),
    }
}

/// Formats a value after a label, or returns an empty string if there is no value.
fn prefixed(label: &str, value: Option<impl Display>) -> String {
    value.map_or(String::new(), |value| format!("{label}{value}"))
}

/// Formats milliseconds like [`time`].
fn ms(ms: u64) -> String {
    time(ms * 1000)
}

/// Formats the refunds and debits, with a leading comma.
fn corrected(refunded: &[(LimitName, u64)], debited: &[(LimitName, u64)]) -> String {
    let both = [("refunded", refunded), ("debited", debited)].into_iter();
    let non_empty = both.filter(|(_, units)| !units.is_empty());
    non_empty.map(|(verb, units)| format!(", {verb} {}", amounts(units))).collect()
}

fn amounts(amounts: &[(LimitName, u64)]) -> String {
    let amounts: Vec<_> = amounts.iter().map(|(name, n)| format!("{name}={n}")).collect();
    if amounts.is_empty() { "nothing".to_owned() } else { amounts.join(" ") }
}

fn cost(cost: &Cost) -> &str {
    match cost {
        Cost::One => "one",
        Cost::Load => "load",
        Cost::Dimension(name) => name.as_str(),
    }
}

/// Formats the units of a block, such as `one=10 load=100`.
pub fn units(units: &Units) -> String {
    let units: Vec<_> = units.iter().map(|(unit, n)| format!("{}={n}", cost(unit))).collect();
    units.join(" ")
}

/// Formats the limits and lane ceilings that block a request, and its retry delay.
fn blocked(blocked: &Blocked) -> String {
    let names: Vec<_> = blocked
        .violated
        .iter()
        .map(|name| name.as_ref().map_or("queue", LimitName::as_str).to_owned())
        .chain(blocked.ceilings.iter().map(|name| format!("lane:{name}")))
        .collect();
    format!("{}, retry after {}", names.join(" "), ms(blocked.retry_after_ms))
}

/// Formats all the reasons why a request is blocked, including a pause and a deferred lease.
/// Returns `its turn` if there is none.
pub fn blockers(blocked: &Blocked) -> String {
    let pause = blocked.pause.map(|cause| format!("pause:{}", cause.as_str()));
    let limits = blocked.violated.iter().flatten().map(ToString::to_string);
    let ceilings = blocked.ceilings.iter().map(|name| format!("lane:{name}"));
    let deferred = blocked.is_behind_deferred.then(|| "a deferred lease".to_owned());
    let all: Vec<_> = pause.into_iter().chain(limits).chain(ceilings).chain(deferred).collect();
    if all.is_empty() { "its turn".to_owned() } else { all.join(", ") }
}

/// Formats the usage of a lane's ceilings and reserves.
pub fn lane_limits(LaneLimits { ceilings, reserves }: &LaneLimits) -> String {
    let kinds = [("max", ceilings), ("reserve", reserves)].into_iter();
    let parts = kinds.flat_map(|(kind, parts)| {
        parts.iter().map(move |it| format!("{kind} {} {}/{}", it.name, it.used, it.capacity))
    });
    parts.collect::<Vec<_>>().join("; ")
}

/// Formats the reason why a command was rejected.
pub fn refusal(refusal: &Refusal) -> String {
    match refusal {
        Refusal::LimitExceeded(cause) => format!("limit-exceeded: {}", blocked(cause)),
        Refusal::QueueFull(cause) => format!("queue-full: {}", blocked(cause)),
        Refusal::WaitTimeout(cause) => format!("wait-timeout: {}", blocked(cause)),
        Refusal::LoadExceedsCapacity { limit, cost, capacity } => {
            format!("load-exceeds-capacity: {limit} costs {cost} of at most {capacity}")
        }
        Refusal::DimensionNeeded { limit, dimension } => {
            format!("dimension-needed: {limit} counts {dimension}")
        }
        Refusal::Uncounted(load) => format!("uncounted: {load}"),
        Refusal::InvalidResource(error) => format!("invalid: {error}"),
        Refusal::VersionConflict { version } => format!("version-conflict: version {version:?}"),
        Refusal::Malformed(text) => format!("malformed: {text}"),
        Refusal::LeaseNotHeld(state) => format!("lease-not-held: {}", state.as_str()),
        Refusal::LeaseNotWaiting(state) => format!("lease-not-waiting: {}", state.as_str()),
        Refusal::PauseConflict => "pause-conflict".to_owned(),
        Refusal::LeaseEnded(state) => format!("lease-ended: {}", state.as_str()),
        Refusal::Internal(what) => format!("internal: {what}"),
        Refusal::Paused { retry_after_ms } => {
            format!("paused, retry after {}", ms(*retry_after_ms))
        }
        Refusal::Budget(cause) => {
            format!("budget {}, {}", cause.budget, self::refusal(&cause.fault.refusal()))
        }
        Refusal::KeyNotFound => "key-not-found".to_owned(),
        Refusal::KeysExist => "keys-exist".to_owned(),
        Refusal::TooManyKeys => "too-many-keys".to_owned(),
        Refusal::TooManySecrets => "too-many-secrets".to_owned(),
        Refusal::LastAdministrator => "last-administrator".to_owned(),
        Refusal::ResourceNotFound => "resource-not-found".to_owned(),
        Refusal::TooManyResources => "too-many-resources".to_owned(),
        Refusal::TooManyLeases => "too-many-leases".to_owned(),
        Refusal::IdempotencyConflict => "idempotency-conflict".to_owned(),
        Refusal::LeaseNotFound => "lease-not-found".to_owned(),
        Refusal::LeaseExpired => "lease-expired".to_owned(),
        Refusal::ResourceDeleted => "resource-deleted".to_owned(),
        Refusal::ResourceExists => "resource-exists".to_owned(),
        Refusal::ClaimOutdated { fence } => format!("claim-outdated: fenced up to {fence}"),
        Refusal::LaneQueueFull { lane, blocked: cause } => {
            format!("queue-full in {lane}: {}", blocked(cause))
        }
        Refusal::TooManyLanes
        | Refusal::NoLaneSpace { .. }
        | Refusal::ClaimConflict(_)
        | Refusal::TemplateConflict(_)
        | Refusal::FollowerConflict { .. }
        | Refusal::Unpriced(_)
        | Refusal::TemplateInUse
        | Refusal::TooManyTemplates
        | Refusal::TooManyInstances
        | Refusal::TemplatesBusy
        | Refusal::BudgetForbidden(_)
        | Refusal::UsageLoss(_)
        | Refusal::Unreviewed
        | Refusal::IsInstance { .. }
        | Refusal::MemberNotFound(_) => refusal.to_string(),
        Refusal::NamePast(past) => {
            let placements: Vec<_> = past.placements.iter().map(Placement::as_str).collect();
            format!("name-past: was in {}, number {}", placements.join(", "), past.number)
        }
    }
}

/// Formats a grant's spend, budget charges and warnings, each with a leading comma.
fn bill(BillView { spend, budgets, over_budget, unpriced }: &BillView) -> String {
    let charges = budgets.iter().map(|(name, charged)| format!(", {name} {}", amounts(charged)));
    let over = over_budget.iter().map(|name| format!(", over {name}"));
    let budgets: String = charges.chain(over).collect();
    prefixed(", spend ", *spend) + &budgets + &prefixed(", warning: ", unpriced.as_ref())
}

/// Formats a lease, without its label.
pub fn lease(view: &LeaseView) -> String {
    match &view.phase {
        Phase::Waiting(waiter) if waiter.deferred => format!(
            "deferred, retry after {}, until {}",
            ms(waiter.retry_after_ms),
            time(waiter.waits_until.0)
        ),
        Phase::Waiting(waiter) => format!(
            "waiting, place {}, load ahead {}, retry after {}, until {}",
            waiter.position,
            waiter.load_ahead,
            ms(waiter.retry_after_ms),
            time(waiter.waits_until.0)
        ),
        Phase::Held(grant) => format!(
            "held, token {}, charged {}, waited {}, until {} (in {}), granted @{}{}{}",
            grant.fencing_token,
            amounts(&grant.charged),
            ms(grant.waited_ms),
            time(grant.deadline.0),
            ms(grant.expires_in_ms),
            grant.log_index,
            if view.is_fast { ", fast" } else { "" },
            grant.bill.as_deref().map(bill).unwrap_or_default()
        ),
        Phase::Ended(end) => {
            let token = end.fencing_token.map_or(String::new(), |token| format!(", token {token}"));
            let reason = end
                .refusal
                .as_ref()
                .map_or(String::new(), |reason| format!(", {}", refusal(reason)));
            format!("{} @{}{token}{reason}", end.state.as_str(), end.ended_index)
        }
    }
}

/// Formats the age of a grant, and whether it is late.
pub fn age(view: &LeaseView) -> String {
    let Phase::Held(grant) = &view.phase else { return view.state().as_str().to_owned() };
    let margin =
        grant.late_after_ms.map_or("never".to_owned(), |after| format!("after {}", ms(after)));
    format!("granted {} ago, late {margin}: {}", ms(grant.granted_ago_ms), grant.is_late())
}

fn pause(pause: &PauseView) -> String {
    let end =
        pause.remaining_ms.map_or("until resumed".to_owned(), |left| format!("for {}", ms(left)));
    let reason = pause.reason.as_ref().map_or(String::new(), |reason| format!(": {reason}"));
    format!("paused {end} ({}{reason})", pause.cause.as_str())
}

/// Formats the pause, if any, with a leading comma.
fn paused(paused: Option<&PauseView>) -> String {
    paused.map_or(String::new(), |view| format!(", {}", pause(view)))
}

/// Formats the parameters with which the client requested a lease.
pub fn request_summary(view: &LeaseView) -> String {
    let load = match &view.load {
        Load::Scalar(load) => load.to_string(),
        Load::Map(map) => {
            map.iter().map(|(name, n)| format!("{name}.{n}")).collect::<Vec<_>>().join("/")
        }
    };
    let meta: Vec<_> = view.metadata.iter().map(|(key, value)| format!(" {key}={value}")).collect();
    let lane = prefixed(" lane ", view.lane.as_ref());
    let others: String = view.any_of.iter().skip(1).map(|name| format!(" or {name}")).collect();
    format!("{}{others} load {load} prio {}{lane}{}", view.resource, view.priority, meta.concat())
}

/// Formats a claim on a name.
pub fn claim(view: &ClaimView) -> String {
    let token = if view.fencing_token > 0 {
        format!(", tokens after {}", view.fencing_token)
    } else {
        String::new()
    };
    format!(
        "{}{} in {}, number {}, at {}{token}",
        view.resource,
        prefixed(" for ", view.pattern.as_ref()),
        view.placement,
        view.number,
        time(view.at.0)
    )
}

/// Formats a resource, with one line for each limit and lane.
pub fn resource(view: &ResourceView) -> String {
    let claim_within = match view.spec.queue.claim_ms {
        caps::CLAIM_MS_DEFAULT => String::new(),
        claim_ms => format!(", claim within {}", ms(claim_ms)),
    };

    let mut lines = vec![format!(
        "{} version {} @{}, max_waiting {}, max_wait {}, ttl {}, max_ttl {}{claim_within}",
        view.name,
        view.version,
        view.effective_index,
        view.spec.queue.max_waiting,
        ms(view.spec.queue.max_wait_ms),
        ms(view.spec.lease.default_ttl_ms),
        ms(view.spec.lease.max_ttl_ms)
    )];

    for (name, spec) in &view.spec.limits {
        let rule = match spec.rule {
            Rule::TokenBucket { quota, window_ms, burst } => {
                let burst = burst.map_or("quota".to_owned(), |burst| burst.to_string());
                format!("bucket {quota} per {}, burst {burst}", ms(window_ms))
            }
            Rule::SlidingWindow { quota, window_ms } => {
                format!("window {quota} per {}", ms(window_ms))
            }
            Rule::FixedWindow { quota, period } => format!(
                "{quota} per {}{}",
                period.as_str(),
                prefixed(" in ", spec.time_zone.as_ref())
            ),
            Rule::Concurrency { quota } => format!("concurrency {quota}"),
        };
        let cost = cost(&spec.cost);
        let true_up = match spec.true_up {
            TrueUp::Both => "",
            TrueUp::DebitOnly => ", true_up debit_only",
            TrueUp::None => ", true_up none",
        };
        let overdraft = if spec.overdraft { ", overdraft" } else { "" };
        lines.push(format!("  {name}: {rule}, cost {cost}{true_up}{overdraft}"));
    }
    for (key, lane) in &view.spec.lanes {
        let list = |units: &LaneAmounts| {
            (!units.is_empty()).then(|| amounts(&Vec::from_iter(units.clone())))
        };
        let (max, reserve) =
            (prefixed(", max ", list(&lane.max)), prefixed(", reserve ", list(&lane.reserve)));
        let max_waiting = prefixed(", max_waiting ", lane.max_waiting);
        lines.push(format!("  lane {key}: weight {}{max}{reserve}{max_waiting}", lane.weight));
    }
    lines[0] += if view.spec.grants == Grants::Fast { ", fast" } else { "" };
    lines[0] += &prefixed(", instance of ", view.template.as_ref());
    lines[0] += &prefixed(", match ", view.pattern.as_ref());
    let FeedbackSpec { max_pause_ms, headroom_percent, adaptive } = view.spec.feedback;
    if view.spec.feedback != FeedbackSpec::default() {
        let adaptive = if adaptive { ", adaptive" } else { "" };
        lines.push(format!(
            "  max_pause {}, headroom {headroom_percent}%{adaptive}",
            ms(max_pause_ms)
        ));
    }
    lines[0] += &paused(view.paused.as_ref());

    lines.join("\n")
}

/// Formats the current usage of a resource.
pub fn usage(usage: &ResourceUsage) -> String {
    let mut line = format!("held {}{}", usage.held, paused(usage.paused.as_ref()));
    if let Some(outage_ms) = usage.outage_ms {
        line += &format!(", outage for {}", ms(outage_ms));
    }
    if usage.blocks > 0 {
        line += &format!(", blocks {}", usage.blocks);
    }
    if usage.skipped > 0 {
        line += &format!(", skipped {}", usage.skipped);
    }
    if usage.queue_depth > 0 {
        line += &format!(
            ", waiting {} (load {}), oldest {}",
            usage.queue_depth,
            usage.queue_load,
            ms(usage.oldest_wait_ms)
        );
    }

    for limit in &usage.limits {
        line += &format!("; {} {}/{}", limit.name, limit.used, limit.capacity);
        if limit.reserved > 0 {
            line += &format!(" and {} reserved", limit.reserved);
        }
        if limit.used + limit.reserved + limit.remaining != limit.capacity {
            line += &format!(" (remaining {})", limit.remaining);
        }
        line += &prefixed(" paced: ", limit.pace_cause.map(|cause| cause.as_str()));
        line += &prefixed(" provider ", limit.provider_limit);
        line += &limit.next_in_ms.map_or(String::new(), |next| format!(" next in {}", ms(next)));
    }

    line
}

/// Formats the response to a command.
pub fn outcome(outcome: &Outcome) -> String {
    match outcome {
        Err(reason) => format!("refused, {}", refusal(reason)),
        Ok(Reply::Put { created, resource }) => {
            let verb = if *created { "created" } else { "replaced" };
            format!("{verb}, version {} @{}", resource.version, resource.effective_index)
        }
        Ok(Reply::Patched(resource)) => {
            let paused = paused(resource.paused.as_ref());
            format!("patched, version {} @{}{paused}", resource.version, resource.effective_index)
        }
        Ok(Reply::Deleted) => "deleted".to_owned(),
        Ok(Reply::Acquired(view)) => lease(view),
        Ok(Reply::Extended(view)) => format!("extended, {}", lease(view)),
        Ok(Reply::Released(released)) => {
            released.state.as_str().to_owned()
                + &corrected(&released.refunded, &released.debited)
                + &prefixed(", spend ", released.spend)
                + &prefixed(", warning: ", released.unpriced.as_ref())
        }
        Ok(Reply::Noted) => "noted".to_owned(),
        Ok(Reply::Claimed { claim: view, fresh }) => {
            format!("{}, {}", if *fresh { "claimed" } else { "claimed before" }, claim(view))
        }
        Ok(Reply::Attended(view)) => format!("attended, {}", lease(view)),
        Ok(Reply::Level(level)) => format!("level {level}"),
        Ok(Reply::UsageDeleted(deleted)) => format!("{deleted:?}"),
        Ok(Reply::Key(key)) => super::api_key::format_key(key),
        Ok(Reply::Fenced { fencing_token }) => format!("fenced, last token {fencing_token}"),
    }
}

impl Labels {
    /// Labels a lease with its request key. Appends a prime if another lease already has that
    /// label.
    pub fn name(&mut self, id: LeaseId, key: &str) {
        if self.0.contains_key(&id) {
            return;
        }
        let mut label = key.to_owned();
        while self.0.values().any(|other| *other == label) {
            label.push('\'');
        }
        self.0.insert(id, label);
    }

    /// Returns the label of a lease, or `?` if it has none.
    pub fn of(&self, id: LeaseId) -> &str {
        self.0.get(&id).map_or("?", String::as_str)
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each kind")]
    fn event(&self, event: &Event) -> String {
        let name = &event.resource;
        match &event.kind {
            EventKind::Queued { lease, load, .. } => {
                format!("{name}: {} queued, load {load}", self.of(*lease))
            }
            EventKind::Granted { lease, load, fencing_token, waited_us, path, .. } => {
                let waited = time(*waited_us);
                let path = match path {
                    GrantPath::Committed => "",
                    GrantPath::Fast => ", fast",
                    GrantPath::FastDuplicate => ", fast with a duplicate key",
                    GrantPath::Adopted => ", adopted",
                };
                format!(
                    "{name}: {} granted, load {load}, token {fencing_token}, waited {waited}{path}",
                    self.of(*lease)
                )
            }
            EventKind::Ended { lease, load, state: end, corrections, details, .. } => {
                let details = details.clone().unwrap_or_default();
                let details =
                    prefixed(", spend ", details.spend) + &prefixed(" by ", details.budget);
                let corrected = corrections.as_deref().map(|c| corrected(&c.refunded, &c.debited));
                let corrected = corrected.unwrap_or_default();
                format!(
                    "{name}: {} {}, load {load}{corrected}{details}",
                    self.of(*lease),
                    end.as_str()
                )
            }
            EventKind::Refused { load, budget, .. } => {
                format!("{name}: refused, load {load}{}", prefixed(" by ", budget.as_ref()))
            }
            EventKind::LimitsChanged { version } => {
                format!("{name}: limits changed, version {version}")
            }
            EventKind::Deleted => format!("{name}: deleted"),
            // The new pace is not printed for these causes. The tests in `pace/` check its value.
            EventKind::Paced {
                limit,
                cause: Some(cause @ (PaceCause::Throttled | PaceCause::Starting)),
                ..
            } => format!("{name}: pace of {limit} changed, {}", cause.as_str()),
            EventKind::Paced { limit, pace: Some(pace), cause: Some(cause) } => {
                format!("{name}: pace of {limit} {pace}, {}", cause.as_str())
            }
            EventKind::Paced { limit, .. } => format!("{name}: pace of {limit} at its quota"),
            EventKind::Debited { lease, debited } => {
                format!("{name}: {} debited {}", self.of(*lease), amounts(debited))
            }
            EventKind::Observed { lease, debited } => {
                format!("{name}: {} observed, debited {}", self.of(*lease), amounts(debited))
            }
            EventKind::Deferred { lease, refunded } => {
                format!("{name}: {} deferred, refunded {}", self.of(*lease), amounts(refunded))
            }
            EventKind::Refunded { lease, refunded } => {
                format!("{name}: {} refunded {}", self.of(*lease), amounts(refunded))
            }
            EventKind::Recharged { lease } => format!("{name}: {} recharged", self.of(*lease)),
            EventKind::Reported { lease, outcome, .. } => {
                format!("{name}: {} reported {}", self.of(*lease), outcome.as_str())
            }
            EventKind::Paused(view) => format!("{name}: {}", pause(view)),
            EventKind::UsageWarning => format!("{name}: usage warning"),
            EventKind::Withdrawn { lease } => format!("{name}: {} withdrawn", self.of(*lease)),
            EventKind::Resumed => format!("{name}: resumed"),
            EventKind::UsageSet { limit, used } => {
                format!("{name}: usage of {limit} set to {used}")
            }
            EventKind::Block(event) => format!("{name}: {}", self.block_event(event)),
            EventKind::Budget(event) => format!("{name}: {}", self.budget_event(event)),
        }
    }

    fn budget_event(&self, event: &BudgetEvent) -> String {
        match event {
            BudgetEvent::Charged { lease, charged, is_over } => {
                let verb = if *is_over { "debited" } else { "charged" };
                format!("{} {verb} {}", self.of(*lease), amounts(charged))
            }
            BudgetEvent::Corrected { lease, corrections } => {
                format!(
                    "{} corrected{}",
                    self.of(*lease),
                    corrected(&corrections.refunded, &corrections.debited)
                )
            }
            BudgetEvent::Synced { used, .. } => format!("synced to {}", amounts(used)),
            BudgetEvent::Over { entry, is_shadow } => {
                format!("over the {}budget {entry}", if *is_shadow { "shadow " } else { "" })
            }
        }
    }

    fn block_event(&self, event: &BlockEvent) -> String {
        let suffix = |verb: &str, units: &Vec<_>| match units.is_empty() {
            true => String::new(),
            false => format!(", {verb} {}", amounts(units)),
        };
        match event {
            BlockEvent::Opened { block, units: reserved } => {
                format!("block {block} opened, {}", units(reserved))
            }
            BlockEvent::SettledLate { lease, load, credited } => {
                let credited = suffix("credited", credited);
                format!("{} settled late, load {}{credited}", self.of(*lease), load.total())
            }
            BlockEvent::WrittenOff { block, debited } => {
                format!("block {block} written off, debited {}", amounts(debited))
            }
            BlockEvent::Ended { block, refunded } => {
                format!("block {block} ended{}", suffix("refunded", refunded))
            }
        }
    }

    /// Formats one line per event. If there are many, counts them by kind and by resource or
    /// template instead.
    pub fn events(&self, events: &[Event]) -> Vec<String> {
        if events.len() <= EVENTS_LISTED_MAX {
            return events
                .iter()
                .map(|event| {
                    format!("  . {}{}", self.event(event), prefixed(", lane ", event.lane.as_ref()))
                })
                .collect();
        }

        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for event in events {
            let kind = match &event.kind {
                EventKind::Queued { .. } => "queued",
                EventKind::Granted { .. } => "granted",
                EventKind::Ended { state: end, .. } => end.as_str(),
                EventKind::Refused { .. } => "refused",
                EventKind::LimitsChanged { .. } => "limits changed",
                EventKind::Deleted => "deleted",
                EventKind::Debited { .. } | EventKind::Observed { .. } => "debited",
                EventKind::Refunded { .. } => "refunded",
                EventKind::Deferred { .. } => "deferred",
                EventKind::Recharged { .. } => "recharged",
                EventKind::Reported { .. } => "reported",
                EventKind::Paused(_) => "paused",
                EventKind::UsageWarning => "usage warning",
                EventKind::Resumed => "resumed",
                EventKind::UsageSet { .. } => "usage set",
                EventKind::Paced { .. } => "paced",
                EventKind::Withdrawn { .. } => "withdrawn",
                EventKind::Block(_) => "block changed",
                EventKind::Budget(BudgetEvent::Over { .. }) => "over a budget",
                EventKind::Budget(_) => "changed as a budget",
            };
            let name =
                event.pattern.as_ref().map_or(event.resource.as_str(), |pattern| pattern.as_str());
            *counts.entry(format!("{name}: {kind}")).or_default() += 1;
        }

        counts.into_iter().map(|(kind, n)| format!("  . {kind} {n} times")).collect()
    }
}
