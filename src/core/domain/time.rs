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

/// In nanoseconds.
const UNITS: [(&str, u128); 9] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
    ("d", 86_400_000_000_000),
];

/// Reads Go's format, which Consul and Compose use, with days as a further unit: `500ms`, `1.5h`, `1d` or a sum such as
/// `1h30m`. Only `0` needs no unit. The milliseconds of the result fit into a `u64`.
///
/// # Errors
/// A description of the expected format.
pub fn parse_duration(raw: &str) -> Result<Duration, &'static str> {
    let duration = sum_of_nanos(raw.strip_prefix('+').unwrap_or(raw)).and_then(|nanos| {
        let (millis, rest) = ((nanos / 1_000_000).try_into().ok()?, (nanos % 1_000_000).try_into().ok()?);
        Some(Duration::from_millis(millis) + Duration::from_nanos(rest))
    });
    duration.ok_or("expected a number with ms, s, m, h or d, such as 10s or 1h30m")
}

fn sum_of_nanos(mut text: &str) -> Option<u128> {
    if text == "0" {
        return Some(0);
    }
    let is_digit = |it: char| it.is_ascii_digit() || it == '.';
    let mut total = 0_u128;
    loop {
        let (number, rest) = text.split_at_checked(text.find(|it| !is_digit(it))?)?;
        let (unit, rest) = rest.split_at_checked(rest.find(is_digit).unwrap_or(rest.len()))?;
        let (_, nanos) = UNITS.iter().find(|(name, _)| *name == unit)?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let amount: u128 = format!("{whole}{fraction}").parse().ok()?;
        let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
        (total, text) = (total.checked_add(amount.checked_mul(*nanos)? / divisor)?, rest);
        if text.is_empty() {
            return Some(total);
        }
    }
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
    fn parses_durations_like_go_and_with_days() {
        let texts = ["0", "+0s", "10s", "1h30m", "120000ms", "1.5s", ".5m", "2000us", "2d"];
        let millis = [0, 0, 10_000, 5_400_000, 120_000, 1_500, 30_000, 2, 172_800_000];
        assert_eq!(texts.map(parse_duration), millis.map(|it| Ok(Duration::from_millis(it))));
        for text in ["", "5", "s", "-1s", "5M", "1.2.3s", "1s5", ".s", "1 s", "18446744073709551615s1000ms"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn arithmetic_never_overflows() {
        assert_eq!(Timestamp(5).since(Timestamp(9)), Duration::ZERO);
        assert_eq!(Timestamp(i64::MAX).plus(Duration::from_secs(1)), Timestamp(i64::MAX));
    }
}
