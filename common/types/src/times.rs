//! Points in time and lengths of time as people write and read them.
//!
//! | Written | A point in time |
//! |---|---|
//! | `2026-12-18T10:00:00.250Z`, `2026-12-18 10:00`, `2026-12-18`, `20261218100000` | that date; UTC unless it names an offset (`+01:00`) |
//! | `2026-12-18#10:00:00:250` | the same, as RocketMQ's tools write it |
//! | `2h`, `90m`, `1d12h`, `2 hours ago` | so long ago |
//! | `now` | now |
//! | `1766052000`, `1766052000000` | Unix time in seconds or milliseconds (or finer), told by its size |
//!
//! What we print is of the first form, so it can be given back to us as it stands.

use chrono::{DateTime, NaiveDate, NaiveDateTime};

use crate::clock::UnixMillis;

/// Seconds reach this number in the year 5138, milliseconds passed it in 1973.
const SECONDS_BELOW: u64 = 100_000_000_000;
const MILLIS_BELOW: u64 = SECONDS_BELOW * 1_000;
const MICROS_BELOW: u64 = MILLIS_BELOW * 1_000;

const DATES_WITH_TIME: [&str; 10] = [
    "%Y-%m-%dT%H:%M:%S%.f",
    "%Y-%m-%dT%H:%M",
    "%Y-%m-%d %H:%M:%S%.f",
    "%Y-%m-%d %H:%M",
    "%Y/%m/%d %H:%M:%S%.f",
    "%Y/%m/%d %H:%M",
    "%Y-%m-%d#%H:%M:%S:%3f",
    "%Y-%m-%d#%H:%M:%S",
    "%Y%m%dT%H%M%S",
    "%Y%m%d%H%M%S",
];
const DATES: [&str; 3] = ["%Y-%m-%d", "%Y/%m/%d", "%Y%m%d"];

const UNITS: [(&[&str], u64); 5] = [
    (&["ms", "msec", "msecs", "millisecond", "milliseconds"], 1),
    (&["s", "sec", "secs", "second", "seconds"], 1_000),
    (&["m", "min", "mins", "minute", "minutes"], 60_000),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600_000),
    (&["d", "day", "days"], 86_400_000),
];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    #[error(
        "invalid time \"{0}\": expected a UTC date (2026-12-18, 2026-12-18T10:00), an age (2h, 3d), now, or \
         Unix seconds or milliseconds"
    )]
    Moment(String),
    #[error("invalid duration \"{0}\": expected a number with a unit, such as 500ms, 30s, 15m, 2h or 7d")]
    Length(String),
    #[error(
        "ambiguous duration \"{0}\": M could mean minutes or months; write m for minutes, or days such as 180d"
    )]
    Months(String),
}

/// Reads a point in time.
pub fn moment(text: &str, now: UnixMillis) -> Result<UnixMillis, TimeError> {
    let refuse = || TimeError::Moment(crate::names::excerpt(text));
    let text = text.trim();
    if text.eq_ignore_ascii_case("now") {
        return Ok(now);
    }
    if let Some(date) = date(text) {
        return u64::try_from(date.timestamp_millis()).map(UnixMillis).map_err(|_| refuse());
    }
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        let number: u64 = text.parse().map_err(|_| refuse())?;
        return Ok(UnixMillis(match number {
            0..SECONDS_BELOW => number * 1_000,
            SECONDS_BELOW..MILLIS_BELOW => number,
            MILLIS_BELOW..MICROS_BELOW => number / 1_000,
            MICROS_BELOW.. => number / 1_000_000,
        }));
    }
    let ago = text.strip_suffix("ago").or_else(|| text.strip_prefix('-')).unwrap_or(text);
    length_ms(ago, None).map(|ms| UnixMillis(now.get().saturating_sub(ms))).map_err(|error| match error {
        TimeError::Months(_) => error,
        _ => refuse(),
    })
}

/// A date with or without a time of day and an offset from UTC.
fn date(text: &str) -> Option<DateTime<chrono::Utc>> {
    if let Ok(date) = DateTime::parse_from_rfc3339(text) {
        return Some(date.to_utc());
    }
    let in_utc = ["Z", "z", " UTC", " utc"].into_iter().find_map(|zone| text.strip_suffix(zone));
    let text = in_utc.unwrap_or(text);
    let with_time = DATES_WITH_TIME
        .iter()
        // A compact form is all digits, and so is a Unix time: the number of digits tells.
        .filter(|form| **form != "%Y%m%d%H%M%S" || text.len() == 14)
        .find_map(|form| NaiveDateTime::parse_from_str(text, form).ok());
    let of_day = || {
        DATES
            .iter()
            .filter(|form| **form != "%Y%m%d" || text.len() == 8)
            .find_map(|form| NaiveDate::parse_from_str(text, form).ok())
            .and_then(|date| date.and_hms_opt(0, 0, 0))
    };
    with_time.or_else(of_day).map(|date| date.and_utc())
}

/// Reads a length of time, in milliseconds. A number without a unit is in units of `plain_ms`, where
/// that is given.
pub fn length_ms(text: &str, plain_ms: Option<u64>) -> Result<u64, TimeError> {
    let refuse = || TimeError::Length(crate::names::excerpt(text));
    let compact: String = text.chars().filter(|c| !c.is_whitespace()).collect();
    if let (Ok(number), Some(plain_ms)) = (compact.parse::<u64>(), plain_ms) {
        return number.checked_mul(plain_ms).ok_or_else(refuse);
    }
    let (mut rest, mut total) = (compact.as_str(), None);
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit()).ok_or_else(refuse)?;
        let (number, behind) = rest.split_at(digits);
        let letters = behind.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(behind.len());
        let (unit, next) = behind.split_at(letters);
        // After days or hours, as in 1H30M, it can only mean minutes.
        if unit == "M" && total.is_none() {
            return Err(TimeError::Months(crate::names::excerpt(text)));
        }
        let unit = unit.to_ascii_lowercase();
        let ms = UNITS.iter().find(|(names, _)| names.contains(&unit.as_str())).map(|(_, ms)| *ms);
        let part = number.parse::<u64>().ok().zip(ms).and_then(|(number, ms)| number.checked_mul(ms));
        total = Some(part.and_then(|part| part.checked_add(total.unwrap_or(0))).ok_or_else(refuse)?);
        rest = next;
    }
    total.ok_or_else(refuse)
}

/// `2026-12-18T10:00:00.250Z`; the number itself where no calendar reaches it.
pub fn date_of(at: UnixMillis) -> String {
    let date = i64::try_from(at.get()).ok().and_then(DateTime::from_timestamp_millis);
    // Four digits of a year: beyond, a time is a mistake that a number shows better.
    match date.filter(|_| at.get() < 253_402_300_800_000) {
        Some(date) => format!("{:?}Z", date.naive_utc()),
        None => at.to_string(),
    }
}

/// The greatest unit that is exact: `72h`, `90s`, `1500ms`; whole days from three of them on.
pub fn length_of(ms: u64) -> String {
    for (unit, unit_ms, least) in
        [("d", 86_400_000, 3), ("h", 3_600_000, 1), ("m", 60_000, 1), ("s", 1_000, 1)]
    {
        if ms.is_multiple_of(unit_ms) && ms / unit_ms >= least {
            return format!("{}{unit}", ms / unit_ms);
        }
    }
    format!("{ms}ms")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// 2026-12-18T10:00:00Z
    const TEN: u64 = 1_797_588_000_000;

    #[test]
    fn a_point_in_time_is_read_however_people_write_it() {
        let now = UnixMillis(TEN + 7_200_000);
        for text in [
            "2026-12-18T10:00:00Z",
            "2026-12-18T10:00:00.000Z",
            "2026-12-18T11:00:00+01:00",
            "2026-12-18T10:00:00",
            "2026-12-18T10:00Z",
            "2026-12-18 10:00",
            "2026-12-18 10:00:00 UTC",
            "2026/12/18 10:00",
            "2026-12-18#10:00:00:000",
            "20261218100000",
            "1797588000",
            "1797588000000",
            "1797588000000000",
            "1797588000000000000",
            "2h",
            "120 minutes ago",
            "1h60m",
            "-2h",
            " 2h ",
        ] {
            assert_eq!(moment(text, now), Ok(UnixMillis(TEN)), "{text}");
        }
        for text in ["2026-12-18", "20261218", "2026/12/18", "10h+2h"] {
            let expected = if text.contains('+') { None } else { Some(UnixMillis(TEN - 36_000_000)) };
            assert_eq!(moment(text, now).ok(), expected, "{text}");
        }
        assert_eq!(moment("now", now), Ok(now));
        assert_eq!(moment("0", now), Ok(UnixMillis(0)));
        for wrong in ["", "yesterday", "2026-13-01", "18.12.2026", "01/02/2024", "10:00", "2x", "1.5h", "é"]
        {
            assert!(moment(wrong, now).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_length_without_a_unit_is_in_the_unit_of_its_flag_or_refused() {
        assert_eq!(length_ms("500", Some(1)), Ok(500));
        assert_eq!(length_ms("90", Some(60_000)), Ok(5_400_000));
        assert_eq!(length_ms("2h", Some(1)), Ok(7_200_000));
        assert_eq!(length_ms("1 day 12 hours", None), Ok(129_600_000));
        assert_eq!(length_ms("1H30M", None), Ok(5_400_000));
        for wrong in ["", "7", "h", "6M", "6 M", "1M15d", "-1h", "1y", "99999999999999999d", "1h5"] {
            assert!(length_ms(wrong, None).is_err(), "{wrong}");
        }
    }

    #[test]
    fn what_is_printed_is_short_and_exact() {
        assert_eq!(date_of(UnixMillis(TEN)), "2026-12-18T10:00:00Z");
        assert_eq!(date_of(UnixMillis(TEN + 7)), "2026-12-18T10:00:00.007Z");
        assert_eq!(date_of(UnixMillis(u64::MAX)), u64::MAX.to_string());
        for (ms, text) in
            [(0, "0ms"), (259_200_000, "3d"), (86_400_000, "24h"), (5_400_000, "90m"), (1_500, "1500ms")]
        {
            assert_eq!(length_of(ms), text);
        }
    }

    proptest! {
        #[test]
        fn what_is_printed_can_be_given_back(ms in 0u64..253_402_300_800_000, now: u64) {
            prop_assert_eq!(moment(&date_of(UnixMillis(ms)), UnixMillis(now)), Ok(UnixMillis(ms)));
            prop_assert_eq!(length_ms(&length_of(ms), None), Ok(ms));
        }

        #[test]
        fn any_text_is_read_or_refused(text in ".{0,40}", digits in "[0-9TZ:#+ hmsd.-]{0,30}") {
            for text in [text, digits] {
                let _ = moment(&text, UnixMillis(TEN));
                let _ = length_ms(&text, Some(u64::MAX));
            }
        }
    }
}
