//! Schedules of jobs: cron expressions in a time zone.
//!
//! When clocks change, a scheduled time that does not exist is due at the first moment after the gap, and one that occurs
//! twice is due at its first occurrence. A schedule with `*` as the hour follows elapsed time instead: it is due in
//! both occurrences of a repeated hour, and not at all in a skipped hour.

use std::time::Duration;

use croner::Cron;
use croner::errors::CronError;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};

use super::{ConcurrencyPolicy, Timestamp};

/// Longest cron expression.
pub const EXPRESSION_BYTES_MAX: usize = 1024;

/// Minimum time between two scheduled times.
const RESOLUTION: Duration = Duration::from_secs(60);

/// Offsets from which to search for the next time. Later offsets are used if the cron library returns no future time.
const SEARCH_OFFSET_HOURS: [u64; 3] = [0, 1, 24];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// Unique within the job.
    pub id: String,
    /// Minute, hour, day of month, month, day of week, and optionally the year.
    pub cron: String,
    /// IANA name.
    pub timezone: String,
    /// A run fails if it has not started this long after its scheduled time. Older times are skipped.
    pub starting_deadline: Duration,
    pub concurrency: ConcurrencyPolicy,
    pub enabled: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    #[error("Can not read cron expression \"{expression}\": {why}")]
    Cron { expression: String, why: String },
    /// The expression is valid, but matches no date, such as February 31.
    #[error("Can not read cron expression \"{0}\": it matches no date")]
    Never(String),
    #[error("No time zone found with this id: \"{0}\". Expected an IANA name, such as Europe/Vienna")]
    TimeZone(String),
}

/// A parsed schedule.
#[derive(Clone, Debug)]
pub struct ParsedSchedule {
    cron: Cron,
    zone: TimeZone,
}

impl Schedule {
    /// # Errors
    /// [`ScheduleError`] if the expression or the time zone is invalid.
    pub fn parse_schedule(&self) -> Result<ParsedSchedule, ScheduleError> {
        ParsedSchedule::parse(&self.cron, &self.timezone)
    }

    /// The first scheduled time after `at`.
    pub fn next_after(&self, at: Timestamp) -> Option<Timestamp> {
        self.parse_schedule().ok()?.next_after(at)
    }
}

impl ParsedSchedule {
    /// # Errors
    /// [`ScheduleError`] if the expression or the time zone is invalid.
    pub fn parse(cron: &str, timezone: &str) -> Result<Self, ScheduleError> {
        let zone = TimeZone::get(timezone).map_err(|_| ScheduleError::TimeZone(timezone.to_owned()))?;
        let cron =
            parse_cron(cron).map_err(|why| ScheduleError::Cron { expression: cron.to_owned(), why })?;
        Ok(Self { cron, zone })
    }

    /// The first scheduled time after `at`. `None` if there is none.
    pub fn next_after(&self, at: Timestamp) -> Option<Timestamp> {
        for hours in SEARCH_OFFSET_HOURS {
            let from =
                at.plus(Duration::from_secs(hours * 3600)).to_jiff().to_zoned_datetime(self.zone.clone());
            let next = self.cron.find_next_occurrence(&from, false);
            match next.map(|next| Timestamp::from_millis(next.timestamp().as_millisecond())) {
                Ok(next) if next > at => return Some(next),
                // The library has tried all days until the year 5000, which is too slow to repeat.
                Err(CronError::TimeSearchLimitExceeded) => return None,
                _ => {}
            }
        }
        None
    }

    /// The last scheduled time after `after` that is not later than `until`. The cost hardly depends on how many there are.
    pub fn latest(&self, after: Timestamp, until: Timestamp) -> Option<Timestamp> {
        let next = |at| self.next_after(at).filter(|next| *next <= until);
        let mut latest = next(after)?;
        // All scheduled times after `end` are later than `until`.
        let mut end = until;
        while end.since(latest) >= RESOLUTION {
            let middle = latest.plus(end.since(latest) / 2);
            match next(middle) {
                Some(later) => latest = later,
                None => end = middle,
            }
        }
        Some(latest)
    }
}

/// Removes redundant parts of a cron expression.
pub fn normalize_cron(expression: &str) -> String {
    let fields = expression.split_whitespace().map(|field| if field == "*/1" { "*" } else { field });
    fields.collect::<Vec<_>>().join(" ")
}

fn parse_cron(expression: &str) -> Result<Cron, String> {
    if expression.len() > EXPRESSION_BYTES_MAX {
        return Err(format!("it is longer than {EXPRESSION_BYTES_MAX} bytes"));
    }
    let mut fields: Vec<&str> = expression.split_whitespace().collect();
    if !matches!(fields.len(), 5 | 6) {
        return Err("expected the fields minute, hour, day of month, month, day of week".to_owned());
    }
    if let Some(hour) = fields.get_mut(1).filter(|hour| matches!(**hour, "*/1" | "0/1" | "/1")) {
        *hour = "*";
    }
    let follows_real_time = fields.get(1) == Some(&"*");
    let rule = if follows_real_time { FixedTimeRule::SingleValue } else { FixedTimeRule::All };
    let parser = CronParser::builder().seconds(Seconds::Required).year(Year::Optional);
    // Sloppy ranges are steps with only a start, such as `0/5`, which Metronome accepts.
    let parser = parser.sloppy_ranges(true).dom_and_dow(true).fixed_time_rule(rule).build();
    // Prepend the seconds. Otherwise the parser would read the first of six fields as seconds, not the last as the year.
    parser.parse(&format!("0 {}", fields.join(" "))).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the scheduled times in a time zone from a date on, as `month-day hour:minute` with the offset.
    #[track_caller]
    fn check(cron: &str, zone: &str, from: &str, expected: &[&str]) {
        let table = ParsedSchedule::parse(cron, zone).unwrap();
        let mut at = Timestamp::parse(from).unwrap();
        let found: Vec<String> = expected
            .iter()
            .map(|_| {
                at = table.next_after(at).unwrap();
                at.to_jiff().to_zoned_datetime(table.zone.clone()).strftime("%m-%d %H:%M%:z").to_string()
            })
            .collect();
        assert_eq!(found, expected, "{cron} in {zone}");
    }

    #[test]
    fn runs_skipped_times_once_after_the_gap() {
        // 02:00 becomes 03:00.
        let (vienna, eve) = ("Europe/Vienna", "2026-03-28T11:00:00Z");
        check("30 2 * * *", vienna, eve, &["03-29 03:00+02:00", "03-30 02:30+02:00"]);
        check("*/10 2 * * *", vienna, eve, &["03-29 03:00+02:00", "03-30 02:00+02:00"]);
        check("0 2,3 * * *", vienna, eve, &["03-29 03:00+02:00", "03-30 02:00+02:00"]);
        check("0 */2 * * *", vienna, "2026-03-28T23:30:00Z", &["03-29 03:00+02:00", "03-29 04:00+02:00"]);
        check("30 2 * * *", "America/New_York", "2026-03-08T05:30:00Z", &["03-08 03:00-04:00"]);
        // Half an hour is skipped.
        check("15 2 * * *", "Australia/Lord_Howe", "2026-10-03T14:00:00Z", &["10-04 02:30+11:00"]);
        // A whole day was skipped.
        check(
            "0 9 * * *",
            "Pacific/Apia",
            "2011-12-29T20:00:00Z",
            &["12-31 00:00+14:00", "12-31 09:00+14:00"],
        );
    }

    #[test]
    fn runs_repeated_times_once() {
        // 03:00 becomes 02:00.
        let (vienna, eve) = ("Europe/Vienna", "2026-10-24T11:00:00Z");
        check("0 2 * * *", vienna, eve, &["10-25 02:00+02:00", "10-26 02:00+01:00"]);
        check("30 2,3 * * *", vienna, eve, &["10-25 02:30+02:00", "10-25 03:30+01:00"]);
        check("0 */2 * * *", vienna, "2026-10-24T23:30:00Z", &["10-25 02:00+02:00", "10-25 04:00+01:00"]);
        // From within the second occurrence.
        check("30 2 * * *", vienna, "2026-10-25T01:10:00Z", &["10-26 02:30+01:00"]);
    }

    #[test]
    fn every_hour_follows_real_time() {
        let repeated = ["02:00+02:00", "02:30+02:00", "02:00+01:00", "02:30+01:00", "03:00+01:00"];
        let repeated: Vec<String> = repeated.iter().map(|time| format!("10-25 {time}")).collect();
        let repeated: Vec<&str> = repeated.iter().map(String::as_str).collect();
        check("*/30 * * * *", "Europe/Vienna", "2026-10-24T23:45:00Z", &repeated);
        check("0/30 0/1 * * *", "Europe/Vienna", "2026-10-24T23:45:00Z", &repeated);
        check(
            "30 * * * *",
            "Europe/Vienna",
            "2026-03-29T00:00:00Z",
            &["03-29 01:30+01:00", "03-29 03:30+02:00"],
        );
    }

    #[test]
    fn accepts_steps_with_only_a_start() {
        check("0/5 * * * *", "UTC", "2026-01-01T00:51:00Z", &["01-01 00:55+00:00", "01-01 01:00+00:00"]);
        check("0 3/12 * * *", "UTC", "2026-01-01T04:00:00Z", &["01-01 15:00+00:00", "01-02 03:00+00:00"]);
    }

    #[test]
    fn requires_day_of_month_and_day_of_week() {
        check("0 9 1-7 * 1", "UTC", "2026-01-01T00:00:00Z", &["01-05 09:00+00:00", "02-02 09:00+00:00"]);
        check("0 9 L * ?", "UTC", "2026-02-01T00:00:00Z", &["02-28 09:00+00:00"]);
        check("0 9 * * MON#2", "UTC", "2026-02-01T00:00:00Z", &["02-09 09:00+00:00"]);
        check("0 0 29 2 *", "UTC", "2026-02-01T00:00:00Z", &["02-29 00:00+00:00"]);
        check("0 0 1 1 * 2030", "UTC", "2026-02-01T00:00:00Z", &["01-01 00:00+00:00"]);
    }

    #[test]
    fn rejects_invalid_expressions_and_zones() {
        for cron in ["", "* * * *", "@daily", "61 * * * *", "* * * * * * *", "a b c d e", "* 25 * * *"] {
            assert!(matches!(ParsedSchedule::parse(cron, "UTC"), Err(ScheduleError::Cron { .. })), "{cron}");
        }
        assert!(matches!(ParsedSchedule::parse("* * * * *", "Mars/Base"), Err(ScheduleError::TimeZone(_))));
        let never = ParsedSchedule::parse("0 0 30-31 2 *", "UTC").unwrap();
        assert_eq!(never.next_after(Timestamp::from_millis(0)), None);
        assert_eq!(normalize_cron(" */1  */2 * * * "), "* */2 * * *");
    }

    #[test]
    fn finds_latest_time_without_visiting_all() {
        let at = |text: &str| Timestamp::parse(text).unwrap();
        let check = |cron: &str, after: &str, until: &str, expected: Option<&str>| {
            let found = ParsedSchedule::parse(cron, "UTC").unwrap().latest(at(after), at(until));
            assert_eq!(found, expected.map(at), "{cron}");
        };
        check("* * * * *", "2000-01-01T00:00:00Z", "2026-01-01T00:00:30Z", Some("2026-01-01T00:00:00Z"));
        check("0 3 * * *", "2026-01-01T00:00:00Z", "2026-01-09T02:59:59Z", Some("2026-01-08T03:00:00Z"));
        check("0 3 * * *", "2026-01-01T00:00:00Z", "2026-01-01T03:00:00Z", Some("2026-01-01T03:00:00Z"));
        check("0 3 * * *", "2026-01-01T03:00:00Z", "2026-01-02T02:59:00Z", None);
        check("* 3 * * *", "2026-01-01T00:00:00Z", "2026-01-05T23:00:00Z", Some("2026-01-05T03:59:00Z"));
    }
}
