//! Fetches the state from another node when the local checkpoints are corrupt and the log has been
//! purged.
//!
//! The node's log is intact, so its votes and entries remain valid and it need not rejoin. Before
//! it takes part, it downloads a checkpoint page by page, writes it to a slot like a snapshot,
//! verifies it, and continues with its own log.
//!
//! ```text
//!  this node                     another member
//!    first page     ──────>      makes a checkpoint, returns its header and first records
//!    next page      ──────>      returns more records, or that the checkpoint is gone
//! ```

use std::sync::Arc;

use ratequeue_storage::{LogId, Record};

use crate::caps;
use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::slots::Slots;
use crate::checkpoint::slots::incoming::Incoming;
use crate::checkpoint::table::Checkpoint;
use crate::consensus::error::SnapshotError;
use crate::consensus::snapshot;
use crate::error::Outdated;
use crate::format::membership;
use crate::format::page::{Page, PageRequest};
use crate::format::wire::{Request, Response};
use crate::node::{Address, NodeId};
use crate::replica::{Machine, Replica};
use crate::transport::{Channel, Target, Transport};

/// Returns a checkpoint page. If no checkpoint is recent enough for a first page, starts one and
/// returns an error so that the requester retries: a checkpoint can outlast the request.
pub(crate) async fn answer(
    replica: &Arc<Replica>,
    slots: &Arc<Slots>,
    asked: PageRequest,
) -> Result<Page, SnapshotError> {
    let reaches = |checkpoint: Checkpoint| {
        checkpoint.header.applied.is_some_and(|applied| applied.index >= asked.reach)
    };
    if asked.sequence == 0 && !slots.newest().is_some_and(reaches) {
        let replica = Arc::clone(replica);
        // The result shows up in the slots.
        tokio::spawn(async move { drop(replica.checkpoints.request().await) });
        return Err(SnapshotError::BeingMade);
    }
    let slots = Arc::clone(slots);
    let read = tokio::task::spawn_blocking(move || read_page(&slots, asked));
    read.await?
}

fn read_page(slots: &Arc<Slots>, asked: PageRequest) -> Result<Page, SnapshotError> {
    let pin =
        if asked.sequence == 0 { slots.pin_newest() } else { slots.pin_sequence(asked.sequence) };
    let pin = pin.ok_or(SnapshotError::Gone(asked.sequence))?;
    let found = &pin.checkpoint;
    let sequence = found.header.sequence;

    let page = slots.page(found, asked.after);

    // Records that do not fit into the frame go into the next page.
    let mut chunks = snapshot::chunked(page?).into_iter();
    let records = chunks.next().unwrap_or_default();
    let header = snapshot::encode_header(slots.group(), &found.header)?;
    Ok(Page { sequence, header, records })
}

/// The nodes that may have a missing state.
pub(crate) struct Sources {
    pub nodes: Vec<(NodeId, Address)>,
    pub transport: Arc<dyn Transport>,
    /// The last purged entry, which the state must include.
    pub purged: LogId,
}

impl Sources {
    /// Asks each node in turn until one has supplied its state, and stores it durably in a slot.
    ///
    /// # Errors
    /// If this node does not support the state's feature level.
    pub async fn fetch(&self, slots: &Arc<Slots>) -> Result<Machine, Outdated> {
        let group = slots.group();
        tracing::error!(%group, "the state is damaged and cannot be rebuilt from the log; fetching it from another node");

        loop {
            for (node, address) in &self.nodes {
                let target =
                    Target { group: group.to_string(), node: *node, address: address.clone() };
                match self.fetch_from(&target, slots).await {
                    Ok(machine) => {
                        tracing::info!(%group, node, applied = ?machine.applied, "the state was rebuilt");
                        return Ok(machine);
                    }
                    Err(SnapshotError::Checkpoint(CheckpointError::Outdated(error))) => {
                        return Err(error);
                    }
                    Err(error) => {
                        tracing::warn!(%group, node, why = %error, "cannot fetch the state from this node")
                    }
                }
            }
            tokio::time::sleep(caps::FETCH_PAUSE).await;
        }
    }

    async fn fetch_from(
        &self,
        target: &Target,
        slots: &Arc<Slots>,
    ) -> Result<Machine, SnapshotError> {
        let reach = self.purged.index;
        let first = self.ask(target, PageRequest { sequence: 0, reach, after: None }).await?;
        let promised = snapshot::decode_header(slots.group(), &first.header)?;
        if promised.applied < Some(self.purged) {
            let (applied, purged) = (promised.applied, self.purged);
            return Err(SnapshotError::TooShort { applied, purged });
        }

        let mut incoming = blocking(Arc::clone(slots), |slots| slots.receive()).await?;
        let mut page = first;
        while let Some(last) = page.records.last() {
            let asked =
                PageRequest { sequence: page.sequence, reach, after: Some((last.kind, last.id)) };
            incoming = blocking((incoming, page.records), |(incoming, records)| {
                put_all(incoming, records)
            })
            .await?;
            page = self.ask(target, asked).await?;
        }
        let (header, state, guard) = blocking((incoming, promised), |(incoming, promised)| {
            incoming.finish(&promised)?.commit()
        })
        .await?;
        drop(guard);
        let membership = membership::decode_stored(&header.membership)?;
        Ok(Machine { state, applied: header.applied, membership })
    }

    async fn ask(&self, target: &Target, asked: PageRequest) -> Result<Page, SnapshotError> {
        let frame = Request::Page(asked).encode()?;
        let call = self.transport.call(target, Channel::Bulk, frame);
        let answer = tokio::time::timeout(caps::PEER_CALL_TIMEOUT, call).await;
        match Response::decode(answer.map_err(|_late| SnapshotError::NoAnswer)??)? {
            Response::Page(page) => Ok(page),
            Response::Refused(why) => Err(SnapshotError::Refused(why)),
            Response::Vote(_)
            | Response::Append(_)
            | Response::TransferLeader(_)
            | Response::Snapshot(_) => Err(SnapshotError::OtherAnswer),
        }
    }
}

fn put_all(mut incoming: Incoming, records: Vec<Record>) -> Result<Incoming, CheckpointError> {
    for record in records {
        incoming.record(record.kind, record.id, &record.value)?;
    }
    Ok(incoming)
}

/// Runs blocking work on the blocking pool.
async fn blocking<A: Send + 'static, T: Send + 'static>(
    argument: A,
    run: impl FnOnce(A) -> Result<T, CheckpointError> + Send + 'static,
) -> Result<T, SnapshotError> {
    Ok(tokio::task::spawn_blocking(move || run(argument)).await??)
}
