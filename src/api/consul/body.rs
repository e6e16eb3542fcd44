//! JSON bodies whose field names match in any letter case, as in Consul.

use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use serde_json::{Map, Value};

use super::duration::parse_duration;
use super::error::ConsulError;
use crate::extract::decoding::decode_bytes;
use crate::extract::read_body;
use crate::wire::decode::{BodyError, parse_json};

/// Largest JSON body. The values of a transaction have at most 512 KiB, and a third more in base64.
const JSON_BYTES_MAX: usize = 2 << 20;
/// Longest string other than the value of a key.
const TEXT_BYTES_MAX: usize = 4_096;

/// An object in a request body.
#[derive(Clone, Debug, Default)]
pub(super) struct Object(Map<String, Value>);

/// Reads and parses a body. An empty one is `null`.
///
/// # Errors
/// 400 for invalid JSON, 413 beyond a limit.
pub(super) async fn read_json(body: Body) -> Result<Value, ConsulError> {
    let bytes = read_body(body).await?;
    if bytes.len() > JSON_BYTES_MAX {
        let message = format!("Request body exceeds {JSON_BYTES_MAX} byte limit");
        return Err(ConsulError::new(StatusCode::PAYLOAD_TOO_LARGE, message));
    }
    Ok(decode_bytes(&bytes, parse_body).await?.unwrap_or_default())
}

fn parse_body(bytes: &[u8]) -> Result<Option<Value>, ConsulError> {
    parse_json(bytes).map_err(|error| match error {
        BodyError::TooLarge(violation) => {
            ConsulError::new(StatusCode::PAYLOAD_TOO_LARGE, violation.to_string())
        }
        BodyError::NotJson(why) | BodyError::Empty(why) => {
            ConsulError::bad_request(format!("Request decode failed: {why}"))
        }
    })
}

impl Object {
    /// # Errors
    /// 400 if the value is not an object. `null` counts as an empty one.
    pub(super) fn of(value: Value) -> Result<Self, ConsulError> {
        match value {
            Value::Object(fields) => Ok(Self(fields)),
            Value::Null => Ok(Self::default()),
            other => Err(ConsulError::bad_request(format!(
                "Request decode failed: expected an object, not {other}"
            ))),
        }
    }

    /// The value of a field; `None` if it is missing or null.
    pub(super) fn get(&self, name: &str) -> Option<&Value> {
        let exact = self.0.get(name);
        let found = exact.or_else(|| Some(self.0.iter().find(|(key, _)| key.eq_ignore_ascii_case(name))?.1));
        found.filter(|value| !value.is_null())
    }

    /// # Errors
    /// 400 if there are other fields than `names`.
    pub(super) fn allow_only(&self, names: &[&str]) -> Result<(), ConsulError> {
        let is_known = |field: &str| names.iter().any(|name| name.eq_ignore_ascii_case(field));
        let Some(unknown) = self.0.keys().find(|field| !is_known(field)) else { return Ok(()) };
        let message =
            format!("Failed to parse body: unknown field {unknown:?}; expected {}", names.join(", "));
        Err(ConsulError::bad_request(message))
    }

    /// A string, which is empty if the field is missing.
    pub(super) fn text(&self, name: &str) -> Result<&str, ConsulError> {
        let too_long = || invalid(name, &format!("a string of at most {TEXT_BYTES_MAX} bytes"));
        Some(self.long_text(name)?).filter(|text| text.len() <= TEXT_BYTES_MAX).ok_or_else(too_long)
    }

    /// As [`Self::text`], for fields that have a limit of their own.
    pub(super) fn long_text(&self, name: &str) -> Result<&str, ConsulError> {
        match self.get(name) {
            None => Ok(""),
            Some(Value::String(text)) => Ok(text),
            Some(_) => Err(invalid(name, "a string")),
        }
    }

    /// A number, or 0 if the field is missing.
    pub(super) fn number(&self, name: &str) -> Result<u64, ConsulError> {
        self.get(name)
            .map_or(Ok(0), |value| value.as_u64().ok_or_else(|| invalid(name, "a number from 0 on")))
    }

    pub(super) fn texts(&self, name: &str) -> Result<Option<Vec<String>>, ConsulError> {
        let Some(value) = self.get(name) else { return Ok(None) };
        let text = |item: &Value| item.as_str().map(str::to_owned);
        let texts = value.as_array().and_then(|items| items.iter().map(text).collect());
        texts.map(Some).ok_or_else(|| invalid(name, "a list of strings"))
    }

    /// Accepts a string such as `15s`, or a number: seconds if it is below 1000, otherwise nanoseconds.
    pub(super) fn duration(&self, name: &str) -> Result<Option<Duration>, ConsulError> {
        let parsed = match self.get(name) {
            None => return Ok(None),
            Some(Value::String(text)) if text.is_empty() => return Ok(None),
            Some(Value::String(text)) => parse_duration(text),
            Some(value) => value.as_u64().map(|number| match number {
                0..1000 => Duration::from_secs(number),
                _ => Duration::from_nanos(number),
            }),
        };
        parsed.map(Some).ok_or_else(|| invalid(name, "a duration such as 15s"))
    }
}

fn invalid(name: &str, expected: &str) -> ConsulError {
    ConsulError::bad_request(format!("Request decode failed: {name} must be {expected}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_field_names_in_any_case() {
        let body = parse_body(
            br#"{"ttl":"10s","LockDelay":5,"lockDelayNs":5000000000,"Flags":18446744073709551615,"X":null}"#,
        );
        let object = Object::of(body.unwrap().unwrap()).unwrap();
        assert_eq!(object.text("TTL").unwrap(), "10s");
        assert_eq!(object.duration("LockDelay").unwrap(), Some(Duration::from_secs(5)));
        assert_eq!(object.duration("LOCKDELAYNS").unwrap(), Some(Duration::from_secs(5)));
        assert_eq!(object.number("flags").unwrap(), u64::MAX);
        assert!(object.get("x").is_none() && object.texts("Checks").unwrap().is_none());
        assert!(object.text("LockDelay").is_err() && object.texts("ttl").is_err());
        assert!(parse_body(b" ").unwrap().is_none() && parse_body(b"{").is_err());
    }
}
