//! What a node knows of the founding of its cluster.

use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use ratequeue_api::cluster::{FormAnswer, Founding};
use ratequeue_storage::OpenError;
use tokio::sync::Notify;

use super::Node;
use super::regions::is_founding;

/// Forming the cluster from this node, when somebody asks it to.
#[derive(Debug, Default)]
pub struct Forming {
    asked: Notify,
    waits_for: Mutex<Option<String>>,
}

impl Forming {
    /// Resolves once somebody has asked.
    pub async fn asked(&self) {
        self.asked.notified().await;
    }

    /// Keeps what it waits for, for whoever asks.
    pub fn waits_for(&self, what: &str) {
        *self.waits_for.lock() = Some(what.to_owned());
    }
}

impl Node {
    /// Has this node form its cluster, unless it is formed; says how far that is.
    pub fn form(&self) -> FormAnswer {
        let formed = self.member().is_some() && self.founds().is_none();
        if !formed {
            self.forming.asked.notify_one();
        }
        FormAnswer { formed, waits_for: self.forming.waits_for.lock().clone() }
    }

    /// The nodes that this one founds its cluster with; nothing when it joins one.
    pub fn founding(&self) -> Option<Founding> {
        self.founding.lock().clone()
    }

    /// The same; nothing once the cluster is formed.
    pub fn founds(&self) -> Option<Founding> {
        let is_formed = self.member().is_some_and(|member| {
            let members = member.global.members_applied();
            !members.is_empty() && !members.values().any(is_founding)
        });
        self.founding().filter(|_| !is_formed)
    }

    /// Whether the cluster begins with a backup, and some of its nodes have not come yet. Nothing
    /// may be acknowledged until then: one that is restored once more would have forgotten it.
    pub(super) fn waits_for_founders(&self) -> bool {
        if !self.may_wait.load(Ordering::Relaxed) {
            return false;
        }
        let waits = is_restored(self.founds().as_ref());
        self.may_wait.store(waits, Ordering::Relaxed);
        waits
    }

    /// Says from where the numbers of a cluster go on that begins with a backup, unless it is said.
    pub(super) fn number_from(&self, first: u64) -> Result<(), OpenError> {
        let mut founding = self.founding();
        let restored = founding.as_mut().and_then(|founding| founding.restored.as_mut());
        let Some(restored) = restored.filter(|restored| restored.first_number == 0) else {
            return Ok(());
        };
        restored.first_number = first;
        self.set_founding(founding.as_ref())
    }

    /// Keeps durably which nodes this one founds its cluster with, if it does.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn set_founding(&self, founding: Option<&Founding>) -> Result<(), OpenError> {
        let mut kept = self.founding.lock();
        if kept.as_ref() == founding {
            return Ok(());
        }
        // A founding is made of strings and numbers, which always have a JSON form.
        let text = founding.map(|founding| serde_json::to_string(founding).unwrap_or_default());
        self.data.write_founding(text.as_deref())?;
        self.may_wait.store(is_restored(founding), Ordering::Relaxed);
        *kept = founding.cloned();
        Ok(())
    }
}

/// Whether the cluster begins with a backup.
pub(super) fn is_restored(founding: Option<&Founding>) -> bool {
    founding.is_some_and(|founding| founding.restored.is_some())
}
