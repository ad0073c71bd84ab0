//! Reports the holders' permits to the log, and closes and requests their blocks.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ratequeue_limiter::{Command, LeaseId, Report, ResourceName, State, SyncBlocks};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Holders, Slot, now_us};

/// The shortest time between two reports.
const INTERVAL_MIN: Duration = Duration::from_millis(5);
/// The time between reports that only settle permits, while no request needs one. An entry costs as
/// much CPU time as dozens of settles.
const INTERVAL_BATCH: Duration = Duration::from_millis(20);
/// The permits of the last report that are checked for an immediate release.
const WATCHED_MAX: usize = 16;
/// Reports stay frequent for this long after a request has needed one.
const EXPEDITED_FOR: Duration = Duration::from_millis(100);
/// The longest time between two checks for blocks that have aged.
const INTERVAL_MAX: Duration = Duration::from_millis(100);

impl Holders {
    /// Sends one report at a time. Runs forever.
    pub async fn sync(&self) {
        let (mut batch_until, mut expedited_until) = (Instant::now(), Instant::now());
        let mut settled: Vec<LeaseId> = Vec::new();
        for round in 0_usize.. {
            let (started, applied) = (Instant::now(), self.group.applied_index());
            let failures = self.failures.lock().count();
            let report = self.report(round, failures);
            self.followed.notify_waiters();
            if report.sync.items() == 0 {
                self.failures.lock().reset();
                self.wait_for_news(applied).await;
            } else if report.can_wait()
                && (expedited_until..batch_until).contains(&started)
                && !self.has_ended(&settled)
            {
                // The holders keep their permits, so a later report includes these.
                if self.is_needed_before(batch_until, applied).await {
                    expedited_until = Instant::now() + EXPEDITED_FOR;
                    continue;
                }
            } else {
                batch_until = started + INTERVAL_BATCH;
                let newest = report.sync.settles.iter().rev().take(WATCHED_MAX);
                settled = newest.map(|settle| settle.lease).collect();
                self.submit(report.sync).await;
            }
            if started.elapsed() < INTERVAL_MIN {
                sleep_until(started + INTERVAL_MIN).await;
            }
        }
    }

    fn report(&self, round: usize, failures: u32) -> Report {
        let mut slots: Vec<_> = self.slots.read().values().map(Arc::clone).collect();
        retire_idle(&slots, self.crowded_out.swap(0, Ordering::Relaxed));
        // A report is bounded, so the holders take turns to go first.
        let first = round.checked_rem(slots.len()).unwrap_or_default();
        slots.rotate_left(first);

        let is_closing = self.is_closing.load(Ordering::Relaxed);
        let may_open = !is_closing && self.is_member();
        let mut report = Report::after_failures(self.id, failures);
        for slot in slots {
            let salt = may_open.then(rand::random);
            self.group.read(|state| slot.holder.lock().report(state, now_us(), salt, &mut report));
        }

        self.slots.write().retain(|_, slot| {
            let holder = slot.holder.lock();
            // The block that this report requests could not be closed without its holder.
            let is_done = is_closing && !holder.has_blocks();
            !(is_done || (holder.is_finished(now_us()) && report.sync.opens.is_empty()))
        });
        report
    }

    /// Returns false once this node has learned of its removal, possibly before that is committed.
    fn is_member(&self) -> bool {
        self.group.address_of(self.id.node).is_some()
    }

    async fn submit(&self, report: SyncBlocks) {
        let submitted = async {
            let applied = self.group.submit(Command::SyncBlocks(report)).await?;
            self.group.wait_applied(applied.index).await
        };
        let Err(error) = submitted.await else { return self.failures.lock().reset() };
        // The holders keep their permits until the replica shows them, so the next report repeats
        // the start of this one.
        let warning = self.failures.lock().record(Instant::now());
        if let Some(for_s) = warning {
            tracing::warn!(group = self.group.name(), for_s, %error, "cannot settle fast grants");
        }
        sleep(INTERVAL_MAX).await;
    }

    /// Returns true if one of these leases has ended. Right after its settle, that suggests that its
    /// release was waiting at another node, which cannot ask for a report.
    fn has_ended(&self, leases: &[LeaseId]) -> bool {
        self.group.read_now(|state, now| leases.iter().any(|id| state.stage_ms(*id, now).is_none()))
    }

    /// Returns true when a request needs a report. Returns false at the deadline, or at an entry after
    /// `applied`, which may recall a block.
    async fn is_needed_before(&self, deadline: Instant, applied: Option<u64>) -> bool {
        tokio::select! {
            biased;
            () = self.needed.notified() => true,
            () = self.group.wait_until(|_, index| index > applied) => false,
            () = sleep_until(deadline) => false,
        }
    }

    /// Settles the permits granted so far, of one resource or of all, so that a read includes them.
    /// Waits no longer than their batch would.
    pub async fn flush(&self, resource: Option<&ResourceName>) {
        let last_of = |slot: &Arc<Slot>| slot.holder.lock().last_unsettled();
        let permits: Vec<_> = match resource {
            Some(resource) => {
                self.slots.read().get(resource).and_then(last_of).into_iter().collect()
            }
            None => self.slots.read().values().filter_map(last_of).collect(),
        };
        let is_settled =
            |state: &State| permits.iter().all(|id| state.pending_permit(*id).is_none());
        if !self.group.read(is_settled) {
            self.expedite();
            let settled = self.group.wait_until(|state, _| is_settled(state));
            let _ = Box::pin(timeout(INTERVAL_BATCH, settled)).await;
        }
    }

    /// Waits for a request, or for an entry after `applied`, which may recall a block.
    async fn wait_for_news(&self, applied: Option<u64>) {
        if self.slots.read().is_empty() {
            return self.requested.notified().await;
        }
        let next_entry = self.group.wait_until(|_, index| index > applied);
        let news = async {
            tokio::select! {
                () = self.requested.notified() => {}
                () = next_entry => {}
            }
        };
        // Running out of time is news too.
        let _ = timeout(INTERVAL_MAX, news).await;
    }
}

/// Retires up to `count` idle holders, starting with those whose blocks would end first.
fn retire_idle(slots: &[Arc<Slot>], count: usize) {
    if count == 0 {
        return;
    }
    let now_us = now_us();
    let mut idle: Vec<_> = slots
        .iter()
        .filter_map(|slot| Some((slot.holder.lock().idle_until_us(now_us)?, slot)))
        .collect();
    idle.sort_unstable_by_key(|(until_us, _)| *until_us);
    idle.into_iter().take(count).for_each(|(_, slot)| slot.holder.lock().retire());
}
