//! JSON of `/v1/tokens` and `/v1/whoami`, for the server and the command line.

use serde::{Deserialize, Serialize};

use crate::domain::{AccessRole, Scope, Timestamp};
use crate::state::TokenRow;

/// The field `code` of an error that is about the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AccessErrorCode {
    CredentialsMissing,
    /// Also for a token that was revoked.
    CredentialsWrong,
    TokenExpired,
    /// Another master may be able to verify it.
    TokenUnverifiable,
    RoleTooLow,
    OutsideScope,
    DefinitionNotAllowed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Identity {
    pub name: Option<String>,
    pub role: AccessRole,
    pub scope: Option<Scope>,
    pub kind: IdentityKind,
    pub expires_at: Option<String>,
    /// Whether this master refuses requests without credentials.
    pub credentials_required: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum IdentityKind {
    Token,
    Password,
    Anonymous,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TokenRequest {
    pub name: String,
    pub role: AccessRole,
    #[serde(default)]
    pub scope: Option<Scope>,
    /// `None` never expires.
    #[serde(default)]
    pub ttl_seconds: Option<u64>,
}

/// The only response that contains a token. It has no `Debug`, so that it cannot be logged.
#[derive(Serialize, Deserialize)]
pub struct NewToken {
    pub token: String,
    #[serde(flatten)]
    pub info: TokenInfo,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TokenList {
    /// By name.
    pub tokens: Vec<TokenInfo>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TokenInfo {
    pub name: String,
    pub role: AccessRole,
    pub scope: Option<Scope>,
    pub created_at: String,
    pub created_by: Option<String>,
    pub expires_at: Option<String>,
    pub is_expired: bool,
    /// Later uses within five minutes are not recorded.
    pub last_used_at: Option<String>,
}

impl TokenInfo {
    pub fn of(row: &TokenRow, now: Timestamp) -> Self {
        Self {
            name: row.name.to_string(),
            role: row.access.role,
            scope: row.access.scope.clone(),
            created_at: row.created_at.to_string(),
            created_by: row.created_by.as_deref().map(str::to_owned),
            expires_at: row.expires_at.map(|at| at.to_string()),
            is_expired: row.is_expired(now),
            last_used_at: row.last_used_at.map(|at| at.to_string()),
        }
    }
}
