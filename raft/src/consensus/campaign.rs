//! Spaces out this node's campaigns, so that a slow election can finish.
//!
//! An election takes five syncs in a row: the candidate's vote, a voter's vote, the result on both,
//! and the leader's first entry. With syncs of 200 ms that is a second, but openraft would begin the
//! next term after at most 300 ms. Every timed campaign starts with a pre-vote, which is not sent:
//!
//! - for [`SYNCS`] times the duration of a sync after this node has saved a vote;
//! - for a further backoff, which doubles with each term in which nothing was committed. It covers
//!   the slow disks and links of other nodes;
//! - for the same number of syncs after the leader fell silent, so that a faster node wins;
//! - during a leadership transfer, so that its target wins even if it is the slower node.
//!
//! With fast disks, only the last of these delays a first campaign. They never affect a vote, a lease
//! or the campaign of a transfer's target, and to Raft they look like lost messages.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::caps;
use crate::timing::Timing;

/// The syncs that an election still needs after its first.
const SYNCS: u32 = 4;
/// A warning is logged at each multiple of this many terms without a commit.
const WARN_TERMS: u32 = 4;

/// The pace of one node's campaigns in one group.
#[derive(Debug)]
pub(crate) struct Campaigns {
    group: String,
    timing: Timing,
    /// `None` if an entry was committed after the last vote.
    election: Mutex<Option<Election>>,
    transfer: Mutex<Option<Transfer>>,
}

/// The time that the target of a transfer has for its election.
#[derive(Debug, Clone, Copy)]
struct Transfer {
    began: Instant,
    hold: Duration,
}

impl Transfer {
    fn allow_for(&mut self, target_sync: Duration) {
        self.hold = self.hold.max(target_sync * SYNCS).min(caps::CAMPAIGN_DELAY_MAX);
    }

    fn is_open(&self, now: Instant) -> bool {
        now < self.began + self.hold
    }
}

#[derive(Debug, Clone, Copy)]
struct Election {
    term: u64,
    /// The earlier terms since the last commit.
    failures: u32,
    hold_until: Instant,
}

impl Campaigns {
    pub fn new(group: String, timing: Timing) -> Self {
        Self { group, timing, election: Mutex::default(), transfer: Mutex::default() }
    }

    /// Records that a vote has just become durable, which took `took`.
    pub fn record_vote(&self, term: u64, took: Duration, now: Instant) {
        let mut election = self.election.lock();
        // The target's first sync came before this vote. An idle leader could not measure it.
        if let Some(transfer) = self.transfer.lock().as_mut()
            && transfer.is_open(now)
            && election.is_none()
        {
            transfer.allow_for((now - transfer.began).saturating_sub(took));
        }
        let is_retry = election.is_some_and(|last| last.term < term);
        let failures = election.map_or(0, |last| last.failures.saturating_add(is_retry.into()));
        let backoff = self.timing.election_max.saturating_mul(2_u32.saturating_pow(failures) - 1);
        let hold = (took * SYNCS).saturating_add(backoff).min(caps::CAMPAIGN_DELAY_MAX);
        // Without jitter, the nodes would all campaign when the hold ends.
        let hold = hold.mul_f64(rand::random_range(1.0..1.25));
        *election = Some(Election { term, failures, hold_until: now + hold });
        if is_retry && failures.is_multiple_of(WARN_TERMS) {
            tracing::warn!(
                group = self.group,
                failures,
                sync = ?took,
                "elections keep failing; check the disks and links of the voters"
            );
        }
    }

    /// Records the start of a transfer to a node whose syncs take `target_sync`, as far as is known.
    pub fn record_transfer(&self, target_sync: Duration, now: Instant) {
        let transfer = Transfer { began: now, hold: caps::TRANSFER_DELAY_MIN };
        self.transfer.lock().insert(transfer).allow_for(target_sync);
    }

    /// Records a commit, which shows that the last election has succeeded.
    pub fn record_commit(&self) {
        // Without a vote, the commit belongs to the term before the transfer.
        if self.election.lock().take().is_some() {
            *self.transfer.lock() = None;
        }
    }

    /// Returns true if this node may campaign, given the time since it last heard a leader and the
    /// expected duration of a sync.
    pub fn is_due(&self, silence: Duration, sync: Duration, now: Instant) -> bool {
        silence >= self.timing.election_min + (sync * SYNCS).min(caps::CAMPAIGN_DELAY_MAX)
            && self.election.lock().is_none_or(|election| election.hold_until <= now)
            && !self.awaits_target(now)
    }

    /// Returns true while the target of a transfer has time for its election.
    pub fn awaits_target(&self, now: Instant) -> bool {
        self.transfer.lock().is_some_and(|transfer| transfer.is_open(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn campaigns() -> Campaigns {
        Campaigns::new("g".to_owned(), Timing::default())
    }

    #[test]
    fn a_fast_disk_delays_no_first_campaign() {
        let (campaigns, now) = (campaigns(), Instant::now());
        assert!(campaigns.is_due(ms(450), ms(20), now));
        campaigns.record_vote(1, ms(20), now);
        assert!(campaigns.is_due(ms(600), ms(20), now + ms(150)));
    }

    #[test]
    fn a_slow_disk_lets_faster_nodes_campaign_first() {
        let (campaigns, now) = (campaigns(), Instant::now());
        assert!(!campaigns.is_due(ms(600), ms(200), now));
        assert!(campaigns.is_due(ms(1_000), ms(200), now));
    }

    #[test]
    fn a_transfer_delays_campaigns_until_its_target_commits_or_its_time_ends() {
        let (campaigns, now) = (campaigns(), Instant::now());
        let is_due = |after| campaigns.is_due(Duration::MAX, Duration::ZERO, now + ms(after));
        for (target_sync_ms, hold_ms) in [(0, 1_000), (500, 2_000), (9_000, 5_000)] {
            campaigns.record_transfer(ms(target_sync_ms), now);
            campaigns.record_commit();
            assert!(!is_due(hold_ms - 1) && is_due(hold_ms), "{target_sync_ms}");
        }
        campaigns.record_vote(2, ms(1), now);
        assert!(!is_due(500));
        campaigns.record_commit();
        assert!(is_due(0));
    }

    #[test]
    fn a_slow_vote_request_gives_the_target_of_a_transfer_more_time() {
        let (campaigns, now) = (campaigns(), Instant::now());
        campaigns.record_transfer(Duration::ZERO, now);
        campaigns.record_vote(2, ms(10), now + ms(410));
        campaigns.record_vote(2, ms(10), now + ms(1_300));
        assert!(campaigns.awaits_target(now + ms(1_599)));
        assert!(!campaigns.awaits_target(now + ms(1_600)));
    }

    #[test]
    fn failed_terms_lengthen_the_hold_up_to_a_bound_and_a_commit_ends_it() {
        let (campaigns, now) = (campaigns(), Instant::now());
        let is_due = |after| campaigns.is_due(Duration::MAX, Duration::ZERO, now + ms(after));
        let holds = [400, 700, 1_300, 2_500, 4_900].into_iter().chain([5_000; 40]);
        for (term, hold_ms) in (1..).zip(holds) {
            // A voter saves the candidate, and then the result.
            campaigns.record_vote(term, ms(100), now);
            campaigns.record_vote(term, ms(100), now);
            assert!(!is_due(hold_ms - 1) && is_due(hold_ms * 5 / 4), "term {term}");
        }
        campaigns.record_commit();
        assert!(is_due(0));
    }
}
