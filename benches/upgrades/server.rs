//! The upgraded app: an HTTP server that keeps connections open unless the client asks it to close them. It responds with
//! its app and `VERSION`. After `HEALTHY_MS`, or after `GET /fail`, it responds to `/health` with 503. On a second port it answers
//! every gRPC call with the same text.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const HEAD_BYTES_MAX: usize = 4096;
const UNHEALTHY: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n";

static HAS_FAILED: AtomicBool = AtomicBool::new(false);

/// Serves until the process is killed. `START_DELAY_MS` delays the start.
pub fn serve(port: u16, grpc_port: Option<u16>) {
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    std::thread::sleep(Duration::from_millis(variable("START_DELAY_MS").parse().unwrap_or(0)));
    let healthy_time = variable("HEALTHY_MS").parse().map_or(Duration::MAX, Duration::from_millis);
    let unhealthy_at = Instant::now().checked_add(healthy_time);
    let body = format!("{} {}\n", variable("MARATHON_APP_ID"), variable("VERSION"));
    let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let response: &'static [u8] = response.leak().as_bytes();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        if let Some(port) = grpc_port {
            tokio::spawn(serve_grpc(TcpListener::bind(("0.0.0.0", port)).await.unwrap(), body));
        }
        let listener = TcpListener::bind(("0.0.0.0", port)).await.unwrap();
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            tokio::spawn(respond(stream, response, unhealthy_at));
        }
    });
}

async fn serve_grpc(listener: TcpListener, text: String) {
    // A message begins with a flag for compression, and its length.
    let length = u32::try_from(text.len()).unwrap().to_be_bytes();
    let message = Bytes::from([[0].as_slice(), &length, text.as_bytes()].concat());
    let answer = hyper::service::service_fn(move |request: Request<Incoming>| {
        let message = message.clone();
        async move {
            let _request = request.into_body().collect().await;
            let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
            let body =
                Full::new(message).with_trailers(std::future::ready(Some(Ok::<_, Infallible>(trailers))));
            Response::builder().header("content-type", "application/grpc").body(body)
        }
    });
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let _ = stream.set_nodelay(true);
        let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(server.serve_connection(TokioIo::new(stream), answer.clone()));
    }
}

async fn respond(mut stream: TcpStream, response: &[u8], unhealthy_at: Option<Instant>) {
    let _ = stream.set_nodelay(true);
    let (mut head, mut filled) = ([0; HEAD_BYTES_MAX], 0);
    while let Ok(read @ 1..) = stream.read(&mut head[filled..]).await {
        filled += read;
        if head[..filled].ends_with(b"\r\n\r\n") {
            let must_close =
                head[..filled].windows(17).any(|text| text.eq_ignore_ascii_case(b"connection: close"));
            if head.starts_with(b"GET /fail ") {
                HAS_FAILED.store(true, Ordering::Relaxed);
            }
            let is_unhealthy =
                HAS_FAILED.load(Ordering::Relaxed) || unhealthy_at.is_some_and(|at| Instant::now() >= at);
            let response =
                if is_unhealthy && head.starts_with(b"GET /health ") { UNHEALTHY } else { response };
            if stream.write_all(response).await.is_err() || must_close {
                return;
            }
            filled = 0;
        }
    }
}
