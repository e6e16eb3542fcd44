//! Clients that send HTTP requests one after another over their own connections.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

pub struct Request {
    pub method: &'static str,
    pub path: String,
    pub body: String,
}

pub struct Load {
    pub clients: usize,
    /// Ends after this time, or after this number of requests.
    pub duration: Duration,
    pub requests: usize,
}

pub struct Samples {
    /// Of successful requests, in milliseconds, sorted.
    pub latencies: Vec<f64>,
    /// Number of requests, including failed ones.
    pub sent: usize,
    pub took: Duration,
}

impl Samples {
    /// Successful requests per second.
    pub fn rate(&self) -> f64 {
        self.latencies.len() as f64 / self.took.as_secs_f64()
    }
}

impl fmt::Display for Samples {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = |percent: usize| {
            let last = self.latencies.len().saturating_sub(1);
            self.latencies.get(last * percent / 100).copied().unwrap_or(f64::NAN)
        };
        write!(f, "{:>7.0}/s  p50 {:>6.2} ms  p99 {:>6.2} ms", self.rate(), at(50), at(99))?;
        match self.sent - self.latencies.len() {
            0 => Ok(()),
            failed => write!(f, "  {failed} FAILED"),
        }
    }
}

impl Load {
    /// `request` gets the number of the request, from 0.
    pub fn run(&self, address: &str, request: impl Fn(usize) -> Request + Send + Sync + 'static) -> Samples {
        self.run_as(None, address, request)
    }

    pub fn run_as(
        &self,
        authorization: Option<&str>,
        address: &str,
        request: impl Fn(usize) -> Request + Send + Sync + 'static,
    ) -> Samples {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let (request, next) = (Arc::new(request), Arc::new(AtomicUsize::new(0)));
        let (started_at, max) = (Instant::now(), self.requests);
        let until = started_at + self.duration;
        let latencies = runtime.block_on(async {
            let mut clients = JoinSet::new();
            for _ in 0..self.clients {
                let (address, request, next) = (address.to_owned(), Arc::clone(&request), Arc::clone(&next));
                let authorization = authorization.map(str::to_owned);
                clients.spawn(async move {
                    let mut latencies = Vec::new();
                    let mut sender = connect(&address).await;
                    while Instant::now() < until {
                        let number = next.fetch_add(1, Ordering::Relaxed);
                        if number >= max {
                            next.fetch_sub(1, Ordering::Relaxed);
                            break;
                        }
                        let began = Instant::now();
                        if send(&mut sender, authorization.as_deref(), request(number)).await {
                            latencies.push(began.elapsed().as_secs_f64() * 1e3);
                        }
                    }
                    latencies
                });
            }
            clients.join_all().await
        });
        let mut latencies: Vec<f64> = latencies.into_iter().flatten().collect();
        latencies.sort_by(f64::total_cmp);
        Samples { latencies, sent: next.load(Ordering::Relaxed), took: started_at.elapsed() }
    }
}

type Sender = hyper::client::conn::http1::SendRequest<Full<Bytes>>;

async fn connect(address: &str) -> Sender {
    let stream = TcpStream::connect(address).await.expect("connect");
    stream.set_nodelay(true).expect("nodelay");
    let (sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.expect("a connection");
    tokio::spawn(connection);
    sender
}

/// Returns whether the request succeeded.
async fn send(sender: &mut Sender, authorization: Option<&str>, request: Request) -> bool {
    let Request { method, path, body } = request;
    let mut request = hyper::Request::builder().method(method).uri(path).header("host", "x");
    if let Some(authorization) = authorization {
        request = request.header("authorization", authorization);
    }
    let request = request.header("content-type", "application/json").body(Full::new(body.into()));
    let response = sender.send_request(request.expect("a request")).await.expect("a response");
    let is_success = response.status().is_success();
    let body = response.into_body().collect().await.expect("a whole response").to_bytes();
    if !is_success {
        static PRINTED: std::sync::Once = std::sync::Once::new();
        PRINTED.call_once(|| println!("  first failure: {}", String::from_utf8_lossy(&body)));
    }
    is_success
}
