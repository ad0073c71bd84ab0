//! The random steps for fast grants. They include reports that a correct block holder would never
//! send.

use rand::RngExt;
use ratequeue_limiter::caps;

use super::dice::Dice;
use super::{Acquire, Change, Command, Condition, Cost, Kind, Open, Spec, Sync, Terms};

impl Dice {
    /// Generates a third of the commands of a sequence with fast grants: a block holder's report,
    /// the adoption of a permit, or a patch that turns fast grants on or off.
    pub fn block_command(&mut self, resource: &'static str) -> Option<Command> {
        if !self.features.fast || !self.one_in(3) {
            return None;
        }
        let block = self.rng.random_range(0..3);
        Some(match self.rng.random_range(0..24) {
            0 => {
                let (request, change) = (self.request(), Change::Fast(self.one_in(2)));
                Command::Patch { request, resource, limit: "l1", change, condition: Condition::Any }
            }
            1..5 => {
                let (skip, is_forged) = (self.pick(&[-1, 0, 0, 0, 1, 2]), self.one_in(6));
                let request = self.granted_acquire(resource).request;
                Command::Adopt { request, resource, block, skip, is_forged }
            }
            _ => {
                let count = self.pick(&[0, 0, 1, 1, 2, 3]);
                Command::Sync(Sync {
                    resource,
                    block,
                    // A nonzero `skip` repeats a settled permit or leaves a gap.
                    skip: self.pick(&[0, 0, 0, 0, 0, -1, 1]),
                    settles: (0..count).map(|_| (self.granted_acquire(resource), 1)).collect(),
                    close: self.one_in(4).then(|| self.pick(&[count, count, count, 0, 1])),
                    open: self.one_in(2).then(|| self.open()),
                })
            }
        })
    }

    /// Generates the acquire that a permit was granted for. Some reuse an earlier idempotency key.
    fn granted_acquire(&mut self, resource: &'static str) -> Acquire {
        let request = if self.one_in(8) { self.earlier_request() } else { self.request() };
        let acquire = Acquire {
            request,
            resource,
            load: self.load(3),
            priority: self.pick(&[5, 5, 5, 4, 6]),
            wait_ms: 0,
            ttl_ms: Some(self.rng.random_range(1..20_000)),
            lane: self.lane(),
            names_lane: self.names_lane(request),
            user: None,
            alternatives: Vec::new(),
            terms: Terms::default(),
        };
        self.acquires.push(acquire.clone());
        acquire
    }

    fn open(&mut self) -> Open {
        Open {
            holder: self.rng.random_range(1..3),
            salt: self.rng.random_range(0..8),
            // At most 4 units for `Cost::One`, 9 for `Cost::Load` and 5 for `Cost::DimensionA`.
            units: [4, 9, 5].map(|max| self.rng.random_range(0..=max).max(self.pick(&[0, 2, 2]))),
            ttl_ms: self.pick(&[1, 300, 5_000, 40_000]),
        }
    }

    /// In a sequence with fast grants, enables them on most specs, and raises the quotas so that
    /// several blocks fit.
    pub fn with_grants(&mut self, mut spec: Spec) -> Spec {
        if !self.features.fast || self.one_in(5) {
            return spec;
        }
        let factor = self.pick(&[1, 2, 3]);
        for limit in spec.limits.values_mut() {
            let scaled = |units: u64| (units * factor).min(caps::LOAD_MAX);
            (limit.quota, limit.burst) = (scaled(limit.quota), limit.burst.map(scaled));
            if limit.kind == Kind::Concurrency {
                limit.cost = Cost::One;
            }
        }
        // Ceilings and reserves rule out fast grants.
        for lane in spec.lanes.values_mut() {
            (lane.max, lane.reserve) = Default::default();
        }
        Spec { is_fast: true, ..spec }
    }
}
