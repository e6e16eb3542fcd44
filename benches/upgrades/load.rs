//! Clients that send requests through the proxies all the time, and record every answer that is not the app's.
//!
//! Half of them keep their connection, the others open a new one for each request. Half of the requests are `POST`, which
//! a proxy may not repeat.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const CLIENTS: u32 = 64;
const TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 4096;

#[derive(Clone, Copy)]
pub enum Rate {
    PerSecond(u32),
    /// Each client sends the next request as soon as the previous one is answered.
    Unlimited,
}

#[derive(Default)]
pub struct Results {
    /// Of answered requests, in microseconds. With a fixed rate they count from the time at which the request was due.
    pub latencies: Vec<u32>,
    pub failures: Vec<String>,
}

impl Results {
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
}

impl Load {
    /// Sends requests to the app `app` at these addresses in turn.
    pub fn start(rate: Rate, addresses: Vec<String>, app: &str) -> Self {
        let (is_done, results) = (Arc::<AtomicBool>::default(), Arc::<Mutex<Results>>::default());
        let client = |number: u32| Client {
            keep_alive: number.is_multiple_of(2),
            method: if (number / 2).is_multiple_of(2) { "GET" } else { "POST" },
            address: addresses[number as usize / 4 % addresses.len()].clone(),
            expected: format!("\r\n\r\n{app} "),
            stream: None,
        };
        let clients: Vec<Client> = (0..CLIENTS).map(client).collect();
        let thread = std::thread::spawn({
            let (is_done, results) = (Arc::clone(&is_done), Arc::clone(&results));
            move || run(rate, clients, &is_done, &results)
        });
        Self { is_done, results, thread: Some(thread) }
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
                    let mut results = results.lock().unwrap();
                    match sent {
                        Ok(()) => {
                            results.latencies.push(u32::try_from(since.elapsed().as_micros()).unwrap());
                        }
                        Err(error) => {
                            let Client { method, keep_alive, address, .. } = &client;
                            let kind = if *keep_alive { "kept" } else { "new" };
                            let at = jiff::Timestamp::now();
                            results
                                .failures
                                .push(format!("{at} {method} {address}, {kind} connection: {error}"));
                            client.stream = None;
                        }
                    }
                }
            });
        }
        running.join_all().await;
    });
}

struct Client {
    keep_alive: bool,
    method: &'static str,
    address: String,
    /// End of the headers and start of the body.
    expected: String,
    stream: Option<TcpStream>,
}

impl Client {
    async fn send(&mut self) -> Result<(), String> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => {
                let stream =
                    TcpStream::connect(&self.address).await.map_err(|error| format!("connect: {error}"))?;
                stream.set_nodelay(true).map_err(|error| format!("connect: {error}"))?;
                none.insert(stream)
            }
        };
        let connection = if self.keep_alive { "" } else { "Connection: close\r\n" };
        let body = if self.method == "POST" { "Content-Length: 0\r\n" } else { "" };
        let request = format!("{} / HTTP/1.1\r\nHost: web\r\n{connection}{body}\r\n", self.method);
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
        if !response.starts_with("HTTP/1.1 200 ") || !response.contains(&self.expected) {
            return Err(format!("{response:?}"));
        }
        if !self.keep_alive || response.to_ascii_lowercase().contains("connection: close") {
            self.stream = None;
        }
        Ok(())
    }
}
