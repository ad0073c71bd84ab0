//! The stored and hashed form of commands and records must not change when they gain a field.
//! Replicas of different versions must have the same digest at the same entry, and a request that
//! is retried with the same key after an upgrade must not be a conflict.
//!
//! A group's *feature level* decides which commands it accepts. `Command::level` returns the lowest
//! level that can read a command. Values are encoded with postcard. Fields that were added after
//! level 1 are written only if they are set, as a marker, then pairs of field number and value,
//! then 0.

use std::collections::BTreeMap;

use ratequeue_limiter::{
    Acquire, Adopt, Algorithm, BeginPeriod, Calendar, CalendarPeriod, ClaimName, Command,
    Condition, Cost, DeleteResource, Extend, FastRequest, Feedback, FeedbackPatch, Grants, Holder,
    HolderId, KeyId, Kind, LEVEL_FAST, LEVEL_PACE, LEVEL_PROBE_PAUSES, LEVEL_SHARING, LaneKey,
    LaneName, LanePatch, LaneSpec, LeaseId, LeaseSpec, LimitDraft, LimitName, LimitPatch, Load,
    LogTime, Metadata, NamePattern, Patch, PatchResource, Placement, Priority, ProviderQuota,
    PutResource, QueueSpec, RecordKey, Release, Reply, Report, RequestId, ResourceName,
    ResourcePatch, ResourceSpec, State, TtlMs, WaitMs, WorkOutcome, ZoneName,
};

/// Digests of a state at level 1 after each entry of [`apply_level_1_commands`]. They were recorded
/// with commit 66656ad, and every later version must compute the same ones.
const LEVEL_1_DIGESTS: [u64; 11] = [
    12_601_613_584_367_557_791,
    4_991_062_422_078_383_756,
    2_775_314_583_223_026_532,
    12_701_493_627_146_878_551,
    3_838_478_941_369_047_380,
    7_104_880_166_941_204_273,
    3_445_047_919_073_819_355,
    13_654_480_808_074_218_738,
    16_415_912_237_181_176_976,
    2_220_515_333_604_123_066,
    13_885_066_215_822_285_009,
];

fn limits() -> BTreeMap<LimitName, LimitDraft> {
    let slots =
        LimitDraft { kind: Some(Kind::Concurrency), quota: Some(2), ..LimitDraft::default() };
    let tpm = LimitDraft {
        kind: Some(Kind::Rate),
        algorithm: Some(Algorithm::SlidingWindow),
        quota: Some(1_000),
        window_ms: Some(60_000),
        ..LimitDraft::default()
    };
    BTreeMap::from([
        (LimitName::new("slots").unwrap(), slots),
        (LimitName::new("tpm").unwrap(), tpm),
    ])
}

fn request_id(key: &str) -> RequestId {
    RequestId::new(key).unwrap()
}

fn put(name: &str) -> Command {
    Command::PutResource(PutResource {
        request: request_id(&format!("put-{name}")),
        resource: ResourceName::new(name).unwrap(),
        spec: ResourceSpec::new(limits(), QueueSpec::default(), LeaseSpec::default()).unwrap(),
        condition: Condition::Any,
        pattern: None,
    })
}

fn acquire(key: &str, load: Load) -> Command {
    Command::Acquire(Acquire {
        request: request_id(key),
        resource: ResourceName::new("api").unwrap(),
        load,
        priority: Priority::new(3).unwrap(),
        wait_ms: WaitMs::new(60_000).unwrap(),
        ttl_ms: Some(TtlMs::new(20_000).unwrap()),
        metadata: Metadata::new(BTreeMap::from([("job".to_owned(), "4711".to_owned())])).unwrap(),
        lane: None,
        alternatives: Vec::new(),
        terms: None,
        try_in_outage: false,
    })
}

/// Applies each command that clients send in its own entry, including those whose responses are
/// retained. Returns the digest after each entry.
fn apply_level_1_commands(state: &mut State) -> Vec<u64> {
    let mut digests = Vec::new();
    let mut leases: Vec<LeaseId> = Vec::new();
    // Applies one entry per second of log time, and returns the ids of all leases so far.
    let mut apply = |state: &mut State, command: Command| {
        let index = digests.len() as u64 + 1;
        let applied = state.apply(index, LogTime(index * 1_000_000), vec![command]);
        match &applied.outcomes[0] {
            Ok(Reply::Acquired(view)) => leases.push(view.id),
            Ok(_) => {}
            Err(rejection) => panic!("{rejection:?}"),
        }
        digests.push(state.digest());
        leases.clone()
    };

    apply(state, put("api"));
    apply(state, put("other"));
    apply(state, acquire("a", Load::Scalar(10)));
    apply(
        state,
        acquire("b", Load::Map(BTreeMap::from([(LimitName::new("input").unwrap(), 7)]).into())),
    );
    let leases = apply(state, acquire("c", Load::Scalar(20)));

    apply(state, Command::Extend(Extend::new(leases[1], Some(TtlMs::new(30_000).unwrap()))));

    apply(state, Command::Release(Release::new(leases[0], Some(Load::Scalar(5)))));
    let patch = ResourcePatch { lease: Patch::Reset, ..ResourcePatch::default() };
    let resource = ResourceName::new("api").unwrap();

    apply(
        state,
        Command::PatchResource(PatchResource {
            request: request_id("patch"),
            resource,
            patch,
            condition: Condition::Any,
            scope: None,
        }),
    );

    let resource = ResourceName::new("other").unwrap();
    apply(
        state,
        Command::DeleteResource(DeleteResource {
            request: request_id("delete"),
            resource,
            condition: Condition::Any,
            force: false,
            scope: None,
        }),
    );

    // Retry the acquire `b` with the same key.
    apply(
        state,
        acquire("b", Load::Map(BTreeMap::from([(LimitName::new("input").unwrap(), 7)]).into())),
    );
    apply(state, Command::Tick);
    digests
}

#[test]
fn level_1_records_keep_their_bytes() {
    assert_eq!(apply_level_1_commands(&mut State::new()), LEVEL_1_DIGESTS);
}

#[test]
fn level_4_fields_have_fixed_numbers_and_set_the_level() {
    // `u64::MAX` as a varint. It introduces the numbered fields that were added after level 1.
    const MARKER: [u8; 10] = [255, 255, 255, 255, 255, 255, 255, 255, 255, 1];
    let lease = LeaseId { seq: 7, tag: 8 };
    let level_and_bytes =
        |command: Command| (command.level(), postcard::to_stdvec(&command).unwrap());
    // The bytes are the command (4 is a release, 5 an extend), the lease's `seq` and `tag`, and
    // `None` for `used` or `ttl_ms`.
    assert_eq!(level_and_bytes(Command::Release(Release::new(lease, None))), (1, vec![4, 7, 8, 0]));
    assert_eq!(level_and_bytes(Command::Extend(Extend::new(lease, None))), (1, vec![5, 7, 8, 0]));

    let feedback = Feedback { outcome: Some(WorkOutcome::Throttled), ..Feedback::default() };
    let release = Release {
        billed: None,
        counted: None,
        counted_window_ms: None,
        if_waiting: false,
        details: None,
        basis: ratequeue_limiter::Basis::Unstated,
        lease,
        used: None,
        feedback: feedback.clone(),
    };
    // Field 1 is the feedback: `Some(Throttled)` as `1, 2`, no retry delay, and no observed limits.
    // Then 0 ends the numbered fields, and the last 0 is `None` for `used`.
    let bytes = [&[4, 7, 8][..], &MARKER, &[1, 1, 2, 0, 0], &[0, 0]].concat();
    assert_eq!(level_and_bytes(Command::Release(release)), (4, bytes));
    let extend = Extend { lease, ttl_ms: None, used: Some(Load::Scalar(9)), feedback };
    // Field 1 is `used`: `Some(Scalar(9))` as `1, 0, 9`. Field 2 is the same feedback.
    let bytes = [&[5, 7, 8][..], &MARKER, &[1, 1, 0, 9], &[2, 1, 2, 0, 0], &[0, 0]].concat();
    assert_eq!(level_and_bytes(Command::Extend(extend)), (4, bytes));
}

/// The encoded commands of [`pace_commands`], one per line.
const PACE: &str = include_str!("stored/pace.hex");

/// Commands that use every field that was added for the adaptive pace.
fn pace_commands() -> Vec<Command> {
    let Command::PutResource(mut put) = put("api") else { unreachable!() };
    put.spec.feedback.adaptive = true;
    let patch = |adaptive| {
        let feedback = Patch::Set(FeedbackPatch { adaptive, ..FeedbackPatch::default() });
        Command::PatchResource(PatchResource {
            request: request_id("patch"),
            resource: ResourceName::new("api").unwrap(),
            patch: ResourcePatch { feedback, ..ResourcePatch::default() },
            condition: Condition::Any,
            scope: None,
        })
    };
    let (lease, tpm) = (LeaseId { seq: 7, tag: 8 }, LimitName::new("tpm").unwrap());
    let feedback = |limit, reset_ms| Feedback {
        observed: [(tpm.clone(), 12)].into(),
        quotas: [(tpm.clone(), ProviderQuota { limit, reset_ms })].into(),
        ..Feedback::default()
    };
    vec![
        Command::PutResource(put),
        patch(Patch::Set(true)),
        patch(Patch::Reset),
        Command::Release(Release {
            billed: None,
            counted: None,
            counted_window_ms: None,
            if_waiting: false,
            details: None,
            basis: ratequeue_limiter::Basis::Unstated,
            lease,
            used: None,
            feedback: feedback(Some(90), Some(40)),
        }),
        Command::Release(Release {
            billed: None,
            counted: None,
            counted_window_ms: None,
            if_waiting: false,
            details: None,
            basis: ratequeue_limiter::Basis::Unstated,
            lease,
            used: None,
            feedback: feedback(None, Some(40)),
        }),
        Command::Extend(Extend { feedback: feedback(Some(90), None), ..Extend::new(lease, None) }),
    ]
}

#[test]
fn the_commands_of_the_pace_keep_their_bytes() {
    let mut lines = String::new();
    for (index, command) in (1..).zip(pace_commands()) {
        assert_eq!(command.level(), LEVEL_PACE, "{command:?}");
        let bytes = postcard::to_stdvec(&command).unwrap();
        assert_eq!(postcard::from_bytes::<Command>(&bytes).unwrap(), command);
        lines += &format!("command {index}: {}\n", hex(&command));
    }
    assert_eq!(lines, PACE, "\nthe format changed:\n{lines}");
}

/// Creates an adaptive resource. For each report, acquires a lease of `load` and releases it with
/// that report. Commands are `every_us` apart.
fn state_after_reports(level: u32, every_us: u64, load: u64, reports: Vec<Feedback>) -> State {
    let (mut state, mut index) = (State::at_level(level), 0);
    let mut apply = |command| {
        index += 1;
        state.apply(index, LogTime(index * every_us), vec![command]).outcomes.remove(0).unwrap()
    };
    apply(pace_commands().remove(0));
    for (nth, feedback) in reports.into_iter().enumerate() {
        let acquired = apply(acquire(&format!("r{nth}"), Load::Scalar(load)));
        let Reply::Acquired(lease) = acquired else { unreachable!() };
        apply(Command::Release(Release { feedback, ..Release::new(lease.id, None) }));
    }
    state
}

/// Returns the key and the record of the only resource, in hexadecimal.
fn resource_hex(state: &State) -> String {
    hex(&state.to_records().find(|(key, _)| matches!(key, RecordKey::Resource(_))).unwrap())
}

/// Builds the feedback for a 429 with this retry delay.
fn throttled_for(retry_after_ms: u64) -> Feedback {
    let (outcome, retry_after_ms) = (Some(WorkOutcome::Throttled), Some(retry_after_ms));
    Feedback { outcome, retry_after_ms, ..Feedback::default() }
}

#[test]
fn a_resource_with_a_reduced_pace_keeps_its_bytes() {
    let tpm = LimitName::new("tpm").unwrap();
    let observed = Feedback { observed: [(tpm, 500)].into(), ..Feedback::default() };
    let state = state_after_reports(LEVEL_PACE, 1_000, 200, vec![observed, throttled_for(60_000)]);

    let usage = state.usage(&ResourceName::new("api").unwrap(), state.now()).unwrap();
    // Limits are in name order, so the second is `tpm`. The 429 must have reduced its pace.
    assert!(usage.limits[1].pace.is_some(), "{usage:?}");
    assert_eq!(resource_hex(&state), include_str!("stored/paced_resource.hex").trim_end());
}

/// A *rest* is a short pause after a 429 from a provider whose headers show free quota. The number
/// of requests that succeed between probe pauses tells a hidden limit from a busy provider.
#[test]
fn a_resource_between_two_rests_keeps_its_bytes() {
    let tpm = LimitName::new("tpm").unwrap();
    let unthrottled = Feedback {
        observed: [(tpm.clone(), 900)].into(),
        quotas: [(tpm, ProviderQuota { limit: Some(1_000), reset_ms: None })].into(),
        ..Feedback::default()
    };
    let reports = vec![
        unthrottled.clone(),
        throttled_for(500),
        unthrottled.clone(),
        unthrottled,
        throttled_for(500),
    ];
    // One command is applied every 0.6 s, so that each rest has ended before the next request.
    let state = state_after_reports(LEVEL_PROBE_PAUSES, 600_000, 1, reports);

    assert_eq!(resource_hex(&state), include_str!("stored/probe_pauses.hex").trim_end());
}

#[test]
fn a_nested_field_sets_the_level_of_its_command() {
    let level_of_put = |change: fn(&mut ResourceSpec)| {
        let Command::PutResource(mut put) = put("api") else { unreachable!("a put") };
        change(&mut put.spec);
        Command::PutResource(put).level()
    };
    // `claim_ms` was added at level 2. The feedback settings and `overdraft` were added at level 4.
    assert_eq!(level_of_put(|_| {}), 1);
    assert_eq!(level_of_put(|spec| spec.queue.claim_ms = 0), 2);
    assert_eq!(level_of_put(|spec| spec.feedback.headroom_percent = 1), 4);
    assert_eq!(
        level_of_put(|spec| spec.limits.values_mut().for_each(|limit| limit.overdraft = true)),
        4
    );

    let level_of_patch = |patch| {
        let (request, resource) = (request_id("patch"), ResourceName::new("api").unwrap());
        Command::PatchResource(PatchResource {
            request,
            resource,
            patch,
            condition: Condition::Any,
            scope: None,
        })
        .level()
    };
    let limit = LimitPatch { overdraft: Patch::Reset, ..LimitPatch::default() };
    let limits = BTreeMap::from([(LimitName::new("tpm").unwrap(), Some(limit))]);
    assert_eq!(level_of_patch(ResourcePatch { limits, ..ResourcePatch::default() }), 4);
    assert_eq!(
        level_of_patch(ResourcePatch { feedback: Patch::Reset, ..ResourcePatch::default() }),
        4
    );
}

/// The encoded commands of [`sharing_commands`] and the resulting records, one per line.
const SHARING: &str = include_str!("stored/sharing.hex");

/// Commands that use every field that was added for lanes, templates, calendar windows and pools.
#[expect(clippy::too_many_lines, reason = "a list of commands")]
fn sharing_commands() -> Vec<Command> {
    let name = |name| ResourceName::new(name).unwrap();
    let (template, pattern) = (name("users").of_template(), NamePattern::new("u:*").ok());
    let (rpd, key) = (LimitName::new("rpd").unwrap(), LaneKey::new("a").unwrap());
    let calendar = Calendar { period: CalendarPeriod::Day, zone: ZoneName::new("CET").unwrap() };
    let (period, zone) = (calendar.period, calendar.zone.clone());

    let daily = LimitDraft {
        kind: Some(Kind::Rate),
        quota: Some(9),
        period: Some(period),
        ..LimitDraft::default()
    };
    let (max, reserve) = ([(rpd.clone(), 5)].into(), [(rpd.clone(), 2)].into());
    let lane = LaneSpec { weight: 3, max, reserve, max_waiting: Some(7) };
    let spec = ResourceSpec::new(
        [(rpd.clone(), daily)].into(),
        QueueSpec::default(),
        LeaseSpec::default(),
    );
    let spec = spec.unwrap().with_lanes([(key.clone(), lane)].into()).unwrap();

    let limit = LimitPatch {
        period: Patch::Set(period),
        time_zone: Patch::Set(zone),
        ..LimitPatch::default()
    };
    let lane = LanePatch {
        weight: Patch::Set(4),
        max: Patch::Set([(rpd.clone(), Some(4))].into()),
        reserve: Patch::Keep,
        max_waiting: Patch::Reset,
    };
    let (limits, lanes) = ([(rpd, Some(limit))].into(), Patch::Set([(key, Some(lane))].into()));
    let patch = ResourcePatch { limits, lanes, ..ResourcePatch::default() };

    // An acquire in the lane `a`, on a pool of two instances of the template.
    let pooled = |key| {
        let Command::Acquire(acquire) = acquire(key, Load::Scalar(3)) else { unreachable!() };
        let (lane, alternatives) = (LaneName::new("a").ok(), vec![name("u:2")]);
        Command::Acquire(Acquire { resource: name("u:1"), lane, alternatives, ..acquire })
    };
    let (placement, condition) = (Placement::new("eu").unwrap(), Condition::Any);
    vec![
        Command::Claim(ClaimName {
            resource: template.clone(),
            placement,
            after: 0,
            pattern: pattern.clone(),
        }),
        Command::PutResource(PutResource {
            request: request_id("put"),
            resource: template.clone(),
            spec,
            condition,
            pattern,
        }),
        pooled("a"),
        pooled("b"),
        pooled("c"),
        Command::PatchResource(PatchResource {
            request: request_id("patch"),
            resource: template,
            patch,
            condition,
            scope: None,
        }),
        Command::BeginPeriod(BeginPeriod { calendar, number: 20_000, remaining_ms: 5_000 }),
        Command::DeleteResource(DeleteResource {
            request: request_id("delete"),
            resource: name("other").of_template(),
            condition,
            force: true,
            scope: None,
        }),
    ]
}

/// Serializes a value, and formats its bytes in hexadecimal.
pub fn hex(value: &impl serde::Serialize) -> String {
    postcard::to_stdvec(value).unwrap().iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn the_commands_and_records_of_sharing_keep_their_bytes() {
    let (mut state, mut lines) = (State::at_level(LEVEL_SHARING), String::new());
    for (index, command) in (1..).zip(sharing_commands()) {
        assert_eq!(command.level(), LEVEL_SHARING, "{command:?}");
        lines += &format!("command {index}: {}\n", hex(&command));
        state.apply(index, LogTime(index * 1_000), vec![command]);
    }
    for (key, record) in state.to_records() {
        lines += &format!("{key:?}: {}\n", hex(&(key, &record)));
    }

    // A template change is stored only while it has more instances than one entry can convert.
    let acquires = (0..3_000).map(|n| {
        let Command::Acquire(acquire) = acquire(&format!("k{n}"), Load::Scalar(1)) else {
            unreachable!()
        };
        Command::Acquire(Acquire {
            resource: ResourceName::new(&format!("u:x{n}")).unwrap(),
            ..acquire
        })
    });
    // Put the template again, in the entry that creates its 3,000 instances.
    let Command::PutResource(put) = sharing_commands().remove(1) else { unreachable!() };
    let put = Command::PutResource(PutResource { request: request_id("again"), ..put });
    state.apply(9, LogTime(9_000), acquires.chain([put]).collect());
    let change = state.to_records().find(|(key, _)| matches!(key, RecordKey::TemplateChange(_)));
    lines += &format!("TemplateChange: {}\n", hex(&change.unwrap()));
    assert_eq!(lines, SHARING, "\nthe format changed:\n{lines}");
}

/// The encoded commands, permits and records of fast grants, one per line.
const FAST: &str = include_str!("stored/fast.hex");

/// A put of a resource with fast grants, and a patch that sets `grants` to the same value.
fn fast_changes() -> [Command; 2] {
    let Command::PutResource(mut put) = put("api") else { unreachable!() };
    let mut limits = limits();
    limits.values_mut().for_each(|limit| limit.quota = Some(1_000));
    let input = LimitName::new("input").unwrap();
    limits.last_entry().unwrap().get_mut().cost = Some(Cost::Dimension(input));
    let spec = ResourceSpec::new(limits, QueueSpec::default(), LeaseSpec::default()).unwrap();
    put.spec = spec.with_grants(Grants::Fast).unwrap();
    let patch = PatchResource {
        request: request_id("patch"),
        resource: put.resource.clone(),
        patch: ResourcePatch { grants: Patch::Set(Grants::Fast), ..ResourcePatch::default() },
        condition: Condition::Any,
        scope: None,
    };
    [Command::PutResource(put), Command::PatchResource(patch)]
}

#[test]
fn the_commands_and_records_of_fast_grants_keep_their_bytes() {
    let (mut state, mut lines, mut index) = (State::at_level(LEVEL_FAST), String::new(), 0);
    let mut apply = |state: &mut State, command: Command| {
        index += 1;
        assert_eq!(command.level(), LEVEL_FAST, "{command:?}");
        lines += &format!("command {index}: {}\n", hex(&command));
        state.apply(index, LogTime(index * 1_000), vec![command]).outcomes.remove(0).unwrap();
    };
    fast_changes().into_iter().for_each(|change| apply(&mut state, change));

    let (id, owner) = (HolderId { node: 2, process: 77 }, Some(KeyId(0xabc)));
    let mut holder = Holder::new(id, ResourceName::new("api").unwrap());
    let grant = |holder: &mut Holder, state: &State, key: &str| {
        let load = Load::Map(BTreeMap::from([(LimitName::new("input").unwrap(), 7)]).into());
        let Command::Acquire(acquire) = acquire(key, load) else { unreachable!() };
        let request = FastRequest { acquire: &acquire, owner, call: 9, is_keyed: true };
        holder.grant(state, request, (500, state.now()))
    };
    let report = |holder: &mut Holder, state: &State, salt| {
        let mut report = Report::new(id);
        holder.report(state, 500, salt, &mut report);
        Command::SyncBlocks(report.sync)
    };
    // With a salt, a report may request a new block. Without one, it closes the holder's blocks.
    let salt = Some(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10);
    // The first request finds no block, so the next report opens one. The holder learns of the open
    // block when it builds the report after that.
    grant(&mut holder, &state, "a").unwrap_err();
    let open = report(&mut holder, &state, salt);
    apply(&mut state, open);
    report(&mut holder, &state, salt);

    // One permit reaches the log through the holder's report, and another through `Adopt`.
    let settled = grant(&mut holder, &state, "b").unwrap();
    let settle = report(&mut holder, &state, salt);
    apply(&mut state, settle);
    let adopted = grant(&mut holder, &state, "c").unwrap();
    apply(&mut state, Command::Adopt(Adopt { lease: adopted.id, owner }));
    lines += &format!("close: {}\n", hex(&report(&mut holder, &state, None)));
    lines += &format!("permit: {}\n", hex(&settled));
    for (key, record) in state.to_records() {
        lines += &format!("{key:?}: {}\n", hex(&(key, &record)));
    }
    assert_eq!(lines, FAST, "\nthe format changed:\n{lines}");
}

#[test]
fn the_set_usage_command_and_rejection_causes_keep_their_bytes() {
    use ratequeue_limiter::{Blocked, LEVEL_FAIRNESS, LaneName, PauseCause, SetUsage};

    let set = Command::SetUsage(SetUsage {
        request: request_id("k"),
        resource: ResourceName::new("r").unwrap(),
        lane: Some(LaneName::new("a").unwrap()),
        used: [(LimitName::new("t").unwrap(), 7)].into(),
    });
    // The bytes: command 0x18, "k", "r", `Some("a")`, and a map of "t" to 7.
    assert_eq!((set.level(), hex(&set).as_str()), (LEVEL_FAIRNESS, "18016b017201016101017407"));

    let (violated, ceilings, pause) = (vec![None], Vec::new(), Some(PauseCause::Manual));
    let (is_behind_deferred, is_reserved) = (true, true);
    let blocked =
        Blocked { violated, ceilings, pause, is_behind_deferred, is_reserved, retry_after_ms: 5 };
    // The bytes: `violated` (0100), the marker (ff..01), `pause` (02 0100), `is_behind_deferred`
    // (03 01), `is_reserved` (04 01), the end of the numbered fields (00), and the delay (05).
    assert_eq!(hex(&blocked), "0100ffffffffffffffffff01020100030104010005");
}

#[test]
fn budgets_prices_and_daily_usage_keep_their_bytes() {
    use ratequeue_limiter::{BudgetEntry, LEVEL_BUDGETS, PriceKey};

    let entries = |entry| Patch::Set(vec![BudgetEntry::new(entry).unwrap()]);
    let patch = ResourcePatch {
        budgets: entries("t:{lane=default}"),
        shadow_budgets: entries("missing"),
        prices: Patch::Set([(PriceKey::new("input").unwrap(), Some(2_500_000))].into()),
        usage_days: Patch::Set(35),
        fail_fast: Patch::Set(true),
        ..ResourcePatch::default()
    };
    let (resource, condition) = (ResourceName::new("api").unwrap(), Condition::Any);
    let patch = Command::PatchResource(PatchResource {
        request: request_id("p"),
        resource,
        patch,
        condition,
        scope: None,
    });
    let Command::PutResource(mut budget) = put("t:default") else { panic!("not a put") };
    budget.spec.limits.remove("slots");
    let day = BeginPeriod { calendar: Calendar::UTC_DAYS, number: 86_400, remaining_ms: 1_000 };
    let input =
        |units| Load::Map(BTreeMap::from([(LimitName::new("input").unwrap(), units)]).into());

    let mut state = State::at_level(LEVEL_BUDGETS);
    let setup =
        vec![put("api"), Command::PutResource(budget), patch.clone(), Command::BeginPeriod(day)];
    state.apply(1, LogTime(0), setup);
    let acquires = ["a", "b", "c"].map(|key| acquire(key, input(400)));
    let mut outcomes = state.apply(2, LogTime(1), acquires.into()).outcomes;
    let Ok(Reply::Acquired(lease)) = &outcomes[0] else { panic!("{outcomes:?}") };
    let id = lease.id;
    let release = Command::Release(Release { billed: Some(input(7)), ..Release::new(id, None) });
    outcomes.extend(state.apply(3, LogTime(2), vec![release.clone()]).outcomes);

    let counted = Command::Release(Release { counted: Some(input(9)), ..Release::new(id, None) });
    assert_eq!([patch.level(), release.level(), counted.level()], [LEVEL_BUDGETS; 3]);
    let mut lines = format!("commands: {}\noutcomes: {}\n", hex(&[patch, release]), hex(&outcomes));
    for (key, record) in state.to_records() {
        lines += &format!("{key:?}: {}\n", hex(&(key, &record)));
    }
    lines += &format!("counted: {}\n", hex(&counted));
    assert_eq!(lines, include_str!("stored/budgets.hex"), "\nthe format changed:\n{lines}");

    // `counted_window_ms` needs a later level. After the marker (ff..01), it is field 04 with
    // `Some(60)` as 013c.
    let window =
        Command::Release(Release { counted_window_ms: Some(60), ..Release::new(id, None) });
    assert_eq!(window.level(), ratequeue_limiter::LEVEL_COUNTED_WINDOW);
    assert_eq!(hex(&window), "0401ebe28cf20dffffffffffffffffff0104013c0000");
}

#[test]
fn earmarks_itemized_bills_and_withdrawals_keep_their_bytes() {
    use ratequeue_limiter::{BillDetails, BillTerms, BudgetEntry, LEVEL_EDITS, PriceKey, Withdraw};

    let units =
        |name, units| Load::Map(BTreeMap::from([(LimitName::new(name).unwrap(), units)]).into());
    let Command::PutResource(mut priced) = put("api") else { panic!("not a put") };
    priced.spec.prices = BTreeMap::from([(PriceKey::new("input").unwrap(), 1_000_000)]).into();
    priced.spec.budgets = vec![BudgetEntry::new("t:{lane}").unwrap()];
    let Command::PutResource(mut budget) = put("t:default") else { panic!("not a put") };
    budget.spec.limits.remove("slots");
    let day = BeginPeriod { calendar: Calendar::UTC_DAYS, number: 86_400, remaining_ms: 1_000 };
    let priced = Command::PutResource(priced);
    let mut state = State::at_level(LEVEL_EDITS);
    state.apply(
        1,
        LogTime(0),
        vec![priced.clone(), Command::PutResource(budget), Command::BeginPeriod(day)],
    );

    let with_terms = |key| {
        let Command::Acquire(acquire) = acquire(key, units("input", 10)) else {
            panic!("no acquire")
        };
        let terms = BillTerms {
            names_default_lane: true,
            earmark: Some(units("input", 30)),
            priced_by: Some(vec![PriceKey::new("input").unwrap()]),
            paid: (key == "b").then(Vec::new),
        };
        Acquire { terms: terms.boxed(), ..acquire }
    };
    // The resource has two slots, so the last two wait.
    let acquires = ["a", "b", "c", "d"].map(|key| Command::Acquire(with_terms(key)));
    let mut outcomes = state.apply(2, LogTime(1), acquires.to_vec()).outcomes;
    let Ok(Reply::Acquired(lease)) = &outcomes[0] else { panic!("{outcomes:?}") };
    let details =
        BillDetails { estimated_part: Some(units("cache_read", 2)), ..BillDetails::default() };
    let billed = Some(units("cache_read", 7));
    let release = Release { billed, details: details.boxed(), ..Release::new(lease.id, None) };
    let withdraw = Withdraw { acquire: with_terms("e"), is_shared: false };
    let commands = vec![Command::Release(release), Command::Withdraw(Box::new(withdraw))];
    outcomes.extend(state.apply(3, LogTime(2), commands.clone()).outcomes);

    let commands = [&[priced, acquires[1].clone()][..], &commands].concat();
    assert!(commands.iter().all(|command| command.level() == LEVEL_EDITS));
    let mut lines = format!("commands: {}\noutcomes: {}\n", hex(&commands), hex(&outcomes));
    for (key, record) in state.to_records() {
        lines += &format!("{key:?}: {}\n", hex(&(key, &record)));
    }
    assert_eq!(lines, include_str!("stored/bills.hex"), "\nthe format changed:\n{lines}");
}

#[test]
fn release_bases_monthly_usage_and_clock_jumps_keep_their_bytes() {
    use ratequeue_limiter::{Basis, LEVEL_ENDINGS, PriceKey};

    let Command::PutResource(mut priced) = put("api") else { panic!("not a put") };
    priced.spec.prices = BTreeMap::from([(PriceKey::new("load").unwrap(), 1_000_000)]).into();
    let day = |day: i64| {
        let (calendar, number) = (Calendar::UTC_DAYS, day * 86_400);
        Command::BeginPeriod(BeginPeriod { calendar, number, remaining_ms: 80_000_000 })
    };
    let mut state = State::at_level(LEVEL_ENDINGS);
    // The leader's wall clock jumps from day 1 to day 300, and is then corrected.
    state.apply(1, LogTime(0), vec![Command::PutResource(priced), day(1), day(300), day(1)]);
    let outcomes = state.apply(2, LogTime(1), vec![acquire("a", Load::Scalar(4))]).outcomes;
    let Ok(Reply::Acquired(lease)) = &outcomes[0] else { panic!("{outcomes:?}") };
    state.apply(3, LogTime(2), vec![Command::Extend(Extend::new(lease.id, None))]);
    // By 100 s the lease has expired. At 200 s it is past the usual retention of 60 s, but is kept
    // for a late usage report.
    state.apply(4, LogTime(100_000_000), vec![Command::Tick]);
    state.apply(5, LogTime(200_000_000), vec![Command::Tick]);

    let releases = [Basis::Measured, Basis::Estimated, Basis::Unused, Basis::UnusedExtended]
        .map(|basis| Command::Release(Release { basis, ..Release::new(lease.id, None) }));
    assert!(releases.iter().all(|release| release.level() == LEVEL_ENDINGS));
    let mut lines = format!("commands: {}\n", hex(&releases));
    for (key, record) in state.to_records() {
        lines += &format!("{key:?}: {}\n", hex(&(key, &record)));
    }
    assert_eq!(lines, include_str!("stored/endings.hex"), "\nthe format changed:\n{lines}");
}
