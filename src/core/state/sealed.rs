//! Encrypted values, and the key that encrypts them. The state stores both as opaque bytes; `keyring` opens them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ClusterState;
use crate::domain::FileContent;

/// A value that users must not read, as the state stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sealed {
    /// Stored while the cluster had no cluster secret.
    Clear(FileContent),
    Encrypted {
        /// [`DataKey::id`].
        key: u64,
        /// Nonce, ciphertext and tag.
        bytes: FileContent,
    },
}

impl Sealed {
    pub fn is_clear(&self) -> bool {
        matches!(self, Self::Clear(_))
    }
}

/// The key that encrypts all values of a cluster. It is only stored encrypted; each such copy is a seal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataKey {
    /// Random, and not derived from the key.
    pub id: u64,
    /// One for each cluster secret, oldest first.
    pub seals: Vec<FileContent>,
    /// The seal for the recovery key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<FileContent>,
}

impl ClusterState {
    /// `None` until a leader has had a cluster secret.
    pub fn data_key(&self) -> Option<&Arc<DataKey>> {
        self.data_key.as_ref()
    }

    /// Whether another data key would make a value unreadable.
    pub fn has_encrypted_values(&self) -> bool {
        self.authority.iter().any(|row| !row.key.is_clear())
            || self.secret_values.values().any(|value| !value.is_clear())
            || self.certificates.has_encrypted_values()
            || self.datacenters.has_encrypted_values()
            || self.settings.values().flat_map(|row| &row.secret).any(|secret| !secret.is_clear())
    }

    pub fn has_recovery_key(&self) -> bool {
        self.data_key.as_ref().is_some_and(|stored| stored.recovery.is_some())
    }

    /// Whether values or a recovery key depend on the data key.
    pub fn needs_data_key(&self) -> bool {
        self.has_recovery_key() || self.has_encrypted_values()
    }

    /// Whether a value is encrypted with a data key that has been replaced.
    pub fn has_lost_key_of(&self, value: &Sealed) -> bool {
        matches!(value, Sealed::Encrypted { key, .. } if self.data_key.as_ref().is_none_or(|stored| stored.id != *key))
    }

    /// Gives a state that is about to be restored its data key with other seals.
    pub fn replace_seals(&mut self, data_key: DataKey) {
        if self.data_key.as_ref().is_some_and(|stored| stored.id == data_key.id) {
            self.data_key = Some(Arc::new(data_key));
        }
    }
}
