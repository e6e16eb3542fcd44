//! The data key during rotations, and the stored form of secrets.

use std::path::Path;
use std::sync::Arc;

use platformd::domain::{FileContent, RunSpec, Timestamp};
use platformd::keyring::{Keyring, KeyringError, Plaintext, RecoveryKey};
use platformd::state::{ClusterState, Command, DataKey, LogEntry, Sealed, SecretChange, apply, codec};
use platformd::transport::ClusterSecret;

const OLD: [u8; 32] = [1; 32];
const NEW: [u8; 32] = [2; 32];

fn record(state: &mut ClusterState, command: Command) {
    let (index, entry) = (state.index + 1, LogEntry { at: state.now, commands: vec![command] });
    assert_eq!(apply(state, index, &entry).refusals, []);
}

fn set_data_key(state: &mut ClusterState, data_key: DataKey) {
    record(state, Command::SetDataKey { expected: state.data_key().cloned(), data_key: Arc::new(data_key) });
}

/// Does what a leader with this keyring does, and returns the number of seals.
fn lead(state: &mut ClusterState, keyring: &Keyring) -> usize {
    if let Some(data_key) = keyring.next_data_key(state).unwrap() {
        set_data_key(state, data_key);
    }
    assert_eq!(keyring.next_data_key(state), Ok(None));
    state.data_key().map_or(0, |stored| stored.seals.len())
}

fn value() -> Plaintext {
    Plaintext::new(b"hunter2".to_vec())
}

fn state_with_secret(keyring: &Keyring) -> ClusterState {
    let mut state = ClusterState::default();
    assert_eq!(keyring.seal_secret(&state, "/db", &value()), Err(KeyringError::NotReady));
    lead(&mut state, keyring);
    let change =
        SecretChange::Set { value: keyring.seal_secret(&state, "/db", &value()).unwrap(), same_as: None };
    record(&mut state, Command::ChangeSecret { name: "/db".to_owned(), change });
    state
}

fn open(state: &ClusterState, keyring: &Keyring) -> Result<Plaintext, KeyringError> {
    keyring.open_secret(state, "/db", state.secret_revisions("/db").next().unwrap().1)
}

#[test]
fn drops_seal_only_after_restart_without_its_secret() {
    let keyring = Keyring::new(vec![OLD]);
    let mut state = state_with_secret(&keyring);
    // Even a reload that skips the steps of a rotation, or has a wrong secret, loses nothing.
    keyring.set_keys(vec![NEW]);
    assert_eq!(lead(&mut state, &keyring), 2);
    assert_eq!(open(&state, &Keyring::new(vec![OLD])), Ok(value()));
    let restarted = Keyring::new(vec![NEW]);
    assert_eq!((lead(&mut state, &restarted), open(&state, &restarted)), (1, Ok(value())));
    for locked in [Keyring::new(vec![OLD]), Keyring::default()] {
        assert_eq!(open(&state, &locked), Err(KeyringError::Locked));
        assert_eq!(locked.next_data_key(&state), Err(KeyringError::Locked));
        assert_eq!(locked.seal_secret(&state, "/other", &value()), Err(KeyringError::Locked));
    }
}

#[test]
fn value_opens_only_under_its_name_and_never_repeats() {
    let keyring = Keyring::new(vec![OLD]);
    let state = state_with_secret(&keyring);
    let [first, second] = [(); 2].map(|()| keyring.seal_secret(&state, "/db", &value()).unwrap());
    assert_ne!(first, second);
    assert_eq!(keyring.open_secret(&state, "/other", &first), Err(KeyringError::Damaged));
    let clear = Keyring::default().seal_secret(&ClusterState::default(), "/db", &value()).unwrap();
    let printed = format!("{:?} {clear:?}", value());
    assert!(!printed.contains("hunter2") && !printed.contains("104"), "{printed}");
}

#[test]
fn replaces_lost_data_key_only_on_request_or_if_nothing_needs_it() {
    let (old, new, recovery) =
        (Keyring::new(vec![OLD]), Keyring::new(vec![NEW]), RecoveryKey::generate().unwrap());
    let mut state = state_with_secret(&old);
    assert_eq!(new.with_recovery_key(&state, &recovery, false), Err(KeyringError::Locked));
    let replaced = new.with_recovery_key(&state, &recovery, true).unwrap();
    set_data_key(&mut state, replaced);
    assert_eq!(open(&state, &new), Err(KeyringError::Damaged));

    let mut unused = ClusterState::default();
    assert_eq!((lead(&mut unused, &old), lead(&mut unused, &new)), (1, 1));
    assert!(new.can_encrypt(&unused));
}

/// Reads a golden file. Writes it first if it does not exist and `PLATFORMD_WRITE_GOLDEN` is set.
fn golden(name: &str, encoded: &[u8]) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/golden/log").join(name);
    if std::env::var_os("PLATFORMD_WRITE_GOLDEN").is_some() && !path.exists() {
        std::fs::write(&path, encoded).unwrap();
    }
    std::fs::read(path).unwrap()
}

#[test]
fn reads_log_entry_with_secrets() {
    let bytes = || FileContent::new(&[0, 255]);
    let data_key = Arc::new(DataKey { id: 7, seals: vec![bytes()], recovery: Some(bytes()) });
    let changes = [
        SecretChange::Set { value: Sealed::Clear(bytes()), same_as: Some(3) },
        SecretChange::Encrypt { revision: 3, value: Sealed::Encrypted { key: 7, bytes: bytes() } },
        SecretChange::Delete,
    ];
    let mut commands = vec![Command::SetDataKey { expected: Some(Arc::clone(&data_key)), data_key }];
    commands.extend(changes.map(|change| Command::ChangeSecret { name: "/db".to_owned(), change }));
    let spec = RunSpec { secret_revisions: [("/db".to_owned(), 3)].into(), ..RunSpec::default() };
    let stored = (LogEntry { at: Timestamp::from_millis(1_767_225_600_000), commands }, spec);
    let read: (LogEntry, RunSpec) =
        codec::decode("entry", &golden("entry-secrets.bin", &codec::encode(&stored))).unwrap();
    assert_eq!(read, stored);
}

#[test]
fn opens_secret_in_stored_state_with_cluster_secret_and_recovery_key() {
    let secret = ClusterSecret::parse("this-is-only-a-sample-and-not-a-secret-0000").unwrap();
    let keyring = Keyring::new(secret.sealing_keys());
    let recovery = RecoveryKey::parse(&format!("platformd-recovery-1:{}\n", "A".repeat(43))).unwrap();
    let mut state = state_with_secret(&keyring);
    let data_key = keyring.with_recovery_key(&state, &recovery, false).unwrap();
    set_data_key(&mut state, data_key);
    let mut read: ClusterState =
        codec::decode("state", &golden("state-secrets.bin", &codec::encode(&state))).unwrap();
    assert_eq!(open(&read, &keyring), Ok(value()));
    let other = Keyring::new(vec![NEW]);
    let resealed = other.recover(read.data_key().unwrap(), &recovery).unwrap();
    read.replace_seals(resealed);
    assert_eq!(open(&read, &other), Ok(value()));
}
