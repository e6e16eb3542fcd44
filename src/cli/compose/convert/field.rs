//! Reads the values of a project by their types, and reports problems at their lines.

use std::cell::RefCell;
use std::fmt::Display;
use std::str::FromStr;

use crate::compose::problems::{Place, Problems};
use crate::compose::project::{Node, Value};
use platformd_core::domain::parse_duration;

/// Minimum similarity of a suggested key, from 0 to 1.
const SIMILARITY_MIN: f64 = 0.6;

/// A key of a Compose file, which may be missing. No message quotes its value, which may be a secret.
#[derive(Clone, Copy)]
pub(super) struct Field<'a> {
    /// For an item of a list, the key of the list.
    pub(super) key: &'a str,
    pub(super) node: Option<&'a Node>,
    /// For a missing key, the place of its parent.
    pub(super) place: &'a Place,
    problems: &'a RefCell<Problems>,
}

impl<'a> Field<'a> {
    pub(super) fn root(node: &'a Node, problems: &'a RefCell<Problems>) -> Self {
        Self { key: "", node: Some(node), place: &node.place, problems }
    }

    /// Gives a key that may be missing its name for messages.
    pub(super) fn named(self, key: &'a str) -> Self {
        Self { key, ..self }
    }

    fn child(self, key: &'a str, node: &'a Node) -> Self {
        Self { key, node: Some(node).filter(|it| it.value != Value::Null), place: &node.place, ..self }
    }

    pub(super) fn get(self, key: &str) -> Self {
        match self.node.and_then(Node::as_map).and_then(|map| map.get_key_value(key)) {
            Some((key, node)) => self.child(key, node),
            None => Self { node: None, ..self },
        }
    }

    /// Whether the key has a value other than null and an empty text, list or map.
    pub(super) fn is_set(self) -> bool {
        self.node.is_some_and(|node| match &node.value {
            Value::Text(text) => !text.is_empty(),
            Value::List(list) => !list.is_empty(),
            Value::Map(map) => !map.is_empty(),
            Value::Null | Value::Bool(_) | Value::Number(_) => true,
        })
    }

    pub(super) fn or(self, other: Self) -> Self {
        if self.is_set() { self } else { other }
    }

    /// Whether any part of the project has one so far.
    pub(super) fn has_errors(self) -> bool {
        !self.problems.borrow().errors.is_empty()
    }

    pub(super) fn error(self, text: impl Display) {
        self.problems.borrow_mut().error(self.place, format!("{}: {text}", self.key));
    }

    pub(super) fn warn(self, text: impl Display) {
        self.problems.borrow_mut().warn(self.place, format!("{}: {text}", self.key));
    }

    pub(super) fn refuse_if_set(self, text: &str) {
        if self.is_set() {
            self.error(text);
        }
    }

    pub(super) fn warn_if_set(self, text: &str) {
        if self.is_set() {
            self.warn(text);
        }
    }

    fn read<T>(self, expected: &str, convert: impl FnOnce(&'a Node) -> Option<T>) -> Option<T> {
        let value = convert(self.node?);
        if value.is_none() {
            self.error(format!("expected {expected}"));
        }
        value
    }

    /// An empty text, which is what an unset variable leaves, counts as missing.
    pub(super) fn parse<T>(self, expected: &str, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        self.is_set().then(|| self.read(expected, |node| parse(&node.to_text()?)))?
    }

    pub(super) fn entries(self) -> Vec<Self> {
        let map = self.read("a map", Node::as_map);
        map.into_iter().flatten().map(|(key, node)| self.child(key, node)).collect()
    }

    /// A single value counts as a list of one.
    pub(super) fn items(self) -> Vec<Self> {
        match self.node.and_then(Node::as_list) {
            Some(list) => list.iter().map(|node| self.child(self.key, node)).collect(),
            None => Vec::from_iter(self.is_set().then_some(self)),
        }
    }

    /// Also an empty one.
    pub(super) fn raw_text(self) -> Option<String> {
        self.read("a text or a number", Node::to_text)
    }

    pub(super) fn text(self) -> Option<String> {
        self.raw_text().filter(|text| !text.is_empty())
    }

    pub(super) fn texts(self) -> Vec<String> {
        self.items().into_iter().filter_map(Self::raw_text).collect()
    }

    pub(super) fn is(self, text: &str) -> bool {
        self.node.and_then(Node::to_text).is_some_and(|it| it == text)
    }

    pub(super) fn optional_flag(self) -> Option<bool> {
        self.parse("true or false", parse_flag)
    }

    pub(super) fn flag(self) -> bool {
        self.optional_flag().unwrap_or_default()
    }

    pub(super) fn integer<T: FromStr>(self) -> Option<T> {
        self.parse("a whole number in the range of this key", |text| text.parse().ok())
    }

    pub(super) fn port(self) -> Option<u16> {
        self.parse("a port from 1 to 65535", |text| text.parse().ok().filter(|port| *port != 0))
    }

    /// `None` also for 0, which means no limit.
    pub(super) fn cpus(self) -> Option<f64> {
        let parse = |text: &str| text.parse::<f64>().ok().filter(|it| it.is_finite() && *it >= 0.0);
        self.parse("a number such as 0.5", parse).filter(|cpus| *cpus > 0.0).map(|cpus| cpus.max(0.001))
    }

    /// Rounded up. `None` also for 0, which means the default.
    pub(super) fn seconds(self) -> Option<u32> {
        self.parse("a duration such as 30s or 1m30s", parse_seconds).filter(|seconds| *seconds > 0)
    }

    /// -1 means no limit.
    pub(super) fn bytes(self) -> Option<i64> {
        self.parse("a size such as 512m", parse_bytes)
    }

    /// A text is octal. A number is what YAML has made of an octal one.
    pub(super) fn mode(self) -> Option<u32> {
        let radix = if self.node.is_some_and(|it| matches!(it.value, Value::Text(_))) { 8 } else { 10 };
        let parse = |text: &str| u32::from_str_radix(text.trim_start_matches("0o"), radix).ok();
        self.parse("an octal mode such as 0440", |text| parse(text).filter(|mode| *mode <= 0o7777))
    }

    /// Reports the keys that are neither in `known`, which spaces separate, nor extensions for other tools.
    pub(super) fn check_keys(self, known: &str) -> Self {
        for entry in self.entries() {
            let is_foreign = entry.key.starts_with("x-") && entry.key != super::EXTENSION;
            if is_foreign || known.split_whitespace().any(|key| key == entry.key) {
                continue;
            }
            let scored = known
                .split_whitespace()
                .map(|key| (strsim::normalized_damerau_levenshtein(key, entry.key), key));
            match scored.filter(|(score, _)| *score >= SIMILARITY_MIN).max_by(|a, b| a.0.total_cmp(&b.0)) {
                Some((_, key)) => entry.error(format!("unknown key; did you mean '{key}'?")),
                None => entry.error("unknown key; remove it, or check its indentation"),
            }
        }
        self
    }
}

pub(super) fn parse_flag(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "y" | "yes" | "on" => Some(true),
        "false" | "n" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// Rounded up. An empty text, as an unset variable leaves it, counts as 0.
fn parse_seconds(text: &str) -> Option<u32> {
    if text.is_empty() {
        return Some(0);
    }
    parse_duration(text).ok()?.as_nanos().div_ceil(1_000_000_000).try_into().ok()
}

/// Docker's format, in which all units are powers of 1,024.
fn parse_bytes(text: &str) -> Option<i64> {
    if text == "-1" {
        return Some(-1);
    }
    let digits = text.find(|it: char| !it.is_ascii_digit() && it != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at_checked(digits)?;
    let unit = unit.trim().to_ascii_lowercase();
    let prefix = unit.strip_suffix("ib").or(unit.strip_suffix('b')).unwrap_or(&unit);
    let factor = 1_u128 << (10 * ["", "k", "m", "g", "t"].iter().position(|it| *it == prefix)?);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    (format!("{whole}{fraction}").parse::<u128>().ok()?.checked_mul(factor)? / divisor).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations_and_sizes_as_compose_does() {
        let seconds = ["0", "1m30s", "1.5m", "200ms", "1h0m0s", "30", "s", "1..2s", "-1s"].map(parse_seconds);
        assert_eq!(seconds, [Some(0), Some(90), Some(90), Some(1), Some(3_600), None, None, None, None]);
        let bytes =
            ["1024", "2k", "1.5G", "64MB", "1 GiB", "-1", "1x", "g", "1m1", "99999999999t"].map(parse_bytes);
        let sizes = [1024, 2048, 3 << 29, 64 << 20, 1 << 30, -1].map(Some);
        assert_eq!(bytes.split_at(6), (&sizes[..], &[None; 4][..]));
    }
}
