//! Applies a log entry: first the work that is due, then its commands in order.

pub(crate) mod acquire;
pub(crate) mod api_key;
pub(crate) mod block;
pub(crate) mod calendar;
pub(crate) mod change;
pub(crate) mod copies;
mod edit;
pub(crate) mod names;
mod pause;
pub(crate) mod raise;
pub(crate) mod recall;
mod rejoin;
pub(crate) mod release;
pub(crate) mod resource;
pub(crate) mod template;
#[cfg(test)]
mod tests;
pub(crate) mod tick;
pub(crate) mod usage;
pub(crate) mod waiter;
mod withdraw;
pub(crate) mod write_off;

use crate::caps;
use crate::model::command::{Call, Command, IfPause, NO_CALL, PauseChange};
use crate::model::event::Event;
use crate::model::outcome::{Outcome, Refusal, Reply};
use crate::model::time::LogTime;
use crate::state::store::records::RecordKey;
use crate::state::{Entry, State};

/// The result of applying one entry.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// One for each command, in order.
    pub outcomes: Vec<Outcome>,
    /// The events, in order. Only the leader may act on them.
    pub events: Vec<Event>,
    /// The invariant violations that the entry met, in its commands or in timed work. Each is a bug.
    pub violations: Vec<String>,
}

impl State {
    /// Applies one log entry: first the work that is due, then its commands in order.
    ///
    /// Total and deterministic: the same entries produce the same state and outcomes on every
    /// replica. A `stamp` earlier than the state's time counts as that time. Takes O(log n) per
    /// command, plus a bounded amount of due work per entry.
    pub fn apply(&mut self, index: u64, stamp: LogTime, commands: Vec<Command>) -> Applied {
        let now = self.records.meta.now.max(stamp);
        if now > self.records.meta.now {
            self.renew_after_gap(self.records.meta.now, now);
            self.records.changes.edit(RecordKey::Meta, &mut self.records.meta).now = now;
        }

        let mut entry = Entry::new(index, now);
        self.run_due_work(&mut entry);
        // Most commands have one event, and events are large.
        entry.events.reserve(commands.len());
        let outcomes: Vec<_> = commands
            .into_iter()
            .map(|command| {
                let outcome = self.decide(&mut entry, command);
                let steps = entry.work_left;
                entry.work_left = self.advance_touched(&mut entry, steps);
                outcome
            })
            .collect();
        debug_assert!(
            entry.work_left <= caps::WORK_PER_ENTRY_MAX,
            "the work allowance never grows"
        );

        if let Err(defect) = self.count_rejections(&entry) {
            entry.note(defect);
        }
        // Every ended lease has an event, so an entry can always evict more than it adds.
        if let Err(defect) = self.evict_old(now, entry.events.len()) {
            entry.note(defect);
        }
        for outcome in &outcomes {
            if let Err(Refusal::Internal(what)) = outcome {
                entry.violations.push(what.clone());
            }
        }
        self.defects += entry.violations.len() as u64;
        if self.records.changes.stale_len() > caps::STALE_RECORDS_MAX {
            self.records.rehash();
        }
        Applied { outcomes, events: entry.events, violations: entry.violations }
    }

    fn decide(&mut self, entry: &mut Entry, command: Command) -> Outcome {
        command.validate()?;
        match command {
            Command::PutResource(put) => self.put(entry, put, &None),
            Command::PatchResource(patch) => self.patch(entry, patch),
            Command::DeleteResource(delete) => self.delete(entry, delete),
            Command::Acquire(acquire) => self.acquire_or_recall(entry, acquire, NO_CALL),
            Command::Release(release) => self.release(entry, &release),
            Command::Extend(extend) => self.extend(entry, &extend),
            Command::Keepalive(keepalive) => self.keepalive(entry, &keepalive),
            Command::Tick => Ok(Reply::Noted),
            Command::Claim(claim) => self.claim_name(entry, claim),
            Command::Unclaim(unclaim) => self.unclaim_name(entry, &unclaim),
            Command::Fence(fence) => self.fence_claims(&fence),
            Command::PutClaimed(put) => self.put_claimed(entry, put),
            Command::RaiseLevel(level) => self.raise_level(level),
            Command::Call(Call { acquire, call, views }) => {
                self.load_views(entry, views)?;
                self.acquire_or_recall(entry, acquire, call)
            }
            Command::Reattach(attend) => self.reattach(entry, attend),
            Command::Detach(detach) => self.detach(entry, &detach),
            Command::ChangeKey(change) => self.change_key(entry, change),
            Command::Pause(pause) => self.change_pause(entry, PauseChange::Pause(pause), |_| true),
            Command::Resume(resume) => {
                self.change_pause(entry, PauseChange::Resume(resume), |_| true)
            }
            Command::Cancel(cancel) => self.cancel(entry, &cancel),
            Command::Recharge(recharge) => self.recharge(entry, recharge),
            Command::BeginPeriod(begin) => Ok(self.begin_period(entry, &begin)),
            Command::SyncBlocks(sync) => self.sync_blocks(entry, sync),
            Command::Adopt(adopt) => self.adopt(entry, adopt),
            Command::SetUsage(set) => self.set_usage(entry, &set),
            Command::SyncBudgets(sync) => self.sync_budgets(entry, sync),
            Command::ChargeBudgets(report) => self.charge_report(entry, report),
            Command::DeleteUsage(delete) => Ok(Reply::UsageDeleted(self.delete_usage(&delete))),
            Command::RecordRemoval(removal) => Ok(self.record_removal(removal)),
            Command::RecordLostNode(node) => Ok(self.record_lost_node(node)),
            Command::RecordRestore(restore) => Ok(self.record_restore(*restore)),
            Command::Edit(edit) => self.edit(entry, &edit),
            Command::Withdraw(withdraw) => self.withdraw_acquire(entry, *withdraw),
            Command::IfPause(command) => {
                let IfPause { seen, change } = *command;
                self.change_pause(entry, change, |pause| seen.as_ref() == Some(pause))
            }
        }
    }
}
