//! Reads of leases and API keys. They never enter the log.

use crate::caps;
use crate::model::api_key::{ApiKey, KeyId};
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::lease_id::LeaseId;
use crate::model::name::{LimitName, RequestId, ResourceName};
use crate::model::outcome::{
    Blocked, End, Grant, LeaseState, LeaseView, Phase, QueuePosition, Refusal,
};
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::admission::estimate::late_after_ms;
use crate::state::lease::{Holding, LeaseRecord, LeaseStage, OutageRole, Presence};
use crate::state::resource::Resource;
use crate::state::store::changes::Tracked;
use crate::state::store::indexes::Retained;

impl State {
    /// An API key, or the tombstone of a revoked one. O(log n).
    #[must_use]
    pub fn api_key(&self, id: KeyId) -> Option<&ApiKey> {
        self.records.api_keys.get(&id.0).map(|key| &**key)
    }

    /// Returns true if there is an API key that has not been revoked.
    #[must_use]
    pub fn has_api_keys(&self) -> bool {
        self.records.api_keys.values().any(|key| !key.is_revoked())
    }

    /// Up to `max` API keys after the id `after`, in id order.
    #[must_use]
    pub fn api_keys(&self, after: Option<KeyId>, max: usize) -> Vec<ApiKey> {
        use std::ops::Bound::{Excluded, Unbounded};
        let from = after.map_or(Unbounded, |id| Excluded(id.0));
        let keys = self.records.api_keys.range((from, Unbounded));
        keys.filter(|(_, key)| !key.is_revoked())
            .take(max)
            .map(|(_, key)| (**key).clone())
            .collect()
    }

    /// The request id and the resource of a lease. O(log n).
    #[must_use]
    pub fn lease_request(&self, id: LeaseId) -> Option<(RequestId, ResourceName)> {
        let lease = self.records.leases.get(id.number()).filter(|lease| lease.tag == id.tag)?;
        Some((lease.request.clone(), lease.resource_name.clone()))
    }

    /// Number of waiting and held leases.
    #[must_use]
    pub fn leases_live(&self) -> usize {
        self.records.leases.len() - self.indexes.ended.len() - self.indexes.archived.len()
    }

    /// The number of leases and changes evicted early because there were too many.
    #[must_use]
    pub fn forgotten_early(&self) -> u64 {
        self.records.meta.forgotten_early
    }

    fn lease_record(&self, id: LeaseId) -> Option<&LeaseRecord> {
        let lease = self.records.leases.get(id.number())?;
        (lease.tag == id.tag).then_some(lease)
    }

    /// A lease as of log time `at`. O(log n). The held leases of a deleted resource are not found.
    #[must_use]
    pub fn lease(&self, id: LeaseId, at: LogTime) -> Option<LeaseView> {
        let lease = self.lease_record(id)?;
        let deleted =
            self.records.resources.get(lease.resource).is_none_or(|resource| resource.deleted);
        // An instance may have yet to follow the deletion of its template.
        let is_doomed =
            || !self.records.template_changes.is_empty() && self.current(lease.resource).is_none();
        if lease.is_held() && (deleted || is_doomed()) {
            return None;
        }
        self.client_view(id.number(), lease, at)
    }

    /// Returns true while a lease is queued or deferred. O(log n).
    #[must_use]
    pub fn is_waiting(&self, id: LeaseId) -> bool {
        self.lease_record(id).is_some_and(|lease| lease.is_waiting() || lease.is_deferred())
    }

    /// The reasons why a queued or deferred lease waits for one of its resources at log time `at`,
    /// without an estimate. `None` for any other lease. O(log n + limits).
    #[must_use]
    pub fn blockers(&self, name: &ResourceName, id: LeaseId, at: LogTime) -> Option<Blocked> {
        let lease = self.lease_record(id).filter(|it| it.is_waiting() || it.is_deferred())?;
        let place = self.find_resource(name)?;
        let resource = self.records.resources.get(place)?.with_id(place);
        let load = lease.load_in(&resource.spec);
        let request = lease.request_with(id.number(), &load);
        let mut blocked = self.obstacles(resource, request, at.max(self.now()));
        if lease.is_deferred() {
            // It holds its slots already.
            let is_rate = |name: &LimitName| {
                resource.spec.limits.get(name).is_some_and(|limit| limit.rule.is_rate())
            };
            blocked.violated.retain(|name| name.as_ref().is_some_and(is_rate));
            blocked.ceilings.retain(is_rate);
        }
        Some(blocked)
    }

    /// Returns true if the queue skips this waiter because its client is away. O(log n).
    #[must_use]
    pub fn is_skipped(&self, id: LeaseId) -> bool {
        self.lease_record(id).is_some_and(|lease| lease.client.presence == Presence::Skipped)
    }

    /// Returns true if a lease was granted in spite of the pace and a pause, because of overloads.
    #[must_use]
    pub fn has_bypassed(&self, id: LeaseId) -> bool {
        self.lease_record(id).is_some_and(|lease| lease.outage == OutageRole::Bypassed)
    }

    /// Returns true if an acquire with this request id would be a retry. O(1) on average.
    #[must_use]
    pub fn has_lease_for(&self, request: &RequestId) -> bool {
        matches!(self.find_request(request), Some(Retained::Lease(_)))
    }

    /// The lease of a request, if it had ended by log index `index`. A later lease may reuse the key.
    #[must_use]
    pub fn ended_lease_for(&self, request: &RequestId, index: u64) -> Option<LeaseId> {
        let Some(Retained::Lease(seq)) = self.find_request(request) else { return None };
        let lease = self.records.leases.get(seq)?;
        let LeaseStage::Ended(end) = &lease.stage else { return None };
        (end.log_index <= index).then(|| lease.id(seq))
    }

    /// Returns true if the lease is waiting and its client has disconnected. O(log n).
    #[must_use]
    pub fn is_detached(&self, id: LeaseId) -> bool {
        self.lease_record(id).is_some_and(|lease| lease.client.presence != Presence::Attached)
    }

    /// The milliseconds that a lease has been waiting or held at log time `at`; `None` once it has
    /// ended. O(log n).
    #[must_use]
    pub fn stage_ms(&self, id: LeaseId, at: LogTime) -> Option<u64> {
        let lease = self.lease_record(id)?;
        let since = match &lease.stage {
            LeaseStage::Waiting { .. } => lease.arrived,
            LeaseStage::Held(holding) => holding.granted,
            LeaseStage::Ended(_) => return None,
        };
        Some(at.max(self.now()).since_us(since) / 1000)
    }

    /// Scans up to `max` leases from the number `from`. Returns the waiting ones and the number to
    /// continue from, if any. O(`max`).
    #[must_use]
    pub fn waiting_from(&self, from: u64, max: usize) -> (Vec<LeaseId>, Option<u64>) {
        let mut waiting = Vec::new();
        let mut next = self.records.leases.first_from(LeaseSeq(from));
        for _ in 0..max {
            let Some(seq) = next else { break };
            let lease = self.records.leases.get(seq);
            if let Some(lease) = lease.filter(|lease| lease.is_waiting() || lease.is_undelivered())
            {
                waiting.push(lease.id(seq));
            }
            next = self.records.leases.first_from(seq.next());
        }
        (waiting, next.map(u64::from))
    }

    /// The request id of a lease. O(log n).
    #[must_use]
    pub fn request(&self, id: LeaseId) -> Option<&RequestId> {
        self.lease_record(id).map(|lease| &lease.request)
    }

    /// Up to `max` waiters after the position `after`, in queue order and including skipped ones;
    /// `None` if the resource does not exist.
    #[must_use]
    pub fn waiting(
        &self,
        name: &ResourceName,
        after: Option<(u8, u64)>,
        max: usize,
        at: LogTime,
    ) -> Option<Vec<LeaseView>> {
        let live = self.live(self.find_current(name)?.0);
        let (priority, seq) =
            after.map_or((0, LeaseSeq::FIRST), |(priority, seq)| (priority, LeaseSeq(seq).next()));
        let seqs = live.queue.kept_from(priority, seq).take(max);
        Some(
            seqs.filter_map(|seq| self.lease_view(seq, self.records.leases.get(seq)?, at))
                .collect(),
        )
    }

    /// Up to `max` held leases after the number `after`, in arrival order; `None` if the resource
    /// does not exist. O(log n) each.
    #[must_use]
    pub fn held(
        &self,
        name: &ResourceName,
        after: Option<u64>,
        max: usize,
        at: LogTime,
    ) -> Option<Vec<LeaseView>> {
        let live = self.live(self.find_current(name)?.0);
        let from = after.map_or(LeaseSeq::FIRST, |seq| LeaseSeq(seq).next());
        let seqs = live.held.range(from..).take(max);
        Some(
            seqs.filter_map(|seq| self.lease_view(*seq, self.records.leases.get(*seq)?, at))
                .collect(),
        )
    }

    /// Returns true for a grant that lapses at its deadline unless it is claimed.
    #[must_use]
    pub fn awaits_poll(&self, id: LeaseId) -> bool {
        self.level().claims_queued_grants()
            && self.lease_record(id).is_some_and(|lease| lease.awaits_poll())
    }

    /// Returns true if a request id names a lease that is waiting or held.
    #[must_use]
    pub fn is_live_request(&self, request: &RequestId) -> bool {
        let Some(Retained::Lease(seq)) = self.find_request(request) else { return false };
        self.records.leases.get(seq).is_some_and(|lease| !lease.is_ended())
    }

    /// The call number of a lease's latest request, and whether the lease is claimed.
    #[must_use]
    pub fn caller(&self, lease: LeaseId) -> Option<(u64, bool)> {
        let found =
            self.records.leases.get(lease.number()).filter(|found| found.tag == lease.tag)?;
        Some((found.client.call, found.client.claim_until.is_none()))
    }

    pub(crate) fn lease_reply(&self, seq: LeaseSeq, now: LogTime) -> Result<LeaseView, Refusal> {
        let lease = self.records.leases.get(seq).ok_or(Refusal::LeaseNotFound)?;
        self.client_view(seq, lease, now).ok_or(Refusal::LeaseNotFound)
    }

    /// Completes a stored refusal with the current estimate for a new request with the same load.
    pub(crate) fn refusal_view(
        &self,
        lease: &LeaseRecord,
        refusal: &Refusal,
        at: LogTime,
    ) -> Refusal {
        let mut refusal = refusal.clone();
        if let Refusal::WaitTimeout(blocked) = &mut refusal
            && blocked.retry_after_ms == 0
        {
            let (id, at) = (lease.resource, at.max(self.now()));
            let packed =
                self.records.resources.copy_packed(id).map(Tracked::absent).map(Resource::from);
            let resource = self.records.resources.get(id).or(packed.as_ref());
            let estimate = |resource: &Resource| {
                self.estimate_ms(
                    resource.with_id(id),
                    lease.request_with(LeaseSeq::NEW, &lease.load),
                    at,
                )
            };
            blocked.retry_after_ms = resource.filter(|found| !found.deleted).map_or(1, estimate);
        }
        if let Refusal::Budget(refusal) = &mut refusal {
            self.estimate_budget(refusal, lease.resource, &lease.load, at.max(self.now()));
        }

        refusal
    }

    /// The lease as its client sees it: a deferred lease is waiting, although it holds its slots.
    pub(crate) fn client_view(
        &self,
        seq: LeaseSeq,
        lease: &LeaseRecord,
        at: LogTime,
    ) -> Option<LeaseView> {
        let mut view = self.lease_view(seq, lease, at)?;
        if let (true, Phase::Held(grant)) = (lease.is_deferred(), &view.phase) {
            let recharge_at = self.recharge_at(seq, at.max(self.now()));
            let in_ms = recharge_at.map(|recharge_at| recharge_at.in_ms(at.max(self.now())));
            view.phase = Phase::Waiting(QueuePosition {
                position: 1,
                load_ahead: 0,
                retry_after_ms: in_ms.unwrap_or(caps::RETRY_AFTER_PAUSED_MS).max(1),
                waits_until: grant.deadline,
                deferred: true,
            });
        }
        Some(view)
    }

    /// The grant of a held lease as of log time `at`.
    pub(crate) fn grant_view(&self, lease: &LeaseRecord, holding: &Holding, at: LogTime) -> Grant {
        let charges = holding.charges.iter().filter(|charge| charge.amount > 0);
        let recharged_at = lease.progress.as_ref().and_then(|progress| progress.recharged_at);
        let age_ms = at.since_us(recharged_at.unwrap_or(holding.granted)) / 1000;
        let (resource, level) = (self.records.resources.get(lease.resource), self.level());
        let has_age = level.recharges_late_grants();
        Grant {
            fencing_token: holding.fencing_token,
            charged: charges.map(|charge| (charge.limit.clone(), charge.amount)).collect(),
            deadline: holding.deadline,
            expires_in_ms: holding.deadline.since_us(at) / 1000,
            waited_ms: holding.granted.since_us(lease.arrived) / 1000,
            log_index: holding.log_index,
            granted_ago_ms: if has_age { age_ms } else { 0 },
            late_after_ms: resource.and_then(|resource| late_after_ms(resource, lease, level)),
            has_age,
            bill: lease.bill.as_ref().map(|bill| Box::new(bill.view())),
        }
    }

    fn lease_view(&self, seq: LeaseSeq, lease: &LeaseRecord, at: LogTime) -> Option<LeaseView> {
        let at = at.max(self.now());
        let phase = match &lease.stage {
            LeaseStage::Waiting { until, .. } => {
                let places = lease
                    .places()
                    .into_iter()
                    .filter_map(|id| self.position(id, seq, lease, *until, at));
                Phase::Waiting(places.min_by_key(|place| place.retry_after_ms)?)
            }
            LeaseStage::Held(holding) => Phase::Held(self.grant_view(lease, holding, at)),
            LeaseStage::Ended(end) => Phase::Ended(End {
                state: end.state,
                ended_index: end.log_index,
                refusal: end
                    .refusal
                    .as_deref()
                    .map(|refusal| self.refusal_view(lease, refusal, at)),
                fencing_token: end.fencing_token,
            }),
        };

        Some(LeaseView {
            id: lease.id(seq),
            resource: lease.resource_name.clone(),
            phase,
            load: lease.load.clone(),
            priority: lease.priority,
            metadata: lease.metadata.clone(),
            lane: lease.named_lane().cloned(),
            is_fast: lease.is_fast,
            any_of: lease.pool().map_or_else(Vec::new, |_| {
                let names =
                    lease.places().into_iter().filter_map(|id| self.records.resources.name(id));
                names.cloned().collect()
            }),
        })
    }

    /// The position of a waiter in the queue of one resource.
    fn position(
        &self,
        id: ResourceId,
        seq: LeaseSeq,
        lease: &LeaseRecord,
        waits_until: LogTime,
        at: LogTime,
    ) -> Option<QueuePosition> {
        let resource = self.records.resources.get(id)?;
        let load = lease.load_in(&resource.spec);
        let request = lease.request_with(seq, &load);
        let ahead = self.ahead(resource.with_id(id), request);
        Some(QueuePosition {
            position: ahead.count + 1,
            load_ahead: u64::try_from(ahead.load).unwrap_or(u64::MAX),
            retry_after_ms: self.estimate_ms(resource.with_id(id), request, at),
            waits_until,
            deferred: false,
        })
    }
}

impl LeaseView {
    /// The state of the lease.
    #[must_use]
    pub fn state(&self) -> LeaseState {
        match &self.phase {
            Phase::Waiting(_) => LeaseState::Waiting,
            Phase::Held(_) => LeaseState::Held,
            Phase::Ended(end) => end.state,
        }
    }
}
