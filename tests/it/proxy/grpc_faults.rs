//! Calls that instances refuse, break off or are slow to read, with single frames of HTTP/2.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use h2::client::SendRequest;
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use hyper::body::Bytes;
use hyper::{HeaderMap, Request, Response};
use platformd::protocol::{ServiceRoutes, TrafficMode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::harness::{Agent, Proxy, endpoint, free_port, routes};
use crate::spawned::DEADLINE;

struct Setup {
    agent: Agent,
    port: u16,
    _proxy: Proxy,
}

fn status(code: &str) -> HeaderMap {
    HeaderMap::from_iter([("grpc-status".parse().unwrap(), code.parse().unwrap())])
}

async fn read_all(body: &mut RecvStream) -> Result<Vec<u8>, h2::Error> {
    let mut all = Vec::new();
    while let Some(data) = body.data().await.transpose()? {
        body.flow_control().release_capacity(data.len())?;
        all.extend(data);
    }
    Ok(all)
}

/// The path says how to end a call after its request has been sent back. Every other call of `/refuse` is refused.
async fn answer(
    mut request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    refuses: Arc<AtomicBool>,
) {
    let path = request.uri().path().to_owned();
    if path == "/busy" {
        return std::future::pending().await;
    }
    let Ok(body) = read_all(request.body_mut()).await else { return };
    if path == "/refuse" && !refuses.fetch_xor(true, Ordering::SeqCst) {
        return respond.send_reset(Reason::REFUSED_STREAM);
    }
    let Ok(mut stream) = respond.send_response(Response::new(()), false) else { return };
    let _ = stream.send_data(body.into(), false);
    match path.as_str() {
        // The client has got the message when it sends the next call.
        "/break" => std::future::pending().await,
        "/refuse" => drop(stream.send_trailers(status("0"))),
        code => drop(stream.send_trailers(status(&code[1..]))),
    }
}

impl Setup {
    /// A call of `/crash` closes its connection.
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoints = vec![endpoint("a", listener.local_addr().unwrap().port())];
        let refuses = Arc::<AtomicBool>::default();
        tokio::spawn(async move {
            loop {
                let (stream, refuses) = (listener.accept().await.unwrap().0, Arc::clone(&refuses));
                tokio::spawn(async move {
                    let mut server = h2::server::Builder::new();
                    let mut connection =
                        server.data_frame_budget(usize::MAX).handshake(stream).await.unwrap();
                    while let Some(Ok((request, respond))) = connection.accept().await {
                        if request.uri().path() == "/crash" {
                            return;
                        }
                        tokio::spawn(answer(request, respond, Arc::clone(&refuses)));
                    }
                });
            }
        });
        let (proxy, port) = (Proxy::start(), free_port());
        let mut agent = proxy.connect_agent().await;
        agent.apply(vec![ServiceRoutes { endpoints, ..routes(port, TrafficMode::Grpc, &[]) }]).await;
        Self { agent, port, _proxy: proxy }
    }

    async fn connect(&self) -> SendRequest<Bytes> {
        let stream = TcpStream::connect(("127.0.0.1", self.port)).await.unwrap();
        let (client, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        client
    }

    async fn results(&mut self, count: u64) -> String {
        format!("{:?}", timeout(DEADLINE, self.agent.traffic_after(self.port, count)).await.unwrap().results)
    }
}

fn head(path: &str) -> Request<()> {
    Request::post(format!("http://rpc.test{path}"))
        .header("content-type", "application/grpc")
        .body(())
        .unwrap()
}

async fn open(client: &SendRequest<Bytes>, path: &str, bytes: usize) -> Result<RecvStream, h2::Error> {
    let (response, mut stream) = client.clone().ready().await?.send_request(head(path), false)?;
    // The proxy may have answered the head already, and closed the stream.
    let _ = stream.send_data(vec![7; bytes].into(), true);
    Ok(timeout(DEADLINE, response).await.unwrap()?.into_body())
}

/// The size of the response, and its status.
async fn finish(mut body: RecvStream) -> (usize, String) {
    let bytes = read_all(&mut body).await.unwrap().len();
    (bytes, body.trailers().await.unwrap().unwrap()["grpc-status"].to_str().unwrap().to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn repeats_refused_calls_or_lets_the_client_do_it() {
    let it = Setup::start().await;
    let client = it.connect().await;
    assert_eq!(finish(open(&client, "/refuse", 50_000).await.unwrap()).await, (50_000, "0".to_owned()));
    assert_eq!(open(&client, "/refuse", 100_000).await.unwrap_err().reason(), Some(Reason::REFUSED_STREAM));
}

#[tokio::test(flavor = "multi_thread")]
async fn ends_a_broken_stream_with_unavailable_and_counts_statuses() {
    let mut it = Setup::start().await;
    let client = it.connect().await;
    for code in ["0", "5", "13"] {
        assert_eq!(finish(open(&client, &format!("/{code}"), 5).await.unwrap()).await, (5, code.to_owned()));
    }
    let mut stream = open(&client, "/break", 5).await.unwrap();
    assert_eq!(stream.data().await.unwrap().unwrap().len(), 5);
    drop(open(&client, "/crash", 5).await.unwrap());
    assert_eq!(finish(stream).await, (0, "14".to_owned()));
    assert_eq!(it.results(5).await, r#"[("2xx", 2), ("failed", 1), ("broken", 1), ("grpc_error", 1)]"#);
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const GO_AWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The head of `POST http://a/PATH`.
fn head_frame(stream: u32, path: &str, ends_stream: bool) -> Vec<u8> {
    let fields =
        [&[0x83, 0x86, 0x04, u8::try_from(path.len()).unwrap()], path.as_bytes(), &[0x01, 1, b'a']].concat();
    frame(HEADERS, 4 + u8::from(ends_stream), stream, &fields)
}

async fn await_frame(client: &mut TcpStream, kind: u8, stream: u32) {
    loop {
        let mut head = [0; 9];
        timeout(DEADLINE, client.read_exact(&mut head)).await.unwrap().unwrap();
        let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
        client.read_exact(&mut payload).await.unwrap();
        assert_ne!(head[3], GO_AWAY, "{}", String::from_utf8_lossy(&payload));
        if head[3] == kind && head[5..] == stream.to_be_bytes() {
            return;
        }
    }
}

/// Sends the frames at once, and expects the response to a further request on the same connection.
async fn expect_to_survive(frames: Vec<Vec<u8>>) {
    let it = Setup::start().await;
    let mut client = TcpStream::connect(("127.0.0.1", it.port)).await.unwrap();
    client
        .write_all(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(SETTINGS, 0, 0, &[])[..]].concat())
        .await
        .unwrap();
    await_frame(&mut client, WINDOW_UPDATE, 0).await;
    let bytes = [frame(SETTINGS, 1, 0, &[]), frames.concat(), head_frame(1_001, "/0", true)].concat();
    client.write_all(&bytes).await.unwrap();
    await_frame(&mut client, HEADERS, 1_001).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keeps_a_connection_with_many_small_messages() {
    expect_to_survive(vec![head_frame(1, "/busy", false), frame(DATA, 0, 1, &[7; 16]).repeat(15_000)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keeps_a_connection_with_many_cancelled_calls() {
    let cancelled = |stream| [head_frame(stream, "/0", false), frame(RESET, 0, stream, &[0, 0, 0, 8])];
    expect_to_survive((1..200).step_by(2).flat_map(cancelled).collect()).await;
}
