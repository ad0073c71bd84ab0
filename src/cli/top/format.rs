//! Formatting of numbers, durations and bars.

/// Suffixes for large counts, largest first.
const UNITS: [(u64, &str); 4] =
    [(1_000_000_000_000, "T"), (1_000_000_000, "B"), (1_000_000, "M"), (1_000, "K")];
/// Counts from here on are abbreviated.
const COMPACT_FROM: u64 = 100_000;

/// Formats a count with separators: `12,400`.
pub fn count(n: u64) -> String {
    let digits = n.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a count in about six characters: `12,400`, `1.2M`.
pub fn compact(n: u64) -> String {
    let unit = UNITS.into_iter().find(|(size, _)| n >= COMPACT_FROM && n >= *size);
    let Some((size, unit)) = unit else { return count(n) };
    let tenths = n / (size / 10);
    if tenths >= 100 {
        format!("{}{unit}", tenths / 10)
    } else {
        format!("{}.{}{unit}", tenths / 10, tenths % 10)
    }
}

/// Formats a rate given in tenths per second: `3.1/s`, `512/s`.
pub fn rate(tenths: u32) -> String {
    match tenths {
        0 => "0/s".to_owned(),
        1..100 => format!("{}.{}/s", tenths / 10, tenths % 10),
        _ => compact(u64::from(tenths).saturating_add(5) / 10) + "/s",
    }
}

/// Formats a ratio as a percentage, never rounding to 0 % or up to 100 %.
pub fn percent(ratio: f64) -> String {
    let value = ratio * 100.0;
    if value > 99.0 && value < 100.0 {
        "99%".to_owned()
    } else if value > 0.0 && value < 1.0 {
        "<1%".to_owned()
    } else {
        format!("{value:.0}%")
    }
}

/// Formats a duration: `340 ms`, `4.1 s`, `2 min 5 s`, `3 h 20 min`.
pub fn duration(ms: u64) -> String {
    const UNITS: [(u64, &str); 4] = [(86_400, "d"), (3_600, "h"), (60, "min"), (1, "s")];
    if ms < 1_000 {
        return format!("{ms} ms");
    }
    let tenths = ms.saturating_add(50) / 100;
    if tenths < 100 {
        let rest =
            if tenths.is_multiple_of(10) { String::new() } else { format!(".{}", tenths % 10) };
        return format!("{}{rest} s", tenths / 10);
    }

    let seconds = ms.saturating_add(500) / 1_000;
    let mut parts = UNITS.into_iter().skip_while(|(size, _)| seconds < *size);
    let Some((size, unit)) = parts.next() else { return "0 s".to_owned() };
    let whole = format!("{} {unit}", seconds / size);
    match parts.next() {
        Some((lower, name)) if seconds % size >= lower => {
            format!("{whole} {} {name}", seconds % size / lower)
        }
        Some(_) | None => whole,
    }
}

/// Returns a usage bar, which is completely full or empty only when the limit is.
pub fn bar(used: u64, capacity: u64, columns: usize) -> String {
    let all = u64::try_from(columns).unwrap_or_default();
    let filled = match used {
        0 => 0,
        _ if used >= capacity => all,
        _ => {
            let part = u128::from(used) * u128::from(all) / u128::from(capacity.max(1));
            u64::try_from(part).unwrap_or_default().max(1)
        }
    };
    let filled = usize::try_from(filled).unwrap_or_default().min(columns);
    "█".repeat(filled) + &"░".repeat(columns - filled)
}

/// Reduces per-second values, which end at Unix time `end_s`, to the maximum of each of `columns`
/// buckets. Buckets are aligned to the clock, so that bars keep their shape as time passes.
pub fn buckets(seconds: &[Option<u32>], end_s: u64, columns: usize) -> Vec<Option<u64>> {
    let len = u64::try_from(seconds.len()).unwrap_or_default();
    let step = len.div_ceil(u64::try_from(columns.max(1)).unwrap_or(1)).max(1);
    let last = end_s.saturating_sub(1) / step;

    let mut bars: Vec<Option<u32>> = vec![None; columns];
    for (value, second) in seconds.iter().rev().zip((0..end_s).rev()) {
        let back = usize::try_from(last - second / step).unwrap_or(usize::MAX);
        if let Some(bar) = bars.iter_mut().rev().nth(back) {
            *bar = (*bar).max(*value);
        }
    }
    bars.into_iter().map(|bar| bar.map(u64::from)).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::indexing_slicing)]
    use super::*;

    #[test]
    fn counts_have_separators_and_large_ones_are_short() {
        assert_eq!([0, 999, 1_000, 1_234_567].map(count), ["0", "999", "1,000", "1,234,567"]);
        assert_eq!(
            [99_999, 100_000, 1_240_000, 12_400_000, 9_007_199_254_740_992].map(compact),
            ["99,999", "100K", "1.2M", "12M", "9007T"]
        );
        assert_eq!([0, 1, 99, 100, 5_124].map(rate), ["0/s", "0.1/s", "9.9/s", "10/s", "512/s"]);
    }

    #[test]
    fn nearly_full_is_not_full() {
        assert_eq!(
            [0.0, 0.001, 0.65, 0.999, 1.0, 1.25].map(percent),
            ["0%", "<1%", "65%", "99%", "100%", "125%"]
        );
        assert_eq!(
            [(0, 20), (1, 1_000), (999, 1_000), (20, 20), (30, 20)].map(|(n, of)| bar(n, of, 4)),
            ["░░░░", "█░░░", "███░", "████", "████"]
        );
    }

    #[test]
    fn durations_have_at_most_two_units() {
        let times = [0, 340, 4_100, 5_000, 9_970, 59_400, 60_000, 125_000, 12_000_000, 90_000_000];
        assert_eq!(
            times.map(duration),
            [
                "0 ms",
                "340 ms",
                "4.1 s",
                "5 s",
                "10 s",
                "59 s",
                "1 min",
                "2 min 5 s",
                "3 h 20 min",
                "1 d 1 h"
            ]
        );
    }

    #[test]
    fn bars_keep_their_seconds_while_time_passes() {
        let seconds: Vec<Option<u32>> = (0..20).map(Some).collect();
        // Five seconds per bucket. The last bucket starts at 100.
        assert_eq!(buckets(&seconds[..19], 102, 4), [6, 11, 16, 18].map(Some));
        assert_eq!(buckets(&seconds, 103, 4), [6, 11, 16, 19].map(Some));
        assert_eq!(buckets(&[None, Some(0), Some(0)], 3, 3), [None, Some(0), Some(0)]);
        assert_eq!(buckets(&[], 3, 2), [None, None]);
        // A clock that has just started.
        assert_eq!(buckets(&[Some(1), Some(1), Some(1)], 1, 3), [None, None, Some(1)]);
    }
}
