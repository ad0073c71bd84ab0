//! The task that begins calendar periods while this node leads.

use std::sync::Arc;

use jiff::Timestamp;
use ratequeue_limiter::Command;

use crate::group::tick::{TaskSubmitter, wait_to_lead};
use crate::replica::Replica;
use crate::{calendar, caps};

/// Reports each new period. It sleeps while no limit has a calendar.
pub(crate) async fn begin_periods(replica: Arc<Replica>, commands: TaskSubmitter) {
    let mut roles = replica.roles.subscribe();
    while wait_to_lead(&mut roles).await {
        let now = replica.clock.now();
        let (is_needed, (reports, wait)) = replica.read(|state| {
            (!state.periods().is_empty(), calendar::reports(state, now, Timestamp::now()))
        });
        if reports.is_empty() {
            tokio::select! {
                () = tokio::time::sleep(wait), if is_needed => {}
                () = replica.new_calendar.notified() => {}
                _ = roles.changed() => {}
            }
            continue;
        }

        let submit = |report| commands.submit(Command::BeginPeriod(report));
        let results = futures::future::join_all(reports.into_iter().map(submit)).await;
        if results.contains(&None) {
            return;
        }
        if results.contains(&Some(false)) {
            tokio::time::sleep(caps::RETRY_PAUSE).await;
        }
    }
}
