//! The public part of the cluster's certificate authority.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorityInfo {
    /// PEM.
    pub certificate: String,
    /// `sha256:` and 64 hexadecimal digits.
    pub fingerprint: String,
}
