//! Bodies of `/v1/secrets` and `/v1/recovery-key`. No response has the value of a secret, or anything derived from it.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SecretList {
    pub secrets: Vec<SecretInfo>,
    /// About how the secrets are stored.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SecretInfo {
    pub name: String,
    pub storage: SecretStorage,
    pub changed_at: String,
    pub changed_by: Option<String>,
    pub apps: Vec<String>,
    /// Those of `apps` that were rolled back to an earlier value.
    pub apps_with_earlier_value: Vec<String>,
    /// Those of `apps` that have persistent volumes, in which an earlier value may be stored.
    #[serde(default)]
    pub apps_with_volumes: Vec<String>,
    /// Those of `apps` that only check passwords with it. A change does not restart them.
    #[serde(default)]
    pub protected_apps: Vec<String>,
    pub jobs: Vec<String>,
    /// Apps and jobs that use the secret and are not listed.
    pub users_omitted: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum SecretStorage {
    Encrypted,
    Clear,
    /// The master cannot decrypt it.
    Unreadable,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct SecretResult {
    pub name: String,
    pub result: SecretResultKind,
    pub warnings: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum SecretResultKind {
    Created,
    Changed,
    Unchanged,
    Deleted,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NewRecoveryKey {
    /// `None` if the cluster has one already.
    pub recovery_key: Option<String>,
}

/// Maximum number of secrets in a [`NewSecrets`].
pub const NEW_SECRETS_MAX: usize = 32;

/// Has no `Debug`, so that the values cannot be logged.
#[derive(Deserialize, Serialize)]
pub struct NewSecrets {
    pub secrets: Vec<NewSecret>,
}

#[derive(Deserialize, Serialize)]
pub struct NewSecret {
    pub name: String,
    /// In Base64.
    pub value: String,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct SecretResults {
    pub results: Vec<SecretResult>,
}
