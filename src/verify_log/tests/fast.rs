//! The audit of fast grants. The decisions of real block holders must pass it, and forged events
//! must be reported as breaches.
//!
//! A block is valid for 2 s and then has a grace period of 5 s. If it is still open after those
//! 7 s, it is *written off*: the rate limits are charged all the units that it still reserves.
//!
//! A block's id is the lease number of its first permit, so its permits are `block`, `block + 1`
//! and so on. The first block of a new group has the id 1. Forged blocks use the unused id 500.

use ratequeue_limiter::{
    Adopt, BlockEvent, CloseBlock, DeleteResource, FastRequest, Holder, HolderId, LEVEL_FAST,
    NamePattern, OpenBlock, PaceCause, Report as SyncReport, Settle, SyncBlocks,
};
use serde_json::{Value, json};

use super::*;

/// The quota of each of the three limits: `slots`, `window` and `bucket`.
const CAPACITY: u64 = 100;
const HOUR_MS: u64 = 3_600_000;
const NODE: HolderId = HolderId { node: 7, process: 1 };
/// The secret from which the lease ids of a block's permits are derived.
const SALT: u128 = 987_654_321_987_654_321;

impl Group {
    /// Creates a group with a fast resource at feature level 4. That level does not cap the size of
    /// blocks, so a block may reserve much of the quota of a long window.
    fn fast(window_ms: u64) -> Self {
        let mut group = Self::at_level(LEVEL_FAST);
        let put = group.put_fast(CAPACITY, window_ms);
        group.apply(0, vec![Command::PutResource(put)]);
        group
    }

    /// Returns a put of `api` with fast grants. Each lease takes one slot, whatever its load.
    fn put_fast(&mut self, quota: u64, window_ms: u64) -> PutResource {
        let Command::PutResource(mut put) = self.put(rules(quota, window_ms)) else { panic!() };
        put.spec.grants = Grants::Fast;
        put.spec.usage_days = 1;
        put.spec.limits.get_mut(&LimitName::new("slots").unwrap()).unwrap().cost = Cost::One;
        put
    }

    fn acquire_request(&mut self, load: u64) -> Acquire {
        let Command::Acquire(acquire) = self.acquire(load) else { panic!() };
        acquire
    }

    /// Opens a block with 10 permits and 40 units of load. Returns its id and the decisions.
    fn open_block(&mut self) -> (u64, Vec<Decision>) {
        let units = vec![(Cost::One, 10), (Cost::Load, 40)];
        let open = OpenBlock { resource: api(), sent_us: 0, salt: SALT, units, ttl_ms: 1_000 };
        let sync = SyncBlocks { opens: vec![open], ..SyncBlocks::new(NODE) };
        let decisions = self.apply(0, vec![Command::SyncBlocks(sync)]);
        (self.state.blocks_of(&api()).last().unwrap().id, decisions)
    }

    /// Settles the permit with the lease number `seq`. The limiter charges its load even if the
    /// block has too few units left.
    fn settle(&mut self, seq: u64, load: u64) -> Vec<Decision> {
        let (lease, acquire) = (LeaseId { seq, tag: 0 }, self.acquire_request(load));
        let settle = Settle { lease, acquire, ttl_ms: 1_000, call: 0 };
        let sync = SyncBlocks { settles: vec![settle], ..SyncBlocks::new(NODE) };
        self.apply(0, vec![Command::SyncBlocks(sync)])
    }

    /// Passes the verifier a forged grant of `lease`.
    pub(super) fn forge_grant(&mut self, lease: LeaseId, fencing_token: u64, path: GrantPath) {
        let (load, priority, waited_us) = (1, 5, 0);
        self.forge_event(EventKind::Granted {
            lease,
            load,
            priority,
            fencing_token,
            waited_us,
            path,
        });
    }

    /// Queues a load that does not fit, and forges its grant.
    fn forge_excess_grant(&mut self, load: u64) {
        let acquire = self.acquire(load);
        let decisions = self.apply(0, vec![acquire]);
        assert!(matches!(decisions[0].kind, DecisionKind::Queued { .. }), "{decisions:?}");
        self.forge_grant(*self.leases.last().unwrap(), 1_000, GrantPath::Committed);
    }

    /// Returns the message of each breach that the verifier has found.
    pub(super) fn breach_messages(&self) -> Vec<&str> {
        self.audit.breaches().1.iter().map(|breach| breach.detail.as_str()).collect()
    }
}

/// A block holder that is sometimes partitioned for long enough that its blocks expire.
struct Node {
    id: HolderId,
    holder: Holder,
    partitioned_until: u64,
}

impl Node {
    fn new(node: u64) -> Self {
        let id = HolderId { node, process: 1 };
        Self { id, holder: Holder::new(id, api()), partitioned_until: 0 }
    }

    /// Makes up to two fast grants, and adds the holder's commands to `commands`.
    fn grant_and_sync(
        &mut self,
        group: &mut Group,
        random: &mut StdRng,
        commands: &mut Vec<Command>,
    ) {
        for _ in 0..random.random_range(0..3) {
            let acquire = group.acquire_request(random.random_range(1..5));
            let request = FastRequest { acquire: &acquire, owner: None, call: 0, is_keyed: true };
            let now = (group.now, group.state.now());
            let Ok(view) = self.holder.grant(&group.state, request, now) else { continue };
            group.leases.push(view.id);
            // Sometimes the permit reaches the log before its settle: the client uses its lease id,
            // which adopts the permit as a lease, or it retries the acquire.
            match random.random_range(0..10) {
                0 => commands.push(Command::Adopt(Adopt { lease: view.id, owner: None })),
                1 => commands.push(Command::Acquire(acquire)),
                _ => {}
            }
        }
        if random.random_range(0..100) == 0 {
            self.partitioned_until = group.now + random.random_range(0..9_000_000);
        }
        if self.partitioned_until <= group.now {
            let mut report = SyncReport::new(self.id);
            self.holder.report(&group.state, group.now, Some(random.random()), &mut report);
            commands.push(Command::SyncBlocks(report.sync));
        }
    }
}

/// Runs two block holders among random commands, asserts that the verifier finds no breach, and
/// returns the decisions.
fn random_history(seed: u64, is_adaptive: bool) -> Vec<Decision> {
    let (mut random, mut group) = (StdRng::seed_from_u64(seed), Group::fast(1_000));
    group.apply(0, vec![Command::RaiseLevel(LEVEL_MAX), budgets::begin_day(0)]);
    if is_adaptive {
        group.is_adaptive = true;
        let put = group.put_fast(CAPACITY, 1_000);
        group.apply(0, vec![Command::PutResource(put)]);
    }
    let (mut nodes, mut decisions) = ([Node::new(1), Node::new(2)], Vec::new());
    for step in 0..300 {
        let mut commands = Vec::new();
        nodes
            .iter_mut()
            .for_each(|node| node.grant_and_sync(&mut group, &mut random, &mut commands));
        let lease = group.leases.pop().filter(|_| random.random_bool(0.8));
        let command = match (random.random_range(0..40), lease) {
            (0, _) => Command::PutResource(group.put_fast(random.random_range(40..200), 1_000)),
            (1..4, _) => group.acquire(random.random_range(1..40)),
            (4..10, Some(lease)) if is_adaptive => {
                pace::random_feedback(&mut random, lease, 2 * CAPACITY)
            }
            (4..6, Some(lease)) => random_report(&mut random, lease),
            (_, Some(lease)) => {
                Command::Release(Release::new(lease, Some(Load::Scalar(random.random_range(0..6)))))
            }
            (_, None) => Command::Tick,
        };
        commands.insert(random.random_range(0..=commands.len()), command);
        decisions.extend(group.apply(random.random_range(0..200_000), commands));

        // Restart the verifier from the current state, as if it had loaded a checkpoint.
        if step == 150 && seed.is_multiple_of(2) {
            assert_eq!(group.breach_messages(), [""; 0], "seed {seed}");
            group.audit = Verifier::new("eu", &group.state);
        }
    }
    assert_eq!(group.breach_messages(), [""; 0], "seed {seed}");
    decisions
}

#[test]
fn real_block_holders_stay_within_the_pace() {
    let decisions: Vec<_> = (0..60).flat_map(|seed| random_history(seed, true)).collect();
    pace::assert_frequent(&decisions, &["block_opened", "fast", "adopted", "throttled", "paced"]);
}

#[test]
fn a_block_beyond_the_pace_is_a_breach() {
    // The real block reserves 40 units of a pace of 60, which leaves 20 for the forged block. One
    // unit more breaches both rate limits.
    for (load, breaches) in [(20, 0), (21, 2)] {
        let mut group = Group::new();
        group.is_adaptive = true;
        let put = group.put_fast(CAPACITY, 1_000);
        group.apply(0, vec![Command::PutResource(put)]);
        group.open_block();
        group.forge_pace(60, PaceCause::ProviderLimit);
        let units = vec![(Cost::One, 1), (Cost::Load, load)];
        group.forge_event(EventKind::Block(BlockEvent::Opened { block: 500, units }));
        assert_eq!(group.breach_messages().len(), breaches, "{:?}", group.breach_messages());
    }
}

#[test]
fn real_block_holders_stay_within_every_bound() {
    let decisions = (0..30).flat_map(|seed| random_history(seed, false));
    let dump: String =
        decisions.map(|decision| serde_json::to_string(&decision).unwrap()).collect();
    // Check the coverage: the histories must contain each kind of decision.
    let kinds = ["block_opened", "block_written_off", "block_ended", "settled_late", "queued"];
    for kind in kinds.into_iter().chain(["fast", "fast_duplicate", "adopted"]) {
        assert!(
            dump.matches(&format!("\"{kind}\"")).count() >= 10,
            "too few decisions of kind {kind}"
        );
    }
}

#[test]
fn serialized_decisions_describe_a_block_without_its_salt() {
    let mut group = Group::fast(HOUR_MS);
    let (block, mut decisions) = group.open_block();
    decisions.extend(group.settle(block, 15));
    // The write-off after 7 s charges the remaining 40 - 15 = 25 units. The block ends when its TTL
    // of 1 s has also passed.
    decisions.extend(group.apply(7_000_000, vec![Command::Tick]));
    decisions.extend(group.apply(1_000_000, vec![Command::Tick]));
    assert!(!serde_json::to_string(&decisions).unwrap().contains(&SALT.to_string()));

    let kinds: Vec<Value> = decisions.iter().map(|decision| json!(decision.kind)).collect();
    let opened = json!({"decision": "block_opened", "block": block, "node": 7, "first_token": 1,
        "ttl_ms": 1_000, "units": {"one": 10, "load": 40}});
    let written_off = json!({"decision": "block_written_off", "block": block,
        "units": {"bucket": 25, "window": 25}});
    assert_eq!(kinds[0], opened);
    assert_eq!([&kinds[1]["decision"], &kinds[1]["path"]], ["granted", "fast"]);
    assert!(kinds.contains(&written_off), "{kinds:?}");
    assert_eq!(kinds.last(), Some(&json!({"decision": "block_ended", "block": block})));
    // The peak usage is the 40 units of the block, and the settled permit is the only grant.
    assert_eq!((group.report("window").most, group.report("window").grants), (40, 1));
}

#[test]
fn a_committed_grant_of_reserved_or_charged_units_is_a_breach() {
    // The block's 40 units must count in each of these situations.
    let steps: [fn(&mut Group, u64); 4] = [
        // The block still reserves them.
        |_, _| {},
        // The verifier knows the block only from a checkpoint.
        |group, _| group.audit = Verifier::new("eu", &group.state),
        // A settled permit has used them.
        |group, block| drop(group.settle(block, 40)),
        // The write-off after 7 s has charged them.
        |group, _| drop(group.apply(7_000_000, vec![Command::Tick])),
    ];
    for step in steps {
        let mut group = Group::fast(HOUR_MS);
        let (block, _) = group.open_block();
        step(&mut group, block);
        group.forge_excess_grant(61);
        // 40 + 61 units breach both rate limits.
        assert_eq!(group.breach_messages(), ["101 of 100 units after the grant of 61"; 2]);
    }
}

#[test]
fn a_block_that_does_not_fit_or_omits_a_cost_is_a_breach() {
    // The real block and its settled permit take 10 slots and 40 units of load, which leaves 90 and
    // 60. Each case has the units of a forged block, and the breaches of `slots`, `window` and
    // `bucket`.
    for (units, breaches) in [
        (vec![(Cost::One, 90), (Cost::Load, 60)], [0, 0, 0]),
        (vec![(Cost::One, 91), (Cost::Load, 60)], [1, 0, 0]),
        (vec![(Cost::One, 90), (Cost::Load, 61)], [0, 1, 1]),
        // This block reserves no load, which both rate limits count.
        (vec![(Cost::One, 1)], [0, 1, 1]),
    ] {
        let mut group = Group::fast(HOUR_MS);
        let (block, _) = group.open_block();
        group.settle(block, 5);
        group.forge_event(EventKind::Block(BlockEvent::Opened { block: 500, units }));
        assert_eq!(["slots", "window", "bucket"].map(|name| group.report(name).breaches), breaches);
    }
}

#[test]
fn closing_a_block_late_refunds_at_most_its_write_off() {
    // The write-off after 7 s charges 40 units, so a forged refund of 41 is a breach.
    let mut group = Group::fast(HOUR_MS);
    let (block, _) = group.open_block();
    group.apply(7_000_000, vec![Command::Tick]);
    let refunded = vec![(LimitName::new("window").unwrap(), 41)];
    group.forge_event(EventKind::Block(BlockEvent::Ended { block, refunded }));
    assert_eq!(group.breach_messages(), ["41 units were refunded of a charge of 40"]);

    // A real late close is no breach. Refunding a write-off needs a higher feature level.
    let mut group = Group::fast(HOUR_MS);
    let (block, _) = group.open_block();
    group.apply(0, vec![Command::RaiseLevel(LEVEL_MAX)]);
    group.apply(7_000_000, vec![Command::Tick]);
    group.settle(block, 5);
    let closes = vec![CloseBlock { block, granted: 1 }];
    let acquire = group.acquire(94);
    let sync = Command::SyncBlocks(SyncBlocks { closes, ..SyncBlocks::new(NODE) });
    group.apply(0, vec![sync, acquire]);
    // The close refunded all 40 units, so the peak usage is the permit's 5 plus the acquire's 94.
    assert_eq!((group.breach_messages(), group.report("window").most), (vec![], 99));
}

#[test]
fn a_write_off_frees_no_slots() {
    let mut group = Group::fast(HOUR_MS);
    group.open_block();
    // The block is written off after 7 s, but keeps its 10 slots. Another 91 do not fit.
    group.apply(7_000_000, vec![Command::Tick]);
    let units = vec![(Cost::One, 91), (Cost::Load, 1)];
    group.forge_event(EventKind::Block(BlockEvent::Opened { block: 500, units }));
    assert_eq!(group.breach_messages(), ["101 of 100 units after a block reserved 91"]);
}

#[test]
fn settling_more_than_a_block_reserved_is_a_breach_even_after_a_write_off() {
    // After 7 s, the block has been written off.
    for wait_us in [0, 7_000_000] {
        let mut group = Group::fast(HOUR_MS);
        let (block, _) = group.open_block();
        group.settle(block, 30);
        group.apply(wait_us, vec![Command::Tick]);
        // The second permit uses the last 10 of the block's 40 units, so none is left for the
        // third.
        group.settle(block + 1, 10);
        assert_eq!(group.breach_messages(), [""; 0]);
        group.settle(block + 2, 1);
        assert_eq!(group.breach_messages(), ["permit 3 costs 1 of load; its block has 0 left"]);
    }
}

#[test]
fn a_permit_that_is_forged_or_repeated_is_a_breach() {
    let mut group = Group::fast(HOUR_MS);
    let (block, _) = group.open_block();
    group.settle(block, 1);
    let acquire = group.acquire(1);
    group.apply(0, vec![acquire]);
    let (permit, committed) = (LeaseId { seq: block, tag: 0 }, group.leases[0]);

    // The block has the permits 1 to 10, so the committed lease has the number 11. Each of the four
    // forged events causes one of the expected messages, in order.
    group.forge_grant(permit, 1, GrantPath::Fast);
    group.forge_grant(permit, 1, GrantPath::Adopted);
    group.forge_grant(committed, 11, GrantPath::Fast);
    // `SettledLate` is valid only for a permit that is already a lease, and permit 2 is not.
    let lease = LeaseId { seq: block + 1, tag: 0 };
    group.forge_event(EventKind::Block(BlockEvent::SettledLate {
        lease,
        load: Load::Scalar(1),
        credited: Vec::new(),
    }));
    let expected = [
        "permit 1 was settled twice or out of order",
        "permit 1 became a lease twice",
        "permit 11 belongs to no block",
        "permit 2 was settled without a lease",
    ];
    assert_eq!(group.breach_messages(), expected);
}

#[test]
fn a_committed_grant_that_reuses_a_fencing_token_of_a_block_is_a_breach() {
    let mut group = Group::fast(HOUR_MS);
    let acquire = group.acquire(1);
    group.apply(0, vec![acquire]);
    group.open_block();
    // The first grant has the fencing token 1, and the block's ten permits have 2 to 11.
    group.forge_grant(group.leases[0], 11, GrantPath::Committed);
    assert_eq!(group.breach_messages(), ["the fencing token 11 follows 11"]);
}

#[test]
fn a_pause_forbids_opening_a_block_but_allows_settling_a_permit() {
    let mut group = Group::fast(HOUR_MS);
    let (block, _) = group.open_block();
    let pause = Pause::new(group.next_request_id(), api());
    group.apply(0, vec![Command::Pause(pause)]);
    // The settle yields one decision, its grant. Only the forged block below is a breach.
    assert_eq!(group.settle(block, 1).len(), 1);
    let units = vec![(Cost::One, 1), (Cost::Load, 1)];
    group.forge_event(EventKind::Block(BlockEvent::Opened { block: 500, units }));
    assert_eq!(group.breach_messages(), ["granted during a pause"]);
}

#[test]
fn the_blocks_of_a_deleted_instance_do_not_count_for_its_successor() {
    let mut group = Group::at_level(LEVEL_FAST);
    let template = ResourceName::new("all").unwrap().of_template();
    let mut to_delete = api();
    // The first round replaces the resource `api` with a template, creates `api` as its instance,
    // and opens a block there. The second round deletes the template with that instance, and
    // creates both again. The new instance grants its whole quota, which would be a breach if the
    // old block still counted.
    for is_second in [false, true] {
        let delete = DeleteResource {
            force: is_second,
            ..DeleteResource::new(group.next_request_id(), to_delete)
        };
        let put = PutResource {
            resource: template.clone(),
            pattern: Some(NamePattern::new("a*").unwrap()),
            ..group.put_fast(CAPACITY, HOUR_MS)
        };
        group.apply(0, vec![Command::DeleteResource(delete), Command::PutResource(put)]);
        let acquire = group.acquire(if is_second { CAPACITY } else { 1 });
        group.apply(0, vec![acquire]);
        if !is_second {
            // Let the lease expire, so that the instance has only a block when it is deleted.
            group.apply(1_000_000, vec![Command::Tick]);
            group.open_block();
        }
        to_delete = template.clone();
    }
    assert_eq!((group.breach_messages(), group.report("window").most), (vec![], CAPACITY));
}
