//! The terminal: its width, colors, questions, and lines that are updated in place.

use std::io::{IsTerminal as _, Write as _};

use super::terminal::{escape, escape_line};
use crate::output::{print, print_bytes};
use crate::{ExitError, exit_code};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Screen {
    /// Columns of the terminal; `None` if the output goes to a file or a pipe, where lines are not shortened.
    pub(crate) width: Option<usize>,
    /// Lines of the terminal.
    pub(crate) height: Option<usize>,
    pub(crate) has_colors: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Color {
    Red = 31,
    Green = 32,
    Yellow = 33,
}

/// Statuses of apps, tasks, agents and masters with their colors.
const STATUS_COLORS: [(Color, &[&str]); 3] = [
    (Color::Green, &["running", "healthy", "ready", "reachable", "connected"]),
    (
        Color::Yellow,
        &[
            "deploying",
            "pending",
            "starting",
            "stopping",
            "silent",
            "disconnected",
            "draining",
            "overdue",
            "differs",
        ],
    ),
    (Color::Red, &["failing", "failed", "unhealthy", "unreachable", "lost", "error"]),
];

impl Screen {
    /// The standard output. Colors follow <https://no-color.org>.
    pub(crate) fn stdout() -> Self {
        if !std::io::stdout().is_terminal() {
            return Self::default();
        }
        let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        let is_dumb = std::env::var_os("TERM").is_none_or(|term| term == "dumb");
        let size = terminal_size::terminal_size();
        let width = size.map(|(width, _)| usize::from(width.0)).filter(|width| *width > 0);
        let height = size.map(|(_, height)| usize::from(height.0)).filter(|height| *height > 0);
        Self { width, height, has_colors: !is_set("NO_COLOR") && !is_dumb }
    }

    /// Colors `text` if it is a known status. Trailing spaces are ignored.
    pub(crate) fn color_status(&self, text: &str) -> String {
        let status = text.trim_end();
        let color = STATUS_COLORS.iter().find(|(_, statuses)| statuses.contains(&status));
        match color.filter(|_| self.has_colors) {
            Some((color, _)) => format!("\x1b[{}m{text}\x1b[0m", *color as u8),
            None => text.to_owned(),
        }
    }

    /// Escapes control characters, apart from the colors of [`Self::color_status`].
    pub(crate) fn escape(&self, text: &str) -> String {
        let mut escaped = String::with_capacity(text.len());
        for part in text.split_inclusive("\x1b[0m") {
            let start = part.strip_suffix("\x1b[0m").and_then(|rest| rest.rfind('\x1b'));
            let (before, colored) = part.split_at(start.unwrap_or(part.len()));
            let status = colored.split_once('m').and_then(|(_, rest)| rest.strip_suffix("\x1b[0m"));
            let is_own =
                status.is_some_and(|it| !it.contains(char::is_control) && self.color_status(it) == colored);
            escaped += &if is_own { escape(before) + colored } else { escape(part) };
        }
        escaped
    }
}

/// Shortens `text` to `width` characters.
pub(crate) fn truncate(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    let kept: String = text.chars().take(width.saturating_sub(3)).collect();
    format!("{kept}...")
}

/// Asks a question that `y` confirms. Without a terminal, succeeds without asking.
///
/// # Errors
/// If the answer is no.
pub fn confirm(question: &str) -> Result<(), ExitError> {
    if !(std::io::stdin().is_terminal() && std::io::stderr().is_terminal()) {
        return Ok(());
    }
    ask(question, std::io::stdin().lock())
}

/// `None` if nobody can answer.
pub(crate) fn ask_on_terminal(question: &str) -> Option<Result<(), ExitError>> {
    if !std::io::stderr().is_terminal() {
        return None;
    }
    if std::io::stdin().is_terminal() {
        return Some(ask(question, std::io::stdin().lock()));
    }
    // The standard input may have the data of the command.
    let terminal = std::io::stdout().is_terminal().then(|| std::fs::File::open("/dev/tty").ok())??;
    Some(ask(question, std::io::BufReader::new(terminal)))
}

fn ask(question: &str, mut input: impl std::io::BufRead) -> Result<(), ExitError> {
    // The question goes to standard error, so that it is visible if the output goes to a file.
    let _ = write!(std::io::stderr(), "{} [y/N] ", escape_line(question));
    let mut answer = String::new();
    let read = input.read_line(&mut answer);
    if read.is_ok() && ["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()) {
        return Ok(());
    }
    Err(ExitError::new(exit_code::FAILED, "cancelled; nothing was changed"))
}

/// Prints progress: on a terminal the latest lines replace the previous ones, elsewhere new lines are appended.
pub(crate) struct Progress {
    screen: Screen,
    latest: Vec<String>,
}

impl Progress {
    pub(crate) fn new(screen: Screen) -> Self {
        Self { screen, latest: Vec::new() }
    }

    /// Whether lines are replaced, so that they may change every second.
    pub(crate) fn is_live(&self) -> bool {
        self.screen.width.is_some()
    }

    /// Shows the current state, one line per object, always in the same order.
    pub(crate) fn update(&mut self, lines: Vec<String>) -> Result<(), ExitError> {
        let lines: Vec<String> = lines.iter().map(|line| escape_line(line)).collect();
        let text = self.text(&lines);
        self.latest = lines;
        print_bytes(text.as_bytes())
    }

    fn text(&self, lines: &[String]) -> String {
        let Some(width) = self.screen.width else {
            let is_new = |(at, line): &(usize, &String)| self.latest.get(*at) != Some(*line);
            return lines.iter().enumerate().filter(is_new).map(|(_, line)| format!("{line}\n")).collect();
        };
        if lines == self.latest {
            return String::new();
        }
        let up = match self.latest.len() {
            0 => String::new(),
            lines => format!("\x1b[{lines}A"),
        };
        let lines = lines.iter().map(|line| format!("\x1b[2K{}\n", truncate(line, width)));
        format!("{up}{}\x1b[J", lines.collect::<String>())
    }

    /// Prints lines that stay above the progress.
    pub(crate) fn note(&mut self, text: &str) -> Result<(), ExitError> {
        if self.screen.width.is_none() || self.latest.is_empty() {
            return print(&format!("{text}\n"));
        }
        let lines = std::mem::take(&mut self.latest);
        print_bytes(format!("\x1b[{}A\x1b[J{}\n", lines.len(), escape(text)).as_bytes())?;
        self.update(lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_only_changed_lines_without_terminal() {
        let mut progress = Progress::new(Screen::default());
        let lines = |lines: &[&str]| lines.iter().map(|line| (*line).to_owned()).collect::<Vec<_>>();
        assert_eq!(progress.text(&lines(&["a 1", "b 1"])), "a 1\nb 1\n");
        progress.latest = lines(&["a 1", "b 1"]);
        assert_eq!(progress.text(&lines(&["a 1", "b 2"])), "b 2\n");
        assert_eq!(progress.text(&lines(&["a 1", "b 1"])), "");
    }

    #[test]
    fn replaces_lines_on_terminal() {
        let screen = Screen { width: Some(5), ..Screen::default() };
        let mut progress = Progress::new(screen);
        progress.latest = vec!["old".to_owned()];
        assert_eq!(progress.text(&["longer".to_owned()]), "\x1b[1A\x1b[2Klo...\n\x1b[J");
        assert_eq!(progress.text(&["old".to_owned()]), "");
    }

    #[test]
    fn colors_status_only_if_enabled() {
        let screen = Screen { has_colors: true, ..Screen::default() };
        assert_eq!(screen.color_status("failing  "), "\x1b[31mfailing  \x1b[0m");
        assert_eq!(screen.color_status("whatever"), "whatever");
        assert_eq!(Screen::default().color_status("failing"), "failing");
    }
}
