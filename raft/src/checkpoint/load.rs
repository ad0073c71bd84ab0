//! Loads the newest usable checkpoint at startup, and checks that it connects to the log.

use ratequeue_limiter::LogTime;
use ratequeue_storage::{
    GroupName, Header, LogError, LogId, LogState, LogStore, ReadLimit, Slot, SlotError, StateStore,
};

use crate::caps;
use crate::checkpoint::table::{Content, IntactSlot, SlotTable};
use crate::error::{OpenError, Outdated};
use crate::format::batch;
use crate::format::membership::{self, BadMembership};
use crate::format::record::StateSink;
use crate::replica::Machine;

/// The state found at startup.
pub(crate) struct Loaded {
    pub machine: Machine,
    pub slots: SlotTable,
    /// The log time to resume from.
    pub time: LogTime,
}

/// The state cannot be rebuilt from this node's data.
pub(crate) struct Missing {
    /// The last purged entry.
    pub purged: LogId,
    pub detail: String,
    /// A table without usable slots.
    pub slots: SlotTable,
}

/// The log is missing entries that a checkpoint includes.
#[derive(Debug, thiserror::Error)]
#[error(
    "the log {}, but entries up to {applied} were applied: it was truncated or removed. Replace \
     this node with `ratequeue cluster replace-node`, or restore a backup if it is the only one",
    .last.map_or_else(|| "is empty".to_owned(), |last| format!("ends at {last}"))
)]
struct CutLog {
    last: Option<u64>,
    applied: u64,
}

/// The reason why a finished checkpoint is skipped.
#[derive(Debug, thiserror::Error)]
enum Unusable {
    #[error(transparent)]
    Slot(#[from] SlotError),
    #[error(transparent)]
    Membership(#[from] BadMembership),
    #[error("it ends before {next}, and the log begins at {first}")]
    TooOld { next: u64, first: u64 },
}

/// Loads the newest intact slot that connects to the log. Without one, starts from an empty state
/// if the log was never purged. Fails without changing anything if the feature level exceeds
/// `level_max`. Blocks.
pub(crate) fn load(
    store: &StateStore,
    group: &GroupName,
    log: &LogStore,
    level_max: u32,
) -> Result<Result<Loaded, Missing>, OpenError> {
    let state = log.state();
    let candidates = newest_first(store, group);
    check_reach(&state, &candidates).map_err(|error| OpenError::of_damage(group, &error))?;
    let tried = candidates.len();
    let read_errors = count_lost(store, group, &state, &candidates);
    let mut slots = SlotTable { read_errors, ..SlotTable::default() };

    for (nth, (slot, header)) in candidates.iter().enumerate() {
        match load_slot(store, group, *slot, &state) {
            Ok(machine) => {
                Outdated::check(machine.state.feature_level(), level_max)
                    .map_err(|error| OpenError::of_level(group, error))?;
                let intact = |slot: Slot, header: &Header| {
                    let whole =
                        IntactSlot::of(header.clone(), &machine.state, store.layout(group, slot));
                    // A slot that has only just passed the threshold can wait for its turn.
                    let was_bloated = store.is_bloated(group, slot, whole.bytes.saturating_mul(2));
                    IntactSlot { was_bloated, ..whole }
                };
                slots.set(*slot, Content::Intact(intact(*slot, header)));
                // The checkpoint thread verifies the older slot. The log need not connect it to a
                // snapshot from another node.
                if let Some((slot, older)) = candidates.get(nth.saturating_add(1))
                    && !header.received
                    && next_index(older) >= state.first_index()
                {
                    let older = IntactSlot { period: None, ..intact(*slot, older) };
                    slots.set(*slot, Content::Intact(older));
                } else if state.purged.is_some() && !header.received {
                    tracing::warn!(%group, slot = %slot.other(), "a checkpoint is missing or unusable; rewriting it");
                }
                return finish(log, machine, slots, group).map(Ok);
            }
            Err(error) => {
                slots.read_errors += u64::from(!matches!(error, Unusable::TooOld { .. }));
                tracing::error!(%group, %slot, sequence = header.sequence, reason = %error, "a checkpoint is not used");
            }
        }
    }

    if let Some(purged) = state.purged {
        let detail = format!(
            "no checkpoint can be read ({tried} found), and the log starts at {}. Replace this \
             node with `ratequeue cluster replace-node`, or restore a backup if it is the only \
             one",
            state.first_index()
        );
        return Ok(Err(Missing { purged, detail, slots }));
    }

    if tried > 0 {
        tracing::error!(%group, "no checkpoint can be read; the state is rebuilt from the log");
    }

    finish(log, Machine::default(), slots, group).map(Ok)
}

/// Loads the oldest state from which the log leads to the newest checkpoint: an empty one if the log
/// was never purged, and otherwise the older slot. Blocks.
pub(crate) fn load_oldest(
    store: &StateStore,
    group: &GroupName,
    log: &LogStore,
) -> Option<Machine> {
    let state = log.state();
    match newest_first(store, group).as_slice() {
        // The log need not lead to a snapshot from another node.
        [(_, newest), ..] if newest.received => None,
        _ if state.purged.is_none() => Some(Machine::default()),
        [_, (older, _)] => load_slot(store, group, *older, &state).ok(),
        _ => None,
    }
}

/// Lists the slots that have a header.
fn newest_first(store: &StateStore, group: &GroupName) -> Vec<(Slot, Header)> {
    let slots = Slot::ALL.into_iter().zip(store.slots(group));
    let mut found: Vec<_> = slots.filter_map(|(slot, header)| Some((slot, header?))).collect();
    found.sort_by_key(|(_, header)| std::cmp::Reverse(header.sequence));
    found
}

/// Counts the checkpoints that have lost their header. `found` are the others, newest first.
///
/// A purged log proves that both slots were written, unless the state came from another node. That
/// also counts a crash during a write, because sled treats some corruption as a torn write.
fn count_lost(
    store: &StateStore,
    group: &GroupName,
    log: &LogState,
    found: &[(Slot, Header)],
) -> u64 {
    let had_both = log.purged.is_some() && found.first().is_none_or(|(_, newest)| !newest.received);
    let headless =
        Slot::ALL.into_iter().filter(|slot| found.iter().all(|(other, _)| other != slot));
    headless.map(|slot| u64::from(had_both || store.is_corrupt(group, slot))).sum()
}

/// Checks that the log reaches every checkpoint made from it. Otherwise it has lost acknowledged
/// entries, and possibly votes.
fn check_reach(log: &LogState, checkpoints: &[(Slot, Header)]) -> Result<(), CutLog> {
    let last = log.last.map(|last| last.index);
    for (_, header) in checkpoints {
        let applied = header.applied.map(|applied| applied.index);
        if applied.is_some() && (log.created || (!header.received && last < applied)) {
            return Err(CutLog { last, applied: applied.unwrap_or_default() });
        }
    }
    Ok(())
}

/// Reads and verifies one slot.
fn load_slot(
    store: &StateStore,
    group: &GroupName,
    slot: Slot,
    log: &LogState,
) -> Result<Machine, Unusable> {
    let mut sink = StateSink::default();
    let header = store.read_slot(group, slot, &mut sink)?;
    let next = next_index(&header);
    if next < log.first_index() {
        return Err(Unusable::TooOld { next, first: log.first_index() });
    }
    let state = sink.finish()?;
    let membership = membership::decode_stored(&header.membership)?;
    Ok(Machine { state, applied: header.applied, membership })
}

/// Returns the index of the first entry that a checkpoint does not include.
fn next_index(header: &Header) -> u64 {
    header.applied.map_or(0, |applied| applied.index.saturating_add(1))
}

fn finish(
    log: &LogStore,
    machine: Machine,
    mut slots: SlotTable,
    group: &GroupName,
) -> Result<Loaded, OpenError> {
    let time = continue_from(log, &machine, group)?;
    slots.level = machine.state.feature_level();
    Ok(Loaded { machine, slots, time })
}

/// Drops log entries that conflict with a state, which may come from another node. Returns the log
/// time to resume from. Blocks.
pub(crate) fn continue_from(
    log: &LogStore,
    machine: &Machine,
    group: &GroupName,
) -> Result<LogTime, OpenError> {
    drop_conflicting(log, machine.applied)
        .map_err(|error| OpenError::of_log(group.as_str(), &error))?;
    let stamp = last_stamp(log).map_err(|error| OpenError::of_damage(group, &error))?;
    Ok(machine.state.now().max(stamp.unwrap_or_default()))
}

/// Drops a tail of the log that conflicts with `applied`. Those entries were never committed,
/// because the leader of a later term has every committed entry.
fn drop_conflicting(log: &LogStore, applied: Option<LogId>) -> Result<(), LogError> {
    let state = log.state();
    let (Some(last), Some(applied)) = (state.last, applied) else { return Ok(()) };
    if last >= applied || last.index < applied.index {
        return Ok(());
    }
    log.truncate_after(state.purged.max(state.committed).map(|keep| keep.index))?;
    log.sync()
}

/// Returns the timestamp of the last command entry in the log.
fn last_stamp(log: &LogStore) -> Result<Option<LogTime>, LogError> {
    let state = log.state();
    let step = u64::try_from(caps::READ_ENTRIES_MAX).unwrap_or(1);
    let limit = ReadLimit { entries_max: caps::READ_ENTRIES_MAX, bytes_max: usize::MAX };
    let mut end = state.next_index();

    while end > state.first_index() {
        let start = end.saturating_sub(step).max(state.first_index());
        let entries = log.read_bounded(start..end, limit)?;
        for entry in entries.iter().rev() {
            if let Ok(batch) = batch::decode(&entry.payload) {
                return Ok(Some(batch.stamp));
            }
        }
        end = start;
    }

    Ok(None)
}
