//! Reads a resource before its first acquires, because their loads depend on its limits.
//!
//! The instance of a template cannot be read until an acquire has created it. One request therefore
//! goes ahead, and the others wait for its grant and for a second read.

use std::time::{Duration, Instant};

use tokio::sync::{Mutex, oneshot};

/// The longest wait for the acquire that creates an instance.
const CREATION: Duration = Duration::from_secs(1);
/// Time for which a resource that could not be read delays no request.
const RETRY: Duration = Duration::from_secs(60);

/// The result of reading a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Read {
    Found,
    Missing,
    Failed,
}

/// Held by the request that goes ahead, until its acquire has ended.
pub type Creator = oneshot::Sender<()>;

#[derive(Debug, Default)]
pub struct ColdStart(Mutex<Stage>);

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Unread,
    Creating(oneshot::Receiver<()>),
    Created,
    Ended(Instant),
}

impl ColdStart {
    /// Waits until a request may acquire. Concurrent requests share their reads.
    pub async fn wait(&self, read: impl Future<Output = Read>) -> Option<Creator> {
        let mut stage = self.0.lock().await;
        match &mut *stage {
            Stage::Ended(at) if at.elapsed() < RETRY => return None,
            Stage::Creating(acquire) => {
                // An acquire that takes longer is queued, so the instance exists then too.
                let _ = tokio::time::timeout(CREATION, acquire).await;
                *stage = Stage::Created;
            }
            Stage::Unread | Stage::Created | Stage::Ended(_) => {}
        }
        if read.await == Read::Missing && !matches!(*stage, Stage::Created) {
            let (creator, acquire) = oneshot::channel();
            *stage = Stage::Creating(acquire);
            return Some(creator);
        }
        *stage = Stage::Ended(Instant::now());
        None
    }
}
