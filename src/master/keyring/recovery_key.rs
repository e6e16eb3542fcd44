//! The recovery key: opens the data key in a backup without the cluster secret. The cluster does not store it.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;

use super::KeyringError;
use super::cipher::{Key, random};

const PREFIX: &str = "platformd-recovery-1:";

pub struct RecoveryKey(pub(super) Key);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryKeyError {
    #[error(
        "this is not a recovery key; expected one line that starts with '{PREFIX}', from 'platformd init' or \
         'platformd secret recovery-key'"
    )]
    OtherContent,
    #[error("the recovery key is incomplete or damaged; expected 43 characters after '{PREFIX}'")]
    Damaged,
}

impl RecoveryKey {
    pub fn generate() -> Result<Self, KeyringError> {
        Ok(Self(Key(random()?)))
    }

    pub fn parse(text: &str) -> Result<Self, RecoveryKeyError> {
        // The key may have been saved with the text that was printed around it.
        let encoded = text.split_whitespace().find_map(|word| word.strip_prefix(PREFIX));
        let encoded = encoded.ok_or(RecoveryKeyError::OtherContent)?;
        let bytes = BASE64.decode(encoded).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map(|bytes| Self(Key(bytes))).ok_or(RecoveryKeyError::Damaged)
    }

    /// The text that [`RecoveryKey::parse`] reads.
    pub fn expose(&self) -> String {
        format!("{PREFIX}{}", BASE64.encode(self.0.0))
    }
}
