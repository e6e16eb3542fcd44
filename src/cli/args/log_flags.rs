//! Flags of `platformd logs`.

use crate::output::now;
use platformd_core::domain::{Timestamp, parse_duration};
use platformd_core::protocol::logs::LineFilter;

#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct LogFlags {
    /// App, project or other group, or the id of an instance as 'platformd ps APP' lists it
    #[arg(value_name = "APP|INSTANCE")]
    pub name: String,
    /// Print the output of the last task that failed or ended; for an instance, that of its task before the current one
    #[arg(short, long, conflicts_with = "follow")]
    pub previous: bool,
    /// Print the failed and slow HTTP requests: time, client, host, method, path, status, duration, instance, X-Request-Id
    #[arg(long, conflicts_with = "previous")]
    pub requests: bool,
    #[command(flatten)]
    pub range: LogRange,
    /// Only output up to TIME; includes replaced instances
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "follow")]
    pub until: Option<Timestamp>,
    /// Only lines that match this regular expression; includes replaced instances
    #[arg(long, value_name = "PATTERN", allow_hyphen_values = true, value_parser = parse_pattern)]
    pub grep: Option<String>,
}

/// The part of an output to print.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct LogRange {
    /// Continue with new output until interrupted
    #[arg(short, long)]
    pub follow: bool,
    /// Start with the last COUNT lines of each task [default: all]
    #[arg(short = 'n', long, value_name = "COUNT")]
    pub tail: Option<u32>,
    /// Only output from TIME on, such as 10m (ago) or 2026-01-31T22:00Z; includes replaced instances
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub since: Option<Timestamp>,
    /// Start each line with the time at which it was written
    #[arg(short, long)]
    pub timestamps: bool,
}

pub(super) fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    let ago = parse_duration(text).ok().map(|age| now().minus(age).max(Timestamp::default()));
    ago.or_else(|| Timestamp::parse(text)).ok_or(
        "expected a number with ms, s, m, h or d, such as 10s or 1h30m, or a time with its offset, such as 2026-01-31T22:00+01:00",
    )
}

fn parse_pattern(text: &str) -> Result<String, String> {
    LineFilter::parse(None, None, Some(text)).map(|_| text.to_owned())
}
