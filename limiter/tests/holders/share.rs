//! Measures, in simulated time, the share of grants that are fast under typical quotas, and how
//! long a holder keeps renewing its blocks.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{
    Acquire, Algorithm, Command, Cost, FastRequest, FeedbackSpec, Grants, Holder, HolderId, Kind,
    LEVEL_MAX, LeaseSpec, LimitDraft, LimitName, Load, LogTime, PutResource, QueueSpec, Report,
    RequestId, ResourceName, ResourceSpec, State, SyncBlocks, TrueUp,
};

use super::setup::{MS, SECOND};

const ID: HolderId = HolderId { node: 1, process: 1 };
const MINUTE: u64 = 60 * SECOND;
/// The time that a *report* takes to be committed and applied. A report is the command with which a
/// holder opens and closes blocks and settles permits. Only one is in flight at a time.
const ROUND_TRIP_US: u64 = 5 * MS;
/// The interval at which a holder with nothing to report checks again.
const POLL_US: u64 = 100 * MS;

/// One holder of a resource with the `openai` preset, on a healthy node.
struct Node {
    state: State,
    holder: Holder,
    now: u64,
    entries: u64,
    requests: u64,
    /// `.0` is the time at which the holder builds its next report. `.1` is the previous report, if
    /// it is still in flight. It is applied at that same time, before the next one is built.
    next_report: (u64, Option<SyncBlocks>),
}

fn resource_name() -> ResourceName {
    ResourceName::new("openai").unwrap()
}

fn preset(rpm: u64, tpm: u64) -> ResourceSpec {
    let bucket = |quota, cost| LimitDraft {
        kind: Some(Kind::Rate),
        algorithm: Some(Algorithm::TokenBucket),
        window_ms: Some(MINUTE / MS),
        quota: Some(quota),
        cost: Some(cost),
        ..LimitDraft::default()
    };
    let tokens = LimitDraft {
        true_up: Some(TrueUp::Both),
        overdraft: Some(true),
        ..bucket(tpm, Cost::Load)
    };
    let limits = [("rpm", bucket(rpm, Cost::One)), ("tpm", tokens)];
    let limits = limits.map(|(name, limit)| (LimitName::new(name).unwrap(), limit)).into();
    let feedback = FeedbackSpec { adaptive: true, headroom_percent: 5, ..FeedbackSpec::default() };
    let spec = ResourceSpec::new(limits, QueueSpec::default(), LeaseSpec::default()).unwrap();
    spec.with_feedback(feedback).unwrap().with_grants(Grants::Fast).unwrap()
}

fn tokens(input: u64, output: u64) -> Load {
    let named = |(name, units)| (LimitName::new(name).unwrap(), units);
    Load::Map(BTreeMap::from([("input", input), ("output", output)].map(named)).into())
}

impl Node {
    fn new(rpm: u64, tpm: u64) -> Self {
        let (state, holder) = (State::at_level(LEVEL_MAX), Holder::new(ID, resource_name()));
        let mut node =
            Self { state, holder, now: 0, entries: 0, requests: 0, next_report: (0, None) };
        node.apply(Command::PutResource(PutResource::new(
            RequestId::new("put").unwrap(),
            resource_name(),
            preset(rpm, tpm),
        )));
        node
    }

    fn apply(&mut self, command: Command) {
        self.entries += 1;
        let mut applied = self.state.apply(self.entries, LogTime(self.now), vec![command]);
        applied.outcomes.remove(0).unwrap();
    }

    /// Sends the holder's reports until the time `until`.
    fn run_until(&mut self, until: u64) {
        while self.next_report.0 <= until {
            self.now = self.next_report.0;
            if let Some(sync) = self.next_report.1.take() {
                self.apply(Command::SyncBlocks(sync));
            }
            let mut report = Report::new(ID);
            self.holder.report(&self.state, self.now, Some(self.now.into()), &mut report);
            self.next_report = match report.sync.items() {
                0 => (self.now + POLL_US, None),
                _ => (self.now + ROUND_TRIP_US, Some(report.sync)),
            };
        }
        self.now = until;
    }

    /// Makes a request, which must be granted at once. Returns true if the grant is fast.
    fn acquire(&mut self, load: Load) -> bool {
        self.requests += 1;
        let acquire = Acquire {
            load,
            ..Acquire::new(RequestId::new(&self.requests.to_string()).unwrap(), resource_name())
        };
        let request = FastRequest { acquire: &acquire, owner: None, call: 1, is_keyed: true };
        let is_fast =
            self.holder.grant(&self.state, request, (self.now, LogTime(self.now))).is_ok();
        if !is_fast {
            self.apply(Command::Acquire(acquire));
        }
        // A request triggers a report at once, unless one is in flight.
        if self.next_report.1.is_none() {
            self.next_report.0 = self.now;
        }
        is_fast
    }
}

/// Requests of 2,000 tokens on average, in bursts that arrive at random.
#[derive(Debug, Clone, Copy)]
struct Traffic {
    /// The quotas of the preset.
    rpm: u64,
    tpm: u64,
    requests_per_minute: u64,
    /// The number of requests in each burst. They arrive 200 microseconds apart.
    burst: u64,
    /// True if the requests have no output tokens.
    is_embedding: bool,
}

impl Traffic {
    /// Single requests with output tokens.
    fn chat(rpm: u64, tpm: u64, requests_per_minute: u64) -> Self {
        Self { rpm, tpm, requests_per_minute, burst: 1, is_embedding: false }
    }

    /// The percentage of grants that are fast over five minutes, after a minute of warm-up.
    fn fast_percent(self) -> u64 {
        let (mut node, mut rng) = (Node::new(self.rpm, self.tpm), StdRng::seed_from_u64(1));
        let gap_us = MINUTE * self.burst / self.requests_per_minute;
        let (mut fast, mut total) = (0, 0);
        let mut start = 0;
        while start < 6 * MINUTE {
            node.run_until(node.now.max(start));
            for _ in 0..self.burst {
                let output = if self.is_embedding { 0 } else { 500 };
                let is_fast = node.acquire(tokens(rng.random_range(1_000..3_000) - output, output));
                if start >= MINUTE {
                    (fast, total) = (fast + u64::from(is_fast), total + 1);
                }
                node.run_until(node.now + 200);
            }
            // Single requests are a Poisson process. Bursts are spaced out, because two overlapping
            // bursts would act as one larger burst. The Poisson gap is approximated by a geometric
            // number of steps of `gap_us / 64`, which is 64 steps on average.
            start += match self.burst {
                1 => (0..).take_while(|_| !rng.random_ratio(1, 65)).map(|_: u64| gap_us / 64).sum(),
                _ => rng.random_range(gap_us * 3 / 4..gap_us * 5 / 4),
            };
        }
        assert_eq!(node.state.defects(), 0);
        100 * fast / total
    }
}

#[test]
fn nine_in_ten_grants_are_fast_up_to_half_the_quota() {
    // 125 requests of 2,000 tokens are half of the token quota.
    let half = Traffic::chat(500, 500_000, 125);
    let workloads = [
        Traffic::chat(500, 500_000, 12),
        Traffic::chat(500, 500_000, 60),
        half,
        Traffic { is_embedding: true, ..half },
        Traffic { burst: 10, ..half },
        Traffic { burst: 20, ..half },
        // A burst of 40 averages 80,000 tokens, just below the cap on blocks of 83,333 tokens.
        Traffic { burst: 40, ..half },
        // Half of the request quota.
        Traffic::chat(500, 2_000_000, 250),
        Traffic { burst: 80, ..Traffic::chat(500, 2_000_000, 250) },
        // Half of a small and of a large token quota.
        Traffic::chat(5_000, 450_000, 112),
        Traffic { is_embedding: true, ..Traffic::chat(5_000, 5_000_000, 1_250) },
        // Far below very large quotas.
        Traffic { burst: 10, ..Traffic::chat(30_000, 150_000_000, 170) },
    ];
    let shares = workloads.map(|traffic| (traffic.fast_percent(), traffic));
    shares.iter().for_each(|(percent, traffic)| println!("{percent} %: {traffic:?}"));
    assert!(shares.iter().all(|(percent, _)| *percent >= 90));
}

#[test]
fn the_cap_on_blocks_limits_the_fast_grants_of_a_burst() {
    let mut node = Node::new(500, 500_000);
    // Sends 60 requests at the time `at`, and counts the fast grants.
    let mut burst = |at| {
        node.run_until(at);
        (0..60).filter(|_| node.acquire(Load::Scalar(2_000))).count()
    };
    // The first burst finds no block, but makes the holder ask for one. A block is capped at 10 s
    // of the quota, or 83,333 tokens, which covers 41 requests of 2,000 tokens.
    assert_eq!([burst(0), burst(5_100 * MS)], [0, 41]);
}

#[test]
fn more_requests_make_a_holder_renew_its_blocks_for_longer() {
    // After n simultaneous requests, a holder renews its blocks for n * n seconds, up to 30.
    for (requests, seconds) in [(1, 1), (2, 4), (3, 9), (6, 30), (20, 30)] {
        let mut node = Node::new(500, 500_000);
        (0..requests).for_each(|_| _ = node.acquire(Load::Scalar(100)));
        node.run_until(seconds * SECOND - POLL_US);
        assert!(node.holder.has_blocks(), "{requests} requests");
        // The last block is closed at an age of 1.5 s. Allow 200 ms more for polls and reports.
        node.run_until(seconds * SECOND + 1_700 * MS);
        assert!(!node.holder.has_blocks(), "{requests} requests");
    }
}

#[test]
fn only_a_holder_with_few_recent_requests_can_be_evicted() {
    let (mut rare, mut busy) = (Node::new(500, 500_000), Node::new(500, 500_000));
    (0..2).for_each(|_| _ = rare.acquire(Load::Scalar(100)));
    (0..6).for_each(|_| _ = busy.acquire(Load::Scalar(100)));
    // `idle_until_us` is `None` while a holder is too busy to be evicted. After that, it is the
    // time at which the holder would stop renewing its blocks: 4 s after two requests, and 30 s
    // after six. Eviction needs a second without requests, and less than 15 s of renewals left.
    let idle_at = |node: &Node, at: [u64; 2]| at.map(|at| node.holder.idle_until_us(at));
    assert_eq!(idle_at(&rare, [SECOND - 1, SECOND]), [None, Some(4 * SECOND)]);
    assert_eq!(idle_at(&busy, [15 * SECOND, 15 * SECOND + 1]), [None, Some(30 * SECOND)]);

    // An evicted holder closes its blocks early, without waiting for those 4 s.
    rare.run_until(SECOND);
    rare.holder.retire();
    rare.run_until(SECOND + 2 * POLL_US);
    assert!(rare.holder.is_finished(rare.now));
    assert_eq!(rare.state.usage(&resource_name(), rare.state.now()).unwrap().blocks, 0);
}
