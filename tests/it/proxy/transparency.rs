//! Clients and instances see of each other what they would see without the proxy.

use platformd::protocol::TrafficMode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::harness::{Proxy, free_port, until};
use super::raw::{GET, OK, RawInstance, exchange, raw_routes, read_head, read_rest, send, send_and_close};
use crate::spawned::DEADLINE;

const UPLOAD_BYTES: usize = 8 << 20;
const TOO_LARGE: &str = "HTTP/1.1 413 Payload Too Large\r\nContent-Length: 9\r\n\r\ntoo large";

async fn proxy_for(mode: TrafficMode, instances: &[&RawInstance]) -> (Proxy, u16) {
    let (proxy, port) = (Proxy::start(), free_port());
    proxy.connect_agent().await.apply(vec![raw_routes(port, mode, instances)]).await;
    (proxy, port)
}

/// Responds with the head of the request as its body.
async fn mirror() -> RawInstance {
    RawInstance::start(|head, stream| {
        let response = "HTTP/1.1 200 OK\r\nETag: 1\r\nx-lower: 2\r\nWWW-Authenticate: 3\r\nConnection: close";
        send_and_close(stream, format!("{response}\r\nContent-Length: {}\r\n\r\n{head}", head.len()))
    })
    .await
}

/// What a client gets if the instance sends `response`, and how many requests the instance got.
async fn forward_response(response: &str) -> (String, usize) {
    let instance = RawInstance::responding(response).await;
    let (_proxy, port) = proxy_for(TrafficMode::Http, &[&instance]).await;
    (exchange(port, GET).await, instance.requests())
}

fn upload_head() -> String {
    format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {UPLOAD_BYTES}\r\n\r\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn ends_request_at_instance_when_client_leaves() {
    let (ended, mut ends) = mpsc::unbounded_channel();
    let instance = RawInstance::start(move |head, mut stream| {
        let ended = ended.clone();
        async move {
            if head.starts_with("GET /events") {
                let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
                stream.write_all(head.as_bytes()).await.unwrap();
            }
            let _ = stream.read_to_end(&mut Vec::new()).await;
            ended.send(()).unwrap();
        }
    })
    .await;
    for mode in [TrafficMode::Http, TrafficMode::Tcp] {
        let (_proxy, port) = proxy_for(mode, &[&instance]).await;
        for request in [GET, "GET /events HTTP/1.1\r\nHost: a\r\n\r\n", &upload_head()] {
            let before = instance.requests();
            let mut client = send(port, request).await;
            until("the request arrives", async || instance.requests() > before).await;
            if request.starts_with("GET /events") {
                read_head(&mut client).await.unwrap();
            }
            drop(client);
            timeout(DEADLINE, ends.recv()).await.expect(request);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn delivers_early_response_to_client_that_reads_after_its_upload() {
    let instance = RawInstance::responding(TOO_LARGE).await;
    let body = vec![b'x'; UPLOAD_BYTES];
    let large_head = format!("GET / HTTP/1.1\r\nCookie: {}", "x".repeat(100_000));
    for (instances, head, status, repeats) in [
        (&[&instance][..], upload_head(), "413", 30),
        (&[], upload_head(), "503", 1),
        (&[], large_head, "431", 1),
    ] {
        let (_proxy, port) = proxy_for(TrafficMode::Http, instances).await;
        for _ in 0..repeats {
            let mut client = send(port, &head).await;
            client.write_all(&body).await.expect(status);
            let head = timeout(DEADLINE, read_head(&mut client)).await.unwrap().expect(status);
            assert!(head.starts_with(&format!("HTTP/1.1 {status}")), "{head}");
            // The proxy may have read the whole upload before the response. Then the connection has to stay usable.
            let is_kept = !head.to_lowercase().contains("connection: close");
            if is_kept {
                client.write_all(GET.as_bytes()).await.unwrap();
            }
            let rest = read_rest(client).await;
            assert!(status != "413" || rest.starts_with("too large"), "{rest}");
            assert_eq!(rest.contains("HTTP/1.1"), is_kept, "{rest}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn delivers_early_response_in_tcp_mode() {
    let instance = RawInstance::responding(TOO_LARGE).await;
    let (_proxy, port) = proxy_for(TrafficMode::Tcp, &[&instance]).await;
    let body = vec![b'x'; UPLOAD_BYTES];
    for _ in 0..100 {
        let mut client = send(port, &upload_head()).await;
        // Fails as it would without the proxy.
        let _ = client.write_all(&body).await;
        assert_eq!(read_rest(client).await, TOO_LARGE);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn delivers_whole_responses_to_client_that_reads_slowly() {
    let body = |number: usize| format!("{number:>9}\n").repeat([10, 6_000, 30_000][number % 3]);
    let instance = RawInstance::start(move |head, stream| {
        let body = body(head.split([' ', '/']).nth(2).unwrap().parse().unwrap());
        let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
        send_and_close(stream, head + &body)
    })
    .await;
    let (_proxy, port) = proxy_for(TrafficMode::Http, &[&instance]).await;
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4 << 10).unwrap();
    let mut client = socket.connect(([127, 0, 0, 1], port).into()).await.unwrap();
    // Together, the responses are larger than the proxy's socket.
    let requests = (0..90).map(|number| format!("GET /{number} HTTP/1.1\r\nHost: a\r\n\r\n"));
    client.write_all(requests.collect::<String>().as_bytes()).await.unwrap();
    for number in 0..90 {
        timeout(DEADLINE, read_head(&mut client)).await.unwrap().unwrap();
        let mut received = vec![0; body(number).len()];
        timeout(DEADLINE, client.read_exact(&mut received)).await.unwrap().unwrap();
        assert!(received == body(number).as_bytes(), "response {number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keeps_case_of_header_names_also_in_repeated_requests() {
    let (closing, mirror) = (RawInstance::responding("").await, mirror().await);
    let (_proxy, port) = proxy_for(TrafficMode::Http, &[&closing, &mirror]).await;
    for _ in 0..4 {
        let request = "GET / HTTP/1.1\r\nHOST: a\r\nSOAPAction: b\r\nx-mine: c\r\nConnection: close\r\n\r\n";
        let response = exchange(port, request).await;
        for line in ["ETag: 1", "x-lower: 2", "WWW-Authenticate: 3", "HOST: a", "SOAPAction: b", "x-mine: c"]
        {
            assert!(response.contains(&format!("\r\n{line}\r\n")), "{line} is missing in {response}");
        }
    }
    assert!(closing.requests() > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn repeats_request_on_another_instance() {
    // One slow instance has open requests, so the one that closes connections looks idle.
    let slow = RawInstance::start(|head, stream| async move {
        if head.starts_with("GET /wait") {
            std::future::pending::<()>().await;
        }
        send_and_close(stream, OK.to_owned()).await;
    })
    .await;
    let closing = RawInstance::responding("").await;
    let (proxy, port) = proxy_for(TrafficMode::Http, &[&slow]).await;
    let _open = send(port, "GET /wait HTTP/1.1\r\nHost: a\r\n\r\n").await;
    until("the request arrives", async || slow.requests() == 1).await;
    proxy.connect_agent().await.apply(vec![raw_routes(port, TrafficMode::Http, &[&slow, &closing])]).await;
    for _ in 0..20 {
        let before = closing.requests();
        let response = exchange(port, GET).await;
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        assert_eq!(closing.requests(), before + 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn declines_upgrade_to_http2() {
    let (_proxy, port) = proxy_for(TrafficMode::Http, &[&mirror().await]).await;
    let offer = "Connection: Upgrade, HTTP2-Settings, close\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk";
    let response =
        exchange(port, &format!("GET / HTTP/1.1\r\nHost: a\r\n{offer}\r\n\r\n")).await.to_lowercase();
    assert!(response.starts_with("http/1.1 200"), "{response}");
    assert!(!response.contains("upgrade") && !response.contains("http2"), "{response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn ignores_length_of_chunked_response() {
    let head = "HTTP/1.1 200 OK\r\nContent-Length: 1\r\nTransfer-Encoding: chunked";
    let (response, _) = forward_response(&format!("{head}\r\n\r\n5\r\nhello\r\n0\r\n\r\n")).await;
    assert!(response.contains("hello") && !response.to_lowercase().contains("content-length"), "{response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn forwards_unusual_response_headers() {
    let many = "Set-Cookie: a=b\r\n".repeat(300);
    for (sent, received) in [
        (many.as_str(), many.as_str()),
        ("Folded: a\r\n b\r\n", "Folded: a b\r\n"),
        ("Spaced : a\r\n", "Spaced: a\r\n"),
    ] {
        let (response, _) =
            forward_response(&format!("HTTP/1.1 200 OK\r\n{sent}Content-Length: 0\r\n\r\n")).await;
        assert!(response.starts_with("HTTP/1.1 200") && response.contains(received), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn names_fault_of_response_and_does_not_repeat_request() {
    let too_many = format!("HTTP/1.1 200 OK\r\n{}\r\n", "A: b\r\n".repeat(501));
    for (sent, reason) in [
        ("SSH-2.0-OpenSSH\r\n", "/web sent an invalid response: invalid HTTP version"),
        (
            "HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n",
            "/web sent an invalid response: invalid content-length",
        ),
        (&too_many, "/web sent a response with too many or too large headers"),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n",
            "Transfer-Encoding other than",
        ),
    ] {
        let (response, requests) = forward_response(sent).await;
        assert!(response.starts_with("HTTP/1.1 502") && response.contains(reason), "{response}");
        assert_eq!(requests, 1, "{reason}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_request_with_other_transfer_coding() {
    let instance = mirror().await;
    let (_proxy, port) = proxy_for(TrafficMode::Http, &[&instance]).await;
    let head = "POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nTransfer-Encoding: gzip, chunked";
    let response = exchange(port, &format!("{head}\r\n\r\n0\r\n\r\n")).await;
    assert!(response.starts_with("HTTP/1.1 501") && instance.requests() == 0, "{response}");
}
