//! Reads from a response's rate-limit headers whether the provider counts `max_tokens`.
//!
//! A request has a prompt of 800 tokens and a maximum of 16,000. If its success leaves 800 tokens
//! of the quota in use, the maximum was not counted. If it is rejected while 9,000 are left, it
//! was. Most responses show neither, because other requests use the quota too.

use super::DATA;
use super::quota::Quota;
use super::request::{Prompt, Reservation};

/// A reservation below the prompt divided by this is lost in the error of the prompt's size.
const PROMPT_PARTS: u64 = 8;
/// The tokens in use match a charge if they differ from it by at most the charge divided by this.
const MATCH_PARTS: u64 = 50;

/// The quotas in the response to a request that `rule` may apply to.
#[derive(Debug, Clone, Copy)]
pub(super) struct Evidence<'a> {
    pub rule: &'a Reservation,
    pub prompt: Prompt,
    pub quotas: &'a [Quota],
}

impl Evidence<'_> {
    /// Returns true if a success has used less than the midpoint of `input` and of its charge with
    /// a reservation.
    pub fn refutes(self, input: u64) -> bool {
        self.distinct_charge(input)
            .is_some_and(|charge| self.spent().any(|spent| 2 * spent < input + charge))
    }

    /// Returns true if a success has used just its charge with a reservation, which may also be a
    /// coincidence.
    pub fn suggests(self) -> bool {
        self.distinct_charge(self.prompt.measured).is_some_and(|charge| {
            self.spent().any(|spent| spent.abs_diff(charge) <= charge / MATCH_PARTS)
        })
    }

    /// Returns true if a 429 has left space for the prompt, but not for a reservation.
    pub fn confirms(self) -> bool {
        let charge = self.distinct_charge(self.prompt.measured).unwrap_or(0);
        !(self.lacks_tokens() || self.quotas.iter().any(Quota::is_exhausted))
            && self.quotas.iter().filter_map(Quota::tokens_left).any(|left| left < charge)
    }

    /// Returns true if a 429 has left at most the prompt and a quarter more, which allows for the
    /// error of its size.
    pub fn lacks_tokens(self) -> bool {
        let mut left = self.quotas.iter().filter_map(Quota::tokens_left);
        left.any(|left| 4 * left <= 5 * self.prompt.measured)
    }

    /// Returns the charge with a reservation, unless headers cannot tell it from `input`.
    fn distinct_charge(self, input: u64) -> Option<u64> {
        let reserved = self.rule.output(Prompt { measured: input, ..self.prompt });
        (reserved > DATA.estimate.initial_output.max(input / PROMPT_PARTS))
            .then_some(input + reserved)
    }

    fn spent(self) -> impl Iterator<Item = u64> {
        self.quotas.iter().filter_map(Quota::tokens_spent)
    }
}
