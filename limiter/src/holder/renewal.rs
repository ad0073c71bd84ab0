//! Decides when a holder asks for its next block.
//!
//! Normally the next block is opened *beside* the present one, so that there is no gap. The two
//! then share the holder's bounds. If that would leave the new one too small, the holder renews
//! *in place*: it closes and opens in one report, and misses the requests of that round trip.

use super::{Held, Holder};
use crate::caps;
use crate::limit::Limit;
use crate::model::block::units_of;
use crate::state::State;
use crate::state::blocks::Block;

/// The age at which a block gets a successor beside it.
const BESIDE_US: u64 = caps::BLOCK_VALID_US / 2;
/// The age at which it is closed without one, in time for the close to arrive while it is valid.
const CLOSE_US: u64 = caps::BLOCK_VALID_US / 4 * 3;

/// The next step for a holder's last block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Renewal {
    Keep,
    Beside,
    InPlace,
    Close,
}

impl Held {
    fn is_half_used(&self) -> bool {
        self.units.iter().zip(&self.left).any(|((_, units), (_, left))| *left <= units / 2)
    }
}

impl Holder {
    pub(super) fn renewal(&mut self, state: &State, now_us: u64) -> Renewal {
        let is_wanted = now_us < self.demand.lasts_until_us();
        let may_ask = || self.ask_from_us <= now_us && state.may_open(&self.resource).is_ok();
        let Some((held, block)) = self.granting(state) else {
            return if is_wanted && may_ask() { Renewal::Beside } else { Renewal::Keep };
        };
        let (age_us, is_half_used) = (now_us.saturating_sub(block.sent_us), held.is_half_used());
        if !is_wanted {
            if age_us < CLOSE_US { Renewal::Keep } else { Renewal::Close }
        } else if (age_us < BESIDE_US && !is_half_used) || !may_ask() {
            Renewal::Keep
        } else if is_half_used || self.has_space_beside(state, block, now_us) {
            Renewal::Beside
        } else if age_us < CLOSE_US {
            Renewal::Keep
        } else {
            Renewal::InPlace
        }
    }

    /// Returns true if a block opened beside `block` would be nearly as large as one in its place.
    fn has_space_beside(&mut self, state: &State, block: &Block, now_us: u64) -> bool {
        let Some((id, record)) = state.find_current(&self.resource) else { return true };
        let ((wanted, _), now) = (self.demand.wanted(now_us), state.now());
        let is_capped = state.level().caps_blocks();
        record.limits_with(state.live(id)).all(|limit| {
            let (wanted, own) = (units_of(&wanted, &limit.spec.cost), block.reserved(limit.spec));
            let beside = limit.block_space(is_capped.then_some(own), now);
            let closed = Limit { reserved: limit.reserved.saturating_sub(own), ..limit };
            let in_place = closed.block_space(is_capped.then_some(0), now).min(wanted);
            beside >= in_place - in_place / 8
        })
    }
}
