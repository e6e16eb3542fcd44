//! The cluster's certificate authority.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{ClusterState, Sealed};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorityRow {
    /// PEM.
    pub certificate: String,
    /// PKCS #8, sealed under the name [`AuthorityRow::KEY_NAME`].
    pub key: Sealed,
}

impl AuthorityRow {
    pub const KEY_NAME: &str = "authority";
}

impl ClusterState {
    /// `None` until a master has served HTTPS.
    pub fn authority(&self) -> Option<&Arc<AuthorityRow>> {
        self.authority.as_ref()
    }

    /// Does nothing unless the stored authority has the certificate `expected`.
    pub(super) fn set_authority(&mut self, expected: Option<&str>, authority: &Arc<AuthorityRow>) {
        if self.authority.as_ref().map(|stored| stored.certificate.as_str()) == expected {
            self.authority = Some(Arc::clone(authority));
        }
    }
}
