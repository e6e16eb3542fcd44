//! HTTP mode.

use std::net::TcpListener;

use http_body_util::{BodyExt as _, Full};
use hyper::body::Bytes;
use hyper::header::{CONNECTION, HOST, UPGRADE};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use platformd::protocol::{Routes, TrafficMode};
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::backend::Backend;
use super::harness::{Proxy, fence, free_port, routes, until};

/// Sends one request on a new connection. Returns status and body.
async fn request(port: u16, method: Method, path: &str, body: impl Into<Bytes>) -> (StatusCode, Bytes) {
    let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let request = Request::builder().method(method).uri(path).header(HOST, "web.example");
    let response = sender.send_request(request.body(Full::new(body.into())).unwrap()).await.unwrap();
    (response.status(), response.into_body().collect().await.unwrap().to_bytes())
}

async fn get(port: u16, path: &str) -> (StatusCode, String) {
    let (status, body) = request(port, Method::GET, path, "").await;
    (status, String::from_utf8(body.to_vec()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn forwards_http_requests_to_all_instances() {
    let (proxy, port) = (Proxy::start(), free_port());
    let mut agent = proxy.connect_agent().await;
    let (a, b) = (Backend::http("a").await, Backend::http("b").await);
    agent.apply(vec![routes(port, TrafficMode::Http, &[&a, &b])]).await;
    for _ in 0..10 {
        assert_eq!(get(port, "/").await.0, StatusCode::OK);
    }
    assert_eq!((a.requests(), b.requests()), (5, 5));

    let (_, headers) = get(port, "/headers").await;
    for expected in [
        "host: \"web.example\"",
        "x-forwarded-for: \"127.0.0.1\"",
        "x-forwarded-proto: \"http\"",
        "x-forwarded-host: \"web.example\"",
    ] {
        assert!(headers.lines().any(|line| line == expected), "{expected} is missing in {headers}");
    }
    let large: Bytes = (0..20_000_000_u32).map(|n| (n % 251) as u8).collect();
    let (status, echoed) = request(port, Method::POST, "/echo", large.clone()).await;
    assert!(status == StatusCode::OK && echoed == large, "{status}, {} bytes", echoed.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_on_another_instance_if_one_refuses_connections() {
    let (proxy, port) = (Proxy::start(), free_port());
    let mut agent = proxy.connect_agent().await;
    let (a, gone) = (Backend::http("a").await, Backend::http("gone").await);
    let table = vec![routes(port, TrafficMode::Http, &[&a, &gone])];
    let only_gone = vec![routes(port, TrafficMode::Http, &[&gone])];
    gone.kill().await;
    agent.apply(table).await;
    for _ in 0..10 {
        let (status, body) = request(port, Method::POST, "/echo", "x").await;
        assert_eq!((status, body), (StatusCode::OK, "x".into()));
    }
    a.kill().await;
    // The reason depends on whether the proxy has already seen the end of its idle connection to `a`.
    assert_eq!(get(port, "/").await.0, StatusCode::BAD_GATEWAY);
    agent.apply(only_gone).await;
    let (status, reason) = get(port, "/").await;
    assert_eq!(status, StatusCode::BAD_GATEWAY);
    assert!(reason.contains("/web") && reason.contains("refused"), "{reason}");
    agent.apply(vec![routes(port, TrafficMode::Http, &[])]).await;
    let (status, reason) = get(port, "/").await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    assert!(reason.contains("/web has no healthy instance"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn repeats_lost_requests_only_if_they_are_idempotent() {
    let (proxy, port) = (Proxy::start(), free_port());
    let mut agent = proxy.connect_agent().await;
    let a = Backend::http("a").await;
    agent.apply(vec![routes(port, TrafficMode::Http, &[&a])]).await;
    assert_eq!(get(port, "/unstable").await, (StatusCode::OK, "a".to_owned()));
    assert_eq!(a.requests(), 2);
    assert_eq!(request(port, Method::POST, "/unstable", "order").await.0, StatusCode::BAD_GATEWAY);
    assert_eq!(a.requests(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_ambiguous_and_broken_requests() {
    let (proxy, port) = (Proxy::start(), free_port());
    let mut agent = proxy.connect_agent().await;
    let a = Backend::http("a").await;
    agent.apply(vec![routes(port, TrafficMode::Http, &[&a])]).await;
    for (text, status) in [
        ("GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", "400"),
        ("GET / HTTP/1.1\r\n\r\n", "400"),
        ("POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab", "400"),
        ("POST /echo HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\nno length\r\n\r\n", "400"),
        ("CONNECT a:80 HTTP/1.1\r\nHost: a\r\n\r\n", "405"),
        ("GET http://a/ HTTP/1.1\r\nHost: b\r\n\r\n", "200"),
    ] {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        stream.write_all(text.as_bytes()).await.unwrap();
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&answer), format!("HTTP/1.1 {status}"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn forwards_upgraded_connections() {
    let (proxy, port) = (Proxy::start(), free_port());
    let mut agent = proxy.connect_agent().await;
    let a = Backend::http("a").await;
    agent.apply(vec![routes(port, TrafficMode::Http, &[&a])]).await;
    let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection.with_upgrades());
    let request =
        Request::builder().header(HOST, "a").header(CONNECTION, "Upgrade").header(UPGRADE, "websocket");
    let response = sender.send_request(request.body(Full::<Bytes>::default()).unwrap()).await.unwrap();
    assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
    assert_eq!(response.headers()[UPGRADE], "websocket");
    let mut stream = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    stream.write_all(b"ping").await.unwrap();
    let mut answer = [0; 4];
    stream.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer, b"ping");

    // The connection counts as a request until it ends.
    let report = agent.apply(vec![routes(port, TrafficMode::Http, &[])]).await;
    assert_eq!(report.busy.len(), 1);
    drop(stream);
    agent.report_with(|report| report.busy.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keeps_serving_without_agent_and_finishes_requests_before_it_ends() {
    let (proxy, port) = (Proxy::start(), free_port());
    let mut agent = proxy.connect_agent().await;
    let a = Backend::http("a").await;
    agent.apply(vec![routes(port, TrafficMode::Http, &[&a])]).await;
    let index = agent.index;
    drop(agent);
    assert_eq!(get(port, "/").await.1, "a");

    let mut agent = proxy.connect_agent().await;
    assert_eq!(agent.index, index);
    // An outdated table changes nothing.
    agent
        .send(Routes {
            fence: fence(index - 1),
            full: true,
            services: vec![],
            removed: vec![],
            ingress: Default::default(),
        })
        .await;
    assert_eq!(agent.report().await.fence, Some(fence(index)));

    let waiting = tokio::spawn(async move { get(port, "/wait").await });
    until("the request arrives", async || a.requests() == 2).await;
    proxy.process.signal(Signal::TERM);
    until("the port is closed", async || TcpStream::connect(("127.0.0.1", port)).await.is_err()).await;
    a.release();
    assert_eq!(waiting.await.unwrap(), (StatusCode::OK, "a".to_owned()));
    let Proxy { mut process, socket, .. } = proxy;
    let status = tokio::task::spawn_blocking(move || process.wait()).await.unwrap();
    assert!(status.success() && !socket.exists(), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_ports_that_are_in_use() {
    let (proxy, port) = (Proxy::start(), free_port());
    let mut agent = proxy.connect_agent().await;
    let a = Backend::http("a").await;
    let taken = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let report = agent.apply(vec![routes(port, TrafficMode::Http, &[&a])]).await;
    assert_eq!(report.closed_ports[0].service_port, port);
    let process = format!("process {}", std::process::id());
    agent.report_with(|report| report.closed_ports.iter().any(|it| it.reason.contains(&process))).await;
    drop(taken);
    agent.report_with(|report| report.closed_ports.is_empty()).await;
    assert_eq!(get(port, "/").await.1, "a");

    // Other programs can use the port as soon as the proxy has reported its removal.
    let removed = Routes {
        fence: fence(agent.index + 1),
        full: false,
        services: vec![],
        removed: vec![port],
        ingress: Default::default(),
    };
    agent.send(removed).await;
    let next = fence(agent.index + 1);
    agent.report_with(|report| report.fence.as_ref() == Some(&next)).await;
    TcpListener::bind(("127.0.0.1", port)).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn forwards_chunked_bodies_with_any_method() {
    let (proxy, port) = (Proxy::start(), free_port());
    let mut agent = proxy.connect_agent().await;
    let a = Backend::http("a").await;
    agent.apply(vec![routes(port, TrafficMode::Http, &[&a])]).await;
    for method in ["GET", "POST"] {
        let head = "/echo HTTP/1.1\r\nHost: a\r\nConnection: close\r\nTransfer-Encoding: chunked";
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        stream.write_all(format!("{method} {head}\r\n\r\n5\r\nquery\r\n0\r\n\r\n").as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.ends_with("\r\n\r\nquery"), "{method}: {answer}");
    }
}
