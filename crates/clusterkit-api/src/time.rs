//! Points in time and durations as text.

use std::time::Duration;

use clusterkit_core::replica::LogTime;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The last millisecond of the year 9999. RFC 3339 has no later times, and most parsers refuse them.
const TIME_MAX_MS: u64 = 253_402_300_799_999;

/// Formats a time as in `2026-01-31T12:00:00.250Z` (RFC 3339). Times after the year 9999 are shown as its end.
#[must_use]
pub fn rfc3339(at: LogTime) -> String {
    let time = OffsetDateTime::UNIX_EPOCH + Duration::from_millis(at.0.min(TIME_MAX_MS));
    // The format `Rfc3339` omits zeros at the end of the fraction, so its texts wouldn't sort by time.
    let (hour, minute, second, millisecond) = time.to_hms_milli();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{millisecond:03}Z", time.date())
}

/// Parses a time in the format of [`rfc3339`].
#[must_use]
pub fn parse_rfc3339(text: &str) -> Option<LogTime> {
    // The parser accepts any character between the date and the time.
    let time = OffsetDateTime::parse(text, &Rfc3339).ok().filter(|_| text.contains('T'))?;
    u64::try_from(time.unix_timestamp_nanos().div_euclid(1_000_000)).ok().map(LogTime)
}

/// Parses a duration: a whole number and one of the units `ms`, `s`, `m` and `h`, as in `500ms`.
#[must_use]
pub fn parse_duration(text: &str) -> Option<Duration> {
    let digits = text.find(|character: char| !character.is_ascii_digit())?;
    let count: u64 = text[..digits].parse().ok()?;
    let unit_ms = match &text[digits..] {
        "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        _ => return None,
    };
    count.checked_mul(unit_ms).map(Duration::from_millis)
}

/// Formats a duration in whole seconds, or else in milliseconds, rounded up so that nothing expires early.
#[must_use]
pub fn format_duration(duration: Duration) -> String {
    let millis = duration.as_nanos().div_ceil(1_000_000);
    if millis.is_multiple_of(1_000) { format!("{}s", millis / 1_000) } else { format!("{millis}ms") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_they_are_written() {
        let check = |millis: u64, text: &str| {
            assert_eq!(rfc3339(LogTime(millis)), text);
            assert_eq!(parse_rfc3339(text), Some(LogTime(millis)), "{text}");
        };
        check(0, "1970-01-01T00:00:00.000Z");
        check(1_709_208_000_250, "2024-02-29T12:00:00.250Z");
        assert_eq!(parse_rfc3339("2026-13-31T12:00:00Z"), None);
        assert_eq!(parse_rfc3339("1969-12-31T23:59:59.9999Z"), None);
        assert_eq!(parse_rfc3339("2026-01-31X12:00:00Z"), None);
        assert_eq!(parse_rfc3339("soon"), None);
    }

    #[test]
    fn times_with_offsets_are_converted_to_utc() {
        assert_eq!(parse_rfc3339("1970-01-01T01:00:01+01:00"), Some(LogTime(1_000)));
        assert_eq!(parse_rfc3339("9999-12-31T23:59:59.999-01:00"), Some(LogTime(TIME_MAX_MS + 3_600_000)));
    }

    #[test]
    fn years_have_at_most_four_digits() {
        for millis in [253_402_300_800_000, u64::MAX] {
            assert_eq!(rfc3339(LogTime(millis)), "9999-12-31T23:59:59.999Z");
        }
    }

    #[test]
    fn durations_are_read_as_they_are_written() {
        let check = |duration, text: &str| {
            assert_eq!(format_duration(duration), text);
            assert_eq!(parse_duration(text), Some(duration));
        };
        check(Duration::ZERO, "0s");
        check(Duration::from_millis(1_500), "1500ms");
        check(Duration::from_mins(2), "120s");
        assert_eq!(format_duration(Duration::from_micros(1_500)), "2ms");
        assert_eq!(parse_duration("2m"), Some(Duration::from_mins(2)));
        assert!(parse_duration("2").is_none() && parse_duration("soon").is_none());
    }
}
