//! Both sides of connections of agents that have a key of their own.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::AlertDescription;
use tokio::time::timeout;

use super::{Keys, KnownKeys, Security, certified_key, connector, refused, timed_out};
use crate::env::{self, private_file::read_private};
use crate::transport::{
    AgentKeyFile, AgentSecret, Connection, DIAL_TIMEOUT, KeyResponse, PublicKey, SecretError,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyStatus {
    Valid,
    /// Passes the handshake, only so that the agent can learn of its removal.
    Revoked,
    /// Never recorded, or its removal is forgotten.
    Unknown,
    /// This master's state may be outdated.
    Undecided,
}

/// A connection to a master that has proven its role.
pub enum Dialed {
    Accepted(Connection),
    Revoked(Connection),
}

/// Tells a master whether a key belongs to an agent.
#[derive(Clone)]
pub struct AgentKeys(Arc<dyn Fn(PublicKey) -> KeyStatus + Send + Sync>);

impl AgentKeys {
    pub fn new(status: impl Fn(PublicKey) -> KeyStatus + Send + Sync + 'static) -> Self {
        Self(Arc::new(status))
    }

    pub(super) fn only(key: Option<PublicKey>) -> Self {
        Self::new(move |found| if Some(found) == key { KeyStatus::Valid } else { KeyStatus::Unknown })
    }

    pub(super) fn status(&self, spki: &[u8]) -> KeyStatus {
        PublicKey::from_spki(spki).map_or(KeyStatus::Unknown, |key| (self.0)(key))
    }
}

impl fmt::Debug for AgentKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AgentKeys")
    }
}

pub(super) struct OwnKey {
    path: PathBuf,
    file: AgentKeyFile,
    /// Whether the file at `path` has the same masters.
    is_saved: bool,
}

impl Security {
    /// Loads a file with an agent secret, or with the agent's own key.
    pub fn load_for_agent(path: &Path) -> Result<Self, SecretError> {
        let text = read_private(path)?;
        match AgentKeyFile::parse(&text) {
            Some(file) => Self::for_own_key(OwnKey { path: path.to_owned(), file: file?, is_saved: true }),
            None => Self::for_agent(&AgentSecret::parse(&text)?),
        }
    }

    fn for_own_key(own: OwnKey) -> Result<Self, SecretError> {
        let masters = KnownKeys::new(&own.file.masters.keys);
        let connector = connector(certified_key(Some(&own.file.seed()?))?, masters)?;
        Ok(Self::with(Keys { connector, acceptor: None, sealing: Vec::new(), own_key: Some(own) }))
    }

    /// The cluster addresses that masters have sent to this agent.
    pub fn learned_masters(&self) -> Vec<String> {
        let addresses = |keys: Arc<Keys>| Some(keys.own_key.as_ref()?.file.masters.addresses.clone());
        self.keys().and_then(addresses).unwrap_or_default()
    }

    /// The keys that this master accepts from other masters.
    pub fn master_keys(&self) -> Vec<PublicKey> {
        let keys = |keys: Arc<Keys>| Some(keys.acceptor.as_ref()?.master_keys.clone());
        self.keys().and_then(keys).unwrap_or_default()
    }

    /// The lines of this master's cluster secret, for a master that joins.
    pub fn expose_cluster_secret(&self) -> Option<String> {
        Some(self.keys()?.acceptor.as_ref()?.secret.clone())
    }

    /// Reads and stores the first message of a master. Does nothing unless this agent has its own key.
    pub(super) async fn receive_masters(&self, mut connection: Connection) -> io::Result<Dialed> {
        let keys = self.keys();
        let Some(own) = keys.as_ref().and_then(|keys| keys.own_key.as_ref()) else {
            return Ok(Dialed::Accepted(connection));
        };
        let received = timeout(DIAL_TIMEOUT, connection.receive::<KeyResponse>()).await;
        let received = received.map_err(|_| timed_out())?.map_err(explain_alert)?;
        let KeyResponse::Accepted(mut masters) = received.ok_or(io::ErrorKind::UnexpectedEof)? else {
            return Ok(Dialed::Revoked(connection));
        };
        if masters.addresses.is_empty() {
            masters.addresses.clone_from(&own.file.masters.addresses);
        }
        if masters.keys.is_empty() || (own.is_saved && masters == own.file.masters) {
            return Ok(Dialed::Accepted(connection));
        }
        let (path, mut file) = (own.path.clone(), own.file.clone());
        file.masters = masters;
        let save = move || {
            let saved = file.save(&path).inspect_err(|error| {
                tracing::warn!(%error, file = %path.display(), "failed to store the addresses and keys of the masters");
            });
            OwnKey { is_saved: saved.is_ok(), path, file }
        };
        self.replace_keys(&Self::for_own_key(env::blocking(save).await).map_err(io::Error::other)?);
        Ok(Dialed::Accepted(connection))
    }
}

/// In TLS 1.3, a client learns only after its handshake that the server refuses its key.
fn explain_alert(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::AlertReceived(AlertDescription::AccessDenied)) => refused(
            "the master does not know this agent's key: the agent was removed, or the cluster was restored from a \
             backup older than its join; run 'platformd join' with a new token",
        ),
        Some(rustls::Error::AlertReceived(_)) => io::Error::other("the master has no leader"),
        _ => error,
    }
}

/// Replaces the advice about the cluster secret, which such an agent does not have.
pub(super) fn unknown_master(error: &io::Error) -> io::Error {
    refused(format!(
        "the master has a key that this agent does not know ({error}); if the cluster secret was rotated while this \
         agent was away, run 'platformd join' with a new token"
    ))
}
