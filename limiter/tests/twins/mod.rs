//! Applies one log to three states that must never differ. The first is never rebuilt. The second
//! is rebuilt from its records before every entry. The third is checkpointed in small pieces, which
//! are then reassembled.

use std::collections::BTreeMap;

use ratequeue_limiter::{
    Applied, CheckpointGeneration, Command, Cut, Extent, LogTime, NotCut, Record, RecordKey, State,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The number of records drained at a time. It is small, so that a checkpoint spans many entries.
const PIECE: usize = 2;

/// The three states, and the log index they are at.
pub struct Twins {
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

    /// Applies one entry to all three states. An error describes their difference or the broken
    /// invariant.
    pub fn apply(&mut self, stamp: LogTime, commands: Vec<Command>) -> Result<Applied, String> {
        self.index += 1;
        self.rebuilt = rebuild(self.rebuilt.to_records())?;
        self.checkpointed.step()?;
        let applied = self.state.apply(self.index, stamp, commands.clone());
        let rebuilt = self.rebuilt.apply(self.index, stamp, decoded(&commands));
        let checkpointed = self.checkpointed.state.apply(self.index, stamp, commands);

        self.checkpointed.step()?;
        same("the decoded outcomes", &decoded(&applied.outcomes), &applied.outcomes)?;
        same("the results of the rebuilt state", &rebuilt, &applied)?;
        same("the results of the checkpointed state", &checkpointed, &applied)?;

        for (what, twin) in
            [("rebuilt", &mut self.rebuilt), ("checkpointed", &mut self.checkpointed.state)]
        {
            same(
                &format!("next_due of the {what} state"),
                &twin.next_due(),
                &self.state.next_due(),
            )?;
            same(&format!("the digest of the {what} state"), &twin.digest(), &self.state.digest())?;
            twin.check().map_err(|broken| format!("{what}: {broken}"))?;
        }

        self.state.check().map_err(|broken| broken.to_string())?;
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
        let wanted = self.checkpointed.done + 3;
        while self.checkpointed.done < wanted {
            self.checkpointed.step()?;
        }
        Ok(())
    }
}

/// A state with the two slots that its checkpoints are written to in turn.
struct Checkpointed {
    state: State,
    slots: [Slot; 2],
    turn: usize,
    cut: Option<Cut>,
    done: u64,
    begun: u64,
}

/// The records of a slot, and their checkpoint generation. If the generation is `None`, the slot's
/// contents are unknown.
#[derive(Default)]
struct Slot {
    records: BTreeMap<RecordKey, Record>,
    period: Option<CheckpointGeneration>,
}

impl Checkpointed {
    /// Wraps a state that was just loaded from one slot. The other slot's contents are unknown.
    fn new(state: State) -> Self {
        let loaded = Slot {
            records: state.to_records().collect(),
            period: Some(state.checkpoint_generation()),
        };
        Self { state, slots: [Slot::default(), loaded], turn: 0, cut: None, done: 0, begun: 0 }
    }

    fn step(&mut self) -> Result<(), String> {
        if self.cut.is_none() {
            self.begin()?;
        }

        let Some(cut) = self.cut else { return Err("a checkpoint cannot be cut".to_owned()) };
        let mut out = Vec::new();
        let more = self.state.drain(PIECE, &mut out);
        let slot = &mut self.slots[self.turn];

        for (key, record) in out {
            match record {
                Some(record) => slot.records.insert(key, record),
                None => slot.records.remove(&key),
            };
        }

        // Occasionally abort a checkpoint halfway, which invalidates its slot.
        if self.begun % 5 == 3 && slot.records.len() > 3 {
            self.state.abandon();
            self.cut = None;
            return Ok(());
        }

        if more {
            return Ok(());
        }

        same("the records of a checkpoint", &(slot.records.len() as u64), &cut.records)?;
        let mut stored = rebuild(slot.records.iter().map(|(key, record)| (*key, record.clone())))?;
        same("the digest of a checkpoint", &stored.digest(), &cut.digest)?;
        slot.period = Some(cut.generation);
        self.turn = 1 - self.turn;
        self.cut = None;

        self.done += 1;
        Ok(())
    }

    /// Begins the next checkpoint, incrementally if its slot's contents are known.
    fn begin(&mut self) -> Result<(), String> {
        self.begun += 1;
        let slot = &mut self.slots[self.turn];
        let cut = match slot.period.take() {
            Some(period) => self.state.freeze(Extent::Since(period)),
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
fn decoded<T: Serialize + DeserializeOwned>(value: &T) -> T {
    postcard::from_bytes(&postcard::to_stdvec(value).unwrap()).unwrap()
}

/// Rebuilds a state from records, after a round trip through their serialized form.
fn rebuild(records: impl Iterator<Item = (RecordKey, Record)>) -> Result<State, String> {
    State::from_records(records.map(|record| decoded(&record))).map_err(|bad| bad.to_string())
}

fn same<T: PartialEq + std::fmt::Debug>(what: &str, other: &T, this: &T) -> Result<(), String> {
    if other == this { Ok(()) } else { Err(format!("{what} differ:\n  {other:?}\n  {this:?}")) }
}
