//! The text of a join token, and the bodies of `/v1/join` and `/v1/join-tokens`.
//!
//! Types with a secret do not implement `Debug`.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde::{Deserialize, Serialize};

use platformd_base::transport::{Fingerprint, MasterList, PublicKey};
use platformd_core::domain::AgentId;
use platformd_core::state::joins::{JoinRole, JoinTokenRow};

const PREFIX: &str = "pdj_";

/// All that a machine needs to find the cluster, to verify it, and to be let in.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    pub role: JoinRole,
    /// Of the cluster's certificate authority.
    pub fingerprint: Fingerprint,
    pub secret: String,
    /// HTTPS addresses of the masters.
    pub addresses: Vec<String>,
}

impl JoinToken {
    /// A checksum, the fingerprint, and the other fields as text with blanks between them; all in Base64.
    pub fn encode(&self) -> String {
        let text = format!("{} {} {}", self.role, self.secret, self.addresses.join(" "));
        let content = [self.fingerprint.0.as_slice(), text.as_bytes()].concat();
        let checksum = crc32fast::hash(&content).to_be_bytes();
        format!("{PREFIX}{}", BASE64.encode([checksum.as_slice(), &content].concat()))
    }

    /// Errors do not contain the text.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let encoded = text.trim().strip_prefix(PREFIX).ok_or(
            "this is not a join token, which starts with pdj_; create one with 'platformd token create --join'",
        )?;
        Self::decode(encoded).ok_or("the join token is incomplete or damaged; copy all of it again")
    }

    fn decode(encoded: &str) -> Option<Self> {
        let bytes = BASE64.decode(encoded).ok()?;
        let (checksum, content) = bytes.split_first_chunk()?;
        if u32::from_be_bytes(*checksum) != crc32fast::hash(content) {
            return None;
        }
        let (fingerprint, text) = content.split_first_chunk()?;
        let mut words = str::from_utf8(text).ok()?.split(' ').map(str::to_owned);
        let role = JoinRole::parse(&words.next()?)?;
        let (secret, addresses) = (words.next()?, words.collect::<Vec<_>>());
        (!addresses.is_empty()).then_some(Self {
            role,
            fingerprint: Fingerprint(*fingerprint),
            secret,
            addresses,
        })
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JoinTokenRequest {
    pub role: JoinRole,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_seconds: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinTokenInfo {
    pub name: String,
    pub role: JoinRole,
    pub created_at: String,
    pub created_by: Option<String>,
    pub expires_at: String,
    pub last_used_at: Option<String>,
}

impl From<&JoinTokenRow> for JoinTokenInfo {
    fn from(row: &JoinTokenRow) -> Self {
        Self {
            name: row.name.clone(),
            role: row.role,
            created_at: row.created_at.to_string(),
            created_by: row.created_by.as_deref().map(str::to_owned),
            expires_at: row.expires_at.to_string(),
            last_used_at: row.last_use.as_ref().map(|last| last.at.to_string()),
        }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinTokenList {
    pub join_tokens: Vec<JoinTokenInfo>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct CreatedJoinToken {
    pub token: String,
    #[serde(flatten)]
    pub info: JoinTokenInfo,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JoinRequest {
    /// See [`JoinToken::secret`].
    pub secret: String,
    pub role: JoinRole,
    pub agent: AgentId,
    pub hostname: String,
    pub public_key: PublicKey,
    /// A secret that stays the same when this machine repeats the request.
    pub proof: String,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct JoinResponse {
    pub masters: MasterList,
    /// For masters only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<MasterFiles>,
    /// For masters only: the HTTPS addresses of all members, also of those without a vote.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub https: Vec<String>,
}

/// The content of the files that all masters share.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MasterFiles {
    pub cluster_secret: String,
    pub credentials: String,
}

/// The response to the removal of an agent that has joined but never registered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UnregisteredAgent {
    pub id: AgentId,
    pub hostname: String,
}
