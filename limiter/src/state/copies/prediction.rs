//! Returns a copy from a period that a wrong clock has predicted.
//!
//! A copy in a predicted period ignores views of earlier periods, because they usually come from a
//! replica that lags. But suppose that a node is partitioned in January with a clock that shows December.
//! No view of December will follow, so the copy would hold back its amounts for a year.
//!
//! A prompt confirmation tells the two cases apart. Its replica has applied a report that the region
//! opened seconds ago, so its views show the real period. The copy then takes that period without a
//! reset, and reports there what it has granted meanwhile.

use crate::caps;
use crate::model::copies::{BudgetView, LimitView};
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::copies::Tally;
use crate::state::copies::follow::counts_alike;
use crate::state::resource::ResourceRecord;

/// A view predicts a period only this long after the end of the one before. A report that is younger
/// was therefore opened after that end, if the prediction is right.
const MARGIN_US: u64 = caps::PERIOD_OVERDUE_MS * 1000;

impl State {
    /// Returns true if the views that confirm the open report at `now` can disprove a prediction. A
    /// report that has waited for an outage to end may reach a new global leader before that leader has
    /// begun the new period.
    pub(crate) fn confirmation_disproves(&self, now: LogTime) -> bool {
        self.level().corrects_predictions() && self.report_age_us(now) <= MARGIN_US
    }

    /// Returns true if this region has confirmed a later report than `number`, and none has been open
    /// for long. A node whose replica ends at that report is then partitioned alone. It must not predict by
    /// its wall clock: each prediction would reset a copy, and each confirmation would return it.
    #[must_use]
    pub fn keeps_reporting_after(&self, number: u64, now: LogTime) -> bool {
        let reports = self.records.meta.reports;
        let confirmed = reports.number.saturating_sub(reports.opened.is_some().into());
        confirmed > number && self.report_age_us(now) <= MARGIN_US
    }
}

impl ResourceRecord {
    /// Drops the predictions of a copy that a current view disproves, so that it follows that view.
    pub(crate) fn drop_predictions(&mut self, view: &BudgetView) {
        let own = self.spec.clone();
        let Some(copy) = self.copy_mut().filter(|copy| view.index >= copy.index) else { return };
        for ((name, spec), tally) in own.limits.iter().zip(&mut copy.tallies) {
            let mut viewed = view.spec.iter().flat_map(|spec| &spec.limits).zip(&view.limits);
            let found = viewed.find(|((other, of), _)| *other == name && counts_alike(of, spec));
            if found.is_some_and(|(_, limit)| tally.is_disproved_by(limit, view.at)) {
                tally.is_predicted = false;
            }
        }
    }
}

impl Tally {
    /// A period that is about to end disproves nothing: the clock may be only a little ahead.
    fn is_disproved_by(&self, view: &LimitView, at: LogTime) -> bool {
        !view.is_predicted && view.period < self.period && view.ends_at.since_us(at) > MARGIN_US
    }
}
