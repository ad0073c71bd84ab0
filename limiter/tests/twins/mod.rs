//! Applies one log to three states that must never differ. The first is never rebuilt. The second
//! is rebuilt from its records before every entry. The third is checkpointed in small pieces, which
//! are then reassembled.
//!
//! A checkpoint begins with a *cut*, which freezes a view of the records. The records of that view
//! are then *drained* a few at a time, while later entries are applied. They go to one of two
//! *slots*, which stand for the two checkpoints that a node keeps on disk.

use std::collections::BTreeMap;

use ratequeue_limiter::{
    Applied, CheckpointGeneration, Command, Cut, Extent, LogTime, NotCut, Record, RecordKey, State,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The number of records drained at a time. It is small, so that a checkpoint spans many entries.
const RECORDS_PER_STEP: usize = 2;

/// The three states, and the log index they are at.
pub struct Twins {
    /// The state that is not rebuilt between entries. Tests read this one.
    pub state: State,
    pub index: u64,
    rebuilt: State,
    checkpointed: Checkpointed,
}

impl Twins {
    pub fn at_level(level: u32) -> Self {
        let state = || State::at_level(level);
        Self {
            state: state(),
            index: 0,
            rebuilt: state(),
            checkpointed: Checkpointed::new(state()),
        }
    }

    /// Applies one entry at the log time `stamp` to all three states. An error describes their
    /// difference or the broken invariant.
    pub fn apply(&mut self, stamp: LogTime, commands: Vec<Command>) -> Result<Applied, String> {
        self.index += 1;
        self.rebuilt = rebuild(self.rebuilt.to_records())?;
        self.checkpointed.step()?;
        let applied = self.state.apply(self.index, stamp, commands.clone());
        let rebuilt = self.rebuilt.apply(self.index, stamp, round_trip(&commands));
        let checkpointed = self.checkpointed.state.apply(self.index, stamp, commands);

        self.checkpointed.step()?;
        ensure_equal("the decoded outcomes", &round_trip(&applied.outcomes), &applied.outcomes)?;
        ensure_equal("the results of the rebuilt state", &rebuilt, &applied)?;
        ensure_equal("the results of the checkpointed state", &checkpointed, &applied)?;

        for (what, twin) in
            [("rebuilt", &mut self.rebuilt), ("checkpointed", &mut self.checkpointed.state)]
        {
            ensure_equal(
                &format!("next_due of the {what} state"),
                &twin.next_due(),
                &self.state.next_due(),
            )?;
            ensure_equal(
                &format!("the digest of the {what} state"),
                &twin.digest(),
                &self.state.digest(),
            )?;
            twin.check().map_err(|violation| format!("{what}: {violation}"))?;
        }

        self.state.check().map_err(|violation| violation.to_string())?;
        Ok(applied)
    }

    /// Rebuilds every state from its records, as after a restart.
    pub fn reload(&mut self) -> Result<(), String> {
        self.state = rebuild(self.state.to_records())?;
        self.checkpointed = Checkpointed::new(rebuild(self.checkpointed.state.to_records())?);
        Ok(())
    }

    /// Completes the checkpoint in progress, and one more checkpoint in each slot.
    pub fn finish(&mut self) -> Result<(), String> {
        // Count completed checkpoints, because some are aborted.
        let target = self.checkpointed.completed + 3;
        while self.checkpointed.completed < target {
            self.checkpointed.step()?;
        }
        Ok(())
    }
}

/// A state with the two slots that its checkpoints are written to in turn.
struct Checkpointed {
    state: State,
    slots: [Slot; 2],
    current_slot: usize,
    /// The checkpoint in progress: the generation, record count and digest that it must have.
    cut: Option<Cut>,
    /// The number of checkpoints that were completed.
    completed: u64,
    /// The number of checkpoints that were begun, including aborted ones.
    started: u64,
}

/// The records of a slot, and their checkpoint generation. If the generation is `None`, the slot's
/// contents are unknown.
#[derive(Default)]
struct Slot {
    records: BTreeMap<RecordKey, Record>,
    generation: Option<CheckpointGeneration>,
}

impl Checkpointed {
    /// Wraps a state that was just loaded from one slot. The other slot's contents are unknown.
    fn new(state: State) -> Self {
        let loaded = Slot {
            records: state.to_records().collect(),
            generation: Some(state.checkpoint_generation()),
        };
        Self {
            state,
            slots: [Slot::default(), loaded],
            current_slot: 0,
            cut: None,
            completed: 0,
            started: 0,
        }
    }

    /// Writes the next few records of a checkpoint, and verifies the checkpoint once it is
    /// complete.
    fn step(&mut self) -> Result<(), String> {
        if self.cut.is_none() {
            self.begin()?;
        }

        let Some(cut) = self.cut else { return Err("no checkpoint is in progress".to_owned()) };
        let mut drained = Vec::new();
        let has_more = self.state.drain(RECORDS_PER_STEP, &mut drained);
        let slot = &mut self.slots[self.current_slot];

        for (key, record) in drained {
            match record {
                Some(record) => slot.records.insert(key, record),
                None => slot.records.remove(&key),
            };
        }

        // Abort every fifth checkpoint if its slot has more than three records. That invalidates
        // the slot, so its next checkpoint must be a full one.
        if self.started % 5 == 3 && slot.records.len() > 3 {
            self.state.abandon();
            self.cut = None;
            return Ok(());
        }

        if has_more {
            return Ok(());
        }

        ensure_equal("the records of a checkpoint", &(slot.records.len() as u64), &cut.records)?;
        let mut stored = rebuild(slot.records.iter().map(|(key, record)| (*key, record.clone())))?;
        ensure_equal("the digest of a checkpoint", &stored.digest(), &cut.digest)?;
        slot.generation = Some(cut.generation);
        self.current_slot = 1 - self.current_slot;
        self.cut = None;

        self.completed += 1;
        Ok(())
    }

    /// Begins the next checkpoint, incrementally if its slot's contents are known.
    fn begin(&mut self) -> Result<(), String> {
        self.started += 1;
        let slot = &mut self.slots[self.current_slot];
        let cut = match slot.generation.take() {
            Some(generation) => self.state.freeze(Extent::Since(generation)),
            None => Err(NotCut::TooOld),
        };
        self.cut = Some(match cut {
            Err(NotCut::TooOld) => {
                slot.records.clear();
                self.state.freeze(Extent::Full).map_err(|error| error.to_string())?
            }
            cut => cut.map_err(|error| error.to_string())?,
        });
        Ok(())
    }
}

/// Serializes and deserializes a value, as storage would.
fn round_trip<T: Serialize + DeserializeOwned>(value: &T) -> T {
    postcard::from_bytes(&postcard::to_stdvec(value).unwrap()).unwrap()
}

/// Rebuilds a state from records, after a round trip through their serialized form.
fn rebuild(records: impl Iterator<Item = (RecordKey, Record)>) -> Result<State, String> {
    State::from_records(records.map(|record| round_trip(&record)))
        .map_err(|error| error.to_string())
}

fn ensure_equal<T: PartialEq + std::fmt::Debug>(
    what: &str,
    actual: &T,
    expected: &T,
) -> Result<(), String> {
    if actual == expected {
        Ok(())
    } else {
        Err(format!("{what} differ:\n  {actual:?}\n  {expected:?}"))
    }
}
