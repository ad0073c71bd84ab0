//! Keeps a region's copies of global budgets in step with the global group: see
//! `docs/internals/decisions/0083-regional-copies.md`.
//!
//! A copy is updated when it is needed, from a node's own replica of the global group, so nothing
//! here makes a request wait for another region:
//!
//! | Budgets of | Get their views from |
//! |---|---|
//! | A new request | The node that it has contacted, in the same command |
//! | A waiter, or a lease from an earlier period | The region's leader, twice a second |
//! | The open report | The region's leader, with the confirmation |

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use ratequeue_limiter::{
    Acquire, BudgetView, Command, LEVEL_COPIES, Placement, QueueCursor, Receipt, ResourceName,
    SyncBudgets,
};
use ratequeue_raft::calendar::{later_period, time_by_wall};
use ratequeue_raft::{FailureStreak, Group, SubmitError};
use tokio::time::{Instant, sleep, sleep_until};

use super::member::Member;
use super::slow_reads::PIECE;

/// The time between two reports, and between two updates of the waiters' copies.
const INTERVAL: Duration = Duration::from_millis(500);
/// A node that has had no global leader for this long ends periods by its wall clock.
const CUT_OFF: Duration = Duration::from_secs(10);
/// A report that is unconfirmed for longer than this is overdue.
pub const OVERDUE: Duration = Duration::from_secs(10);

impl Member {
    /// Returns true if a group is one that can have copies.
    pub fn keeps_copies(&self, group: &Group) -> bool {
        group.name() == self.region.name() && group.level() >= LEVEL_COPIES
    }

    /// Returns the views that an acquire needs in a group.
    pub fn views_for(&self, group: &Group, acquire: &Acquire) -> Vec<BudgetView> {
        if !self.keeps_copies(group) {
            return Vec::new();
        }
        self.needed_views(&group.read(|state| state.foreign_budgets(acquire)), false)
    }

    /// Returns a global budget as this node knows it.
    pub fn view_of(&self, name: &ResourceName) -> BudgetView {
        // An election is shorter than this, so a connected node never relies on its own clock.
        let is_cut_off = self.global.leaderless_for() > CUT_OFF && !self.is_cut_off_alone();
        self.global.read_applied(|state, now, index| {
            let now = if is_cut_off { time_by_wall(state, now, SystemTime::now()) } else { now };
            state.budget_view(name, index, now, later_period)
        })
    }

    /// Returns true if the region's other nodes reach the global group, and so know the real period.
    fn is_cut_off_alone(&self) -> bool {
        let known = self.global.read(|state| state.last_report_of(self.region.name()));
        self.region.read_now(|state, now| state.keeps_reporting_after(known, now))
    }

    fn needed_views(&self, names: &[ResourceName], is_confirmed: bool) -> Vec<BudgetView> {
        let is_needed = |view: &BudgetView| {
            self.region.read_now(|state, now| state.needs_view(view, is_confirmed, now))
        };
        names.iter().map(|name| self.view_of(name)).filter(is_needed).collect()
    }

    /// Creates or updates the copies that the waiters in these queues will need.
    ///
    /// # Errors
    /// The region's group is unavailable.
    pub async fn load_for_waiters(&self, queues: Vec<QueueCursor>) -> Result<(), SubmitError> {
        let (mut seen, mut views) = (BTreeSet::new(), Vec::new());
        for queue in queues {
            let mut next = Some(queue);
            while let Some(cursor) = next {
                let mut names;
                (names, next) = self.region.read(|state| state.waiter_budgets(cursor, PIECE));
                names.retain(|name| seen.insert(name.clone()));
                views.extend(self.needed_views(&names, false));
                tokio::task::yield_now().await;
            }
        }
        self.load(views).await
    }

    async fn load(&self, mut views: Vec<BudgetView>) -> Result<(), SubmitError> {
        while !views.is_empty() {
            let sync = SyncBudgets { receipt: None, views: BudgetView::take_batch(&mut views) };
            self.region.submit(Command::SyncBudgets(sync)).await?;
        }
        Ok(())
    }

    /// Returns the time for which the region's open report has been unconfirmed, or zero.
    pub fn report_age(&self) -> Duration {
        Duration::from_micros(self.region.read_now(|state, now| state.report_age_us(now)))
    }

    /// Sends the region's reports and updates the copies of its waiters, while this node leads it.
    /// Runs forever.
    pub async fn sync_copies(&self) {
        // A report may wait for a partition to end, and the waiters must not wait with it.
        tokio::join!(self.send_reports(), async {
            loop {
                sleep(INTERVAL).await;
                if self.region.is_leader() && self.region.read(|state| state.copies().len() > 0) {
                    let queues = self.region.read(|state| state.queues_with_budgets());
                    // The next round repeats whatever has failed.
                    let _ = self.load_for_waiters(queues).await;
                    let ended = self.region.read_now(|state, now| state.ended_copies(now));
                    for names in ended.chunks(PIECE) {
                        let _ = self.load(self.needed_views(names, false)).await;
                        tokio::task::yield_now().await;
                    }
                }
            }
        });
    }

    async fn send_reports(&self) {
        let Ok(region) = Placement::new(self.region.name()) else { return };
        let mut failures = FailureStreak::default();
        loop {
            let next = Instant::now() + INTERVAL;
            let result = if self.should_report() { self.report(&region).await } else { Ok(false) };
            match result {
                Ok(_) => failures.reset(),
                Err(error) => {
                    if let Some(for_s) = failures.record(Instant::now()) {
                        tracing::warn!(for_s, %error, "cannot report to the global budgets");
                    }
                }
            }
            if result != Ok(true) {
                sleep_until(next).await;
            }
        }
    }

    fn should_report(&self) -> bool {
        self.region.is_leader()
            && self.region.read(|it| it.open_report().is_some() || it.oldest_unreported().is_some())
            // Until then, the replica may lack the reports of a removed region with the same name.
            && self.global.members_applied().contains_key(&self.global.node())
    }

    /// Confirms the open report if it has arrived, opens the next, and sends the one that is open
    /// then. Returns true if that was full.
    async fn report(&self, region: &Placement) -> Result<bool, SubmitError> {
        let receipt = self.global.read_applied(|state, _, index| Receipt {
            number: state.last_report_of(region.as_str()),
            index,
        });
        let (open, mut opened) = (self.region.read(|state| state.open_report()), 0);
        if open.is_none_or(|number| number <= receipt.number) {
            let reported = self.region.read(|state| state.reported_budgets());
            let views = BudgetView::take_batch(&mut self.needed_views(&reported, true));
            let sync = Command::SyncBudgets(SyncBudgets { receipt: Some(receipt), views });
            opened = self.region.submit(sync).await?.index;
            self.region.wait_applied(opened).await?;
        }

        let Some(report) = self.region.read(|state| state.report(region)) else { return Ok(false) };
        let applied = self.global.submit(Command::ChargeBudgets(report)).await?;
        self.global.wait_applied(applied.index).await?;
        Ok(self.region.read(|state| state.oldest_unreported()).is_some_and(|index| index < opened))
    }
}
