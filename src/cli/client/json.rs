//! JSON that the command line passes on without reading it. To read it, decode it into a type.

use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::http::MasterClient;
use crate::output::print;
use crate::{ExitError, exit_code};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Json(Value);

impl Json {
    pub fn of(value: &impl Serialize) -> Self {
        Self(serde_json::to_value(value).unwrap_or_default())
    }

    /// An object with one field.
    pub(crate) fn field(name: &str, value: impl Serialize) -> Self {
        Self(serde_json::json!({ name: value }))
    }

    /// Anything but JSON becomes a string.
    pub(crate) fn parse(bytes: &[u8]) -> Self {
        Self(serde_json::from_slice(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into()))
    }

    /// # Errors
    /// If `master` has sent something else. The error does not quote it, since it may have secrets.
    pub(crate) fn decode<T: DeserializeOwned>(&self, master: &MasterClient) -> Result<T, ExitError> {
        T::deserialize(&self.0).map_err(|_| unexpected_response(master))
    }

    pub(crate) fn decode_or_default<T: DeserializeOwned + Default>(&self) -> T {
        T::deserialize(&self.0).unwrap_or_default()
    }

    /// For `-o json`.
    pub(crate) fn print(&self) -> Result<(), ExitError> {
        print(&format!("{self:#}\n"))
    }
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

pub fn unexpected_response(master: &MasterClient) -> ExitError {
    let text = format!(
        "unexpected response from master {}; check --url, or use the same release of platformd here",
        master.url
    );
    ExitError::new(exit_code::FAILED, text)
}

/// Makes the values of unit tests.
#[cfg(test)]
pub(crate) fn from<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}
