//! The errors and warnings about Compose files, each with its file and line.

use std::fmt;
use std::sync::Arc;

use crate::output::terminal::escape_line;
use crate::{ExitError, exit_code};

/// Maximum number of errors, and of warnings, that are kept.
const KEPT_MAX: usize = 100;

/// Where a value was written.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The name of the file, as messages show it.
    pub file: Arc<str>,
    /// Starts at 1. It is 0 for the file as a whole.
    pub line: u32,
}

impl fmt::Display for Place {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(formatter, "{}", self.file),
            line => write!(formatter, "{}:{line}", self.file),
        }
    }
}

/// Collects problems, so that all are named at once. Each is one line that is safe for a terminal.
#[derive(Debug, Default)]
pub struct Problems {
    pub errors: Vec<String>,
    pub warnings: Vec<String>,
}

impl Problems {
    /// `text` says what is wrong and what to do.
    pub fn error(&mut self, place: &Place, text: impl fmt::Display) {
        keep(&mut self.errors, place, &text);
    }

    pub fn warn(&mut self, place: &Place, text: impl fmt::Display) {
        keep(&mut self.warnings, place, &text);
    }

    /// # Errors
    /// Exit code 2, with every error on a line of its own.
    pub fn check(&self) -> Result<(), ExitError> {
        if self.errors.is_empty() {
            Ok(())
        } else {
            Err(ExitError::new(exit_code::USAGE, format!("error: {}", self.errors.join("\nerror: "))))
        }
    }
}

fn keep(lines: &mut Vec<String>, place: &Place, text: &dyn fmt::Display) {
    let line = escape_line(&format!("{place}: {text}"));
    if lines.len() < KEPT_MAX && !lines.contains(&line) {
        lines.push(line);
    }
}
