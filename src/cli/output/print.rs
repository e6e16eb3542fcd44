//! Writes to the standard output and the standard error.

use std::io::Write as _;
use std::process::ExitCode;

use super::screen::Screen;
use super::terminal::escape_line;
use crate::{ExitError, exit_code};

/// Prints to the standard error, so that the note does not mix with the output. Ignores errors.
pub fn print_note(text: &str) {
    let _ = writeln!(std::io::stderr(), "note: {}", escape_line(text));
}

/// Prints text with its control characters escaped.
///
/// # Errors
/// If the output cannot be written. If the reader, such as `head`, closed the pipe, the error has exit code 0.
pub fn print(text: &str) -> Result<(), ExitError> {
    print_bytes(Screen::stdout().escape(text).as_bytes())
}

pub fn print_bytes(bytes: &[u8]) -> Result<(), ExitError> {
    let mut stdout = std::io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(|error| match error.kind() {
        std::io::ErrorKind::BrokenPipe => ExitError::new(exit_code::OK, ""),
        _ => ExitError::new(exit_code::FAILED, format!("cannot write to standard output: {error}")),
    })
}

impl ExitError {
    /// Prints the message, to standard output for code 0 and to standard error otherwise.
    pub fn report(&self) -> ExitCode {
        if self.message.is_empty() {
            return ExitCode::from(self.code);
        }
        // Write errors are ignored, so that a closed output does not change the exit code.
        let _ = if self.code == exit_code::OK {
            writeln!(std::io::stdout(), "{}", self.text_to_print())
        } else {
            writeln!(std::io::stderr(), "{}", super::terminal::escape(&self.text_to_print()))
        };
        ExitCode::from(self.code)
    }
}
