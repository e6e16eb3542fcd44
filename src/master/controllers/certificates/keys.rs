//! The work with private keys: issues certificates from the cluster's authority, and encrypts keys that were stored in the
//! clear.

use std::sync::Arc;
use std::time::Duration;

use crate::controllers::authority::{self, KeyError};
use crate::keyring::{Keyring, KeyringError, Plaintext};
use platformd_base::transport::{Authority, PemCertificate};
use platformd_core::domain::Timestamp;
use platformd_core::planner::certificates::Step;
use platformd_core::state::certificates::{
    AcmeAccount, CertificateChange, Certificates, IssuedCertificate, StoredCertificate,
};
use platformd_core::state::{AuthorityRow, ClusterState};

/// Proxies can serve a certificate for at least a third of this time without masters.
const LIFETIME: Duration = Duration::from_secs(90 * 86_400);

/// Maximum number of certificates of users whose keys one pass encrypts.
const OWN_PER_PASS_MAX: usize = 16;

pub(super) fn seal(
    keyring: &Keyring,
    state: &ClusterState,
    pem: &PemCertificate,
    now: Timestamp,
) -> Result<Arc<StoredCertificate>, KeyringError> {
    let key = keyring.seal(state, Certificates::KEY_NAME, &Plaintext::new(pem.key.clone().into_bytes()))?;
    let [not_before, not_after] = [pem.not_before, pem.not_after].map(Timestamp::from_seconds);
    Ok(Arc::new(StoredCertificate { chain: pem.chain.clone(), key, not_before, not_after, stored_at: now }))
}

/// Encrypts the keys that belong to no single host name, once the cluster has a secret.
pub(super) fn encrypt_shared(
    keyring: &Keyring,
    state: &ClusterState,
) -> Result<Vec<CertificateChange>, KeyError> {
    let (stored, mut changes) = (&state.certificates, Vec::new());
    if !keyring.can_encrypt(state) {
        return Ok(changes);
    }
    if let Some(row) = stored.authority.as_ref().filter(|row| row.key.is_clear()) {
        let key = keyring.encrypt_stored(state, Certificates::AUTHORITY_NAME, &row.key)?;
        changes.push(CertificateChange::SetAuthority(Arc::new(AuthorityRow {
            key,
            ..AuthorityRow::clone(row)
        })));
    }
    if let Some(row) = stored.account.as_ref().filter(|row| row.credentials.is_clear()) {
        let credentials = keyring.encrypt_stored(state, Certificates::ACCOUNT_NAME, &row.credentials)?;
        let account = AcmeAccount { credentials, ..AcmeAccount::clone(row) };
        changes.push(CertificateChange::SetAccount(Some(Arc::new(account))));
    }
    for (name, row) in
        stored.own.iter().filter(|(_, row)| row.certificate.key.is_clear()).take(OWN_PER_PASS_MAX)
    {
        let key = keyring.encrypt_stored(state, Certificates::KEY_NAME, &row.certificate.key)?;
        changes.push(CertificateChange::EncryptOwn {
            name: name.clone(),
            chain: row.certificate.chain.clone(),
            key,
        });
    }
    Ok(changes)
}

/// Also creates the authority, or replaces one whose key is lost.
pub(super) fn carry_out(
    keyring: &Keyring,
    state: &ClusterState,
    steps: Vec<(Step, String)>,
    now: Timestamp,
) -> Result<Vec<CertificateChange>, KeyError> {
    let mut changes = Vec::new();
    let authority = match state.certificates.authority.as_ref().filter(|row| !state.has_lost_key_of(&row.key))
    {
        Some(row) => {
            let key = keyring.open(state, Certificates::AUTHORITY_NAME, &row.key)?;
            Authority { certificate: row.certificate.clone(), key: key.expose().to_vec() }
        }
        None => {
            let (authority, row) =
                authority::create(state, keyring, "platformd hosts", Certificates::AUTHORITY_NAME)?;
            changes.push(CertificateChange::SetAuthority(Arc::new(row)));
            authority
        }
    };
    for (step, host) in steps {
        let row = match (step, state.certificates.issued.get(&host)) {
            (Step::Issue, _) => {
                let pem = authority.issue_pem(
                    std::slice::from_ref(&host),
                    now.since(Timestamp::default()),
                    LIFETIME,
                )?;
                Some(IssuedCertificate { directory: None, certificate: seal(keyring, state, &pem, now)? })
            }
            (Step::Encrypt, Some(row)) => {
                let mut row = IssuedCertificate::clone(row);
                let key = keyring.encrypt_stored(state, Certificates::KEY_NAME, &row.certificate.key)?;
                Arc::make_mut(&mut row.certificate).key = key;
                Some(row)
            }
            (Step::Remove, _) => {
                changes.push(CertificateChange::SetOrder { host: host.clone(), row: None });
                None
            }
            (Step::Encrypt | Step::Order { .. } | Step::WaitUntil(_), _) => continue,
        };
        changes.push(CertificateChange::SetIssued { host, row });
    }
    Ok(changes)
}
