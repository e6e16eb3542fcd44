//! The key of an agent that has joined with a token, and what that agent knows about the masters.
//!
//! Such an agent has no shared secret. A master sends it a [`MasterList`] at the start of each connection, so that it
//! follows new masters and rotations of the cluster secret.

use std::fmt;
use std::io;
use std::path::Path;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};

use super::SecretError;
use super::secret::{PublicKey, Seed, derive};
use crate::env::fs;

/// The addresses of the masters, and the keys with which they may authenticate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterList {
    /// Cluster addresses.
    pub addresses: Vec<String>,
    /// Two during a rotation of the cluster secret.
    pub keys: Vec<PublicKey>,
}

/// The first message of a master to an agent with its own key.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum KeyResponse {
    Accepted(MasterList),
    /// One more message follows.
    Revoked {
        revoked: PublicKey,
    },
}

/// Content of the file, which is JSON. The agent updates `masters` in it.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AgentKeyFile {
    private_key: String,
    /// The id of the agent that the key is bound to.
    pub agent: String,
    /// Fingerprint of the cluster's certificate authority. `None` until a master has accepted the key.
    pub authority: Option<String>,
    pub masters: MasterList,
}

const DAMAGED: SecretError =
    SecretError::Invalid("the agent's key is damaged; delete the file, and run 'platformd join' again");

impl AgentKeyFile {
    pub fn generate(agent: String) -> Result<Self, SecretError> {
        Ok(Self { private_key: random_text::<32>()?, agent, authority: None, masters: MasterList::default() })
    }

    /// `None` if the text is something else, such as an agent secret.
    pub fn parse(text: &str) -> Option<Result<Self, SecretError>> {
        // The errors of the parser may quote the key.
        text.trim_start().starts_with('{').then(|| serde_json::from_str(text).map_err(|_| DAMAGED))
    }

    pub fn save(&self, path: &Path) -> io::Result<()> {
        fs::write_atomic(path, &serde_json::to_vec_pretty(self)?)
    }

    pub fn public_key(&self) -> Result<PublicKey, SecretError> {
        self.seed()?.public_key()
    }

    /// A secret that only this agent can compute, and that does not reveal its key.
    pub fn join_proof(&self) -> Result<String, SecretError> {
        Ok(BASE64.encode(derive(&self.private_key, "join")?.0))
    }

    pub(super) fn seed(&self) -> Result<Seed, SecretError> {
        decode_key(&self.private_key).map(Seed).ok_or(DAMAGED)
    }
}

/// `BYTES` random bytes of the system in Base64 for URLs.
pub fn random_text<const BYTES: usize>() -> Result<String, SecretError> {
    let mut bytes = [0u8; BYTES];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| SecretError::Invalid("cannot be created: the system provides no random numbers"))?;
    Ok(BASE64.encode(bytes))
}

fn decode_key(text: &str) -> Option<[u8; 32]> {
    BASE64.decode(text).ok()?.try_into().ok()
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64.encode(self.0))
    }
}

impl FromStr for PublicKey {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        decode_key(text).map(Self).ok_or("expected an Ed25519 public key in Base64 for URLs")
    }
}

impl Serialize for PublicKey {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for PublicKey {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}
