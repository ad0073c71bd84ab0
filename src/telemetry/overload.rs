//! Reports overload in the metrics, the log and `doctor`.

use std::fmt::Display;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ratequeue_api::cluster::Notice;
use ratequeue_raft::NodeId;

/// The kind of the notice.
pub const NOTICE: &str = "overload";
/// A node is overloaded once requests have been waiting for this long without a break.
const BEGINS_AFTER: Duration = Duration::from_secs(1);
/// It stays so until no request has waited for this long.
const ENDS_AFTER: Duration = Duration::from_secs(5);
/// The time between two log messages during one overload.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The overload of one node.
#[derive(Debug, Default)]
pub struct OverloadReport {
    /// Acquires and new connections that had to wait for admission.
    pub delayed: AtomicU64,
    /// Acquires that were rejected because they were not admitted in time.
    pub shed: AtomicU64,
    times: Mutex<Times>,
}

#[derive(Debug, Default)]
struct Times {
    waiting_since: Option<Instant>,
    /// Set during an overload: the last time at which requests waited, and the last log message.
    overload: Option<(Instant, Instant)>,
}

impl OverloadReport {
    pub fn is_overloaded(&self) -> bool {
        self.times.lock().overload.is_some()
    }

    /// Records whether requests wait. `heaviest` returns the caller with the most waiting work, and
    /// the number of its requests.
    pub fn observe<C: Display>(
        &self,
        has_waiters: bool,
        now: Instant,
        heaviest: impl FnOnce() -> Option<(C, usize)>,
    ) {
        let Times { waiting_since, overload } = &mut *self.times.lock();
        *waiting_since = has_waiters.then(|| waiting_since.unwrap_or(now));
        match (*waiting_since, *overload) {
            (Some(_), Some((_, logged))) if now - logged < LOG_INTERVAL => {
                *overload = Some((now, logged));
            }
            (Some(since), _) if now - since >= BEGINS_AFTER => {
                *overload = Some((now, now));
                if let Some((caller, waiting)) = heaviest() {
                    tracing::warn!(
                        heaviest = caller.to_string(),
                        waiting,
                        "this node is overloaded"
                    );
                }
            }
            (None, Some((waited, _))) if now - waited >= ENDS_AFTER => {
                *overload = None;
                tracing::info!("this node is no longer overloaded");
            }
            (Some(_) | None, _) => {}
        }
    }

    /// Returns a notice during an overload. It names no caller, because its reader may lack the scope.
    pub fn notice(&self, node: NodeId) -> Option<Notice> {
        let advice = "its log names the heaviest caller. Make that client wait instead of retrying, or \
             give the node more CPU time";
        let detail = || format!("node {node} is overloaded, and new acquires wait for their turn");
        self.is_overloaded().then(|| Notice::new(NOTICE, detail(), advice))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overload_needs_a_second_of_waiting_and_outlasts_short_breaks() {
        let (report, began) = (OverloadReport::default(), Instant::now());
        for (ms, has_waiters, is_overloaded) in [
            (0, true, false),
            (900, false, false),
            (1_000, true, false),
            (2_000, true, true),
            (6_000, false, true),
            (6_500, true, true),
            (11_000, false, true),
            (11_500, false, false),
        ] {
            report.observe(has_waiters, began + Duration::from_millis(ms), || Some(("a", 1)));
            assert_eq!(report.notice(1).is_some(), is_overloaded, "after {ms} ms");
        }
    }
}
