//! Step 4 of an acquire: checks that each result is still good, and hands it to the client.

use std::mem;
use std::time::Duration;

use futures::future::join_all;
use ratequeue_limiter::{Acquire, LeaseView, Load, Phase};
use ratequeue_raft::{Group, SubmitError};

use super::pending::{Indexed, PendingItem, PendingLease, SEND_DELAY_MAX};
use super::quotas::QuotaReader;
use super::{AcquireItem, Acquired};
use crate::node::peer_calls::Verdict;
use crate::service::error::{Cause, ServiceError};
use crate::service::relay::RemoteLeaseGuard;
use crate::service::router::{Attempt, local};
use crate::service::{Decided, Routed, Service, copies, warnings};

/// Number of times that one stale result is refreshed.
pub const REFRESHES_MAX: u8 = 3;

impl Service {
    /// Checks the results again that went stale, as after a stall or while they waited for the other
    /// items. Returns when none is stale.
    pub(super) async fn refresh_stale(&self, items: &[AcquireItem], results: &mut [Indexed]) {
        loop {
            let stale = results.iter_mut().filter(|(_, pending)| self.is_stale(pending));
            let refreshing: Vec<_> = stale
                .filter_map(|(at, pending)| Some(Box::pin(self.refresh(items.get(*at)?, pending))))
                .collect();
            if refreshing.is_empty() {
                return;
            }
            join_all(refreshing).await;
        }
    }

    fn is_stale(&self, pending: &PendingItem) -> bool {
        pending.refreshes < REFRESHES_MAX
            && match &pending.result {
                Ok(Routed::Local(decided)) => decided.value.is_stale(),
                Ok(Routed::Relayed(reply)) => {
                    reply.is_late(&self.node) || reply.has_expired_here(SEND_DELAY_MAX)
                }
                Err(_) => false,
            }
    }

    async fn refresh(&self, item: &AcquireItem, pending: &mut PendingItem) {
        let PendingItem { result, remote, refreshes } =
            mem::replace(pending, PendingItem::unknown());
        let result = if let Ok(Routed::Local(Decided { mut value, group, index, .. })) = result {
            let settled = value.guard.settle().await.map_err(ServiceError::after_effect);
            value.age();
            let PendingLease { mut guard, view, .. } = value;
            let lease = (view, index.unwrap_or_default());
            let polled = match settled {
                Ok(()) => self.poll(item, &mut guard, lease, Duration::from_millis(1)).await,
                Err(error) => Err(error),
            };
            local(&group, self.hold_result(item, guard, polled).await)
        } else {
            // The other region handles the same request as a retry. The lease exists by now, so a
            // failure must not claim that nothing happened.
            match self.route(item, None).await {
                Ok(Routed::Relayed(reply))
                    if !matches!(reply.verdict, Verdict::Unavailable { .. }) =>
                {
                    Ok(Routed::Relayed(reply))
                }
                Ok(_) | Err(_) => Err(SubmitError::UnknownOutcome.into()),
            }
        };
        *pending = PendingItem { result, remote, refreshes: refreshes + 1 };
    }

    /// Disarms the disconnect guard of a result. The caller must send it without further waiting.
    pub(super) fn deliver<'a>(
        &self,
        item: &'a AcquireItem,
        pending: PendingItem,
        reader: &mut QuotaReader<'a>,
    ) -> Attempt<Acquired> {
        let result = self.disarm(item, pending, reader).map_err(|mut error| {
            if let Some(group) = error.group.as_ref().filter(|_| error.is_limited()) {
                error.quotas = reader.of_rejection(group, &item.acquire);
            } else if matches!(*error.cause, Cause::Unavailable(SubmitError::Overloaded)) {
                return self.unless_stalled(item.acquire.resource.as_str(), error);
            } else if let Some(member) = self.node.member() {
                copies::explain_missing_setting(member, &mut error);
            }
            error
        });
        self.keep_in_region(result, |_| Some(item.acquire.resource.clone()))
    }

    fn disarm<'a>(
        &self,
        item: &'a AcquireItem,
        pending: PendingItem,
        reader: &mut QuotaReader<'a>,
    ) -> Attempt<Acquired> {
        let PendingItem { result, remote, refreshes: _ } = pending;
        let Decided { mut value, group, index, .. } = match result? {
            Routed::Local(decided) => decided,
            Routed::Relayed(reply) => {
                remote.into_iter().for_each(RemoteLeaseGuard::commit);
                let labels = |name| self.node.member()?.metric_labels(&name);
                if let Some((resource, region)) = reply.granted_resource().and_then(labels) {
                    self.node.relayed.record(resource, region);
                }
                return Ok(Routed::Relayed(reply));
            }
        };
        value.age();
        let PendingLease { guard, view: lease, .. } = value;
        let is_held = matches!(lease.phase, Phase::Held(_));
        let quotas =
            is_held.then(|| reader.of_resource(&group, &lease.resource, &item.acquire)).flatten();
        let warnings = self.warnings(&group, &item.acquire, &lease);
        match self.finish(guard, &item.context.caller, Ok(Acquired { lease, quotas, warnings })) {
            Ok(value) => Ok(Routed::Local(Decided { value, group, index, contact: None })),
            Err(error) => Err(error.by(&group)),
        }
    }

    fn warnings(&self, group: &Group, acquire: &Acquire, lease: &LeaseView) -> Vec<String> {
        let Acquire { load, ttl_ms, .. } = acquire;
        let is_map = matches!(load, Load::Map(_));
        // Most requests cannot cause a warning, and need no read.
        let view = (is_map || ttl_ms.is_some())
            .then(|| group.read(|state| state.resource(&lease.resource)));
        let Some(view) = view.flatten() else { return Vec::new() };
        let is_granted = is_map && matches!(lease.phase, Phase::Held(_));
        let mut all = if is_granted { self.unnamed.record_load(&view, load) } else { Vec::new() };
        all.extend(warnings::capped_ttl(&view.spec, *ttl_ms));
        all
    }
}
