//! HTTP dates (RFC 9110 §5.6.7).
//!
//! [`httpdate`] parses the three formats. This module adds what a cache needs on top:
//!
//! - The century of a two-digit year depends on the current time. `httpdate` has a fixed table.
//! - Leap seconds are valid. `httpdate` rejects them.
//! - Whitespace around a date is invalid. `httpdate` removes it.
//! - A time that no date can express is an error. `httpdate` panics.
//! - "A cache recipient SHOULD match the field value case-insensitively" (RFC 9111 §4.2).
//!   `httpdate` knows one case.
//!
//! Some dates are invalid by choice:
//!
//! - Dates before 1970.
//! - Dates with a wrong weekday. RFC 5322 §3.3, from which the format comes, forbids them.
//!
//! An invalid date is safe: the response is stale (RFC 9111 §5.3), and no condition matches.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::HeaderValue;

use super::headers::parse_digits;

/// Fifty Gregorian years of 365.2425 days.
const FIFTY_YEARS: Duration = Duration::from_secs(50 * 31_556_952);

/// The first second of the year 10000, as the time since 1970.
const YEAR_10000: Duration = Duration::from_secs(253_402_300_800);

const WEEKDAYS: [&str; 7] = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];

/// Parses a date in any of the three formats. `now` determines the century of a two-digit year.
pub(crate) fn parse(text: &[u8], now: SystemTime) -> Option<SystemTime> {
    let text = str::from_utf8(text).ok()?;
    if !text.is_ascii() || text.trim() != text {
        return None;
    }
    let text = with_usual_case(text);
    let without_leap_second = text.replacen("23:59:60", "23:59:59", 1);
    let leap_second = Duration::from_secs((without_leap_second != text).into());
    let time = match WEEKDAYS.iter().find_map(|day| Some((day, without_leap_second.strip_prefix(day)?))) {
        Some((weekday, rest)) => parse_rfc850(&weekday[..3], rest.strip_prefix(", ")?, now)?,
        None => httpdate::parse_http_date(&without_leap_second).ok()?,
    };
    Some(time + leap_second)
}

/// Returns a date with the letters in the case that all formats prescribe: `Sunday`, `Nov`, `GMT`.
fn with_usual_case(text: &str) -> String {
    let mut is_in_word = false;
    let letter = |letter: char| {
        let cased = if is_in_word { letter.to_ascii_lowercase() } else { letter.to_ascii_uppercase() };
        is_in_word = letter.is_ascii_alphabetic();
        cased
    };
    let text: String = text.chars().map(letter).collect();
    text.strip_suffix("Gmt").map_or(text.clone(), |date| format!("{date}GMT"))
}

/// Formats a date in the preferred format. Returns `None` before 1970 and after 9999.
pub(crate) fn format(time: SystemTime) -> Option<HeaderValue> {
    HeaderValue::try_from(imf_fixdate(time)?).ok()
}

fn imf_fixdate(time: SystemTime) -> Option<String> {
    let since_1970 = time.duration_since(UNIX_EPOCH).ok()?;
    if since_1970 < YEAR_10000 { Some(httpdate::fmt_http_date(time)) } else { None }
}

/// Parses `06-Nov-94 08:49:37 GMT`, which follows the weekday.
fn parse_rfc850(weekday: &str, date: &str, now: SystemTime) -> Option<SystemTime> {
    let (day, month, time) = (date.get(..2)?, date.get(2..7)?, date.get(9..)?);
    let month = month.strip_prefix('-')?.strip_suffix('-')?;
    let year = u16::try_from(parse_digits(date.get(7..9)?.as_bytes())?).ok()?;
    let in_year = |year: u16| httpdate::parse_http_date(&format!("{weekday}, {day} {month} {year}{time}")).ok();

    // "Recipients [..] MUST interpret a timestamp that appears to be more than 50 years in the future as representing
    // the most recent year in the past that had the same last two digits."
    let latest = now.checked_add(FIFTY_YEARS)?;
    let latest_year: u16 = imf_fixdate(latest)?.get(12..16)?.parse().ok()?;
    let candidate = latest_year - (latest_year - year) % 100;
    match in_year(candidate) {
        Some(time) if time <= latest => Some(time),
        // The window ends within the latest year: a later day of it belongs to the century before.
        _ if candidate == latest_year => in_year(candidate - 100),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Sun, 06 Nov 1994 08:49:37 GMT
    const EXAMPLE: u64 = 784_111_777;

    fn at(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    fn parse_at(text: &str, now: &str) -> Option<u64> {
        let now = parse(now.as_bytes(), UNIX_EPOCH).unwrap();
        parse(text.as_bytes(), now).map(|time| time.duration_since(UNIX_EPOCH).unwrap().as_secs())
    }

    const NOW: &str = "Sat, 21 Nov 2026 06:00:00 GMT";

    /// "A recipient that parses a timestamp value in an HTTP field MUST accept all three HTTP-date formats."
    #[test]
    fn date_is_parsed_in_all_three_formats() {
        for text in ["Sun, 06 Nov 1994 08:49:37 GMT", "Sunday, 06-Nov-94 08:49:37 GMT", "Sun Nov  6 08:49:37 1994"] {
            assert_eq!(parse_at(text, NOW), Some(EXAMPLE), "{text}");
        }
        assert_eq!(parse_at("Sun Nov 06 08:49:37 1994", NOW), Some(EXAMPLE));
        for text in ["SUN, 06 nov 1994 08:49:37 gmt", "sunday, 06-NOV-94 08:49:37 Gmt", "sUN nOV  6 08:49:37 1994"] {
            assert_eq!(parse_at(text, NOW), Some(EXAMPLE), "{text}");
        }
        assert_eq!(parse_at("Thu, 29 Feb 2024 00:00:00 GMT", NOW), Some(1_709_164_800));
    }

    /// Fails if anything else is accepted as a date, for example with whitespace around it.
    #[test]
    fn date_is_rejected_in_any_other_format() {
        for text in [
            "",
            "0",
            "-1",
            "784111777",
            "Sun, 06 Nov 1994 08:49:37 UTC",
            "Sun, 06 Nov 1994 08:49:37 +0000",
            "Sun, 06 Nov 1994 08:49:37",
            "Sun, 6 Nov 1994 08:49:37 GMT",
            "Sun, 06 Nov 94 08:49:37 GMT",
            "Sun 06 Nov 1994 08:49:37 GMT",
            "06 Nov 1994 08:49:37 GMT",
            "Mon, 06 Nov 1994 08:49:37 GMT",
            "Sun, 06 Nov 1994 24:00:00 GMT",
            "Sun, 06 Nov 1994 08:60:37 GMT",
            "Sun, 06 Nov 1994 08:49:60 GMT",
            "Wed, 30 Feb 1994 08:49:37 GMT",
            " Sun, 06 Nov 1994 08:49:37 GMT",
            "Sun, 06 Nov 1994 08:49:37 GMT ",
            "Sun, 06-Nov-94 08:49:37 GMT",
            "Monday, 06-Nov-94 08:49:37 GMT",
            "Sunday, 06-Nov-1994 08:49:37 GMT",
            "Saturday, 06-Nov-+4 08:49:37 GMT",
            "Sunday, 06 Nov 94 08:49:37 GMT",
            "Sunday, 06-Nov-94 08:49:37 UTC",
            "Sunday, 6-Nov-94 08:49:37 GMT",
            "Sunday, ",
            "Sunday, é-Nov-94 08:49:37 GMT",
            "Sun Nov  6 08:49:37 94",
            "Wed, 31 Dec 1969 23:59:59 GMT",
        ] {
            assert_eq!(parse_at(text, NOW), None, "{text}");
        }
        assert_eq!(parse(b"\xff", UNIX_EPOCH), None);
    }

    /// "Recipients of a timestamp value in rfc850-date format, which uses a two-digit year, MUST interpret a timestamp
    /// that appears to be more than 50 years in the future as representing the most recent year in the past that had
    /// the same last two digits." Fails with fixed centuries, for example if the years from 70 on belong to the 20th
    /// century.
    #[test]
    fn two_digit_year_is_at_most_50_years_ahead() {
        let year = |text, now| {
            parse(text, parse(now, UNIX_EPOCH).unwrap()).and_then(imf_fixdate).map(|text| text[12..16].to_owned())
        };
        let table: [(&str, &str, Option<&str>); 8] = [
            ("Friday, 20-Nov-76 06:00:00 GMT", NOW, Some("2076")),
            ("Monday, 22-Nov-76 06:00:00 GMT", NOW, Some("1976")),
            ("Sunday, 22-Nov-76 06:00:00 GMT", NOW, None),
            ("Friday, 01-Jan-71 00:00:00 GMT", NOW, None),
            ("Thursday, 01-Jan-71 00:00:00 GMT", NOW, Some("2071")),
            ("Tuesday, 22-Nov-77 06:00:00 GMT", NOW, Some("1977")),
            ("Sunday, 06-Nov-94 08:49:37 GMT", "Thu, 01 Jan 2043 00:00:00 GMT", Some("1994")),
            ("Saturday, 06-Nov-94 08:49:37 GMT", "Sat, 01 Jan 2050 00:00:00 GMT", Some("2094")),
        ];
        for (text, now, expected) in table {
            assert_eq!(year(text.as_bytes(), now.as_bytes()).as_deref(), expected, "{text} in {now}");
        }
        assert_eq!(parse(b"Sunday, 06-Nov-94 08:49:37 GMT", at(YEAR_10000.as_secs())), None);
    }

    /// Fails if leap seconds are rejected, or if any other minute can have 61 seconds.
    #[test]
    fn leap_second_is_valid_at_the_end_of_a_day_only() {
        let last = 1_483_228_800;
        for text in ["Sat, 31 Dec 2016 23:59:60 GMT", "Saturday, 31-Dec-16 23:59:60 GMT", "Sat Dec 31 23:59:60 2016"] {
            assert_eq!(parse_at(text, NOW), Some(last), "{text}");
        }
        assert_eq!(parse_at("Sat, 31 Dec 2016 23:58:60 GMT", NOW), None);
    }

    /// Fails if the time is passed to `httpdate`, which panics.
    #[test]
    fn time_is_formatted_from_1970_to_9999() {
        assert_eq!(format(at(EXAMPLE)).unwrap(), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(format(UNIX_EPOCH).unwrap(), "Thu, 01 Jan 1970 00:00:00 GMT");
        assert_eq!(format(at(YEAR_10000.as_secs() - 1)).unwrap(), "Fri, 31 Dec 9999 23:59:59 GMT");
        assert_eq!(format(at(YEAR_10000.as_secs())), None);
        assert_eq!(format(UNIX_EPOCH - Duration::from_secs(1)), None);
    }

    proptest! {
        #[test]
        fn formatted_date_can_be_parsed(seconds in 0..YEAR_10000.as_secs(), now in 0..2 * YEAR_10000.as_secs()) {
            let date = format(at(seconds)).unwrap();
            prop_assert_eq!(parse(date.as_bytes(), at(now)), Some(at(seconds)));
        }

        #[test]
        fn two_digit_year_is_restored_within_49_years(ahead in -49 * 31_556_952_i64..49 * 31_556_952, now in 2_000_000_000..20_000_000_000_u64) {
            let time = at(now.saturating_add_signed(ahead));
            let fixdate = imf_fixdate(time).unwrap();
            let weekday = WEEKDAYS.iter().find(|day| fixdate.starts_with(&day[..3])).unwrap();
            let (day, month, year, clock) = (&fixdate[5..7], &fixdate[8..11], &fixdate[14..16], &fixdate[16..]);
            let text = format!("{weekday}, {day}-{month}-{year}{clock}");
            prop_assert_eq!(parse(text.as_bytes(), at(now)), Some(time));
        }

        #[test]
        fn parse_never_panics(text in "(Sun(day)?|[A-Z])[, ]{0,2}[0-9A-Za-z: +-]{0,30}", now in any::<u64>()) {
            let now = UNIX_EPOCH.checked_add(Duration::from_secs(now)).unwrap_or(UNIX_EPOCH);
            let _ = parse(text.as_bytes(), now);
        }
    }
}
