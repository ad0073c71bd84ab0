//! Recounts what the blocks of one resource reserve, and checks their permits.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_limiter::{BlockView, Cost, LimitSpec, Load, LogTime, Units};

use super::decision::cost_name;

/// The blocks of a resource, by the lease number of their first permit.
#[derive(Debug, Default)]
pub struct Blocks(BTreeMap<u64, Block>);

#[derive(Debug)]
struct Block {
    permits: u64,
    first_token: Option<u64>,
    /// The amounts that settles have not used yet. They also bound the settles after a write-off.
    left: Units,
    settled: u64,
    adopted: BTreeSet<u64>,
    is_written_off: bool,
    /// The time and the amounts of its write-off, unless that came before the checkpoint.
    write_off: Option<(LogTime, Units)>,
}

/// The amount of one cost; 0 if there is none.
pub fn amount(units: &Units, cost: &Cost) -> u64 {
    units.iter().find(|(other, _)| other == cost).map_or(0, |(_, amount)| *amount)
}

impl Block {
    fn reserved(&self, limit: &LimitSpec) -> u64 {
        match (limit.rule.is_rate(), self.is_written_off) {
            (true, true) => 0,
            (true, false) => amount(&self.left, &limit.cost),
            (false, _) => self.permits.saturating_sub(self.settled + self.adopted.len() as u64),
        }
    }
}

impl Blocks {
    /// Continues from the blocks of a checkpoint.
    pub fn resume(views: Vec<BlockView>) -> Self {
        let block = |view: BlockView| {
            let BlockView { id, permits, first_token, units: left, settled, adopted, .. } = view;
            let (first_token, is_written_off) = (Some(first_token), left.is_empty());
            (
                id,
                Block {
                    permits,
                    first_token,
                    left,
                    settled,
                    adopted,
                    is_written_off,
                    write_off: None,
                },
            )
        };
        Self(views.into_iter().map(block).collect())
    }

    /// The units that all blocks reserve under a limit.
    pub fn reserved(&self, limit: &LimitSpec) -> u64 {
        self.0.values().map(|block| block.reserved(limit)).fold(0, u64::saturating_add)
    }

    pub fn open(&mut self, id: u64, units: &Units, first_token: Option<u64>) {
        let block = Block {
            permits: amount(units, &Cost::One),
            first_token,
            left: units.clone(),
            settled: 0,
            adopted: BTreeSet::new(),
            is_written_off: false,
            write_off: None,
        };
        self.0.insert(id, block);
    }

    /// Ends the rate reservations of a block, and returns them.
    pub fn write_off(&mut self, id: u64, at: LogTime) -> Units {
        self.0.get_mut(&id).map_or_else(Units::new, |block| {
            (block.is_written_off, block.write_off) = (true, Some((at, block.left.clone())));
            block.left.clone()
        })
    }

    /// The time and the amounts of a block's write-off. Both are zero if it has had none, and the
    /// result is `None` if they are unknown.
    pub fn written_off(&self, id: u64) -> Option<(LogTime, Units)> {
        let block = self.0.get(&id)?;
        if block.is_written_off { block.write_off.clone() } else { Some(Default::default()) }
    }

    pub fn retain(&mut self, keep: impl Fn(u64) -> bool) {
        self.0.retain(|id, _| keep(*id));
    }

    /// Finds the block of a lease number, and the permit's position in it.
    fn find(&mut self, seq: u64) -> Result<(&mut Block, u64), String> {
        let found = self.0.range_mut(..=seq).next_back().map(|(id, block)| (block, seq - id));
        found
            .filter(|(block, nth)| *nth < block.permits)
            .ok_or_else(|| format!("permit {seq} belongs to no block"))
    }

    /// Checks that a permit has the fencing token that its block set aside.
    pub fn check_token(&mut self, seq: u64, token: u64) -> Result<(), String> {
        let (block, nth) = self.find(seq)?;
        match block.first_token.map(|first| first + nth) {
            Some(expected) if expected != token => {
                Err(format!("permit {seq} has the fencing token {token} instead of {expected}"))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Counts an adoption, and checks that the permit is not a lease yet.
    pub fn adopt(&mut self, seq: u64) -> Result<(), String> {
        let (block, nth) = self.find(seq)?;
        if nth < block.settled || !block.adopted.insert(nth) {
            return Err(format!("permit {seq} became a lease twice"));
        }
        Ok(())
    }

    /// Counts a settle, and checks that it is the next one and fits what the block reserved.
    /// `is_late` marks the settle of an adopted permit, which makes no lease.
    pub fn settle(&mut self, seq: u64, load: &Load, is_late: bool) -> Result<(), String> {
        let (block, nth) = self.find(seq)?;
        let mut result = Ok(());
        for (cost, left) in &mut block.left {
            let units = load.cost(cost);
            if units > *left {
                let cost = cost_name(cost);
                result =
                    Err(format!("permit {seq} costs {units} of {cost}; its block has {left} left"));
            }
            *left = left.saturating_sub(units);
        }

        let (next, was_adopted) = (block.settled, block.adopted.remove(&nth));
        block.settled = next.max(nth + 1);
        match (nth == next, was_adopted, is_late) {
            (false, ..) => Err(format!("permit {seq} was settled twice or out of order")),
            (true, true, false) => Err(format!("permit {seq} became a lease twice")),
            (true, false, true) => Err(format!("permit {seq} was settled without a lease")),
            (true, true, true) | (true, false, false) => result,
        }
    }
}
