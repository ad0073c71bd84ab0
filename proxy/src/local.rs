//! The in-process limiter of `--on-unavailable local=FRACTION`.
//!
//! Every rate is treated as a sliding window, which is stricter. Charges are not corrected, and the
//! settings of lanes do not apply.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use ratequeue_api::lease::Load;

use crate::provider::feedback::{Limit, Limits};

const CONCURRENCY_POLL: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub struct LocalLimiter {
    rates: BTreeMap<String, Window>,
    held: BTreeMap<String, u64>,
}

#[derive(Debug, Default)]
struct Window {
    used: u64,
    /// Charges with the time at which they leave the window.
    charges: VecDeque<(Instant, u64)>,
}

/// The units held of each concurrency limit.
pub type Slots = Vec<(String, u64)>;

#[derive(Debug, PartialEq, Eq)]
pub enum Decision {
    Granted(Slots),
    Wait(Duration),
    /// The load exceeds this process's share of a limit.
    Never,
}

impl LocalLimiter {
    /// Charges all limits or none.
    pub fn acquire(&mut self, limits: &Limits, share: f64, load: &Load, now: Instant) -> Decision {
        let mut wait = None;
        for (name, limit) in limits {
            // The epsilon makes 1/49 of 49 equal 1.
            #[expect(clippy::cast_possible_truncation, reason = "a share of an integer")]
            let quota = (limit.quota as f64 * share + 1e-9) as u64;
            let Some(used_max) = quota.checked_sub(cost(limit, load)) else {
                return Decision::Never;
            };
            wait = wait.max(if limit.kind == "rate" {
                self.rates.entry(name.clone()).or_default().wait(used_max, now)
            } else {
                self.held.get(name).filter(|held| **held > used_max).map(|_| CONCURRENCY_POLL)
            });
        }
        if let Some(wait) = wait {
            return Decision::Wait(wait);
        }

        let mut slots = Slots::new();
        for (name, limit) in limits {
            let amount = cost(limit, load);
            if limit.kind != "rate" {
                *self.held.entry(name.clone()).or_default() += amount;
                slots.push((name.clone(), amount));
            } else if let Some(window) = self.rates.get_mut(name).filter(|_| amount > 0) {
                window.used += amount;
                window.charges.push_back((now + Duration::from_millis(limit.window_ms()), amount));
            }
        }
        Decision::Granted(slots)
    }

    pub fn release(&mut self, slots: Slots) {
        for (name, amount) in slots {
            self.held.entry(name).and_modify(|held| *held -= amount);
        }
    }
}

impl Window {
    fn wait(&mut self, used_max: u64, now: Instant) -> Option<Duration> {
        while let Some(&(until, amount)) = self.charges.front() {
            if until > now {
                return (self.used > used_max).then(|| until - now);
            }
            self.used -= amount;
            self.charges.pop_front();
        }
        None
    }
}

fn cost(limit: &Limit, load: &Load) -> u64 {
    match (limit.cost.as_str(), load) {
        ("one", _) => 1,
        ("load", Load::One(amount)) => *amount,
        ("load", Load::Map(amounts)) => amounts.values().sum(),
        (_, Load::One(_)) => 0,
        (name, Load::Map(amounts)) => {
            amounts.get(name.trim_end_matches("_tokens")).copied().unwrap_or(0)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enforces_a_share_of_rates_and_slots() {
        let limits = serde_json::from_str(
            r#"{"tokens": {"kind": "rate", "cost": "input_tokens", "quota": 100, "window_ms": 900},
                "slots": {"kind": "concurrency", "cost": "one", "quota": 2}}"#,
        )
        .unwrap();
        let (mut limiter, start) = (LocalLimiter::default(), Instant::now());
        let ms = Duration::from_millis;
        let acquire = |limiter: &mut LocalLimiter, input, at| {
            let load = Load::Map([("input".to_owned(), input)].into());
            limiter.acquire(&limits, 0.5, &load, start + ms(at))
        };

        assert_eq!(acquire(&mut limiter, 51, 0), Decision::Never);
        let Decision::Granted(slots) = acquire(&mut limiter, 30, 0) else { panic!("it fits") };
        assert_eq!(acquire(&mut limiter, 1, 0), Decision::Wait(CONCURRENCY_POLL));
        limiter.release(slots);
        assert_eq!(acquire(&mut limiter, 21, 100), Decision::Wait(ms(800)));
        assert!(matches!(acquire(&mut limiter, 50, 900), Decision::Granted(_)));
    }
}
