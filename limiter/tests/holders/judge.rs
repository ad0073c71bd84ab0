//! Checks that all grants together stay within the limits, in true time. The checks share no code
//! with the limiter.

use std::collections::BTreeSet;

use ratequeue_limiter::caps;

use super::changes::Version;
use super::clients::{Grant, LONG_TTL_MS};
use super::setup::{Limit, MS, Rule, SECOND};
use super::world::World;

/// The longest time for which a lease is used: the longest TTL, plus one extension by a second.
const USE_US_MAX: u64 = LONG_TTL_MS * MS + SECOND;

impl World {
    pub fn check_all_grants(&mut self) {
        check_ids_and_tokens(&self.grants);
        let (versions, mut filling_grants) = (&self.changes.versions, 0);
        // A delete resets the usage, so each *incarnation* of the resource, from its creation to
        // its delete, is checked separately.
        for deletes in 0..=versions.last().unwrap().deletes {
            let is_same_incarnation = |grant: &&Grant| versions[grant.version].deletes == deletes;
            let grants: Vec<_> = self.grants.iter().filter(is_same_incarnation).collect();
            for limit in &self.setup.limits {
                filling_grants += check_limit(limit, &grants, versions, deletes);
                // On an adaptive resource, every rate limit must also hold as a sliding window.
                if let Some(window_us) =
                    limit.adaptive_window_us().filter(|_| self.setup.is_adaptive)
                {
                    let mut as_window = *limit;
                    as_window.rule = Rule::Window(window_us);
                    check_limit(&as_window, &grants, versions, deletes);
                }
            }
        }
        (0..filling_grants).for_each(|_| self.count_situation("grant that fills a limit"));
    }
}

/// Asserts that lease numbers and fencing tokens are unique, and that each token is higher than all
/// tokens that were granted more than 2 s earlier.
fn check_ids_and_tokens(grants: &[Grant]) {
    let (mut numbers, mut tokens) = (BTreeSet::new(), BTreeSet::new());
    let (mut older, mut highest_old_token) = (grants.iter().peekable(), 0);
    for grant in grants {
        assert!(
            numbers.insert(grant.lease.seq) && tokens.insert(grant.token),
            "duplicate: {grant:?}"
        );
        while let Some(old) = older.next_if(|old| old.at + caps::BLOCK_VALID_US < grant.at) {
            highest_old_token = highest_old_token.max(old.token);
        }
        assert!(
            grant.token > highest_old_token,
            "{grant:?} is not above the token {highest_old_token}"
        );
    }
}

/// Checks each grant against the highest quota that may have been in effect. Returns the number of
/// grants that filled that quota exactly. `deletes` selects an *incarnation* of the resource: its
/// versions after that many deletes.
fn check_limit(limit: &Limit, grants: &[&Grant], versions: &[Version], deletes: usize) -> u64 {
    let is_same_incarnation =
        |version: &&Version| version.deletes == deletes && version.percent > 0;
    let mut changes = versions.iter().filter(is_same_incarnation).peekable();
    let (mut bucket, mut filling_grants) = (Bucket::default(), 0);
    for (nth, grant) in grants.iter().enumerate() {
        let percent = versions[grant.versions.clone()]
            .iter()
            .filter(is_same_incarnation)
            .map(|version| version.percent);
        let quota = limit.quota(percent.max().unwrap());
        let cost = |grant: &&Grant| limit.cost(grant.load);
        let recent = |span_us: u64| {
            grants[..=nth].iter().rev().take_while(move |other| other.at + span_us > grant.at)
        };
        let used = match limit.rule {
            Rule::Window(window_us) => recent(window_us).map(cost).sum(),
            Rule::Calendar => {
                let all = grants[..=nth].iter().rev();
                all.take_while(|other| other.period == grant.period).map(cost).sum()
            }
            Rule::Concurrency => {
                recent(USE_US_MAX).filter(|other| other.until > grant.at).count() as u64
            }
            Rule::Bucket(window_us) => {
                while let Some(change) = changes.next_if(|change| change.at <= grant.at) {
                    bucket.drain(change.at);
                    bucket.quota = limit.quota(change.percent);
                    // A change forgives any debt beyond one quota, so the level is at most a full
                    // bucket plus that debt.
                    bucket.level = bucket.level.min(2 * bucket.quota * window_us);
                }
                bucket.drain(grant.at);
                bucket.level += cost(grant) * window_us;
                bucket.level.div_ceil(window_us)
            }
        };
        assert!(used <= quota, "{used} of {quota} are used under {limit:?} with {grant:?}");
        filling_grants += u64::from(used == quota);
    }
    filling_grants
}

/// A leaky bucket. `level` is the used units times the window in microseconds, so that it drains by
/// exactly `quota` per microsecond.
#[derive(Default)]
struct Bucket {
    level: u64,
    quota: u64,
    at: u64,
}

impl Bucket {
    fn drain(&mut self, now: u64) {
        (self.level, self.at) = (self.level.saturating_sub((now - self.at) * self.quota), now);
    }
}
