//! Clients that send requests through the proxies all the time, and record every answer that is not the app's.
//!
//! Half of them keep their connection, the others open a new one for each request. Half of the requests are `POST`, which
//! a proxy may not repeat. Through the ingress, half of them speak HTTP/2, and a gRPC client runs beside them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use platformd::transport::Io;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;

use crate::ingress::{self, GrpcClient, Http2Sender};

const CLIENTS: u32 = 64;
const TIMEOUT: Duration = Duration::from_secs(30);
/// A proxy that is being replaced sends clients of HTTP/2 to its successor.
const CONNECTIONS_PER_REQUEST_MAX: usize = 2;
const RESPONSE_BYTES_MAX: usize = 4096;

#[derive(Clone, Copy)]
pub enum Rate {
    PerSecond(u32),
    /// Each client sends the next request as soon as the previous one is answered.
    Unlimited,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Http1,
    Http2,
    Grpc,
}

#[derive(Default)]
pub struct Results {
    pub by_protocol: BTreeMap<Protocol, usize>,
    /// Of answered requests, in microseconds. With a fixed rate they count from the time at which the request was due.
    pub latencies: Vec<u32>,
    pub failures: Vec<String>,
}

impl Results {
    pub fn record(&mut self, protocol: Protocol, latency: Result<u32, String>) {
        *self.by_protocol.entry(protocol).or_default() += 1;
        match latency {
            Ok(latency) => self.latencies.push(latency),
            Err(error) => self.failures.push(format!("{} {protocol:?} {error}", jiff::Timestamp::now())),
        }
    }

    pub fn requests(&self) -> usize {
        self.latencies.len() + self.failures.len()
    }

    /// In milliseconds.
    pub fn p99(&mut self) -> f64 {
        self.latencies.sort_unstable();
        let at = self.latencies.len().saturating_sub(1) * 99 / 100;
        self.latencies.get(at).map_or(0.0, |latency| f64::from(*latency) / 1e3)
    }
}

/// Ends when dropped.
pub struct Load {
    is_done: Arc<AtomicBool>,
    results: Arc<Mutex<Results>>,
    thread: Option<JoinHandle<()>>,
    _grpc: Option<GrpcClient>,
}

impl Load {
    /// Sends requests to the app `app` at these addresses in turn. With an `authority`, they are those of the ingress.
    pub fn start(rate: Rate, addresses: &[String], app: &str, authority: Option<&str>) -> Self {
        let (is_done, results) = (Arc::<AtomicBool>::default(), Arc::<Mutex<Results>>::default());
        let protocol = |number: u32| {
            if authority.is_some() && number >= CLIENTS / 2 { Protocol::Http2 } else { Protocol::Http1 }
        };
        let client = |number: u32| Client {
            protocol: protocol(number),
            tls: authority.map(|authority| ingress::connector(authority, protocol(number))),
            keep_alive: number.is_multiple_of(2),
            method: if (number / 2).is_multiple_of(2) { "GET" } else { "POST" },
            address: addresses[number as usize / 4 % addresses.len()].clone(),
            expected: format!("{app} "),
            stream: None,
            sender: None,
        };
        let clients: Vec<Client> = (0..CLIENTS).map(client).collect();
        let thread = std::thread::spawn({
            let (is_done, results) = (Arc::clone(&is_done), Arc::clone(&results));
            move || run(rate, clients, &is_done, &results)
        });
        let grpc = authority.filter(|_| GrpcClient::is_installed());
        let grpc = grpc.map(|authority| GrpcClient::start(authority, addresses, Arc::clone(&results)));
        Self { is_done, results, thread: Some(thread), _grpc: grpc }
    }

    /// The results since the last call.
    pub fn take(&self) -> Results {
        std::mem::take(&mut self.results.lock().unwrap())
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.is_done.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn run(rate: Rate, clients: Vec<Client>, is_done: &Arc<AtomicBool>, results: &Arc<Mutex<Results>>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let started_at = tokio::time::Instant::now();
        let mut running = JoinSet::new();
        for (number, mut client) in (0..).zip(clients) {
            let (is_done, results) = (Arc::clone(is_done), Arc::clone(results));
            let mut due = match rate {
                Rate::PerSecond(rate) => {
                    let interval = Duration::from_secs(1) * CLIENTS / rate;
                    let mut due =
                        tokio::time::interval_at(started_at + interval * number / CLIENTS, interval);
                    // If the machine is too slow, fewer requests are sent.
                    due.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
                    Some(due)
                }
                Rate::Unlimited => None,
            };
            running.spawn(async move {
                while !is_done.load(Ordering::Relaxed) {
                    let since = match &mut due {
                        Some(due) => due.tick().await.into_std(),
                        None => Instant::now(),
                    };
                    let sent = tokio::time::timeout(TIMEOUT, client.send()).await;
                    let sent = sent.unwrap_or_else(|_| Err("no response in time".to_owned()));
                    let latency = sent.map(|()| u32::try_from(since.elapsed().as_micros()).unwrap());
                    let latency = latency.map_err(|error| {
                        (client.stream, client.sender) = (None, None);
                        let kind = if client.keep_alive { "kept" } else { "new" };
                        format!("{} {}, {kind} connection: {error}", client.method, client.address)
                    });
                    results.lock().unwrap().record(client.protocol, latency);
                }
            });
        }
        running.join_all().await;
    });
}

struct Client {
    protocol: Protocol,
    tls: Option<TlsConnector>,
    keep_alive: bool,
    method: &'static str,
    address: String,
    /// Start of the body.
    expected: String,
    stream: Option<Box<dyn Io>>,
    sender: Option<Http2Sender>,
}

impl Client {
    async fn connect(&mut self) -> Result<Box<dyn Io>, String> {
        ingress::connect(&self.address, self.tls.as_ref()).await.map_err(|error| format!("connect: {error}"))
    }

    async fn send(&mut self) -> Result<(), String> {
        if self.protocol == Protocol::Http2 { self.send_http2().await } else { self.send_http1().await }
    }

    async fn send_http2(&mut self) -> Result<(), String> {
        let describe = |error: hyper::Error| format!("{error:?}");
        for _ in 0..CONNECTIONS_PER_REQUEST_MAX {
            let mut sender = match self.sender.take() {
                Some(sender) => sender,
                None => ingress::start_http2(self.connect().await?).await.map_err(describe)?,
            };
            let Some((status, body)) =
                ingress::send_http2(&mut sender, self.method).await.map_err(describe)?
            else {
                continue;
            };
            if status != 200 || !body.starts_with(self.expected.as_bytes()) {
                return Err(format!("{status} {body:?}"));
            }
            self.sender = self.keep_alive.then_some(sender);
            return Ok(());
        }
        Err("no connection took the request".to_owned())
    }

    async fn send_http1(&mut self) -> Result<(), String> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.connect().await?,
        };
        let connection = if self.keep_alive { "" } else { "Connection: close\r\n" };
        let body = if self.method == "POST" { "Content-Length: 0\r\n" } else { "" };
        let request =
            format!("{} / HTTP/1.1\r\nHost: {}\r\n{connection}{body}\r\n", self.method, ingress::HOST);
        stream.write_all(request.as_bytes()).await.map_err(|error| format!("write: {error}"))?;
        let mut response = Vec::with_capacity(RESPONSE_BYTES_MAX);
        // The app's body is one line.
        while !response.ends_with(b"\n") || response.ends_with(b"\r\n") {
            match stream.read_buf(&mut response).await {
                Ok(0) => return Err(format!("closed after {:?}", String::from_utf8_lossy(&response))),
                Ok(_) if response.len() < RESPONSE_BYTES_MAX => {}
                Ok(_) => return Err("the response is too long".to_owned()),
                Err(error) => return Err(format!("read: {error}")),
            }
        }
        let response = String::from_utf8_lossy(&response);
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
        if !head.starts_with("HTTP/1.1 200 ") || !body.starts_with(&self.expected) {
            return Err(format!("{response:?}"));
        }
        if self.keep_alive && !head.to_ascii_lowercase().contains("connection: close") {
            self.stream = Some(stream);
        }
        Ok(())
    }
}
