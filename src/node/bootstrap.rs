//! A node's bootstrap configuration and progress.

use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use ratequeue_api::cluster::{FormAnswer, Founding};
use ratequeue_storage::OpenError;
use tokio::sync::Notify;

use super::Node;
use super::regions::is_founding;

/// A request for this node to run the bootstrap, and its progress.
#[derive(Debug, Default)]
pub struct BootstrapRequest {
    asked: Notify,
    waits_for: Mutex<Option<String>>,
}

impl BootstrapRequest {
    /// Waits for a bootstrap request.
    pub async fn asked(&self) {
        self.asked.notified().await;
    }

    /// Records what the bootstrap is waiting for.
    pub fn waits_for(&self, what: &str) {
        *self.waits_for.lock() = Some(what.to_owned());
    }
}

impl Node {
    /// Asks this node to bootstrap its cluster if necessary, and returns the progress.
    pub fn form(&self) -> FormAnswer {
        let formed = self.is_formed();
        if !formed {
            self.forming.asked.notify_one();
        }
        FormAnswer { formed, waits_for: self.forming.waits_for.lock().clone() }
    }

    /// Returns true if this node knows the cluster to be bootstrapped.
    pub fn is_formed(&self) -> bool {
        self.member().is_some() && self.founds().is_none()
    }

    /// Returns the bootstrap configuration, or `None` on a node that joins an existing cluster.
    pub fn founding(&self) -> Option<Founding> {
        self.founding.lock().clone()
    }

    /// Returns the bootstrap configuration until the bootstrap is complete.
    pub fn founds(&self) -> Option<Founding> {
        let is_formed = self.member().is_some_and(|member| {
            let members = member.global.members_applied();
            !members.is_empty() && !members.values().any(is_founding)
        });
        self.founding().filter(|_| !is_formed)
    }

    /// Returns true while a restored cluster waits for its nodes. Nothing may be acknowledged until
    /// then, because a node that is restored again would forget it.
    pub fn waits_for_restored_nodes(&self) -> bool {
        if !self.may_wait.load(Ordering::Relaxed) {
            return false;
        }
        let waits = is_restored(self.founds().as_ref());
        self.may_wait.store(waits, Ordering::Relaxed);
        waits
    }

    /// Sets the number from which a restored cluster continues, unless it is already set.
    pub(super) fn number_from(&self, first: u64) -> Result<(), OpenError> {
        let mut founding = self.founding();
        let restored = founding.as_mut().and_then(|founding| founding.restored.as_mut());
        let Some(restored) = restored.filter(|restored| restored.first_number == 0) else {
            return Ok(());
        };
        restored.first_number = first;
        self.set_founding(founding.as_ref())
    }

    /// Durably stores or removes the bootstrap configuration.
    ///
    /// # Errors
    /// On write errors.
    pub fn set_founding(&self, founding: Option<&Founding>) -> Result<(), OpenError> {
        let mut kept = self.founding.lock();
        if kept.as_ref() == founding {
            return Ok(());
        }
        // Strings and numbers always serialize.
        let text = founding.map(|founding| serde_json::to_string(founding).unwrap_or_default());
        self.data.write_founding(text.as_deref())?;
        self.may_wait.store(is_restored(founding), Ordering::Relaxed);
        *kept = founding.cloned();
        Ok(())
    }
}

/// Returns true if the cluster is restored from a backup.
pub(super) fn is_restored(founding: Option<&Founding>) -> bool {
    founding.is_some_and(|founding| founding.restored.is_some())
}
