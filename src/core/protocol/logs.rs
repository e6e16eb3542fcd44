//! How masters ask agents for the past of an app.
//!
//! The response has lines of the form `TIME SUBJECT TEXT`, in the order of their times. The subject is a task, an app or
//! [`NO_SUBJECT`].

use regex::bytes::{Regex, RegexBuilder};

use crate::domain::Timestamp;

/// For a note about the whole agent.
pub const NO_SUBJECT: &str = "-";

const PATTERN_BYTES_MAX: usize = 1024;
const COMPILED_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Debug, Default)]
pub struct LineFilter {
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    pattern: Option<Regex>,
}

impl LineFilter {
    /// # Errors
    /// A message for users.
    pub fn parse(since: Option<&str>, until: Option<&str>, grep: Option<&str>) -> Result<Self, String> {
        let time = |name: &str, text: &str| {
            Timestamp::parse(text).ok_or_else(|| {
                format!("invalid time {name}={text:.100?}; expected a time such as 2026-01-31T12:00:00Z")
            })
        };
        let since = since.map(|text| time("since", text)).transpose()?;
        let until = until.map(|text| time("until", text)).transpose()?;
        if until.is_some() && until < since {
            return Err("'until' is before 'since'; swap them".to_owned());
        }
        Ok(Self { since, until, pattern: grep.map(compile).transpose()? })
    }

    /// Whether it has more than `since`, which is all that drivers know.
    pub fn is_selective(&self) -> bool {
        self.until.is_some() || self.pattern.is_some()
    }

    /// A line without a time is in every period.
    pub fn matches(&self, at: Option<Timestamp>, text: &[u8]) -> bool {
        let text = text.strip_suffix(b"\n").unwrap_or(text);
        at.is_none_or(|at| Some(at) >= self.since && self.until.is_none_or(|until| at <= until))
            && self.pattern.as_ref().is_none_or(|pattern| pattern.is_match(text))
    }

    /// Whether lines before `at` were asked for.
    pub fn begins_before(&self, at: Timestamp) -> bool {
        self.since < Some(at)
    }
}

fn compile(pattern: &str) -> Result<Regex, String> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(format!("the pattern of 'grep' is too long; use at most {PATTERN_BYTES_MAX} bytes"));
    }
    RegexBuilder::new(pattern).size_limit(COMPILED_BYTES_MAX).build().map_err(|error| {
        let text = error.to_string();
        let reason = text.lines().last().unwrap_or_default().trim_start_matches("error: ");
        format!(
            "'grep' is not a regular expression ({reason}); put a backslash before characters such as ( and ["
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_by_period_and_pattern() {
        let (early, late) = (Some("1970-01-01T00:00:01Z"), Some("1970-01-01T00:00:02Z"));
        let filter = LineFilter::parse(early, late, Some("(?i)error$")).unwrap();
        let matches = |millis| filter.matches(Some(Timestamp::from_millis(millis)), b"\xff ERROR\n");
        assert_eq!([999, 1000, 2000, 2001].map(matches), [false, true, true, false]);
        assert!(!filter.matches(None, b"errors\n"));
        assert!(LineFilter::parse(late, early, None).unwrap_err().contains("swap"));
        assert!(LineFilter::parse(None, None, Some("(")).unwrap_err().contains("unclosed group"));
    }
}
