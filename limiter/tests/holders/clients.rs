//! Acquires, releases and extends, and the guarantees that a single client can observe.
//!
//! A *miss* is a request that a holder cannot grant from its block. To *adopt* a permit is to turn
//! it into a lease before its holder has settled it.

use rand::RngExt;
use ratequeue_limiter::{
    Acquire, Adopt, Command, Extend, FastRequest, KeyId, LeaseId, LeaseView, Load, Miss, Phase,
    Refusal, Release, Reply, TtlMs, WaitMs, caps,
};

use super::nodes::BurstTiming;
use super::setup::{LOAD_MAX, MS, SECOND, pick};
use super::world::{Action, World};

/// The TTL of an occasional long lease, which outlives most blocks.
pub const LONG_TTL_MS: u64 = 12_000;
const OWNERS: [Option<KeyId>; 3] = [None, Some(KeyId(1)), Some(KeyId(2))];

/// A grant as its client saw it, in true time.
#[derive(Debug, Clone)]
pub struct Grant {
    pub lease: LeaseId,
    owner: Option<KeyId>,
    pub token: u64,
    pub at: u64,
    /// The time until which the client uses its slot.
    pub until: u64,
    /// The load, or the usage if the client reported less.
    pub load: u64,
    pub period: i64,
    /// The version of the resource under which the lease was granted.
    pub version: usize,
    /// The versions that may have been in effect: from the last confirmed one to the newest.
    pub versions: std::ops::RangeInclusive<usize>,
}

impl World {
    /// Builds an acquire with a new idempotency key, without sending it.
    pub fn acquire(&mut self, load: u64, ttl_ms: u64, wait_ms: u64) -> Acquire {
        Acquire {
            load: Load::Scalar(load),
            wait_ms: WaitMs::new(wait_ms).unwrap(),
            ttl_ms: Some(TtlMs::new(ttl_ms).unwrap()),
            ..Acquire::new(self.next_request_id(), self.setup.resource.clone())
        }
    }

    /// Sends an ordinary acquire to a random holder. After a miss, sends it to the leader.
    pub fn acquire_randomly(&mut self) {
        let nth = self.rng.random_range(0..self.nodes.len());
        let load = self.rng.random_range(1..=LOAD_MAX);
        let wait_ms = if self.rng.random_ratio(1, 10) { 500 } else { 0 };
        let acquire = self.acquire(load, self.setup.ttl_ms, wait_ms);
        let has_leader =
            !self.nodes[nth].is_partitioned(self.now) && self.now >= self.leaderless_until;
        if self.acquire_from_holder(nth, &acquire).is_err() && has_leader {
            self.commit(vec![Command::Acquire(acquire)]);
        }
    }

    /// Acquires from one holder until it grants nothing more.
    pub fn burst(&mut self, nth: usize, timing: BurstTiming) {
        let ttl_ms = self.setup.ttl_ms;
        let long_lease = self.rng.random_ratio(1, 4).then_some((1, LONG_TTL_MS));
        for (load, ttl_ms) in long_lease.into_iter().chain([(LOAD_MAX, ttl_ms), (1, ttl_ms)]) {
            for _ in 0..=caps::BLOCK_PERMITS_MAX {
                let acquire = self.acquire(load, ttl_ms, 0);
                if self.acquire_from_holder(nth, &acquire).is_err() {
                    break;
                }
                if timing == BurstTiming::LastMicrosecond {
                    self.count_situation("grant in a block's last microsecond");
                }
            }
        }
    }

    /// Asks the holder of node `nth` for a fast grant, and checks and records it.
    fn acquire_from_holder(&mut self, nth: usize, acquire: &Acquire) -> Result<(), Miss> {
        let (owner, is_retried) = (pick(&mut self.rng, &OWNERS), self.rng.random_ratio(1, 8));
        let request = FastRequest { acquire, owner, call: 1, is_keyed: true };
        let node = &mut self.nodes[nth];
        node.catch_up(&self.log, self.now);
        let now = (node.clock(self.now), node.replica.now());
        let view = node.holder.grant(&node.replica, request, now)?;
        let is_partitioned = node.is_partitioned(self.now);
        // A retry with the same idempotency key must not get a second permit.
        if is_retried {
            assert_eq!(node.holder.grant(&node.replica, request, now), Err(Miss::Unsettled));
            self.count_situation("repeated key");
        }
        if is_partitioned {
            self.count_situation("grant without the leader");
        }
        // A fast grant may overtake a waiter only for as long as a block stays valid.
        if let Some(since) = self.waiters.values().min() {
            let waited_us = self.now - since;
            assert!(waited_us <= caps::BLOCK_VALID_US, "overtakes a waiter after {waited_us} us");
            self.count_situation("grant that overtakes a waiter");
        }
        self.check_recall(nth, &view);
        self.receive_grant(&view, owner);
        Ok(())
    }

    /// Acquires from the leader until it grants nothing more.
    pub fn saturate(&mut self) {
        let ttl_ms = self.setup.ttl_ms.min(1_500);
        for load in [64, 8, 1] {
            loop {
                let batch =
                    (0..8).map(|_| Command::Acquire(self.acquire(load, ttl_ms, 0))).collect();
                if self.commit(batch).iter().any(Result::is_err) {
                    break;
                }
            }
        }
    }

    /// Queues a request that needs a large part of a quota, and so waits for several seconds.
    pub fn queue_large_request(&mut self) {
        self.saturate();
        let load = self.setup.limits.iter().map(|limit| limit.quota(50)).min().unwrap();
        let acquire = self.acquire(load, 300, 4_000);
        self.commit(vec![Command::Acquire(acquire)]);
    }

    /// Checks and records a grant as its client receives it. May schedule a later use of the lease.
    pub fn receive_grant(&mut self, view: &LeaseView, owner: Option<KeyId>) {
        let Phase::Held(held) = &view.phase else { panic!("{view:?} is not held") };
        self.count_situation(if view.is_fast { "fast grant" } else { "committed grant" });
        self.send_ready_responses();
        assert!(!self.changes.is_paused, "{view:?} is granted after the response to a pause");
        let version = self.changes.version_at(held.log_index);
        let versions = self.changes.in_effect();
        assert!(version >= *versions.start(), "{view:?} is granted after the response to a change");
        if version < *versions.end() {
            self.count_situation("grant during a held response");
        }

        let (at, ttl_us) = (self.now, held.expires_in_ms * MS);
        self.grants.push(Grant {
            lease: view.id,
            owner,
            token: held.fencing_token,
            at,
            until: at + ttl_us,
            load: view.load.total(),
            period: self.period,
            version,
            versions,
        });
        // The client uses the lease again never, at once, at a random time, or in its last
        // microsecond. Committed grants matter less here, so `at % 2` skips some of them.
        let during_us = self.rng.random_range(0..ttl_us);
        let times = [None, None, Some(0), Some(during_us), Some(ttl_us - 1)];
        if let Some(after_us) = pick(&mut self.rng, &times).filter(|_| view.is_fast || at % 2 == 0)
        {
            self.schedule_at(at + after_us, Action::UseLease(self.grants.len() - 1));
        }
    }

    /// Releases, extends or reads a lease. Asserts that it is held until the promised deadline.
    pub fn use_lease(&mut self, nth: usize) {
        let Grant { lease, owner, until, load, version, .. } = self.grants[nth];
        if self.now >= until || self.changes.is_deleted_since(version) {
            return;
        }
        if self.leader.lease(lease, self.log_time()).is_none() {
            self.adopt(lease, owner);
        }
        let view = self.leader.lease(lease, self.log_time());
        let Some(Phase::Held(held)) = view.as_ref().map(|view| &view.phase) else {
            panic!("{:?} is {view:?} at {}", self.grants[nth], self.now);
        };
        assert!(self.true_time(held.deadline) >= until, "{view:?} ends before {until}");

        match self.rng.random_range(0..4) {
            // The client only reads the lease.
            0 => {}
            1 => {
                let extend = Extend::new(lease, Some(TtlMs::new(1_000).unwrap()));
                self.commit(vec![Command::Extend(extend)]).remove(0).unwrap();
                self.grants[nth].until = self.now + SECOND;
            }
            _ => {
                let used = pick(&mut self.rng, &[None, None, Some(load / 2), Some(load + 1)]);
                (self.grants[nth].until, self.grants[nth].load) =
                    (self.now, load.min(used.unwrap_or(load)));
                let release = Release::new(lease, used.map(Load::Scalar));
                let outcome = self.commit(vec![Command::Release(release)]).remove(0);
                assert!(matches!(outcome, Ok(Reply::Released(_))), "{outcome:?}");
            }
        }
    }

    /// Adopts a permit, twice to check idempotence. First checks that adoption fails with another
    /// owner or a forged lease id.
    fn adopt(&mut self, lease: LeaseId, owner: Option<KeyId>) {
        assert!(self.leader.is_unsettled(lease, owner), "{lease:?} is lost at {}", self.now);
        let forged = LeaseId { tag: lease.tag ^ 1, ..lease };
        let others = [Adopt { lease, owner: Some(KeyId(9)) }, Adopt { lease: forged, owner }];
        let releases = [lease, forged].map(|lease| Command::Release(Release::new(lease, None)));
        let outcomes =
            self.commit(others.map(Command::Adopt).into_iter().chain(releases).collect());
        // The outcomes of the two releases show that neither adoption created a lease.
        assert_eq!(outcomes[2..], [Err(Refusal::LeaseNotFound), Err(Refusal::LeaseNotFound)]);
        self.commit(vec![Command::Adopt(Adopt { lease, owner }); 2]);
    }
}
