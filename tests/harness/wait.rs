//! Polls for a condition. The deadline is generous, because it only has to end a failing test.

use std::time::{Duration, Instant};

/// The deadline for something that should happen immediately.
const DEADLINE: Duration = Duration::from_secs(30);
/// The shortest interval between polls. It grows with the wait, because a poll may start a process.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Polls until `poll` returns a value. `what` describes the condition in the failure message.
#[track_caller]
pub fn eventually<T, F>(what: &str, mut poll: impl FnMut() -> F) -> impl Future<Output = T>
where
    F: Future<Output = Option<T>>,
{
    let caller = std::panic::Location::caller();
    let what = what.to_owned();
    async move {
        let start = Instant::now();
        loop {
            if let Some(value) = poll().await {
                return value;
            }
            assert!(start.elapsed() < DEADLINE, "{caller}: waited {DEADLINE:?} for this: {what}");
            tokio::time::sleep(POLL_INTERVAL.max(start.elapsed() / 16)).await;
        }
    }
}

/// Sleeps until this instant.
pub async fn sleep_until(at: Instant) {
    tokio::time::sleep_until(at.into()).await;
}
