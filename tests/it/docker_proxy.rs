//! A proxy for the socket of the real Docker engine, with which tests simulate its failures.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use platformd::domain::Timestamp;
use platformd::testkit::image;
use serde_json::{Value, json};

/// A request to the engine: its method, and the end of its path, in which `*` stands for an id.
pub type Call = (&'static str, &'static str);

pub const CREATE: Call = ("POST", "/containers/create");
pub const START: Call = ("POST", "/start");
pub const WAIT: Call = ("POST", "/wait");
pub const STOP: Call = ("POST", "/stop");
pub const REMOVE: Call = ("DELETE", "");
pub const INFO: Call = ("GET", "/info");
pub const EVENTS: Call = ("GET", "/events");
pub const DEFAULT_NETWORK: Call = ("GET", "/networks/bridge");
pub const PODMAN_INSPECT: Call = ("GET", "/libpod/containers/*/json");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The connection closes before the engine receives the call, as when it restarts.
    NotReceived,
    /// The engine carries out the call, but the connection closes without a response.
    NoResponse,
    /// The engine carries out the call, but responds with status 500.
    FalseError,
}

/// Dropping it simulates an engine that has stopped.
pub struct DockerProxy {
    path: PathBuf,
    shared: Arc<Shared>,
    listening: Option<JoinHandle<()>>,
}

type Action = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Shared {
    is_stopped: AtomicBool,
    streams: Mutex<Vec<UnixStream>>,
    faults: Mutex<Vec<(Call, Fault)>>,
    requests: Mutex<Vec<Vec<u8>>>,
    action: Mutex<Option<(Call, Action)>>,
    engine_started_at: Mutex<Option<Timestamp>>,
    lacks_default_network: AtomicBool,
    events: Mutex<Option<Vec<Value>>>,
}

impl DockerProxy {
    pub fn start(path: PathBuf) -> Self {
        let listener = UnixListener::bind(&path).unwrap();
        let shared = Arc::new(Shared::default());
        let serving = Arc::clone(&shared);
        let listening = std::thread::spawn(move || {
            for client in listener.incoming() {
                if serving.is_stopped.load(Ordering::SeqCst) {
                    return;
                }
                let (mut client, serving) = (client.unwrap(), Arc::clone(&serving));
                // In this thread, which `drop` waits for, so that no connection outlives the proxy.
                serving.streams.lock().unwrap().push(client.try_clone().unwrap());
                std::thread::spawn(move || {
                    // Both fail if the client or the engine has closed the connection.
                    let _ = serving.serve(&mut client);
                    let _ = client.shutdown(Shutdown::Both);
                });
            }
        });
        Self { path, shared, listening: Some(listening) }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The next such call fails. Repeated faults of a call take effect one after another.
    pub fn inject(&self, call: Call, fault: Fault) {
        self.shared.faults.lock().unwrap().push((call, fault));
    }

    /// Runs `action` before the engine receives the next such call.
    pub fn before(&self, call: Call, action: impl FnOnce() + Send + 'static) {
        *self.shared.action.lock().unwrap() = Some((call, Box::new(action)));
    }

    /// Docker creates its default network at each start.
    pub fn report_engine_start(&self, at: Timestamp) {
        *self.shared.engine_started_at.lock().unwrap() = Some(at);
    }

    /// As with `"bridge": "none"`.
    pub fn hide_default_network(&self) {
        self.shared.lacks_default_network.store(true, Ordering::SeqCst);
    }

    /// Answers every query of events with these.
    pub fn report_events(&self, events: Vec<Value>) {
        *self.shared.events.lock().unwrap() = Some(events);
    }

    /// How often the call was made so far.
    pub fn count(&self, call: Call) -> usize {
        self.shared.requests.lock().unwrap().iter().filter(|request| is_call(request, call)).count()
    }

    /// Faults that have not taken effect yet.
    pub fn pending_faults(&self) -> Vec<(Call, Fault)> {
        self.shared.faults.lock().unwrap().clone()
    }
}

impl Drop for DockerProxy {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::SeqCst);
        // Wakes the listening thread.
        let _ = UnixStream::connect(&self.path);
        self.listening.take().unwrap().join().unwrap();
        std::fs::remove_file(&self.path).unwrap();
        for stream in self.shared.streams.lock().unwrap().iter() {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

impl Shared {
    /// Serves one connection. The agent opens a new one for each call.
    fn serve(&self, client: &mut UnixStream) -> std::io::Result<()> {
        let request = read_head(client)?;
        self.requests.lock().unwrap().push(request.clone());
        let action = self.action.lock().unwrap().take_if(|(call, _)| is_call(&request, *call));
        action.into_iter().for_each(|(_, action)| action());
        let fault = self.take_fault(&request);
        if fault == Some(Fault::NotReceived) || self.is_stopped.load(Ordering::SeqCst) {
            return Ok(());
        }
        if is_call(&request, DEFAULT_NETWORK)
            && let Some(at) = *self.engine_started_at.lock().unwrap()
        {
            let options = json!({"com.docker.network.bridge.default_bridge": "true"});
            return respond(client, "200 OK", &json!({"Created": at.to_string(), "Options": options}));
        }
        if is_call(&request, DEFAULT_NETWORK) && self.lacks_default_network.load(Ordering::SeqCst) {
            return respond(client, "404 Not Found", &json!({"message": "network bridge not found"}));
        }
        if is_call(&request, EVENTS)
            && let Some(events) = &*self.events.lock().unwrap()
        {
            let lines: String = events.iter().map(|event| event.to_string() + "\n").collect();
            return respond(client, "200 OK", &lines);
        }
        let mut engine = UnixStream::connect(image::socket())?;
        self.streams.lock().unwrap().push(engine.try_clone()?);
        engine.write_all(&request)?;
        let (mut upload, mut to_engine) = (client.try_clone()?, engine.try_clone()?);
        std::thread::spawn(move || {
            let _ = std::io::copy(&mut upload, &mut to_engine);
            let _ = to_engine.shutdown(Shutdown::Both);
        });
        match fault {
            None => drop(std::io::copy(&mut engine, client)),
            Some(fault) => {
                read_head(&mut engine)?;
                if fault == Fault::FalseError {
                    let body = json!({"message": "injected by the test"});
                    respond(client, "500 Internal Server Error", &body)?;
                }
            }
        }
        Ok(())
    }

    fn take_fault(&self, request: &[u8]) -> Option<Fault> {
        let mut faults = self.faults.lock().unwrap();
        let at = faults.iter().position(|(call, _)| is_call(request, *call))?;
        Some(faults.remove(at).1)
    }
}

fn respond(client: &mut UnixStream, status: &str, body: &impl ToString) -> std::io::Result<()> {
    let (head, body) = (format!("HTTP/1.1 {status}\r\nContent-Type: application/json"), body.to_string());
    write!(client, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

fn is_call(request: &[u8], (method, end): Call) -> bool {
    let request = String::from_utf8_lossy(request);
    let mut words = request.split([' ', '?']);
    let (middle, end) = end.split_once('*').unwrap_or(("", end));
    words.next() == Some(method)
        && words.next().is_some_and(|path| path.contains(middle) && path.ends_with(end))
}

/// Reads until the end of the HTTP headers, and possibly a part of the body.
fn read_head(stream: &mut UnixStream) -> std::io::Result<Vec<u8>> {
    let mut head = Vec::new();
    let mut buffer = [0; 4096];
    while !head.windows(4).any(|end| end == b"\r\n\r\n") {
        match stream.read(&mut buffer)? {
            0 => return Err(std::io::ErrorKind::UnexpectedEof.into()),
            read => head.extend_from_slice(&buffer[..read]),
        }
    }
    Ok(head)
}
