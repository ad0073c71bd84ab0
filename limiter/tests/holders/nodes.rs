//! Replicas, holders and their faults.
//!
//! A *report* is the command with which a holder opens and closes blocks and settles permits. *True
//! time* is the simulation's exact clock, from which the clock of a node may drift.

use rand::RngExt;
use rand::rngs::StdRng;
use ratequeue_limiter::{
    Command, Holder, HolderId, LEVEL_MAX, LogTime, Report, State, SyncBlocks, caps,
};

use super::changes::Change;
use super::setup::{MS, SECOND, Setup, pick};
use super::world::{Action, Entry, World};

const MILLION: u64 = 1_000_000;
/// A report without a response is sent again after this time.
const RETRY_US: u64 = 300 * MS;

/// The timing of a burst of requests, relative to the expiry of the targeted block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BurstTiming {
    LastMicrosecond,
    Other,
}

/// A report that is in flight: the node has sent it, and has not applied its entry yet.
struct PendingReport {
    number: u64,
    sync: SyncBlocks,
    retry_at: u64,
    /// The index of the entry that applied the report, once the node has received the response.
    index: Option<usize>,
}

pub struct Node {
    pub replica: State,
    /// The number of log entries that the replica has applied.
    pub applied: usize,
    /// The time that an entry takes to reach the replica.
    delay_us: u64,
    /// The interval of the node's latest partition from the leader.
    partitioned: std::ops::Range<u64>,
    /// The node's clock: its reading at true time 0, and its microseconds per true second.
    clock: (u64, u64),
    id: HolderId,
    pub holder: Holder,
    pending: Option<PendingReport>,
    /// True if the node will be partitioned as soon as it has a new block.
    /// See `World::target_block_expiry`.
    pub is_targeted: bool,
}

impl Node {
    pub fn new(nth: usize, setup: &Setup, rng: &mut StdRng) -> Self {
        let id = HolderId { node: nth as u64, process: 0 };
        Self {
            replica: State::at_level(LEVEL_MAX),
            applied: 0,
            delay_us: pick(rng, &[0, 300, 10 * MS, 150 * MS]),
            partitioned: 0..0,
            // The clock runs 500 ppm slow (most often), exactly, or 500 ppm fast.
            clock: (1_000 * SECOND, MILLION + pick(rng, &[0, 0, 0, 500, 1_000]) - 500),
            id,
            holder: Holder::new(id, setup.resource.clone()),
            pending: None,
            is_targeted: false,
        }
    }

    /// The reading of the node's clock at the true time `now`.
    pub fn clock(&self, now: u64) -> u64 {
        self.clock.0 + now * self.clock.1 / MILLION
    }

    /// The last true time at which the clock shows less than `reading`.
    fn last_before(&self, reading: u64) -> u64 {
        (reading.saturating_sub(self.clock.0) * MILLION).div_ceil(self.clock.1).saturating_sub(1)
    }

    pub fn is_partitioned(&self, now: u64) -> bool {
        self.partitioned.contains(&now)
    }

    pub fn partition(&mut self, now: u64, length_us: u64) {
        let start = if self.is_partitioned(now) { self.partitioned.start } else { now };
        self.partitioned = start..self.partitioned.end.max(now + length_us);
    }

    /// Applies the entries that have reached the node.
    pub fn catch_up(&mut self, log: &[Entry], now: u64) {
        while let Some(entry) = log.get(self.applied) {
            if self.is_partitioned(now) || entry.at + self.delay_us > now {
                break;
            }
            self.applied += 1;
            self.replica.apply(self.applied as u64, entry.stamp, entry.commands.clone());
        }
    }
}

impl World {
    /// Builds and sends a node's next report once its replica has applied the previous one.
    /// Otherwise retries the previous report when that is due.
    pub fn report(&mut self, nth: usize) {
        let (node, now) = (&mut self.nodes[nth], self.now);
        node.catch_up(&self.log, now);
        // If the previous report asked for a block: the node's clock when it asked, and the log
        // time of the commit.
        let mut opened = None;
        match &node.pending {
            None => {}
            Some(PendingReport { index: Some(index), sync, .. }) if *index <= node.applied => {
                opened = sync.opens.first().map(|open| (open.sent_us, self.log[index - 1].stamp));
            }
            Some(pending) if pending.index.is_some() || now < pending.retry_at => return,
            // Sometimes the node gives up on the report. Copies that are still in flight may then
            // arrive after later reports.
            Some(_) if self.rng.random_ratio(1, 3) => {}
            Some(_) => return self.send(nth),
        }

        let mut report = Report::new(node.id);
        // The salt seeds the lease ids of a new block. A report without one stops all blocks.
        let salt = Some(self.rng.random()).filter(|_| !self.rng.random_ratio(1, 300));
        let reading = node.clock(now);
        node.holder.report(&node.replica, reading, salt, &mut report);
        let is_target_ready = node.is_targeted && node.holder.has_blocks();
        if let Some((sent_us, stamp)) = opened.filter(|_| is_target_ready) {
            self.target_block_expiry(nth, sent_us, stamp);
        }
        let (number, sync) = (self.next_serial(), report.sync);
        let pending =
            (sync.items() > 0).then_some(PendingReport { number, sync, retry_at: 0, index: None });
        self.nodes[nth].pending = pending;
        self.send(nth);
    }

    /// Sends the node's report, if it has one. The network may lose, delay or duplicate it.
    fn send(&mut self, nth: usize) {
        let is_partitioned = self.nodes[nth].is_partitioned(self.now);
        let Some(pending) = &mut self.nodes[nth].pending else { return };
        pending.retry_at = self.now + RETRY_US;
        let (number, sync) = (pending.number, pending.sync.clone());
        let copies = match self.rng.random_range(0..30) {
            _ if is_partitioned => 0,
            0 => 0,
            1 | 2 => 2,
            _ => 1,
        };
        for copy in 0..copies {
            let is_late = copy > 0 || self.rng.random_ratio(1, 30);
            let late_delays = [100 * MS, SECOND, 2_500 * MS, 8 * SECOND];
            let delay_us =
                pick(&mut self.rng, if is_late { &late_delays } else { &[0, 0, 200, 20 * MS] });
            self.schedule_at(self.now + delay_us, Action::DeliverReport(nth, number, sync.clone()));
        }
    }

    /// Commits a report, rarely in one entry with a change. The leader's response may be lost.
    pub fn deliver_report(&mut self, nth: usize, number: u64, sync: SyncBlocks) {
        let index = self.log.len() + 1;
        if !sync.opens.is_empty() && self.rng.random_ratio(1, 100) {
            let change = Change::random(&mut self.rng);
            self.change(change, vec![Command::SyncBlocks(sync)]);
        } else {
            self.commit(vec![Command::SyncBlocks(sync)]).remove(0).unwrap();
        }
        let is_response_received = !self.rng.random_ratio(1, 30);
        let pending = self.nodes[nth].pending.as_mut();
        if let Some(pending) =
            pending.filter(|pending| pending.number == number && is_response_received)
        {
            pending.index.get_or_insert(index);
        }
    }

    /// Partitions a node that has just received a block. Schedules requests to it around the
    /// block's expiry, while the resource is changed or saturated through the leader.
    fn target_block_expiry(&mut self, nth: usize, sent_us: u64, stamp: LogTime) {
        let (now, expired_at) = (self.now, self.true_time(stamp.after_us(caps::BLOCK_VALID_US)));
        let length_us = pick(&mut self.rng, &[2_500 * MS, 8 * SECOND, 20 * SECOND]);
        let node = &mut self.nodes[nth];
        node.is_targeted = false;
        node.partition(now, length_us);
        let last_valid_at =
            node.last_before(sent_us + caps::BLOCK_VALID_US - caps::BLOCK_MARGIN_US);
        // Sometimes skip the burst in the last microsecond, so that the block still has permits
        // when the later requests arrive.
        if self.rng.random_ratio(2, 3) {
            self.schedule_at(last_valid_at, Action::Burst(nth, BurstTiming::LastMicrosecond));
        }
        for late_us in [0, 100 * MS, caps::BLOCK_GRACE_US + 500 * MS] {
            self.schedule_at(expired_at + late_us, Action::Burst(nth, BurstTiming::Other));
        }

        let soon = now + self.rng.random_range(0..SECOND);
        match self.rng.random_range(0..8) {
            0..3 => {
                let change = Change::random(&mut self.rng);
                self.schedule_at(soon, Action::Change(change));
            }
            3 => self.schedule_at(now, Action::QueueLargeRequest),
            5 if self.setup.is_adaptive => self.schedule_at(soon, Action::ReportQuota),
            kind => {
                let written_off = expired_at + caps::BLOCK_GRACE_US;
                let removed = written_off + self.setup.ttl_ms * MS;
                for at in [soon, last_valid_at.saturating_sub(1), expired_at, written_off, removed]
                {
                    self.schedule_at(at, Action::Saturate);
                }
                // The holder also grants a burst, and restarts a millisecond later.
                if kind == 4 {
                    self.schedule_at(soon, Action::Burst(nth, BurstTiming::Other));
                    self.schedule_at(soon + MS, Action::Restart(nth));
                }
            }
        }
    }

    /// Replaces the holder with an empty one. In two of three cases the whole process restarts, and
    /// its clock may jump back, as after a reboot.
    pub fn restart(&mut self, nth: usize) {
        self.count_situation("restart");
        let node = &mut self.nodes[nth];
        if self.rng.random_ratio(2, 3) {
            node.id.process += 1;
            node.clock.0 -= pick(&mut self.rng, &[0, 10 * SECOND]);
            node.replica = State::from_records(node.replica.to_records()).unwrap();
        }
        (node.holder, node.pending) = (Holder::new(node.id, self.setup.resource.clone()), None);
    }
}
