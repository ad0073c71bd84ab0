//! Verifies budgets, prices, daily usage and early rejections.
//!
//! The commands of the log contain every request and every report, so the charges that they justify
//! can be computed again. Suppose that a lease of 1,000 input and 500 output has the prices 2.50 and
//! 10. Its grant must charge 7,500 to each budget on spend. A release with 100 output must refund
//! 4,000 of that, and add one lease and a spend of 3,500 to the row of its lane.
//!
//! The log does not say where in an entry a new definition took effect, and a checkpoint does not
//! show the prices and reports of its leases. A lease that either concerns is checked only against
//! what it was charged. The same holds for a waiter of the checkpoint, whose terms are unknown.

mod balance;
mod bill;
mod books;
mod charge;
mod daily;
mod dropped;
mod entry;
mod measure;
mod names;
mod prices;
mod rejections;
mod request;
mod terms;
mod usage;

use std::collections::HashMap;

use ratequeue_limiter::{
    Command, Event, LeaseId, LeaseView, LimitName, LogTime, ResourceName, State,
};
use ratequeue_raft::Replayed;

use super::limit::Held;
use bill::Bill;
use books::Books;
use entry::{Changes, Entry};
pub use request::dimension;

/// The recount of a group's budgets and daily usage.
#[derive(Debug, Default)]
pub struct Accounts {
    changes: Changes,
    /// The present entry.
    index: u64,
    reports_period: bool,
    /// The feature level before the present entry.
    level: u32,
    books: Books,
}

impl Accounts {
    pub fn new(group: &str, state: &State) -> Self {
        Self { books: Books::new(group, state), level: state.feature_level(), ..Self::default() }
    }

    fn split<'a>(&'a mut self, state: &'a State) -> (Entry<'a>, &'a mut Books) {
        let Self { changes, index, reports_period, level, books } = self;
        let (index, reports_period, level_before) = (*index, *reports_period, *level);
        (Entry { index, state, changes, reports_period, level_before }, books)
    }

    /// Takes a resource and its held leases from the checkpoint.
    pub fn resume(&mut self, state: &State, name: &ResourceName, held: &[LeaseView]) {
        let (entry, books) = self.split(state);
        books.balances.restart(entry, name.clone());
        books.bills.extend(held.iter().filter_map(|it| Some((it.id, Bill::resume(entry, it)?))));
    }

    /// Begins an entry. `state` is the state after it, here and in the other methods.
    pub fn begin(&mut self, replayed: &Replayed, state: &State) {
        self.index = replayed.id.index;
        self.reports_period =
            replayed.commands.iter().any(|command| matches!(command, Command::BeginPeriod(_)));
        replayed.applied.events.iter().for_each(|event| self.changes.record(self.index, event));
        self.books.terms.begin(replayed, self.level, state);
        self.books.rejected = rejections::acquires(replayed, state);
    }

    /// The usage of a resource's calendar limits, including that from before the checkpoint.
    pub fn calendar_usage(&mut self, name: &ResourceName, state: &State) -> Vec<(LimitName, u64)> {
        let (entry, books) = self.split(state);
        let Some(balance) = books.balances.get(entry, name) else { return Vec::new() };
        balance.exact(state.now()).map(|(name, used)| (name.clone(), used)).collect()
    }

    /// The time at which a lease was charged to its budgets.
    pub fn granted(&self, lease: LeaseId) -> Option<LogTime> {
        self.books.bills.get(&lease).map(|bill| bill.granted)
    }

    /// Verifies an event, given the leases that its resource held before it.
    pub fn take(&mut self, event: &Event, held: &HashMap<LeaseId, Held>, state: &State) {
        let (entry, books) = self.split(state);
        books.take(entry, event, held);
    }

    /// Ends an entry, and returns its breaches by resource.
    pub fn finish(&mut self, replayed: &Replayed, state: &State) -> Vec<(ResourceName, String)> {
        let (entry, books) = self.split(state);
        let breaches = books.finish(entry, replayed);
        self.level = state.feature_level();
        breaches
    }
}
