//! Keeps text from tasks, definitions and masters from controlling the terminal.
//!
//! [`super::print()`], notes, errors and the log escape what they print. Only `logs`, `files`, `exec` and `kv get` print
//! bytes as they are.

use std::fmt::Write as _;

/// Escapes control characters, apart from newlines and tabs. JSON stays valid, since its strings have the same escapes.
pub fn escape(text: &str) -> String {
    escape_except(text, &['\n', '\t'])
}

/// Escapes all control characters, for text that must stay in one line or cell.
pub fn escape_line(text: &str) -> String {
    escape_except(text, &[])
}

fn escape_except(text: &str, kept: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        let changes_direction = matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        match character {
            _ if kept.contains(&character) || !(character.is_control() || changes_direction) => {
                escaped.push(character);
            }
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            '\t' => escaped.push_str("\\t"),
            _ => drop(write!(escaped, "\\u{:04x}", u32::from(character))),
        }
    }
    escaped
}
