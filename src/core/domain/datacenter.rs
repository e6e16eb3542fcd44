//! The name of a datacenter: of one cluster among those that are linked.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::service_name::DNS_LABEL_MAX;

const DEFAULT: &str = "dc1";

/// In DNS, these labels before `.consul` have another meaning.
const RESERVED: [&str; 5] = ["addr", "node", "ns", "query", "service"];

/// A label of DNS in lower case. The default is `dc1`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct DatacenterName(Arc<str>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected a name such as dc2 or eu-west: up to 63 letters, digits, hyphens and underscores that start with a letter \
     or digit, and not addr, node, ns, query or service"
)]
pub struct DatacenterNameError;

impl DatacenterName {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for DatacenterName {
    fn default() -> Self {
        Self(DEFAULT.into())
    }
}

impl FromStr for DatacenterName {
    type Err = DatacenterNameError;

    /// Ignores letter case, as DNS does.
    fn from_str(text: &str) -> Result<Self, DatacenterNameError> {
        let name = text.to_ascii_lowercase();
        let is_valid = name.len() <= DNS_LABEL_MAX
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
            && !RESERVED.contains(&name.as_str());
        if is_valid { Ok(Self(name.into())) } else { Err(DatacenterNameError) }
    }
}

impl TryFrom<String> for DatacenterName {
    type Error = DatacenterNameError;

    fn try_from(text: String) -> Result<Self, DatacenterNameError> {
        text.parse()
    }
}

impl From<DatacenterName> for String {
    fn from(name: DatacenterName) -> Self {
        name.as_str().to_owned()
    }
}

impl std::borrow::Borrow<str> for DatacenterName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for DatacenterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
