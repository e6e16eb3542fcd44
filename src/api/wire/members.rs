//! The body of requests that add or remove masters.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberIds {
    /// Strings, because many JSON parsers keep only 53 bits of a number.
    pub ids: Vec<String>,
}
