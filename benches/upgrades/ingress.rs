//! Clients that reach the app by host name over HTTPS, and trust only the cluster's authority.

use std::error::Error as _;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use platformd::transport::{Io, crypto_provider};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::load::{Protocol, Results};

pub const HOST: &str = "web.bench.test";
pub const GRPC_HOST: &str = "rpc.bench.test";

pub type Http2Sender = SendRequest<Empty<Bytes>>;

/// `authority` is a certificate in PEM.
pub fn connector(authority: &str, protocol: Protocol) -> TlsConnector {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.as_bytes()).unwrap()).unwrap();
    let mut config = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![if protocol == Protocol::Http2 { "h2" } else { "http/1.1" }.into()];
    Arc::new(config).into()
}

pub async fn connect(address: &str, tls: Option<&TlsConnector>) -> std::io::Result<Box<dyn Io>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(match tls {
        Some(tls) => Box::new(tls.connect(HOST.try_into().unwrap(), stream).await?),
        None => Box::new(stream),
    })
}

pub async fn start_http2(stream: Box<dyn Io>) -> hyper::Result<Http2Sender> {
    let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender)
}

/// Returns the status and the body. `None` if the request belongs on another connection: the server has sent `GOAWAY` to
/// say that it has not seen it. Source: RFC 9113, section 8.7.
pub async fn send_http2(sender: &mut Http2Sender, method: &str) -> hyper::Result<Option<(u16, Bytes)>> {
    let request = hyper::Request::builder().method(method).uri(format!("https://{HOST}/"));
    let response = match sender.try_send_request(request.body(Empty::new()).unwrap()).await {
        Ok(response) => response,
        Err(error) if error.message().is_some() || is_orderly_go_away(error.error()) => return Ok(None),
        Err(error) => return Err(error.into_error()),
    };
    Ok(Some((response.status().as_u16(), response.into_body().collect().await?.to_bytes())))
}

fn is_orderly_go_away(error: &hyper::Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<h2::Error>());
    cause.is_some_and(|it| it.is_go_away() && it.is_remote() && it.reason() == Some(h2::Reason::NO_ERROR))
}

/// `grpc_client.py`. Ends when dropped.
pub struct GrpcClient(Child);

impl GrpcClient {
    pub fn is_installed() -> bool {
        Command::new("python3").args(["-c", "import grpc"]).output().is_ok_and(|it| it.status.success())
    }

    pub fn start(authority: &str, addresses: &[String], results: Arc<Mutex<Results>>) -> Self {
        let mut command = Command::new("python3");
        command.args(["-c", include_str!("grpc_client.py"), authority, GRPC_HOST]).args(addresses);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                results.lock().unwrap().record(Protocol::Grpc, line.parse().map_err(|_| line));
            }
        });
        Self(child)
    }
}

impl Drop for GrpcClient {
    fn drop(&mut self) {
        let has_ended = self.0.try_wait().unwrap().is_some();
        let _ = self.0.kill();
        let _ = self.0.wait();
        assert!(!has_ended || std::thread::panicking(), "the gRPC client has ended early");
    }
}
