//! Keys, and authenticated encryption with them: ChaCha20-Poly1305 with random nonces.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom as _, SystemRandom};

use super::KeyringError;
use platformd_core::domain::FileContent;

pub const KEY_BYTES: usize = 32;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Key(pub(super) [u8; KEY_BYTES]);

impl Key {
    /// Returns nonce, ciphertext and tag. They open only with the same `name`.
    pub(super) fn encrypt(&self, name: &str, value: &[u8]) -> Result<FileContent, KeyringError> {
        let mut bytes = value.to_vec();
        self.encrypt_in_place(name, &mut bytes)?;
        Ok(FileContent::new(&bytes))
    }

    pub(super) fn encrypt_in_place(&self, name: &str, bytes: &mut Vec<u8>) -> Result<(), KeyringError> {
        let nonce = random::<NONCE_LEN>()?;
        let cipher = self.cipher().ok_or(KeyringError::Damaged)?;
        cipher
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(name), bytes)
            .map_err(|_| KeyringError::Damaged)?;
        bytes.splice(..0, nonce);
        Ok(())
    }

    pub(super) fn decrypt(&self, name: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_first_chunk::<NONCE_LEN>()?;
        let (nonce, mut bytes) = (Nonce::assume_unique_for_key(*nonce), rest.to_vec());
        let length = self.cipher()?.open_in_place(nonce, Aad::from(name), &mut bytes).ok()?.len();
        bytes.truncate(length);
        Some(bytes)
    }

    fn cipher(&self) -> Option<LessSafeKey> {
        UnboundKey::new(&CHACHA20_POLY1305, &self.0).ok().map(LessSafeKey::new)
    }
}

/// HKDF-SHA256.
pub(super) fn derive(secret: &[u8], purpose: &str) -> Option<[u8; KEY_BYTES]> {
    let (key, info) = (Salt::new(HKDF_SHA256, b"platformd").extract(secret), [purpose.as_bytes()]);
    let mut derived = [0; KEY_BYTES];
    key.expand(&info, HKDF_SHA256).and_then(|output| output.fill(&mut derived)).ok()?;
    Some(derived)
}

/// Uses the system's random numbers. The simulator has no cluster secret, and never needs any.
pub(super) fn random<const N: usize>() -> Result<[u8; N], KeyringError> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| KeyringError::NoRandomness)?;
    Ok(bytes)
}
