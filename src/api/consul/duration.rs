//! Durations as Go writes them, such as `10s`, `1h30m` and `120000ms`.

use std::time::Duration;

/// Go has no days, and counts nanoseconds in 64 bits.
pub(super) fn parse_duration(text: &str) -> Option<Duration> {
    let duration = platformd_core::domain::parse_duration(text).ok()?;
    (!text.contains('d') && u64::try_from(duration.as_nanos()).is_ok()).then_some(duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_what_go_refuses() {
        assert_eq!(
            ["1.5m", "1d", "9999999h"].map(parse_duration),
            [Some(Duration::from_secs(90)), None, None]
        );
    }
}
