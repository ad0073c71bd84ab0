//! The in-process limiter of `--on-unavailable local=FRACTION`.
//!
//! Every rate is treated as a sliding window, which is stricter. The settings of lanes do not
//! apply.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use ratequeue_api::lease::Load;

use crate::provider::limits::{Limit, Limits};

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

/// The charge of one request.
#[derive(Debug, PartialEq, Eq)]
pub struct Grant {
    limits: Limits,
    load: Load,
    at: Instant,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Decision {
    Granted(Grant),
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
            wait = wait.max(if limit.is_rate() {
                self.rates.entry(name.clone()).or_default().wait(used_max, now)
            } else {
                self.held.get(name).filter(|held| **held > used_max).map(|_| CONCURRENCY_POLL)
            });
        }
        if let Some(wait) = wait {
            return Decision::Wait(wait);
        }

        for (name, limit) in limits {
            if limit.is_rate() {
                self.rates.entry(name.clone()).or_default().charge(cost(limit, load), limit, now);
            } else {
                *self.held.entry(name.clone()).or_default() += cost(limit, load);
            }
        }
        Decision::Granted(Grant { limits: limits.clone(), load: load.clone(), at: now })
    }

    /// Frees a grant's slots, and corrects its other charges to the usage, if that is known.
    pub fn release(&mut self, grant: &Grant, used: Option<&Load>, now: Instant) {
        for (name, limit) in &grant.limits {
            let charged = cost(limit, &grant.load);
            if !limit.is_rate() {
                self.held.entry(name.clone()).and_modify(|held| *held -= charged);
            } else if let (Some(window), Some(used)) = (self.rates.get_mut(name), used) {
                let used = cost(limit, used);
                window.charge(used.saturating_sub(charged).min(limit.quota), limit, now);
                window.refund((leaves_at(limit, grant.at), charged), charged.saturating_sub(used));
            }
        }
    }
}

fn leaves_at(limit: &Limit, charged_at: Instant) -> Instant {
    charged_at + Duration::from_millis(limit.window_ms())
}

impl Window {
    fn charge(&mut self, amount: u64, limit: &Limit, now: Instant) {
        if amount > 0 {
            self.used += amount;
            self.charges.push_back((leaves_at(limit, now), amount));
        }
    }

    /// Lowers a charge, unless it has left the window.
    fn refund(&mut self, charge: (Instant, u64), amount: u64) {
        if let Some((_, charged)) = self.charges.iter_mut().rfind(|each| **each == charge) {
            *charged -= amount;
            self.used -= amount;
        }
    }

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
        let Decision::Granted(grant) = acquire(&mut limiter, 30, 0) else { panic!("it fits") };
        assert_eq!(acquire(&mut limiter, 1, 0), Decision::Wait(CONCURRENCY_POLL));
        limiter.release(&grant, None, start);
        assert_eq!(acquire(&mut limiter, 21, 100), Decision::Wait(ms(800)));
        assert!(matches!(acquire(&mut limiter, 50, 900), Decision::Granted(_)));
    }

    #[test]
    fn corrects_a_charge_to_the_usage() {
        let limits = r#"{"t": {"kind": "rate", "cost": "load", "quota": 100, "window_ms": 900}}"#;
        let (limits, now) = (serde_json::from_str(limits).unwrap(), Instant::now());
        for used in [10, 80] {
            let mut limiter = LocalLimiter::default();
            let Decision::Granted(grant) = limiter.acquire(&limits, 1.0, &Load::One(50), now)
            else {
                panic!("it fits")
            };
            limiter.release(&grant, Some(&Load::One(used)), now);
            let mut acquire = |load| limiter.acquire(&limits, 1.0, &Load::One(load), now);
            assert_eq!(acquire(101 - used), Decision::Wait(Duration::from_millis(900)));
            assert!(matches!(acquire(100 - used), Decision::Granted(_)));
        }
    }
}
