//! Parses request bodies, and defines the errors for invalid ones.

use serde_json::{Map, Value, json};

use super::limits;
use platformd_base::env::text;
use platformd_core::domain::Violation;

/// The body is not a JSON object or array, which becomes 400, or exceeds a limit, which becomes 422.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// Contains the parser's message.
    #[error("invalid JSON: {0}")]
    NotJson(String),
    /// The body is empty, or a single string or number.
    #[error("{0}")]
    Empty(String),
    #[error("{0}")]
    TooLarge(Violation),
}

impl BodyError {
    /// The response body.
    pub fn body(&self) -> Value {
        match self {
            Self::NotJson(details) => json!({"message": "Invalid JSON", "details": details}),
            Self::Empty(details) => {
                json!({"message": "Please specify data in JSON format", "details": details})
            }
            Self::TooLarge(violation) => AppError::NotValid(vec![violation.clone()]).body(),
        }
    }
}

/// A JSON document is not a valid definition. Becomes 422.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppError {
    /// Wrong types or values out of range. Messages are codes of the Play framework, such as
    /// `error.expected.int`.
    #[error("invalid JSON: {}", join(.0))]
    InvalidJson(Vec<Violation>),
    /// All types are correct, but the definition violates rules or uses unsupported features.
    #[error("invalid definition: {}", join(.0))]
    NotValid(Vec<Violation>),
}

impl AppError {
    /// The response body.
    pub fn body(&self) -> Value {
        let (message, violations) = match self {
            Self::InvalidJson(violations) => ("Invalid JSON", violations),
            Self::NotValid(violations) => ("Object is not valid", violations),
        };
        json!({"message": message, "details": details(violations)})
    }

    /// Prefixes the path of each violation with `parent`, the path of the definition in a larger document.
    #[must_use]
    pub fn below(self, parent: &str) -> Self {
        let moved = |violations: Vec<Violation>| violations.into_iter().map(|it| it.below(parent)).collect();
        match self {
            Self::InvalidJson(violations) => Self::InvalidJson(moved(violations)),
            Self::NotValid(violations) => Self::NotValid(moved(violations)),
        }
    }

    pub fn violations(&self) -> &[Violation] {
        match self {
            Self::InvalidJson(violations) | Self::NotValid(violations) => violations,
        }
    }
}

impl From<Violation> for AppError {
    fn from(violation: Violation) -> Self {
        Self::NotValid(vec![violation])
    }
}

fn join(violations: &[Violation]) -> String {
    violations.iter().map(Violation::to_string).collect::<Vec<_>>().join("; ")
}

/// Merges violations with the same path and removes duplicates.
fn details(violations: &[Violation]) -> Vec<Value> {
    let mut merged: Vec<(&str, Vec<&str>)> = Vec::new();
    for violation in violations {
        match merged.iter_mut().find(|(path, _)| *path == violation.path) {
            Some((_, errors)) if errors.contains(&violation.message.as_str()) => {}
            Some((_, errors)) => errors.push(&violation.message),
            None => merged.push((&violation.path, vec![&violation.message])),
        }
    }
    merged.into_iter().map(|(path, errors)| json!({"path": path, "errors": errors})).collect()
}

/// Parses any JSON value in UTF-8 or UTF-16. `None` if the body is blank.
///
/// # Errors
/// [`BodyError`], also for more than 128 levels of nesting.
pub fn parse_json(bytes: &[u8]) -> Result<Option<Value>, BodyError> {
    let text = text::decode(bytes).map_err(|error| BodyError::NotJson(error.to_string()))?;
    if text.trim_ascii().is_empty() {
        return Ok(None);
    }
    limits::check_body(&text).map_err(BodyError::TooLarge)?;
    serde_json::from_str(&text).map(Some).map_err(|error| BodyError::NotJson(text::json_error(&text, &error)))
}

/// Parses a JSON object or array.
///
/// # Errors
/// As [`parse_json`], and for other values.
pub fn parse_body(bytes: &[u8]) -> Result<Value, BodyError> {
    let empty = || BodyError::Empty("the body is empty; expected an object".to_owned());
    let value = parse_json(bytes)?.ok_or_else(empty)?;
    let found = match &value {
        Value::Object(_) | Value::Array(_) => return Ok(value),
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
    };
    Err(BodyError::Empty(format!("the body is {found}; expected an object")))
}

/// The fields of an object that `json!` built.
pub fn into_map(value: Value) -> Map<String, Value> {
    match value {
        Value::Object(map) => map,
        _ => Map::new(),
    }
}
