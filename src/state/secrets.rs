//! The secrets of the cluster.

use serde::{Deserialize, Serialize};

use super::Sealed;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretRow {
    pub value: Sealed,
}
