//! Logging to standard error, as text or JSON.

use std::io;

use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// Filters and log lines name a module as `platformd::MODULE`, whichever crate has it. These are the prefixes of modules
/// in the crates: `platformd_core::state`, or `platformd_raft` for a crate that is one module.
const CRATE_PREFIXES: [&str; 5] =
    ["platformd_base::", "platformd_core::", "platformd_master::", "platformd_traffic::", "platformd_"];
const PREFIX: &str = "platformd::";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Text,
    /// One JSON object per line.
    Json,
}

/// Checks the syntax of a log filter.
pub fn check_filter(filter: &str) -> Result<(), String> {
    EnvFilter::try_new(filter).map(|_| ()).map_err(|error| error.to_string())
}

/// Repeats each directive about a module of platformd for every crate that could have the module.
fn filter_for_crates(filter: &str) -> String {
    let modules = filter.split(',').filter_map(|directive| directive.trim_start().strip_prefix(PREFIX));
    let added = modules.flat_map(|rest| CRATE_PREFIXES.map(|prefix| format!(",{prefix}{rest}")));
    filter.to_owned() + &added.collect::<String>()
}

/// The standard error.
#[derive(Clone, Copy)]
struct Output {
    format: LogFormat,
    escape: fn(&str) -> String,
}

impl<'a> MakeWriter<'a> for Output {
    type Writer = EventWriter;

    fn make_writer(&'a self) -> EventWriter {
        EventWriter { output: *self, target: String::new() }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> EventWriter {
        EventWriter { output: *self, target: event.target().to_owned() }
    }
}

/// Each write is one whole event.
struct EventWriter {
    output: Output,
    target: String,
}

impl EventWriter {
    fn without_crate(&self, event: &str) -> String {
        let Some(module) = CRATE_PREFIXES.iter().find_map(|prefix| self.target.strip_prefix(prefix)) else {
            return event.to_owned();
        };
        // In JSON, the fields come before the target.
        let before = match self.output.format {
            LogFormat::Text => " ",
            LogFormat::Json => r#""target":""#,
        };
        event.replacen(&format!("{before}{}", self.target), &format!("{before}{PREFIX}{module}"), 1)
    }
}

impl io::Write for EventWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let line = self.without_crate(&String::from_utf8_lossy(event));
        io::stderr().write_all((self.output.escape)(&line).as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Below `info`, libraries print whole requests and log entries, with the secrets in them. No filter turns that on.
fn is_safe(metadata: &Metadata<'_>) -> bool {
    *metadata.level() <= Level::INFO || metadata.target().starts_with("platformd")
}

/// Starts logging. A second call has no effect. Lines pass through `escape`, since errors quote the text of users.
pub fn start_tracing(filter: &str, format: LogFormat, escape: fn(&str) -> String) -> Result<(), String> {
    let filter = EnvFilter::try_new(filter_for_crates(filter)).map_err(|error| error.to_string())?;
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(Output { format, escape })
        // Otherwise, a closed standard error would cause a panic.
        .log_internal_errors(false);
    let started = match format {
        LogFormat::Text => builder.with_ansi(false).finish().with(filter_fn(is_safe)).try_init(),
        LogFormat::Json => builder.json().flatten_event(true).finish().with(filter_fn(is_safe)).try_init(),
    };
    // Fails if logging has started already, as in tests.
    drop(started);
    Ok(())
}
