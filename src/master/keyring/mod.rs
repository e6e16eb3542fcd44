//! Encrypts values for the replicated state, and decrypts them.
//!
//! One data key encrypts all values of a cluster. The state has it only as seals: encrypted with a key from each cluster
//! secret, and with the recovery key. A rotation of the cluster secret changes the seals, and no value.

mod cipher;
mod recovery_key;

use std::fmt;
use std::sync::Arc;

use parking_lot::RwLock;
use tokio::sync::watch;

pub use self::cipher::KEY_BYTES;
use self::cipher::{Key, random};
pub use self::recovery_key::{RecoveryKey, RecoveryKeyError};
use platformd_core::domain::FileContent;
use platformd_core::state::{ClusterState, DataKey, Sealed};

/// Associated data of seals.
const DATA_KEY_NAME: &str = "data-key";

/// Associated data of the snapshot in a backup.
const BACKUP_NAME: &str = "backup";

/// Start of the associated data of secrets.
const SECRET_PREFIX: &str = "secret:";

/// Maximum number of cluster secrets that a master remembers after reloads, and so of seals.
const SEALING_KEYS_MAX: usize = 64;

/// A value in the clear. It cannot be printed or serialized.
#[derive(Clone, PartialEq, Eq)]
pub struct Plaintext(Vec<u8>);

impl Plaintext {
    pub fn new(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Plaintext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Plaintext")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyringError {
    #[error("the leader has not created the cluster's data key yet; try again")]
    NotReady,
    #[error(
        "the cluster secret of this master does not open the cluster's data key; add the earlier secret as the second \
         line of --cluster-secret-file and reload, or stop the master and run 'platformd recover --recovery-key-file'"
    )]
    Locked,
    #[error("the value is damaged, or was encrypted with a data key that is lost; set it again")]
    Damaged,
    #[error("the system provides no random numbers")]
    NoRandomness,
}

/// The keys that a master derives from its cluster secret. The default has none. Clones share their keys.
#[derive(Clone, Default)]
pub struct Keyring {
    keys: Arc<RwLock<SealingKeys>>,
    changes: Arc<watch::Sender<u64>>,
}

#[derive(Clone, Default)]
struct SealingKeys {
    /// One for each line of the cluster secret.
    current: Vec<Key>,
    /// All that this process has had, oldest first.
    known: Vec<Key>,
}

impl Keyring {
    pub fn new(keys: Vec<[u8; KEY_BYTES]>) -> Self {
        let keyring = Self::default();
        keyring.set_keys(keys);
        keyring
    }

    /// The earlier keys still open the data key, so that it can be sealed for the new ones.
    pub fn set_keys(&self, keys: Vec<[u8; KEY_BYTES]>) {
        let mut own = self.keys.write();
        let SealingKeys { current, known } = &mut *own;
        *current = keys.into_iter().map(Key).collect();
        known.retain(|key| !current.contains(key));
        known.extend_from_slice(current);
        known.drain(..known.len().saturating_sub(SEALING_KEYS_MAX));
        drop(own);
        self.changes.send_modify(|count| *count += 1);
    }

    /// Changes with each call of [`Keyring::set_keys`].
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Whether this master has a cluster secret.
    pub fn has_keys(&self) -> bool {
        !self.keys().current.is_empty()
    }

    pub fn can_encrypt(&self, state: &ClusterState) -> bool {
        self.data_key(state).is_ok()
    }

    /// Whether the cluster needs a data key that this master cannot open.
    pub fn is_locked(&self, state: &ClusterState) -> bool {
        matches!(self.data_key(state), Err(KeyringError::Locked)) && state.needs_data_key()
    }

    /// Encrypts a value, which then opens only under the same `name`. Leaves it in the clear if there is no cluster
    /// secret, and nothing else is encrypted.
    pub fn seal(&self, state: &ClusterState, name: &str, value: &Plaintext) -> Result<Sealed, KeyringError> {
        if !self.has_keys() && !state.needs_data_key() {
            return Ok(Sealed::Clear(FileContent::new(value.expose())));
        }
        // The leader is about to replace a data key that it cannot open and that nothing needs.
        let why = |error| if state.needs_data_key() { error } else { KeyringError::NotReady };
        let (stored, key) = self.data_key(state).map_err(why)?;
        Ok(Sealed::Encrypted { key: stored.id, bytes: key.encrypt(name, value.expose())? })
    }

    pub fn open(&self, state: &ClusterState, name: &str, sealed: &Sealed) -> Result<Plaintext, KeyringError> {
        match sealed {
            Sealed::Clear(bytes) => Ok(Plaintext(bytes.as_bytes().to_vec())),
            Sealed::Encrypted { bytes, .. } => self
                .data_key(state)?
                .1
                .decrypt(name, bytes.as_bytes())
                .map(Plaintext)
                .ok_or(KeyringError::Damaged),
        }
    }

    /// Encrypts a value that was stored before the cluster had a secret. Unlike [`Self::seal`], it never leaves it in the clear.
    pub fn encrypt_stored(
        &self,
        state: &ClusterState,
        name: &str,
        stored: &Sealed,
    ) -> Result<Sealed, KeyringError> {
        self.data_key(state)?;
        self.seal(state, name, &self.open(state, name, stored)?)
    }

    /// The name under which the values of a secret are sealed.
    pub fn secret_name(secret: &str) -> String {
        format!("{SECRET_PREFIX}{secret}")
    }

    pub fn seal_secret(
        &self,
        state: &ClusterState,
        name: &str,
        value: &Plaintext,
    ) -> Result<Sealed, KeyringError> {
        self.seal(state, &Self::secret_name(name), value)
    }

    pub fn open_secret(
        &self,
        state: &ClusterState,
        name: &str,
        sealed: &Sealed,
    ) -> Result<Plaintext, KeyringError> {
        self.open(state, &Self::secret_name(name), sealed)
    }

    pub fn encrypt_backup(&self, state: &ClusterState, snapshot: &mut Vec<u8>) -> Result<(), KeyringError> {
        self.data_key(state)?.1.encrypt_in_place(BACKUP_NAME, snapshot)
    }

    /// `None` unless this keyring or `recovery` opens `stored`.
    pub fn decrypt_backup(
        &self,
        stored: &DataKey,
        recovery: Option<&RecoveryKey>,
        bytes: &[u8],
    ) -> Option<Vec<u8>> {
        let recovered = || unseal(&recovery?.0, stored.recovery.as_ref()?);
        self.open_data_key(stored).or_else(recovered)?.decrypt(BACKUP_NAME, bytes)
    }

    /// The data key that the leader should record. `None` if the stored one needs no change.
    ///
    /// A seal is dropped only by a leader that has started without its secret. A majority of masters has accepted the
    /// secret of such a leader, which a reload does not prove, because connections stay open.
    ///
    /// # Errors
    /// `Locked` if no key opens the stored one, and values or a recovery key depend on it.
    pub fn next_data_key(&self, state: &ClusterState) -> Result<Option<DataKey>, KeyringError> {
        let keys = self.keys();
        let (stored, key) = match self.data_key(state) {
            Ok(opened) => opened,
            Err(KeyringError::Locked) if state.needs_data_key() => return Err(KeyringError::Locked),
            Err(_) if keys.current.is_empty() => return Ok(None),
            Err(_) => return Ok(Some(self.generate()?.0)),
        };
        let is_for = |seal: &FileContent, own: &Key| unseal(own, seal).is_some();
        let mut seals = stored.seals.clone();
        seals.retain(|seal| keys.known.iter().any(|own| is_for(seal, own)));
        for own in &keys.current {
            if !seals.iter().any(|seal| is_for(seal, own)) {
                seals.push(own.encrypt(DATA_KEY_NAME, &key.0)?);
            }
        }
        Ok((seals != stored.seals).then(|| DataKey { seals, ..stored.clone() }))
    }

    /// The data key with a seal for `recovery`, in place of that for an earlier recovery key. A data key that cannot be
    /// opened is replaced if it encrypts nothing, or with `may_discard`.
    pub fn with_recovery_key(
        &self,
        state: &ClusterState,
        recovery: &RecoveryKey,
        may_discard: bool,
    ) -> Result<DataKey, KeyringError> {
        let (stored, key) = match self.data_key(state) {
            Ok((stored, key)) => (stored.clone(), key),
            Err(_) if self.has_keys() && (may_discard || !state.has_encrypted_values()) => self.generate()?,
            Err(error) => return Err(error),
        };
        Ok(DataKey { recovery: Some(recovery.0.encrypt(DATA_KEY_NAME, &key.0)?), ..stored })
    }

    /// The data key with seals for this keyring in place of those for cluster secrets.
    ///
    /// # Errors
    /// `Locked` if `recovery` does not open it.
    pub fn recover(&self, stored: &DataKey, recovery: &RecoveryKey) -> Result<DataKey, KeyringError> {
        let key = stored.recovery.as_ref().and_then(|seal| unseal(&recovery.0, seal));
        Ok(DataKey { seals: self.seals(&key.ok_or(KeyringError::Locked)?)?, ..stored.clone() })
    }

    /// The key of the proxies after this number of agents were removed. `None` while the data key cannot be opened.
    ///
    /// Without a cluster secret it is no secret either: whoever can register as an agent gets it anyway.
    pub fn peer_key(&self, state: &ClusterState, removals: u64) -> Option<[u8; KEY_BYTES]> {
        let purpose = format!("peer key {} {removals}", state.epoch);
        if self.has_keys() {
            cipher::derive(&self.data_key(state).ok()?.1.0, &purpose)
        } else {
            cipher::derive(state.cluster.as_ref()?.as_str().as_bytes(), &purpose)
        }
    }

    fn generate(&self) -> Result<(DataKey, Key), KeyringError> {
        let key = Key(random()?);
        Ok((DataKey { id: u64::from_le_bytes(random()?), seals: self.seals(&key)?, recovery: None }, key))
    }

    fn seals(&self, key: &Key) -> Result<Vec<FileContent>, KeyringError> {
        self.keys().current.iter().map(|own| own.encrypt(DATA_KEY_NAME, &key.0)).collect()
    }

    fn data_key<'a>(&self, state: &'a ClusterState) -> Result<(&'a DataKey, Key), KeyringError> {
        let stored: &DataKey = state.data_key().ok_or(KeyringError::NotReady)?;
        Ok((stored, self.open_data_key(stored).ok_or(KeyringError::Locked)?))
    }

    fn open_data_key(&self, stored: &DataKey) -> Option<Key> {
        let open = |own: &Key| stored.seals.iter().rev().find_map(|seal| unseal(own, seal));
        self.keys().known.iter().rev().find_map(open)
    }

    fn keys(&self) -> SealingKeys {
        self.keys.read().clone()
    }
}

fn unseal(own: &Key, seal: &FileContent) -> Option<Key> {
    own.decrypt(DATA_KEY_NAME, seal.as_bytes())?.try_into().ok().map(Key)
}
