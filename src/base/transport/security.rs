//! Authentication and encryption of connections on the cluster port.
//!
//! With a secret, connections use TLS 1.3 with raw public keys (RFC 7250): both sides prove that they have the
//! private key of their role. There are no certificates that could expire. Without a secret, connections use
//! plain TCP.

mod own_keys;
mod peers;

use std::fmt;
use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme,
};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use self::own_keys::OwnKey;
pub use self::own_keys::{AgentKeys, Dialed, KeyStatus};
pub use self::peers::PeerSecurity;
use super::secret::{PublicKey, Seed};
use super::{AgentSecret, ClusterSecret, Connection, DIAL_TIMEOUT, Io, MAGIC, Purpose, SecretError};
use crate::env::net::{TcpStream, peek_byte};

/// Opens and accepts connections. Cheap to clone.
#[derive(Clone, Default)]
pub struct Security(Option<Arc<watch::Sender<Arc<Keys>>>>);

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "Security(on)" } else { "Security(off)" })
    }
}

struct Keys {
    connector: TlsConnector,
    /// `None` on agents, which accept no connections.
    acceptor: Option<Acceptor>,
    sealing: Vec<[u8; 32]>,
    /// Set on agents that have joined with a token.
    own_key: Option<OwnKey>,
}

struct Acceptor {
    own: Arc<CertifiedKey>,
    master_keys: Vec<PublicKey>,
    masters: KnownKeys,
    agents: KnownKeys,
    /// The text of the cluster secret.
    secret: String,
}

impl Security {
    /// Plain TCP, for loopback, trusted networks and the simulator.
    pub fn off() -> Self {
        Self(None)
    }

    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    pub fn for_master(secret: &ClusterSecret) -> Result<Self, SecretError> {
        let own = certified_key(secret.own_key())?;
        let (masters, agents) =
            (KnownKeys::new(&secret.master_keys()?), KnownKeys::new(&secret.agent_keys()?));
        let acceptor = Acceptor {
            own: Arc::clone(&own),
            master_keys: secret.master_keys()?,
            masters: masters.clone(),
            agents,
            secret: secret.text(),
        };
        Ok(Self::with(Keys {
            connector: connector(own, masters)?,
            acceptor: Some(acceptor),
            sealing: secret.sealing_keys(),
            own_key: None,
        }))
    }

    pub fn for_agent(secret: &AgentSecret) -> Result<Self, SecretError> {
        let masters = KnownKeys::new(&secret.master_keys());
        let connector = connector(certified_key(secret.own_key())?, masters)?;
        Ok(Self::with(Keys { connector, acceptor: None, sealing: Vec::new(), own_key: None }))
    }

    fn with(keys: Keys) -> Self {
        Self(Some(Arc::new(watch::Sender::new(Arc::new(keys)))))
    }

    fn keys(&self) -> Option<Arc<Keys>> {
        self.0.as_ref().map(|keys| Arc::clone(&keys.borrow()))
    }

    /// Makes all clones use the keys of `other` for new connections. Does nothing unless both have keys.
    pub fn replace_keys(&self, other: &Self) {
        if let Some((own, keys)) = self.0.as_ref().zip(other.keys()) {
            own.send_replace(keys);
        }
    }

    /// See [`ClusterSecret::sealing_keys`]. Empty on agents.
    pub fn sealing_keys(&self) -> Vec<[u8; 32]> {
        self.keys().map(|keys| keys.sealing.clone()).unwrap_or_default()
    }

    /// Calls `update` with the sealing keys, now and after each [`Security::replace_keys`].
    pub async fn follow_sealing_keys(self, update: impl Fn(Vec<[u8; 32]>)) {
        let Some(mut changes) = self.0.as_ref().map(|keys| keys.subscribe()) else { return };
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            update(self.sealing_keys());
        }
    }

    /// Connects to the master at `address` for `purpose`, within [`DIAL_TIMEOUT`].
    ///
    /// # Errors
    /// `PermissionDenied` if the master has a different secret or none, or has revoked this agent's key.
    pub async fn dial(&self, address: &str, purpose: Purpose) -> io::Result<Connection> {
        match self.dial_with_any_key(address, purpose).await? {
            Dialed::Accepted(connection) => Ok(connection),
            Dialed::Revoked(_) => {
                Err(refused("this agent was removed; run 'platformd join' with a new token"))
            }
        }
    }

    /// As [`Security::dial`], but a revoked key is no error.
    pub async fn dial_with_any_key(&self, address: &str, purpose: Purpose) -> io::Result<Dialed> {
        let connect = async {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            self.authenticate(stream, purpose).await
        };
        let connection = timeout(DIAL_TIMEOUT, connect).await.map_err(|_| timed_out())??;
        self.receive_masters(connection).await
    }

    async fn authenticate(&self, stream: impl Io + 'static, purpose: Purpose) -> io::Result<Connection> {
        let Some(keys) = self.keys() else { return Connection::send_preamble(stream, purpose).await };
        // rustls requires a name, but it is neither sent nor checked.
        let name = ServerName::try_from("platformd").map_err(io::Error::other)?;
        let rejected = if keys.own_key.is_some() { own_keys::unknown_master } else { handshake_rejected };
        let stream = keys.connector.connect(name, stream).await.map_err(|error| {
            if is_tls_error(&error) {
                return rejected(&error);
            }
            let text = format!(
                "the master closed the connection ({error}); it is stopping, or has no cluster secret"
            );
            io::Error::new(error.kind(), text)
        })?;
        Connection::send_preamble(stream, purpose).await
    }

    /// Agents call this for an upgraded HTTP connection that a master has opened to them. As on the cluster port, the
    /// master must prove its role.
    ///
    /// # Errors
    /// `PermissionDenied` if the peer is not a master of this cluster.
    pub async fn authenticate_master(&self, stream: impl Io + 'static) -> io::Result<Connection> {
        timeout(DIAL_TIMEOUT, self.authenticate(stream, Purpose::Exec)).await.map_err(|_| timed_out())?
    }

    /// The master's side of [`Security::authenticate_master`]. `own_key` is that of the expected agent, if it has one.
    ///
    /// # Errors
    /// `PermissionDenied` if the peer is not an agent of this cluster.
    pub async fn authenticate_agent(
        &self,
        stream: impl Io + 'static,
        own_key: Option<PublicKey>,
    ) -> io::Result<Connection> {
        let handshake = async {
            let (connection, purpose) = match self.keys() {
                None => Connection::read_preamble(stream).await?,
                Some(keys) => keys.acceptor()?.read_preamble(stream, AgentKeys::only(own_key)).await?,
            };
            let is_expected = purpose == Purpose::Exec && (!self.is_on() || connection.agent_key == own_key);
            if is_expected { Ok(connection) } else { Err(refused("the peer is not the expected agent")) }
        };
        timeout(DIAL_TIMEOUT, handshake).await.map_err(|_| timed_out())?
    }

    /// Completes the handshake of an accepted connection within [`DIAL_TIMEOUT`].
    ///
    /// # Errors
    /// `PermissionDenied` if the peer has no key of the role that its purpose requires.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<(Connection, Purpose)> {
        self.accept_with(stream, AgentKeys::only(None)).await
    }

    /// As [`Security::accept`], and also accepts agents with keys of their own. These expect a
    /// [`KeyResponse`](super::KeyResponse) as the first message. The caller must check whether the key is revoked.
    pub async fn accept_with(
        &self,
        mut stream: TcpStream,
        own_keys: AgentKeys,
    ) -> io::Result<(Connection, Purpose)> {
        let handshake = async {
            stream.set_nodelay(true)?;
            let Some(keys) = self.keys() else { return Connection::read_preamble(stream).await };
            let acceptor = keys.acceptor()?;
            if peek_byte(&mut stream).await? == MAGIC.first().copied() {
                return Err(refused("the peer has no cluster secret; set --cluster-secret-file there"));
            }
            acceptor.read_preamble(stream, own_keys).await
        };
        timeout(DIAL_TIMEOUT, handshake).await.map_err(|_| timed_out())?
    }
}

impl Keys {
    fn acceptor(&self) -> io::Result<&Acceptor> {
        self.acceptor.as_ref().ok_or_else(|| refused("agents accept no connections"))
    }
}

impl Acceptor {
    fn tls(&self, own_keys: AgentKeys) -> io::Result<TlsAcceptor> {
        let listed = [&self.masters.listed[..], &self.agents.listed[..]].concat();
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(io::Error::other)?
            .with_client_cert_verifier(Arc::new(KnownKeys { listed, own_keys: Some(own_keys) }))
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&self.own))));
        // Connections are long-lived, so session resumption would save little.
        config.send_tls13_tickets = 0;
        Ok(TlsAcceptor::from(Arc::new(config)))
    }

    async fn read_preamble(
        &self,
        stream: impl Io + 'static,
        own_keys: AgentKeys,
    ) -> io::Result<(Connection, Purpose)> {
        let stream = self.tls(own_keys)?.accept(stream).await;
        let stream = stream.map_err(|error| {
            if !is_tls_error(&error) {
                return io::Error::new(error.kind(), format!("the peer left during the handshake: {error}"));
            }
            refused(format!("the peer has another cluster secret, or the key of a removed agent: {error}"))
        })?;
        let peer_key = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
        let peer_key = peer_key.ok_or_else(|| refused("the peer has no key"))?;
        let (mut connection, purpose) = Connection::read_preamble(stream).await?;
        let is_master = self.masters.is_known(&peer_key);
        let is_for_masters = match purpose {
            Purpose::Masters | Purpose::Api | Purpose::MasterImages | Purpose::Usage => true,
            Purpose::Agent | Purpose::Exec | Purpose::AgentImages => false,
        };
        if is_master != is_for_masters {
            return Err(refused(format!("the peer's secret is not for the role {purpose:?}")));
        }
        if !is_master && !self.agents.is_known(&peer_key) {
            let key =
                PublicKey::from_spki(&peer_key).ok_or_else(|| refused("the peer has an unknown key"))?;
            connection.agent_key = Some(key);
        }
        Ok((connection, purpose))
    }
}

const UNUSABLE_KEYS: SecretError = SecretError::Invalid("TLS rejects the keys derived from the secret");

/// The rustls crypto provider. HTTP clients must use it instead of choosing their own.
pub fn crypto_provider() -> Arc<CryptoProvider> {
    provider()
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn certified_key(seed: Option<&Seed>) -> Result<Arc<CertifiedKey>, SecretError> {
    let seed = seed.ok_or(UNUSABLE_KEYS)?;
    let key = rustls::crypto::ring::sign::any_eddsa_type(&PrivatePkcs8KeyDer::from(seed.pkcs8()));
    let key = key.map_err(|_| UNUSABLE_KEYS)?;
    Ok(Arc::new(CertifiedKey::new(vec![CertificateDer::from(seed.public_key()?.spki())], key)))
}

fn connector(own: Arc<CertifiedKey>, masters: KnownKeys) -> Result<TlsConnector, SecretError> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|_| UNUSABLE_KEYS)?
        .dangerous() // Checks public keys instead of certificates.
        .with_custom_certificate_verifier(Arc::new(masters))
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(own)));
    config.enable_sni = false;
    config.resumption = Resumption::disabled();
    Ok(TlsConnector::from(Arc::new(config)))
}

fn refused(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why.into())
}

fn timed_out() -> io::Error {
    io::ErrorKind::TimedOut.into()
}

/// False if the connection was only closed or reset, which says nothing about keys.
fn is_tls_error(error: &io::Error) -> bool {
    error.get_ref().is_some_and(<dyn std::error::Error + Send + Sync>::is::<rustls::Error>)
}

fn handshake_rejected(error: &io::Error) -> io::Error {
    let text = format!(
        "the master has another cluster secret, or none ({error}); compare --cluster-secret-file on both sides"
    );
    io::Error::new(io::ErrorKind::PermissionDenied, text)
}

/// Accepts peers with one of these public keys.
#[derive(Clone, Debug)]
struct KnownKeys {
    /// In SubjectPublicKeyInfo encoding.
    listed: Vec<Vec<u8>>,
    own_keys: Option<AgentKeys>,
}

impl KnownKeys {
    fn new(keys: &[PublicKey]) -> Self {
        Self { listed: keys.iter().map(PublicKey::spki).collect(), own_keys: None }
    }

    fn is_known(&self, key: &CertificateDer<'_>) -> bool {
        self.listed.iter().any(|known| known.as_slice() == key.as_ref())
    }

    fn check(&self, key: &CertificateDer<'_>) -> Result<(), rustls::Error> {
        if self.is_known(key) {
            return Ok(());
        }
        // The two errors reach the peer as different alerts.
        match self.own_keys.as_ref().map_or(KeyStatus::Unknown, |keys| keys.status(key)) {
            KeyStatus::Valid | KeyStatus::Revoked => Ok(()),
            KeyStatus::Unknown => Err(CertificateError::ApplicationVerificationFailure.into()),
            KeyStatus::Undecided => Err(CertificateError::UnknownIssuer.into()),
        }
    }
}

fn check_signature(
    message: &[u8],
    key: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    let algorithms = &provider().signature_verification_algorithms;
    verify_tls13_signature_with_raw_key(
        message,
        &SubjectPublicKeyInfoDer::from(key.as_ref()),
        signed,
        algorithms,
    )
}

fn no_tls12() -> rustls::Error {
    rustls::Error::General("only TLS 1.3 is supported".to_owned())
}

impl ServerCertVerifier for KnownKeys {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.check(end_entity).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(no_tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        check_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for KnownKeys {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.check(end_entity).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(no_tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        check_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;
    use crate::env::net::TcpListener;

    const SECRET: &str = "0123456789abcdef0123456789abcdef";
    const OTHER: &str = "fedcba9876543210fedcba9876543210";

    fn master(text: &str) -> Security {
        Security::for_master(&ClusterSecret::parse(text).unwrap()).unwrap()
    }

    fn agent(text: &str) -> Security {
        let text = ClusterSecret::parse(text).unwrap().agent_secret().unwrap();
        Security::for_agent(&AgentSecret::parse(&text).unwrap()).unwrap()
    }

    /// Returns the result of `accept`, and whether a message was answered.
    async fn connect(client: Security, purpose: Purpose, server: Security) -> (io::Result<Purpose>, bool) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let serving = crate::env::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let (mut connection, purpose) = server.accept(stream).await?;
            let number: Option<u64> = connection.receive().await?;
            connection.send(&number.map(|number| number + 1)).await?;
            Ok(purpose)
        });
        let calling = async {
            let mut connection = client.dial(&address, purpose).await?;
            connection.send(&41u64).await?;
            connection.receive::<Option<u64>>().await
        };
        let answer = calling.await;
        (serving.await.unwrap(), matches!(answer, Ok(Some(Some(42)))))
    }

    #[track_caller]
    fn check_refused((accepted, is_answered): (io::Result<Purpose>, bool), part: &str) {
        let error = accepted.unwrap_err();
        assert!(!is_answered, "a refused client gets no answer");
        assert!(error.to_string().contains(part), "{error}");
    }

    #[tokio::test]
    async fn connects_nodes_sharing_a_secret() {
        let (purpose, is_answered) = connect(master(SECRET), Purpose::Masters, master(SECRET)).await;
        assert_eq!((purpose.unwrap(), is_answered), (Purpose::Masters, true));
        let (purpose, is_answered) = connect(agent(SECRET), Purpose::Agent, master(SECRET)).await;
        assert_eq!((purpose.unwrap(), is_answered), (Purpose::Agent, true));
        let (purpose, is_answered) = connect(Security::off(), Purpose::Agent, Security::off()).await;
        assert_eq!((purpose.unwrap(), is_answered), (Purpose::Agent, true));
    }

    /// Lets `master` open a connection to `agent`, and returns what each of them accepts.
    async fn open_to_agent(master: Security, agent: Security) -> (bool, bool) {
        let (one, other) = tokio::io::duplex(1 << 10);
        let accept = async move { agent.authenticate_master(one).await?.receive::<u64>().await };
        let request = async move { master.authenticate_agent(other, None).await?.send(&1u64).await };
        let (accepted, requested) = tokio::join!(accept, request);
        (accepted.is_ok_and(|message| message == Some(1)), requested.is_ok())
    }

    #[tokio::test]
    async fn agent_accepts_commands_of_masters_only() {
        assert_eq!(open_to_agent(master(SECRET), agent(SECRET)).await, (true, true));
        assert_eq!(open_to_agent(Security::off(), Security::off()).await, (true, true));
        for imposter in [master(OTHER), agent(SECRET), Security::off()] {
            assert_eq!(open_to_agent(imposter, agent(SECRET)).await, (false, false));
        }
        assert_eq!(open_to_agent(master(SECRET), agent(OTHER)).await, (false, false));
        assert_eq!(open_to_agent(master(SECRET), Security::off()).await, (false, false));
    }

    #[tokio::test]
    async fn rejects_connection_with_wrong_role() {
        check_refused(connect(agent(SECRET), Purpose::Masters, master(SECRET)).await, "not for the role");
        check_refused(connect(master(SECRET), Purpose::Agent, master(SECRET)).await, "not for the role");
    }

    #[tokio::test]
    async fn rejects_wrong_or_missing_cluster_secret() {
        check_refused(
            connect(master(OTHER), Purpose::Masters, master(SECRET)).await,
            "another cluster secret",
        );
        check_refused(connect(agent(OTHER), Purpose::Agent, master(SECRET)).await, "another cluster secret");
        check_refused(connect(Security::off(), Purpose::Agent, master(SECRET)).await, "no cluster secret");
        check_refused(connect(agent(SECRET), Purpose::Agent, Security::off()).await, "uses a cluster secret");
    }

    #[tokio::test]
    async fn reports_rejection_reason_to_caller() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let answering = crate::env::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            master(OTHER).accept(stream).await.map(|_| ())
        });
        let Err(error) = agent(SECRET).dial(&address, Purpose::Agent).await else { panic!("accepted") };
        assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
        assert!(error.to_string().contains("--cluster-secret-file"), "{error}");
        assert!(answering.await.unwrap().is_err());
    }

    #[tokio::test]
    async fn rotates_secret_one_node_at_a_time() {
        let both = format!("{SECRET}\n{OTHER}");
        let swapped = format!("{OTHER}\n{SECRET}");
        for (client, server) in [
            (SECRET, both.as_str()),
            (&both, SECRET),
            (&both, &swapped),
            (&swapped, OTHER),
            (OTHER, &swapped),
        ] {
            let (purpose, is_answered) = connect(master(client), Purpose::Masters, master(server)).await;
            assert_eq!((purpose.unwrap(), is_answered), (Purpose::Masters, true));
            let (purpose, is_answered) = connect(agent(client), Purpose::Agent, master(server)).await;
            assert_eq!((purpose.unwrap(), is_answered), (Purpose::Agent, true));
        }
    }
}
