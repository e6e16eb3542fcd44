//! Timestamps and versions. Independent of the current time.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Clocks of masters that differ by at most this count as equal.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(2);

/// Milliseconds since the Unix epoch, UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Timestamp(i64);

/// Version of an app definition: the time when it was accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SpecVersion(pub Timestamp);

impl Timestamp {
    pub const fn from_millis(millis: i64) -> Self {
        Self(millis)
    }

    /// Saturates instead of overflowing.
    pub const fn from_seconds(seconds: i64) -> Self {
        Self(seconds.saturating_mul(1_000))
    }

    pub const fn as_millis(self) -> i64 {
        self.0
    }

    /// Saturates instead of overflowing.
    pub fn plus(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)))
    }

    /// Saturates instead of overflowing.
    pub fn minus(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)))
    }

    /// The time since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0))
    }

    /// For example `20150409123000`, in UTC.
    pub(super) fn compact(self) -> String {
        self.to_jiff().strftime("%Y%m%d%H%M%S").to_string()
    }

    /// A timestamp outside jiff's range becomes jiff's maximum.
    pub(super) fn to_jiff(self) -> jiff::Timestamp {
        jiff::Timestamp::from_millisecond(self.0).unwrap_or(jiff::Timestamp::MAX)
    }

    /// Parses ISO 8601 with any offset, such as `2015-04-09T12:30:00.000Z`.
    pub fn parse(text: &str) -> Option<Self> {
        text.parse::<jiff::Timestamp>().ok().map(|at| Self(at.as_millisecond()))
    }

    /// Parses `Sun, 06 Nov 1994 08:49:37 GMT`.
    pub fn parse_http(text: &str) -> Option<Self> {
        jiff::fmt::rfc2822::DateTimeParser::new()
            .parse_timestamp(text)
            .ok()
            .map(|at| Self(at.as_millisecond()))
    }
}

impl fmt::Display for Timestamp {
    /// For example `2015-04-09T12:30:00.000Z`: always in UTC, with milliseconds.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3}", self.to_jiff())
    }
}

impl fmt::Display for SpecVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Reads `500ms`, `10s`, `2m`, `1h`, `1d` or a sum such as `1h30m`.
///
/// # Errors
/// A description of the expected format.
pub fn parse_duration(raw: &str) -> Result<Duration, &'static str> {
    let (mut total, mut rest) = (Some(0_u64), raw);
    loop {
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let (number, after) = rest.split_at_checked(digits).unwrap_or_default();
        let length = after.bytes().take_while(u8::is_ascii_alphabetic).count();
        let (unit, after) = after.split_at_checked(length).unwrap_or_default();
        let millis = match unit {
            "ms" => Some(1),
            "s" => Some(1000),
            "m" => Some(60_000),
            "h" => Some(3_600_000),
            "d" => Some(86_400_000),
            _ => None,
        };
        let part = millis.zip(number.parse::<u64>().ok());
        let part = part.and_then(|(millis, number)| number.checked_mul(millis));
        total = total.zip(part).and_then(|(total, part)| total.checked_add(part));
        rest = after;
        if rest.is_empty() || total.is_none() {
            break;
        }
    }
    total.map(Duration::from_millis).ok_or("expected a number with ms, s, m, h or d, such as 10s or 1h30m")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_timestamps_with_milliseconds() {
        for text in ["2015-04-09T12:30:00.000Z", "1970-01-01T00:00:00.001Z", "2038-01-19T03:14:08.120Z"] {
            assert_eq!(Timestamp::parse(text).unwrap().to_string(), text);
        }
        assert_eq!(
            Timestamp::parse("2015-04-09T14:30:00+02:00").unwrap().to_string(),
            "2015-04-09T12:30:00.000Z"
        );
        assert_eq!(Timestamp::parse("yesterday"), None);
    }

    #[test]
    fn arithmetic_never_overflows() {
        assert_eq!(Timestamp(5).since(Timestamp(9)), Duration::ZERO);
        assert_eq!(Timestamp(i64::MAX).plus(Duration::from_secs(1)), Timestamp(i64::MAX));
    }
}
