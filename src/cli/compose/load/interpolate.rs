//! Replaces `$NAME`, `${NAME}` and `${NAME:-default}` and its relatives.

use std::collections::BTreeMap;

use super::reader::Reader;
use crate::compose::problems::Place;
use crate::compose::project::{Insertion, Substitution};

pub(super) type Variables = BTreeMap<String, String>;

/// Maximum depth of `${A:-${B:-...}}`.
const DEPTH_MAX: usize = 16;
const RESULT_BYTES_MAX: usize = 1 << 20;

enum Failure<'a> {
    Syntax,
    Required { name: &'a str, reason: &'a str },
    TooDeep,
    TooLong,
}

/// `None` after an error.
pub(super) fn in_compose_file(
    reader: &mut Reader,
    text: &str,
    place: &Place,
    variables: &Variables,
) -> Option<String> {
    if !text.contains('$') {
        return Some(text.to_owned());
    }
    reader.note_variable(place);
    let (result, unset) = interpolate(reader, text, place, &[variables])?;
    for name in unset {
        if reader.unset.insert(name.to_owned()) {
            reader.warn(
                place,
                format!("the variable {name} is not set, so it is empty where no stored secret stands in; set it in .env, or write $$ for $"),
            );
        }
    }
    let problem = match result {
        Ok(text) => return Some(text),
        Err(Failure::Required { name, reason: "" }) => {
            format!("the variable {name} needs a value; set it in .env")
        }
        Err(Failure::Required { name, reason }) => {
            format!("the variable {name} needs a value: {reason}")
        }
        Err(failure) => describe(&failure),
    };
    reader.error(place, problem);
    reader.note_failure(place);
    None
}

/// The first of `layers` that has a variable counts. Messages name none, since `$word` may be a part of a password.
pub(super) fn in_env_file(
    reader: &mut Reader,
    text: &str,
    place: &Place,
    layers: &[&Variables],
) -> Option<String> {
    let (result, unset) = interpolate(reader, text, place, layers)?;
    if !unset.is_empty() {
        reader.warn(
            place,
            "a variable in this value is not set, so it is empty; set it, or keep $ with single quotes",
        );
    }
    result.inspect_err(|failure| reader.error(place, describe(failure))).ok()
}

fn describe(failure: &Failure) -> String {
    match failure {
        Failure::Syntax => {
            "expected ${NAME}, ${NAME:-default} or ${NAME:?message}; write $$ for $".to_owned()
        }
        Failure::Required { .. } => "a variable in this value is required; set it".to_owned(),
        Failure::TooDeep => format!("variables must not nest deeper than {DEPTH_MAX}"),
        Failure::TooLong => format!("with its variables, a value may have {} MiB", RESULT_BYTES_MAX >> 20),
    }
}

/// The result, and the variables that were not set. `None` if the project is too large.
fn interpolate<'a>(
    reader: &mut Reader,
    text: &'a str,
    place: &Place,
    layers: &[&Variables],
) -> Option<(Result<String, Failure<'a>>, Vec<&'a str>)> {
    let mut run = Run {
        layers,
        result: String::new(),
        unset: Vec::new(),
        inserted: Variables::new(),
        insertions: Vec::new(),
    };
    let outcome = run.text(text, 0);
    reader.count_text(place, run.result.len())?;
    run.unset.iter().try_for_each(|_| reader.count(place, 0))?;
    if !run.unset.is_empty() {
        reader.incomplete_values.insert((place.clone(), run.result.clone()));
    }
    if !run.insertions.is_empty() {
        reader.substitutions.push(Substitution {
            place: place.clone(),
            result: run.result.clone(),
            variables: run.inserted,
            insertions: run.insertions,
        });
    }
    Some((outcome.map(|()| run.result), run.unset))
}

struct Run<'a, 'b> {
    layers: &'b [&'b Variables],
    result: String,
    unset: Vec<&'a str>,
    inserted: Variables,
    insertions: Vec<Insertion>,
}

impl<'a, 'b> Run<'a, 'b> {
    fn text(&mut self, mut text: &'a str, depth: usize) -> Result<(), Failure<'a>> {
        if depth > DEPTH_MAX {
            return Err(Failure::TooDeep);
        }
        while let Some((before, after)) = text.split_once('$') {
            self.push(before)?;
            text = if let Some(braced) = after.strip_prefix('{') {
                let (expression, rest) = split_at_brace(braced).ok_or(Failure::Syntax)?;
                self.expression(expression, depth)?;
                rest
            } else if let Some((name, rest)) = split_name(after) {
                self.expression(name, depth)?;
                rest
            } else {
                self.push("$")?;
                after.strip_prefix('$').unwrap_or(after)
            };
        }
        self.push(text)
    }

    /// What stands between `${` and `}`.
    fn expression(&mut self, expression: &'a str, depth: usize) -> Result<(), Failure<'a>> {
        let (name, rest) = split_name(expression).ok_or(Failure::Syntax)?;
        let value: Option<&'b String> = self.layers.iter().find_map(|layer| layer.get(name));
        if rest.is_empty() {
            self.unset.extend(value.is_none().then_some(name));
            return self.insert(name, value);
        }
        let value = value.filter(|value| !(value.is_empty() && rest.starts_with(':')));
        let operation = rest.strip_prefix(':').unwrap_or(rest).split_at_checked(1);
        match (operation, value) {
            (Some(("-" | "?", _)), Some(_)) => self.insert(name, value),
            (Some(("-", other)), None) | (Some(("+", other)), Some(_)) => self.text(other, depth + 1),
            (Some(("+", _)), None) => Ok(()),
            (Some(("?", reason)), None) => Err(Failure::Required { name, reason }),
            _ => Err(Failure::Syntax),
        }
    }

    fn insert(&mut self, name: &str, value: Option<&String>) -> Result<(), Failure<'a>> {
        let start = self.result.len();
        self.push(value.map_or("", String::as_str))?;
        let range = start..self.result.len();
        self.insertions.push(Insertion { name: name.to_owned(), range, is_set: value.is_some() });
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            self.inserted.insert(name.to_owned(), value.clone());
        }
        Ok(())
    }

    fn push(&mut self, text: &str) -> Result<(), Failure<'a>> {
        if self.result.len() + text.len() > RESULT_BYTES_MAX {
            return Err(Failure::TooLong);
        }
        self.result.push_str(text);
        Ok(())
    }
}

fn split_name(text: &str) -> Option<(&str, &str)> {
    let length = text.find(|it: char| !it.is_ascii_alphanumeric() && it != '_').unwrap_or(text.len());
    text.split_at_checked(length).filter(|_| length > 0 && !text.starts_with(|it: char| it.is_ascii_digit()))
}

/// Splits at the `}` that matches an open brace before `text`, or else at the last one.
fn split_at_brace(text: &str) -> Option<(&str, &str)> {
    let mut open = 1_usize;
    let matching = text.find(|character| {
        open = open + usize::from(character == '{') - usize::from(character == '}');
        open == 0
    });
    let end = matching.or_else(|| text.rfind('}'))?;
    text.get(..end).zip(text.get(end + 1..))
}
