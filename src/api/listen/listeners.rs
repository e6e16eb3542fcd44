//! The sources of connections to an HTTP server, and which of them may speak for another client.

use std::io;
use std::net::SocketAddr;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use futures_util::stream::{self, BoxStream, SelectAll, StreamExt as _};
use tokio::sync::mpsc;

use crate::http::headers::{HOST_CHECKED, HTTPS, STRANGER, VIA};
use platformd_base::env::net::{TcpListener, TcpStream};
use platformd_base::transport::{HttpsAcceptor, Io};

/// What a master tells the leader about a client. `X-Forwarded-For` counts only together with [`VIA`].
const FORWARDING_HEADERS: [HeaderName; 4] = [VIA, HOST_CHECKED, HTTPS, STRANGER];

pub struct HttpsListener {
    pub listener: TcpListener,
    pub acceptor: HttpsAcceptor,
}

/// A connection to the cluster port on which another master has authenticated, to forward requests.
pub type ForwardedConnection = (Box<dyn Io>, SocketAddr);

#[derive(Default)]
pub struct Listeners {
    pub http: Option<TcpListener>,
    pub mesos_http: Option<TcpListener>,
    pub https: Option<HttpsListener>,
    pub forwarded: Option<mpsc::Receiver<ForwardedConnection>>,
    /// Whether the requests of other users of this machine get the header [`STRANGER`].
    pub marks_strangers: bool,
}

pub(crate) enum Accepted {
    Http(TcpStream),
    Https(TcpStream, HttpsAcceptor),
    Forwarded(Box<dyn Io>),
}

impl Accepted {
    pub(crate) fn is_from_stranger(&self) -> bool {
        match self {
            Self::Http(stream) | Self::Https(stream, _) => platformd_base::env::net::is_from_stranger(stream),
            Self::Forwarded(_) => false,
        }
    }
}

impl Listeners {
    /// The connections of all listeners, in turns.
    pub(crate) fn incoming(self) -> SelectAll<BoxStream<'static, io::Result<(Accepted, SocketAddr)>>> {
        let http = self.http.map(|listener| accept_all(listener, Accepted::Http));
        let mesos_http = self.mesos_http.map(|listener| accept_all(listener, Accepted::Http));
        let https = self.https.map(|HttpsListener { listener, acceptor }| {
            accept_all(listener, move |stream| Accepted::Https(stream, acceptor.clone()))
        });
        let forwarded = self.forwarded.map(|mut receiver| {
            let connections = stream::poll_fn(move |context| receiver.poll_recv(context));
            connections.map(|(stream, peer)| Ok((Accepted::Forwarded(stream), peer))).boxed()
        });
        stream::select_all([http, mesos_http, https, forwarded].into_iter().flatten())
    }
}

fn accept_all(
    listener: TcpListener,
    wrap: impl Fn(TcpStream) -> Accepted + Send + 'static,
) -> BoxStream<'static, io::Result<(Accepted, SocketAddr)>> {
    let accepted = stream::unfold(listener, |listener| async { Some((listener.accept().await, listener)) });
    // A listener on `::` sees a client of IPv4 as `::ffff:ADDRESS`.
    let plain = |peer: SocketAddr| SocketAddr::new(peer.ip().to_canonical(), peer.port());
    accepted.map(move |accepted| accepted.map(|(stream, peer)| (wrap(stream), plain(peer)))).boxed()
}

/// How the requests of a connection arrive.
pub(crate) enum Channel {
    Http,
    Https,
    /// Plain HTTP on the port for HTTPS. Such requests are not handled.
    Misdirected,
    Forwarded,
}

impl Channel {
    /// Removes the headers of a forwarded request unless a master has sent them, and marks requests over HTTPS and of strangers.
    pub(crate) fn correct(&self, headers: &mut HeaderMap, is_stranger: bool) {
        if !matches!(self, Self::Forwarded) {
            for name in FORWARDING_HEADERS {
                headers.remove(name);
            }
        }
        if is_stranger {
            headers.insert(STRANGER, HeaderValue::from_static("?1"));
        }
        if matches!(self, Self::Https) {
            headers.insert(HTTPS, HeaderValue::from_static("?1"));
        }
    }
}
