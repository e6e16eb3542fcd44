//! A connection that ends abnormally on one side does so on the other.

use std::io::ErrorKind;
use std::time::Duration;

use platformd::protocol::{ServiceRoutes, TrafficMode};
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::harness::{Proxy, endpoint, free_port, routes};
use crate::spawned::DEADLINE;

/// The mode of a port, and the heads of a request and a response after which only the end of the connection ends the data.
type Kind = (TrafficMode, &'static str, &'static str);
const TCP: Kind = (TrafficMode::Tcp, "hello\r\n\r\n", "hello\r\n\r\n");
const UPGRADE: Kind = (
    TrafficMode::Http,
    "GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n",
    "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n",
);
const HTTP_10: Kind = (TrafficMode::Http, "GET / HTTP/1.0\r\n\r\n", "HTTP/1.0 200 OK\r\n\r\n");
const RESET: Result<usize, ErrorKind> = Err(ErrorKind::ConnectionReset);

/// Returns the client's end and the server's.
async fn connect(proxy: &Proxy, (mode, request, response): Kind) -> (TcpStream, TcpStream) {
    let (listener, port) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), free_port());
    let endpoints = vec![endpoint("a", listener.local_addr().unwrap().port())];
    proxy.connect_agent().await.apply(vec![ServiceRoutes { endpoints, ..routes(port, mode, &[]) }]).await;
    let mut client = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    client.write_all(request.as_bytes()).await.unwrap();
    let (mut server, _) = timeout(DEADLINE, listener.accept()).await.unwrap().unwrap();
    read_until(&mut server, "\r\n\r\n").await;
    server.write_all(format!("{response}first half").as_bytes()).await.unwrap();
    read_until(&mut client, "first half").await;
    (client, server)
}

async fn read_until(stream: &mut TcpStream, end: &str) {
    let mut received = Vec::new();
    while !received.ends_with(end.as_bytes()) {
        received.push(timeout(DEADLINE, stream.read_u8()).await.unwrap().unwrap());
    }
}

async fn read_rest(mut stream: TcpStream) -> Result<usize, ErrorKind> {
    timeout(DEADLINE, stream.read_to_end(&mut Vec::new())).await.unwrap().map_err(|error| error.kind())
}

fn reset(stream: TcpStream) {
    rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO)).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn passes_on_resets_in_both_directions() {
    let proxy = Proxy::start();
    for kind in [TCP, UPGRADE, HTTP_10] {
        let (client, server) = connect(&proxy, kind).await;
        reset(server);
        assert_eq!(read_rest(client).await, RESET, "{kind:?}");
    }
    for kind in [TCP, UPGRADE] {
        let (mut client, mut server) = connect(&proxy, kind).await;
        client.write_all(b"the reason").await.unwrap();
        reset(client);
        read_until(&mut server, "the reason").await;
        assert_eq!(read_rest(server).await, RESET, "{kind:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn resets_connections_when_it_is_killed() {
    for kind in [TCP, UPGRADE, HTTP_10] {
        let proxy = Proxy::start();
        let (client, _server) = connect(&proxy, kind).await;
        proxy.process.signal(Signal::KILL);
        assert_eq!(read_rest(client).await, RESET, "{kind:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn delivers_everything_before_a_clean_end() {
    let proxy = Proxy::start();
    for kind in [TCP, UPGRADE, HTTP_10] {
        let (client, mut server) = connect(&proxy, kind).await;
        let send = async move { server.write_all(&vec![7; 3 << 20]).await.unwrap() };
        assert_eq!(tokio::join!(send, read_rest(client)).1, Ok(3 << 20), "{kind:?}");
    }
}
