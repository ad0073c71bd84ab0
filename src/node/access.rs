//! Decides whether a node requires API keys, and whether a client may create the first one.
//!
//! Both depend on the cluster as the node found it at its start. A running node does not begin to
//! require keys when the first one is created, so an operator has time to distribute them.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use ratequeue_limiter::Action;
use ratequeue_raft::SubmitError;

use super::{Auth, Node};
use crate::auth::keyring::unix_ms;

/// The state of the cluster at a node's start.
#[derive(Debug, Default)]
pub struct AtStart {
    unix_ms: u64,
    /// The node belonged to a bootstrapped cluster.
    was_formed: bool,
    /// The cluster had keys. It is unknown while the node's replica has none, because that replica
    /// may have yet to join, to be restored, or to catch up.
    had_keys: OnceLock<bool>,
    /// The replica has caught up once.
    has_caught_up: AtomicBool,
}

impl AtStart {
    /// Examines a node that has just opened its data.
    pub(super) fn of(node: &Node) -> Self {
        let has_keys = node.member().is_some_and(|it| it.global.read(|state| state.has_api_keys()));
        let had_keys = if has_keys { OnceLock::from(true) } else { OnceLock::new() };
        if has_keys && node.options.auth == Auth::IfKeysExist {
            tracing::info!("API keys are required because the cluster has one; see --auth");
        }
        Self {
            unix_ms: unix_ms(),
            was_formed: node.is_formed(),
            had_keys,
            has_caught_up: false.into(),
        }
    }
}

impl Node {
    /// Returns true if clients need an API key.
    pub fn requires_keys(&self) -> bool {
        match self.options.auth {
            Auth::On => true,
            Auth::Off => false,
            Auth::IfKeysExist => self.had_keys(),
        }
    }

    /// Returns true if the node requires no keys only because its replica may be behind.
    pub fn may_have_missed_keys(&self) -> bool {
        self.options.auth == Auth::IfKeysExist
            && !self.at_start.has_caught_up.load(Relaxed)
            && self.member().is_some_and(|member| member.regions.peers().is_some())
            && !self.had_keys()
    }

    /// Waits until the replica has all keys.
    ///
    /// # Errors
    /// It cannot catch up now. Without a global leader, that is an error only if `is_required`, because
    /// a region must keep working.
    pub async fn catch_up_on_keys(&self, is_required: bool) -> Result<(), SubmitError> {
        let Some(member) = self.member() else { return Ok(()) };
        match member.global.read_barrier().await {
            Ok(()) => self.at_start.has_caught_up.store(true, Relaxed),
            Err(SubmitError::NoQuorum) if !is_required && member.global.leader().is_none() => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Returns true if the node requires keys only because a worker's key exists, so that no one could
    /// create another.
    pub fn lacks_administrator(&self) -> bool {
        let keys = self.member().map(|it| it.global.read(|state| state.api_keys(None, usize::MAX)));
        self.options.auth == Auth::IfKeysExist
            && self.had_keys()
            && !keys.iter().flatten().any(|key| key.allows_on_some(Action::Cluster))
    }

    fn had_keys(&self) -> bool {
        let AtStart { unix_ms, had_keys, .. } = &self.at_start;
        if let Some(had_keys) = had_keys.get() {
            return *had_keys;
        }
        let Some(member) = self.member() else { return false };
        let keys = member.global.read(|state| state.api_keys(None, usize::MAX));
        !keys.is_empty()
            && *had_keys.get_or_init(|| keys.iter().any(|key| key.created_at_ms < *unix_ms))
    }

    /// Returns true if the node already belonged to a bootstrapped cluster at its start.
    pub fn started_formed(&self) -> bool {
        self.at_start.was_formed
    }

    /// Returns true if a client has bootstrapped the cluster since this node started. Only then may
    /// a client create the first key.
    pub fn is_bootstrapped_by_client(&self) -> bool {
        !self.started_formed() && !self.options.bootstraps_itself && self.founding().is_some()
    }
}
