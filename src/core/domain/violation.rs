//! A broken rule in a document, with its JSON path.

use std::fmt;

/// Longest path and message, in characters. Both may quote a document.
const TEXT_CHARS_MAX: usize = 1_000;

/// The API lists violations in responses with status 422.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Violation {
    /// `/` for the whole document, `/field/sub`, list elements as `/list(0)`.
    pub path: String,
    pub message: String,
}

impl Violation {
    pub fn new(path: impl Into<String>, message: impl Into<String>) -> Self {
        Self { path: truncated(path.into()), message: truncated(message.into()) }
    }

    /// A list or map has `count` entries instead of at most `max`.
    pub fn too_many(path: &str, count: usize, max: usize) -> Self {
        Self::new(path, format!("must not have more than {max} entries, has {count}"))
    }

    /// Prefixes the path with `parent`, for a document that is nested in another.
    #[must_use]
    pub fn below(self, parent: &str) -> Self {
        let path = if self.path == "/" { "" } else { self.path.as_str() };
        Self { path: format!("{parent}{path}"), message: self.message }
    }
}

/// Limits the length of a message that quotes input.
pub fn truncated(text: String) -> String {
    match text.char_indices().nth(TEXT_CHARS_MAX).and_then(|(end, _)| text.get(..end)) {
        Some(start) => format!("{start}..."),
        None => text,
    }
}

/// Collects the violations of a definition.
#[derive(Default)]
pub(super) struct Violations(pub(super) Vec<Violation>);

impl Violations {
    pub(super) fn add(&mut self, path: impl Into<String>, message: impl Into<String>) {
        self.0.push(Violation::new(path, message));
    }

    pub(super) fn require(&mut self, holds: bool, path: &str, message: &str) {
        if !holds {
            self.add(path, message);
        }
    }

    pub(super) fn check_count(&mut self, count: usize, max: usize, path: &str) {
        if count > max {
            self.0.push(Violation::too_many(path, count, max));
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path, self.message)
    }
}
