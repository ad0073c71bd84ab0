//! Converts between dates and the limiter's days, which count from 1970-01-01.

use time::{Date, Month, OffsetDateTime};

use crate::http::problem::Failure;

const EPOCH: i32 = OffsetDateTime::UNIX_EPOCH.date().to_julian_day();

/// Parses `YYYY-MM-DD`.
pub fn parse(text: &str) -> Option<Date> {
    let mut parts = text.split('-');
    let (year, month, day) = (parts.next()?, parts.next()?, parts.next()?);
    let month = Month::try_from(month.parse::<u8>().ok()?).ok()?;
    let date = Date::from_calendar_date(year.parse().ok()?, month, day.parse().ok()?).ok()?;
    (date.to_string() == text).then_some(date)
}

/// Formats a day as `YYYY-MM-DD`.
pub fn format(day: i32) -> String {
    Date::from_julian_day(day.saturating_add(EPOCH)).unwrap_or(Date::MAX).to_string()
}

/// Returns the first and the last day of a query. An omitted bound is that of the current month, or
/// of the other bound's month if the range would then be empty.
pub fn range(from: Option<&str>, to: Option<&str>, today: Date) -> Result<(i32, i32), Failure> {
    let (from, to) = bounds(from, to)?;
    let (first, _) = month_of(to.map_or(today, |to| to.min(today)));
    let (_, last) = month_of(from.map_or(today, |from| from.max(today)));
    Ok((from.map_or(first, day_of), to.map_or(last, day_of)))
}

/// Like [`range`], where an omitted bound excludes no day.
pub fn open_range(from: Option<&str>, to: Option<&str>) -> Result<(i32, i32), Failure> {
    let (from, to) = bounds(from, to)?;
    Ok((day_of(from.unwrap_or(Date::MIN)), day_of(to.unwrap_or(Date::MAX))))
}

fn bounds(from: Option<&str>, to: Option<&str>) -> Result<(Option<Date>, Option<Date>), Failure> {
    let date = |field: &str, text: Option<&str>| {
        let bad = || Failure::bad_request(format!("{field} must be a valid date, as YYYY-MM-DD."));
        text.map(|text| parse(text).ok_or_else(bad)).transpose()
    };
    let (from, to) = (date("from", from)?, date("to", to)?);
    if let Some((from, to)) = from.zip(to).filter(|(from, to)| from > to) {
        return Err(Failure::bad_request(format!("from ({from}) must not be after to ({to}).")));
    }
    Ok((from, to))
}

fn day_of(date: Date) -> i32 {
    date.to_julian_day() - EPOCH
}

/// Returns the first and the last day of a date's month.
fn month_of(date: Date) -> (i32, i32) {
    let before = day_of(date) - i32::from(date.day());
    (before + 1, before + i32::from(date.month().length(date.year())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limiter_has_the_same_months() {
        for day in -1_000..160_000 {
            let date = Date::from_julian_day(day + EPOCH).unwrap();
            assert_eq!(ratequeue_limiter::month_of(day), month_of(date), "{date}");
        }
    }

    #[test]
    fn omitted_bounds_come_from_the_month() {
        for (from, to, expected) in [
            (None, None, ["2028-02-01", "2028-02-29"]),
            (Some("2027-11-05"), None, ["2027-11-05", "2028-02-29"]),
            (Some("2028-04-05"), None, ["2028-04-05", "2028-04-30"]),
            (None, Some("2028-03-02"), ["2028-02-01", "2028-03-02"]),
            (None, Some("2027-12-20"), ["2027-12-01", "2027-12-20"]),
            (Some("0001-01-01"), Some("9999-12-31"), ["0001-01-01", "9999-12-31"]),
        ] {
            let (first, last) = range(from, to, parse("2028-02-10").unwrap()).unwrap();
            assert_eq!([first, last].map(format), expected);
        }
        assert_eq!(format(0), "1970-01-01");
    }
}
