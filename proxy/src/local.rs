//! The in-process limiter of `--on-unavailable local=FRACTION`.
//!
//! A rate admits at most its share of the quota in any window. A token bucket also keeps its share of
//! `burst`. The settings of lanes do not apply. `sdk/conformance/README.md` has the rules.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use ratequeue_api::lease::Load;

use crate::provider::limits::{Limit, Limits};

const CONCURRENCY_POLL: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub struct LocalLimiter {
    rates: BTreeMap<String, Window>,
    buckets: BTreeMap<String, Bucket>,
    held: BTreeMap<String, u64>,
}

#[derive(Debug, Default)]
struct Window {
    used: u64,
    /// Charges with the time at which they leave the window.
    charges: VecDeque<(Instant, u64)>,
}

/// The pacing of a token bucket, represented by the time that its charges need to drain.
#[derive(Debug)]
struct Bucket {
    drained_at: Instant,
}

/// This process's share of a token bucket.
#[derive(Debug, Clone, Copy)]
struct Pace {
    burst: u64,
    quota: u64,
    window_ms: u64,
}

/// The charge of one request.
#[derive(Debug, PartialEq)]
pub struct Grant {
    limits: Limits,
    share: f64,
    load: Load,
    at: Instant,
}

#[derive(Debug, PartialEq)]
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
            let (cost, quota) = (cost(limit, load), share_of(limit.quota, share));
            if !fits(limit, share, load) {
                return Decision::Never;
            }
            let used_max = quota - cost;
            wait = wait.max(if limit.is_rate() {
                self.rates.entry(name.clone()).or_default().wait(used_max, now)
            } else {
                self.held.get(name).filter(|held| **held > used_max).map(|_| CONCURRENCY_POLL)
            });
            if let Some((bucket, pace)) = self.buckets.get(name).zip(Pace::of(limit, share)) {
                wait = wait.max(bucket.wait(cost, pace, now));
            }
        }
        if let Some(wait) = wait {
            return Decision::Wait(wait);
        }

        for (name, limit) in limits {
            if limit.is_rate() {
                self.charge_rate(name, limit, share, cost(limit, load), now);
            } else {
                *self.held.entry(name.clone()).or_default() += cost(limit, load);
            }
        }
        Decision::Granted(Grant { limits: limits.clone(), share, load: load.clone(), at: now })
    }

    /// Frees a grant's slots, and corrects its other charges to the usage, if that is known. Unused
    /// units return to a window, but not to a bucket.
    pub fn release(&mut self, grant: &Grant, used: Option<&Load>, now: Instant) {
        for (name, limit) in &grant.limits {
            let charged = cost(limit, &grant.load);
            if !limit.is_rate() {
                self.held.entry(name.clone()).and_modify(|held| *held -= charged);
            } else if let Some(used) = used.filter(|_| limit.true_up != "none") {
                let used = cost(limit, used);
                self.charge_rate(name, limit, grant.share, used.saturating_sub(charged), now);
                if let Some(window) = self.rates.get_mut(name)
                    && limit.true_up != "debit_only"
                {
                    let unused = charged.saturating_sub(used);
                    window.refund((leaves_at(limit, grant.at), charged), unused);
                }
            }
        }
    }

    fn charge_rate(&mut self, name: &str, limit: &Limit, share: f64, amount: u64, now: Instant) {
        self.rates.entry(name.to_owned()).or_default().charge(amount.min(limit.quota), limit, now);
        if let Some(pace) = Pace::of(limit, share) {
            let bucket = self.buckets.entry(name.to_owned()).or_insert(Bucket { drained_at: now });
            bucket.charge(amount, pace, now);
        }
    }
}

/// Returns false if a load exceeds the share of a limit.
pub fn fits(limit: &Limit, share: f64, load: &Load) -> bool {
    // A load that the server would grant is not too large merely because the burst is shared.
    cost(limit, load) <= share_of(limit.quota, share).min(limit.capacity())
}

#[expect(clippy::cast_possible_truncation, reason = "a share of an integer")]
fn share_of(units: u64, share: f64) -> u64 {
    // The epsilon makes 1/49 of 49 equal 1.
    (units as f64 * share + 1e-9) as u64
}

impl Pace {
    fn of(limit: &Limit, share: f64) -> Option<Self> {
        let quota = share_of(limit.quota, share);
        // The window holds back a larger burst, such as that of an open quota.
        let burst = share_of(limit.bucket_burst()?, share).min(quota).max(1);
        (quota > 0).then(|| Self { burst, quota, window_ms: limit.window_ms() })
    }

    /// Returns the time in which units drain, rounded down.
    fn time(self, units: u64) -> Duration {
        let nanos = u128::from(units) * u128::from(self.window_ms) * 1_000_000;
        Duration::from_nanos(u64::try_from(nanos / u128::from(self.quota)).unwrap_or(u64::MAX))
    }
}

impl Bucket {
    /// A cost above the burst needs a full bucket, and leaves it in debt.
    fn wait(&self, cost: u64, pace: Pace, now: Instant) -> Option<Duration> {
        let backlog = self.drained_at.saturating_duration_since(now);
        let wait = backlog.saturating_sub(pace.time(pace.burst.saturating_sub(cost)));
        (cost > 0 && !wait.is_zero()).then_some(wait)
    }

    fn charge(&mut self, amount: u64, pace: Pace, now: Instant) {
        let backlog = self.drained_at.saturating_duration_since(now) + pace.time(amount);
        self.drained_at = now + backlog.min(pace.time(pace.burst + pace.quota));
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
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn decisions_match_the_shared_cases() {
        let file: Value =
            serde_json::from_str(include_str!("../../sdk/conformance/local.json")).unwrap();
        let cases = file["cases"].as_array().unwrap();
        assert!(!cases.is_empty());
        for case in cases {
            let mut limits: Limits = from_value(case["limits"].clone()).unwrap();
            // The server fills in the default cost.
            for limit in limits.values_mut().filter(|limit| limit.cost.is_empty()) {
                limit.cost = if limit.is_rate() { "load" } else { "one" }.to_owned();
            }
            let (mut limiter, start) = (LocalLimiter::default(), Instant::now());
            let share = case["fraction"].as_f64().unwrap();
            for step in case["steps"].as_array().unwrap() {
                let now = start + Duration::from_millis(step["at_ms"].as_u64().unwrap());
                let load = from_value(step["load"].clone()).unwrap();
                let used: Option<Load> = from_value(step["used"].clone()).unwrap();
                for _ in 0..step["times"].as_u64().unwrap_or(1) {
                    let seen = match limiter.acquire(&limits, share, &load, now) {
                        Decision::Granted(grant) => {
                            used.iter().for_each(|used| limiter.release(&grant, Some(used), now));
                            json!(["granted", null])
                        }
                        Decision::Wait(wait) => {
                            json!(["wait", step.get("wait_ms").map(|_| wait.as_millis())])
                        }
                        Decision::Never => json!(["never", null]),
                    };
                    let expected = json!([step["expect"], step["wait_ms"]]);
                    assert_eq!(seen, expected, "{}: {step}", case["name"]);
                }
            }
        }
    }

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
