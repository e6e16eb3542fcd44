//! An instance of an app, as the proxy sees it.

use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONNECTION, UPGRADE};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use platformd::testkit::stop_listening;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::{JoinHandle, JoinSet};

use super::harness::free_port;

/// An HTTP or TCP server.
pub struct Backend {
    pub name: String,
    pub port: u16,
    state: Arc<State>,
    server: JoinHandle<()>,
    /// A copy of the socket on which `server` accepts.
    socket: OwnedFd,
}

#[derive(Default)]
struct State {
    name: String,
    requests: AtomicUsize,
    /// Whether the next request to `/unstable` gets a response.
    is_stable: AtomicBool,
    /// Ends the requests to `/wait`.
    released: Notify,
}

/// Makes the server close the connection without a response.
#[derive(Debug, thiserror::Error)]
#[error("closed")]
struct Closed;

impl Backend {
    /// Responds to HTTP requests:
    ///
    /// * `/echo`: the request's body
    /// * `/headers`: the request's headers, one per line
    /// * `/unstable`: every other time the name; otherwise the connection is closed
    /// * `/wait`: the name, after [`Backend::release`]
    /// * others: the name
    ///
    /// Connections that are upgraded send back what they receive.
    pub async fn http(name: &str) -> Self {
        Self::start(name, serve_http).await
    }

    /// Sends its name, and after the client has closed its side, what it has received.
    pub async fn tcp(name: &str) -> Self {
        Self::start(name, serve_tcp).await
    }

    async fn start<F>(name: &str, serve: fn(TcpStream, Arc<State>) -> F) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        // Leased, so that no other test answers on it after `kill`.
        let port = free_port();
        let listener = TcpListener::bind(("127.0.0.1", port)).await.unwrap();
        let socket = listener.as_fd().try_clone_to_owned().unwrap();
        let state = Arc::new(State { name: name.to_owned(), ..State::default() });
        let shared = Arc::clone(&state);
        let server = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                stream.set_nodelay(true).unwrap();
                connections.spawn(serve(stream, Arc::clone(&shared)));
            }
        });
        Self { name: name.to_owned(), port, state, server, socket }
    }

    /// Requests or connections that have started.
    pub fn requests(&self) -> usize {
        self.state.requests.load(Ordering::SeqCst)
    }

    pub fn release(&self) {
        self.state.released.notify_one();
    }

    /// Closes the port and answers no further request, as after SIGKILL. The proxy may see the end of a connection later.
    pub async fn kill(self) {
        self.server.abort();
        let _ = self.server.await;
        stop_listening(self.socket);
    }
}

async fn serve_http(stream: TcpStream, state: Arc<State>) {
    let respond = service_fn(|request| respond(request, Arc::clone(&state)));
    let server = hyper::server::conn::http1::Builder::new();
    let _ = server.serve_connection(TokioIo::new(stream), respond).with_upgrades().await;
}

async fn respond(mut request: Request<Incoming>, state: Arc<State>) -> Result<Response<Full<Bytes>>, Closed> {
    state.requests.fetch_add(1, Ordering::SeqCst);
    if request.headers().contains_key(UPGRADE) {
        let upgraded = hyper::upgrade::on(&mut request);
        tokio::spawn(async move {
            let stream = TokioIo::new(upgraded.await.unwrap());
            let (mut reader, mut writer) = tokio::io::split(stream);
            let _ = tokio::io::copy(&mut reader, &mut writer).await;
        });
        let response = Response::builder().status(StatusCode::SWITCHING_PROTOCOLS);
        let response = response.header(CONNECTION, "upgrade").header(UPGRADE, "websocket");
        return Ok(response.body(Full::default()).unwrap());
    }
    let body = match request.uri().path() {
        "/echo" => request.into_body().collect().await.unwrap().to_bytes(),
        "/headers" => {
            let lines = request.headers().iter().map(|(name, value)| format!("{name}: {value:?}\n"));
            lines.collect::<String>().into()
        }
        "/unstable" if !state.is_stable.fetch_xor(true, Ordering::SeqCst) => return Err(Closed),
        "/wait" => {
            state.released.notified().await;
            state.name.clone().into()
        }
        _ => state.name.clone().into(),
    };
    Ok(Response::new(Full::new(body)))
}

async fn serve_tcp(mut stream: TcpStream, state: Arc<State>) {
    state.requests.fetch_add(1, Ordering::SeqCst);
    let _ = stream.write_all(state.name.as_bytes()).await;
    let mut received = Vec::new();
    let _ = stream.read_to_end(&mut received).await;
    let _ = stream.write_all(&received).await;
}
