//! Bodies of `/v1/certificates`. No response has a key.

use serde::{Deserialize, Serialize};

/// Both fields are PEM.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct CertificateRequest {
    pub chain: String,
    pub key: String,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CertificateList {
    /// Those that need attention come first.
    pub hosts: Vec<HostCertificateInfo>,
    pub hosts_omitted: usize,
    /// The certificates that users have added.
    pub own: Vec<OwnCertificateInfo>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct HostCertificateInfo {
    pub host: String,
    pub apps: Vec<String>,
    /// `None` if the host has no certificate.
    pub source: Option<CertificateSourceKind>,
    /// [`OwnCertificateInfo::name`].
    pub own: Option<String>,
    pub expires_at: Option<String>,
    pub needs_attention: bool,
    pub reason: Option<CertificateReasonKind>,
    /// Explains `reason`.
    pub message: Option<String>,
    /// An order was asked for or has begun, and has no outcome yet.
    #[serde(default)]
    pub is_ordering: bool,
    /// Why the last attempt to order one has failed.
    #[serde(default)]
    pub order_error: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum CertificateSourceKind {
    Own,
    Acme,
    Cluster,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum CertificateReasonKind {
    NotIssued,
    AcmeOff,
    Wildcard,
    NotPublic,
    NotOrdered,
    Ordering,
    OrderFailed,
    NotReplaced,
    NotRenewed,
    /// Of a later release.
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct OwnCertificateInfo {
    /// The first of `names`.
    pub name: String,
    pub names: Vec<String>,
    pub expires_at: String,
    /// The key was encrypted with a data key that is lost, so the certificate is not served.
    pub is_key_lost: bool,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct CertificateResult {
    pub certificate: OwnCertificateInfo,
    pub warnings: Vec<String>,
}
