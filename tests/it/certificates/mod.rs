//! Certificates of host names, without an ACME server; `tests/peers/acme.sh` has one.

mod chains;
mod planner;
mod proxies;

use std::sync::Arc;
use std::time::Duration;

use platformd::domain::{FileContent, Timestamp};
use platformd::state::certificates::{
    AcmeAccount, CertificateChange, Challenge, HostScope, IssuedCertificate, OrderRow, OwnCertificate,
    StoredCertificate,
};
use platformd::state::{AuthorityRow, ClusterState, Command, LogEntry, Refusal, Sealed, apply, codec};

const DAY: Duration = Duration::from_secs(86_400);
const DIRECTORY: &str = "https://localhost/directory";

fn day(number: u32) -> Timestamp {
    Timestamp::default().plus(DAY * number)
}

/// Valid for 90 days.
fn certificate(from: Timestamp) -> Arc<StoredCertificate> {
    let (chain, key) = ("chain".to_owned(), Sealed::Clear(FileContent::new(b"key")));
    Arc::new(StoredCertificate {
        chain,
        key,
        not_before: from,
        not_after: from.plus(DAY * 90),
        stored_at: from,
    })
}

fn issued(host: &str, directory: Option<&str>, from: Timestamp) -> CertificateChange {
    let row = IssuedCertificate { directory: directory.map(str::to_owned), certificate: certificate(from) };
    CertificateChange::SetIssued { host: host.to_owned(), row: Some(row) }
}

fn own(names: &[&str], from: Timestamp) -> CertificateChange {
    let row = OwnCertificate {
        names: names.iter().map(ToString::to_string).collect(),
        certificate: certificate(from),
    };
    CertificateChange::SetOwn { name: names[0].to_owned(), row: Some(row) }
}

fn order(host: &str, row: OrderRow) -> CertificateChange {
    CertificateChange::SetOrder { host: host.to_owned(), row: Some(row) }
}

fn challenge() -> Challenge {
    Challenge { token: "token".to_owned(), key_authorization: "token.digest".to_owned() }
}

fn entry(changes: Vec<CertificateChange>) -> LogEntry {
    LogEntry { at: day(1), commands: vec![Command::ChangeCertificates { changes }] }
}

#[test]
fn reads_golden_entry_and_state() {
    let key = || Sealed::Clear(FileContent::new(b"secret"));
    let account =
        AcmeAccount { directory: DIRECTORY.to_owned(), email: "a@b".to_owned(), credentials: key() };
    let (error, challenge) = (Some("refused".to_owned()), Some(challenge()));
    let entry = entry(vec![
        CertificateChange::SetDirectory(Some(DIRECTORY.to_owned())),
        CertificateChange::SetAccount(Some(Arc::new(account))),
        CertificateChange::SetAuthority(Arc::new(AuthorityRow {
            certificate: "root".to_owned(),
            key: key(),
        })),
        CertificateChange::SetScope(HostScope {
            has_localhost: true,
            groups: ["external".to_owned()].into(),
        }),
        CertificateChange::PaceOrders { until: day(2) },
        own(&["*.example.com", "example.com"], day(1)),
        CertificateChange::EncryptOwn {
            name: "*.example.com".to_owned(),
            chain: "chain".to_owned(),
            key: key(),
        },
        issued("example.org", Some(DIRECTORY), day(1)),
        order(
            "example.org",
            OrderRow {
                attempts: 2,
                validations: 1,
                updated_at: day(1),
                retry_at: day(2),
                error,
                challenge,
                issuing: None,
            },
        ),
    ]);
    let golden = crate::golden::read_or_write("entry-certificates.bin", &codec::encode(&entry));
    assert_eq!(codec::decode::<LogEntry>("entry", &golden).unwrap(), entry);
    let mut state = ClusterState::default();
    assert_eq!(apply(&mut state, 1, &entry).refusals, []);
    let golden = crate::golden::read_or_write("state-certificates.bin", &codec::encode(&state));
    assert_eq!(codec::decode::<ClusterState>("state", &golden).unwrap().certificates, state.certificates);
}

#[test]
fn refuses_key_of_replaced_data_key() {
    let key = Sealed::Encrypted { key: 7, bytes: FileContent::new(b"key") };
    let authority =
        CertificateChange::SetAuthority(Arc::new(AuthorityRow { certificate: String::new(), key }));
    let mut state = ClusterState::default();
    let applied = apply(&mut state, 1, &entry(vec![issued("example.org", None, day(1)), authority]));
    assert_eq!(applied.refusal(), Some(&Refusal::DataKeyChanged));
    assert!(state.certificates.issued.is_empty());
}
