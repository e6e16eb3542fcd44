//! The HTTP server: keep-alive, large bodies and shutdown.

use std::time::Duration;

use axum::http::StatusCode;
use axum::routing::post;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use super::clock::without_time_passing;
use super::proxy::leader;
use super::test_api::TestApi;
use crate::spawned::{DEADLINE, eventually, free_addresses};
use platformd::api::serve;

async fn read_answer(stream: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    let mut chunk = [0; 4096];
    while !bytes.ends_with(b"pong") {
        let read = stream.read(&mut chunk).await.unwrap();
        if read == 0 {
            break;
        }
        bytes.extend_from_slice(&chunk[..read]);
    }
    String::from_utf8(bytes).unwrap()
}

#[tokio::test]
async fn closes_idle_connections_on_shutdown() {
    let listener = TcpListener::bind(&free_addresses(1)[0]).await.unwrap();
    let address = listener.local_addr().unwrap();
    let api = TestApi::default();
    let stop = CancellationToken::new();
    let serving = platformd::env::spawn(serve(listener, api.router.clone(), 256, stop.clone()));
    let mut stream = TcpStream::connect(address).await.unwrap();
    for _ in 0..3 {
        stream.write_all(b"GET /ping HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
        assert!(read_answer(&mut stream).await.starts_with("HTTP/1.1 200 OK"));
    }
    stop.cancel();
    without_time_passing(serving).await.unwrap();
    assert_eq!(read_answer(&mut stream).await, "");
    // A child that another test is starting has a copy of the socket for a moment.
    eventually("the port is closed", || std::net::TcpStream::connect(address).err());
}

#[tokio::test]
async fn rejects_oversized_body_before_100_continue() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let api = TestApi::default();
    let stop = CancellationToken::new();
    let serving = platformd::env::spawn(serve(listener, api.router.clone(), 256, stop.clone()));
    let mut stream = TcpStream::connect(address).await.unwrap();
    let head = "POST /v2/apps HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\n\
                content-length: 99000000\r\nexpect: 100-continue\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut first = vec![0; 12];
    stream.read_exact(&mut first).await.unwrap();
    assert_eq!(first, b"HTTP/1.1 413");
    drop(stream);
    stop.cancel();
    serving.await.unwrap();
}

#[tokio::test]
async fn rejects_non_http_input() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let api = TestApi::default();
    let stop = CancellationToken::new();
    let serving = platformd::env::spawn(serve(listener, api.router.clone(), 256, stop.clone()));
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(b"\x16\x03\x01 what is this\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    let _ = stream.read_to_string(&mut answer).await;
    assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 400"), "{answer}");
    stop.cancel();
    serving.await.unwrap();
}

#[tokio::test]
async fn returns_413_to_client_that_sends_whole_body_before_it_reads() {
    let leader = leader().await;
    let mut stream = TcpStream::connect(&leader.address).await.unwrap();
    let head = "POST /v2/apps HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\n\
                content-length: 100000000\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    for _ in 0..100 {
        stream.write_all(&[b' '; 1_000_000]).await.unwrap();
    }
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 413"), "{answer}");
}

/// Serves `POST /call` with 202, and never responds to `POST /blocked`.
async fn connect_for_calls(stop: &CancellationToken) -> TcpStream {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let router = axum::Router::new()
        .route("/call", post(async |_: String| StatusCode::ACCEPTED))
        .route("/blocked", post(std::future::pending::<StatusCode>));
    platformd::env::spawn(serve(listener, router, 16, stop.clone()));
    TcpStream::connect(address).await.unwrap()
}

const CALL: &str = "POST /call HTTP/1.1\r\nhost: x\r\ncontent-length: 2\r\n\r\n{}";

async fn expect_accepted(stream: impl AsyncRead + Unpin, count: usize) {
    let mut lines = BufReader::new(stream).lines();
    // The limit is for each response, since their number depends on the buffers of the kernel.
    for _ in 0..count {
        let read_one = async {
            assert_eq!(lines.next_line().await.unwrap().unwrap(), "HTTP/1.1 202 Accepted");
            while !lines.next_line().await.unwrap().unwrap().is_empty() {}
        };
        tokio::time::timeout(DEADLINE / 2, read_one).await.expect("a response is held back");
    }
}

#[tokio::test]
async fn responds_to_pipelined_calls_whatever_follows_them() {
    let stop = CancellationToken::new();
    let (blocked, last) =
        (CALL.replace("/call", "/blocked"), "GET /missing HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    for rest in ["", &blocked, &CALL[..20], &CALL[..CALL.len() - 1], "\u{1}\r\n\r\n", last] {
        let mut stream = connect_for_calls(&stop).await;
        stream.write_all((CALL.repeat(3) + rest).as_bytes()).await.unwrap();
        expect_accepted(&mut stream, 3).await;
    }
    stop.cancel();
}

#[tokio::test]
async fn responds_to_every_pipelined_call_of_a_client_that_reads_late() {
    const CALLS_MAX: usize = 10_000_000;
    let stop = CancellationToken::new();
    let (reader, mut writer) = connect_for_calls(&stop).await.into_split();
    // Until all buffers are full, and the server has stopped reading.
    let (calls, mut sent) = (CALL.repeat(100), 0);
    while let Ok(written) =
        tokio::time::timeout(Duration::from_secs(1), writer.write(&calls.as_bytes()[sent % CALL.len()..]))
            .await
    {
        sent += written.unwrap();
        assert!(sent < CALLS_MAX * CALL.len(), "the server holds responses without a limit");
    }
    expect_accepted(reader, sent / CALL.len()).await;
    stop.cancel();
}
