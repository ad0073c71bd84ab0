//! Loads and saves the history in the background.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ratequeue_raft::Group;
use tokio::sync::oneshot;

use super::files::Files;
use crate::telemetry::stats::Stats;

/// The pause between saves, which is about the most that a crash loses.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// No save starts while a sync of the log has been pending for this long.
const SLOW_SYNC: Duration = Duration::from_secs(1);
/// The time that a shutdown waits for the last save.
const LAST_SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps a copy of a node's time series in a directory.
#[derive(Debug)]
pub struct HistorySaver {
    stats: Arc<Stats>,
    files: Arc<Mutex<Files>>,
}

impl HistorySaver {
    pub fn new(stats: Arc<Stats>, dir: PathBuf) -> Self {
        Self { stats, files: Arc::new(Mutex::new(Files::new(dir))) }
    }

    /// Loads the history, and then saves it periodically. Runs forever.
    pub async fn run(&self, groups: [&Group; 2]) {
        let names = groups.map(|group| group.name().to_owned());
        let mut result =
            self.on_thread(move |files, stats| files.load(stats, &names).map(drop)).await;
        let mut was_failing = false;
        loop {
            if let (Err(error), false) = (&result, was_failing) {
                tracing::warn!(%error, "cannot save the history; retrying every minute");
            }
            was_failing = result.is_err();
            tokio::time::sleep(SAVE_INTERVAL).await;
            result = self.save(groups).await;
        }
    }

    /// Saves the history of a node that has stopped serving. Gives up on a slow disk.
    pub async fn finish(&self, groups: [&Group; 2]) {
        let saved = tokio::time::timeout(LAST_SAVE_TIMEOUT, self.save(groups)).await;
        if let Err(error) = saved.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::info!(%error, "the newest history was not saved");
        }
    }

    async fn save(&self, groups: [&Group; 2]) -> io::Result<()> {
        if groups.iter().any(|group| group.fsyncs().pending() >= SLOW_SYNC) {
            return Err(io::Error::other("the log is waiting for the disk"));
        }
        let (names, groups) =
            (groups.map(|group| group.name().to_owned()), groups.map(Group::clone));
        let save = move |files: &mut Files, stats: &Stats| {
            let reserves = groups.into_iter().filter_map(|group| Some(group.disk()?.reserve_bytes));
            let reserve = reserves.max().ok_or_else(|| io::Error::other("unknown free space"))?;
            files.save(stats, &names, reserve)
        };
        self.on_thread(save).await
    }

    /// Runs `work` on a detached thread. A runtime would wait for its blocking pool when it stops.
    async fn on_thread(
        &self,
        work: impl FnOnce(&mut Files, &Stats) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let (stats, files) = (Arc::clone(&self.stats), Arc::clone(&self.files));
        let (done, result) = oneshot::channel();
        let thread = std::thread::Builder::new().name("history".to_owned());
        thread.spawn(move || drop(done.send(work(&mut files.lock(), &stats))))?;
        result.await.map_err(io::Error::other)?
    }
}
