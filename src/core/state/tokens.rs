//! API tokens. The state has only their digests.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{ClusterState, Refusal};
use crate::domain::{Access, Timestamp};

/// Written by `CreateToken`, unless a field names another command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRow {
    /// Unique.
    pub name: Arc<str>,
    pub access: Access,
    pub created_at: Timestamp,
    #[serde(default)]
    pub created_by: Option<Arc<str>>,
    /// An expired token keeps its row until it is revoked.
    #[serde(default)]
    pub expires_at: Option<Timestamp>,
    /// Written by `RecordTokenUse`.
    #[serde(default)]
    pub last_used_at: Option<Timestamp>,
}

impl TokenRow {
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }
}

impl ClusterState {
    /// The digest and the row of a token. Visits all tokens.
    pub fn token_named(&self, name: &str) -> Option<(&String, &Arc<TokenRow>)> {
        self.tokens.iter().find(|(_, row)| *row.name == *name)
    }

    pub(super) fn create_token(&mut self, digest: &str, row: &TokenRow) -> Result<(), Refusal> {
        if self.token_named(&row.name).is_some() {
            return Err(Refusal::TokenExists(row.name.to_string()));
        }
        self.tokens.insert(digest.to_owned(), row.clone());
        Ok(())
    }

    pub(super) fn record_token_use(&mut self, digest: &str, at: Timestamp) {
        if let Some(row) = self.tokens.get_mut(digest) {
            row.last_used_at = Some(at);
        }
    }
}
