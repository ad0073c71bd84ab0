//! The language of the golden scripts, and its parser, which produces log commands.
//!
//! `T` is a duration such as `90s`, and `N` a number. `KEY` is the request key of a lease.
//!
//! # Resources
//! ```text
//! put NAME LIMIT=RULE... [SETTING...] [if=absent|present|VERSION] [id=REQUEST]
//!     [claim=N [token=N]]     creates it only under this reservation of its name
//! patch NAME [LIMIT=CHANGE|null ...] [SETTING...] [queue=null] [lease=null] [if=...] [id=REQUEST]
//! delete NAME [if=...] [id=REQUEST]
//! pause NAME [for=T] [reason=TEXT] [id=REQUEST]
//! resume NAME [id=REQUEST]
//! set_usage NAME used=LIMIT.N/LIMIT.N [lane=LANE] [id=REQUEST]
//! claim NAME PLACEMENT [after=N]    reserves a name for a group
//! unclaim NAME NUMBER [token=N]     releases that reservation
//! fence NAME NUMBER                 invalidates the reservations up to NUMBER
//! ```
//! A `SETTING` is `max_waiting=N`, `max_wait=T`, `claim_within=T` (the queue's `claim_ms`),
//! `ttl=T`, `max_ttl=T`, `max_pause=T`, `headroom=PERCENT`, `adaptive=true`, or a lane such as
//! `lane.LANE=weight.3/max.tpm.10/reserve.tpm.5/max_waiting.2`. In a patch, `null` resets it.
//!
//! `RULE` is `window/10/60s`, `bucket/10/60s`, `concurrency/2` or `rate/10/60s`, followed by
//! optional fields: `/burst.5`, `/cost.input`, `/true_up.none`, `/overdraft.true`. A calendar
//! window is `fixed/10/period.day/zone.CET`. `CHANGE` consists only of fields, as in
//! `quota.20/burst.null`.
//!
//! The name of a template is `'*NAME'`. Its `put` and `claim` take `match=PATTERN`, and its
//! `delete` takes `force=true`.
//!
//! # Leases
//! ```text
//! acquire NAME [load=N|DIM.N/DIM.N] [wait=T] [prio=N] [ttl=T] [key=KEY] [meta.NAME=VALUE]
//!     [lane=LANE] [or=NAME/NAME] [try=true]      `try` is `try_in_outage`
//! crowd NAME N [as acquire]         N acquires in one entry
//! call NAME [call=N] [as acquire]   an acquire with a call number, which identifies one attempt
//! withdraw NAME [shared=true] [as acquire]   cancels the acquire with this key
//! attend KEY N                      attaches the attempt N to the lease
//! detach KEY N                      reports that the client of the attempt N has disconnected
//! forsake KEY N                     the same, for a client that cannot return
//! release KEY [REPORT...]
//! extend KEY [ttl=T] [REPORT...]
//! recharge KEY
//! keepalive KEY...
//! cancel KEY...
//! ```
//! A `REPORT` is `used=LOAD|{}`, `outcome=ok|failed|throttled`, `overloaded=true`, `retry=T`,
//! `observed=LIMIT.N/LIMIT.N`, `limit=N` or `reset=T`. The last two apply to every observed limit.
//!
//! # The log
//! ```text
//! at T              sets the log time of the following entries
//! tick              applies an entry that only runs the work that is due
//! begin, commit     the commands between them form one entry
//! level LEVEL       starts over with an empty state at this feature level
//! raise LEVEL       raises the feature level
//! reload            rebuilds the state from its records, as a restart does
//! period PERIOD NUMBER left=T [zone=ZONE]    the leader reports the period of a calendar
//! ```
//!
//! # Queries
//! ```text
//! get NAME, show NAME       the definition of a resource, and its usage
//! queue NAME, held NAME     its waiting leases, and its held leases
//! lanes NAME                its lanes
//! parts NAME lane=LANE      the ceilings and reserves of a lane
//! lease KEY, age KEY        a lease, and the age of its grant
//! blockers NAME KEY         the reasons why a lease waits, or timed out
//! route NAME                the reservation of the template that matches a name
//! now, due, size            the log time, the time of the next due work, and the record counts
//! list, templates, claims, api_keys
//! ```
//!
//! # API keys
//! ```text
//! api_key create ID NAME [secret=N] [scope=ACTION/PATTERN] [first=yes] [expires=N] [id=REQUEST]
//! api_key rotate ID secret=N until=N [id=REQUEST]
//! api_key revoke ID [now=N] [id=REQUEST]
//! ```
//!
//! `fast.rs` describes the commands for fast grants, and `billing.rs` those for budgets.

pub mod api_key;
pub mod billing;
pub mod fast;
pub mod print;
pub mod sharing;

use std::collections::BTreeMap;
use std::error::Error;

use goldenscript::{Argument, ArgumentConsumer};
use ratequeue_limiter::{
    Acquire, Algorithm, BudgetScope, ClaimName, Command, Condition, Cost, DeleteResource, Feedback,
    FeedbackPatch, FeedbackSpec, FenceClaims, IfPause, Kind, LeasePatch, LeaseSpec, LimitDraft,
    LimitName, LimitPatch, Load, LogTime, ManualPause, Patch, PatchResource, Pause, PauseChange,
    Placement, ProviderQuota, PutClaimed, PutResource, QueuePatch, QueueSpec, RequestId,
    ResourceName, ResourcePatch, ResourceSpec, Resume, SetUsage, TrueUp, TtlMs, UnclaimName,
    WorkOutcome,
};
use serde::de::{DeserializeOwned, IntoDeserializer};

pub type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Parses a duration such as `90s`, `2.5ms`, `7us`, `1m` or `31d` into microseconds.
pub fn time_us(text: &str) -> Result<u64> {
    let split = text
        .find(|c: char| c.is_ascii_alphabetic())
        .ok_or_else(|| format!("a time without unit: {text}"))?;
    let (number, unit) = text.split_at(split);

    let unit_us: u64 = match unit {
        "us" => 1,
        "ms" => 1_000,
        "s" => 1_000_000,
        "m" => 60_000_000,
        "d" => 86_400_000_000,
        _ => return Err(format!("unknown unit of time: {unit}").into()),
    };

    let (integer, fraction) = number.split_once('.').unwrap_or((number, ""));
    let mut us = integer.parse::<u64>()? * unit_us;
    let mut digit_us = unit_us;

    for digit in fraction.chars() {
        digit_us /= 10;
        us += u64::from(digit.to_digit(10).ok_or("not a digit")?) * digit_us;
    }

    Ok(us)
}

fn time_ms(text: &str) -> Result<u64> {
    Ok(time_us(text)? / 1000)
}

/// Parses a log time.
pub fn log_time(text: &str) -> Result<LogTime> {
    Ok(LogTime(time_us(text)?))
}

/// Parses a load such as `10` or `input.12/output.5`.
fn load(text: &str) -> Result<Load> {
    if let Ok(number) = text.parse() {
        return Ok(Load::Scalar(number));
    }
    let mut map = BTreeMap::new();
    for part in text.split('/').filter(|part| *part != "{}") {
        let (dimension, number) =
            part.split_once('.').ok_or_else(|| format!("invalid load: {text}"))?;
        map.insert(LimitName::new(dimension)?, number.parse()?);
    }
    Ok(Load::Map(map.into()))
}

fn kind(text: &str) -> Result<(Kind, Option<Algorithm>)> {
    Ok(match text {
        "window" => (Kind::Rate, Some(Algorithm::SlidingWindow)),
        "bucket" => (Kind::Rate, Some(Algorithm::TokenBucket)),
        "fixed" => (Kind::Rate, Some(Algorithm::FixedWindow)),
        "rate" => (Kind::Rate, None),
        "concurrency" => (Kind::Concurrency, None),
        _ => return Err(format!("unknown kind of limit: {text}").into()),
    })
}

fn cost(text: &str) -> Result<Cost> {
    Ok(match text {
        "one" => Cost::One,
        "load" => Cost::Load,
        dimension => Cost::Dimension(LimitName::new(dimension)?),
    })
}

fn true_up(text: &str) -> Result<TrueUp> {
    Ok(match text {
        "both" => TrueUp::Both,
        "debit_only" => TrueUp::DebitOnly,
        "none" => TrueUp::None,
        _ => return Err(format!("unknown true_up: {text}").into()),
    })
}

/// Parses the value of a patch field. `null` resets the field.
fn parse_patch<T>(text: &str, parse: impl FnOnce(&str) -> Result<T>) -> Result<Patch<T>> {
    if text == "null" { Ok(Patch::Reset) } else { Ok(Patch::Set(parse(text)?)) }
}

/// Parses any `FromStr` value. It is also used for booleans.
fn number<T: std::str::FromStr<Err: Error + 'static>>(text: &str) -> Result<T> {
    Ok(text.parse()?)
}

/// Parses a change to a limit, such as `quota.20/burst.null`.
fn limit_patch(text: &str) -> Result<LimitPatch> {
    let mut patch = LimitPatch::default();
    for part in text.split('/') {
        let (field, value) =
            part.split_once('.').ok_or_else(|| format!("not FIELD.VALUE: {part}"))?;
        match field {
            "kind" => {
                let (kind, algorithm) = kind(value)?;
                patch.kind = Patch::Set(kind);
                patch.algorithm = algorithm.map_or(Patch::Keep, Patch::Set);
            }
            "algorithm" => {
                patch.algorithm =
                    parse_patch(value, |text| kind(text)?.1.ok_or_else(|| "no algorithm".into()))?
            }
            "quota" => patch.quota = parse_patch(value, number)?,
            "window" => patch.window_ms = parse_patch(value, time_ms)?,
            "burst" => patch.burst = parse_patch(value, number)?,
            "cost" => patch.cost = parse_patch(value, cost)?,
            "overdraft" => patch.overdraft = parse_patch(value, number)?,
            "period" => patch.period = parse_patch(value, sharing::period)?,
            "zone" => patch.time_zone = parse_patch(value, sharing::zone)?,
            "true_up" => patch.true_up = parse_patch(value, true_up)?,
            _ => return Err(format!("unknown field of a limit: {field}").into()),
        }
    }

    Ok(patch)
}

/// Parses a limit such as `window/10/60s/cost.one`. The quota and the window are optional.
fn limit_draft(text: &str) -> Result<LimitDraft> {
    let mut parts = text.split('/').peekable();
    let (kind, algorithm) = kind(parts.next().unwrap_or_default())?;
    let mut draft = LimitDraft { kind: Some(kind), algorithm, ..LimitDraft::default() };
    draft.quota = parts.next_if(|part| !part.contains('.')).map(number).transpose()?;
    draft.window_ms = parts.next_if(|part| !part.contains('.')).map(time_ms).transpose()?;

    for part in parts {
        let (field, value) =
            part.split_once('.').ok_or_else(|| format!("not FIELD.VALUE: {part}"))?;
        match field {
            "window" => draft.window_ms = Some(time_ms(value)?),
            "burst" => draft.burst = Some(number(value)?),
            "cost" => draft.cost = Some(cost(value)?),
            "overdraft" => draft.overdraft = Some(number(value)?),
            "true_up" => draft.true_up = Some(true_up(value)?),
            "period" => draft.period = Some(sharing::period(value)?),
            "zone" => draft.time_zone = Some(sharing::zone(value)?),
            "algorithm" => draft.algorithm = self::kind(value)?.1,
            _ => return Err(format!("unknown field of a limit: {field}").into()),
        }
    }

    Ok(draft)
}

/// Parses the `if` argument, the precondition of a change.
fn condition(args: &mut ArgumentConsumer<'_>) -> Result<Condition> {
    Ok(match args.lookup("if").map(|arg| arg.value.as_str()) {
        None => Condition::Any,
        Some("absent") => Condition::Absent,
        Some("present") => Condition::Present,
        Some(version) => Condition::Version(version.parse()?),
    })
}

/// Consumes the argument `key=VALUE`, and returns its value.
fn take<'a>(args: &mut ArgumentConsumer<'a>, key: &str) -> Option<&'a str> {
    args.lookup(key).map(|arg| arg.value.as_str())
}

/// Parses the name of a resource, or `*NAME` for a template.
pub fn resource(args: &mut ArgumentConsumer<'_>) -> Result<ResourceName> {
    let name = &args.next_pos().ok_or("missing resource name")?.value;
    Ok(match name.strip_prefix('*') {
        Some(template) => ResourceName::new(template)?.of_template(),
        None => ResourceName::new(name)?,
    })
}

/// Returns the request id of a change: the `id` argument, or an id generated from `serial`, a
/// number that is unique within the script.
fn request_id(args: &mut ArgumentConsumer<'_>, serial: u64) -> Result<RequestId> {
    Ok(RequestId::new(&take(args, "id").map_or_else(|| format!("change-{serial}"), str::to_owned))?)
}

/// Parses a put. Returns the validation error if the resource is invalid.
pub fn put(args: &mut ArgumentConsumer<'_>, serial: u64) -> Result<PutResource> {
    let (resource, request, condition) =
        (resource(args)?, request_id(args, serial)?, condition(args)?);
    let (mut queue, mut lease) = (QueueSpec::default(), LeaseSpec::default());
    let mut feedback = FeedbackSpec {
        headroom_percent: take(args, "headroom").map_or(Ok(0), number)?,
        adaptive: take(args, "adaptive") == Some("true"),
        ..FeedbackSpec::default()
    };

    for (key, field) in [
        ("max_pause", &mut feedback.max_pause_ms),
        ("max_wait", &mut queue.max_wait_ms),
        ("claim_within", &mut queue.claim_ms),
        ("ttl", &mut lease.default_ttl_ms),
        ("max_ttl", &mut lease.max_ttl_ms),
    ] {
        *field = take(args, key).map(time_ms).transpose()?.unwrap_or(*field);
    }

    queue.max_waiting =
        take(args, "max_waiting").map(number).transpose()?.unwrap_or(queue.max_waiting);
    let pattern = sharing::pattern(args)?;
    let (mut limits, mut settings) = (BTreeMap::new(), ResourcePatch::default());
    settings.grants =
        take(args, "grants").map_or(Ok(Patch::Keep), |text| parse_patch(text, fast::grants))?;
    // Each remaining argument is a lane, a billing setting, or else a limit.
    for arg in args.rest_key() {
        if !sharing::add_lane(arg, &mut settings)? && !billing::add_setting(arg, &mut settings)? {
            limits.insert(limit_name(arg)?, limit_draft(&arg.value)?);
        }
    }

    let spec =
        ResourceSpec::new(limits, queue, lease)?.with_feedback(feedback)?.patched(&settings)?;
    Ok(PutResource { condition, pattern, ..PutResource::new(request, resource, spec) })
}

/// Parses the claim number and the fencing token of a put, if it has a `claim` argument.
pub fn claim_of_put(args: &mut ArgumentConsumer<'_>) -> Result<Option<(u64, u64)>> {
    let token = take(args, "token").map(number).transpose()?.unwrap_or(0);
    Ok(take(args, "claim").map(number).transpose()?.map(|claim| (claim, token)))
}

/// Builds a `PutClaimed` command if there is a claim, and a plain `PutResource` otherwise.
pub fn put_command(claim: Option<(u64, u64)>, put: PutResource, scope: BudgetScope) -> Command {
    match claim {
        Some((claim, fencing_token)) => {
            Command::PutClaimed(PutClaimed { scope, ..PutClaimed::new(put, claim, fencing_token) })
        }
        None => Command::PutResource(put),
    }
}

/// Consumes the next positional argument, which must be a number.
pub fn next_number(args: &mut ArgumentConsumer<'_>) -> Result<u64> {
    number(&args.next_pos().ok_or("missing number")?.value)
}

/// Parses the arguments of `claim`.
pub fn claim(args: &mut ArgumentConsumer<'_>) -> Result<ClaimName> {
    let resource = resource(args)?;
    let placement = Placement::new(&args.next_pos().ok_or("missing placement")?.value)?;
    Ok(ClaimName {
        after: take(args, "after").map(number).transpose()?.unwrap_or(0),
        pattern: sharing::pattern(args)?,
        ..ClaimName::new(resource, placement)
    })
}

/// Parses the arguments of `unclaim`.
pub fn unclaim(args: &mut ArgumentConsumer<'_>) -> Result<UnclaimName> {
    let (resource, number) = (resource(args)?, next_number(args)?);
    Ok(UnclaimName {
        resource,
        number,
        fencing_token: take(args, "token").map(self::number).transpose()?.unwrap_or(0),
    })
}

/// Parses the arguments of `fence`.
pub fn fence(args: &mut ArgumentConsumer<'_>) -> Result<FenceClaims> {
    Ok(FenceClaims { resource: resource(args)?, number: next_number(args)? })
}

fn limit_name(arg: &Argument) -> Result<LimitName> {
    Ok(LimitName::new(arg.key.as_deref().unwrap_or_default())?)
}

/// Parses the arguments of `patch`.
pub fn patch(args: &mut ArgumentConsumer<'_>, serial: u64) -> Result<PatchResource> {
    let (resource, request, condition) =
        (resource(args)?, request_id(args, serial)?, condition(args)?);
    let scope = billing::scope(args)?;
    let mut patch = ResourcePatch::default();
    let (mut queue, mut lease) = (QueuePatch::default(), LeasePatch::default());
    let mut feedback = FeedbackPatch::default();

    for arg in args.rest_key() {
        let value = arg.value.as_str();
        match arg.key.as_deref().unwrap_or_default() {
            "max_waiting" => queue.max_waiting = parse_patch(value, number)?,
            "max_wait" => queue.max_wait_ms = parse_patch(value, time_ms)?,
            "claim_within" => queue.claim_ms = parse_patch(value, time_ms)?,
            "ttl" => lease.default_ttl_ms = parse_patch(value, time_ms)?,
            "max_ttl" => lease.max_ttl_ms = parse_patch(value, time_ms)?,
            "max_pause" => feedback.max_pause_ms = parse_patch(value, time_ms)?,
            "headroom" => feedback.headroom_percent = parse_patch(value, number)?,
            "adaptive" => feedback.adaptive = parse_patch(value, |text| Ok(text == "true"))?,
            "grants" => patch.grants = parse_patch(value, fast::grants)?,
            "feedback" => patch.feedback = Patch::Reset,
            "queue" => patch.queue = Patch::Reset,
            "lease" => patch.lease = Patch::Reset,
            _ if sharing::add_lane(arg, &mut patch)? || billing::add_setting(arg, &mut patch)? => {}
            _ if value == "null" => _ = patch.limits.insert(limit_name(arg)?, None),
            _ => _ = patch.limits.insert(limit_name(arg)?, Some(limit_patch(value)?)),
        }
    }

    if queue != QueuePatch::default() {
        patch.queue = Patch::Set(queue);
    }

    if lease != LeasePatch::default() {
        patch.lease = Patch::Set(lease);
    }

    if feedback != FeedbackPatch::default() {
        patch.feedback = Patch::Set(feedback);
    }

    Ok(PatchResource { condition, scope, ..PatchResource::new(request, resource, patch) })
}

/// Parses the arguments of `delete`.
pub fn delete(args: &mut ArgumentConsumer<'_>, serial: u64) -> Result<DeleteResource> {
    let resource = resource(args)?;
    Ok(DeleteResource {
        condition: condition(args)?,
        force: take(args, "force").map_or(Ok(false), number)?,
        scope: billing::scope(args)?,
        ..DeleteResource::new(request_id(args, serial)?, resource)
    })
}

/// Parses the arguments of `acquire`.
pub fn acquire(args: &mut ArgumentConsumer<'_>, serial: u64) -> Result<Acquire> {
    let resource = resource(args)?;
    let key = take(args, "key").map_or_else(|| format!("k{serial}"), str::to_owned);
    let acquire = Acquire {
        load: take(args, "load").map(load).transpose()?.unwrap_or(Load::Scalar(1)),
        priority: decode_unchecked(take(args, "prio").map(number).transpose()?.unwrap_or(5_u8))?,
        wait_ms: decode_unchecked(take(args, "wait").map(time_ms).transpose()?.unwrap_or(0))?,
        ttl_ms: ttl(args)?,
        lane: sharing::lane(args)?,
        alternatives: sharing::alternatives(args)?,
        terms: billing::terms(args)?,
        try_in_outage: take(args, "try").map_or(Ok(false), number)?,
        ..Acquire::new(RequestId::new(&key)?, resource)
    };

    let mut metadata = BTreeMap::new();
    for arg in args.rest_key() {
        let name = arg
            .key
            .as_deref()
            .and_then(|key| key.strip_prefix("meta."))
            .ok_or("unknown argument of an acquire")?;
        metadata.insert(name.to_owned(), arg.value.clone());
    }

    Ok(Acquire { metadata: decode_unchecked(metadata)?, ..acquire })
}

/// Decodes a value without checking its bounds, as if from the log of an old version.
fn decode_unchecked<T: DeserializeOwned>(
    value: impl IntoDeserializer<'static, serde::de::value::Error>,
) -> Result<T> {
    Ok(T::deserialize(value.into_deserializer())?)
}

/// Parses the `used` argument.
pub fn used(args: &mut ArgumentConsumer<'_>) -> Result<Option<Load>> {
    take(args, "used").map(load).transpose()
}

/// Parses the `ttl` argument of an acquire or an extend.
pub fn ttl(args: &mut ArgumentConsumer<'_>) -> Result<Option<TtlMs>> {
    take(args, "ttl").map(|text| decode_unchecked(time_ms(text)?)).transpose()
}

/// Parses the feedback of a release or an extend.
pub fn feedback(args: &mut ArgumentConsumer<'_>) -> Result<Feedback> {
    let outcomes = [WorkOutcome::Ok, WorkOutcome::Failed, WorkOutcome::Throttled];
    let outcome = take(args, "outcome").map(|text| {
        outcomes.into_iter().find(|known| known.as_str() == text).ok_or("no such outcome")
    });
    let Load::Map(observed) = load(take(args, "observed").unwrap_or("{}"))? else {
        return Err("observed must be LIMIT.N".into());
    };
    // `limit` and `reset` apply to every observed limit.
    let quota = ProviderQuota {
        limit: take(args, "limit").map(number).transpose()?,
        reset_ms: take(args, "reset").map(time_ms).transpose()?,
    };
    let limits_with_quota = observed.keys().filter(|_| quota != ProviderQuota::default());
    Ok(Feedback {
        quotas: limits_with_quota.map(|name| (name.clone(), quota)).collect(),
        outcome: outcome.transpose()?,
        overloaded: take(args, "overloaded").map_or(Ok(false), number)?,
        retry_after_ms: take(args, "retry").map(time_ms).transpose()?,
        observed: (*observed).clone(),
    })
}

/// Parses the arguments of `pause`.
pub fn pause(args: &mut ArgumentConsumer<'_>, serial: u64) -> Result<Pause> {
    let resource = resource(args)?;
    Ok(Pause {
        for_ms: take(args, "for").map(time_ms).transpose()?,
        reason: take(args, "reason").map(str::to_owned),
        ..Pause::new(request_id(args, serial)?, resource)
    })
}

/// Parses the arguments of `resume`.
pub fn resume(args: &mut ArgumentConsumer<'_>, serial: u64) -> Result<Resume> {
    Ok(Resume { resource: resource(args)?, request: request_id(args, serial)? })
}

/// Parses the condition of a pause or a resume: `seen=none`, `seen=timed` or `seen=lasting`, and
/// `seen_reason`.
pub fn if_pause(args: &mut ArgumentConsumer<'_>, change: PauseChange) -> Option<Command> {
    let kind = take(args, "seen")?;
    let reason = take(args, "seen_reason").map(str::to_owned);
    let seen = (kind != "none").then_some(ManualPause { reason, is_timed: kind == "timed" });
    Some(Command::IfPause(Box::new(IfPause { seen, change })))
}

/// Parses the arguments of `set_usage`.
pub fn set_usage(args: &mut ArgumentConsumer<'_>, serial: u64) -> Result<SetUsage> {
    let Some(Load::Map(units)) = used(args)? else { return Err("used must be LIMIT.N".into()) };
    Ok(SetUsage {
        resource: resource(args)?,
        request: request_id(args, serial)?,
        lane: sharing::lane(args)?,
        used: (*units).clone(),
    })
}
