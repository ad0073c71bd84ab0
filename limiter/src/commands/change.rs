//! Logic shared by the commands that change something: idempotency and preconditions.

use crate::caps;
use crate::model::condition::Condition;
use crate::model::ids::ResourceId;
use crate::model::name::RequestId;
use crate::model::outcome::{Outcome, Refusal, Reply};
use crate::state::store::indexes::Retained;
use crate::state::store::records::{RecordKey, RememberedRequest};
use crate::state::{Entry, State};

impl State {
    /// Runs a change at most once per request id. A retry gets the first response; a refused
    /// change is not retained.
    pub(crate) fn once(
        &mut self,
        entry: &mut Entry,
        request: RequestId,
        body: u64,
        change: impl FnOnce(&mut Self, &mut Entry) -> Outcome,
    ) -> Outcome {
        match self.find_retry(entry, &request)? {
            None => change(self, entry).map(|reply| self.remember(entry, request, body, reply)),
            Some(Retained::Change(id)) => match self.records.remembered.get(id) {
                Some(remembered) if remembered.body == body => Ok(remembered.reply.clone().into()),
                Some(_) | None => Err(Refusal::IdempotencyConflict),
            },
            Some(Retained::Lease(_)) => Err(Refusal::IdempotencyConflict),
        }
    }

    pub(super) fn remember(
        &mut self,
        entry: &Entry,
        request: RequestId,
        body: u64,
        reply: Reply,
    ) -> Reply {
        let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
        meta.requests_remembered += 1;
        let id = meta.requests_remembered;

        let request_hash = self.indexes.requests.hash(request.as_str());
        self.indexes.requests.insert(request_hash, Retained::Change(id).number());
        self.indexes.retained_bytes += caps::REMEMBERED_CHANGE_BYTES;
        let remembered = RememberedRequest {
            request,
            body,
            at: entry.now,
            reply: reply.clone().into(),
            renewed: false,
        };
        self.records
            .remembered
            .insert(id, self.records.changes.create(RecordKey::RememberedRequest(id), remembered));
        reply
    }

    pub(crate) fn check_condition(
        &self,
        found: Option<ResourceId>,
        condition: Condition,
    ) -> Result<(), Refusal> {
        let version =
            found.and_then(|id| self.records.resources.get(id)).map(|resource| resource.version);
        condition.check(version)
    }
}
