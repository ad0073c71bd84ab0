//! Sentences that describe a limit, and why the first waiter is not granted.

use std::collections::BTreeMap;

use ratequeue_api::view::LimitView;
use ratequeue_api::watch::{QueueHead, ResourceStats};
use ratequeue_input::money;

use super::format::{count, duration};
use crate::cli::DEFAULT_LANE;
use crate::cli::names::text_of;
use crate::cli::output::{NONE, printable};
use crate::cli::resource::{describe_blocks, describe_pause, pace};
use crate::http::money::is_money;

type Limits = BTreeMap<String, LimitView>;

/// Precedes the name of a limit where a lane's ceiling in it is meant.
const CEILING: &str = "lane:";

/// Describes a limit: `90,000 per minute, burst 30,000`, `20 concurrent`, `open, per day`.
pub fn rule(name: &str, limit: &LimitView, is_open: bool) -> String {
    let count = if is_money(name, limit.cost.as_deref()) { money::show } else { count };
    let window = match (limit.window_ms, &limit.period) {
        (None, None) => return format!("{} concurrent", count(limit.quota)),
        (None, Some(period)) => format!("calendar {}", printable(period)),
        (Some(1_000), _) => "second".to_owned(),
        (Some(60_000), _) => "minute".to_owned(),
        (Some(3_600_000), _) => "hour".to_owned(),
        (Some(86_400_000), _) => "day".to_owned(),
        (Some(ms), _) => duration(ms),
    };
    if is_open {
        return format!("{}, per {window}", pace::OPEN);
    }
    let is_bucket = limit.algorithm.as_deref() == Some("token_bucket");
    let burst = is_bucket.then(|| format!(", burst {}", count(limit.burst.unwrap_or(limit.quota))));
    format!("{} per {window}{}", count(limit.quota), burst.unwrap_or_default())
}

/// Explains what blocks the resource now, and mentions paces, reservations and recent provider 429s.
pub fn blockers(stats: &ResourceStats, limits: &Limits) -> Vec<String> {
    let mut sentences = match (&stats.paused, &stats.head) {
        (Some(pause), _) => vec![format!("Paused {}", describe_pause(pause))],
        (None, None) => vec![idle(stats)],
        (None, Some(head)) => full_limits(head, stats, limits),
    };
    if stats.head_deferred && stats.paused.is_none() {
        sentences.push("The next grant is a late one that waits to be charged again".to_owned());
    }
    sentences.extend(pace::notes(&stats.limits).into_iter().map(|(label, text)| {
        let (first, rest) = label.split_at(1);
        format!("{}{rest}: {text}", first.to_uppercase())
    }));
    sentences.extend(describe_blocks(stats).map(|blocks| format!("Fast grants: {blocks}")));
    let throttled = stats.recent.throttled;
    if throttled > 0 {
        sentences.push(format!("Provider 429s in the last 10 s: {}", count(throttled)));
    }
    sentences
}

/// Names the main cause of a listed lease's wait: a pause, a ceiling, a deferred lease, reserves,
/// the limits, or else its turn.
pub fn waits_for(blocked_by: &[String]) -> String {
    let named = |prefix| -> Vec<&str> {
        blocked_by.iter().filter_map(|cause| cause.strip_prefix(prefix)).collect()
    };
    let ceilings = named(CEILING);
    match blocked_by {
        [] => NONE.to_owned(),
        _ if !named("pause:").is_empty() => "the pause".to_owned(),
        _ if !ceilings.is_empty() => printable(&format!("max {}", ceilings.join(", "))),
        _ if !named("queue:deferred").is_empty() => "a late grant".to_owned(),
        _ if !named("queue:reserved").is_empty() => "other lanes' reserves".to_owned(),
        [only] if only == "queue" => "its turn".to_owned(),
        limits => printable(&limits.join(", ")),
    }
}

/// Explains that the lane of the first waiter has reached its ceiling in a limit.
fn full_ceiling(limit: &str, stats: &ResourceStats) -> String {
    let lane = stats.head_lane.as_deref().unwrap_or(DEFAULT_LANE);
    let Some(max) = stats.lane_limits.get(lane).and_then(|limits| limits.max.get(limit)) else {
        return printable(&format!("The next waiter's lane is at its max of {limit}"));
    };
    let (lane, used, capacity) = (text_of(lane), count(max.used), count(max.capacity));
    printable(&format!("Lane {lane} is at its max of {limit}: {used} of {capacity} used"))
}

/// Returns a sentence for each limit that blocks the first waiter. The last says when that ends.
fn full_limits(head: &QueueHead, stats: &ResourceStats, limits: &Limits) -> Vec<String> {
    let is_concurrency =
        |name: &String| limits.get(name).is_some_and(|limit| limit.kind == "concurrency");
    let needs = |name: &String| head.needs.get(name).copied().unwrap_or_default();
    let sentence = |name: &String| {
        if let Some(limit) = name.strip_prefix(CEILING) {
            return full_ceiling(limit, stats);
        }
        let usage = stats.limits.get(name).filter(|usage| !pace::is_unknown(usage));
        let Some(usage) = usage else { return format!("{name} is full") };
        let verb = if is_concurrency(name) { "held" } else { "used" };
        let needed =
            (needs(name) > 1).then(|| format!(", next waiter needs {}", count(needs(name))));
        let (used, capacity) = (count(usage.used), count(usage.capacity));
        let reserved =
            (usage.reserved > 0).then(|| format!(", {} reserved", count(usage.reserved)));
        let details = reserved.unwrap_or_default() + &needed.unwrap_or_default();
        let has_reserves = stats.lane_limits.values().any(|it| it.reserve.contains_key(name));
        if has_reserves && usage.remaining >= needs(name).max(1) {
            return format!(
                "Other lanes reserve the rest of {name}: {used} of {capacity} {verb}{details}"
            );
        }
        // The headroom and the even spacing of grants can keep a part of the window unavailable.
        if usage.remaining
            < usage.capacity.saturating_sub(usage.used).saturating_sub(usage.reserved)
        {
            let free = count(usage.remaining);
            return format!(
                "{name} is at its pace: {used} of {capacity} {verb}, {free} free now{details}"
            );
        }
        let burst = if usage.capacity < usage.quota_use().1 { "The burst of " } else { "" };
        format!("{burst}{name} is full: {used} of {capacity} {verb}{details}")
    };

    let mut sentences: Vec<String> = head.violated.iter().map(sentence).collect();
    let Some(last) = sentences.last_mut() else {
        return vec!["Not blocked: the next waiter is about to be granted".to_owned()];
    };
    // A calendar window waits for its reset, and not for a release.
    let reset_ms =
        |name: &String| stats.resets_in_ms.get(name.strip_prefix(CEILING).unwrap_or(name));
    if let Some(ms) = head.violated.iter().filter_map(reset_ms).max() {
        last.push_str(&format!("; resets in {}", duration(*ms)));
    } else if head.fits_at_release || head.violated.iter().any(is_concurrency) {
        last.push_str(match head.violated.as_slice() {
            [one] if needs(one) <= 1 => "; next grant on the next release",
            [_] => "; next grant once enough is released",
            _ => "; next grant once enough is released and the rates allow it",
        });
    } else if let Some(ms) = head.fits_in_ms {
        last.push_str(&format!("; next grant in {}", duration(ms)));
    }
    sentences
}

/// Describes a resource with an empty queue.
fn idle(stats: &ResourceStats) -> String {
    let full = stats.limits.iter().filter(|(_, usage)| {
        usage.remaining == 0 && usage.reserved == 0 || usage.used >= usage.capacity
    });
    let full: Vec<&str> = full.map(|(name, _)| name.as_str()).collect();
    match full.as_slice() {
        [] => "Not blocked: the next acquire is granted immediately".to_owned(),
        [one] => format!("{one} is full: the next acquire will wait"),
        [first @ .., last] => {
            format!("{} and {last} are full: the next acquire will wait", first.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn limits() -> Limits {
        serde_json::from_value(json!({
            "tpm": {"kind": "rate", "quota": 90_000, "window_ms": 60_000},
            "rpm": {"kind": "rate", "quota": 500, "window_ms": 60_000, "cost": "one"},
            "slots": {"kind": "concurrency", "quota": 20}
        }))
        .unwrap()
    }

    fn stats(head: Value, used: [(&str, u64); 3]) -> ResourceStats {
        let limits = limits();
        let now = used.iter().map(|(name, used)| {
            let quota = limits.get(*name).unwrap().quota;
            let now = json!({"quota": quota, "capacity": quota, "used": used,
                "remaining": quota.saturating_sub(*used), "utilization": 0.5});
            ((*name).to_owned(), now)
        });
        let now: serde_json::Map<String, Value> = now.collect();
        serde_json::from_value(json!({
            "queue_depth": 1, "queue_load": 0, "oldest_wait_ms": 0, "held": 0, "limits": now,
            "head": head, "wait_ms": null,
            "throughput": {"granted_per_s": 0.0, "released_per_s": 0.0, "rejected_per_s": 0.0}
        }))
        .unwrap()
    }

    /// Returns the explanation for a head of the queue that the `violated` limits block.
    fn said(violated: &[&str], fits_in_ms: Option<u64>, used: [(&str, u64); 3]) -> Vec<String> {
        let head = json!({
            "id": "eu.1", "load": 2000, "priority": 5, "waited_ms": 900, "violated": violated,
            "needs": {"tpm": 2000, "rpm": 1, "slots": 1}, "fits_in_ms": fits_in_ms,
            "fits_at_release": fits_in_ms.is_none()
        });
        blockers(&stats(head, used), &limits())
    }

    #[test]
    fn names_a_full_limit_and_the_time_of_the_next_grant() {
        assert_eq!(
            said(&["tpm"], Some(4_100), [("tpm", 89_400), ("rpm", 3), ("slots", 3)]),
            ["tpm is full: 89,400 of 90,000 used, next waiter needs 2,000; next grant in 4.1 s"]
        );
        assert_eq!(
            said(&["slots"], None, [("tpm", 0), ("rpm", 0), ("slots", 20)]),
            ["slots is full: 20 of 20 held; next grant on the next release"]
        );
        assert_eq!(
            said(&["rpm", "slots"], None, [("tpm", 0), ("rpm", 500), ("slots", 20)]),
            [
                "rpm is full: 500 of 500 used",
                "slots is full: 20 of 20 held; next grant once enough is released and the rates allow it"
            ]
        );
    }

    #[test]
    fn reserved_units_explain_a_limit_that_is_not_used_up() {
        let head = json!({
            "id": "eu.1", "load": 1, "priority": 5, "waited_ms": 0, "violated": ["slots"],
            "needs": {"slots": 1}, "fits_in_ms": null, "fits_at_release": true
        });
        let mut stats = stats(head, [("tpm", 0), ("rpm", 0), ("slots", 15)]);
        (stats.blocks, stats.limits.get_mut("slots").unwrap().reserved) = (2, 5);
        assert_eq!(
            blockers(&stats, &limits()),
            [
                "slots is full: 15 of 20 held, 5 reserved; next grant on the next release",
                "Fast grants: 2 blocks reserve rpm=0,slots=5,tpm=0"
            ]
        );
    }

    #[test]
    fn a_pace_explains_a_limit_that_is_not_used_up() {
        let head = json!({
            "id": "eu.1", "load": 1, "priority": 5, "waited_ms": 0, "violated": ["rpm"],
            "needs": {"rpm": 1}, "fits_in_ms": 120, "fits_at_release": false
        });
        let mut stats = stats(head, [("tpm", 0), ("rpm", 200), ("slots", 0)]);
        stats.limits.get_mut("rpm").unwrap().remaining = 0;
        assert_eq!(
            blockers(&stats, &limits()),
            ["rpm is at its pace: 200 of 500 used, 0 free now; next grant in 120 ms"]
        );
        stats.head = None;
        assert_eq!(blockers(&stats, &limits()), ["rpm is full: the next acquire will wait"]);
    }

    #[test]
    fn the_reserve_of_another_lane_explains_a_limit_that_has_space() {
        let head = json!({
            "id": "eu.1", "load": 10, "priority": 5, "waited_ms": 0, "violated": ["tpm"],
            "needs": {"tpm": 10}, "fits_in_ms": 120, "fits_at_release": false
        });
        let mut stats = stats(head, [("tpm", 50_000), ("rpm", 0), ("slots", 0)]);
        let reserve = json!({"quota": 40_000, "capacity": 40_000, "used": 0, "remaining": 40_000});
        let lanes = json!({"chat": {"max": {}, "reserve": {"tpm": reserve}}});
        stats.lane_limits = serde_json::from_value(lanes).unwrap();
        let expected = "Other lanes reserve the rest of tpm: 50,000 of 90,000 used, next waiter \
            needs 10; next grant in 120 ms";
        assert_eq!(blockers(&stats, &limits()), [expected]);
    }

    #[test]
    fn explains_a_resource_that_is_not_blocked() {
        let free = [("tpm", 0), ("rpm", 0), ("slots", 0)];
        assert_eq!(
            said(&[], Some(0), free),
            ["Not blocked: the next waiter is about to be granted"]
        );
        let idle = |used| blockers(&stats(Value::Null, used), &limits());
        assert_eq!(idle(free), ["Not blocked: the next acquire is granted immediately"]);
        assert_eq!(
            idle([("tpm", 0), ("rpm", 500), ("slots", 20)]),
            ["rpm and slots are full: the next acquire will wait"]
        );
    }

    #[test]
    fn describes_limits_in_plain_words() {
        let bucket = json!({"kind": "rate", "algorithm": "token_bucket", "quota": 25,
            "window_ms": 10_000, "burst": 100});
        let bucket: LimitView = serde_json::from_value(bucket).unwrap();
        let said: Vec<String> =
            limits().values().chain([&bucket]).map(|limit| rule("a", limit, false)).collect();
        assert_eq!(
            said,
            ["500 per minute", "20 concurrent", "90,000 per minute", "25 per 10 s, burst 100"]
        );
        assert_eq!(rule("a", &bucket, true), "open, per 10 s");
        let daily = json!({"kind": "rate", "quota": 1000, "period": "day"});
        assert_eq!(
            rule("a", &serde_json::from_value(daily).unwrap(), false),
            "1,000 per calendar day"
        );

        let spend = json!({"kind": "rate", "quota": 5000, "period": "day", "cost": "spend"});
        let spend = serde_json::from_value(spend).unwrap();
        assert_eq!(rule("daily", &spend, false), "5,000 per calendar day");
        assert_eq!(rule("spend_per_day", &spend, false), "0.005 per calendar day");
    }
}
