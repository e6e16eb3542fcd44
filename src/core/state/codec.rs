//! Encodes log entries and snapshots for storage.
//!
//! The format is MessagePack maps with field names: after a record gains a field with a default, old data can
//! still be read. Tests compare with stored data (`tests/it/golden/log/`).

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Command, LogEntry, StartDeployment};

#[derive(Debug, thiserror::Error)]
#[error("cannot decode {what}")]
pub struct DecodeError {
    pub what: &'static str,
    #[source]
    pub source: rmp_serde::decode::Error,
}

/// Encodes structs as maps with field names.
///
/// # Panics
/// If the type cannot be represented in MessagePack. The codec's tests would detect such a type.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    append(&mut bytes, value);
    bytes
}

/// Like [`encode`], but writes to the end of `bytes`.
///
/// # Panics
/// Like [`encode`].
pub fn append<T: Serialize>(bytes: &mut Vec<u8>, value: &T) {
    #[expect(clippy::expect_used, reason = "a bug, found by the codec's tests")]
    rmp_serde::encode::write_named(bytes, value).expect("type can be encoded");
}

/// Encodes structs as arrays without field names. The fields of such a struct must never change.
///
/// # Panics
/// Like [`encode`].
pub fn encode_by_position<T: Serialize>(value: &T) -> Vec<u8> {
    #[expect(clippy::expect_used, reason = "a bug, found by the codec's tests")]
    rmp_serde::to_vec(value).expect("type can be encoded")
}

/// Decodes the result of [`encode`] or [`encode_by_position`]. `what` names the value in errors.
///
/// # Errors
/// If the bytes are not a value of this type.
pub fn decode<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, DecodeError> {
    rmp_serde::from_slice(bytes).map_err(|source| DecodeError { what, source })
}

// These have no type parameters, so that the large encoders and decoders are compiled only in this crate.

pub fn encode_entry(entry: &LogEntry) -> Vec<u8> {
    encode(entry)
}

/// # Errors
/// If the bytes are not an entry that this release knows.
pub fn decode_entry(bytes: &[u8]) -> Result<LogEntry, DecodeError> {
    decode("log entry", bytes)
}

/// The number of bytes that a command takes in the log.
pub fn command_bytes(command: &Command) -> usize {
    encode(command).len()
}

/// The same for the content of [`Command::StartDeployment`].
pub fn deployment_bytes(start: &StartDeployment) -> usize {
    encode(start).len()
}
