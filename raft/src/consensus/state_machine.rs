//! Implements openraft's state machine on the replica.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use ratequeue_limiter::Command;
use ratequeue_storage::{Header, LogId, LogStore};
use tokio::sync::{oneshot, watch};

use crate::caps;
use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::slots::Slots;
use crate::consensus::snapshot::SnapshotData;
use crate::error::Outdated;
use crate::format::batch::{self, EntryBatch};
use crate::format::membership;
use crate::format::types::{
    Outcomes, Payload, RaftLogId, Snapshot, SnapshotMeta, StoredMembership, Types, raft_id,
    stored_id,
};
use crate::health::{self, Health};
use crate::replica::{Machine, Replica};

/// openraft's handle for a group.
pub(crate) type Raft = openraft::Raft<Types, Applier>;

/// Applies entries to the replica, and presents its checkpoints to openraft as snapshots.
pub(crate) struct Applier {
    replica: Arc<Replica>,
    slots: Arc<Slots>,
    log: LogStore,
    health: watch::Sender<Health>,
    /// The commit index that is known to be on disk.
    synced_commit: Option<LogId>,
    /// The time spent applying since the last yield.
    busy: Duration,
}

impl Applier {
    pub fn new(
        replica: Arc<Replica>,
        slots: Arc<Slots>,
        log: LogStore,
        health: watch::Sender<Health>,
    ) -> Self {
        let synced_commit = log.state().committed;
        Self { replica, slots, log, health, synced_commit, busy: Duration::ZERO }
    }

    /// Rejects an entry that raises the feature level above what this node supports.
    fn check_level(&self, batch: &EntryBatch) -> io::Result<()> {
        let raised = batch.commands.iter().filter_map(|command| {
            let Command::RaiseLevel(level) = command else { return None };
            Some(*level)
        });
        Outdated::check(raised.max().unwrap_or_default(), self.replica.level_max)
            .map_err(|error| self.outdated(error))
    }

    /// Fails the group because of its feature level.
    fn outdated(&self, error: Outdated) -> io::Error {
        let detail = error.to_string();
        health::end(&self.health, Health::Outdated(detail.clone()));
        io::Error::new(io::ErrorKind::Unsupported, detail)
    }

    /// Makes the commit index durable before an entry changes an API key or the feature level.
    ///
    /// The commit index is normally written with the next entry, and a restarted node learns the
    /// rest from its leader. Keys and the level are read locally, also without a leader, so they
    /// must not revert in a crash.
    async fn sync_commit(&mut self, id: LogId, batch: &EntryBatch) -> io::Result<()> {
        let is_read_locally =
            |command: &Command| matches!(command, Command::ChangeKey(_) | Command::RaiseLevel(_));
        if Some(id) <= self.synced_commit || !batch.commands.iter().any(is_read_locally) {
            return Ok(());
        }
        self.log.save_committed(id)?;
        let committed = self.log.state().committed;
        let (done, synced) = oneshot::channel();
        self.log.append(Vec::new(), Box::new(move |result| drop(done.send(result))))?;
        synced.await.map_err(io::Error::other)??;
        self.synced_commit = committed;
        Ok(())
    }

    async fn apply_one(&mut self, id: &RaftLogId, payload: Payload) -> io::Result<Outcomes> {
        let stored = stored_id(id);
        match payload {
            EntryPayload::Normal(data) => {
                let batch =
                    batch::decode(&data.bytes).map_err(|error| unreadable(stored, &error))?;
                self.check_level(&batch)?;
                self.sync_commit(stored, &batch).await?;
                let outcomes = self.replica.apply(stored, batch);
                // Record after applying. A checkpoint cut in between includes the entry, and at
                // worst is followed by an unnecessary one.
                self.replica.checkpoints.record(data.bytes.len());
                Ok(Outcomes(outcomes))
            }
            EntryPayload::Blank => {
                self.replica.apply_other(stored, None);
                Ok(Outcomes::default())
            }
            EntryPayload::Membership(membership) => {
                let membership = StoredMembership::new(Some(*id), membership);
                self.replica.apply_other(stored, Some(membership));
                self.replica.checkpoints.record(0);
                Ok(Outcomes::default())
            }
        }
    }
}

fn unreadable(id: LogId, error: &dyn std::error::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("entry {id} cannot be applied: {error}"))
}

impl RaftStateMachine<Types> for Applier {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<RaftLogId>, StoredMembership), io::Error> {
        let machine = self.replica.machine.read();
        Ok((machine.applied.map(raft_id), machine.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let since = Instant::now();
            let outcomes = self.apply_one(&entry.log_id, entry.payload).await?;
            if let Some(responder) = responder {
                responder.send(outcomes);
            }
            // Heartbeats may share this thread, and a backlog of entries can take seconds.
            self.busy += since.elapsed();
            if self.busy >= caps::APPLY_TURN {
                self.busy = Duration::ZERO;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        let builder = Builder {
            replica: Arc::clone(&self.replica),
            slots: Arc::clone(&self.slots),
            anew: force,
        };
        (force || self.slots.newest().is_some()).then_some(builder)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder { replica: Arc::clone(&self.replica), slots: Arc::clone(&self.slots), anew: true }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let (slots, log) = (Arc::clone(&self.slots), self.log.clone());
        let installing = tokio::task::spawn_blocking(move || {
            // Make the truncation of conflicting entries durable first. If a crash brought them
            // back, the log would contradict the snapshot.
            log.sync()?;
            Ok::<_, io::Error>(snapshot.install(&slots))
        });

        let (header, state, writing) = match installing.await.map_err(io::Error::other)?? {
            Ok(installed) => installed,
            Err(CheckpointError::Outdated(error)) => return Err(self.outdated(error)),
            Err(error) => return Err(io::Error::other(error)),
        };

        if header.applied.map(raft_id) != meta.last_log_id {
            let text =
                format!("the snapshot ends at {:?}, not at {:?}", header.applied, meta.last_log_id);
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }

        let group = &self.replica.group;
        tracing::info!(group, applied = ?header.applied, records = header.records, "snapshot installed");
        let membership = meta.last_membership.clone();
        let before = self.replica.replace(Machine { state, applied: header.applied, membership });
        drop(writing);

        // Dropping a large state is slow.
        drop(tokio::task::spawn_blocking(move || drop(before)));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<SnapshotData>>, io::Error> {
        current_snapshot(&self.slots)
    }
}

fn current_snapshot(slots: &Arc<Slots>) -> io::Result<Option<Snapshot<SnapshotData>>> {
    let Some(newest) = slots.pin_newest() else { return Ok(None) };
    let meta = snapshot_meta(&newest.checkpoint.header)?;
    Ok(Some(Snapshot { meta, snapshot: SnapshotData::Stored(newest) }))
}

pub(crate) fn snapshot_meta(header: &Header) -> io::Result<SnapshotMeta> {
    let last_membership =
        membership::decode_stored(&header.membership).map_err(io::Error::other)?;
    Ok(SnapshotMeta { last_log_id: header.applied.map(raft_id), last_membership })
}

/// Gives openraft the newest checkpoint as a snapshot, after writing a new one if required.
pub(crate) struct Builder {
    replica: Arc<Replica>,
    slots: Arc<Slots>,
    anew: bool,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<Snapshot<SnapshotData>, io::Error> {
        if self.anew {
            self.replica.checkpoints.request().await.map_err(io::Error::other)?;
        }
        current_snapshot(&self.slots)?.ok_or_else(|| io::Error::other("there is no checkpoint"))
    }
}
