//! Reads fields of JSON objects and collects all problems of a document.
//!
//! Call [`Fields::open`], a getter for each field, and [`Fields::finish`]. A getter reports a wrong type and
//! returns `None`, as for a missing or `null` field. Error codes are those of the Play framework.

use std::cell::RefCell;
use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::decode::AppError;
use super::limits::{self, Size};
use platformd_core::api_types::definitions::Warning;
use platformd_core::domain::Violation;

/// Maximum number of problems of each kind that are reported for a document. A body may have millions.
const PROBLEMS_MAX: usize = 100;
/// Maximum number of warnings per document. They are sent as headers.
const WARNINGS_MAX: usize = 20;
/// Minimum similarity, from 0 to 1, at which a known field is suggested for an unknown one.
const SIMILARITY_MIN: f64 = 0.7;
/// What other tools call a field, in lower case, and its name here. They are too different to be found by similarity.
const SYNONYMS: [(&str, &str); 5] = [
    ("command", "cmd"),
    ("arguments", "args"),
    ("environment", "env"),
    ("memory", "mem"),
    ("replicas", "instances"),
];
/// Longest path in a warning.
const WARNING_PATH_CHARS_MAX: usize = 120;

/// Readable messages for the error codes of this module.
const ERROR_MESSAGES: [(&str, &str); 11] = [
    ("error.path.missing", "is missing"),
    ("error.expected.jsstring", "expected a string"),
    ("error.expected.jsnumber", "expected a number"),
    ("error.expected.int", "expected a whole number"),
    ("error.expected.jsboolean", "expected true or false"),
    ("error.expected.jsobject", "expected an object"),
    ("error.expected.jsarray", "expected a list"),
    ("error.minLength", "must not be empty"),
    ("error.min", "is too small"),
    ("error.max", "is too large"),
    ("error.unknown.enum.literal", "is not one of the possible values"),
];

/// Errors and warnings about one document.
#[derive(Debug, Default)]
pub(super) struct Problems(RefCell<Lists>);

#[derive(Debug, Default)]
struct Lists {
    /// The document contains a stored definition, to which [`limits`] do not apply.
    is_stored: bool,
    limits: Vec<Violation>,
    json: Vec<Violation>,
    semantic: Vec<Violation>,
    warnings: Vec<Warning>,
    #[cfg(test)]
    known_paths: Vec<String>,
}

impl Problems {
    /// For a stored definition, merged with fields that were checked before.
    pub(super) fn without_limits() -> Self {
        Self(RefCell::new(Lists { is_stored: true, ..Lists::default() }))
    }

    pub(super) fn is_stored(&self) -> bool {
        self.0.borrow().is_stored
    }

    /// Reports an exceeded limit. Returns whether the value may be read nevertheless.
    pub(super) fn exceeds_limit(&self, violation: Violation) -> bool {
        let lists = &mut *self.0.borrow_mut();
        if !lists.is_stored {
            push_violation(&mut lists.limits, &violation.path, violation.message);
        }
        lists.is_stored
    }

    /// Reports the size of the definition at `path` if it is too large, unless a more specific limit was reported.
    pub(super) fn fits(&self, path: &str, size: Size) -> bool {
        let has_exceeded = !self.0.borrow().limits.is_empty();
        !has_exceeded && size.excess().is_none_or(|message| self.exceeds_limit(Violation::new(path, message)))
    }

    /// Reports a wrong type or a value out of range.
    pub(super) fn json_error(&self, path: &str, code: &str) {
        push_violation(&mut self.0.borrow_mut().json, path, code);
    }

    /// Reports a violated rule.
    pub(super) fn violation(&self, path: &str, message: impl Into<String>) {
        push_violation(&mut self.0.borrow_mut().semantic, path, message);
    }

    /// Warns about a field that is ignored because it is not among the `known` ones.
    fn warn_unknown(&self, path: &str, name: &str, known: &[&str]) {
        if self.0.borrow().warnings.len() >= WARNINGS_MAX {
            return;
        }
        let name: String = name.chars().take(WARNING_PATH_CHARS_MAX).collect();
        let lower = name.to_ascii_lowercase();
        let similarity = |known: &str| {
            if SYNONYMS.contains(&(lower.as_str(), known)) {
                return 1.0;
            }
            strsim::normalized_damerau_levenshtein(&known.to_ascii_lowercase(), &lower)
        };
        let scored = known.iter().map(|known| (similarity(known), known));
        let best = scored.filter(|(score, _)| *score >= SIMILARITY_MIN).max_by(|a, b| a.0.total_cmp(&b.0));
        self.warn("unknown field", &format!("{path}/{name}"));
        if let Some(warning) = self.0.borrow_mut().warnings.last_mut() {
            let advice = best.map(|(_, known)| format!("; did you mean '{known}'?"));
            warning.refusal = Some(format!(
                "is unknown{}",
                advice.as_deref().unwrap_or("; remove it, or move it to its place")
            ));
            warning.message.extend(advice);
        }
    }

    /// Warns about a field that is accepted but has no effect.
    pub(super) fn warn(&self, what: &str, path: &str) {
        let warnings = &mut self.0.borrow_mut().warnings;
        if warnings.len() < WARNINGS_MAX {
            let path: String = path.chars().take(WARNING_PATH_CHARS_MAX).collect();
            warnings.push(Warning::new(path.clone(), format!("{what} '{path}'")));
        }
    }

    /// Adds the problems of a part of the document that was decoded separately, and returns its `value` unless it has
    /// errors. These count as violated rules, so they do not hide those of the rest.
    pub(super) fn absorb<T>(&self, part: Self, value: Option<T>) -> Option<T> {
        let result = part.into_result(value);
        let errors = result.as_ref().err().map_or(&[][..], AppError::violations);
        errors.iter().for_each(|error| self.violation(&error.path, &error.message));
        let (value, more) = result.ok()?;
        let warnings = &mut self.0.borrow_mut().warnings;
        warnings.extend(more);
        warnings.truncate(WARNINGS_MAX);
        Some(value)
    }

    /// Returns the value and the warnings.
    ///
    /// # Errors
    /// Exceeded limits if there are any, otherwise wrong types, otherwise violated rules.
    pub(super) fn into_result<T>(self, value: Option<T>) -> Result<(T, Vec<Warning>), AppError> {
        let lists = self.0.into_inner();
        if !lists.limits.is_empty() {
            return Err(AppError::NotValid(lists.limits));
        }
        if !lists.json.is_empty() {
            return Err(AppError::InvalidJson(lists.json));
        }
        if !lists.semantic.is_empty() {
            return Err(AppError::NotValid(lists.semantic));
        }
        let absent = || AppError::InvalidJson(vec![Violation::new("/", "error.expected.jsobject")]);
        Ok((value.ok_or_else(absent)?, lists.warnings))
    }

    /// Returns the warnings and ignores all errors.
    pub(super) fn into_only_warnings(self) -> Vec<Warning> {
        self.0.into_inner().warnings
    }

    /// Paths of all fields that the decoder has asked for, whether the document has them or not.
    #[cfg(test)]
    pub(super) fn into_known_paths(self) -> Vec<String> {
        self.0.into_inner().known_paths
    }

    /// Returns the warnings and ignores violated rules.
    ///
    /// # Errors
    /// Exceeded limits and wrong types.
    pub(super) fn into_warnings(self) -> Result<Vec<String>, AppError> {
        self.0.borrow_mut().semantic.clear();
        self.into_result(Some(())).map(|((), warnings)| Warning::messages(warnings))
    }
}

/// The message, with text in place of an error code.
pub(super) fn readable_message(violation: &Violation) -> &str {
    let meaning = ERROR_MESSAGES.iter().find(|(code, _)| *code == violation.message);
    meaning.map_or(violation.message.as_str(), |(_, meaning)| meaning)
}

fn push_violation(list: &mut Vec<Violation>, path: &str, message: impl Into<String>) {
    if list.len() < PROBLEMS_MAX {
        list.push(Violation::new(if path.is_empty() { "/" } else { path }, message));
    }
}

pub(super) struct Item<'v> {
    pub(super) path: String,
    pub(super) value: &'v Value,
}

/// A JSON object that is being read.
pub(super) struct Fields<'v, 'p> {
    path: String,
    map: &'v Map<String, Value>,
    known: Vec<&'static str>,
    problems: &'p Problems,
}

impl<'v, 'p> Fields<'v, 'p> {
    /// Reports a `value` that is not an object. `path` is empty for the whole document.
    pub(super) fn open(value: &'v Value, path: impl Into<String>, problems: &'p Problems) -> Option<Self> {
        let path = path.into();
        match value.as_object() {
            Some(map) => Some(Self::of(map, path, problems)),
            None => {
                problems.json_error(&path, "error.expected.jsobject");
                None
            }
        }
    }

    pub(super) fn of(map: &'v Map<String, Value>, path: impl Into<String>, problems: &'p Problems) -> Self {
        Self { path: path.into(), map, known: Vec::new(), problems }
    }

    pub(super) fn path(&self) -> &str {
        &self.path
    }

    pub(super) fn path_of(&self, name: &str) -> String {
        format!("{}/{name}", self.path)
    }

    /// Reports a violated rule.
    pub(super) fn violation(&self, name: &str, message: impl Into<String>) {
        self.problems.violation(&self.path_of(name), message);
    }

    /// Reports a wrong type or a value out of range.
    pub(super) fn json_error(&self, name: &str, code: &str) {
        self.problems.json_error(&self.path_of(name), code);
    }

    pub(super) fn problems(&self) -> &'p Problems {
        self.problems
    }

    /// The value of a field, unless it is missing or null.
    pub(super) fn value(&mut self, name: &'static str) -> Option<&'v Value> {
        self.known.push(name);
        self.map.get(name).filter(|value| !value.is_null())
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.map.contains_key(name)
    }

    /// Ignores fields without a warning.
    pub(super) fn skip(&mut self, names: &[&'static str]) {
        self.known.extend_from_slice(names);
    }

    /// Reports a missing field.
    pub(super) fn required<T>(&self, name: &str, value: Option<T>) -> Option<T> {
        // If the field has a wrong type, the getter has already reported it.
        if value.is_none() && self.map.get(name).is_none_or(Value::is_null) {
            self.json_error(name, "error.path.missing");
        }
        value
    }

    pub(super) fn text(&mut self, name: &'static str) -> Option<String> {
        let value = self.value(name)?;
        text_at(value, &self.path_of(name), self.problems)
    }

    pub(super) fn non_empty_text(&mut self, name: &'static str) -> Option<String> {
        let text = self.text(name)?;
        if text.is_empty() {
            self.json_error(name, "error.minLength");
            return None;
        }
        Some(text)
    }

    /// As [`Self::non_empty_text`], without control characters.
    pub(super) fn one_line(&mut self, name: &'static str) -> Option<String> {
        let text = self.non_empty_text(name);
        self.refuse_controls(name, text.as_deref());
        text
    }

    pub(super) fn refuse_controls(&self, name: &str, text: Option<&str>) {
        if text.is_some_and(|text| text.contains(char::is_control)) {
            self.violation(name, "must not contain a newline or another control character");
        }
    }

    pub(super) fn flag(&mut self, name: &'static str) -> Option<bool> {
        let value = self.value(name)?;
        if value.as_bool().is_none() {
            self.json_error(name, "error.expected.jsboolean");
        }
        value.as_bool()
    }

    pub(super) fn integer(&mut self, name: &'static str, min: u32, max: u32) -> Option<u32> {
        let value = self.value(name)?;
        integer_at(value, &self.path_of(name), (min, max), self.problems)
    }

    pub(super) fn signed_integer(&mut self, name: &'static str) -> Option<i32> {
        let value = self.value(name)?;
        whole_number_at(value, &self.path_of(name), self.problems)
    }

    pub(super) fn number(&mut self, name: &'static str, min: f64, max: f64) -> Option<f64> {
        let Some(number) = self.value(name)?.as_f64() else {
            self.json_error(name, "error.expected.jsnumber");
            return None;
        };
        if number < min {
            self.json_error(name, "error.min");
            return None;
        }
        if number > max {
            self.json_error(name, "error.max");
            return None;
        }
        Some(number)
    }

    /// A string that is not longer than a path.
    pub(super) fn short_text(&mut self, name: &'static str) -> Option<String> {
        let (text, max) = (self.non_empty_text(name)?, limits::PATH_BYTES_MAX);
        self.has_bytes_max(name, &text, max).then_some(text)
    }

    /// Reports the `text` of a field if it is longer than `max`.
    pub(super) fn has_bytes_max(&self, name: &str, text: &str, max: usize) -> bool {
        let message = || format!("must not be longer than {max} bytes, is {}", text.len());
        text.len() <= max || self.problems.exceeds_limit(Violation::new(self.path_of(name), message()))
    }

    /// The value of the choice that the field names, in any letter case.
    pub(super) fn choice<T: Copy>(&mut self, name: &'static str, choices: &[(&str, T)]) -> Option<T> {
        let text = self.text(name)?;
        let chosen = choices.iter().find(|(choice, _)| choice.eq_ignore_ascii_case(&text));
        if chosen.is_none() {
            let names: Vec<String> = choices.iter().map(|(choice, _)| format!("'{choice}'")).collect();
            self.wrong_choice(name, &names.join(", "));
        }
        chosen.map(|(_, value)| *value)
    }

    /// Reports Marathon's code, which programs may expect, and then the `choices` for people.
    pub(super) fn wrong_choice(&self, name: &str, choices: &str) {
        self.json_error(name, "error.unknown.enum.literal");
        self.json_error(name, &format!("expected one of {choices}"));
    }

    fn has_few_entries(&self, name: &str, count: usize) -> bool {
        let max = limits::entries_max(name);
        count <= max
            || self.problems.exceeds_limit(Violation::too_many(
                &self.path_of(name),
                count,
                limits::stated_max(name),
            ))
    }

    /// Reports more items than [`limits::entries_max`].
    pub(super) fn list(&mut self, name: &'static str) -> Option<Vec<Item<'v>>> {
        let value =
            self.value(name).filter(|it| self.has_few_entries(name, it.as_array().map_or(0, Vec::len)))?;
        items_at(value, &self.path_of(name), self.problems)
    }

    /// An object whose keys the user chooses. Reports more entries than [`limits::entries_max`].
    pub(super) fn map(&mut self, name: &'static str) -> Option<&'v Map<String, Value>> {
        let Some(map) = self.value(name)?.as_object() else {
            self.json_error(name, "error.expected.jsobject");
            return None;
        };
        self.has_few_entries(name, map.len()).then_some(map)
    }

    /// The size of this object without the fields `ignored`.
    pub(super) fn size(&self, ignored: &[&str]) -> Size {
        Size::of(self.map, ignored)
    }

    /// Warns about a list that has no effect, unless it is empty.
    pub(super) fn ignored_list(&mut self, name: &'static str) {
        if self.value(name).and_then(Value::as_array).is_some_and(|items| !items.is_empty()) {
            self.problems.warn("not supported, ignored:", &self.path_of(name));
        }
    }

    pub(super) fn texts(&mut self, name: &'static str) -> Option<Vec<String>> {
        let items = self.list(name)?;
        Some(items.iter().filter_map(|item| text_at(item.value, &item.path, self.problems)).collect())
    }

    pub(super) fn text_map(&mut self, name: &'static str) -> Option<BTreeMap<String, String>> {
        let map = self.map(name)?;
        let mut texts = BTreeMap::new();
        for (key, value) in map {
            let path = format!("{}/{key}", self.path_of(name));
            if let Some(text) = text_at(value, &path, self.problems) {
                texts.insert(key.clone(), text);
            }
        }
        Some(texts)
    }

    pub(super) fn object(&mut self, name: &'static str) -> Option<Fields<'v, 'p>> {
        let value = self.value(name)?;
        Fields::open(value, self.path_of(name), self.problems)
    }

    /// Rejects a field that is not supported yet, unless it is missing or empty. `what` is a plural noun.
    pub(super) fn unsupported(&mut self, name: &'static str, what: &str) {
        let Some(value) = self.value(name) else { return };
        let is_empty = match value {
            Value::Array(items) => items.is_empty(),
            Value::Object(map) => map.is_empty(),
            _ => false,
        };
        if !is_empty {
            self.violation(name, format!("{what} are not supported by this version yet; remove '{name}'"));
        }
    }

    fn unknown_names(&self) -> impl Iterator<Item = &String> {
        #[cfg(test)]
        self.problems.0.borrow_mut().known_paths.extend(self.known.iter().map(|name| self.path_of(name)));
        self.map.keys().filter(|name| !self.known.contains(&name.as_str()))
    }

    /// Rejects unknown fields. For objects that Marathon does not have.
    pub(super) fn finish_strictly(self) {
        for name in self.unknown_names().take(PROBLEMS_MAX) {
            let short: String = name.chars().take(WARNING_PATH_CHARS_MAX).collect();
            let message = format!("is unknown; expected {}", self.known.join(", "));
            self.problems.violation(&self.path_of(&short), message);
        }
    }

    /// Warns about unknown fields.
    pub(super) fn finish(self) {
        for name in self.unknown_names() {
            self.problems.warn_unknown(&self.path, name, &self.known);
        }
    }
}

pub(super) fn text_at(value: &Value, path: &str, problems: &Problems) -> Option<String> {
    if !value.is_string() {
        problems.json_error(path, "error.expected.jsstring");
    }
    value.as_str().map(str::to_owned)
}

pub(super) fn items_at<'v>(value: &'v Value, path: &str, problems: &Problems) -> Option<Vec<Item<'v>>> {
    let Some(values) = value.as_array() else {
        problems.json_error(path, "error.expected.jsarray");
        return None;
    };
    let item = |(at, value)| Item { path: format!("{path}({at})"), value };
    Some(values.iter().enumerate().map(item).collect())
}

/// An integer from `min` to `max`.
pub(super) fn integer_at(
    value: &Value,
    path: &str,
    (min, max): (u32, u32),
    problems: &Problems,
) -> Option<u32> {
    let number = whole_number_at(value, path, problems)?;
    let Some(number) = u32::try_from(number).ok().filter(|number| *number >= min) else {
        problems.json_error(path, "error.min");
        return None;
    };
    if number > max {
        problems.json_error(path, "error.max");
        return None;
    }
    Some(number)
}

fn whole_number_at(value: &Value, path: &str, problems: &Problems) -> Option<i32> {
    let Some(number) = value.as_f64() else {
        problems.json_error(path, "error.expected.jsnumber");
        return None;
    };
    // Play accepts 2.0 as an integer, but nothing beyond 32 bits.
    let is_whole = number.fract() == 0.0 && (f64::from(i32::MIN)..=f64::from(i32::MAX)).contains(&number);
    if !is_whole {
        problems.json_error(path, "error.expected.int");
        return None;
    }
    #[expect(clippy::cast_possible_truncation, reason = "range checked above")]
    let integer = number as i32;
    Some(integer)
}
