//! Lowers an estimate to what a resource can ever grant, so that the provider decides whether a
//! request is too large.

use super::json::COUNT_MAX;
use super::limits::Limits;
use super::request::Tokens;

/// The largest input, output and sum of both.
#[derive(Debug, Clone, Copy)]
pub struct Caps {
    input: u64,
    output: u64,
    sum: u64,
}

impl Default for Caps {
    fn default() -> Self {
        Self { input: COUNT_MAX, output: COUNT_MAX, sum: COUNT_MAX }
    }
}

impl Caps {
    /// Adds the capacity of every limit that counts tokens.
    pub fn with_limits(mut self, limits: &Limits) -> Self {
        for limit in limits.values() {
            let cap = match limit.cost.as_str() {
                "input" | "input_tokens" => &mut self.input,
                "output" | "output_tokens" => &mut self.output,
                "load" => &mut self.sum,
                _ => continue,
            };
            *cap = limit.capacity().min(*cap);
        }
        self
    }

    /// Adds the capacity that the server named when it rejected the cost of `load` as too large.
    pub fn with_rejection(self, (cost, capacity): (u64, u64), load: Tokens) -> Self {
        let capacity = capacity.min(COUNT_MAX);
        match cost {
            _ if cost == load.input => Self { input: capacity, ..self },
            _ if cost == load.output => Self { output: capacity, ..self },
            _ if cost == load.input + load.output => Self { sum: capacity, ..self },
            _ => self,
        }
    }

    pub fn apply(self, load: Tokens) -> Tokens {
        let input = load.input.min(self.input).min(self.sum);
        Tokens { input, output: load.output.min(self.output).min(self.sum - input) }
    }
}
