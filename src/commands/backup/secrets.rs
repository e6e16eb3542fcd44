//! Whether the secrets in a backup or a data directory can be opened, and their move to a new cluster secret.

use std::path::{Path, PathBuf};

use crate::cli::{ExitError, exit_code};
use crate::env::private_file::read_private;
use crate::keyring::{Keyring, RecoveryKey};
use crate::raft::backup::Backup;
use crate::state::ClusterState;
use crate::transport::ClusterSecret;

#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct KeyFiles {
    /// File with the cluster secret that the masters use from now on
    #[arg(long, env = "PLATFORMD_CLUSTER_SECRET_FILE", value_name = "FILE")]
    cluster_secret_file: Option<PathBuf>,
    /// File with the recovery key, which opens the secrets if that cluster secret does not
    #[arg(long, env = "PLATFORMD_RECOVERY_KEY_FILE", value_name = "FILE")]
    recovery_key_file: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Verify,
    Restore,
}

pub(super) struct Keys {
    keyring: Option<Keyring>,
    recovery: Option<RecoveryKey>,
}

impl KeyFiles {
    pub(super) fn read(&self) -> Result<Keys, ExitError> {
        let recovery = self.recovery_key_file.as_deref().map(load_recovery_key).transpose()?;
        Ok(Keys { keyring: self.cluster_secret_file.as_deref().map(load_keyring).transpose()?, recovery })
    }
}

impl Keys {
    pub(super) fn load(&self, file: &Path) -> Result<Backup, ExitError> {
        let (keyring, recovery) = (self.keyring.clone().unwrap_or_default(), self.recovery.as_ref());
        Ok(Backup::load_with(file, |stored, bytes| keyring.decrypt_backup(stored, recovery, bytes))?)
    }

    /// Returns a line that says what opens the secrets. Seals the data key in `state` for the cluster secret, if only the
    /// recovery key opens it.
    ///
    /// # Errors
    /// If a given recovery key does not fit, or a master with the given cluster secret could not open the secrets.
    pub(super) fn unlock(&self, state: &mut ClusterState, purpose: Purpose) -> Result<String, ExitError> {
        let (keyring, recovery) = (self.keyring.as_ref(), self.recovery.as_ref());
        let Some(stored) = state.data_key().filter(|_| state.needs_data_key()).cloned() else {
            return Ok(recovery
                .map(|_| "Nothing is encrypted, so no key is needed.\n".to_owned())
                .unwrap_or_default());
        };
        let secret_opens = keyring.is_some_and(|keyring| keyring.can_encrypt(state));
        let resealed = recovery.map(|key| keyring.cloned().unwrap_or_default().recover(&stored, key));
        let refuse = |problem: &str| {
            let unchanged = if purpose == Purpose::Restore { "nothing was changed: " } else { "" };
            Err(ExitError::new(exit_code::FAILED, format!("{unchanged}{problem}")))
        };
        let line = match (resealed, keyring) {
            (Some(Err(_)), _) if stored.recovery.is_none() => {
                return refuse(
                    "the cluster had no recovery key at that time; pass its cluster secret of that time with \
                     --cluster-secret-file, and omit --recovery-key-file",
                );
            }
            (Some(Err(_)), _) => {
                return refuse(
                    "the recovery key does not open the secrets; pass the one that the cluster had at that time",
                );
            }
            (Some(Ok(_)), _) if secret_opens => "The cluster secret and the recovery key open the secrets.",
            (None, _) if secret_opens => "The cluster secret opens the secrets.",
            (Some(Ok(_)), _) if purpose == Purpose::Verify => "The recovery key opens the secrets.",
            (Some(Ok(_)), None) => {
                return refuse(
                    "pass --cluster-secret-file, too: the secrets are sealed for the secret in that file",
                );
            }
            (Some(Ok(data_key)), Some(_)) => {
                state.replace_seals(data_key);
                "The recovery key opens the secrets. They are sealed for the given cluster secret."
            }
            (None, Some(_)) => {
                return refuse(
                    "the cluster secret does not open the secrets; pass --recovery-key-file, or add the cluster \
                     secret of that time as the second line; to do without the secrets, omit --cluster-secret-file",
                );
            }
            (None, None) => {
                "Not checked: the secrets open only with the cluster secret of that time, or with the recovery key. \
                 Pass --cluster-secret-file to check, and --recovery-key-file if the cluster secret has changed."
            }
        };
        Ok(format!("{line}\n"))
    }
}

fn load_recovery_key(path: &Path) -> Result<RecoveryKey, ExitError> {
    let text = read_private(path).map_err(|error| invalid("--recovery-key-file", path, &error))?;
    RecoveryKey::parse(&text).map_err(|error| invalid("--recovery-key-file", path, &error))
}

fn load_keyring(path: &Path) -> Result<Keyring, ExitError> {
    let secret = ClusterSecret::load(path).map_err(|error| invalid("--cluster-secret-file", path, &error))?;
    Ok(Keyring::new(secret.sealing_keys()))
}

fn invalid(flag: &str, path: &Path, error: &dyn std::error::Error) -> ExitError {
    ExitError::new(exit_code::USAGE, format!("{flag} {}: {error}", path.display()))
}
