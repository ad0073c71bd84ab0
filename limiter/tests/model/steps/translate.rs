//! Translates steps into the core's commands.

use std::collections::BTreeMap;
use std::hash::Hasher;

use ratequeue_limiter as core;
use ratequeue_limiter::{
    Algorithm, LeaseId, LeaseSpec, LimitDraft, LimitName, LimitPatch, Patch, QueueSpec,
};

use siphasher::sip::SipHasher13;

use super::{
    Acquire, BillingChange, COSTS, Change, Command, Condition, Cost, Kind, Lane, LaneChange, Limit,
    Load, Report, Spec, Sync, TEMPLATES, Terms, TrueUp, Used,
};

/// The lease number of a block's first permit, its count of settled permits, and its salt.
pub type BlockTarget = (u64, u64, u128);

/// The names of the dimensions `a` and `b` from feature level 5 on. Earlier levels keep the names
/// `a` and `b`, because their digests are pinned.
pub const DIMENSIONS: Dimensions = ["a", "output_tokens"];
type Dimensions = [&'static str; 2];

/// An id that no lease has.
const UNKNOWN_LEASE: LeaseId = LeaseId { seq: 1 << 40, tag: 7 };

fn limit_name(name: &str) -> LimitName {
    LimitName::new(name).unwrap()
}

/// Converts a name of the model, in which a leading `*` marks a template.
pub fn resource_name(name: &str) -> core::ResourceName {
    match name.strip_prefix('*') {
        Some(template) => core::ResourceName::new(template).unwrap().of_template(),
        None => core::ResourceName::new(name).unwrap(),
    }
}

fn calendar(period_ms: u64, zone: &str) -> core::Calendar {
    let period = match period_ms {
        60_000 => core::CalendarPeriod::Minute,
        3_600_000 => core::CalendarPeriod::Hour,
        _ => core::CalendarPeriod::Day,
    };
    core::Calendar { period, zone: core::ZoneName::new(zone).unwrap() }
}

fn lane((key, lane): (&&str, &Lane)) -> (core::LaneKey, core::LaneSpec) {
    let amounts = |units: &BTreeMap<&str, u64>| {
        units.iter().map(|(limit, units)| (limit_name(limit), *units)).collect()
    };
    let Lane { weight, max_waiting, .. } = *lane;
    let (max, reserve) = (amounts(&lane.max), amounts(&lane.reserve));
    (core::LaneKey::new(key).unwrap(), core::LaneSpec { weight, max, reserve, max_waiting })
}

fn lane_patch(limit: &str, change: LaneChange) -> Option<core::LanePatch> {
    let mut patch = core::LanePatch::default();
    let amount = |units| Patch::Set([(limit_name(limit), units)].into());
    match change {
        LaneChange::Weight(weight) => patch.weight = Patch::Set(weight),
        LaneChange::Max(units) => patch.max = amount(units),
        LaneChange::Reserve(units) => patch.reserve = amount(units),
        LaneChange::Remove => return None,
    }
    Some(patch)
}

fn request(number: u64) -> core::RequestId {
    core::RequestId::new(&format!("r{number}")).unwrap()
}

fn map<'a>(units: impl Iterator<Item = (&'a str, u64)>) -> core::Load {
    let map: BTreeMap<_, _> = units.map(|(name, n)| (limit_name(name), n)).collect();
    core::Load::Map(map.into())
}

fn load(load: &Load, names: Dimensions) -> core::Load {
    match *load {
        Load::Scalar(n) => core::Load::Scalar(n),
        Load::Map { a, b } => map(names.into_iter().zip([a, b])),
    }
}

fn used(used: Option<Used>, names: Dimensions) -> Option<core::Load> {
    Some(match used? {
        Used::Scalar(n) => core::Load::Scalar(n),
        Used::Map(units) => {
            map(names.into_iter().zip(units).filter_map(|(name, n)| Some((name, n?))))
        }
    })
}

fn feedback(report: &Report) -> core::Feedback {
    let quota = core::ProviderQuota { limit: report.limit, reset_ms: report.reset_ms };
    let described = report.observed.filter(|_| quota != core::ProviderQuota::default());
    let outcome = |is_ok| if is_ok { core::WorkOutcome::Ok } else { core::WorkOutcome::Failed };
    let throttled = report.throttled.map(|_| core::WorkOutcome::Throttled);
    core::Feedback {
        quotas: described.iter().map(|(name, _)| (limit_name(name), quota)).collect(),
        outcome: throttled.or(report.is_ok.map(outcome)),
        retry_after_ms: report.throttled.flatten(),
        observed: report.observed.iter().map(|(name, left)| (limit_name(name), *left)).collect(),
        ..core::Feedback::default()
    }
}

fn cost(cost: Cost) -> core::Cost {
    match cost {
        Cost::One => core::Cost::One,
        Cost::Load => core::Cost::Load,
        Cost::DimensionA => core::Cost::Dimension(limit_name("a")),
        Cost::Output => core::Cost::Dimension(limit_name("output")),
        Cost::Spend => core::Cost::Dimension(limit_name("spend")),
    }
}

fn true_up(true_up: TrueUp) -> core::TrueUp {
    match true_up {
        TrueUp::Both => core::TrueUp::Both,
        TrueUp::DebitOnly => core::TrueUp::DebitOnly,
        TrueUp::None => core::TrueUp::None,
    }
}

fn draft(limit: &Limit) -> LimitDraft {
    let draft = LimitDraft {
        quota: Some(limit.quota),
        cost: Some(cost(limit.cost)),
        ..LimitDraft::default()
    };

    let algorithm = match limit.kind {
        Kind::Concurrency => return LimitDraft { kind: Some(core::Kind::Concurrency), ..draft },
        Kind::Window => Algorithm::SlidingWindow,
        Kind::Bucket => Algorithm::TokenBucket,
        Kind::Fixed(zone) => {
            let core::Calendar { period, zone } = calendar(limit.window_ms, zone);
            return LimitDraft {
                kind: Some(core::Kind::Rate),
                period: Some(period),
                time_zone: Some(zone),
                true_up: Some(true_up(limit.true_up)),
                ..draft
            };
        }
    };

    LimitDraft {
        kind: Some(core::Kind::Rate),
        algorithm: Some(algorithm),
        window_ms: Some(limit.window_ms),
        burst: limit.burst,
        overdraft: limit.overdraft.then_some(true),
        true_up: Some(true_up(limit.true_up)),
        ..draft
    }
}

fn spec(spec: &Spec) -> core::ResourceSpec {
    let limits = spec.limits.iter().map(|(name, limit)| (limit_name(name), draft(limit))).collect();
    let queue = QueueSpec {
        max_waiting: spec.max_waiting,
        max_wait_ms: spec.max_wait_ms,
        claim_ms: spec.claim_ms,
    };
    let lease = LeaseSpec { default_ttl_ms: spec.default_ttl_ms, max_ttl_ms: spec.max_ttl_ms };
    let feedback = core::FeedbackSpec {
        adaptive: spec.is_adaptive,
        max_pause_ms: spec.max_pause_ms,
        headroom_percent: spec.headroom_percent,
    };
    let prices = spec.billing.prices.iter().map(|(key, price)| (price_key(key), *price));
    let spec = core::ResourceSpec {
        feedback,
        lanes: spec.lanes.iter().map(lane).collect(),
        grants: grants(spec.is_fast),
        budgets: entries(&spec.billing.budgets),
        shadow_budgets: entries(&spec.billing.shadow_budgets),
        prices: prices.collect::<BTreeMap<_, _>>().into(),
        usage_days: spec.billing.usage_days,
        fail_fast: spec.fail_fast,
        ..core::ResourceSpec::new(limits, queue, lease).unwrap()
    };
    spec.validate().unwrap();
    spec
}

fn price_key(key: &str) -> core::PriceKey {
    core::PriceKey::new(key).unwrap()
}

fn entries(entries: &[&str]) -> Vec<core::BudgetEntry> {
    entries.iter().map(|entry| core::BudgetEntry::new(entry).unwrap()).collect()
}

fn patch_billing(patch: &mut core::ResourcePatch, change: &BillingChange) {
    match change {
        BillingChange::Budgets(list) => patch.budgets = Patch::Set(entries(list)),
        BillingChange::ShadowBudgets(list) => patch.shadow_budgets = Patch::Set(entries(list)),
        BillingChange::Price(key, price) => {
            patch.prices = Patch::Set([(price_key(key), *price)].into())
        }
        BillingChange::NoPrices => patch.prices = Patch::Reset,
        BillingChange::UsageDays(days) => patch.usage_days = Patch::Set(*days),
        BillingChange::FailFast(is_on) => patch.fail_fast = Patch::Set(*is_on),
    }
}

fn grants(is_fast: bool) -> core::Grants {
    if is_fast { core::Grants::Fast } else { core::Grants::Committed }
}

/// The id of a permit for a client without an API key.
pub fn permit_id(salt: u128, seq: u64) -> LeaseId {
    let mut hasher = SipHasher13::new_with_key(&salt.to_le_bytes());
    hasher.write(&seq.to_le_bytes());
    LeaseId { seq, tag: u32::try_from(hasher.finish() >> 32).unwrap() }
}

/// Translates a block holder's report. Without a `target` block, the report can only open one.
fn sync(sync: &Sync, target: Option<BlockTarget>, names: Dimensions) -> core::SyncBlocks {
    let node = sync.open.as_ref().map_or(0, |open| open.holder);
    let mut report = core::SyncBlocks::new(core::HolderId { node, process: 1 });
    if let Some((block, settled, salt)) = target {
        let numbers = (block + settled).saturating_add_signed(sync.skip)..;
        report.settles.extend(numbers.zip(&sync.settles).map(|(seq, (source, call))| {
            let (lease, ttl_ms) = (permit_id(salt, seq), source.ttl_ms.unwrap());
            core::Settle { lease, acquire: acquire(source, names), ttl_ms, call: *call }
        }));
        let close = |more| core::CloseBlock { block, granted: settled + more };
        report.closes.extend(sync.close.map(close));
    }
    report.opens.extend(sync.open.iter().map(|open| core::OpenBlock {
        resource: resource_name(sync.resource),
        sent_us: 0,
        salt: open.salt,
        units: COSTS.map(cost).into_iter().zip(open.units).collect(),
        ttl_ms: open.ttl_ms,
    }));
    report
}

fn set<T>(value: Option<T>) -> Patch<T> {
    value.map_or(Patch::Reset, Patch::Set)
}

/// Returns the patch of the named limit. Returns `None` to remove the limit, and for changes that
/// concern no limit.
fn change(change: &Change) -> Option<LimitPatch> {
    let mut patch = LimitPatch::default();
    match change {
        Change::Remove
        | Change::ClaimMs(_)
        | Change::Lane(..)
        | Change::Fast(_)
        | Change::Billing(_)
        | Change::Feedback(..) => return None,
        Change::Quota(quota) => patch.quota = Patch::Set(*quota),
        Change::Window(window_ms) => patch.window_ms = Patch::Set(*window_ms),
        Change::Burst(burst) => patch.burst = set(*burst),
        Change::Cost(next) => patch.cost = Patch::Set(cost(*next)),
        Change::Add(limit) => {
            let draft = draft(limit);
            patch = LimitPatch {
                kind: set(draft.kind),
                algorithm: set(draft.algorithm),
                quota: set(draft.quota),
                window_ms: set(draft.window_ms),
                burst: set(draft.burst),
                cost: set(draft.cost),
                true_up: set(draft.true_up),
                overdraft: draft.overdraft.map_or(Patch::Keep, Patch::Set),
                period: draft.period.map_or(Patch::Keep, Patch::Set),
                time_zone: draft.time_zone.map_or(Patch::Keep, Patch::Set),
            };
        }
    }

    Some(patch)
}

fn patch(limit: &str, next: &Change) -> core::ResourcePatch {
    let mut patch = core::ResourcePatch::default();
    if let Change::ClaimMs(claim_ms) = next {
        patch.queue =
            Patch::Set(core::QueuePatch { claim_ms: set(*claim_ms), ..Default::default() });
    } else if let Change::Billing(change) = next {
        patch_billing(&mut patch, change);
    } else if let Change::Fast(is_fast) = next {
        patch.grants = Patch::Set(grants(*is_fast));
    } else if let Change::Feedback(is_adaptive, headroom_percent) = next {
        patch.feedback = Patch::Set(core::FeedbackPatch {
            adaptive: Patch::Set(*is_adaptive),
            headroom_percent: Patch::Set(*headroom_percent),
            ..Default::default()
        });
    } else if let Change::Lane(key, change) = next {
        let key = core::LaneKey::new(key).unwrap();
        patch.lanes = Patch::Set([(key, lane_patch(limit, *change))].into());
    } else {
        patch.limits.insert(limit_name(limit), change(next));
    }
    patch
}

/// Returns the name pattern of a template, or `None` for any other resource.
fn pattern(name: &str) -> Option<core::NamePattern> {
    let (_, prefix) = TEMPLATES.iter().find(|(template, _)| *template == name)?;
    core::NamePattern::new(&format!("{prefix}*")).ok()
}

fn condition(condition: Condition) -> core::Condition {
    match condition {
        Condition::Any => core::Condition::Any,
        Condition::Absent => core::Condition::Absent,
        Condition::Version(version) => core::Condition::Version(version),
    }
}

/// Translates a model command into a core command. `lease_of` looks up the lease of a request, and
/// `block_of` looks up a block of a resource.
#[expect(clippy::too_many_lines, reason = "one arm for each command")]
pub fn command(
    command: &Command,
    level: u32,
    lease_of: impl Fn(u64) -> Option<LeaseId>,
    block_of: impl Fn(&str, usize) -> Option<BlockTarget>,
) -> core::Command {
    let names = if level < core::LEVEL_BUDGETS { ["a", "b"] } else { DIMENSIONS };
    let lease_of = |request: u64| lease_of(request).unwrap_or(UNKNOWN_LEASE);
    match command {
        Command::Put { request: id, resource, spec: next, condition: precondition } => {
            core::Command::PutResource(core::PutResource {
                condition: condition(*precondition),
                pattern: pattern(resource),
                ..core::PutResource::new(request(*id), resource_name(resource), spec(next))
            })
        }
        Command::Patch { request: id, resource, limit, change: next, condition: precondition } => {
            core::Command::PatchResource(core::PatchResource {
                condition: condition(*precondition),
                ..core::PatchResource::new(
                    request(*id),
                    resource_name(resource),
                    patch(limit, next),
                )
            })
        }
        Command::Delete { request: id, resource, force } => {
            core::Command::DeleteResource(core::DeleteResource {
                force: *force,
                ..core::DeleteResource::new(request(*id), resource_name(resource))
            })
        }
        Command::Acquire(source, 0) => core::Command::Acquire(acquire(source, names)),
        Command::Acquire(source, call) => {
            core::Command::Call(core::Call::new(acquire(source, names), *call))
        }
        Command::Reattach { request, call } => {
            core::Command::Reattach(core::Reattach { lease: lease_of(*request), call: *call })
        }
        Command::Detach { calls, for_good } => core::Command::Detach(core::Detach {
            calls: calls.iter().map(|(request, call)| (lease_of(*request), *call)).collect(),
            for_good: *for_good,
        }),
        Command::Release { request, report } => core::Command::Release(core::Release {
            feedback: feedback(report),
            billed: report.billed.map(|parts| map(parts.iter().copied())),
            counted: used(report.counted, names),
            counted_window_ms: report.counted_window_ms,
            basis: match (report.is_unused, report.is_estimated) {
                (true, _) if report.is_extended => core::Basis::UnusedExtended,
                (true, _) => core::Basis::Unused,
                (_, true) => core::Basis::Estimated,
                _ => core::Basis::Unstated,
            },
            details: details(report).boxed(),
            ..core::Release::new(lease_of(*request), used(report.used, names))
        }),
        Command::Extend { request, ttl_ms, report } => core::Command::Extend(core::Extend {
            used: used(report.used, names),
            feedback: feedback(report),
            ..core::Extend::new(lease_of(*request), ttl_ms.map(ttl))
        }),
        Command::Pause { request: id, resource, for_ms } => core::Command::Pause(core::Pause {
            for_ms: *for_ms,
            ..core::Pause::new(request(*id), resource_name(resource))
        }),
        Command::Resume { request: id, resource } => core::Command::Resume(core::Resume {
            request: request(*id),
            resource: resource_name(resource),
        }),
        Command::Cancel { requests } => core::Command::Cancel(core::Cancel {
            leases: requests.iter().map(|request| lease_of(*request)).collect(),
        }),
        Command::Recharge { request } => {
            core::Command::Recharge(core::Recharge { lease: lease_of(*request) })
        }
        Command::Keepalive { requests } => core::Command::Keepalive(core::Keepalive {
            leases: requests.iter().map(|request| lease_of(*request)).collect(),
        }),
        &Command::BeginPeriod { period_ms, zone, number, remaining_ms } => {
            let calendar = calendar(period_ms, zone);
            core::Command::BeginPeriod(core::BeginPeriod { calendar, number, remaining_ms })
        }
        Command::Sync(source) => {
            core::Command::SyncBlocks(sync(source, block_of(source.resource, source.block), names))
        }
        Command::Adopt { resource, block, skip, is_forged, .. } => {
            let lease =
                block_of(resource, *block).map_or(UNKNOWN_LEASE, |(first, settled, salt)| {
                    permit_id(salt, (first + settled).saturating_add_signed(*skip))
                });
            core::Command::Adopt(core::Adopt { lease, owner: is_forged.then_some(core::KeyId(1)) })
        }
        Command::Tick => core::Command::Tick,
    }
}

fn acquire(source: &Acquire, names: Dimensions) -> core::Acquire {
    let user = source.user.map(|user| ("user".to_owned(), user.to_owned()));
    core::Acquire {
        load: load(&source.load, names),
        priority: core::Priority::new(source.priority.into()).unwrap(),
        wait_ms: core::WaitMs::new(source.wait_ms).unwrap(),
        ttl_ms: source.ttl_ms.map(ttl),
        metadata: core::Metadata::new(user.into_iter().collect()).unwrap(),
        lane: source.given_lane().map(|lane| core::LaneName::new(lane).unwrap()),
        alternatives: source.alternatives.iter().map(|name| resource_name(name)).collect(),
        terms: terms(source.terms, names).boxed(),
        ..core::Acquire::new(request(source.request), resource_name(source.resource))
    }
}

fn paid(budgets: &[&str]) -> Vec<core::ResourceName> {
    budgets.iter().map(|name| resource_name(name)).collect()
}

fn terms(terms: Terms, [a, b]: Dimensions) -> core::BillTerms {
    core::BillTerms {
        earmark: terms.earmark.map(|most| map([a, b, "characters"].into_iter().zip(most))),
        priced_by: terms.priced_by.map(|keys| keys.iter().map(|key| price_key(key)).collect()),
        paid: terms.paid.map(paid),
        ..core::BillTerms::default()
    }
}

fn details(report: &Report) -> core::BillDetails {
    core::BillDetails {
        estimated_part: report.estimated_part.map(|parts| map(parts.iter().copied())),
        spend: report.spend,
        estimated_spend: report.estimated_spend,
        paid: report.paid.map(paid),
    }
}

fn ttl(ms: u64) -> core::TtlMs {
    core::TtlMs::new(ms).unwrap()
}
