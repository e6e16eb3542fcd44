//! Sends requests on many connections, each as soon as the previous one is answered.

use std::time::{Duration, Instant};

use platformd::protocol::TrafficMode;
use platformd::transport::Io;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::tls;

pub const CONNECTIONS: usize = 64;

#[derive(Clone, Copy)]
pub struct Case {
    pub name: &'static str,
    pub body_bytes: usize,
    pub keep_alive: bool,
    pub mode: TrafficMode,
    /// Host names that the proxy serves over HTTPS. With 0, requests go to a service port.
    pub names: usize,
    /// The connections ask for names among so many of the first.
    pub requested_names: usize,
    /// As the label `PLATFORMD_REQUEST_LOG`. A case with it is compared with `off`.
    pub log: Option<&'static str>,
}

pub struct Load {
    pub requests: usize,
    /// In microseconds.
    pub latencies: Vec<u32>,
}

pub fn run(case: Case, port: u16, duration: Duration) -> Load {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let until = Instant::now() + duration;
        let mut clients = JoinSet::new();
        for client in 0..CONNECTIONS {
            let host = (case.names > 0).then(|| tls::host_name(client * case.requested_names / CONNECTIONS));
            clients.spawn(send_requests(case, host, port, until));
        }
        let latencies = clients.join_all().await.concat();
        Load { requests: latencies.len(), latencies }
    })
}

async fn send_requests(case: Case, host: Option<String>, port: u16, until: Instant) -> Vec<u32> {
    let connection = if case.keep_alive { "" } else { "Connection: close\r\n" };
    let (name, connector) = (host.as_deref().unwrap_or("127.0.0.1"), tls::connector());
    let request = format!("GET /{} HTTP/1.1\r\nHost: {name}:{port}\r\n{connection}\r\n", case.body_bytes);
    let mut latencies = Vec::new();
    let mut buffer = vec![0; case.body_bytes + 4096];
    let mut connected: Option<Box<dyn Io>> = None;
    while Instant::now() < until {
        let started = Instant::now();
        let stream = match &mut connected {
            Some(stream) => stream,
            none => {
                let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
                stream.set_nodelay(true).unwrap();
                none.insert(match host.clone() {
                    Some(host) => {
                        Box::new(connector.connect(host.try_into().unwrap(), stream).await.unwrap())
                    }
                    None => Box::new(stream),
                })
            }
        };
        stream.write_all(request.as_bytes()).await.unwrap();
        read_response(stream, &mut buffer, case.body_bytes).await;
        latencies.push(u32::try_from(started.elapsed().as_micros()).unwrap());
        if !case.keep_alive {
            connected = None;
        }
    }
    latencies
}

async fn read_response(stream: &mut Box<dyn Io>, buffer: &mut [u8], body_bytes: usize) {
    let (mut filled, mut expected) = (0, None);
    while expected.is_none_or(|expected| filled < expected) {
        let read = stream.read(&mut buffer[filled..]).await.unwrap();
        assert!(read > 0, "connection closed");
        filled += read;
        if expected.is_none() {
            let head = buffer[..filled].windows(4).position(|bytes| bytes == b"\r\n\r\n");
            expected = head.map(|head| head + 4 + body_bytes);
        }
    }
    assert!(buffer.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&buffer[..100]));
}
