//! Lets the commands that one thread has ready share an entry.
//!
//! A busy request thread reads many sockets in a row. Its first command would wake the proposer, and get
//! an entry and three disk syncs to itself. So the proposer waits until that thread has run its other
//! ready tasks. If it has none, there is no wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Mutex;

use crate::caps;

#[derive(Default)]
pub(crate) struct Gather {
    /// Locked while a thread runs its ready tasks.
    turn: Arc<Mutex<()>>,
    /// True if commands have been arriving together.
    is_busy: AtomicBool,
}

impl Gather {
    /// Announces a command from the current thread.
    pub fn begin(&self) {
        if self.is_busy.load(Ordering::Relaxed)
            && let Ok(turn) = Arc::clone(&self.turn).try_lock_owned()
        {
            tokio::spawn(async move {
                tokio::task::yield_now().await;
                drop(turn);
            });
        }
    }

    /// Waits for the thread that is submitting commands, if any. A slow request may be blocking it.
    pub async fn wait(&self) {
        let _ = tokio::time::timeout(caps::GATHER_TIMEOUT, self.turn.lock()).await;
    }

    /// Records the number of commands in the last two entries.
    pub fn record(&self, commands: usize) {
        self.is_busy.store(commands >= caps::GATHER_COMMANDS_MIN, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn only_a_busy_group_waits_for_the_ready_tasks() {
        let gather = Gather::default();
        gather.begin();
        assert_eq!(gather.wait().now_or_never(), Some(()));

        gather.record(caps::GATHER_COMMANDS_MIN);
        gather.begin();
        let ready = tokio::spawn(async {});
        gather.wait().await;
        assert!(ready.is_finished());
    }

    #[test]
    fn a_blocked_thread_does_not_stop_the_proposer() {
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_time().build();
        let (gather, blocked) = (Gather::default(), runtime().unwrap());
        gather.record(caps::GATHER_COMMANDS_MIN);
        blocked.block_on(async { gather.begin() });
        runtime().unwrap().block_on(gather.wait());
        assert!(gather.turn.try_lock().is_err(), "the thread has not run");
    }
}
