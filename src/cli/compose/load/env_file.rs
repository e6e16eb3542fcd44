//! Reads `.env`, and the files of `env_file` and `label_file`. Messages quote nothing from them.

use platformd_base::env::text::is_invisible;

use super::interpolate::{self, Variables};
use super::reader::{Reader, Source};
use crate::compose::problems::Place;

#[derive(Clone, Copy)]
pub(super) enum Format {
    /// With quotes, comments and variables.
    Usual,
    /// All that follows `=` is the value.
    Raw,
}

/// The variables of some files, of which later ones win.
#[derive(Default)]
pub(super) struct Entries {
    pub values: Variables,
    pub places: std::collections::BTreeMap<String, Place>,
}

impl Entries {
    /// Adds the variables of a file. References are looked up in `outer`, and then among the earlier entries.
    pub fn read(
        &mut self,
        reader: &mut Reader,
        source: &Source,
        is_required: bool,
        format: Format,
        outer: &[&Variables],
    ) {
        let Some((text, file)) = reader.read(source, is_required) else { return };
        let mut place = Place { file, line: 1 };
        let mut rest = text.as_str();
        while !rest.is_empty() && !reader.is_exhausted() {
            let (statement, after) = statement(rest, format);
            let layers = || [outer, &[&self.values]].concat();
            let entry = match statement {
                Statement::Blank => None,
                Statement::Invalid(problem) => {
                    reader.count(&place, 0).and_then(|()| reader.refuse(&place, problem))
                }
                Statement::Bare(name) => Some(name).zip(outer.iter().find_map(|it| it.get(name)).cloned()),
                Statement::Literal(name, value) => Some((name, value)),
                Statement::Template(name, value) => {
                    Some(name).zip(interpolate::in_env_file(reader, &value, &place, &layers()))
                }
            };
            if let Some((name, value)) =
                entry.filter(|(_, value)| reader.count(&place, value.len()).is_some())
            {
                self.values.insert(name.to_owned(), value);
                self.places.insert(name.to_owned(), place.clone());
            }
            let lines = rest.get(..rest.len() - after.len()).unwrap_or_default().matches('\n').count();
            place.line += u32::try_from(lines).unwrap_or_default();
            rest = after;
        }
    }
}

enum Statement<'a> {
    Blank,
    Invalid(&'static str),
    /// A name that takes its value from the environment.
    Bare(&'a str),
    Literal(&'a str, String),
    Template(&'a str, String),
}

fn is_blank(character: char) -> bool {
    character != '\n' && (character.is_whitespace() || is_invisible(character))
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

/// The first statement of `text`, and what follows it.
fn statement(text: &str, format: Format) -> (Statement<'_>, &str) {
    const EXPECTED: &str =
        "expected NAME=value, with letters, digits and '_' in the name; start a comment with #";
    let mut text = text.trim_start_matches(is_blank);
    if text.is_empty() || text.starts_with(['#', '\n']) {
        return (Statement::Blank, split_line(text).1);
    }
    if let Format::Raw = format {
        let (line, rest) = split_line(text);
        let statement = match line.split_once('=') {
            Some((name, _)) if name.is_empty() || name.contains(is_blank) => Statement::Invalid(EXPECTED),
            Some((name, value)) => Statement::Literal(name, value.to_owned()),
            None => Statement::Bare(line.trim_end()),
        };
        return (statement, rest);
    }
    if let Some(exported) = text.strip_prefix("export").filter(|rest| rest.starts_with(is_blank)) {
        text = exported.trim_start_matches(is_blank);
    }
    let rest = text.trim_start_matches(|it: char| it.is_alphanumeric() || "_.-[]".contains(it));
    let name = text.strip_suffix(rest).unwrap_or_default();
    let rest = rest.trim_start_matches(is_blank);
    let Some(value) = rest.strip_prefix(['=', ':']).filter(|_| !name.is_empty()) else {
        let (line, rest) = split_line(rest);
        return (if line.is_empty() { Statement::Bare(name) } else { Statement::Invalid(EXPECTED) }, rest);
    };
    let value = value.trim_start_matches(is_blank);
    let Some(quote) = value.chars().next().filter(|it| matches!(it, '"' | '\'')) else {
        let (line, rest) = split_line(value);
        let value = line.split_once(" #").map_or(line, |(value, _comment)| value);
        return (Statement::Template(name, value.trim_end().to_owned()), rest);
    };
    match quoted(value, quote) {
        Some((value, rest)) if quote == '"' => (Statement::Template(name, value), rest),
        Some((value, rest)) => (Statement::Literal(name, value), rest),
        None => (Statement::Invalid("the quote of this value is never closed; close it"), ""),
    }
}

/// The text within the quotes at the start of `text`, and what follows them.
fn quoted(text: &str, quote: char) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut characters = text.get(1..)?.chars();
    loop {
        match characters.next()? {
            '\\' => match characters.next()? {
                escaped if escaped == quote => value.push(quote),
                escaped if quote == '\'' => value.extend(['\\', escaped]),
                '$' => value.push_str("$$"),
                '\\' => value.push('\\'),
                '0' => match characters.as_str().get(..3).and_then(|it| u8::from_str_radix(it, 8).ok()) {
                    Some(code) => value.extend(characters.nth(2).and(Some(char::from(code)))),
                    None => value.push_str("\\0"),
                },
                escaped => {
                    match "abfnrtv".find(escaped).and_then(|at| "\x07\x08\x0c\n\r\t\x0b".chars().nth(at)) {
                        Some(control) => value.push(control),
                        None => value.extend(['\\', escaped]),
                    }
                }
            },
            character if character == quote => return Some((value, characters.as_str())),
            character => value.push(character),
        }
    }
}
