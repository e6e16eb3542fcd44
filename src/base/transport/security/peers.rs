//! TLS between the proxies of a cluster. All have the same key, so each side proves only that it belongs to the cluster.

use std::io;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::server::{AlwaysResolvesServerRawPublicKeys, ServerSessionMemoryCache};
use rustls::{ClientConfig, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{Io, KnownKeys, SecretError, Seed, UNUSABLE_KEYS, certified_key, connector, provider};

/// Sessions that each side keeps, so that later connections need no signatures.
const SESSIONS_MAX: usize = 1024;

/// Cheap to clone. Sessions are resumed only within one value, so they end with their key.
#[derive(Clone)]
pub struct PeerSecurity {
    /// The public key. A client sends it before the handshake, so that a server with two keys knows which to use.
    pub id: [u8; 32],
    connector: TlsConnector,
    acceptor: TlsAcceptor,
}

impl PeerSecurity {
    pub fn new(key: [u8; 32]) -> Result<Self, SecretError> {
        let seed = Seed(key);
        let (own, public_key) = (certified_key(Some(&seed))?, seed.public_key()?);
        let peers = KnownKeys::new(&[public_key]);
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|_| UNUSABLE_KEYS)?
            .with_client_cert_verifier(Arc::new(peers.clone()))
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&own))));
        server.send_tls13_tickets = 1;
        server.session_storage = ServerSessionMemoryCache::new(SESSIONS_MAX);
        let mut client = ClientConfig::clone(connector(own, peers)?.config());
        client.resumption = Resumption::in_memory_sessions(SESSIONS_MAX);
        Ok(Self { id: public_key.0, connector: Arc::new(client).into(), acceptor: Arc::new(server).into() })
    }

    /// `peer` tells the sessions with one server from those with others.
    pub async fn connect(&self, peer: u64, stream: impl Io + 'static) -> io::Result<Box<dyn Io>> {
        let name = ServerName::try_from(format!("peer-{peer:x}")).map_err(io::Error::other)?;
        Ok(Box::new(self.connector.connect(name, stream).await?))
    }

    pub async fn accept(&self, stream: impl Io + 'static) -> io::Result<Box<dyn Io>> {
        Ok(Box::new(self.acceptor.accept(stream).await?))
    }
}
