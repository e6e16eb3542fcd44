//! Diagnostics about a failed task, in addition to its exit status.

use serde::{Deserialize, Serialize};

/// Maximum number of output lines that are kept.
pub const OUTPUT_LINES_MAX: u32 = 100;
/// Maximum number of output bytes that are kept.
pub const OUTPUT_BYTES_MAX: usize = 16 << 10;
/// Maximum number of bytes that are kept of each response to a health check.
pub const RESPONSE_BYTES_MAX: usize = 512;
/// Maximum number of health checks whose response is kept.
const RESPONSES_MAX: usize = 8;

/// Never contains the task's environment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Evidence {
    /// The last lines that the task wrote to stdout and stderr.
    pub output: String,
    /// The latest response to each HTTP health check that failed.
    pub responses: Vec<FailedResponse>,
}

/// The response to a failed health check, with the beginning of its body.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FailedResponse {
    /// Index of the check in the app definition.
    pub check: u32,
    pub body: String,
}

impl Evidence {
    /// Truncates the output and the list of responses to their limits.
    /// `output` must have at most [`OUTPUT_LINES_MAX`] lines.
    pub fn new(output: &[u8], mut responses: Vec<FailedResponse>) -> Self {
        responses.truncate(RESPONSES_MAX);
        let text = String::from_utf8_lossy(output);
        let excess = text.len().saturating_sub(OUTPUT_BYTES_MAX);
        let is_start = |at: &usize| text.is_char_boundary(*at);
        let start = (excess..text.len()).find(is_start).unwrap_or(text.len());
        let kept = text.get(start..).unwrap_or_default();
        // Drops the truncated first line, unless it is the only line.
        let next_line = kept.trim_end().find('\n').filter(|_| excess > 0).map_or(0, |at| at + 1);
        Self { output: kept.get(next_line..).unwrap_or_default().to_owned(), responses }
    }

    /// Whether the output and the responses are within their size limits.
    pub fn is_within_limits(&self) -> bool {
        // Each byte that is not valid UTF-8 becomes a replacement character of three bytes.
        let is_short = |response: &FailedResponse| response.body.len() <= 3 * RESPONSE_BYTES_MAX;
        self.output.len() <= OUTPUT_BYTES_MAX
            && self.responses.len() <= RESPONSES_MAX
            && self.responses.iter().all(is_short)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_whole_lines_at_the_end_of_long_output() {
        let short = Evidence::new(b"a\nb\n", Vec::new());
        assert_eq!(short.output, "a\nb\n");
        let lines: String = (0..2_000).map(|number| format!("line {number} ä\n")).collect();
        let long = Evidence::new(lines.as_bytes(), Vec::new());
        assert!(
            long.output.starts_with("line ") && long.output.ends_with("line 1999 ä\n"),
            "{}",
            long.output
        );
        assert!(long.output.len() > OUTPUT_BYTES_MAX - 20 && long.is_within_limits());
        let one_line = Evidence::new("ä".repeat(OUTPUT_BYTES_MAX).as_bytes(), Vec::new());
        assert!(one_line.output.len() > OUTPUT_BYTES_MAX - 2 && one_line.is_within_limits());
        let invalid = Evidence::new(&[0xff; 2 * OUTPUT_BYTES_MAX], vec![FailedResponse::default(); 9]);
        assert!(invalid.is_within_limits());
    }
}
