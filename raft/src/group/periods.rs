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
    let mut was_ahead = false;
    while wait_to_lead(&mut roles).await {
        let (now, wall) = (replica.clock.now(), Timestamp::now());
        let (is_needed, ahead, (reports, wait)) = replica.read(|state| {
            let ahead = calendar::period_ahead(state, wall);
            (!state.periods().is_empty(), ahead, calendar::reports(state, now, wall))
        });
        if let Some(start) = ahead.filter(|_| !was_ahead) {
            tracing::warn!(
                %start,
                "a calendar period starts in the future: this clock is behind, or a leader's was ahead"
            );
        }
        was_ahead = ahead.is_some();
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
